//! Ids and positions: nodes, terms, log indexes and entries.

use core::{fmt, ops::Add};

/// The id of a node. It is unique in the cluster, and is never used again after the node was removed.
///
/// 0 is not a valid id, because the wire format uses it for "none". [`Config`](super::Config) refuses it.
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

/// The id of an entry. Two entries with the same index and term are the same entry (§5.3, Log Matching).
///
/// Ids are ordered by term, then by index. This is what §5.4.1 calls "more up to date": a log that ends with
/// entry `a` is at least as up to date as one that ends with entry `b` if `a >= b`. An id is printed as
/// `index@term`.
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
/// Everything that can time out stores the tick in which it has begun. It times out when
/// `now >= began + limit`, so no counters have to be updated in the meantime.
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

    /// The last valid term. No cluster ever reaches it, so a message or a disk with a later term must be
    /// damaged.
    pub const LAST: Self = Self(u64::MAX - 1);

    /// The most by which a single message can raise the term of a node.
    ///
    /// A correct node never needs this much: it falls behind by one term for each election that it has
    /// missed. A faulty peer that sends a million messages a second with wrong terms would still need eight
    /// years to reach [`LAST`](Self::LAST).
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

    /// The last valid index. A message with a later one is refused, so that there always is a next index.
    pub const LAST: Self = Self(u64::MAX / 2);

    /// The position after this one.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }

    /// The position before this one. For 0, this is 0 again.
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

    /// The entry of `term` at `index`.
    #[must_use]
    pub const fn new(term: u64, index: u64) -> Self {
        Self { term: Term(term), index: LogIndex(index) }
    }

    /// The id of the entry of the same term that is `n` places after this one.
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

    /// A11: A voter compared the index of the last entry before its term, or compared both independently. A
    /// candidate with a longer log won although its last entry was from an older term.
    /// <https://github.com/databendlabs/openraft/commit/a48a3282>
    #[test]
    fn a11_a_newer_term_beats_a_longer_log() {
        assert!(EntryId::new(2, 5) > EntryId::new(1, 9));
        assert!(EntryId::new(2, 6) > EntryId::new(2, 5));
    }

    #[test]
    fn an_entry_id_prints_as_index_at_term() {
        assert_eq!(EntryId::new(2, 7).to_string(), "7@2");
    }
}
