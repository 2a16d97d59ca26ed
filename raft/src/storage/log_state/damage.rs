//! The damaged entries of a group, and where their repaired copies are.
//!
//! A damaged entry stays a part of the log, with its index and its term. Only its payload cannot be read. The damaged
//! place is never written again. Instead, a later frame contains a copy of the entry.

use std::{collections::BTreeMap, sync::Arc};

use super::{EntryLocation, LogState, Position};
use crate::{
    consensus::{EntryId, LogIndex},
    storage::segment::Segment,
};

/// Exists only in groups that had damage.
#[derive(Default)]
pub(super) struct GroupDamage {
    /// The entries that cannot be read, and for each whether it is [unconfirmed](LogState::mark_unconfirmed).
    entries: BTreeMap<LogIndex, bool>,
    /// The entries that must be read at another place than that of their frame.
    copies: BTreeMap<LogIndex, EntryCopy>,
    /// The last entry of a snapshot that cannot be read.
    snapshot: Option<EntryId>,
}

/// An intact copy of an entry.
pub(super) struct EntryCopy {
    segment: Arc<Segment>,
    position: Position,
    /// The oldest segment that a replay needs to find this copy.
    first_segment: u64,
}

impl GroupDamage {
    /// Forgets the entries from `first` on, because they have left the log.
    pub(super) fn truncate(&mut self, first: LogIndex) {
        self.entries.split_off(&first);
        self.copies.split_off(&first);
    }

    /// Forgets the entries up to `base`.
    pub(super) fn compact(&mut self, base: LogIndex) {
        self.entries = self.entries.split_off(&base.next());
        self.copies = self.copies.split_off(&base.next());
    }

    /// Returns the oldest segment that is needed for a copy of an entry after `base`.
    pub(super) fn first_segment(&self, base: LogIndex) -> Option<u64> {
        self.copies.range(base.next()..).map(|(_, copy)| copy.first_segment).min()
    }
}

impl LogState {
    /// Returns whether an entry or the current snapshot is damaged.
    pub(crate) fn is_damaged(&self) -> bool {
        self.is_snapshot_damaged() || self.damaged_entries().next().is_some()
    }

    pub(crate) fn is_snapshot_damaged(&self) -> bool {
        self.damage.as_ref().is_some_and(|damage| damage.snapshot == Some(self.mark.snapshot))
    }

    /// Records which snapshot is damaged.
    pub(crate) fn set_damaged_snapshot(&mut self, last: Option<EntryId>) {
        self.damage.get_or_insert_default().snapshot = last;
    }

    /// Returns the damaged entries in order, and for each whether it is unconfirmed.
    pub(crate) fn damaged_entries(&self) -> impl Iterator<Item = (LogIndex, bool)> {
        self.damage.iter().flat_map(|damage| &damage.entries).map(|(index, flag)| (*index, *flag))
    }

    /// Records whether the entry at `index` can be read at its [place](Self::place).
    pub(crate) fn set_readable(&mut self, index: LogIndex, is_readable: bool) {
        let entries = &mut self.damage.get_or_insert_default().entries;
        if is_readable {
            entries.remove(&index);
        } else {
            entries.entry(index).or_insert(false);
        }
    }

    /// Records that the damaged ones among these entries were part of the last write before a crash, and that nothing has
    /// confirmed this write. So the crash may have cut it off, in which case they were never acknowledged.
    pub(crate) fn mark_unconfirmed(&mut self, first: LogIndex, last: LogIndex) {
        let entries = self.damage.iter_mut().flat_map(|damage| damage.entries.range_mut(first..));
        entries
            .take_while(|(index, _)| **index <= last)
            .for_each(|(_, is_unconfirmed)| *is_unconfirmed = true);
    }

    /// Returns where the entry at `index` was found last, even if it could not be read there.
    pub(crate) fn place(&self, index: LogIndex) -> Option<(&Arc<Segment>, Position)> {
        let original = || self.original_positions(index).map(|(segment, positions)| (segment, positions[0]));
        let place = self.copy(index).map(|copy| (&copy.segment, copy.position)).or_else(original);
        place.filter(|(_, position)| index > self.base.index && *position != Position::DAMAGED)
    }

    /// Returns the positions of the entry at `index` and of those after it in the same segment, up to the next damaged
    /// one. Returns `None` if the entry is damaged itself.
    pub(crate) fn positions(&self, index: LogIndex) -> Option<(&Arc<Segment>, &[Position])> {
        let Some(damage) = &self.damage else { return self.original_positions(index) };
        if damage.entries.contains_key(&index) {
            return None;
        }
        if let Some(copy) = damage.copies.get(&index) {
            return Some((&copy.segment, std::slice::from_ref(&copy.position)));
        }
        let (segment, positions) = self.original_positions(index)?;
        let damaged = damage.entries.range(index..).next().map(|(next, _)| next);
        let copied = damage.copies.range(index..).next().map(|(next, _)| next);
        let count =
            damaged.into_iter().chain(copied).min().and_then(|next| usize::try_from(next.0 - index.0).ok());
        Some((segment, &positions[..count.unwrap_or(usize::MAX).min(positions.len())]))
    }

    /// Applies a frame with copies of damaged entries. Ignores those that are not in the log any more.
    pub(super) fn use_copies(&mut self, copies: &[EntryLocation], segment: &Arc<Segment>) {
        for &EntryLocation { id, position } in copies {
            if !self.contains(id) {
                continue;
            }
            if position == Position::DAMAGED {
                // The node may have acknowledged the entry since it was repaired.
                let damaged = self.damage.as_mut().and_then(|damage| damage.entries.get_mut(&id.index));
                damaged.into_iter().for_each(|is_unconfirmed| *is_unconfirmed = false);
            } else {
                let (segment, first_segment) = (Arc::clone(segment), segment.sequence);
                self.use_copy(id.index, EntryCopy { segment, position, first_segment });
            }
        }
    }

    pub(super) fn use_copy(&mut self, index: LogIndex, copy: EntryCopy) {
        let damage = self.damage.get_or_insert_default();
        damage.entries.remove(&index);
        damage.copies.insert(index, copy);
    }

    /// Returns the intact copies that the log has now of the damaged ones among `entries`. A frame that only moves a
    /// group to the end of the log must not lose entries if a crash cuts it off.
    pub(super) fn copies_of(&self, entries: &[EntryLocation]) -> Vec<(LogIndex, EntryCopy)> {
        let damaged =
            entries.iter().filter(|entry| entry.position == Position::DAMAGED && self.contains(entry.id));
        let copy = |entry: &EntryLocation| {
            let index = entry.id.index;
            let (segment, positions) = self.positions(index)?;
            // A replay ignores the repair of an entry that it has not seen, so the entry's first frame is needed too.
            let original = self.original_positions(index)?.0.sequence;
            let first_segment = self.copy(index).map_or(original, |copy| copy.first_segment.min(original));
            Some((index, EntryCopy { segment: Arc::clone(segment), position: positions[0], first_segment }))
        };
        damaged.filter_map(copy).collect()
    }

    fn copy(&self, index: LogIndex) -> Option<&EntryCopy> {
        self.damage.as_ref()?.copies.get(&index)
    }

    fn contains(&self, id: EntryId) -> bool {
        id.index > self.base.index && self.term(id.index).is_ok_and(|term| term == id.term)
    }
}
