//! Frees old segments that only a few groups still need. A group with few writes keeps the segment with its
//! last entries, and the log can only remove whole segments, oldest first.
//!
//! When the log changes to a new segment and less than a quarter of its data is still needed, it looks for
//! the groups that need the older half of the segments. If such a group has little data, they are copied to
//! the end of the log, together with other writes and a few groups at a time. If it has much data or damaged
//! entries, it is asked for a snapshot first, and copied if it still needs these segments when the log is
//! larger by another quarter. So no group can keep the log from shrinking, not even one that has failed. If
//! little data keep the oldest segment, they are copied however much of the log is needed.
//!
//! When a group is copied, entries that its snapshot contains are kept only if they are small. If a follower
//! is catching up with them, they stay where they are instead, and the log grows up to a limit: see
//! [`StorageWriter::retain_kept_entries`](crate::consensus::StorageWriter::retain_kept_entries).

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

/// The number of segments that are always kept, whatever they contain.
const SEGMENTS_KEPT: usize = 4;
/// The maximum ratio of the log's size to the size of the data that is still needed.
const BYTES_PER_NEEDED_BYTE: u64 = 4;
/// A group with more data than a segment's size divided by this is asked for a snapshot first.
const GROUPS_PER_SEGMENT: u64 = 64;
/// A group with less data than this can always be written again, however small segments are.
const GROUP_BYTES_MIN: u64 = 4096;
/// The amount of data that is written again with each flush, in addition to a quarter of the other data. It
/// is the smaller one of this size and this fraction of a segment, so that no flush takes much longer.
const BYTES_PER_FLUSH: u64 = 64 << 10;
const FLUSHES_PER_SEGMENT: u64 = 16;
/// The additional cost of writing a group again, because its data has to be read first.
const GROUP_COST: u64 = 1024;
/// The minimum size of a group's data in the log, apart from its entries.
const GROUP_BYTES_NEEDED: u64 = 256;

/// The data that still have to be copied.
#[derive(Default)]
pub(crate) struct SegmentGc {
    groups: Vec<Arc<GroupLog>>,
    /// Data are copied if they are still in a segment before this one.
    segment: u64,
    /// If a group has more data than this, only the entries after its snapshot are copied.
    group_bytes_max: u64,
    /// By how much the log is larger than [`BYTES_PER_NEEDED_BYTE`] allows.
    excess_bytes: u64,
}

impl LogWriter {
    /// Stages some of the copies that are due, so that they share a flush with a new frame of `bytes`.
    pub(crate) fn collect_garbage(&mut self, bytes: u64) -> Result<(), StorageError> {
        // The budget is for each write.
        if !self.staged.is_empty() {
            return Ok(());
        }
        let usual = BYTES_PER_FLUSH.min(self.staged.segment().header.size / FLUSHES_PER_SEGMENT);
        match self.stage_copies(usual + bytes / 4) {
            // The next change of segments tries again.
            Err(StorageError::Full(_)) => Ok(()),
            staged => staged,
        }
    }

    /// Copies everything to a new segment, and frees all earlier ones. If `has_read_errors`, does that only
    /// if all entries can be read, because the errors may be temporary.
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
            // Only another change of segments replaces the plan. Otherwise, a group that is left could not be
            // read.
            if self.staged.segment().sequence() == before {
                break;
            }
        }
        self.confirm()
    }

    fn reader(&self, log: &Arc<GroupLog>) -> DiskReader {
        DiskReader { shared: Arc::clone(&self.shared), group: Arc::clone(log) }
    }

    /// Stages copies until they have used up `budget`.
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
                // The node of this group will get the same error when it reads its log.
                Err(error) => {
                    let group = log.id;
                    warn!(
                        self.shared.logger,
                        "{group} still needs an old file of the log, which cannot be read: {error}"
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

    /// Returns where the log of a group begins in its copy, or `None` if it need not be copied now.
    fn start_of_copy(&self, log: &GroupLog) -> Option<LogStart> {
        let gc = &self.segment_gc;
        let state = log.state.read();
        // A group is copied from its durable state, so no frame of it may be staged.
        if state.first_segment().is_none_or(|first| first >= gc.segment) || self.staged.has(log.id) {
            return None;
        }
        // Entries that the snapshot contains are only useful to followers that are behind, unless the
        // snapshot is damaged.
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

    /// Looks for groups that keep old segments alive. Called after the log has changed to a new segment.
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
        // This depends only on the files, so that a restart does not begin the wait for snapshots again.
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
                    "{} still needs old files of the log, with {bytes} bytes -> ask for a snapshot", log.id
                );
                if let Some(ask) = &log.usage.lock().on_compaction_needed {
                    ask();
                }
            }
        }
        self.segment_gc = plan;
    }

    /// Frees the oldest segment if the groups that need it have little data together. Otherwise one idle
    /// group would let the log of a busy one grow to several times its size.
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

/// Reads all entries after `base`. A damaged one is returned as zeros, with its defect.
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
