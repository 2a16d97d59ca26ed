//! The durable state of a group, as readers see it: the hard state, the current snapshot, and the position of
//! each entry.
//!
//! A damaged entry stays a part of the log, with its index and its term. Only its payload cannot be read.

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

/// The entries of a write that cannot be read, by their offsets.
pub(super) type Defects = BTreeMap<u64, Defect>;

/// Why a frame does not fit the frames before it.
#[derive(Debug, thiserror::Error)]
pub(super) enum Inconsistency {
    #[error("entry {0} replaces a committed one")]
    ReplacesCommitted(EntryId),
    #[error("entry {id} follows entry {last}")]
    NotContiguous { id: EntryId, last: EntryId },
    #[error("the log should begin after {base}, but ends at {last}")]
    BaseBeyondEnd { base: EntryId, last: EntryId },
}

/// The durable state of a group. The default is the state before the group's first frame is replayed.
#[derive(Default)]
pub(super) struct LogState {
    pub(super) hard_state: HardState,
    pub(super) start: LogStart,
    /// The entry before the first one in the log.
    base: EntryId,
    /// Whether `base` is known. This is false only during a replay that starts in the middle of the group's
    /// frames, until it reaches the first entries.
    is_base_known: bool,
    /// The oldest segment that the group needs, or `None` if no frame has set the beginning of the group's
    /// log yet.
    first_segment: Option<u64>,
    /// The first entry of each term.
    terms: VecDeque<EntryId>,
    /// The entries, in order.
    extents: VecDeque<Extent>,
    /// The entries that cannot be read.
    pub(super) corrupt: BTreeMap<LogIndex, Defect>,
    /// The last entry of a snapshot that cannot be read.
    pub(super) corrupt_snapshot: Option<EntryId>,
}

/// Consecutive entries in one segment, of which there is at least one.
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

    /// Applies a frame of this group, whose entries begin at `offset` in `segment`.
    ///
    /// # Errors
    /// [`Inconsistency`] if the frame does not fit the current state.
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
                let new = Self { corrupt_snapshot: self.corrupt_snapshot, ..Self::new(start.clone()) };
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
            // A copy of the log must not lose entries if a crash cuts it off.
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

    /// Sets the beginning of the log to `first`, the first entry that the replay has found. The entries
    /// before it were in segments that have been deleted.
    fn begin_before(&mut self, first: LogIndex) {
        let index = first.previous();
        let is_at_start = self.start.base.index == index;
        self.base = if is_at_start { self.start.base } else { EntryId { index, term: Term::ZERO } };
        self.is_base_known = true;
    }

    /// Removes the entries from `first` on, which a later frame replaces. Their bytes stay in the file.
    fn truncate(&mut self, first: LogIndex) {
        if first <= self.base.index {
            // This happens only during a replay: the earlier entries were in a segment that has been deleted,
            // and were replaced there.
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
            // This happens only during a replay: the segments with these entries have been deleted, because
            // of a later compaction.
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

    /// Returns whether the log begins where the last [`LogStart`] says. Must be called after all frames were
    /// replayed.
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

    /// Returns the first entry of each term. The first term may have begun before the first entry in the log.
    pub(super) fn terms(&self) -> impl Iterator<Item = EntryId> {
        self.terms.iter().copied()
    }

    /// Returns the id of the last entry.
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

    /// Returns the positions of the entry at `index`, and of some that follow it in the same segment.
    pub(super) fn positions(&self, index: LogIndex) -> Option<(&Arc<Segment>, &[Position])> {
        let extent = self.extents.iter().rev().find(|it| it.first <= index && self.base.index < index)?;
        let from = usize::try_from(index.0 - extent.first.0).ok()?;
        let positions = extent.positions.get(from..).filter(|positions| !positions.is_empty())?;
        Some((&extent.segment, positions))
    }

    /// Returns where the entry at `index` is, even if it cannot be read there.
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

    /// Returns whether an entry or the current snapshot is damaged.
    pub(super) fn is_corrupt(&self) -> bool {
        self.is_snapshot_corrupt() || !self.corrupt.is_empty()
    }

    pub(super) fn is_snapshot_corrupt(&self) -> bool {
        self.corrupt_snapshot == Some(self.start.snapshot)
    }

    /// Records whether the entry at `index` could be read at this place, unless it was replaced or copied
    /// meanwhile. Returns whether this is new damage.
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
