//! Garbage collection of old segments that only a few groups still need. A mostly idle group pins the segment
//! holding its last entries, and the log can only remove whole segments, oldest first.
//!
//! On segment rotation, if less than a quarter of the log is live data, the collector finds the groups that
//! pin the older half of the segments. Small groups are copied to the end of the log a few at a time,
//! piggybacked on other writes. A group that is large or has corrupt entries is first asked to take a
//! snapshot, and is copied if it still pins these segments after the log has grown by another quarter. No
//! group, not even a failed one, can therefore keep the log from shrinking. If only a little data pins the
//! oldest segment, it is copied regardless of how much of the log is live.
//!
//! When a group is copied, the entries covered by its snapshot are kept only if the group has little data. If
//! a follower needs those entries to catch up, the group is not copied, and the log grows up to a limit
//! instead: see [`StorageWriter::retain_kept_entries`](crate::consensus::StorageWriter::retain_kept_entries).

use std::sync::Arc;

use slog::{debug, warn};

use super::LogWriter;
use crate::{
    consensus::{Entry, EntryId, LogIndex, Storage as _, StorageError},
    disk_reader::DiskReader,
    format::{
        entry::Defect,
        record::{Change, Frame, GroupFrame, LogStart, WriteSize},
    },
    groups::GroupLog,
};

/// Garbage collection runs only when the log has more segments than this.
const SEGMENTS_KEPT: usize = 4;
/// The maximum space amplification: the ratio of log size to live data.
const BYTES_PER_NEEDED_BYTE: u64 = 4;
/// A group with more data than `segment size / GROUPS_PER_SEGMENT` is asked for a snapshot before it is
/// copied.
const GROUPS_PER_SEGMENT: u64 = 64;
/// A group smaller than this can always be copied, regardless of the segment size.
const GROUP_BYTES_MIN: u64 = 4096;
/// The base copy budget per flush is the smaller of `BYTES_PER_FLUSH` and the segment size divided by
/// `FLUSHES_PER_SEGMENT`, which limits the added latency. A quarter of the size of the new data is added on
/// top.
const BYTES_PER_FLUSH: u64 = 64 << 10;
const FLUSHES_PER_SEGMENT: u64 = 16;
/// The fixed cost charged to the budget for each copied group, to account for reading its data.
const GROUP_COST: u64 = 1024;
/// The minimum space that a group occupies in the log, excluding its entries.
const GROUP_BYTES_NEEDED: u64 = 256;

/// The garbage collection plan: the data that remains to be copied.
#[derive(Default)]
pub(crate) struct SegmentGc {
    groups: Vec<Arc<GroupLog>>,
    /// Live data in segments before this one is copied.
    segment: u64,
    /// If a group has more data than this, only the entries after its snapshot are copied.
    group_bytes_max: u64,
    /// The number of bytes by which the log exceeds the [`BYTES_PER_NEEDED_BYTE`] limit.
    excess_bytes: u64,
}

impl LogWriter {
    /// Stages some pending copies, so that they share an fsync with a new frame of size `bytes`.
    pub(crate) fn collect_garbage(&mut self, bytes: u64) -> Result<(), StorageError> {
        // The budget is per write, so spend it only before the first frame.
        if !self.staged.is_empty() {
            return Ok(());
        }
        let usual = BYTES_PER_FLUSH.min(self.staged.segment().header.size / FLUSHES_PER_SEGMENT);
        match self.stage_copies(usual + bytes / 4) {
            // The copy is retried after the next segment rotation.
            Err(StorageError::Full(_)) => Ok(()),
            staged => staged,
        }
    }

    /// Copies all live data to a new segment and frees all earlier ones. If `has_read_errors` is set, does so
    /// only if every entry is readable, because the errors may be transient.
    pub(crate) fn evacuate(&mut self, has_read_errors: bool) -> Result<(), StorageError> {
        if has_read_errors {
            for log in self.groups.iter() {
                let reader = self.reader(log);
                let base = log.state.read().base();
                read_after(&reader, base.index)?;
            }
            if self.groups.has_corrupt_entries() {
                return Ok(());
            }
        }
        self.next_segment(WriteSize::default())?;
        let segment = self.staged.segment().sequence();
        while self.first_needed() < segment {
            let groups = self.groups.iter().cloned().collect();
            self.segment_gc =
                SegmentGc { groups, segment, group_bytes_max: u64::MAX, excess_bytes: u64::MAX };
            let before = self.staged.segment().sequence();
            self.stage_copies(u64::MAX).and_then(|()| self.flush())?;
            // Loop again only if a segment rotation replaced the plan. Without a rotation, any group that was
            // not copied is unreadable, so retrying would not help.
            if self.staged.segment().sequence() == before {
                break;
            }
        }
        self.confirm()
    }

    fn reader(&self, log: &Arc<GroupLog>) -> DiskReader {
        DiskReader { shared: Arc::clone(&self.shared), group: Arc::clone(log) }
    }

    /// Stages copies until `budget` is exhausted.
    fn stage_copies(&mut self, mut budget: u64) -> Result<(), StorageError> {
        if self.groups.has_removals_before(self.segment_gc.segment) {
            self.stage_frame(Frame::Removals(self.groups.all_removed()), std::iter::empty())?;
        }
        while budget > 0
            && let Some(log) = self.segment_gc.groups.pop()
        {
            let Some(start) = self.start_of_copy(&log) else { continue };
            let reader = self.reader(&log);
            let entries = match read_after(&reader, start.base.index) {
                Ok(entries) => entries,
                // The group's node will get the same error when it reads its log.
                Err(error) => {
                    let group = log.id;
                    warn!(
                        self.shared.logger,
                        "cannot free an old log segment because group {group} has unreadable entries: \
                         {error}"
                    );
                    continue;
                }
            };
            let frame = GroupFrame::new(log.id, reader.hard_state(), Change::Install(start));
            self.stage(frame, entries.iter().map(|(entry, _)| entry))?;
            self.staged.put_placeholders(entries.iter().map(|(_, defect)| *defect));
            let bytes: usize = entries.iter().map(|(entry, _)| entry.data().len()).sum();
            budget = budget.saturating_sub(bytes as u64 + GROUP_COST);
        }
        Ok(())
    }

    /// Returns the [`LogStart`] for a group's copy, or `None` if the group should not be copied now.
    fn start_of_copy(&self, log: &GroupLog) -> Option<LogStart> {
        let gc = &self.segment_gc;
        let state = log.state.read();
        // A group is copied from its durable state, so it must have no staged frames.
        if state.first_segment().is_none_or(|first| first >= gc.segment) || self.staged.has(log.id) {
            return None;
        }
        // Entries covered by the snapshot are useful only to lagging followers, so a large group's copy omits
        // them. If the snapshot is corrupt, they are still needed.
        let base = state.base();
        let snapshot = state.start.snapshot;
        if snapshot.index <= base.index
            || state.bytes_after(base.index) <= gc.group_bytes_max
            || state.is_snapshot_corrupt()
        {
            return Some(state.start.clone());
        }
        (gc.excess_bytes >= log.usage.lock().retention_bytes)
            .then(|| LogStart { base: snapshot, ..state.start.clone() })
    }

    /// Finds the groups that pin old segments. Called after each segment rotation.
    pub(super) fn plan_gc(&mut self) {
        let count = self.segments.len();
        if count <= SEGMENTS_KEPT {
            return;
        }
        let middle = &self.segments[count / 2];
        let size: u64 = self.segments.iter().map(|segment| segment.header.size).sum();
        let needed = self.groups.iter().map(needed_bytes);
        let group_bytes_max = (size / count as u64 / GROUPS_PER_SEGMENT).max(GROUP_BYTES_MIN);
        let Some(excess_bytes) = size.checked_sub(needed.sum::<u64>().saturating_mul(BYTES_PER_NEEDED_BYTE))
        else {
            return self.plan_cheap_gc(group_bytes_max);
        };
        // The threshold depends only on the files, so that a restart does not reset the grace period for
        // snapshots.
        let allowed = (size - excess_bytes).max(size / count as u64 * (SEGMENTS_KEPT as u64 + 1));
        let is_overdue = size >= allowed + allowed / 4;
        let mut plan =
            SegmentGc { segment: middle.sequence(), group_bytes_max, excess_bytes, ..SegmentGc::default() };
        for log in self.groups.iter() {
            let state = log.state.read();
            if state.first_segment().is_none_or(|first| first >= plan.segment) {
                continue;
            }
            let bytes = state.bytes_after(state.start.snapshot.index);
            if (bytes <= group_bytes_max && !state.is_corrupt()) || is_overdue {
                plan.groups.push(Arc::clone(log));
            } else {
                drop(state);
                debug!(
                    self.shared.logger,
                    "requesting a snapshot of group {}, which pins old log segments with {bytes} bytes of \
                     entries",
                    log.id
                );
                if let Some(ask) = &log.usage.lock().on_compaction_needed {
                    ask();
                }
            }
        }
        self.segment_gc = plan;
    }

    /// Plans to free the oldest segment if the groups that pin it hold little data in total. Otherwise one
    /// idle group could make a busy group's log grow to several times its size.
    fn plan_cheap_gc(&mut self, group_bytes_max: u64) {
        let segment = self.segments[1].sequence();
        let is_old =
            |log: &&Arc<GroupLog>| log.state.read().first_segment().is_some_and(|first| first < segment);
        let groups: Vec<_> = self.groups.iter().filter(is_old).cloned().collect();
        if self.segment_gc.groups.is_empty()
            && groups.iter().map(needed_bytes).sum::<u64>() <= group_bytes_max
        {
            self.segment_gc = SegmentGc { groups, segment, group_bytes_max, excess_bytes: 0 };
        }
    }
}

fn needed_bytes(log: &Arc<GroupLog>) -> u64 {
    let state = log.state.read();
    GROUP_BYTES_NEEDED + state.bytes_after(state.base().index)
}

/// Reads all entries after `base`. A corrupt entry is returned with a zeroed payload and its defect.
fn read_after(reader: &DiskReader, base: LogIndex) -> Result<Vec<(Entry, Option<Defect>)>, StorageError> {
    let mut entries = Vec::new();
    let last = reader.last_index()?;
    while let index = LogIndex(base.0 + 1 + entries.len() as u64)
        && index <= last
    {
        match reader.entries(index, last, usize::MAX) {
            Err(StorageError::Corrupt(_)) => {
                let state = reader.group.state.read();
                let zeros = vec![0; state.place(index).map_or(0, |(_, position)| position.payload as usize)];
                let defect = state.corrupt.get(&index).copied().unwrap_or(Defect::Corrupt);
                entries
                    .push((Entry::command(EntryId { index, term: state.term(index)? }, zeros), Some(defect)));
            }
            read => entries.extend(read?.iter().map(|entry| (entry.clone(), None))),
        }
    }
    Ok(entries)
}
