//! Examines the directory of a stopped server.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use serde::{Deserialize, Serialize};

use super::error::RecoveryError;
use crate::{
    consensus::{
        Entries, EntryId, EntryKind, Joint, LogIndex, Membership, NodeId, Storage as _, StorageError, Term,
        Voters,
    },
    data_dir::{Identity, read_identity, read_metadata, replay},
    env::{file_system, fs},
    group::GroupId,
    metadata::{ClusterMetadata, InitialMembers},
    runtime::open_checkpoint_marker,
    storage::{FileSystem, OfflineGroup, OfflineLog},
};

/// The size of the entries that are read at once, in bytes.
pub(super) const PORTION_BYTES: usize = 4 << 20;

/// The contents of a server's directory, as [`inspect`] has found them.
///
/// A report can be serialized with serde, and so be copied to another machine. It does not contain the data itself. The
/// `Display` implementation prints a table.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct DataDirReport {
    pub(super) directory: PathBuf,
    /// The identity of the server, or `None` if the file `identity` cannot be read.
    pub(super) server: Option<ServerIdentity>,
    pub(super) log: Option<u64>,
    pub(super) groups: BTreeMap<GroupId, GroupDataReport>,
    /// The servers and groups of the cluster, after the last entry of the main group.
    pub(super) cluster: Option<ClusterMetadata>,
    pub(super) damage: Option<String>,
}

/// The identity of the server.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct ServerIdentity {
    /// The id of the cluster.
    pub(super) cluster: u64,
    pub(super) node: NodeId,
    pub(super) address: String,
    pub(super) store: u64,
    pub(super) initial_members: InitialMembers,
}

/// The data of one group in a server's directory.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct GroupDataReport {
    /// The id of the group's replica on this server.
    pub replica: NodeId,
    /// The index up to which this server knows the entries to be committed.
    pub committed: u64,
    /// The entries, as runs of the same term, in order. The first run may begin with an entry that is only in a
    /// snapshot. The list is empty if the replica has never received an entry.
    pub entries: Vec<Run>,
    /// The voters after the last entry. During a membership change, the first list contains the new voters and the
    /// second the old ones.
    pub voters: (Vec<NodeId>, Vec<NodeId>),
    /// Whether the replica has lost entries that it had acknowledged. This is the case after its disk was emptied or
    /// restored from a copy, until the cluster has sent these entries again.
    pub has_lost_entries: bool,
    /// A description of the damage, if there is any. A damaged replica is never chosen.
    pub damage: Option<String>,
}

/// Consecutive entries of the same term.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Run {
    /// The term. It is 0 if it is unknown, because the beginning of a damaged log is missing.
    pub term: u64,
    /// The index of the first entry.
    pub first: u64,
    /// The index of the last entry.
    pub last: u64,
}

/// Examines the directory of a stopped server, without changing it.
///
/// This reads and verifies all entries and snapshots, so it takes as long as reading the whole directory once.
///
/// # Errors
/// Returns a [`RecoveryError`] if the directory does not belong to a member of a cluster. Damage is not an error, but
/// part of the report.
pub fn inspect(directory: impl AsRef<Path>) -> Result<DataDirReport, RecoveryError> {
    let directory = directory.as_ref();
    // Use an absolute path, so that it is still valid if a program with another working directory uses the report.
    let directory = fs::canonicalize(directory).map_err(|source| RecoveryError::read(directory, source))?;
    inspect_in(file_system(), &directory)
}

/// Does the same as [`inspect`], in the given file system.
///
/// # Errors
/// Returns the same errors as [`inspect`].
pub(crate) fn inspect_in(
    files: Arc<dyn FileSystem>,
    directory: &Path,
) -> Result<DataDirReport, RecoveryError> {
    let found = read_identity(&*files, directory)?;
    let names = files.list(directory).map_err(|source| RecoveryError::read(directory, source))?;
    if !names.contains(&PathBuf::from("log")) {
        return Err(RecoveryError::NoMember(directory.to_owned()));
    }
    let (server, mut damage) = match found {
        Identity::Member { admission, store, log } => {
            let (cluster, node) = (admission.initial_members.cluster(), admission.node());
            let address = admission.addresses.get(&admission.node).cloned().unwrap_or_default();
            let initial_members = admission.initial_members;
            (Some((ServerIdentity { cluster, node, address, store, initial_members }, log)), None)
        }
        Identity::NoMember => return Err(RecoveryError::NoMember(directory.to_owned())),
        Identity::Damaged(damage) => (None, Some(damage)),
    };
    let (server, expected) = server.map_or((None, None), |(server, log)| (Some(server), log));
    let mut report = DataDirReport {
        directory: directory.to_owned(),
        server,
        log: None,
        groups: BTreeMap::new(),
        cluster: None,
        damage: None,
    };
    let states = files.list(&directory.join("states")).unwrap_or_default();
    match OfflineLog::open(files, &directory.join("log")) {
        Ok(log) => {
            if expected.is_some_and(|expected| expected != log.incarnation()) {
                damage = Some("the log is not the one that this server had before".to_owned());
            }
            damage = damage.or_else(|| log.damage().map(ToString::to_string));
            report.take_groups(&log, damage.as_deref(), &states);
        }
        Err(error) => damage = Some(error.to_string()),
    }
    report.damage = damage;
    Ok(report)
}

impl DataDirReport {
    /// Returns the directory with the data.
    #[must_use]
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Sets the new directory of the data, if it was copied to another place or machine.
    #[must_use]
    pub fn moved_to(mut self, directory: impl Into<PathBuf>) -> Self {
        self.directory = directory.into();
        self
    }

    /// Returns the data of each group. The first one is the main group, [`GroupId::MAIN`].
    pub fn groups(&self) -> impl Iterator<Item = (GroupId, &GroupDataReport)> {
        self.groups.iter().map(|(group, held)| (*group, held))
    }

    /// Returns the damage that affects all groups.
    #[must_use]
    pub fn damage(&self) -> Option<&str> {
        self.damage.as_deref()
    }

    /// Returns the name of a group, if this server knows it.
    pub(super) fn name(&self, group: GroupId) -> Option<&str> {
        self.cluster.as_ref()?.groups.group(group).map(|entry| &entry.name[..])
    }

    /// Adds the groups in the log. `states` are the names of the state directories of replicas whose state is stored
    /// outside the log.
    fn take_groups(&mut self, log: &OfflineLog, damage: Option<&str>, states: &[PathBuf]) {
        for group in log.groups() {
            let is_main = group.group == GroupId::MAIN;
            let mut metadata = is_main.then(|| {
                self.server
                    .as_ref()
                    .map(|server| ClusterMetadata::new(&server.initial_members))
                    .unwrap_or_default()
            });
            let mut held = GroupDataReport::of(&group, metadata.as_mut());
            if let Some(metadata) = metadata {
                self.cluster = Some(metadata);
                held.replica = self.server.as_ref().map_or(held.replica, |server| server.node);
            }
            let state = format!("{}-{}", group.group.0, held.replica.0);
            let is_there = |name: &str| states.iter().any(|found| *found == Path::new(name));
            // An incomplete state is no problem if the log contains all entries.
            let is_complete = is_there(&state) && !is_there(&format!("{state}.unfinished"));
            if !is_complete && has_checkpoint_marker(&group) {
                let damage = format!("its state in the directory `states/{state}` is incomplete");
                held.damage.get_or_insert(damage);
            }
            held.damage = held.damage.or_else(|| damage.map(str::to_owned));
            self.groups.insert(group.group, held);
        }
        self.log = Some(log.incarnation());
    }
}

impl GroupDataReport {
    /// Reads all data of a group. If it is the main group, `metadata` applies its entries.
    fn of(group: &OfflineGroup, metadata: Option<&mut ClusterMetadata>) -> Self {
        let (base, terms, last) = group.runs();
        let mut damage = group.damage.as_ref().map(ToString::to_string);
        let mut membership = group.reader.initial_state().map(|state| state.membership).unwrap_or_default();
        if damage.is_none()
            && let Err(error) = read_through(group, &mut membership, metadata)
        {
            damage = Some(error.to_string());
        }
        let nodes = |voters: &Voters| voters.nodes().to_vec();
        let Joint { incoming, outgoing } = &membership.voters;
        let hard_state = group.reader.hard_state();
        Self {
            replica: group.replica().unwrap_or(NodeId(0)),
            committed: hard_state.commit.0,
            has_lost_entries: hard_state.has_lost_entries,
            entries: runs(base, &terms, last),
            voters: (nodes(incoming), nodes(outgoing)),
            damage,
        }
    }

    /// Returns the last entry, if there is one.
    #[must_use]
    pub fn last(&self) -> Option<EntryId> {
        self.entries.last().map(|run| EntryId::new(run.term, run.last))
    }

    /// Returns the last entry that this server knows to be committed.
    #[must_use]
    pub fn last_committed(&self) -> Option<EntryId> {
        let index = self.committed;
        let run = self.entries.iter().find(|run| (run.first..=run.last).contains(&index))?;
        Some(EntryId::new(run.term, index))
    }

    /// Returns whether the log or its snapshot contains this entry.
    #[must_use]
    pub fn holds(&self, entry: EntryId) -> bool {
        let (term, index) = (entry.term.0, entry.index.0);
        let Some(first) = self.entries.first() else { return false };
        // The entries in a snapshot are committed, and so they are the same on all servers.
        index < first.first
            || self.entries.iter().any(|run| run.term == term && (run.first..=run.last).contains(&index))
    }

    /// Returns whether this log is proved to contain all entries that `other` knows to be committed.
    pub(super) fn holds_committed_of(&self, other: &Self) -> bool {
        let Some(committed) = other.last_committed() else { return true };
        // `other` may have lost the term of that entry. But if both logs have the same later entry, they also agree on
        // all entries before it (§5.3).
        let later = other.entries.iter().find(|run| run.first > other.committed);
        self.committed >= other.committed
            || self.holds(committed)
            || later.is_some_and(|run| self.holds(EntryId::new(run.term, run.first)))
    }

    pub(super) fn is_quorum(&self, of: impl FnMut(NodeId) -> bool) -> bool {
        let (incoming, outgoing) = (Voters::new(self.voters.0.clone()), Voters::new(self.voters.1.clone()));
        Joint { incoming, outgoing }.is_quorum(of)
    }
}

/// Returns whether a part of the log exists only in the state, which is stored outside the log.
fn has_checkpoint_marker(group: &OfflineGroup) -> bool {
    let snapshot = group.current_snapshot().and_then(|_| group.reader.snapshot().ok());
    snapshot.is_some_and(|snapshot| matches!(open_checkpoint_marker(&snapshot.data), Ok(Some(_))))
}

/// Reads and verifies all entries, and tracks the membership and the metadata.
fn read_through(
    group: &OfflineGroup,
    membership: &mut Membership,
    mut metadata: Option<&mut ClusterMetadata>,
) -> Result<(), StorageError> {
    let mut after = LogIndex::ZERO;
    if let Some(last) = group.current_snapshot() {
        after = last.index;
        if let Some(metadata) = &mut metadata {
            let snapshot = group.reader.snapshot()?;
            // If the state is stored outside the log, the log contains a checkpoint marker instead of the snapshot.
            let mut contents = match open_checkpoint_marker(&snapshot.data)? {
                Some(checkpoint_marker) => checkpoint_marker,
                None => snapshot.data.open()?,
            };
            **metadata = read_metadata(&mut *contents).map_err(|error| {
                io::Error::other(format!("the list of servers and groups cannot be read ({error})"))
            })?;
        }
    }
    for_each_portion(group, group.runs().0.index.next(), |entries| {
        for entry in entries.iter().filter(|entry| entry.id.index > after) {
            if entry.kind() == EntryKind::ConfChange
                && let Some(change) = crate::consensus::ConfChange::from_data(entry.data())
                && let Ok(next) = membership.after(&change)
            {
                *membership = next;
            }
            if let Some(metadata) = &mut metadata {
                replay(metadata, entry);
            }
        }
        Ok(())
    })
}

/// Calls `take` with all entries from `first` on, in portions.
pub(super) fn for_each_portion<E: From<StorageError>>(
    group: &OfflineGroup,
    mut first: LogIndex,
    mut take: impl FnMut(&Entries) -> Result<(), E>,
) -> Result<(), E> {
    let last = group.runs().2.index;
    while first <= last {
        let entries = group.reader.entries(first, last, PORTION_BYTES)?;
        take(&entries)?;
        first = entries.last_id().map_or(last, |last| last.index).next();
    }
    Ok(())
}

/// Returns the entries after `base` up to `last` as runs, including `base` itself if there is one. `terms` contains the
/// first entry of each term.
fn runs(base: EntryId, terms: &[EntryId], last: EntryId) -> Vec<Run> {
    let mut runs: Vec<Run> = Vec::new();
    if base.index > LogIndex::ZERO {
        runs.push(Run { term: base.term.0, first: base.index.0, last: base.index.0 });
    }
    for (at, begin) in terms.iter().enumerate() {
        let end = terms.get(at + 1).map_or(last.index, |next| next.index.previous());
        let Term(term) = begin.term;
        match runs.last_mut() {
            Some(run) if run.term == term => run.last = end.0,
            _ => runs.push(Run { term, first: begin.index.0, last: end.0 }),
        }
    }
    runs
}
