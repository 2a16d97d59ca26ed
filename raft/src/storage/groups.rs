//! The durable state of all groups in a log.
//!
//! Recovery replays frames with the same function, [`Groups::apply`], with which the writer publishes a frame after its
//! flush.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use super::{
    format::{frame::FramePurpose, frame_metadata::FrameMetadata},
    log_state::{Contents, EntryLocation, LogState},
    segment::Segment,
};
use crate::{
    consensus::{EntryId, HardState, LogIndex, NodeId},
    env::sync::{Mutex, RwLock},
    group::GroupId,
};

/// One group's part of the log. The group's storage and its readers share it.
pub(super) struct GroupLog {
    pub(super) id: GroupId,
    /// The durable state. It changes only after a flush.
    pub(super) state: RwLock<LogState>,
    /// The snapshots of which there are files, including those that are not current.
    snapshots: Mutex<Vec<EntryId>>,
    /// Whether a `DiskStorage` of this group is open.
    is_open: AtomicBool,
    /// Called to ask for a snapshot, when that would free much disk space.
    asks_for_snapshot: Mutex<Option<Call>>,
    /// How much the log may grow beyond its usual size, so that the entries before this group's snapshot can stay.
    retention_bytes: AtomicU64,
}

type Call = Box<dyn Fn() + Send + Sync>;

impl GroupLog {
    pub(super) fn new(id: GroupId, state: LogState) -> Arc<Self> {
        let (state, snapshots, is_open) = (RwLock::new(state), Mutex::default(), AtomicBool::new(false));
        let (asks_for_snapshot, retention_bytes) = (Mutex::default(), AtomicU64::new(0));
        Arc::new(Self { id, state, snapshots, is_open, asks_for_snapshot, retention_bytes })
    }

    pub(super) fn set_open(&self, is_open: bool) {
        self.is_open.store(is_open, Ordering::Release);
    }

    pub(super) fn is_open(&self) -> bool {
        self.is_open.load(Ordering::Acquire)
    }

    /// Sets the function that asks for a snapshot of this group.
    pub(super) fn set_asks_for_snapshot(&self, call: Option<Call>) {
        *self.asks_for_snapshot.lock() = call;
    }

    pub(super) fn ask_for_snapshot(&self) {
        if let Some(call) = &*self.asks_for_snapshot.lock() {
            call();
        }
    }

    pub(super) fn set_retention_bytes(&self, bytes: u64) {
        self.retention_bytes.store(bytes, Ordering::Release);
    }

    pub(super) fn retention_bytes(&self) -> u64 {
        self.retention_bytes.load(Ordering::Acquire)
    }

    /// Adds a snapshot whose file is complete.
    pub(super) fn add_snapshot(&self, last: EntryId) {
        let mut snapshots = self.snapshots.lock();
        if !snapshots.contains(&last) {
            snapshots.push(last);
        }
    }

    pub(super) fn remove_snapshot(&self, last: EntryId) {
        self.snapshots.lock().retain(|other| *other != last);
    }

    pub(super) fn has_snapshot(&self, last: EntryId) -> bool {
        self.snapshots.lock().contains(&last)
    }

    /// Returns the latest snapshot before `index`.
    pub(super) fn snapshot_before(&self, index: LogIndex) -> Option<EntryId> {
        self.snapshots.lock().iter().copied().filter(|last| last.index < index).max_by_key(|last| last.index)
    }

    /// Removes the snapshots before `index` from the list, except for the latest of them, and returns them. The latest
    /// is kept for readers that still use it, and for repairs.
    pub(super) fn take_older_snapshots(&self, index: LogIndex) -> Vec<EntryId> {
        let kept = self.snapshot_before(index);
        self.snapshots.lock().extract_if(.., |last| last.index < index && Some(*last) != kept).collect()
    }

    /// Removes all snapshots from the list and returns them, because the group was removed.
    pub(super) fn take_snapshots(&self) -> Vec<EntryId> {
        std::mem::take(&mut *self.snapshots.lock())
    }
}

/// A durable frame.
pub(super) struct DurableFrame<'a> {
    pub(super) group: GroupId,
    pub(super) hard_state: HardState,
    pub(super) purpose: FramePurpose,
    pub(super) metadata: Option<FrameMetadata>,
    pub(super) entries: &'a [EntryLocation],
}

/// The durable state of all groups.
pub(super) struct Groups {
    logs: BTreeMap<GroupId, Arc<GroupLog>>,
    /// The latest removed replica of each group that has lost one.
    removed: BTreeMap<GroupId, NodeId>,
    /// The oldest segment that records a removal which no later GC frame repeats.
    removed_in: Option<u64>,
    /// For each segment, the number of groups for which it is the oldest segment that they need.
    needs: BTreeMap<u64, usize>,
    /// The oldest segment that the log needs, according to its frames. Older ones may have been deleted.
    first_segment: u64,
}

impl Groups {
    /// Creates an empty set of groups, for a log whose oldest segment is `first_segment`.
    pub(super) fn new(first_segment: u64) -> Self {
        let (logs, removed, needs) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
        Self { logs, removed, removed_in: None, needs, first_segment }
    }

    pub(super) fn get(&self, group: GroupId) -> Option<&Arc<GroupLog>> {
        self.logs.get(&group)
    }

    /// Returns the groups, ordered by id.
    pub(super) fn iter(&self) -> impl Iterator<Item = &Arc<GroupLog>> {
        self.logs.values()
    }

    /// Returns the latest replica of the group that was removed from this log.
    pub(super) fn removed(&self, group: GroupId) -> Option<NodeId> {
        self.removed.get(&group).copied()
    }

    /// Returns the latest removed replica of each group that has lost one.
    pub(super) fn all_removed(&self) -> Vec<(GroupId, NodeId)> {
        self.removed.iter().map(|(group, replica)| (*group, *replica)).collect()
    }

    /// Returns whether a segment before this one records a removal that no later segment repeats.
    pub(super) fn has_removals_before(&self, segment: u64) -> bool {
        self.removed_in.is_some_and(|removed| removed < segment)
    }

    /// Returns the oldest segment that the log needs. Its frames may still name an older one.
    pub(super) fn first_needed(&self) -> u64 {
        let groups = self.needs.keys().next().copied();
        groups.into_iter().chain(self.removed_in).min().unwrap_or(self.first_segment)
    }

    /// Returns the oldest segment that the log needs, according to its frames.
    pub(super) const fn first_segment(&self) -> u64 {
        self.first_segment
    }

    /// Takes back the release of segments that turn out to be needed. Must be called after all frames were replayed.
    ///
    /// If a crash has left such segments, they may have the only intact copies of entries that were written again.
    pub(super) fn keep_needed_segments(&mut self) {
        self.first_segment = self.first_segment.min(self.first_needed());
    }

    /// Adds a group.
    pub(super) fn insert(&mut self, group: GroupId, state: LogState) -> Arc<GroupLog> {
        self.record_need(None, state.first_segment());
        let log = GroupLog::new(group, state);
        let replaced = self.logs.insert(group, Arc::clone(&log));
        debug_assert!(replaced.is_none(), "a group is removed before it is created again");
        log
    }

    /// Updates `needs` when the oldest segment that a group needs has changed.
    fn record_need(&mut self, before: Option<u64>, now: Option<u64>) {
        if before == now {
            return;
        }
        if let Some(now) = now {
            *self.needs.entry(now).or_default() += 1;
        }
        if let Some(before) = before {
            let count = self.needs.entry(before).or_default();
            debug_assert!(*count > 0, "every segment that a group needs is counted");
            *count = count.saturating_sub(1);
            if *count == 0 {
                self.needs.remove(&before);
            }
        }
    }

    /// Returns the oldest segment that the log would need if the oldest one for `group` were `need`.
    pub(super) fn first_needed_with(&self, group: &GroupLog, need: u64) -> u64 {
        let before = group.state.read().first_segment();
        let is_only = |(segment, count): &(&u64, &usize)| Some(**segment) == before && **count == 1;
        let others = self.needs.iter().find(|entry| !is_only(entry)).map(|(segment, _)| *segment);
        let oldest = others.into_iter().chain(self.removed_in).fold(need, u64::min);
        oldest.max(self.first_segment)
    }

    /// Applies a durable frame of `segment`.
    ///
    /// # Errors
    /// Returns a description of the problem if the frame does not fit the current state.
    pub(super) fn apply(&mut self, frame: DurableFrame<'_>, segment: &Arc<Segment>) -> Result<(), String> {
        let DurableFrame { group, hard_state, purpose, metadata, entries } = frame;
        match (purpose, metadata) {
            // These frames belong to no group.
            (FramePurpose::Close | FramePurpose::Seal | FramePurpose::Index | FramePurpose::Trailer, _) => {}
            (FramePurpose::Remove, Some(FrameMetadata::Removed(replicas))) => {
                self.forget(group);
                self.removed.extend(replicas);
                self.removed_in.get_or_insert(segment.sequence);
            }
            (FramePurpose::Gc(mark), metadata) => {
                if let Some(FrameMetadata::Removed(replicas)) = metadata {
                    self.removed.extend(replicas);
                    self.removed_in = Some(segment.sequence);
                }
                self.first_segment = self.first_segment.max(mark.first_segment);
            }
            (_, Some(FrameMetadata::Removed(_) | FrameMetadata::Index(_))) | (FramePurpose::Remove, _) => {
                return Err("a frame has the wrong kind of metadata record".to_owned());
            }
            (_, Some(FrameMetadata::GroupDescription(description))) => {
                let contents = Contents { hard_state, purpose, description: Some(description), entries };
                self.apply_to_group(group, contents, segment)?;
            }
            (_, None) => {
                let contents = Contents { hard_state, purpose, description: None, entries };
                self.apply_to_group(group, contents, segment)?;
            }
        }
        Ok(())
    }

    fn apply_to_group(
        &mut self,
        group: GroupId,
        contents: Contents<'_>,
        segment: &Arc<Segment>,
    ) -> Result<(), String> {
        let mark = contents.purpose.mark();
        let log = self.logs.entry(group).or_insert_with(|| GroupLog::new(group, LogState::unknown()));
        let mut state = log.state.write();
        let before = state.first_segment();
        state.apply(contents, segment)?;
        if let Some(mark) = mark {
            let now = state.first_segment();
            drop(state);
            self.record_need(before, now);
            self.first_segment = self.first_segment.max(mark.first_segment);
        }
        Ok(())
    }

    /// Removes a group.
    fn forget(&mut self, group: GroupId) {
        if let Some(log) = self.logs.remove(&group) {
            let mut state = log.state.write();
            let before = state.first_segment();
            // Clear the state, so that remaining readers do not keep segments alive.
            *state = LogState::unknown();
            drop(state);
            self.record_need(before, None);
        }
    }
}
