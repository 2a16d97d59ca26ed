//! The durable state of all groups in a log.
//!
//! [`Groups::apply`] is used both by the writer, to publish a write after its fsync, and by recovery, to
//! replay it.

use std::{collections::BTreeMap, sync::Arc};

use super::{
    format::record::{Frame, Record},
    log_state::{Defects, Inconsistency, LogState},
    segment::Segment,
};
use crate::{
    consensus::{EntryId, LogIndex, NodeId},
    env::sync::{Mutex, RwLock},
    group::GroupId,
};

/// One group's part of the log. The group's storage and its readers share it.
pub(super) struct GroupLog {
    pub(super) id: GroupId,
    /// The durable state, which changes only after an fsync.
    pub(super) state: RwLock<LogState>,
    /// All snapshots that exist on disk, not just the current one.
    snapshots: Mutex<Vec<EntryId>>,
    pub(super) usage: Mutex<Usage>,
}

/// Settings registered by a group's `DiskStorage`. They are reset when it is dropped.
#[derive(Default)]
pub(super) struct Usage {
    /// Whether a `DiskStorage` of this group is open.
    pub(super) is_open: bool,
    /// Called to request a snapshot when that would free significant disk space.
    pub(super) on_compaction_needed: Option<Box<dyn Fn() + Send + Sync>>,
    /// How many bytes the log may grow beyond its normal size to retain entries covered by this group's
    /// snapshot.
    pub(super) retention_bytes: u64,
}

impl GroupLog {
    pub(super) fn new(id: GroupId, state: LogState) -> Arc<Self> {
        Arc::new(Self { id, state: RwLock::new(state), snapshots: Mutex::default(), usage: Mutex::default() })
    }

    pub(super) fn is_open(&self) -> bool {
        self.usage.lock().is_open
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

    /// Removes the snapshots before `index` from the list, except for the latest of them, and returns them.
    /// The latest is kept for readers that still use it, and for repairs.
    pub(super) fn take_older_snapshots(&self, index: LogIndex) -> Vec<EntryId> {
        let kept = self.snapshot_before(index);
        self.snapshots.lock().extract_if(.., |last| last.index < index && Some(*last) != kept).collect()
    }

    /// Removes and returns all snapshots in the list. Called when the group is removed.
    pub(super) fn take_snapshots(&self) -> Vec<EntryId> {
        std::mem::take(&mut *self.snapshots.lock())
    }
}

/// The durable state of all groups.
#[derive(Default)]
pub(super) struct Groups {
    logs: BTreeMap<GroupId, Arc<GroupLog>>,
    /// Tombstones: the most recently removed replica of each group, if any.
    removed: BTreeMap<GroupId, NodeId>,
    /// The oldest segment with a tombstone that has not been rewritten to a later segment.
    removed_in: Option<u64>,
    /// Maps each segment to the number of groups whose oldest live data is in it.
    needs: BTreeMap<u64, usize>,
}

impl Groups {
    pub(super) fn get(&self, group: GroupId) -> Option<&Arc<GroupLog>> {
        self.logs.get(&group)
    }

    /// Returns the groups, ordered by ID.
    pub(super) fn iter(&self) -> impl Iterator<Item = &Arc<GroupLog>> {
        self.logs.values()
    }

    /// Returns the latest replica of the group that was removed from this log.
    pub(super) fn removed(&self, group: GroupId) -> Option<NodeId> {
        self.removed.get(&group).copied()
    }

    /// Returns all tombstones: the most recently removed replica of each group.
    pub(super) fn all_removed(&self) -> Vec<(GroupId, NodeId)> {
        self.removed.iter().map(|(group, replica)| (*group, *replica)).collect()
    }

    /// Returns whether a segment before `segment` holds a tombstone that has not been rewritten to a later
    /// segment.
    pub(super) fn has_removals_before(&self, segment: u64) -> bool {
        self.removed_in.is_some_and(|removed| removed < segment)
    }

    /// Returns the oldest segment that the log needs, given that `current` is the active segment.
    pub(super) fn first_needed(&self, current: u64) -> u64 {
        self.needs.keys().next().copied().into_iter().chain(self.removed_in).fold(current, u64::min)
    }

    /// Returns whether any group has a corrupt entry.
    pub(super) fn has_corrupt_entries(&self) -> bool {
        self.iter().any(|log| !log.state.read().corrupt.is_empty())
    }

    /// Adds a group whose first frame is staged.
    pub(super) fn insert(&mut self, group: GroupId, state: LogState) -> Arc<GroupLog> {
        let log = GroupLog::new(group, state);
        let replaced = self.logs.insert(group, Arc::clone(&log));
        debug_assert!(replaced.is_none(), "a group must be removed before it is recreated");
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
            debug_assert!(*count > 0, "segment reference count underflow");
            *count = count.saturating_sub(1);
            if *count == 0 {
                self.needs.remove(&before);
            }
        }
    }

    /// Applies a durable write whose entries start at `offset` in `segment`.
    ///
    /// # Errors
    /// [`Inconsistency`] if the write conflicts with the current state.
    pub(super) fn apply(
        &mut self,
        record: &Record,
        segment: &Arc<Segment>,
        mut offset: u64,
        defects: &Defects,
    ) -> Result<(), Inconsistency> {
        for frame in &record.frames {
            match frame {
                Frame::Group(frame) => {
                    let new = || GroupLog::new(frame.group, LogState::default());
                    let mut state = self.logs.entry(frame.group).or_insert_with(new).state.write();
                    let before = state.first_segment();
                    state.apply(frame, segment, offset, defects)?;
                    let now = state.first_segment();
                    drop(state);
                    self.record_need(before, now);
                    offset += frame.entries_bytes();
                }
                Frame::Remove(group, replica) => {
                    // Clear the state, so that remaining readers do not keep segments alive.
                    let state = self.logs.remove(group).map(|log| std::mem::take(&mut *log.state.write()));
                    self.record_need(state.and_then(|state| state.first_segment()), None);
                    self.removed.insert(*group, *replica);
                    self.removed_in.get_or_insert(segment.sequence());
                }
                Frame::Removals(replicas) => {
                    self.removed.extend(replicas.iter().copied());
                    self.removed_in = Some(segment.sequence());
                }
                Frame::Close | Frame::Seal => {}
            }
        }
        Ok(())
    }
}
