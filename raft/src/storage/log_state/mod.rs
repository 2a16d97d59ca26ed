//! The durable state of a group, as readers see it: the hard state, the current snapshot, and the position of each
//! entry.
//!
//! Recovery replays frames with the same function, [`LogState::apply`], with which the writer publishes a frame after
//! its flush.

mod damage;

use std::{collections::VecDeque, sync::Arc};

use self::damage::GroupDamage;
use super::{
    format::{
        frame::{EntryHead, FramePurpose},
        frame_metadata::GroupDescription,
        segment_header::Mark,
    },
    segment::Segment,
};
use crate::{
    consensus::{EntryId, HardState, LogIndex, StorageError, Term},
    util::push_exact::PushExact as _,
};

/// The position and the size of an entry in its segment. It is kept small, because there is one for each entry in the
/// log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Position {
    /// The offset, in units of eight bytes.
    eighths: u32,
    /// The size of the header and the payload, in bytes.
    size: u32,
}

impl Position {
    /// The position of an entry that was not found in its frame.
    #[expect(clippy::cast_possible_truncation, reason = "the size of a header is small")]
    pub(super) const DAMAGED: Self = Self { eighths: 0, size: EntryHead::BYTES as u32 };

    /// Returns `None` if the offset is too large.
    pub(super) fn new(offset: u64, size: u32) -> Option<Self> {
        Some(Self { eighths: u32::try_from(offset / 8).ok()?, size })
    }

    pub(super) const fn offset(self) -> u64 {
        self.eighths as u64 * 8
    }

    pub(super) const fn size(self) -> u32 {
        self.size
    }

    pub(super) const fn end(self) -> u64 {
        self.offset() + self.size as u64
    }
}

/// The id of an entry, and its position.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct EntryLocation {
    pub(super) id: EntryId,
    pub(super) position: Position,
}

/// The contents of a frame, without the payloads of its entries.
pub(super) struct Contents<'a> {
    pub(super) hard_state: HardState,
    pub(super) purpose: FramePurpose,
    pub(super) description: Option<GroupDescription>,
    pub(super) entries: &'a [EntryLocation],
}

/// The durable state of a group.
pub(super) struct LogState {
    pub(super) hard_state: HardState,
    pub(super) mark: Mark,
    pub(super) description: GroupDescription,
    /// The entry before the first one in the log.
    base: EntryId,
    /// Whether `base` is known. This is false only during a replay that starts in the middle of the group's frames,
    /// until it reaches the first entries.
    is_base_known: bool,
    /// The oldest segment that the group needs, or `None` if no frame has set the beginning of the group's log yet.
    first_segment: Option<u64>,
    /// The first entry of each term.
    terms: VecDeque<EntryId>,
    /// The entries by segment, oldest first.
    parts: VecDeque<Part>,
    damage: Option<Box<GroupDamage>>,
}

/// The entries in one segment, of which there is at least one. Entries that were replaced later are not included.
struct Part {
    segment: Arc<Segment>,
    first: LogIndex,
    positions: Vec<Position>,
}

impl Part {
    /// Returns the index after the last entry.
    fn end(&self) -> u64 {
        self.first.0 + self.positions.len() as u64
    }

    fn holds_beyond(&self, index: LogIndex) -> bool {
        self.end() > index.next().0
    }
}

impl LogState {
    /// Returns the state of a new group.
    pub(super) fn new(description: GroupDescription) -> Self {
        Self { description, is_base_known: true, ..Self::unknown() }
    }

    /// Returns the state of a group before its first frame is replayed. The segments with its earliest frames may have
    /// been deleted.
    pub(super) fn unknown() -> Self {
        Self {
            hard_state: HardState::default(),
            mark: Mark::default(),
            description: GroupDescription::default(),
            base: EntryId::ZERO,
            is_base_known: false,
            first_segment: None,
            terms: VecDeque::new(),
            parts: VecDeque::new(),
            damage: None,
        }
    }

    /// Applies a frame of this group in `segment`.
    ///
    /// # Errors
    /// Returns a description of the problem if the frame does not fit the current state.
    pub(super) fn apply(&mut self, contents: Contents<'_>, segment: &Arc<Segment>) -> Result<(), String> {
        let mut copies = Vec::new();
        match contents.purpose {
            FramePurpose::Install(mark) => {
                copies = self.copies_of(contents.entries);
                self.reset(mark.base);
                self.mark = mark;
            }
            FramePurpose::Compact(mark) => {
                self.compact(mark.base)?;
                self.mark = mark;
            }
            FramePurpose::Repair => {
                self.use_copies(contents.entries, segment);
                return Ok(());
            }
            FramePurpose::Truncate(first) if self.is_base_known => self.truncate(first),
            FramePurpose::Unconfirmed(first, last) => self.mark_unconfirmed(first, last),
            FramePurpose::Write
            | FramePurpose::Truncate(_)
            | FramePurpose::Index
            | FramePurpose::Trailer
            | FramePurpose::Close
            | FramePurpose::Seal
            | FramePurpose::Remove
            | FramePurpose::Gc(_) => {}
        }
        if let Some(description) = contents.description {
            self.description = description;
        }
        self.append(contents.entries, segment)?;
        for (index, copy) in copies {
            self.use_copy(index, copy);
        }
        self.hard_state = contents.hard_state;
        if contents.purpose.mark().is_some() {
            self.first_segment = Some(self.first_needed(self.base.index, segment.sequence));
        }
        Ok(())
    }

    fn append(&mut self, entries: &[EntryLocation], segment: &Arc<Segment>) -> Result<(), String> {
        let Some(first) = entries.first() else { return Ok(()) };
        let index = first.id.index;
        if !self.is_base_known {
            self.begin_before(index);
        }
        let last = self.last_id().index;
        if index > last.next() || index == LogIndex::ZERO {
            return Err(format!("entry {} follows entry {last}", first.id));
        }
        if index <= self.hard_state.commit.min(last) {
            return Err(format!("entry {} replaces a committed one", first.id));
        }
        self.truncate(index);
        let (mut last, mut term) = (self.last_id(), self.terms.back().map(|run| run.term));
        for &EntryLocation { id, position } in entries {
            if id.index != last.index.next() || id.term < last.term {
                return Err(format!("entry {id} follows entry {last}"));
            }
            if term != Some(id.term) {
                self.terms.push_exact(id);
                term = Some(id.term);
            }
            if position == Position::DAMAGED {
                self.set_readable(id.index, false);
            }
            last = id;
        }
        let positions = entries.iter().map(|entry| entry.position);
        match self.parts.back_mut() {
            Some(part) if Arc::ptr_eq(&part.segment, segment) => part.positions.extend(positions),
            _ => {
                let (segment, positions) = (Arc::clone(segment), positions.collect());
                self.parts.push_exact(Part { segment, first: index, positions });
            }
        }
        Ok(())
    }

    /// Sets the beginning of the log to `first`, the first entry that the replay has found. The entries before it were
    /// in segments that have been deleted.
    fn begin_before(&mut self, first: LogIndex) {
        let index = first.previous();
        let is_marked = self.mark.base.index == index;
        self.base = if is_marked { self.mark.base } else { EntryId { index, term: Term::ZERO } };
        self.is_base_known = true;
    }

    /// Removes the entries from `first` on, which a later frame replaces. Their bytes stay in the file.
    fn truncate(&mut self, first: LogIndex) {
        if first <= self.base.index {
            // This happens only during a replay: the earlier entries were in a segment that has been deleted, and were
            // replaced there.
            self.base = EntryId { index: first.previous(), term: Term::ZERO };
        }
        while let Some(part) = self.parts.back_mut().filter(|part| part.end() > first.0) {
            let kept = first.0.saturating_sub(part.first.0);
            if kept > 0 {
                part.positions.truncate(usize::try_from(kept).unwrap_or(usize::MAX));
                break;
            }
            self.parts.pop_back();
        }
        while self.terms.back().is_some_and(|run| run.index >= first) {
            self.terms.pop_back();
        }
        self.damage.iter_mut().for_each(|damage| damage.truncate(first));
    }

    fn compact(&mut self, base: EntryId) -> Result<(), String> {
        if !self.is_base_known || base.index < self.base.index {
            // This happens only during a replay: the segments with these entries have been deleted, because of a later
            // compaction.
            return Ok(());
        }
        if base.index > self.last_id().index {
            return Err(format!("the log should begin after {base}, but ends at {}", self.last_id()));
        }
        self.base = base;
        while self.parts.front().is_some_and(|part| !part.holds_beyond(base.index)) {
            self.parts.pop_front();
        }
        while self.terms.get(1).is_some_and(|run| run.index <= base.index) {
            self.terms.pop_front();
        }
        self.damage.iter_mut().for_each(|damage| damage.compact(base.index));
        Ok(())
    }

    fn reset(&mut self, base: EntryId) {
        self.base = base;
        self.is_base_known = true;
        self.terms.clear();
        self.parts.clear();
        self.damage.iter_mut().for_each(|damage| damage.truncate(LogIndex::ZERO));
    }

    /// Returns whether the log begins where the last mark says. Must be called after all frames were replayed.
    pub(super) fn is_whole(&mut self) -> bool {
        if !self.is_base_known {
            // There are no entries after the mark, and none were kept before it.
            self.reset(self.mark.base);
        }
        self.first_segment.is_some() && self.base == self.mark.base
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
        match (self.parts.back(), self.terms.back()) {
            (Some(part), Some(run)) => EntryId { index: LogIndex(part.end()).previous(), term: run.term },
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

    /// Returns the positions of the entry at `index` and of those after it in the same segment, in the frames that have
    /// added them to the log.
    fn original_positions(&self, index: LogIndex) -> Option<(&Arc<Segment>, &[Position])> {
        let part = self.parts.iter().rev().find(|part| part.first <= index)?;
        let from = usize::try_from(index.0 - part.first.0).ok()?;
        let positions = part.positions.get(from..).filter(|positions| !positions.is_empty())?;
        Some((&part.segment, positions))
    }

    /// Returns the size of the entries after `index`, in bytes.
    pub(super) fn bytes_after(&self, index: LogIndex) -> u64 {
        let of_part = |part: &Part| {
            let others = index.next().0.saturating_sub(part.first.0);
            let held = part.positions.iter().skip(usize::try_from(others).unwrap_or(usize::MAX));
            held.map(|position| u64::from(position.size())).sum::<u64>()
        };
        self.parts.iter().map(of_part).sum()
    }

    /// The oldest segment that the group needs.
    pub(super) const fn first_segment(&self) -> Option<u64> {
        self.first_segment
    }

    /// Returns the oldest segment that the group would need if its log began after `base`, and if the frame that
    /// records this were in segment `marked`.
    pub(super) fn first_needed(&self, base: LogIndex, marked: u64) -> u64 {
        let needed = self.parts.iter().find(|part| part.holds_beyond(base));
        let copies = self.damage.as_ref().and_then(|damage| damage.first_segment(base));
        needed.map(|part| part.segment.sequence).into_iter().chain(copies).fold(marked, u64::min)
    }
}
