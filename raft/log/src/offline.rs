//! Read-only access to a stopped server's log, skipping over any corruption.

use std::{collections::BTreeSet, path::Path, sync::Arc};

use super::{
    disk_reader::DiskReader,
    error::OpenError,
    groups::{GroupLog, Groups},
    log_state::LogState,
    options::OnCorruption,
    recovery::{Listing, ReadOptions, Replay, check_group},
    shared::Shared,
    snapshot::file::{Owner, SnapshotFile},
};
use crate::{
    consensus::{EntryId, Snapshot},
    env::FileSystem,
    group::GroupId,
    health::Conditions,
    logging,
};

/// The log of a stopped server, opened for reading only.
pub struct OfflineLog {
    shared: Arc<Shared>,
    /// The replayed sections of the log, oldest first. There is exactly one unless the log has
    /// [gaps](super::recovery).
    parts: Vec<Groups>,
    is_end_known: bool,
    /// The snapshot files, ordered by group.
    snapshots: Vec<(GroupId, EntryId)>,
    corruption: Option<OpenError>,
}

/// One group in an [`OfflineLog`].
pub struct OfflineGroup {
    /// One reader for each section of the log between gaps, oldest first.
    pub parts: Vec<DiskReader>,
    /// Whether the last part contains the last entry that the replica wrote.
    pub is_end_known: bool,
    /// Unrepairable corruption that affects only this group. Corrupt entries are instead listed in their
    /// part's [summary](DiskReader::summary).
    pub corruption: Option<OpenError>,
}

impl OfflineLog {
    /// Reads the log in `directory`. If the files belong to different logs, reads the log with ID `expected`.
    ///
    /// # Errors
    /// Returns an [`OpenError`] if nothing is readable, or on any error other than corruption.
    pub fn open(
        files: Arc<dyn FileSystem>,
        directory: &Path,
        expected: Option<u64>,
    ) -> Result<Self, OpenError> {
        let listing = Listing::read(&*files, directory)?;
        let options = ReadOptions { expected, ..ReadOptions::READ_ONLY };
        let mut replay = Replay::read(&*files, &listing, options, &mut |_, _| {})?;
        let is_end_known = replay.end().is_some();
        let (log, corruption) = match (replay.log, replay.take_gap(directory)) {
            (None, Some(corruption)) => return Err(corruption),
            (log, corruption) => (log.unwrap_or_default(), corruption),
        };
        let mut parts = if corruption.is_some() { replay.earlier } else { Vec::new() };
        parts.push(replay.groups);
        let conditions = Conditions::new(logging::discard());
        let shared = Shared::new(files, directory.to_owned(), log, OnCorruption::Repair, conditions);
        Ok(Self { shared, parts, is_end_known, snapshots: listing.snapshots, corruption })
    }

    /// Returns the log's ID.
    pub fn incarnation(&self) -> u64 {
        self.shared.log
    }

    /// Returns the corruption that prevents a server from opening this log, if any.
    pub const fn corruption(&self) -> Option<&OpenError> {
        self.corruption.as_ref()
    }

    /// Returns the IDs of all groups.
    pub fn groups(&self) -> BTreeSet<GroupId> {
        let mut groups: BTreeSet<_> = self.parts.iter().flat_map(Groups::iter).map(|log| log.id).collect();
        if self.corruption.is_some() {
            // A group may have lost all its frames and be known only from its snapshots.
            groups.extend(self.snapshots.iter().map(|(group, _)| *group));
        }
        groups
    }

    /// Returns the data that the log holds for `group`, which may be empty.
    pub fn group(&self, group: GroupId) -> OfflineGroup {
        let mut parts = Vec::new();
        let mut corruption = None;
        for log in self.parts.iter().filter_map(|part| part.get(group)) {
            // `check_group` also finalizes the replay, so call it even if the log has gaps and the check is
            // expected to fail.
            let checked = check_group(&self.shared.directory, log);
            if self.corruption.is_none() {
                corruption = checked.err();
            }
            parts.push(DiskReader { shared: Arc::clone(&self.shared), group: Arc::clone(log) });
        }
        let has_entries = |log: &Arc<GroupLog>| {
            let state = log.state.read();
            state.last_id().index > state.base().index
        };
        let is_in_last_part = self.corruption.is_none()
            || self.parts.last().and_then(|part| part.get(group)).is_some_and(has_entries);
        OfflineGroup {
            parts,
            is_end_known: self.is_end_known && is_in_last_part && corruption.is_none(),
            corruption,
        }
    }

    /// Verifies all snapshots of a group, including the one before the current one. Returns the intact ones.
    pub fn intact_snapshots(&self, group: GroupId) -> Result<Vec<Snapshot>, OpenError> {
        let Shared { files, directory, log, .. } = &*self.shared;
        let first = self.snapshots.partition_point(|(of, _)| *of < group);
        let mut intact = Vec::new();
        for &(_, last) in self.snapshots[first..].iter().take_while(|(of, _)| *of == group) {
            let file = SnapshotFile::open(&**files, directory, Owner { log: *log, group }, last);
            match file.and_then(|file| file.check()) {
                Ok(_) => intact.push(self.snapshot(group, last)?),
                Err(error) if error.is_corruption() => {}
                Err(error) => return Err(error),
            }
        }
        Ok(intact)
    }

    /// Opens the snapshot whose last entry is `last`.
    pub fn snapshot(&self, group: GroupId, last: EntryId) -> Result<Snapshot, OpenError> {
        let group = GroupLog::new(group, LogState::default());
        DiskReader { shared: Arc::clone(&self.shared), group }.open_snapshot(last)
    }
}
