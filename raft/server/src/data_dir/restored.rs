//! Creates a **restored cluster**, which starts from the state of an earlier cluster, its **predecessor**.
//! Used to restore a backup, and to recover a cluster that has lost its majority. An import creates its
//! directory in the same way, but has no predecessor.
//!
//! A restored cluster starts with one server, and the others join it with empty directories. This module
//! creates the first server's directory offline. Each group has a single replica, consisting of a snapshot
//! and any subsequent entries. The final entries are commands that convert the predecessor's replicated state
//! for the restored cluster ([`ForceNewCluster`]).
//!
//! **The two clusters never mix.** The restored cluster has a new ID. Its first server gets a node ID that
//! the restored metadata has never used, so its replicas cannot be mistaken for earlier ones. The cluster
//! stores its predecessors' IDs, so that it can tell their servers why their connections are refused.
//!
//! **Fencing tokens keep growing.** The predecessor may have issued tokens in entries that were lost, so the new
//! epochs start after a large gap.
//!
//! **A directory left incomplete by a crash cannot be used.** The `restoring` file is written first, and
//! the `identity` file last. A server does not start in a directory that has only the first, and the next
//! attempt clears such a directory.

mod error;

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, BufReader, Write},
    path::{Path, PathBuf},
};

use bytes::Bytes;

pub use self::error::RecoveryError;
use super::{IdentityFile, MetaFile, Predecessor, Stage, initial_snapshot};
use crate::{
    consensus::{
        Entries, Entry, EntryId, EntryKind, HardState, Membership, Ready, StorageError, StorageWriter as _,
    },
    env::{file_system, fs::File, sync_directories_above},
    group::GroupId,
    log::{DiskLog, DiskOptions, DiskStorage, FileSystem, OpenMode},
    logging,
    metadata::{ForceNewCluster, InitialMember, InitialMembers, MemberInfo, MetadataCommand, ServerId},
    sessions::{SessionCommand, SystemCommand, SystemState},
    state::InitialState,
};

/// The empty file that marks a directory as incomplete.
pub(super) const MARKER: &str = "restoring";

/// The directory of a restored cluster's first server, while it is being created.
pub(crate) struct RestoredCluster {
    path: PathBuf,
    /// The first server's ID.
    node: ServerId,
    identity: IdentityFile,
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
    /// Starts creating a restored cluster in `path`, which must be missing, empty, or left over from an
    /// unfinished attempt. `node` is the ID of its first server.
    pub(crate) fn begin(path: &Path, node: ServerId) -> Result<Self, RecoveryError> {
        // Most of the data is in snapshots, so small segments suffice. Once started, the server creates new
        // segments with the configured size.
        let options = DiskOptions { segment_bytes: 16 << 20, ..DiskOptions::default() };
        let lock = claim(&*file_system(), path).map_err(RecoveryError::io("write to", path))?;
        let lock = lock.ok_or_else(|| RecoveryError::NotEmpty(path.to_owned()))?;
        let log = DiskLog::open(path.join("log"), options, logging::discard())?;
        let identity = IdentityFile::new();
        Ok(Self { path: path.to_owned(), node, identity, log, groups: BTreeMap::new(), _lock: lock })
    }

    /// Returns the new cluster's initial members. The only one registers its address when it starts.
    pub(crate) fn initial_members(&self) -> InitialMembers {
        let IdentityFile { dir_id, created_ms, .. } = self.identity;
        InitialMembers::single(self.node, InitialMember { address: String::new(), dir_id, created_ms })
    }

    /// Adds a group's only replica, starting from the snapshot that `write` produces.
    pub(crate) fn add_group(
        &mut self,
        group: GroupId,
        last: EntryId,
        write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> Result<(), RecoveryError> {
        // A group's first replica on a server has the server's ID.
        let replica = self.node.node_id();
        let membership = Membership::of_voters([replica]);
        let mut storage = self.log.group(group, replica, membership.clone())?;
        let snapshot = storage.save_snapshot(last, &membership, write)?;
        storage.write(&Ready { snapshot: Some(Box::new(snapshot)), ..ready_at(last) })?;
        self.groups.insert(group, NewReplica { storage, last });
        Ok(())
    }

    /// Appends entries after the snapshot. Membership changes become no-op entries, so that the group keeps
    /// its single replica. Commands at the `skipped` indexes are replaced with `SystemCommand::Skipped`.
    pub(crate) fn add_entries<'a>(
        &mut self,
        group: GroupId,
        entries: impl IntoIterator<Item = &'a Entry>,
        skipped: &BTreeSet<u64>,
    ) -> Result<(), RecoveryError> {
        let Some(replica) = self.groups.get_mut(&group) else { return Ok(()) };
        let keep = |entry: &Entry| match entry.kind() {
            EntryKind::Normal if skipped.contains(&entry.id.index.0) => {
                // Preserve the session header and timestamp.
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

    /// Copies an on-disk state machine from the directory `from`.
    pub(crate) fn copy_state(&self, group: GroupId, from: &Path) -> Result<(), RecoveryError> {
        let to = self.path.join("states").join(format!("{}-{}", group.0, self.node.0));
        copy(&*file_system(), from, &to).map_err(RecoveryError::io("write to", &to))
    }

    /// Appends to each group the command that converts its state for the new cluster, then writes the
    /// `identity` file. Groups that were not added are removed, except for the main group, which restarts
    /// from its initial state.
    pub(crate) fn finish(mut self, predecessor: Predecessor) -> Result<MemberInfo, RecoveryError> {
        let IdentityFile { dir_id, created_ms: clock_ms, .. } = self.identity;
        let Predecessor { cluster: predecessor, ancestors, initial_state, .. } = predecessor;
        let node = self.node;
        if !self.groups.contains_key(&GroupId::MAIN) {
            let empty = initial_snapshot(SystemState::new(0, 1), None);
            self.add_group(GroupId::MAIN, EntryId::new(1, 1), empty)?;
        }
        let named: Vec<_> = self.groups.keys().copied().filter(|group| *group > GroupId::MAIN).collect();
        let runs = named.chunk_by(|group, next| group.0 + 1 == next.0);
        let groups = runs.map(|run| (run[0], run[run.len() - 1])).collect();
        let force =
            MetadataCommand::ForceNewCluster(ForceNewCluster { predecessor, node, dir_id, clock_ms, groups });
        let begin_epoch = SystemCommand::BeginEpoch(clock_ms).encode_plain();
        for (group, replica) in &mut self.groups {
            let command = if *group == GroupId::METADATA { force.encode() } else { begin_epoch.clone() };
            let id = EntryId { index: replica.last.index.next(), ..replica.last };
            replica.append(vec![Entry::command(id, command)])?;
        }
        self.identity.restored_from = ancestors;
        self.identity.restored_from.insert(predecessor);
        self.write_identity(initial_state)
    }

    /// Completes a directory whose groups were created for this cluster, and so need no conversion.
    pub(crate) fn finish_import(self) -> Result<(), RecoveryError> {
        self.write_identity(None).map(drop)
    }

    /// Makes the directory usable.
    fn write_identity(mut self, initial_state: Option<InitialState>) -> Result<MemberInfo, RecoveryError> {
        let info = MemberInfo::of_initial_member(self.initial_members(), self.identity.dir_id, initial_state);
        self.identity.stage = Stage::Member { info: info.clone(), log: Some(self.log.incarnation()) };
        let files = &*file_system();
        let failed = RecoveryError::io("write to", &self.path);
        // On-disk state machines must be durable before the `identity` file makes the directory usable.
        let states = self.path.join("states");
        if files.list(&self.path).map_err(&failed)?.contains(&PathBuf::from("states")) {
            files.sync_directory(&states).map_err(RecoveryError::io("write to", &states))?;
        }
        MetaFile::new(file_system(), self.path.join("identity")).write(&self.identity).map_err(&failed)?;
        files.remove(&self.path.join(MARKER)).map_err(&failed)?;
        sync_directories_above(files, &self.path)
            .map_err(|(path, cause)| RecoveryError::io("write to", &path)(cause))?;
        Ok(info)
    }
}

impl NewReplica {
    fn append(&mut self, entries: Vec<Entry>) -> Result<(), RecoveryError> {
        let Some(last) = entries.last().map(|entry| entry.id) else { return Ok(()) };
        let entries = Entries::try_from(entries).map_err(io::Error::other).map_err(StorageError::Io)?;
        self.storage.write(&Ready { entries: vec![entries], ..ready_at(last) })?;
        self.last = last;
        Ok(())
    }
}

/// Locks and marks the directory, and deletes leftovers from an earlier attempt. Returns `None` if it
/// contains other data or is in use.
fn claim(files: &dyn FileSystem, path: &Path) -> io::Result<Option<Box<dyn Send + Sync>>> {
    if super::create(files, path)? {
        files.open(&path.join(MARKER), OpenMode::CreateNew)?;
        files.sync_directory(path)?;
    }
    let has = |name: &str| io::Result::Ok(files.list(path)?.contains(&PathBuf::from(name)));
    if !has(MARKER)? {
        return Ok(None);
    }
    let lock = match files.lock(path) {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(None),
        lock => lock?,
    };
    // Check under the lock, so that no other process can complete the directory concurrently.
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

/// Copies a file or directory recursively. On return, the data is durable, but the copy's directory entry is
/// not.
fn copy(files: &dyn FileSystem, from: &Path, to: &Path) -> io::Result<()> {
    const PIECE_BYTES: usize = 1 << 20;
    if let Ok(names) = files.list(from) {
        files.create_directories(to)?;
        for name in &names {
            copy(files, &from.join(name), &to.join(name))?;
        }
        return files.sync_directory(to);
    }
    let source = File::open(from)?;
    let mut copy = File::create(to)?;
    io::copy(&mut BufReader::with_capacity(PIECE_BYTES, source), &mut copy)?;
    copy.sync_all()
}

/// Returns a `Ready` for a log that ends at `last`. All entries are committed, because a single replica is a
/// majority.
fn ready_at(last: EntryId) -> Ready {
    let hard_state = HardState { term: last.term, commit: last.index, ..HardState::default() };
    Ready { hard_state: Some(hard_state), must_sync: true, ..Ready::default() }
}

#[cfg(test)]
mod tests;
