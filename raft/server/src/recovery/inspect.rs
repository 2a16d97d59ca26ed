//! Inspects a stopped server's data directory.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
};

use crate::{
    consensus::{
        Entry, EntryId, EntryKind, LogIndex, Membership, NodeId, Snapshot, Storage as _, StorageError,
    },
    data_dir::{
        GroupSkips, IdentityFile, MetaFile, RecoveryError, Skips, Stage, metadata_command, read_metadata,
    },
    env::{file_system, fs},
    error::ServerError,
    group::GroupId,
    log::{
        DiskReader, OpenError,
        internals::ReaderRepair as _,
        internals::{LogSummary, OfflineLog},
    },
    metadata::{ClusterMetadata, InitialMembers, MemberInfo},
    node::internals::checkpoint_index,
    state::{InitialState, StateDirs},
    util::resource_errors::is_corruption,
};

/// Batch size for reading entries, in bytes.
pub(super) const PORTION_BYTES: usize = 4 << 20;

/// Corruption message for a directory whose log ID does not match its `identity` file.
const OTHER_LOG: &str = "the log is not the one that this server had before, so recovery cannot use this log";

/// What an unreadable `identity` file means for recovery, which needs the cluster's initial members and state.
pub(super) const NEEDS_IDENTITY: &str =
    "recovery can use such a directory's log only together with a directory whose `identity` is intact";

const UNREADABLE_SKIPS: &str = "the `skips` file cannot be read, but recovery can still use the log";

/// The contents of a server's directory.
#[derive(Clone, PartialEq, Debug)]
pub(super) struct DataDirReport {
    pub(super) directory: PathBuf,
    /// The server's identity, or `None` if the `identity` file cannot be read.
    pub(super) server: Option<ServerIdentity>,
    /// The log's ID.
    pub(super) log: Option<u64>,
    pub(super) groups: BTreeMap<GroupId, GroupDataReport>,
    /// Describes unrepairable corruption that affects all groups. The server cannot start, but recovery still
    /// uses everything that is readable.
    pub(super) corruption: Option<String>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct ServerIdentity {
    /// The cluster ID.
    pub(super) cluster: u64,
    pub(super) node: NodeId,
    pub(super) dir_id: u64,
    pub(super) initial_members: InitialMembers,
    /// The main group's initial state.
    pub(super) initial_state: Option<InitialState>,
}

/// The data of one group in a server's directory.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct GroupDataReport {
    /// The ID of the group's replica on this server, or `None` if it is unknown due to corruption.
    pub(super) replica: Option<NodeId>,
    /// Describes unrepairable corruption that affects only this group.
    pub(super) corruption: Option<String>,
    /// Contiguous parts of the log, oldest first. There are several if the log has gaps with unknown
    /// contents.
    pub(super) parts: Vec<LogSummary>,
    /// Whether the last part contains the last entry that the replica wrote.
    pub(super) is_end_known: bool,
    /// The states from which the group can be recovered.
    pub(super) snapshots: Vec<UsableSnapshot>,
    /// Whether there is a usable on-disk state machine.
    pub(super) has_state: bool,
    /// The entries that change the membership or the metadata.
    pub(super) changes: Vec<Entry>,
    /// The commands that this server knows to be skipped, and its promises.
    pub(super) skips: GroupSkips,
}

/// An intact snapshot, a checkpoint marker with its on-disk state machine, or the initial state.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct UsableSnapshot {
    /// The last entry that the snapshot covers.
    pub(super) last: EntryId,
    /// Whether this is the group's initial state. It counts as the state after entry 1, because a
    /// group's first leader starts with a no-op entry.
    pub(super) is_initial: bool,
    /// `None` if the log no longer records the membership.
    pub(super) membership: Option<Membership>,
    /// Set only for the metadata group, and not for its initial state.
    pub(super) metadata: Option<ClusterMetadata>,
}

/// Describes corruption outside the log that would prevent a server from starting in this directory, such as
/// a missing `identity` file, and what it means for recovery. `incarnation` is the [log's ID](crate::log::LogReport::incarnation). The log
/// itself is not read.
///
/// Returns `None` if there is no such corruption, or if the directory does not belong to a cluster member.
#[must_use]
pub fn corruption_outside_log(directory: &Path, incarnation: u64) -> Option<String> {
    let (report, _) = DataDirReport::without_log(directory).ok()?;
    if report.expects_other_log(incarnation) { Some(OTHER_LOG.to_owned()) } else { report.corruption }
}

/// Describes corruption without the usual advice to wipe the directory, which recovery may still need.
fn describe(error: &OpenError) -> String {
    if let OpenError::Corrupt(corruption) = error { corruption.to_string() } else { error.to_string() }
}

impl DataDirReport {
    /// Inspects a stopped server's directory without modifying it.
    ///
    /// Reads and verifies all entries and snapshots, continuing past any corruption. Corruption is included
    /// in the report instead of causing an error.
    pub(super) fn of(directory: &Path) -> Result<Self, RecoveryError> {
        // The path must stay valid if the working directory changes before a plan is executed.
        let directory = fs::canonicalize(directory).map_err(RecoveryError::io("read", directory))?;
        let (mut report, skips) = Self::without_log(&directory)?;
        match OfflineLog::open(file_system(), &directory.join("log"), report.log) {
            // Do not use an unexpected log. It may come from another cluster whose entries have the same
            // indexes and terms.
            Ok(log) if report.expects_other_log(log.incarnation()) => {
                report.corruption = Some(OTHER_LOG.to_owned());
            }
            Ok(log) => {
                let node = report.server.as_ref().map(|server| server.node);
                for group in log.groups() {
                    let mut held = GroupDataReport::of(&log, group, node, &directory.join("states"))?;
                    held.skips = skips.as_ref().map(|skips| skips.of(group)).unwrap_or_default();
                    report.groups.insert(group, held);
                }
                report.log = Some(log.incarnation());
                report.corruption = report.corruption.take().or_else(|| log.corruption().map(describe));
            }
            Err(error) if error.is_corruption() => report.corruption = Some(describe(&error)),
            Err(error) => return Err(error.into()),
        }
        Ok(report)
    }

    /// Reads only the `identity` and `skips` files.
    fn without_log(directory: &Path) -> Result<(Self, Option<Skips>), RecoveryError> {
        let files = file_system();
        let names = files.list(directory).map_err(RecoveryError::io("read", directory))?;
        if !names.contains(&PathBuf::from("log")) {
            return Err(RecoveryError::NoMember(directory.to_owned()));
        }
        let path = directory.join("identity");
        let unusable =
            |problem| (None, None, Some(format!("{} {problem}; {NEEDS_IDENTITY}", path.display())));
        let (server, log, corruption) = match MetaFile::new(file_system(), path.clone()).read() {
            Ok(Some(IdentityFile { stage: Stage::Member { info, log }, dir_id, .. })) => {
                let cluster = info.initial_members.cluster();
                let node = info.node.node_id();
                let MemberInfo { initial_members, initial_state, .. } = info;
                (Some(ServerIdentity { cluster, node, dir_id, initial_members, initial_state }), log, None)
            }
            Ok(Some(_)) => return Err(RecoveryError::NoMember(directory.to_owned())),
            Ok(None) => unusable("is missing"),
            Err(ServerError::Corrupt { problem, .. }) => unusable(problem),
            Err(ServerError::Directory { cause, .. }) if is_corruption(&cause) => unusable("cannot be read"),
            Err(error) => return Err(error.into()),
        };
        let skips = match Skips::open(files, directory.join("skips")) {
            Err(ServerError::Directory { path, cause }) if !is_corruption(&cause) => {
                return Err(RecoveryError::io("read", &path)(cause));
            }
            opened => opened.ok(),
        };
        let corruption = corruption.or_else(|| skips.is_none().then(|| UNREADABLE_SKIPS.to_owned()));
        Ok((
            Self { directory: directory.to_owned(), server, log, groups: BTreeMap::new(), corruption },
            skips,
        ))
    }

    fn expects_other_log(&self, incarnation: u64) -> bool {
        self.log.is_some_and(|expected| expected != incarnation)
    }

    /// Returns the server's node ID.
    pub(super) fn node(&self) -> Option<NodeId> {
        let in_log = || self.groups.get(&GroupId::METADATA)?.replica;
        self.server.as_ref().map(|server| server.node).or_else(in_log)
    }
}

impl GroupDataReport {
    /// Reads all of a group's data on `server`. `states` is the path of its `states` directory.
    fn of(
        log: &OfflineLog,
        group: GroupId,
        server: Option<NodeId>,
        states: &Path,
    ) -> Result<Self, RecoveryError> {
        let found = log.group(group);
        let mut report = Self {
            replica: if group <= GroupId::MAIN { server } else { None },
            corruption: found.corruption.as_ref().map(describe),
            is_end_known: found.is_end_known,
            ..Self::default()
        };
        for reader in &found.parts {
            report.add_part(group, reader)?;
        }
        let state = report.state_name(group);
        let dir =
            StateDirs::new(file_system(), states.to_owned()).dir(group, report.replica.unwrap_or_default());
        let is_complete = match dir.is_complete() {
            Err(error) if !is_corruption(&error) => return Err(RecoveryError::io("read", &dir.path)(error)),
            checked => checked.unwrap_or(false),
        };
        // Only the application can tell which entries an on-disk state machine has applied. The end of the
        // log is the only known upper bound, so the state machine is usable only if that end is known.
        report.has_state = is_complete && report.is_end_known;
        let current = report.current_snapshot();
        let intact = log.intact_snapshots(group)?;
        if let Some(part) = report.parts.last_mut() {
            part.is_snapshot_corrupt = current > 0 && intact.iter().all(|one| one.last.index.0 != current);
        }
        for snapshot in intact {
            let is_marker = checkpoint_index(&snapshot).map_err(StorageError::Io)?.is_some();
            if is_marker && !is_complete && snapshot.last.index.0 == current {
                let corruption = format!("its state in the directory `states/{state}` is incomplete");
                report.corruption.get_or_insert(corruption);
            }
            if !is_marker || report.has_state {
                report.snapshots.push(UsableSnapshot::of(group, &snapshot).map_err(StorageError::Io)?);
            }
        }
        Ok(report)
    }

    /// Reads all intact entries of a part.
    fn add_part(&mut self, group: GroupId, reader: &DiskReader) -> Result<(), StorageError> {
        let mut next = reader.first_index()?;
        let last = reader.last_index()?;
        while next <= last {
            let entries = match reader.entries(next, last, PORTION_BYTES) {
                Err(StorageError::Corrupt(_)) => {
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
        if let Some(term) = part.term(1)
            && part.base == 0
        {
            let membership = reader.initial_state()?.membership;
            // After a snapshot, the log records only the snapshot's membership.
            let membership = (part.snapshot == 0).then_some(membership);
            self.snapshots.push(UsableSnapshot::initial(term, membership));
        }
        self.replica = part.replica.map(NodeId).or(self.replica);
        self.parts.push(part);
        Ok(())
    }

    /// Returns the last entry known to be in the log. It may be corrupt.
    pub(super) fn last(&self) -> Option<EntryId> {
        let part = self.parts.iter().rfind(|part| part.last > 0)?;
        Some(EntryId::new(part.last_term(), part.last))
    }

    /// Returns the highest index that this server knows to be committed.
    pub(super) fn committed(&self) -> LogIndex {
        LogIndex(self.parts.iter().map(|part| part.commit).max().unwrap_or_default())
    }

    /// Returns whether the replica lost entries that it had acknowledged. This is the case after its disk is
    /// restored from a copy, until the cluster retransmits those entries.
    pub(super) fn has_lost_entries(&self) -> bool {
        self.parts.last().is_some_and(|part| part.has_lost_entries)
    }

    /// Returns the index of the last entry in the current snapshot, or 0.
    pub(super) fn current_snapshot(&self) -> u64 {
        self.parts.iter().map(|part| part.snapshot).rfind(|index| *index > 0).unwrap_or_default()
    }

    /// Returns the name of the on-disk state machine within the `states` directory.
    pub(super) fn state_name(&self, group: GroupId) -> String {
        format!("{}-{}", group.0, self.replica.map_or(0, |replica| replica.0))
    }
}

impl UsableSnapshot {
    /// Returns the initial state of a group whose first entry has this term.
    pub(super) const fn initial(term: u64, membership: Option<Membership>) -> Self {
        Self { last: EntryId::new(term, 1), is_initial: true, membership, metadata: None }
    }

    fn of(group: GroupId, snapshot: &Snapshot) -> io::Result<Self> {
        let metadata =
            if group == GroupId::METADATA { read_metadata(&mut *snapshot.data.open()?).ok() } else { None };
        let membership = Some(snapshot.membership.clone());
        Ok(Self { last: snapshot.last, is_initial: false, membership, metadata })
    }
}
