//! Examines the directory of a stopped server.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use super::error::RecoveryError;
use crate::{
    consensus::{
        Entry, EntryId, EntryKind, LogIndex, Membership, NodeId, Snapshot, Storage as _, StorageError,
    },
    data_dir::{IdentityFile, Skips, Stage, meta_file, metadata_command, read_metadata},
    env::{file_system, fs},
    error::ServerError,
    group::GroupId,
    metadata::{ClusterMetadata, InitialMembers},
    runtime::is_checkpoint_marker,
    storage::{DamagedEntries, DiskReader, LogSummary, OfflineLog, OpenError},
};

/// The size of the entries that are read at once, in bytes.
pub(super) const PORTION_BYTES: usize = 4 << 20;

/// The contents of a server's directory, as [`inspect`] has found them.
///
/// The `Display` implementation prints a table.
#[derive(Clone, PartialEq, Debug)]
pub struct DataDirReport {
    pub(super) directory: PathBuf,
    /// The identity of the server, or `None` if the file `identity` cannot be read.
    pub(super) server: Option<ServerIdentity>,
    pub(super) log: Option<u64>,
    pub(super) groups: BTreeMap<GroupId, GroupDataReport>,
    pub(super) damage: Option<String>,
}

/// The identity of the server.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct ServerIdentity {
    /// The id of the cluster.
    pub(super) cluster: u64,
    pub(super) node: NodeId,
    pub(super) store: u64,
    pub(super) initial_members: InitialMembers,
}

/// The data of one group in a server's directory.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct GroupDataReport {
    /// The id of the group's replica on this server, unless damage hides it.
    pub replica: Option<NodeId>,
    /// A description of damage that the server cannot repair, and that affects only this group.
    pub damage: Option<String>,
    /// The entries, oldest first. There are several parts if the log has gaps of which nothing is known.
    pub(super) parts: Vec<LogSummary>,
    /// Whether the last part has the last entry that the replica has written.
    pub(super) is_end_known: bool,
    /// The states with which the group can begin.
    pub(super) snapshots: Vec<UsableSnapshot>,
    /// Whether there is a state on disk that can be used.
    pub(super) has_state: bool,
    /// The entries that change the membership or the metadata.
    pub(super) changes: Vec<Entry>,
    /// The commands that this server knows to be skipped.
    pub(super) skipped: BTreeSet<u64>,
}

/// An intact snapshot, a checkpoint marker with its state on disk, or the initial state.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct UsableSnapshot {
    /// The index of its last entry.
    pub(super) index: u64,
    pub(super) term: u64,
    /// Whether it is the state with which the program starts. It counts as the state after entry 1, because the first
    /// leader of a group begins with a no-op entry.
    pub(super) is_initial: bool,
    /// `None` if the log no longer knows it.
    pub(super) membership: Option<Membership>,
    /// Only in the group of the metadata, and not in its initial state.
    pub(super) metadata: Option<ClusterMetadata>,
}

/// Examines the directory of a stopped server, without changing it.
///
/// This reads and verifies all entries and snapshots, and continues after any damage.
///
/// # Errors
/// Returns a [`RecoveryError`] if the directory does not belong to a member of a cluster, or if this process may not
/// read it. Damage is not an error, but part of the report.
pub fn inspect(directory: impl AsRef<Path>) -> Result<DataDirReport, RecoveryError> {
    let directory = directory.as_ref();
    // The path must stay valid if the working directory changes before a plan is executed.
    let directory = &fs::canonicalize(directory).map_err(|source| RecoveryError::read(directory, source))?;
    let files = file_system();
    let found = meta_file::read(&*files, &directory.join("identity"));
    let names = files.list(directory).map_err(|source| RecoveryError::read(directory, source))?;
    if !names.contains(&PathBuf::from("log")) {
        return Err(RecoveryError::NoMember(directory.to_owned()));
    }
    let (server, expected, damage) = match found {
        Ok(Some(IdentityFile { stage: Stage::Member { admission, log }, store, .. })) => {
            let (cluster, node) = (admission.initial_members.cluster(), admission.node());
            let initial_members = admission.initial_members;
            (Some(ServerIdentity { cluster, node, store, initial_members }), log, None)
        }
        Ok(Some(_)) => return Err(RecoveryError::NoMember(directory.to_owned())),
        Ok(None) => (None, None, Some(format!("the file `identity` in {} is missing", directory.display()))),
        Err(ServerError::Damaged(damage)) => (None, None, Some(damage)),
        Err(error) => return Err(error.into()),
    };
    let mut report =
        DataDirReport { directory: directory.to_owned(), server, log: None, groups: BTreeMap::new(), damage };
    let states = files.list(&directory.join("states")).unwrap_or_default();
    let skips = Skips::open(Arc::clone(&files), directory.join("skips"));
    if skips.is_err() {
        report.damage.get_or_insert_with(|| "the file `skips` cannot be read".to_owned());
    }
    match OfflineLog::open(files, &directory.join("log"), expected) {
        // It may be from another cluster, whose entries have the same indexes and terms.
        Ok(log) if expected.is_some_and(|expected| expected != log.incarnation()) => {
            report.damage = Some("the log is not the one that this server had before".to_owned());
        }
        Ok(log) => {
            let node = report.server.as_ref().map(|server| server.node);
            for group in log.groups() {
                let skipped = skips.as_ref().map(|skips| skips.of(group).skipped).unwrap_or_default();
                report.groups.insert(
                    group,
                    GroupDataReport { skipped, ..GroupDataReport::of(&log, group, node, &states)? },
                );
            }
            report.log = Some(log.incarnation());
            report.damage = report.damage.take().or_else(|| log.damage().map(describe));
        }
        Err(error) if error.is_damage() => report.damage = Some(describe(&error)),
        Err(error) => return Err(error.into()),
    }
    Ok(report)
}

/// Describes damage without the advice to empty the directory, because a recovery may need it.
fn describe(error: &OpenError) -> String {
    if let OpenError::Damaged(damage) = error { damage.to_string() } else { error.to_string() }
}

impl DataDirReport {
    /// Returns the directory with the data.
    #[must_use]
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Returns the data of each group. The first one is [`GroupId::METADATA`].
    pub fn groups(&self) -> impl Iterator<Item = (GroupId, &GroupDataReport)> {
        self.groups.iter().map(|(group, held)| (*group, held))
    }

    /// Returns a description of damage that the server cannot repair, and that affects all groups. The server does not
    /// start, but a recovery still uses everything that can be read.
    #[must_use]
    pub fn damage(&self) -> Option<&str> {
        self.damage.as_deref()
    }

    /// Returns the node id of the server.
    pub(super) fn node(&self) -> Option<NodeId> {
        let in_log = || self.groups.get(&GroupId::METADATA)?.replica;
        self.server.as_ref().map(|server| server.node).or_else(in_log)
    }
}

impl GroupDataReport {
    /// Reads all data of a group on `server`. `states` are the names in the directory for states on disk.
    fn of(
        log: &OfflineLog,
        group: GroupId,
        server: Option<NodeId>,
        states: &[PathBuf],
    ) -> Result<Self, RecoveryError> {
        let found = log.group(group);
        let mut report = Self {
            replica: server.filter(|_| group <= GroupId::MAIN),
            damage: found.damage.as_ref().map(describe),
            parts: Vec::new(),
            is_end_known: found.is_end_known,
            snapshots: Vec::new(),
            has_state: false,
            changes: Vec::new(),
            skipped: BTreeSet::new(),
        };
        for reader in &found.parts {
            report.add_part(group, reader)?;
        }
        let state = report.state_name(group);
        let is_there = |name: &str| states.iter().any(|found| *found == Path::new(name));
        let is_complete = is_there(&state) && !is_there(&format!("{state}.unfinished"));
        // Only the user's program can tell which entries a state contains. The end of the log is the only known limit.
        report.has_state = is_complete && report.is_end_known;
        let (current, intact) = (report.current_snapshot(), log.intact_snapshots(group)?);
        if let Some(part) = report.parts.last_mut() {
            part.is_snapshot_damaged = current > 0 && intact.iter().all(|one| one.last.index.0 != current);
        }
        for snapshot in intact {
            let is_marker = is_checkpoint_marker(&snapshot.data).map_err(StorageError::Io)?;
            if is_marker && !is_complete && snapshot.last.index.0 == current {
                report
                    .damage
                    .get_or_insert(format!("its state in the directory `states/{state}` is incomplete"));
            }
            if !is_marker || report.has_state {
                report.snapshots.push(UsableSnapshot::of(group, &snapshot).map_err(StorageError::Io)?);
            }
        }
        Ok(report)
    }

    /// Reads all intact entries of a part.
    fn add_part(&mut self, group: GroupId, reader: &DiskReader) -> Result<(), StorageError> {
        let (mut next, last) = (reader.first_index()?, reader.last_index()?);
        while next <= last {
            let entries = match reader.entries(next, last, PORTION_BYTES) {
                Err(StorageError::Damaged(_)) => {
                    next = next.next();
                    continue;
                }
                entries => entries?,
            };
            let changes = entries.iter().filter(|entry| {
                entry.kind() == EntryKind::ConfChange
                    || (group == GroupId::METADATA && metadata_command(entry).is_some())
            });
            self.changes.extend(changes.cloned());
            next = entries.last_id().map_or(last, |last| last.index).next();
        }
        let part = reader.summary();
        if let Some(term) = part.term(1).filter(|_| part.base == 0) {
            let membership = reader.initial_state()?.membership;
            // After a snapshot, the log knows only the membership in that.
            let membership = (part.snapshot == 0).then_some(membership);
            self.snapshots.push(UsableSnapshot {
                index: 1,
                term,
                is_initial: true,
                membership,
                metadata: None,
            });
        }
        self.replica = part.replica.map(NodeId).or(self.replica);
        self.parts.push(part);
        Ok(())
    }

    /// Returns the last entry that is known to be in the log. It may be damaged.
    #[must_use]
    pub fn last(&self) -> Option<EntryId> {
        self.parts
            .iter()
            .rev()
            .find(|part| part.last > 0)
            .map(|part| EntryId::new(part.last_term(), part.last))
    }

    /// Returns the index up to which this server knows the entries to be committed.
    #[must_use]
    pub fn committed(&self) -> LogIndex {
        LogIndex(self.parts.iter().map(|part| part.commit).max().unwrap_or_default())
    }

    /// Returns the entries that cannot be read, but whose indexes and terms are known. A server repairs these by itself
    /// if another one has them.
    pub fn damaged_entries(&self) -> impl Iterator<Item = DamagedEntries> {
        self.parts.iter().flat_map(|part| &part.damaged).copied()
    }

    /// Returns whether the current snapshot cannot be read.
    #[must_use]
    pub fn is_snapshot_damaged(&self) -> bool {
        self.parts.last().is_some_and(|part| part.is_snapshot_damaged)
    }

    /// Returns whether the replica has lost entries that it had acknowledged. This is the case after its disk was
    /// restored from a copy, until the cluster has sent these entries again.
    #[must_use]
    pub fn has_lost_entries(&self) -> bool {
        self.parts.last().is_some_and(|part| part.has_lost_entries)
    }

    /// Returns the index of the last entry in the current snapshot, or 0.
    pub(super) fn current_snapshot(&self) -> u64 {
        self.parts.iter().map(|part| part.snapshot).rfind(|index| *index > 0).unwrap_or_default()
    }

    /// Returns the name that a state on disk has in the directory `states`.
    pub(super) fn state_name(&self, group: GroupId) -> String {
        format!("{}-{}", group.0, self.replica.map_or(0, |replica| replica.0))
    }
}

impl UsableSnapshot {
    fn of(group: GroupId, snapshot: &Snapshot) -> io::Result<Self> {
        let metadata = (group == GroupId::METADATA)
            .then(|| snapshot.data.open().map(|mut it| read_metadata(&mut *it).ok()));
        let EntryId { index, term } = snapshot.last;
        let membership = Some(snapshot.membership.clone());
        let metadata = metadata.transpose()?.flatten();
        Ok(Self { index: index.0, term: term.0, is_initial: false, membership, metadata })
    }

    pub(super) const fn last(&self) -> EntryId {
        EntryId::new(self.term, self.index)
    }
}
