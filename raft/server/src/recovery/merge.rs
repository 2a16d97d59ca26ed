//! Reassembles a group's log from the copies on all survivors. `docs/design.md` contains the proof.

use std::{cmp::Reverse, collections::BTreeMap};

use super::inspect::{GroupDataReport, UsableSnapshot};
use crate::{
    consensus::{Entry, EntryId, Membership},
    data_dir::{changed_membership, metadata_command},
    group::GroupId,
    log::internals::LogSummary,
    metadata::{ClusterMetadata, InitialMembers},
};

/// The replicas of one group, each with the index of its report.
pub(super) type Replicas<'a> = [(usize, &'a GroupDataReport)];

/// The readable prefix of the most up-to-date log: a snapshot and the contiguous entries after it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct MergedLog {
    pub(super) snapshot: UsableSnapshot,
    /// Index of the report that supplies the snapshot.
    pub(super) snapshot_from: usize,
    pub(super) entries: Vec<EntryRange>,
    pub(super) last: EntryId,
    /// The highest index that any survivor knows to be committed.
    pub(super) committed: u64,
    /// The last index of the most up-to-date log, including unreadable entries.
    pub(super) end: u64,
    /// The entries after the snapshot that change the membership or the metadata, including those after a
    /// hole.
    changes: BTreeMap<u64, Entry>,
}

/// Consecutive entries that are intact in one part of a survivor's log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct EntryRange {
    /// Index of the survivor's report.
    pub(super) from: usize,
    pub(super) part: usize,
    pub(super) first: u64,
    pub(super) last: EntryId,
}

/// A part of a survivor's log, or a snapshot. A snapshot is treated as a log that holds only its last entry's
/// ID.
struct Source<'a> {
    from: usize,
    replica: &'a GroupDataReport,
    /// Index into the replica's log parts.
    part: usize,
    snapshot: Option<&'a UsableSnapshot>,
    log: LogSummary,
    /// The index up to which this source provably matches the chosen log.
    proved: u64,
}

impl MergedLog {
    /// Merges the replicas' logs. Returns `None` if no survivor has a usable state to start from.
    pub(super) fn of(group: GroupId, replicas: &Replicas<'_>) -> Option<Self> {
        let mut sources = Source::all(replicas);
        let (chosen, committed, end) = choose(&mut sources)?;
        // Prefer the chosen server's data, so that few directories are read.
        sources.sort_by_key(|source| source.from != chosen);
        let beginnings = sources.iter().filter_map(|source| {
            let snapshot = source.snapshot.filter(|snapshot| snapshot.last.index.0 <= source.proved)?;
            let has_metadata =
                group != GroupId::METADATA || snapshot.is_initial || snapshot.metadata.is_some();
            let entries = entries_after(snapshot.last.index.0, &sources);
            let last = entries.last().map_or(snapshot.last, |range| range.last);
            has_metadata.then_some((source, snapshot, entries, last))
        });
        let (source, snapshot, entries, last) = beginnings.min_by_key(|(source, snapshot, _, last)| {
            let is_outdated = snapshot.last.index.0 < source.replica.current_snapshot();
            // Prefer an existing database to one that would have to be rebuilt from the log.
            (Reverse(last.index), is_outdated, !source.replica.has_state)
        })?;
        let changes = sources.iter().filter(|source| source.snapshot.is_none()).flat_map(Source::changes);
        let changes = changes.filter(|(index, _)| *index > snapshot.last.index.0).collect();
        Some(Self {
            snapshot: snapshot.clone(),
            snapshot_from: source.from,
            entries,
            last,
            committed,
            end,
            changes,
        })
    }

    /// Returns a log with only the initial state, discarding all data of `replicas`. `from` is the index of
    /// any readable report.
    pub(super) fn initial(from: usize, replicas: &Replicas<'_>, membership: Membership) -> Self {
        let end =
            replicas.iter().filter_map(|(_, held)| held.last()).map(|last| last.index.0).fold(1, u64::max);
        let committed = replicas.iter().map(|(_, held)| held.committed().0).max().unwrap_or_default();
        let snapshot = UsableSnapshot::initial(1, Some(membership));
        Self {
            last: snapshot.last,
            snapshot,
            snapshot_from: from,
            entries: Vec::new(),
            committed,
            end,
            changes: BTreeMap::new(),
        }
    }

    /// Returns the membership as of the last entry, or `None` if it is unknown due to corruption.
    pub(super) fn membership(&self) -> Option<Membership> {
        let mut membership = self.snapshot.membership.clone()?;
        for entry in self.changes_up_to(self.last.index.0) {
            membership = changed_membership(&membership, entry).unwrap_or(membership);
        }
        let has_voters = membership.voters.nodes().next().is_some();
        if has_voters { Some(membership) } else { None }
    }

    /// Returns the metadata after the entry at `index`. After a hole, some changes may be missing.
    pub(super) fn metadata(&self, initial: Option<&InitialMembers>, index: u64) -> ClusterMetadata {
        let first = self.snapshot.metadata.clone().or_else(|| initial.map(ClusterMetadata::new));
        let mut metadata = first.unwrap_or_default();
        for command in self.changes_up_to(index).filter_map(metadata_command) {
            metadata.apply(command);
        }
        metadata
    }

    fn changes_up_to(&self, index: u64) -> impl Iterator<Item = &Entry> {
        self.changes.range(..=index).map(|(_, entry)| entry)
    }
}

/// Chooses the most up-to-date log, and records how far each source matches it. Returns the index of its
/// report, the highest known commit index, and the last index.
fn choose(sources: &mut [Source<'_>]) -> Option<(usize, u64, u64)> {
    // On a tie, `max_by_key` returns the last element. Reverse the order to prefer the first.
    let all = (0..sources.len()).rev();
    let committed_id = |log: &LogSummary| (log.commit, known_term(log, log.commit));
    let most_committed = all.clone().max_by_key(|at| committed_id(&sources[*at].log))?;
    let (committed, term) = committed_id(&sources[most_committed].log);
    let may_have_committed = |log: &LogSummary| {
        log.last >= committed && known_term(log, committed).zip(term).is_none_or(|(own, term)| own == term)
    };
    let candidates = all.filter(|at| may_have_committed(&sources[*at].log));
    let longest = candidates.clone().map(|at| sources[at].log.last).max().unwrap_or(committed);
    // §5.4.1, as in an election. Corrupt entries count, because their indexes and terms are known.
    let last = |at: &usize| EntryId::new(sources[*at].log.last_term(), sources[*at].log.last);
    let chosen = candidates.max_by_key(last).unwrap_or(most_committed);
    let end = sources[chosen].log.last;
    prove(sources, chosen, end);
    if sources[most_committed].proved >= committed {
        return Some((sources[chosen].from, committed, end));
    }
    // Because of a gap, the chosen log cannot be shown to extend the committed entries, so keep only the
    // committed ones.
    prove(sources, most_committed, committed);
    Some((sources[most_committed].from, committed, longest))
}

/// Determines how far each source matches the `chosen` log up to `end`, directly or transitively through
/// other sources.
fn prove(sources: &mut [Source<'_>], chosen: usize, end: u64) {
    for source in sources.iter_mut() {
        source.proved = 0;
    }
    sources[chosen].proved = end;
    let mut rest: Vec<_> = sources.iter_mut().collect();
    while let Some(best) = (0..rest.len()).max_by_key(|at| rest[*at].proved) {
        let best = rest.swap_remove(best);
        for other in &mut rest {
            other.proved = other.proved.max(best.proved.min(common_prefix(&best.log, &other.log)));
        }
    }
}

/// Returns an index up to which two logs are equal.
fn common_prefix(one: &LogSummary, other: &LogSummary) -> u64 {
    // §5.3: up to its last entry of a given term, each log is a prefix of the log of that term's leader.
    let ends: BTreeMap<_, _> = term_ends(one).collect();
    let by_term = term_ends(other).filter_map(|(term, end)| Some(end.min(*ends.get(&term)?)));
    by_term.fold(one.commit.min(other.commit), u64::max)
}

/// Returns each known term of a log, with the index of its last entry.
fn term_ends(log: &LogSummary) -> impl Iterator<Item = (u64, u64)> {
    let ends = log.terms.iter().skip(1).map(|(next, _)| next.saturating_sub(1)).chain([log.last]);
    log.terms.iter().map(|(_, term)| *term).zip(ends).filter(|(term, _)| *term > 0)
}

/// Returns the term at `index`, if known. It may be unknown for the entry just before a log part.
pub(super) fn known_term(log: &LogSummary, index: u64) -> Option<u64> {
    log.term(index).filter(|term| *term > 0)
}

/// Returns the chosen log's entries after `index`, stopping at the first one that has no intact copy.
fn entries_after(mut index: u64, sources: &[Source<'_>]) -> Vec<EntryRange> {
    let mut ranges = Vec::new();
    while let Some(range) = sources.iter().find_map(|source| source.intact_from(index.checked_add(1)?)) {
        index = range.last.index.0;
        ranges.push(range);
    }
    ranges
}

impl<'a> Source<'a> {
    fn all(replicas: &Replicas<'a>) -> Vec<Self> {
        let mut sources = Vec::new();
        for &(from, replica) in replicas {
            for (part, log) in replica.parts.iter().cloned().enumerate() {
                sources.push(Self { from, replica, part, snapshot: None, log, proved: 0 });
            }
            for snapshot in replica.snapshots.iter().rev() {
                let index = snapshot.last.index.0;
                let term = snapshot.last.term.0;
                let commit = if snapshot.is_initial { 0 } else { index };
                let terms = vec![(index, term)];
                let log = LogSummary { commit, base: index, last: index, terms, ..LogSummary::default() };
                sources.push(Self { from, replica, part: 0, snapshot: Some(snapshot), log, proved: 0 });
            }
        }
        sources
    }

    /// Returns the run of entries starting at `first` that are intact in this source and belong to the chosen
    /// log.
    fn intact_from(&self, first: u64) -> Option<EntryRange> {
        let corrupt = self.log.corrupt.iter().find(|corrupt| corrupt.last >= first);
        let intact = corrupt.map_or(self.log.last, |corrupt| corrupt.first.saturating_sub(1));
        let last = intact.min(self.proved);
        if first <= self.log.base || last < first {
            return None;
        }
        let term = self.log.term(last)?;
        Some(EntryRange { from: self.from, part: self.part, first, last: EntryId::new(term, last) })
    }

    /// Returns the changes in this part that belong to the chosen log, with their indexes.
    fn changes(&self) -> impl Iterator<Item = (u64, Entry)> {
        let entries = self.replica.changes.iter().map(|entry| (entry.id.index.0, entry.clone()));
        entries.filter(|(index, entry)| *index <= self.proved && self.log.contains(*index, entry.id.term.0))
    }
}
