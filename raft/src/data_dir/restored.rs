//! Creates a **restored cluster**, which continues with the state of an earlier cluster, its **predecessor**. This is
//! used to restore a backup, and to recover a cluster that has lost its majority.
//!
//! A restored cluster begins with one server, and the others join it with empty directories. This module creates the
//! directory of that first server, without running it. Each group begins with a snapshot, which entries may follow, and
//! has one replica. The last entries are commands that turn the replicated state of the predecessor into that of the
//! restored cluster ([`Supersede`]).
//!
//! **The two clusters never mix.** The restored cluster has a new id. Its first server has a node id that no server of
//! the predecessor ever had, so that neither servers nor replicas can be mistaken for earlier ones. It stores the ids
//! of its predecessors. If one of their servers connects, that server is told why it is refused.
//!
//! **No id is used twice.** The predecessor may have created groups in entries that are lost, and clients may still use
//! them. So the ids of new groups begin after a large gap, and so do the epochs of fencing tokens.
//!
//! **After a crash, an incomplete directory cannot be started.** A server does not start on a log without the file
//! `identity`, and that file is written last. The file `restoring` marks such a directory, so that the next attempt may clear it.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;

use super::{IdentityFile, Predecessor, Stage, initial_snapshot};
use crate::{
    consensus::{
        Entries, Entry, EntryId, EntryKind, HardState, Membership, NodeId, Ready, SnapshotWriter,
        StorageError, StorageWriter as _,
    },
    group::GroupId,
    logging,
    metadata::{Admission, InitialMember, InitialMembers, MetadataCommand, Supersede},
    sessions::{SessionCommand, SystemCommand, SystemState},
    storage::{DiskLog, DiskOptions, DiskStorage, FileSystem, OpenError, OpenMode, sync_directories_above},
};

/// The empty file that marks a directory as incomplete.
pub(super) const MARKER: &str = "restoring";

/// The reasons why a restored cluster cannot be created.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum RestoredClusterError {
    /// The directory is not empty.
    #[error("{} is not empty: name a directory that is, or that does not exist yet", .0.display())]
    NotEmpty(PathBuf),
    /// The directory cannot be written to.
    #[error("cannot write to {}: {source}", path.display())]
    Directory {
        /// The directory.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The new log cannot be created.
    #[error(transparent)]
    Log(#[from] OpenError),
    /// The new log cannot be written.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

quorate_consensus::debug_as_display!(RestoredClusterError);

/// The directory of a restored cluster's first server, while it is being created.
pub(crate) struct RestoredCluster {
    files: Arc<dyn FileSystem>,
    path: PathBuf,
    identity: IdentityFile,
    predecessor: Predecessor,
    log: DiskLog,
    groups: BTreeMap<GroupId, NewReplica>,
    _lock: Box<dyn Send + Sync>,
}

/// The only replica of a group.
struct NewReplica {
    storage: DiskStorage,
    last: EntryId,
}

impl RestoredCluster {
    /// Begins to create a restored cluster in the directory `path`, which must not exist, be empty, or be left from an
    /// attempt that has not finished.
    pub(crate) fn begin(
        files: Arc<dyn FileSystem>,
        path: &Path,
        predecessor: Predecessor,
    ) -> Result<Self, RestoredClusterError> {
        // Most of the data are in snapshots, so small files suffice. When the server is started, it creates further
        // files with the configured size.
        let options = DiskOptions {
            segment_bytes: 16 << 20,
            file_system: Arc::clone(&files),
            ..DiskOptions::default()
        };
        let lock = claim(&*files, path).map_err(|source| failed(path, source))?;
        let lock = lock.ok_or_else(|| RestoredClusterError::NotEmpty(path.to_owned()))?;
        let log = DiskLog::open(path.join("log"), options, logging::discard())?;
        let (path, groups) = (path.to_owned(), BTreeMap::new());
        Ok(Self { files, path, identity: IdentityFile::new(), predecessor, log, groups, _lock: lock })
    }

    /// Adds the only replica of a group, which begins with a snapshot. `write` writes the content of the snapshot.
    pub(crate) fn add_group(
        &mut self,
        group: GroupId,
        last: EntryId,
        write: SnapshotWriter,
    ) -> Result<(), RestoredClusterError> {
        // The first replica of a group on a server has the id of the server.
        let replica = NodeId(self.predecessor.free_node);
        let membership = Membership::of_voters([replica]);
        let mut storage = self.log.group(group, replica, membership.clone())?;
        let snapshot = storage.snapshot_saver().save(last, membership, write)?;
        storage.write(&Ready { snapshot: Some(Box::new(snapshot)), ..ready_at(last) })?;
        self.groups.insert(group, NewReplica { storage, last });
        Ok(())
    }

    /// Adds entries that follow the snapshot. Replaces changes of the membership with no-op entries, so that the group
    /// keeps its only replica. The commands at the `skipped` indexes are replaced too.
    pub(crate) fn add_entries<'a>(
        &mut self,
        group: GroupId,
        entries: impl IntoIterator<Item = &'a Entry>,
        skipped: &BTreeSet<u64>,
    ) -> Result<(), RestoredClusterError> {
        let Some(replica) = self.groups.get_mut(&group) else { return Ok(()) };
        let keep = |entry: &Entry| match entry.kind() {
            EntryKind::Normal if skipped.contains(&entry.id.index.0) => {
                // The session and the time stay.
                let payload =
                    SessionCommand::decode(entry.data()).ok().and_then(|it| it.payload().map(Bytes::len));
                let head = &entry.data()[..entry.data().len() - payload.unwrap_or_default()];
                Entry::command(entry.id, [head, &SystemCommand::Skipped.encode()].concat())
            }
            EntryKind::Normal | EntryKind::Noop => entry.clone(),
            EntryKind::ConfChange => Entry::noop(entry.id),
        };
        replica.append(entries.into_iter().map(keep).collect())
    }

    /// Copies the state of a replica that stores it outside the log. `from` is its directory.
    pub(crate) fn copy_state(&self, group: GroupId, from: &Path) -> Result<(), RestoredClusterError> {
        let to = self.path.join("states").join(format!("{}-{}", group.0, self.predecessor.free_node));
        copy(&*self.files, from, &to).map_err(|source| failed(&to, source))
    }

    /// Appends the commands to each group that turn its state into that of the new cluster, and writes the file
    /// `identity`. Groups that were not added are removed, except that the main group begins again.
    pub(crate) fn finish(mut self) -> Result<Admission, RestoredClusterError> {
        let IdentityFile { store, created_ms: clock_ms, .. } = self.identity;
        let Predecessor { cluster: predecessor, free_node: node } = self.predecessor;
        if !self.groups.contains_key(&GroupId::MAIN) {
            self.add_group(
                GroupId::MAIN,
                EntryId::new(1, 1),
                initial_snapshot(SystemState::new(0, 1), None),
            )?;
        }
        let groups = runs(self.groups.keys().copied().filter(|group| *group > GroupId::MAIN));
        let supersede = MetadataCommand::Supersede(Supersede { predecessor, node, store, clock_ms, groups });
        for (group, replica) in &mut self.groups {
            let begin_epoch = || SystemCommand::BeginEpoch(clock_ms).encode_plain();
            replica.append_command(if *group == GroupId::METADATA {
                supersede.encode()
            } else {
                begin_epoch()
            })?;
        }
        self.groups.clear();
        let member = InitialMember { address: String::new(), store, created_ms: clock_ms };
        let admission = Admission::of_initial_member(InitialMembers::single(NodeId(node), member), store);
        let stage = Stage::Member { admission: admission.clone(), log: Some(self.log.incarnation()) };
        let identity = IdentityFile { stage, ..self.identity };
        identity.write(&*self.files, &self.path).map_err(|source| failed(&self.path, source))?;
        self.files.remove(&self.path.join(MARKER)).map_err(|source| failed(&self.path, source))?;
        // Also sync the directory of the states outside the log, because no other step has made it durable.
        let states = self.path.join("states");
        if self.files.list(&states).is_ok() {
            self.files.sync_directory(&states).map_err(|source| failed(&states, source))?;
        }
        sync_directories_above(&*self.files, &self.path).map_err(|(path, source)| failed(&path, source))?;
        Ok(admission)
    }
}

impl NewReplica {
    fn append_command(&mut self, command: Bytes) -> Result<(), RestoredClusterError> {
        let id = EntryId { index: self.last.index.next(), ..self.last };
        self.append(vec![Entry::command(id, command)])
    }

    fn append(&mut self, entries: Vec<Entry>) -> Result<(), RestoredClusterError> {
        let Some(last) = entries.last().map(|entry| entry.id) else { return Ok(()) };
        let entries = Entries::try_from(entries).map_err(io::Error::other).map_err(StorageError::Io)?;
        self.storage.write(&Ready { entries: vec![entries], ..ready_at(last) })?;
        self.last = last;
        Ok(())
    }
}

/// Locks and marks the directory, and deletes what an earlier attempt has written. Returns `None` if it has other data, or is in use.
fn claim(files: &dyn FileSystem, path: &Path) -> io::Result<Option<Box<dyn Send + Sync>>> {
    if super::create(files, path)? {
        files.open(&path.join(MARKER), OpenMode::CreateNew)?;
        files.sync_directory(path)?;
    }
    let has = |name: &str| io::Result::Ok(files.list(path)?.contains(&PathBuf::from(name)));
    if !has(MARKER)? {
        return Ok(None);
    }
    let lock = match files.lock(&path.join("lock")) {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(None),
        lock => lock?,
    };
    // Only with the lock is it certain that no other process finishes the directory now.
    if has("identity")? {
        return Ok(None);
    }
    for name in ["log", "states"] {
        if has(name)? {
            files.remove_directory(&path.join(name))?;
        }
    }
    Ok(Some(lock))
}

/// Copies a file, or a directory with its content. The data are durable when this returns, but not the name of the
/// copy.
fn copy(files: &dyn FileSystem, from: &Path, to: &Path) -> io::Result<()> {
    const PIECE_BYTES: usize = 1 << 20;
    if let Ok(names) = files.list(from) {
        files.create_directories(to)?;
        names.iter().try_for_each(|name| copy(files, &from.join(name), &to.join(name)))?;
        return files.sync_directory(to);
    }
    let (source, copy) = (files.open(from, OpenMode::Read)?, files.open(to, OpenMode::CreateNew)?);
    let (size, mut offset) = (source.size()?, 0);
    while offset < size {
        let length = usize::try_from(size - offset).unwrap_or(PIECE_BYTES).min(PIECE_BYTES);
        let mut piece = vec![0; length];
        source.read_exact_at(&mut piece, offset)?;
        copy.write_all_at(&piece, offset)?;
        offset += length as u64;
    }
    copy.sync_all()
}

/// Returns a write after which the log ends at `last`. Everything is committed, because the only replica is a majority.
fn ready_at(last: EntryId) -> Ready {
    let hard_state = HardState { term: last.term, commit: last.index, ..HardState::default() };
    Ready { hard_state: Some(hard_state), must_sync: true, ..Ready::default() }
}

/// Converts ascending ids into ranges.
fn runs(groups: impl Iterator<Item = GroupId>) -> Vec<(GroupId, GroupId)> {
    let mut runs: Vec<(GroupId, GroupId)> = Vec::new();
    for group in groups {
        match runs.last_mut() {
            Some((_, last)) if last.0 + 1 == group.0 => *last = group,
            _ => runs.push((group, group)),
        }
    }
    runs
}

fn failed(path: &Path, source: io::Error) -> RestoredClusterError {
    RestoredClusterError::Directory { path: path.to_owned(), source }
}

#[cfg(test)]
mod tests;
