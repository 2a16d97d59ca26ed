//! Newtypes for node IDs, terms, log indexes and entry IDs.

use core::{fmt, ops::Add};

/// A node ID. Unique within the cluster, and never reused after the node is removed.
///
/// 0 is not a valid ID, because the wire format uses it for "none". [`Config`](super::Config) rejects it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(transparent))]
pub struct NodeId(pub u64);

/// A term, the logical clock of Raft (§5.1). Each term has at most one leader.
///
/// `Term(0)` is the time before the first election. It has no leader, and no entries.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(transparent))]
pub struct Term(pub u64);

/// A position in the log. The first entry is at index 1, and 0 is the position before it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(transparent))]
pub struct LogIndex(pub u64);

/// An entry ID. Two entries with the same index and term are identical (§5.3, Log Matching).
///
/// IDs are ordered by term, then by index, which matches "more up to date" in §5.4.1: a log ending in `a` is
/// at least as up to date as one ending in `b` if `a >= b`. An ID is displayed as `index@term`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct EntryId {
    /// The term of the leader that created the entry. It must be the first field, because it is compared
    /// first.
    pub term: Term,
    /// The position of the entry in the log.
    pub index: LogIndex,
}

/// A point in time on a node's own clock: the number of ticks since the node was created.
///
/// Every timer records its start tick, and expires when `now >= start + limit`, so no counters need updating
/// on each tick.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) struct Tick(pub(crate) u64);

impl Add<u32> for Tick {
    type Output = Self;

    fn add(self, ticks: u32) -> Self {
        Self(self.0.saturating_add(ticks.into()))
    }
}

impl Term {
    /// The term before the first election.
    pub const ZERO: Self = Self(0);

    /// The maximum valid term. No cluster ever reaches it, so a higher term in a message or on disk indicates
    /// corruption.
    pub const MAX: Self = Self(u64::MAX - 1);

    /// The maximum amount by which one message can raise a node's term.
    ///
    /// A correct node never needs such a large step, since it falls behind by only one term per missed
    /// election. A faulty peer sending a million bogus terms per second would still need eight years to reach
    /// [`MAX`](Self::MAX).
    pub const STEP_MAX: u64 = 1 << 16;

    /// The term after this one.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

impl LogIndex {
    /// The position before the first entry.
    pub const ZERO: Self = Self(0);

    /// The maximum valid index. Messages with a higher index are rejected, so that incrementing an index
    /// cannot overflow.
    pub const MAX: Self = Self(u64::MAX / 2);

    /// The position after this one.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }

    /// The previous index, saturating at 0.
    #[must_use]
    pub const fn previous(self) -> Self {
        Self(self.0.saturating_sub(1))
    }

    /// Returns `None` for index 0, at which there is no entry.
    pub(crate) const fn non_zero(self) -> Option<Self> {
        if self.0 == 0 { None } else { Some(self) }
    }
}

impl EntryId {
    /// The position before the first entry, in the term before the first election.
    pub const ZERO: Self = Self { term: Term::ZERO, index: LogIndex::ZERO };

    /// Creates the ID of the entry at `index` in `term`.
    #[must_use]
    pub const fn new(term: u64, index: u64) -> Self {
        Self { term: Term(term), index: LogIndex(index) }
    }

    /// The ID `n` entries later in the same term.
    #[must_use]
    pub const fn nth(self, n: usize) -> Self {
        Self { term: self.term, index: LogIndex(self.index.0.saturating_add(n as u64)) }
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "n{}", self.0)
    }
}

impl fmt::Display for Term {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Display for LogIndex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Display for EntryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.index, self.term)
    }
}

#[cfg(test)]
mod tests {
    use super::EntryId;

    /// A voter compared the index of the last entry before its term, or compared both independently. A
    /// candidate with a longer log won although its last entry was from an older term.
    /// <https://github.com/databendlabs/openraft/commit/a48a3282>
    #[test]
    fn newer_term_beats_longer_log() {
        assert!(EntryId::new(2, 5) > EntryId::new(1, 9));
        assert!(EntryId::new(2, 6) > EntryId::new(2, 5));
    }

    #[test]
    fn entry_id_prints_as_index_at_term() {
        assert_eq!(EntryId::new(2, 7).to_string(), "7@2");
    }
}
