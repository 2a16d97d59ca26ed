//! Operations that a server uses to repair its log. Each is durable when it returns.

use std::{
    collections::BTreeMap,
    mem,
    ops::RangeInclusive,
    path::{Path, PathBuf},
    sync::{Arc, atomic::Ordering},
};

use super::{
    disk_log::DiskLog,
    disk_reader::DiskReader,
    error::OpenError,
    format::{
        entry::Position,
        record::{Change, GroupFrame, LogStart},
    },
    groups::GroupLog,
    options::OnCorruption,
    recovery::walk::{Step, Walk},
    segment::Segment,
    snapshot,
    summary::LogSummary,
    writer::{open_log::WriterGuard, require},
};
use crate::{
    consensus::{
        Entry, EntryId, HardState, LogIndex, Membership, Storage as _, StorageError, WriteSnapshotFn,
    },
    group::GroupId,
};

/// A scrub of the writes that were in a segment when the check started. Those writes never change, so the log
/// can be appended to during the check.
pub struct SegmentCheck {
    segment: Arc<Segment>,
    walk: Walk,
    /// The end of the last write that was read.
    offset: u64,
    invalid: Vec<(GroupId, EntryId, Position)>,
    has_gap: bool,
}

impl SegmentCheck {
    /// Returns the segment's sequence number.
    pub fn sequence(&self) -> u64 {
        self.segment.sequence()
    }

    /// Checks at least `bytes` bytes of writes, or up to the end of the segment. Returns the number of bytes
    /// checked.
    pub fn read(&mut self, bytes: u64) -> Result<u64, StorageError> {
        let start = self.offset;
        while self.offset - start < bytes {
            match self.walk.next()? {
                Some(Step::Write(write)) => {
                    self.offset = write.end.data;
                    self.invalid.extend(write.invalid);
                }
                Some(Step::Gap(_)) => self.has_gap = true,
                None => break,
            }
        }
        Ok(self.offset - start)
    }
}

/// Finds and repairs corruption in an open log.
pub trait LogRepair {
    /// Returns the active segment and the end of its last write in both zones, for tests that inject
    /// corruption.
    fn end(&self) -> Result<(PathBuf, [u64; 2]), StorageError>;

    /// Returns the groups with corrupt entries or snapshots. Does not block on the disk if there are none.
    fn corrupt_groups(&self) -> Result<Vec<GroupId>, StorageError>;

    /// Returns whether the group has corrupt entries or a corrupt snapshot, in which case it cannot be opened
    /// until it is repaired.
    fn is_corrupt(&self, group: GroupId) -> bool;

    /// Returns a reader of the group, which need not be open. Returns `None` if the group is not in the log.
    fn reader(&self, group: GroupId) -> Result<Option<DiskReader>, StorageError>;

    /// Returns a summary of the group's log, or `None` if its replica was removed.
    fn summary(&self, group: GroupId) -> Result<Option<LogSummary>, StorageError>;

    /// Scrubs all segments in which corruption was detected, so that the log can be reopened afterward.
    fn check_suspect_segments(&self) -> Result<(), StorageError>;

    /// Starts checking the oldest segment whose sequence number is in `range`.
    fn begin_check_in(&self, range: RangeInclusive<u64>) -> Result<Option<SegmentCheck>, StorageError>;

    /// Returns the sequence number of the active segment.
    fn last_segment(&self) -> Result<u64, StorageError>;

    /// Records the corrupt entries found by `check` and restores lost record copies. If both copies of a
    /// record are lost or the file is truncated, moves all live data to a new segment.
    fn finish_check(&self, check: SegmentCheck) -> Result<(), StorageError>;

    /// Returns compacted entries if their segments still exist. The entries are consecutive, but the caller
    /// must verify that the last one has the expected ID.
    fn compacted_entries(&self, group: &DiskReader, first: LogIndex, last: LogIndex) -> Option<Vec<Entry>>;

    /// Overwrites corrupt entries with intact copies. The group may be open.
    fn replace_entries(&self, group: &DiskReader, entries: &[Entry]) -> Result<(), StorageError>;

    /// Removes the entries from `first` onward, which must be uncommitted. The group must not be open.
    fn discard_entries(&self, group: &DiskReader, first: LogIndex) -> Result<(), StorageError>;

    /// Removes the entries up to `last`, which the current snapshot must contain. The group may be open.
    fn compact_entries(&self, group: &DiskReader, last: LogIndex) -> Result<(), StorageError>;

    /// Installs a copy of another replica's state as the current snapshot. As with a snapshot from the
    /// leader, later entries are retained if the log contains `last` (§7). If the snapshot ends before the
    /// log starts, `entries` must fill the gap, up to and including the log's base (the entry before its
    /// first one). If `last` is zero, the group continues without a snapshot. The group must not be open.
    fn replace_snapshot(
        &self,
        group: &DiskReader,
        last: EntryId,
        membership: Membership,
        write: WriteSnapshotFn,
        entries: Vec<Entry>,
    ) -> Result<(), StorageError>;

    /// Blocks until the files that are obsolete by now have been removed.
    fn await_removals(&self) -> Result<(), StorageError>;

    /// Fails the log and stops all further writes because `path`, which is required for a restart, has
    /// disappeared.
    fn fail_without(&self, path: &Path) -> StorageError;
}

impl LogRepair for DiskLog {
    fn end(&self) -> Result<(PathBuf, [u64; 2]), StorageError> {
        self.open.writer().map(|writer| (writer.staged.segment().path.clone(), writer.staged.end().both()))
    }

    fn corrupt_groups(&self) -> Result<Vec<GroupId>, StorageError> {
        let may_be_corrupt = &self.open.shared.may_be_corrupt;
        if !may_be_corrupt.swap(false, Ordering::AcqRel) {
            return Ok(Vec::new());
        }
        let writer = self.open.writer()?;
        let corrupt = writer.groups.iter().filter(|log| log.state.read().is_corrupt());
        let corrupt: Vec<_> = corrupt.map(|log| log.id).collect();
        may_be_corrupt.fetch_or(!corrupt.is_empty(), Ordering::AcqRel);
        Ok(corrupt)
    }

    fn is_corrupt(&self, group: GroupId) -> bool {
        matches!(self.reader(group), Ok(Some(reader)) if reader.group.state.read().is_corrupt())
    }

    fn reader(&self, group: GroupId) -> Result<Option<DiskReader>, StorageError> {
        let group = self.open.writer()?.groups.get(group).map(Arc::clone);
        Ok(group.map(|group| DiskReader { shared: Arc::clone(&self.open.shared), group }))
    }

    fn summary(&self, group: GroupId) -> Result<Option<LogSummary>, StorageError> {
        let writer = self.open.writer()?;
        let never_had = || writer.groups.removed(group).is_none().then(LogSummary::default);
        Ok(writer.groups.get(group).map(|log| LogSummary::of(&log.state.read())).or_else(never_had))
    }

    fn check_suspect_segments(&self) -> Result<(), StorageError> {
        while let Some(mut check) =
            self.begin_check(|segment| segment.is_suspect.swap(false, Ordering::AcqRel))?
        {
            let segment = Arc::clone(&check.segment);
            let checked = check.read(u64::MAX).and_then(|_| self.finish_check(check));
            checked.inspect_err(|_| segment.is_suspect.store(true, Ordering::Release))?;
        }
        Ok(())
    }

    fn begin_check_in(&self, range: RangeInclusive<u64>) -> Result<Option<SegmentCheck>, StorageError> {
        self.begin_check(|segment| range.contains(&segment.sequence()))
    }

    fn last_segment(&self) -> Result<u64, StorageError> {
        Ok(self.open.writer()?.staged.segment().sequence())
    }

    fn finish_check(&self, check: SegmentCheck) -> Result<(), StorageError> {
        let SegmentCheck { segment, walk, invalid, has_gap, .. } = check;
        let mut writer = self.open.writer()?;
        let shared = &self.open.shared;
        let mut findings = walk.finish();
        for (group, id, position) in invalid {
            let log = writer.groups.get(group);
            let is_new =
                log.is_some_and(|log| log.state.write().set_readable(id.index, (&segment, position), false));
            shared.may_be_corrupt.fetch_or(is_new, Ordering::AcqRel);
        }
        if !writer.segments.iter().any(|needed| Arc::ptr_eq(needed, &segment)) {
            return Ok(());
        }
        let prevents_start = has_gap || findings.truncation.is_some();
        if prevents_start || findings.has_lost_copies {
            findings.report(&shared.conditions);
        }
        if prevents_start {
            return writer.evacuate(!findings.unreadable.is_empty());
        }
        if Arc::ptr_eq(writer.staged.segment(), &segment) {
            findings.restore_end(writer.staged.end(), writer.staged.end(), [true; 2]);
        }
        let written = findings.write_patches(!writer.groups.has_corrupt_entries());
        written.map_err(|error| shared.postpone_or_fail(error))
    }

    fn compacted_entries(&self, group: &DiskReader, first: LogIndex, last: LogIndex) -> Option<Vec<Entry>> {
        let mut places = BTreeMap::<LogIndex, (Arc<Segment>, EntryId, Position)>::new();
        let mut next = 0;
        while let Some(SegmentCheck { segment, mut walk, .. }) = self.begin_check_in(next..=u64::MAX).ok()? {
            next = segment.sequence() + 1;
            while let Some(step) = walk.next().ok()? {
                let Step::Write(write) = step else { return None };
                for (frame, offset) in write
                    .record
                    .group_frames(write.entries)
                    .filter(|(frame, _)| frame.group == group.group.id)
                {
                    if let Change::Install(LogStart { base, .. }) = frame.change
                        && places.get(&base.index).is_none_or(|(_, id, _)| *id != base)
                    {
                        places.clear();
                    }
                    let _replaced = frame.runs.first().map(|run| places.split_off(&run.first.index));
                    places.extend(
                        frame
                            .entries(offset)
                            .map(|(id, position)| (id.index, (Arc::clone(&segment), id, position))),
                    );
                }
            }
        }
        let read = |index| {
            places
                .get(&LogIndex(index))
                .and_then(|(segment, id, position)| group.read_single(segment, *id, *position).ok()?)
        };
        (first.0..=last.0).map(read).collect()
    }

    fn replace_entries(&self, group: &DiskReader, entries: &[Entry]) -> Result<(), StorageError> {
        let _writer = self.writer_of(&group.group)?;
        let shared = &self.open.shared;
        let mut patched = Vec::<Arc<Segment>>::new();
        let mut bytes = Vec::new();
        for entry in entries {
            let state = group.group.state.read();
            if state.term(entry.id.index).ok() != Some(entry.id.term) {
                continue;
            }
            let Some((segment, position)) = state.place(entry.id.index) else { continue };
            let segment = Arc::clone(segment);
            drop(state);
            require(
                entry.data().len() + entry.context().len() == position.payload as usize,
                "the replacement entry differs in size from the original",
            )?;
            segment.codec(group.group.id).put(entry, &mut bytes);
            let written = segment.patch(position.offset()..position.end(), &mem::take(&mut bytes), true);
            segment
                .is_suspect
                .fetch_or(written.map_err(|error| shared.postpone_or_fail(error))?, Ordering::AcqRel);
            patched.push(segment);
        }
        patched.dedup_by_key(|segment| segment.sequence());
        for segment in &patched {
            segment.sync().map_err(|error| shared.fail(error))?;
        }
        for segment in &patched {
            segment.file.evict(0, segment.header.size);
        }
        for entry in entries {
            group.read_again(entry.id.index);
        }
        let is_kept =
            entries.iter().all(|entry| !group.group.state.read().corrupt.contains_key(&entry.id.index));
        require(is_kept, "the repaired entries are still unreadable; replace the disk")
    }

    fn discard_entries(&self, group: &DiskReader, first: LogIndex) -> Result<(), StorageError> {
        let log = &group.group;
        let mut writer = self.writer_of(log)?;
        let hard_state = log.state.read().hard_state;
        require(
            !log.is_open() && first > hard_state.commit,
            "cannot discard entries that are committed or belong to an open group",
        )?;
        writer.write_alone(|writer| {
            writer.stage(GroupFrame::new(log.id, hard_state, Change::Truncate(first)), [].iter())
        })
    }

    fn compact_entries(&self, group: &DiskReader, last: LogIndex) -> Result<(), StorageError> {
        let log = &group.group;
        let mut writer = self.writer_of(log)?;
        let (hard_state, start) = {
            let state = log.state.read();
            let base = EntryId { index: last, term: state.term(last)? };
            (state.hard_state, LogStart { base, ..state.start.clone() })
        };
        require(last <= start.snapshot.index, "cannot compact entries beyond the current snapshot")?;
        writer.write_compaction(log, hard_state, start)
    }

    fn replace_snapshot(
        &self,
        group: &DiskReader,
        last: EntryId,
        membership: Membership,
        write: WriteSnapshotFn,
        mut entries: Vec<Entry>,
    ) -> Result<(), StorageError> {
        let log = &group.group;
        let (base, end) = {
            let state = log.state.read();
            (state.base(), state.last_id())
        };
        if last.index < base.index {
            // §5.3: two logs that share an entry are identical up to that entry, so checking the last
            // supplied entry is enough.
            require(
                entries.last().is_some_and(|entry| entry.id == base),
                "the supplied entries do not end where the local log starts",
            )?;
            if base != end {
                entries.extend(group.entries(base.index.next(), end.index, usize::MAX)?.iter().cloned());
            }
            require(
                is_contiguous(last, &entries, end),
                "an entry is missing between the snapshot and the end of the log",
            )?;
        }
        if last != EntryId::ZERO {
            group.save_snapshot(last, &membership, write).map_err(OpenError::into_retryable)?;
        }
        let mut writer = self.writer_of(log)?;
        let (before, replica, old, is_contained) = {
            let state = log.state.read();
            let is_contained = state.term(last.index).is_ok_and(|term| term == last.term);
            (state.hard_state, state.start.replica, state.start.snapshot, is_contained)
        };
        require(
            !log.is_open() && (is_contained || last.index > before.commit || last.index < base.index),
            "cannot replace the snapshot: it conflicts with the log, or the group is open",
        )?;
        let (term, vote) =
            if last.term > before.term { (last.term, None) } else { (before.term, before.vote) };
        let hard_state = HardState { term, vote, commit: before.commit.max(last.index), ..before };
        let start = LogStart { snapshot: last, base: last, replica, membership };
        if is_contained {
            writer.write_compaction(log, hard_state, start)?;
        } else {
            let frame = GroupFrame::new(log.id, hard_state, Change::Install(start));
            writer.write_alone(|writer| writer.stage(frame, entries.iter()))?;
        }
        self.forget_corrupt_snapshot(log, old);
        Ok(())
    }

    fn await_removals(&self) -> Result<(), StorageError> {
        let done = self.open.writer()?.background.barrier();
        let _closed = done.recv();
        Ok(())
    }

    fn fail_without(&self, path: &Path) -> StorageError {
        self.open.shared.fail(OpenError::Gone(path.to_owned())).into()
    }
}

impl DiskLog {
    fn begin_check(
        &self,
        is_wanted: impl Fn(&Segment) -> bool,
    ) -> Result<Option<SegmentCheck>, StorageError> {
        let writer = self.open.writer()?;
        let mut segments = writer.segments.iter().skip_while(|segment| !is_wanted(segment));
        let Some(segment) = segments.next().cloned() else { return Ok(None) };
        let end = segments.next().map_or(writer.staged.end(), |next| next.header.previous_end).data;
        drop(writer);
        segment.file.evict(0, end);
        let walk = Walk::new(&segment, Some(end), OnCorruption::Repair);
        let walk = walk.inspect_err(|_| segment.is_suspect.store(true, Ordering::Release))?;
        let offset = segment.zones().first_write().data;
        Ok(Some(SegmentCheck { segment, walk, offset, invalid: Vec::new(), has_gap: false }))
    }

    /// Records that the snapshot up to `old` was replaced.
    fn forget_corrupt_snapshot(&self, log: &GroupLog, old: EntryId) {
        let mut state = log.state.write();
        state.corrupt_snapshot = None;
        state.rejection = None;
        let current = state.start.snapshot;
        drop(state);
        if old.index > current.index {
            // Delete the old snapshot now. The node may later take a snapshot at the same entry, and must not
            // reuse the corrupt file.
            log.remove_snapshot(old);
            snapshot::remove(&self.open.shared, log.id, &[old]);
        }
    }

    /// Locks the writer and persists all staged data, so that the state of `log` is up to date.
    fn writer_of(&self, log: &Arc<GroupLog>) -> Result<WriterGuard<'_>, StorageError> {
        let mut writer = self.open.writer()?;
        writer.flush()?;
        require(
            writer.groups.get(log.id).is_some_and(|held| Arc::ptr_eq(held, log)),
            "the replica was removed",
        )?;
        Ok(writer)
    }
}

/// Returns whether `entries` continue the log from `start` to `end`, without gaps or decreasing terms.
fn is_contiguous(start: EntryId, entries: &[Entry], end: EntryId) -> bool {
    let mut previous = start;
    for entry in entries {
        if entry.id.index != previous.index.next() || entry.id.term < previous.term {
            return false;
        }
        previous = entry.id;
    }
    previous == end
}
