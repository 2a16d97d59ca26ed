//! The durable state of a group, as readers see it: the hard state, the current snapshot, and the position of
//! each entry.
//!
//! A corrupt entry remains in the log with its index and term. Only its payload is unreadable.

use std::{
    collections::{BTreeMap, VecDeque},
    mem,
    sync::Arc,
};

use super::{
    format::{
        codec::to_usize,
        entry::{Defect, Position, stored_bytes},
        record::{Change, GroupFrame, LogStart},
    },
    segment::Segment,
};
use crate::consensus::{EntryId, HardState, LogIndex, StorageError, Term};

/// The unreadable entries of a write, keyed by offset.
pub(super) type Defects = BTreeMap<u64, Defect>;

/// A conflict between a frame and the frames before it.
#[derive(Debug, thiserror::Error)]
pub(super) enum Inconsistency {
    #[error("entry {0} replaces a committed one")]
    ReplacesCommitted(EntryId),
    #[error("entry {id} cannot follow entry {last}")]
    NotContiguous { id: EntryId, last: EntryId },
    #[error("cannot compact up to entry {base}: the log ends at {last}")]
    BaseBeyondEnd { base: EntryId, last: EntryId },
}

/// The durable state of a group. The default is the state before the group's first frame is replayed.
#[derive(Default)]
pub(super) struct LogState {
    pub(super) hard_state: HardState,
    pub(super) start: LogStart,
    /// The entry before the first one in the log.
    base: EntryId,
    /// Whether `base` is known. This is false only if a replay starts in the middle of the group's frames,
    /// and only until the replay reaches a frame that shows where the log starts.
    is_base_known: bool,
    /// The oldest segment that the group needs, or `None` if no frame with a [`LogStart`] has been applied
    /// yet.
    first_segment: Option<u64>,
    /// The first entry of each term.
    terms: VecDeque<EntryId>,
    /// The entries, in order.
    extents: VecDeque<Extent>,
    /// The entries that cannot be read.
    pub(super) corrupt: BTreeMap<LogIndex, Defect>,
    /// The last included entry of a snapshot that was found to be corrupt.
    pub(super) corrupt_snapshot: Option<EntryId>,
    /// Why the log's user has [rejected](crate::internals::ReaderRepair::reject_snapshot) that snapshot.
    pub(super) rejection: Option<String>,
}

/// A non-empty run of consecutive entries in one segment.
struct Extent {
    segment: Arc<Segment>,
    first: LogIndex,
    positions: Vec<Position>,
}

impl Extent {
    /// Returns the index after the last entry.
    fn end(&self) -> u64 {
        self.first.0 + self.positions.len() as u64
    }
}

impl LogState {
    /// Returns the state of a log without entries.
    pub(super) fn new(start: LogStart) -> Self {
        Self { base: start.base, start, is_base_known: true, ..Self::default() }
    }

    /// Applies one of this group's frames, whose entries start at `offset` in `segment`.
    ///
    /// # Errors
    /// [`Inconsistency`] if the frame conflicts with the current state.
    pub(super) fn apply(
        &mut self,
        frame: &GroupFrame,
        segment: &Arc<Segment>,
        offset: u64,
        defects: &Defects,
    ) -> Result<(), Inconsistency> {
        let mut replaced = None;
        match &frame.change {
            Change::Install(start) => {
                let new = Self {
                    corrupt_snapshot: self.corrupt_snapshot,
                    rejection: self.rejection.take(),
                    ..Self::new(start.clone())
                };
                replaced = Some(mem::replace(self, new));
            }
            Change::Compact(start) => {
                self.compact(start.base)?;
                self.start = start.clone();
            }
            Change::Truncate(first) if self.is_base_known => self.truncate(*first),
            Change::Append | Change::Truncate(_) => {}
        }
        if let Some(run) = frame.runs.first() {
            self.make_room(run.first)?;
        }
        for (id, position) in frame.entries(offset) {
            let defect = defects.get(&position.offset()).copied();
            // If a crash interrupted copying the group's log, fall back to the original entries.
            let original = replaced.as_ref().filter(|old| defect.is_some() && old.contains(id));
            match original.map(|old| (old.corrupt.get(&id.index), old.place(id.index))) {
                Some((None, Some((segment, position)))) => self.push(id, segment, position, None),
                Some((defect, _)) => self.push(id, segment, position, defect.copied()),
                None => self.push(id, segment, position, defect),
            }?;
        }
        self.hard_state = frame.hard_state;
        if frame.start().is_some() {
            let needed = self.extents.iter().map(|extent| extent.segment.sequence());
            self.first_segment = Some(needed.fold(segment.sequence(), u64::min));
        }
        Ok(())
    }

    /// Removes the entries that `first` replaces.
    fn make_room(&mut self, first: EntryId) -> Result<(), Inconsistency> {
        if !self.is_base_known {
            self.begin_before(first.index);
        }
        if first.index <= self.hard_state.commit.min(self.last_id().index) {
            return Err(Inconsistency::ReplacesCommitted(first));
        }
        self.truncate(first.index);
        Ok(())
    }

    fn push(
        &mut self,
        id: EntryId,
        segment: &Arc<Segment>,
        position: Position,
        defect: Option<Defect>,
    ) -> Result<(), Inconsistency> {
        let last = self.last_id();
        if id.index.0.checked_sub(1) != Some(last.index.0) || id.index.0 == u64::MAX || id.term < last.term {
            return Err(Inconsistency::NotContiguous { id, last });
        }
        if self.terms.back().is_none_or(|run| run.term != id.term) {
            self.terms.push_back(id);
        }
        match self.extents.back_mut() {
            Some(extent) if Arc::ptr_eq(&extent.segment, segment) => extent.positions.push(position),
            _ => self.extents.push_back(Extent {
                segment: Arc::clone(segment),
                first: id.index,
                positions: vec![position],
            }),
        }
        if let Some(defect) = defect {
            self.corrupt.insert(id.index, defect);
        }
        Ok(())
    }

    /// Starts the log at `first`, the first entry found during replay. Earlier entries were in segments that
    /// have been deleted.
    fn begin_before(&mut self, first: LogIndex) {
        let index = first.previous();
        let is_at_start = self.start.base.index == index;
        self.base = if is_at_start { self.start.base } else { EntryId { index, term: Term::ZERO } };
        self.is_base_known = true;
    }

    /// Removes the entries from `first` onward, which a later frame replaces. Their bytes stay in the file.
    fn truncate(&mut self, first: LogIndex) {
        if first <= self.base.index {
            // Only possible during replay: the entries being replaced were in a segment that has since been
            // deleted.
            self.base = EntryId { index: first.previous(), term: Term::ZERO };
        }
        while let Some(extent) = self.extents.back_mut().filter(|extent| extent.end() > first.0) {
            let kept = first.0.saturating_sub(extent.first.0);
            if kept > 0 {
                extent.positions.truncate(to_usize(kept));
                break;
            }
            self.extents.pop_back();
        }
        while self.terms.back().is_some_and(|run| run.index >= first) {
            self.terms.pop_back();
        }
        self.corrupt.split_off(&first);
    }

    fn compact(&mut self, base: EntryId) -> Result<(), Inconsistency> {
        if !self.is_base_known || base.index < self.base.index {
            // Only possible during replay: a later compaction deleted the segments that held these entries.
            return Ok(());
        }
        if base.index > self.last_id().index {
            return Err(Inconsistency::BaseBeyondEnd { base, last: self.last_id() });
        }
        self.base = base;
        while self.extents.front().is_some_and(|extent| extent.end() <= base.index.next().0) {
            self.extents.pop_front();
        }
        while self.terms.get(1).is_some_and(|run| run.index <= base.index) {
            self.terms.pop_front();
        }
        self.corrupt = self.corrupt.split_off(&base.index.next());
        Ok(())
    }

    /// Returns whether the log starts at the base recorded in the last [`LogStart`]. Must be called after
    /// replaying all frames.
    pub(super) fn is_complete(&mut self) -> bool {
        if !self.is_base_known {
            // There are no entries after the snapshot, and none were kept before it.
            self.base = self.start.base;
            self.is_base_known = true;
        }
        self.first_segment.is_some() && self.base == self.start.base
    }

    /// The entry before the first one in the log.
    pub(super) const fn base(&self) -> EntryId {
        self.base
    }

    /// Returns the first entry of each term. For the oldest term, that entry may already be compacted.
    pub(super) fn terms(&self) -> impl Iterator<Item = EntryId> {
        self.terms.iter().copied()
    }

    /// Returns the ID of the last entry.
    pub(super) fn last_id(&self) -> EntryId {
        match (self.extents.back(), self.terms.back()) {
            (Some(extent), Some(run)) => EntryId { index: LogIndex(extent.end()).previous(), term: run.term },
            _ => self.base,
        }
    }

    /// Returns the term of the entry at `index`, which may also be the base.
    pub(super) fn term(&self, index: LogIndex) -> Result<Term, StorageError> {
        if index == self.base.index {
            return Ok(self.base.term);
        }
        if index < self.base.index {
            return Err(StorageError::Compacted(index));
        }
        if index > self.last_id().index {
            return Err(StorageError::Unavailable(index));
        }
        let runs = self.terms.partition_point(|run| run.index <= index);
        let run = runs.checked_sub(1).and_then(|run| self.terms.get(run));
        run.map(|run| run.term).ok_or(StorageError::Unavailable(index))
    }

    pub(super) fn contains(&self, id: EntryId) -> bool {
        id.index > self.base.index && self.term(id.index).is_ok_and(|term| term == id.term)
    }

    /// Returns the positions of a run of entries in one segment, starting at `index`.
    pub(super) fn positions(&self, index: LogIndex) -> Option<(&Arc<Segment>, &[Position])> {
        let extent = self.extents.iter().rev().find(|it| it.first <= index && self.base.index < index)?;
        let from = usize::try_from(index.0 - extent.first.0).ok()?;
        let positions = extent.positions.get(from..).filter(|positions| !positions.is_empty())?;
        Some((&extent.segment, positions))
    }

    /// Returns the location of the entry at `index`, even if it is corrupt.
    pub(super) fn place(&self, index: LogIndex) -> Option<(&Arc<Segment>, Position)> {
        self.positions(index).map(|(segment, positions)| (segment, positions[0]))
    }

    /// Returns the size of the entries after `index`, in bytes.
    pub(super) fn bytes_after(&self, index: LogIndex) -> u64 {
        let of_extent = |extent: &Extent| {
            let others = index.next().0.saturating_sub(extent.first.0);
            let held = extent.positions.iter().skip(usize::try_from(others).unwrap_or(usize::MAX));
            held.map(|position| stored_bytes(position.payload)).sum::<u64>()
        };
        self.extents.iter().map(of_extent).sum()
    }

    /// The oldest segment that the group needs.
    pub(super) const fn first_segment(&self) -> Option<u64> {
        self.first_segment
    }

    /// Returns whether any entry or the current snapshot is corrupt.
    pub(super) fn is_corrupt(&self) -> bool {
        self.is_snapshot_corrupt() || !self.corrupt.is_empty()
    }

    pub(super) fn is_snapshot_corrupt(&self) -> bool {
        self.corrupt_snapshot == Some(self.start.snapshot)
    }

    /// Records whether the entry at `index` was readable at `place`, unless it has since been replaced or
    /// moved. Returns whether this is newly detected corruption.
    pub(super) fn set_readable(
        &mut self,
        index: LogIndex,
        place: (&Segment, Position),
        is_readable: bool,
    ) -> bool {
        let is_current = |(segment, at): (&Arc<Segment>, Position)| {
            segment.sequence() == place.0.sequence() && at == place.1
        };
        if !self.place(index).is_some_and(is_current) || is_readable != self.corrupt.contains_key(&index) {
            return false;
        }
        if is_readable {
            self.corrupt.remove(&index);
        } else {
            self.corrupt.insert(index, Defect::Corrupt);
        }
        !is_readable
    }
}
