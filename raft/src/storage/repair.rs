//! The operations with which a server [repairs](crate::repair) its log. Each one is durable when it returns.

use std::{io, sync::Arc, sync::atomic::Ordering};

use super::{
    disk_log::DiskLog,
    disk_reader::DiskReader,
    error::OpenError,
    format::{
        frame::FramePurpose,
        frame_metadata::{FrameMetadata, GroupDescription},
        segment_header::Mark,
    },
    groups::GroupLog,
    snapshot,
    summary::LogSummary,
    writer::open_log::Writing,
};
use crate::{
    consensus::{
        Entry, EntryId, HardState, LogIndex, Membership, SnapshotWriter, Storage as _, StorageError,
    },
    group::GroupId,
};

impl DiskLog {
    /// Returns the groups with damaged entries or snapshots. If there are none, this does not wait for the disk.
    pub(crate) fn damaged_groups(&self) -> Result<Vec<GroupId>, StorageError> {
        let may_be_damaged = &self.open.shared.may_be_damaged;
        if !may_be_damaged.swap(false, Ordering::AcqRel) {
            return Ok(Vec::new());
        }
        let writer = self.open.writer()?;
        let damaged = writer.groups.iter().filter(|log| log.state.read().is_damaged());
        let damaged: Vec<_> = damaged.map(|log| log.id).collect();
        may_be_damaged.fetch_or(!damaged.is_empty(), Ordering::AcqRel);
        Ok(damaged)
    }

    /// Returns whether the group has damaged entries or a damaged snapshot. Until they are repaired, it cannot be opened.
    pub(crate) fn is_damaged(&self, group: GroupId) -> bool {
        self.reader(group)
            .is_ok_and(|reader| reader.is_some_and(|reader| reader.group.state.read().is_damaged()))
    }

    /// Returns a reader of the group, which need not be open. Returns `None` if the group is not in the log.
    pub(crate) fn reader(&self, group: GroupId) -> Result<Option<DiskReader>, StorageError> {
        let group = self.open.writer()?.groups.get(group).map(Arc::clone);
        Ok(group.map(|group| DiskReader { shared: Arc::clone(&self.open.shared), group }))
    }

    /// Returns what the log has of a group. Returns `None` if it had a replica of the group, which was removed.
    pub(crate) fn summary(&self, group: GroupId) -> Result<Option<LogSummary>, StorageError> {
        let writer = self.open.writer()?;
        let never_had = || writer.groups.removed(group).is_none().then(LogSummary::default);
        Ok(writer.groups.get(group).map(|log| LogSummary::of(&log.state.read())).or_else(never_had))
    }

    /// Stores intact copies of damaged entries, which must be consecutive. The group may be open.
    pub(crate) fn replace_entries(&self, group: &DiskReader, entries: &[Entry]) -> Result<(), StorageError> {
        let log = &group.group;
        let mut writer = self.writer_of(log)?;
        let hard_state = log.state.read().hard_state;
        writer.write_single_frame(log.id, hard_state, None, entries, |_| FramePurpose::Repair)
    }

    /// Removes the entries from `first` on, which must not be committed. The group must not be open.
    pub(crate) fn discard_entries(&self, group: &DiskReader, first: LogIndex) -> Result<(), StorageError> {
        let log = &group.group;
        let mut writer = self.writer_of(log)?;
        let hard_state = log.state.read().hard_state;
        require(!log.is_open() && first > hard_state.commit, "these entries are in use")?;
        writer.write_single_frame(log.id, hard_state, None, &[], |_| FramePurpose::Truncate(first))
    }

    /// Removes the entries up to `last`, which the current snapshot must contain. The group may be open.
    pub(crate) fn compact_entries(&self, group: &DiskReader, last: LogIndex) -> Result<(), StorageError> {
        let log = &group.group;
        let mut writer = self.writer_of(log)?;
        let (hard_state, description, mark) = {
            let state = log.state.read();
            let base = EntryId { index: last, term: state.term(last)? };
            (state.hard_state, state.description.clone(), Mark { base, ..state.mark })
        };
        require(last <= mark.snapshot.index, "the snapshot does not contain these entries")?;
        writer.write_compaction(log, hard_state, FrameMetadata::GroupDescription(description), mark)
    }

    /// Makes a copy of another replica's state the current snapshot. As with a snapshot from the leader, the later entries
    /// stay if the log has its `last` one (§7). If the copy ends before the log begins, `entries` are those in between, up
    /// to the base. The group must not be open.
    pub(crate) fn replace_snapshot(
        &self,
        group: &DiskReader,
        last: EntryId,
        membership: Membership,
        write: SnapshotWriter,
        mut entries: Vec<Entry>,
    ) -> Result<(), StorageError> {
        let (shared, log) = (&self.open.shared, &group.group);
        let (base, end) = {
            let state = log.state.read();
            (state.base(), state.last_id())
        };
        if last.index < base.index {
            // Two logs with the same entry also have the same earlier ones (§5.3).
            require(
                entries.last().is_some_and(|entry| entry.id == base),
                "the entries do not reach the log",
            )?;
            if base != end {
                entries.extend(group.entries(base.index.next(), end.index, usize::MAX)?.iter().cloned());
            }
            let is_next = |before: EntryId, entry: &Entry| {
                Some(entry.id).filter(|id| id.index == before.index.next() && id.term >= before.term)
            };
            require(entries.iter().try_fold(last, is_next) == Some(end), "an entry is missing")?;
        }
        snapshot::save(shared, log, last, &membership, write).map_err(OpenError::into_retryable)?;
        let mut writer = self.writer_of(log)?;
        let (before, replica, old, is_contained) = {
            let state = log.state.read();
            let is_contained = state.term(last.index).is_ok_and(|term| term == last.term);
            (state.hard_state, state.description.replica, state.mark.snapshot, is_contained)
        };
        require(
            !log.is_open() && (is_contained || last.index > before.commit || last.index < base.index),
            "the snapshot does not fit the log",
        )?;
        let (term, vote) =
            if last.term > before.term { (last.term, None) } else { (before.term, before.vote) };
        let hard_state = HardState { term, vote, commit: before.commit.max(last.index), ..before };
        let metadata = FrameMetadata::GroupDescription(GroupDescription { replica, membership });
        let mark = Mark { snapshot: last, base: last, first_segment: 0 };
        if is_contained {
            writer.write_compaction(log, hard_state, metadata, mark)?;
        } else {
            writer.write_single_frame(log.id, hard_state, Some(metadata), &entries, |writer| {
                let first_segment = writer.groups.first_needed_with(log, writer.staged.segment().sequence);
                FramePurpose::Install(Mark { first_segment, ..mark })
            })?;
        }
        self.forget_damaged_snapshot(log, old);
        Ok(())
    }

    /// Lets a group continue without a snapshot. Its log must begin with the first entry, before which it had these members.
    /// The group must not be open.
    pub(crate) fn remove_snapshot(
        &self,
        group: &DiskReader,
        membership: Membership,
    ) -> Result<(), StorageError> {
        let log = &group.group;
        let mut writer = self.writer_of(log)?;
        let (hard_state, replica, mark) = {
            let state = log.state.read();
            (state.hard_state, state.description.replica, state.mark)
        };
        require(!log.is_open() && mark.base == EntryId::ZERO, "the snapshot is needed")?;
        let metadata = FrameMetadata::GroupDescription(GroupDescription { replica, membership });
        writer.write_compaction(log, hard_state, metadata, Mark::default())?;
        self.forget_damaged_snapshot(log, mark.snapshot);
        Ok(())
    }

    /// Records that the snapshot up to `old` was replaced.
    fn forget_damaged_snapshot(&self, log: &GroupLog, old: EntryId) {
        log.state.write().set_damaged_snapshot(None);
        if old.index > log.state.read().mark.snapshot.index {
            // The node may make a snapshot at that entry again, and must not find the damaged file.
            log.remove_snapshot(old);
            let shared = &self.open.shared;
            snapshot::remove(shared, log.id, &[old]).unwrap_or_else(|error| shared.record_leftover(&error));
        }
    }

    /// Locks the writer, and makes everything durable that is staged. So the state of `log` is its latest one.
    fn writer_of(&self, log: &Arc<GroupLog>) -> Result<Writing<'_>, StorageError> {
        let mut writer = self.open.writer()?;
        writer.flush()?;
        require(
            writer.groups.get(log.id).is_some_and(|held| Arc::ptr_eq(held, log)),
            "the replica was removed",
        )?;
        Ok(writer)
    }
}

fn require(holds: bool, otherwise: &str) -> Result<(), StorageError> {
    if holds { Ok(()) } else { Err(io::Error::new(io::ErrorKind::InvalidInput, otherwise).into()) }
}
