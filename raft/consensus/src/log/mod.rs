//! The Raft log: stored and unwritten entries, and the durable, commit and applied indexes.
//!
//! ```text
//!   storage only         in memory (also in storage)        in memory only
//!  ├────────────────────┼──────────────────────────────────┼──────────────┤
//!  first                base+1      applied ≤ committed     durable        last
//! ```
//!
//! `applied ≤ applying ≤ min(committed, durable)`, and `committed ≤ last`. A leader may commit entries that
//! are not locally durable if a quorum of other nodes has persisted them. Recent entries stay in memory as
//! shared [runs](in_memory), so they are written, sent and applied without copying. [`unstable`] tracks
//! in-flight writes, and [`applying`] tracks entries that are not yet applied. `Log::check` lists the
//! invariants for these indexes. If the state machine is far behind, its next entries are in storage only.

mod applying;
mod changes;
pub(crate) mod in_memory;
mod unstable;

use alloc::{boxed::Box, collections::VecDeque, vec::Vec};

use unstable::Unstable;

use super::{
    config::Config,
    entries::Entries,
    entry::{Entry, EntryKind, Proposal},
    error::NewError,
    storage::{HardState, RaftState, Snapshot, Storage, StorageError},
    types::{EntryId, LogIndex, Term, Tick},
};
use in_memory::InMemoryLog;

/// The maximum size of one storage read, so that a large apply backlog is never loaded into memory all at
/// once.
const CHUNK_BYTES: usize = 1 << 20;

// As in `Raft`, the layout is fixed so that the fields touched by every commit come first.
#[repr(C)]
pub(super) struct Log {
    memory: InMemoryLog,
    writes: Unstable,
    /// The indexes of membership changes, in order. Changes covered by the snapshot may be missing.
    changes: Vec<LogIndex>,
    committed: LogIndex,
    /// The last entry dispatched to the state machine, either directly or as part of a snapshot.
    applying: LogIndex,
    applied: LogIndex,
    /// The index of the last dispatched command or snapshot. Later entries need no state machine work.
    last_work: LogIndex,
    /// The last index and size of each dispatched but unapplied batch, oldest first.
    batches: VecDeque<(LogIndex, usize)>,
    /// The total size of `batches`.
    applying_bytes: usize,
    max_applying_bytes: usize,
    max_bytes_in_memory: usize,
    /// A snapshot from the leader that the next `Ready` will contain.
    snapshot: Option<Box<Snapshot>>,
    /// The last entry of a snapshot from the leader, while that snapshot is being written. Meanwhile storage
    /// still has the old log.
    installing: Option<EntryId>,
    /// A snapshot that a `Ready` will hand to the state machine, as soon as it is durable.
    restore: Option<Box<Snapshot>>,
    /// The last index of the snapshot being restored. Previously dispatched entries may still be applied in
    /// the meantime, but entries after the snapshot must wait.
    restoring: Option<LogIndex>,
    /// The last index of the most recently dispatched snapshot.
    last_restore: LogIndex,
    /// Whether the next entry to apply could not be read in this tick.
    awaits_retry: bool,
    /// The last entry that may be dispatched. The driver lowers this to hold back later ones.
    apply_limit: LogIndex,
    storage: Box<dyn Storage>,
}

impl Log {
    /// Loads the log from `storage`. `initial` is its [`Storage::initial_state`].
    pub(super) fn new(
        storage: Box<dyn Storage>,
        config: &Config,
        initial: &RaftState,
    ) -> Result<Self, NewError> {
        let first = storage.first_index()?;
        let last = storage.last_index()?;
        let commit = initial.hard_state.commit;
        let snapshot = initial.snapshot_index;
        let applied = config.applied;
        if first.previous() > last {
            return Err(NewError::WrongLastIndex { last, reached: first.previous() });
        }
        if commit > last && storage.term(commit).is_ok() {
            return Err(NewError::WrongLastIndex { last, reached: commit });
        }
        if commit > last {
            return Err(NewError::CommitBeyondLog { commit, last });
        }
        if snapshot < first.previous() || snapshot > last {
            return Err(NewError::SnapshotOutsideLog { snapshot, first, last });
        }
        if applied > last {
            return Err(NewError::AppliedBeyondLog { applied, last });
        }
        let mut restore = None;
        if applied < snapshot {
            let stored = storage.snapshot()?.filter(|stored| stored.last.index == snapshot);
            restore = Some(Box::new(stored.ok_or(NewError::SnapshotMissing { applied, snapshot })?));
        }
        let last = EntryId { term: storage.term(last)?, index: last };
        let changes = changes::find_stored(&*storage, snapshot, last.index)?;
        Ok(Self {
            storage,
            memory: InMemoryLog::after(last),
            writes: Unstable::after(last.index),
            snapshot: None,
            installing: None,
            restoring: restore.is_some().then_some(snapshot),
            restore,
            awaits_retry: false,
            apply_limit: LogIndex(u64::MAX),
            last_restore: LogIndex::ZERO,
            changes,
            // A snapshot contains only committed entries, and so does the state machine. The commit index on
            // disk may be lower, since it need not be durable before an entry is applied.
            committed: commit.max(snapshot).max(applied),
            applying: applied,
            applied,
            last_work: applied,
            batches: VecDeque::new(),
            applying_bytes: 0,
            max_applying_bytes: config.max_applying_bytes,
            max_bytes_in_memory: config.max_log_bytes_in_memory,
        })
    }

    pub(super) fn last_id(&self) -> EntryId {
        self.memory.last_id()
    }

    pub(super) fn last_index(&self) -> LogIndex {
        self.memory.last_id().index
    }

    pub(super) fn committed(&self) -> LogIndex {
        self.committed
    }

    pub(super) fn applied(&self) -> LogIndex {
        self.applied
    }

    /// The last entry dispatched to the state machine.
    pub(super) fn applying(&self) -> LogIndex {
        self.applying
    }

    /// The last index that is durable on this node.
    pub(super) fn durable(&self) -> LogIndex {
        self.writes.durable()
    }

    /// Whether a snapshot from the leader is being written, which will replace this log.
    pub(super) fn is_installing(&self) -> bool {
        self.installing.is_some()
    }

    /// The first index from which entries can be read.
    pub(super) fn first_index(&self) -> Result<LogIndex, StorageError> {
        match self.installing {
            Some(last) => Ok(last.index.next()),
            None => self.storage.first_index(),
        }
    }

    /// The term of the entry at `index`. `None` if it was compacted, or is after the end of the log.
    pub(super) fn term(&self, index: LogIndex) -> Result<Option<Term>, StorageError> {
        if let Some(term) = self.memory.term(index) {
            return Ok(Some(term));
        }
        if index > self.last_index() || self.is_installing() {
            return Ok(None);
        }
        match self.storage.term(index) {
            Ok(term) => Ok(Some(term)),
            Err(StorageError::Compacted(_)) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Whether this log has the entry `id`.
    pub(super) fn contains(&self, id: EntryId) -> Result<bool, StorageError> {
        Ok(id == self.last_id() || self.term(id.index)? == Some(id.term))
    }

    /// Returns the last entry at or before `index` whose term is at most `term`. Another log that has `term`
    /// at `index` cannot match this log beyond the returned entry. Compacted entries are not searched.
    pub(super) fn last_at_most(&self, index: LogIndex, term: Term) -> Result<EntryId, StorageError> {
        let index = index.min(self.last_index());
        // Usually the term at `index` is old enough, and no search is needed.
        let guess = self.term(index)?;
        if guess.is_none_or(|found| found <= term) {
            return Ok(EntryId { term: guess.unwrap_or_default(), index });
        }
        // Binary search, since terms never decrease. Invariant: the term at `high` is too new, and the term
        // at `low` is old enough or unknown.
        let mut high = index;
        let mut low = self.first_index()?.previous().previous().min(high.previous());
        while low.next() < high {
            let middle = LogIndex(low.0 + (high.0 - low.0) / 2);
            if self.term(middle)?.is_some_and(|found| found > term) {
                high = middle;
            } else {
                low = middle;
            }
        }
        let found = self.term(low)?.filter(|found| *found <= term);
        Ok(EntryId { term: found.unwrap_or_default(), index: low })
    }

    /// Appends a proposal as an entry of `term`.
    // Inlining saves 2% of the per-entry instructions in large batches.
    #[inline(always)]
    pub(super) fn propose(&mut self, term: Term, proposal: Proposal) -> EntryId {
        let last = self.last_id();
        debug_assert!(term == last.term, "term {term} has no initial no-op: the last entry is {last}");
        let id = EntryId { term, index: last.index.next() };
        let is_change = proposal.kind == EntryKind::ConfChange;
        self.memory.push(proposal.into_entry(id));
        if is_change {
            self.record_change(id.index);
        }
        id
    }

    /// Appends the leader's initial no-op entry for `term`.
    pub(super) fn open_term(&mut self, term: Term) -> EntryId {
        let last = self.last_id();
        // Only the leader of a term creates entries in it, and this node has just become the leader.
        debug_assert!(last.term < term, "last entry {last} is not older than new term {term}");
        let id = EntryId { term, index: last.index.next() };
        self.memory.push(Entry::noop(id));
        id
    }

    /// Compares `entries`, which follow `previous`, with this log. Returns the last matching entry.
    pub(super) fn last_common(&self, previous: EntryId, entries: &Entries) -> Result<EntryId, StorageError> {
        let mut common = previous;
        debug_assert!(previous.index <= self.last_index(), "the log ends before {previous}");
        if previous == self.last_id() {
            return Ok(common);
        }
        for entry in entries {
            if !self.contains(entry.id)? {
                break;
            }
            common = entry.id;
        }
        Ok(common)
    }

    /// Replaces everything after `previous` with `entries`. The log must contain `previous`, and nothing
    /// after it may be committed.
    pub(super) fn replace_tail(&mut self, previous: EntryId, entries: Entries) {
        let committed = self.committed;
        assert!(
            previous.index >= committed,
            "cannot truncate after {previous}: the commit index is {committed}"
        );
        debug_assert!(previous.index <= self.last_index(), "the log ends before {previous}");
        let first = entries.first_id().unwrap_or_default();
        debug_assert!(first.index == previous.index.next(), "there is a gap between {previous} and {first}");
        debug_assert!(first.term >= previous.term, "term regressed from {previous} to {first}");
        if previous != self.last_id() {
            self.writes.truncate(previous.index.next());
            self.changes.retain(|change| *change <= previous.index);
        }
        if entries.may_hold_change() {
            for change in entries.iter().filter(|entry| entry.is_change()) {
                self.record_change(change.id.index);
            }
        }
        self.memory.replace_tail(previous, entries);
    }

    /// Advances the commit index to `index`. It never decreases (Figure 2: "increases monotonically").
    pub(super) fn commit_to(&mut self, index: LogIndex) {
        let last = self.last_index();
        assert!(index <= last, "the commit index {index} is beyond the last entry {last}");
        self.committed = self.committed.max(index);
    }

    /// Replaces the log with `snapshot`, which must be ahead of the commit index.
    pub(super) fn install(&mut self, snapshot: Box<Snapshot>) {
        let last = snapshot.last;
        let committed = self.committed;
        assert!(last.index > committed, "snapshot at {last} is not beyond the commit index {committed}");
        self.memory = InMemoryLog::after(last);
        self.writes.install(last.index);
        self.changes.retain(|change| *change <= last.index);
        self.committed = last.index;
        self.installing = Some(last);
        self.restoring = Some(last.index);
        self.restore = Some(snapshot.clone());
        self.snapshot = Some(snapshot);
    }

    /// Returns entries starting at `first` as a single run: at most `max_bytes`, but at least one entry.
    ///
    /// Fails with [`StorageError::Compacted`] if the entries are no longer in the log.
    pub(super) fn entries(&mut self, first: LogIndex, max_bytes: usize) -> Result<Entries, StorageError> {
        debug_assert!(first <= self.last_index(), "index {first} is beyond last index {}", self.last_index());
        self.memory.close();
        if self.memory.holds(first) {
            let entries = self.memory.gather(first, max_bytes);
            debug_assert!(entries.first_index() == Some(first), "{entries} does not start at index {first}");
            return Ok(entries);
        }
        if self.is_installing() {
            return Err(StorageError::Compacted(first));
        }
        stored_entries(&*self.storage, first, self.memory.base().index, max_bytes)
    }

    pub(super) fn snapshot_for_follower(&self) -> Result<Option<Snapshot>, StorageError> {
        self.storage.snapshot()
    }

    /// Reads the hard state, membership and snapshot index from storage.
    pub(super) fn stored_state(&self) -> Result<RaftState, StorageError> {
        self.storage.initial_state()
    }

    /// The size of the entries in `first..=last` that are in memory.
    pub(super) fn bytes_in_memory(&mut self, first: LogIndex, last: LogIndex) -> usize {
        self.memory.close();
        self.memory.between(first, last).map(|run| run.bytes()).sum()
    }

    pub(super) fn has_unwritten(&self) -> bool {
        self.snapshot.is_some() || self.writes.dispatched() < self.last_index()
    }

    /// Starts the next `Ready`'s write, appending all unwritten entries to `entries`. Returns the write
    /// number and the snapshot to write, if any.
    pub(super) fn take_unwritten(&mut self, entries: &mut Vec<Entries>) -> (u64, Option<Box<Snapshot>>) {
        let first = self.writes.dispatched().next();
        let has_entries = first <= self.last_index();
        if has_entries {
            self.memory.close();
            self.memory.add_since(first, entries);
            // If the write left out an entry, the log on disk would have a gap.
            let written = entries.first().and_then(Entries::first_index);
            debug_assert!(
                written == Some(first),
                "write starts at {written:?}, but the first unwritten index is {first}"
            );
        }
        let snapshot = self.snapshot.take();
        let number = if has_entries || snapshot.is_some() {
            self.writes.begin(self.last_index())
        } else {
            self.writes.begin_without_entries()
        };
        debug_assert!(
            !self.has_unwritten(),
            "write {number} does not contain the last entry {}",
            self.last_id()
        );
        (number, snapshot)
    }

    pub(super) fn has_writes_in_progress(&self) -> bool {
        self.writes.are_in_progress()
    }

    /// Called once per tick. Returns the tick since which the oldest in-flight write has been the oldest, or
    /// `None` if no write is in flight.
    pub(super) fn tick_writes(&mut self, now: Tick) -> Option<Tick> {
        self.writes.tick(now)
    }

    /// The number of the next `Ready`'s write.
    pub(super) fn next_write(&self) -> u64 {
        self.writes.next_number()
    }

    /// Whether a pending write up to `number` is definitely missing from storage. Storage may already contain
    /// later writes too. Entries that have since been overwritten are not checked.
    #[inline]
    pub(super) fn storage_lacks_entries(&self, number: u64) -> bool {
        let mut ends = self.writes.ends_up_to(number);
        if !self.writes.are_replacing() {
            // Storage rejects gaps, so checking its last index is enough.
            return ends
                .last()
                .is_some_and(|last| self.storage.last_index().is_ok_and(|stored| stored < last));
        }
        // Storage may still hold the overwritten entries, so compare the first and last entry of each write.
        let lacks = |index| match self.storage.term(index) {
            Ok(term) => self.memory.term(index).is_some_and(|expected| expected != term),
            Err(error) => matches!(error, StorageError::Unavailable(_)),
        };
        let mut before = self.durable();
        ends.any(|last| {
            let first = core::mem::replace(&mut before, last).next();
            first <= last && (lacks(first) || lacks(last))
        })
    }

    /// Whether storage is definitely missing the term and vote in `written`. A newer term or vote counts as
    /// present.
    pub(super) fn storage_lacks_vote(&self, written: HardState) -> bool {
        self.storage.initial_state().is_ok_and(|RaftState { hard_state: stored, .. }| {
            let has_other_vote = written.vote.is_some() && stored.vote != written.vote;
            stored.term < written.term || stored.term == written.term && has_other_vote
        })
    }

    /// Marks all writes up to `number` as durable. Returns whether the durable index advanced.
    pub(super) fn on_persisted(&mut self, number: u64) -> bool {
        let has_advanced = self.writes.finish(number);
        if self.installing.is_some_and(|last| self.durable() >= last.index) {
            self.installing = None;
        }
        has_advanced
    }

    /// Checks the ordering of the log indexes: see the diagram in the module docs.
    pub(super) fn check(&self) {
        let last = self.last_index();
        let base = self.memory.base();
        let durable = self.durable();
        let committed = self.committed;
        let applying = self.applying;
        let applied = self.applied;
        // Only committed entries are applied (Figure 2).
        assert!(applied <= applying, "applied index {applied} is beyond applying index {applying}");
        assert!(applying <= committed, "applying index {applying} is beyond commit index {committed}");
        assert!(committed <= last, "the commit index {committed} is beyond the last entry {last}");
        assert!(
            self.latest_change() <= last,
            "the latest change {} is beyond the last entry {last}",
            self.latest_change()
        );
        assert!(
            self.writes.dispatched() <= last,
            "entry {} is being written, but the log ends at {last}",
            self.writes.dispatched()
        );
        match self.installing {
            Some(snapshot) => {
                assert!(base == snapshot, "log base {base} does not match the snapshot at {snapshot}");
                assert!(
                    durable < snapshot.index,
                    "snapshot at {snapshot} is durable, but still marked as installing"
                );
            }
            None => {
                // Entries that are neither in memory nor in storage would be lost.
                assert!(
                    base.index <= durable,
                    "in-memory entries start after {base}, but the durable index is only {durable}"
                );
                assert!(applying <= durable, "applying index {applying} is beyond durable index {durable}");
                assert!(self.snapshot.is_none(), "unwritten snapshot is not marked as installing");
            }
        }
        if let Some(snapshot) = self.restoring {
            assert!(
                applied < snapshot,
                "snapshot at {snapshot} is still being restored, but the applied index is {applied}"
            );
            let is_dispatched = self.restore.is_none();
            assert!(
                if is_dispatched { applying == snapshot } else { applying < snapshot },
                "applying index {applying} is inconsistent with the snapshot at {snapshot} (dispatched: \
                 {is_dispatched})"
            );
        }
        self.memory.check();
        self.writes.check();
        self.check_batches();
    }
}

/// Reads entries from storage: at most `max_bytes`, but at least one entry.
fn stored_entries(
    storage: &dyn Storage,
    first: LogIndex,
    last: LogIndex,
    max_bytes: usize,
) -> Result<Entries, StorageError> {
    debug_assert!(first <= last, "empty entry range {first}..={last}");
    let entries = storage.entries(first, last, max_bytes)?;
    // Storage may be a third-party implementation, so verify that it returned the requested range.
    match entries.first_id() {
        Some(id) if id.index == first => Ok(entries.slice(first, last).prefix_of_bytes(max_bytes)),
        _ => Err(StorageError::Unavailable(first)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{MemStorage, NodeId};

    #[test]
    #[should_panic(expected = "is beyond the last entry")]
    fn check_detects_commit_index_beyond_log() {
        let storage = MemStorage::with_voters([NodeId(1)]);
        let initial = storage.initial_state().unwrap();
        let mut log = Log::new(Box::new(storage), &Config::new(NodeId(1)), &initial).unwrap();
        log.committed = log.last_index().next();
        log.check();
    }
}
