//! A summary of which entries a group's log contains and which are corrupt.

use serde::{Deserialize, Serialize};

use super::{format::entry::Defect, log_state::LogState};

/// A replica's log metadata, without payloads. Servers exchange these summaries.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct LogSummary {
    /// The replica's ID, or `None` if the log has no replica of this group.
    pub replica: Option<u64>,
    /// The persisted commit index.
    pub commit: u64,
    /// Whether the replica has lost entries that it may have acknowledged.
    pub has_lost_entries: bool,
    /// The index of the entry before the first one in the log.
    pub base: u64,
    /// The index of the last entry.
    pub last: u64,
    /// The `(index, term)` of the base and of the first entry in each later term.
    pub terms: Vec<(u64, u64)>,
    /// The index of the last entry in the current snapshot, or 0.
    pub snapshot: u64,
    /// Whether the current snapshot is unreadable.
    #[serde(rename = "is_snapshot_damaged")]
    pub is_snapshot_corrupt: bool,
    /// The corrupt entry ranges, in ascending order.
    #[serde(rename = "damaged")]
    pub corrupt: Vec<CorruptEntries>,
}

/// Consecutive entries that cannot be read.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CorruptEntries {
    /// The index of the first entry.
    pub first: u64,
    /// The index of the last entry.
    pub last: u64,
    /// Whether the entries are from the last write before a crash, with no evidence that the write completed.
    /// If the write did not complete, this server never acknowledged the entries.
    pub is_unconfirmed: bool,
}

/// Formats the index range `first..=last` for a message.
pub fn describe_entries(first: u64, last: u64) -> String {
    if first == last { format!("entry {first}") } else { format!("entries {first} to {last}") }
}

impl LogSummary {
    pub(super) fn of(state: &LogState) -> Self {
        let base = state.base();
        let terms = std::iter::once(base).chain(state.terms().filter(|first| first.term > base.term));
        let mut corrupt: Vec<CorruptEntries> = Vec::new();
        for (index, defect) in &state.corrupt {
            let is_unconfirmed = *defect == Defect::Unconfirmed;
            match corrupt.last_mut() {
                Some(run) if run.last + 1 == index.0 && run.is_unconfirmed == is_unconfirmed => {
                    run.last = index.0;
                }
                _ => corrupt.push(CorruptEntries { first: index.0, last: index.0, is_unconfirmed }),
            }
        }
        Self {
            replica: state.start.replica.map(|replica| replica.0),
            commit: state.hard_state.commit.0,
            has_lost_entries: state.hard_state.has_lost_entries,
            base: base.index.0,
            last: state.last_id().index.0,
            terms: terms.map(|id| (id.index.0, id.term.0)).collect(),
            snapshot: state.start.snapshot.index.0,
            is_snapshot_corrupt: state.is_snapshot_corrupt(),
            corrupt,
        }
    }

    /// Returns the term of the entry at `index`, if it is in the log or is the log's base.
    pub fn term(&self, index: u64) -> Option<u64> {
        let runs = self.terms.partition_point(|(first, _)| *first <= index);
        if index > self.last {
            return None;
        }
        self.terms.get(runs.checked_sub(1)?).map(|(_, term)| *term)
    }

    /// Returns the term of the last entry.
    pub fn last_term(&self) -> u64 {
        self.term(self.last).unwrap_or_default()
    }

    /// Returns whether the log has an entry with this index and term, even a corrupt one.
    pub fn contains(&self, index: u64, term: u64) -> bool {
        index > self.base && self.term(index) == Some(term)
    }

    /// Returns whether the log has an intact entry with this index and term.
    pub fn has_intact(&self, index: u64, term: u64) -> bool {
        let runs = self.corrupt.partition_point(|run| run.last < index);
        self.contains(index, term) && self.corrupt.get(runs).is_none_or(|run| run.first > index)
    }
}
