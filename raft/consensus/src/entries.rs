//! Reference-counted runs of contiguous log entries.

use alloc::{boxed::Box, string::ToString, sync::Arc, vec::Vec};
use core::{fmt, ops::Deref};

use super::{
    entry::Entry,
    types::{EntryId, LogIndex},
};

/// A run of contiguous log entries: indexes are consecutive, and terms never decrease.
///
/// Clones and slices share the underlying entries, so the log, the writer, all followers and the state
/// machine use a single copy. Dereferences to a slice: `for entry in &*entries`.
#[derive(Clone, Default)]
#[cfg_attr(feature = "serde", derive(serde::Deserialize), serde(try_from = "Vec<Entry>"))]
pub struct Entries {
    // `None` when empty, to avoid an allocation.
    run: Option<Arc<Run>>,
    start: u32,
    end: u32,
}

enum Run {
    /// A single entry in a single allocation. This is the common case under light load.
    One(Entry),
    Many(Many),
}

struct Many {
    entries: Box<[Entry]>,
    /// The index of the first entry.
    first: LogIndex,
    /// The sum of the entries' sizes.
    bytes: usize,
    /// Whether any entry is a membership change.
    has_change: bool,
}

/// The entries have non-consecutive indexes or a decreasing term.
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "entry {after} cannot follow entry {before}: indexes must be consecutive and terms must not decrease"
)]
pub struct NotContiguous {
    before: EntryId,
    after: EntryId,
}

crate::debug_with_message!(NotContiguous);

impl Entries {
    /// No entries.
    pub const EMPTY: Self = Self { run: None, start: 0, end: 0 };

    /// The maximum number of entries in one run.
    const MAX_LEN: usize = u32::MAX as usize;

    /// Creates a run. The caller guarantees that `entries` have no gaps.
    pub(super) fn from_contiguous(mut entries: Vec<Entry>) -> Self {
        match entries.len() {
            1 => entries.pop().map_or(Self::EMPTY, Self::of_one),
            _ => Self::of_many(entries.into()),
        }
    }

    /// Creates a run of one entry.
    pub(super) fn of_one(entry: Entry) -> Self {
        Self { run: Some(Arc::new(Run::One(entry))), start: 0, end: 1 }
    }

    fn of_many(entries: Box<[Entry]>) -> Self {
        debug_assert!(first_gap(&entries).is_none(), "{:?}", first_gap(&entries));
        let Some(first) = entries.first().map(|entry| entry.id.index) else { return Self::EMPTY };
        let bytes = entries.iter().map(Entry::size).sum();
        let has_change = entries.iter().any(Entry::is_change);
        debug_assert!(entries.len() <= Self::MAX_LEN, "{} entries are too many for one run", entries.len());
        let end = u32::try_from(entries.len()).unwrap_or(u32::MAX);
        let run = Run::Many(Many { entries, first, bytes, has_change });
        Self { run: Some(Arc::new(run)), start: 0, end }
    }

    /// Returns the entries within `from..=to`.
    #[must_use]
    pub fn slice(&self, from: LogIndex, to: LogIndex) -> Self {
        let Some(run) = &self.run else { return Self::EMPTY };
        let offset = |index: LogIndex| {
            let distance = index.0.saturating_sub(run.first().0);
            u32::try_from(distance).unwrap_or(u32::MAX).clamp(self.start, self.end)
        };
        let start = offset(from);
        let end = offset(to.next());
        if start >= end {
            return Self::EMPTY;
        }
        let slice = Self { run: Some(Arc::clone(run)), start, end };
        debug_assert!(slice.first_index() >= Some(from), "{slice} starts before {from}");
        debug_assert!(slice.last_index() <= Some(to), "{slice} ends after {to}");
        slice
    }

    /// The index of the first entry. For runs of several entries, this does not access the entry itself.
    pub(super) fn first_index(&self) -> Option<LogIndex> {
        self.run.as_ref().map(|run| LogIndex(run.first().0 + u64::from(self.start)))
    }

    /// The index of the last entry. For runs of several entries, this does not access the entry itself.
    pub(super) fn last_index(&self) -> Option<LogIndex> {
        self.run.as_ref().map(|run| LogIndex(run.first().0 + u64::from(self.end - 1)))
    }

    /// The number of entries.
    #[must_use]
    pub fn len(&self) -> usize {
        // Avoids the pointer dereference that the slice's `len` would need.
        (self.end - self.start) as usize
    }

    /// Whether there are no entries.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.start == self.end
    }

    /// The longest prefix with a size of at most `max_bytes`, but at least one entry.
    #[must_use]
    pub fn prefix_of_bytes(mut self, max_bytes: usize) -> Self {
        // Usually the whole run fits, and its size is known.
        if self.run.as_ref().is_none_or(|run| run.bytes() <= max_bytes) {
            return self;
        }
        let mut bytes = 0_usize;
        let fitting = self.iter().take_while(|entry| {
            bytes = bytes.saturating_add(entry.size());
            bytes <= max_bytes
        });
        let count = u32::try_from(fitting.count().max(1)).unwrap_or(u32::MAX);
        self.end = self.start.saturating_add(count).min(self.end);
        debug_assert!(!self.is_empty(), "a prefix of at most {max_bytes} bytes has no entries");
        self
    }

    /// The sum of the entries' [sizes](Entry::size), in bytes.
    #[must_use]
    #[inline]
    pub fn bytes(&self) -> usize {
        match self.run.as_deref() {
            None => 0,
            Some(Run::One(entry)) => entry.size(),
            Some(Run::Many(many)) if self.len() == many.entries.len() => many.bytes,
            Some(Run::Many(_)) => self.bytes_one_by_one(),
        }
    }

    fn bytes_one_by_one(&self) -> usize {
        self.iter().map(Entry::size).sum()
    }

    /// Whether these entries may include a membership change. A slice can yield a false positive, because the
    /// flag covers the whole underlying run.
    pub(super) fn may_hold_change(&self) -> bool {
        self.run.as_deref().is_some_and(|run| match run {
            Run::One(entry) => entry.is_change(),
            Run::Many(many) => many.has_change,
        })
    }

    /// The ID of the first entry.
    #[must_use]
    pub fn first_id(&self) -> Option<EntryId> {
        self.first().map(|entry| entry.id)
    }

    /// The ID of the last entry.
    #[must_use]
    pub fn last_id(&self) -> Option<EntryId> {
        self.last().map(|entry| entry.id)
    }

    /// The entry at `index`, if it is in this run.
    #[must_use]
    pub fn at(&self, index: LogIndex) -> Option<&Entry> {
        let distance = index.0.checked_sub(self.first()?.id.index.0)?;
        let entry = self.get(usize::try_from(distance).ok()?)?;
        debug_assert!(entry.id.index == index, "found entry {} at index {index}", entry.id);
        Some(entry)
    }
}

impl Run {
    /// The index of the first entry.
    fn first(&self) -> LogIndex {
        match self {
            Self::One(entry) => entry.id.index,
            Self::Many(many) => many.first,
        }
    }

    fn bytes(&self) -> usize {
        match self {
            Self::One(entry) => entry.size(),
            Self::Many(many) => many.bytes,
        }
    }
}

impl TryFrom<Vec<Entry>> for Entries {
    type Error = NotContiguous;

    fn try_from(entries: Vec<Entry>) -> Result<Self, NotContiguous> {
        match first_gap(&entries) {
            None => Ok(Self::from_contiguous(entries)),
            Some(gap) => Err(gap),
        }
    }
}

fn first_gap(entries: &[Entry]) -> Option<NotContiguous> {
    let mut ids = entries.windows(2).map(|pair| (pair[0].id, pair[1].id));
    ids.find(|(before, after)| {
        before.index.0.checked_add(1) != Some(after.index.0) || after.term < before.term
    })
    .map(|(before, after)| NotContiguous { before, after })
}

impl Deref for Entries {
    type Target = [Entry];

    fn deref(&self) -> &[Entry] {
        match self.run.as_deref() {
            None => &[],
            Some(Run::One(entry)) => core::slice::from_ref(entry),
            Some(Run::Many(many)) => &many.entries[self.start as usize..self.end as usize],
        }
    }
}

impl<'a> IntoIterator for &'a Entries {
    type Item = &'a Entry;
    type IntoIter = core::slice::Iter<'a, Entry>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl PartialEq for Entries {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl Eq for Entries {}

impl fmt::Debug for Entries {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

impl fmt::Display for Entries {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ids: Vec<_> = self.iter().map(|entry| entry.id.to_string()).collect();
        write!(f, "[{}]", ids.join(" "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(ids: &[(u64, u64)]) -> Result<Entries, NotContiguous> {
        let entries: Vec<_> =
            ids.iter().map(|&(term, index)| Entry::command(EntryId::new(term, index), "x")).collect();
        Entries::try_from(entries)
    }

    /// A batch of entries exceeded the size limit of a message. The leader left out an entry in the
    /// middle instead of the end, and the follower received entries with a gap.
    /// <https://github.com/logcabin/logcabin/issues/160>
    #[test]
    fn entries_with_a_gap_are_rejected() {
        assert!(run(&[(1, 1), (1, 3)]).is_err());
        assert!(run(&[(2, 1), (1, 2)]).is_err());
        assert!(run(&[(1, u64::MAX), (1, 0)]).is_err());
        assert!(run(&[(1, 1), (1, 2), (3, 3)]).is_ok());
    }

    #[test]
    fn run_is_at_most_one_word_larger_than_an_entry() {
        // A single-entry run stores its entry inline, next to the `Arc` reference counts and the enum tag.
        assert!(size_of::<Run>() <= size_of::<Entry>() + size_of::<usize>());
    }

    #[test]
    fn slice_returns_the_entries_within_both_bounds() {
        let entries = run(&[(1, 5), (1, 6), (2, 7)]).unwrap();
        assert_eq!(entries.slice(LogIndex(6), LogIndex(99)).to_string(), "[6@1 7@2]");
        assert_eq!(entries.slice(LogIndex(1), LogIndex(5)).to_string(), "[5@1]");
        assert!(entries.slice(LogIndex(8), LogIndex(9)).is_empty());
        assert!(
            entries.slice(LogIndex(1), LogIndex(4)).is_empty(),
            "a range before the first entry must be empty"
        );
        assert_eq!(
            entries.slice(LogIndex(6), LogIndex(7)).slice(LogIndex(7), LogIndex(7)).to_string(),
            "[7@2]"
        );
    }

    #[test]
    fn run_reports_its_first_and_last_entry() {
        let entries = run(&[(1, 5), (1, 6), (2, 7), (2, 8)]).unwrap().slice(LogIndex(6), LogIndex(7));
        assert_eq!((entries.first_index(), entries.last_index()), (Some(LogIndex(6)), Some(LogIndex(7))));
        let furthest = run(&[(1, u64::MAX)]).unwrap();
        assert_eq!(furthest.last_index(), Some(LogIndex(u64::MAX)));
        assert_eq!((Entries::EMPTY.first_index(), Entries::EMPTY.last_index()), (None, None));
    }

    #[test]
    fn runs_are_compared_by_their_entries() {
        let entries = run(&[(1, 5), (1, 6)]).unwrap();
        assert_eq!(entries.slice(LogIndex(6), LogIndex(6)), run(&[(1, 6)]).unwrap());
        assert_ne!(entries, run(&[(1, 5), (2, 6)]).unwrap());
    }

    #[test]
    fn prefix_holds_at_least_one_entry() {
        let entries = run(&[(1, 5), (1, 6), (2, 7)]).unwrap();
        let one = Entry::OVERHEAD + 1;
        assert_eq!(entries.clone().prefix_of_bytes(0).len(), 1);
        assert_eq!(entries.clone().prefix_of_bytes(2 * one).len(), 2);
        assert_eq!(entries.clone().prefix_of_bytes(3 * one).len(), 3);
        assert_eq!(entries.prefix_of_bytes(2 * one).bytes(), 2 * one);
    }
}
