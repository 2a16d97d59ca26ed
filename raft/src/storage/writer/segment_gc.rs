//! Frees old segments that only a few groups still need. A group with few writes keeps the segment with its last
//! entries, and the log can only remove whole segments, oldest first.
//!
//! When the log changes to a new segment and less than a quarter of its data is still needed, it looks for the groups
//! that need the older half of the segments. If such a group has little data, its data is written again at the end of
//! the log, together with other writes and a few groups at a time. If it has much data, it is asked for a snapshot.
//! When a group is written again, entries that its snapshot contains are kept only if they are small. If a follower
//! is catching up with them, they stay where they are instead, and the log grows up to a limit: see
//! [`StorageWriter::retain_kept_entries`](crate::StorageWriter::retain_kept_entries).

use std::sync::Arc;

use slog::{debug, warn};

use super::LogWriter;
use crate::{
    consensus::{Entries, EntryId, HardState, Storage as _, StorageError},
    group::GroupId,
    storage::{
        disk_reader::DiskReader,
        format::{
            frame::{self, FramePurpose},
            frame_metadata::FrameMetadata,
            index::Record,
            segment_header::Mark,
        },
        groups::GroupLog,
        log_state::LogState,
    },
};

/// The number of segments that are always kept, whatever they contain.
const SEGMENTS_KEPT: usize = 4;
/// The maximum ratio of the log's size to the size of the data that is still needed.
const BYTES_PER_NEEDED_BYTE: u64 = 4;
/// A group with more data than a segment's size divided by this is not written again.
const GROUPS_PER_SEGMENT: u64 = 64;
/// A group with less data than this can always be written again, however small segments are.
const GROUP_BYTES_MIN: u64 = 4096;
/// The amount of data that is written again with each flush, in addition to a quarter of the other data. It is the
/// smaller one of this size and this fraction of a segment, so that no flush takes much longer.
const BYTES_PER_FLUSH: u64 = 64 << 10;
const FLUSHES_PER_SEGMENT: u64 = 16;
/// The additional cost of writing a group again, because its data has to be read first.
const GROUP_COST: u64 = 1024;
/// The minimum size of a group's data in the log, apart from its entries.
const GROUP_BYTES_NEEDED: u64 = 256;

/// The data that still has to be written again.
#[derive(Default)]
pub(crate) struct SegmentGc {
    groups: Vec<Arc<GroupLog>>,
    /// The groups are written again if they still need a segment before this one.
    segment: u64,
    /// If a group has more data than this, only the entries after its snapshot are written again.
    group_bytes_max: u64,
    /// By how much the log is larger than [`BYTES_PER_NEEDED_BYTE`] allows.
    excess_bytes: u64,
    /// Whether the list of removed replicas has to be written again too.
    has_removals: bool,
}

impl LogWriter {
    /// Does the same as [`reserve_space`](Self::reserve_space). Also stages some of the data that has to be written
    /// again, so that it shares a flush with the new frame.
    pub(crate) fn reserve_space_and_collect(&mut self, bytes: u64, reserve: u64) -> Result<(), StorageError> {
        self.reserve_space(bytes, reserve)?;
        // A group's data is copied from its durable state, so no earlier frame of the group may be staged.
        if self.staged.is_empty() {
            let reserve = bytes.saturating_add(Record::USUAL_BYTES);
            self.put_gc_frame(reserve);
            let usual = BYTES_PER_FLUSH.min(self.staged.segment().size / FLUSHES_PER_SEGMENT);
            self.rewrite_groups(usual + bytes / 4, reserve);
        }
        Ok(())
    }

    /// Records that old segments are no longer needed, if no other frame has done so.
    fn put_gc_frame(&mut self, reserve: u64) {
        let first_segment = self.groups.first_needed();
        if first_segment <= self.groups.first_segment() && !self.segment_gc.has_removals {
            return;
        }
        let metadata =
            self.segment_gc.has_removals.then(|| FrameMetadata::Removed(self.groups.all_removed()));
        let purpose = FramePurpose::Gc(Mark { first_segment, ..Mark::default() });
        let bytes = frame::frame_bytes(purpose, metadata.as_ref(), std::iter::empty());
        if bytes.is_some_and(|bytes| self.staged.has_room_with_index(bytes.saturating_add(reserve))) {
            self.staged.put_without_entries(GroupId::MAIN, HardState::default(), purpose, metadata);
            self.segment_gc.has_removals = false;
        }
    }

    /// Writes groups again, until `budget` is used up or the segment is full.
    fn rewrite_groups(&mut self, budget: u64, reserve: u64) {
        let mut spent = 0;
        while spent < budget
            && let Some(log) = self.segment_gc.groups.pop()
        {
            match self.rewrite_group(&log, reserve) {
                Ok(Some(bytes)) => spent += bytes + GROUP_COST,
                Ok(None) => {
                    self.segment_gc.groups.push(log);
                    return;
                }
                // The next change of segments tries again, when the entry may have been repaired.
                Err(StorageError::Damaged(_)) => {}
                // The node of this group will get the same error when it reads its log.
                Err(error) => {
                    warn!(
                        self.shared.logger,
                        "{} still needs an old file of the log, which cannot be read: {error}", log.id
                    );
                }
            }
        }
    }

    /// Writes all data of a group again. Returns the number of bytes, or `None` if they do not fit into the current
    /// segment.
    fn rewrite_group(&mut self, log: &Arc<GroupLog>, reserve: u64) -> Result<Option<u64>, StorageError> {
        let (hard_state, snapshot, base, description, last) = {
            let state = log.state.read();
            if state.first_segment().is_none_or(|first| first >= self.segment_gc.segment) {
                // The group was removed or compacted in the meantime.
                return Ok(Some(0));
            }
            let (snapshot, base) = (state.mark.snapshot, new_base(&state, self.segment_gc.group_bytes_max));
            if base != state.base() && self.segment_gc.excess_bytes < log.retention_bytes() {
                return Ok(Some(0));
            }
            (state.hard_state, snapshot, base, state.description.clone(), state.last_id().index)
        };
        debug_assert!(!self.staged.has(log.id), "a group is copied only if all of its frames are durable");
        let entries = if base.index == last {
            Entries::EMPTY
        } else {
            let reader = DiskReader { shared: Arc::clone(&self.shared), group: Arc::clone(log) };
            reader.entries(base.index.next(), last, usize::MAX)?
        };
        let read = entries.last_id().unwrap_or(base).index;
        if read != last {
            return Err(StorageError::Damaged(read.next()));
        }
        let mark = Mark { snapshot, base, first_segment: self.groups.first_segment() };
        let purpose = FramePurpose::Install(mark);
        let metadata = FrameMetadata::GroupDescription(description);
        let bytes = frame::frame_bytes(purpose, Some(&metadata), entries.iter()).unwrap_or(u64::MAX);
        if !self.staged.has_room_with_index(bytes.saturating_add(reserve)) {
            return Ok(None);
        }
        self.staged.put(log.id, hard_state, purpose, Some(metadata), entries.iter());
        Ok(Some(bytes))
    }

    /// Looks for groups that keep old segments alive. Called after the log has changed to a new segment.
    pub(crate) fn plan_gc(&mut self) {
        let count = self.segments.len();
        let Some(middle) = self.segments.get(count / 2).filter(|_| count > SEGMENTS_KEPT) else { return };
        let (middle, size) = (middle.sequence, self.segments.iter().map(|segment| segment.size).sum::<u64>());
        let (mut needed, mut old) = (0, Vec::new());
        for log in self.groups.iter() {
            let state = log.state.read();
            needed += GROUP_BYTES_NEEDED + state.bytes_after(state.base().index);
            if state.first_segment().is_some_and(|first| first < middle) {
                let least = state.bytes_after(state.base().index.max(state.mark.snapshot.index));
                old.push((Arc::clone(log), least));
            }
        }
        let Some(excess_bytes) = size.checked_sub(needed.saturating_mul(BYTES_PER_NEEDED_BYTE)) else {
            return;
        };
        let group_bytes_max = (size / count as u64 / GROUPS_PER_SEGMENT).max(GROUP_BYTES_MIN);
        let (small, large): (Vec<_>, Vec<_>) =
            old.into_iter().partition(|(_, bytes)| *bytes <= group_bytes_max);
        for (log, bytes) in &large {
            debug!(
                self.shared.logger,
                "{} still needs old files of the log, with {bytes} bytes -> ask for a snapshot", log.id
            );
            log.ask_for_snapshot();
        }
        let (groups, has_removals) =
            (small.into_iter().map(|(log, _)| log).collect(), self.groups.has_removals_before(middle));
        self.segment_gc = SegmentGc { groups, segment: middle, group_bytes_max, excess_bytes, has_removals };
    }
}

/// Returns the entry after which a group's log begins when it is written again. Entries that the snapshot contains are
/// only useful to followers that are behind, so they are dropped if they are large.
fn new_base(state: &LogState, bytes_max: u64) -> EntryId {
    let (base, snapshot) = (state.base(), state.mark.snapshot);
    if snapshot.index > base.index && state.bytes_after(base.index) > bytes_max { snapshot } else { base }
}
