//! Tracks clients waiting for the outcome of their commands.

use std::{
    cmp::Ordering,
    collections::{BTreeMap, VecDeque},
};

use crate::{
    consensus::{Entry, EntryId, Forward, ForwardId, ForwardOutcome, Leadership, NodeId},
    request::{
        batch::Waiter,
        outcome::{Outcome, RejectionReason, UnknownReason},
    },
};

/// The clients waiting for log entries to commit, or for proposals forwarded to the leader.
///
/// Clients are matched to entries by entry ID, not by order, because another leader may overwrite some of the
/// entries. With a simple queue, each client would then get the response to another client's command.
#[derive(Default)]
pub(crate) struct PendingProposals {
    /// Sorted by the index of each client's first entry.
    in_log: VecDeque<PendingProposal>,
    /// The total number of entries in `in_log`.
    entries_awaited: usize,
    forwarded: BTreeMap<ForwardId, Waiter>,
    /// The last entry known to be committed, either directly or as part of a snapshot.
    committed: EntryId,
    /// The tick in which `committed` was last updated.
    pub(super) committed_at: u64,
}

/// A client waiting for one entry, or for several consecutive entries from the same leader.
struct PendingProposal {
    /// The first awaited entry. The rest follow consecutively in the same term.
    first: EntryId,
    /// Represents one request per awaited entry.
    client: Waiter,
    /// The tick at which the client started waiting.
    since: u64,
    /// The tick at which this node noticed that the leader that appended the entries had stepped down.
    lost_at: Option<u64>,
}

impl PendingProposal {
    /// Returns whether the client's entries may still come after `committed` in the log. If not, each of them
    /// is either in the log up to `committed`, or will never be committed.
    ///
    /// The result follows from Raft's safety properties:
    ///
    /// - No node ever commits a different entry at `committed.index` (§5.4.3, State Machine Safety).
    /// - Every future leader has all entries up to `committed` (§5.4, Leader Completeness).
    /// - Terms never decrease along a log, so no entry of an older term can follow.
    /// - A command is never proposed twice, so it cannot appear at another index.
    fn is_open(&self, committed: EntryId) -> bool {
        self.client.count() > 0 && self.first.index > committed.index && self.first.term >= committed.term
    }

    /// Returns how many of the client's entries may be in the log up to `committed`, given only that entry's
    /// ID.
    ///
    /// The counted entries always form a prefix, because a log that contains an entry also contains its
    /// predecessors (§5.3, Log Matching).
    fn count_skipped_by(&self, committed: EntryId) -> usize {
        let end = match self.first.term.cmp(&committed.term) {
            Ordering::Less => committed.index,
            Ordering::Equal => committed.index.next(),
            Ordering::Greater => return 0,
        };
        usize::try_from(end.0.saturating_sub(self.first.index.0)).unwrap_or(usize::MAX)
    }

    /// Returns the prefix of the client's entries that `run` contains.
    fn find_in<'a>(&self, run: &'a [Entry]) -> &'a [Entry] {
        let begin = run.first().map_or(0, |entry| self.first.index.0.saturating_sub(entry.id.index.0));
        let rest = usize::try_from(begin).ok().and_then(|begin| run.get(begin..)).unwrap_or_default();
        let awaited = (0..self.client.count()).map(|n| self.first.nth(n));
        let own = rest.iter().zip(awaited).take_while(|(entry, awaited)| entry.id == *awaited);
        &rest[..own.count()]
    }

    /// Splits off a waiter for the first `count` entries.
    fn split_front(&mut self, count: usize) -> Waiter {
        self.first = self.first.nth(count);
        self.client.split_front(count)
    }

    /// Handles the log skipping ahead to `committed`, for example because of a snapshot. Resolves the entries
    /// that are now decided, and returns the undecided remainder, if any.
    fn settle(mut self, committed: EntryId, leader: Option<NodeId>) -> Option<Self> {
        if !self.is_open(committed) {
            let passed = self.count_skipped_by(committed);
            self.split_front(passed).fail(Outcome::Unknown(UnknownReason::CoveredBySnapshot));
        }
        if self.is_open(committed) {
            return Some(self);
        }
        self.client.fail(Outcome::rejected(RejectionReason::Overwritten, leader));
        None
    }
}

impl PendingProposals {
    pub(crate) fn new(committed: EntryId) -> Self {
        Self { committed, ..Self::default() }
    }

    /// Returns the number of entries and forwarded proposals for which clients wait.
    pub(crate) fn len(&self) -> usize {
        self.entries_awaited + self.forwarded.len()
    }

    /// Registers `client` as waiting for consecutive log entries starting at `first`, one per request.
    pub(crate) fn wait_for_entries(&mut self, first: EntryId, client: Waiter, now: u64) {
        let waiter = PendingProposal { first, client, since: now, lost_at: None };
        let Some(waiter) = waiter.settle(self.committed, None) else { return };
        self.entries_awaited += waiter.client.count();
        let begins_before = |other: &PendingProposal| other.first.index <= waiter.first.index;
        if self.in_log.back().is_none_or(begins_before) {
            self.in_log.push_back(waiter);
        } else {
            // Another leader overwrote the log's tail, so there are already waiters at higher indexes.
            let position = self.in_log.partition_point(begins_before);
            self.in_log.insert(position, waiter);
        }
    }

    /// Registers `client` as waiting for consecutive forwarded proposals starting at `first`, one per
    /// request. The core reports each one separately.
    pub(crate) fn wait_for_forwards(&mut self, first: ForwardId, mut client: Waiter) {
        for n in 0..client.count() {
            let replaced = self.forwarded.insert(first.nth(n), client.split_front(1));
            debug_assert!(replaced.is_none(), "forwarded proposal IDs must be unique");
        }
    }

    /// Handles the leader's response to a forwarded proposal.
    pub(crate) fn on_forward(&mut self, forward: Forward, leader: Option<NodeId>, now: u64) {
        let Some(client) = self.forwarded.remove(&forward.id) else { return };
        let outcome = match forward.outcome {
            ForwardOutcome::Appended(id) => return self.wait_for_entries(id, client, now),
            ForwardOutcome::Rejected => Outcome::rejected(RejectionReason::RejectedByLeader, leader),
            ForwardOutcome::StorageFull => Outcome::rejected(RejectionReason::StorageFull, leader),
            ForwardOutcome::Unknown => Outcome::Unknown(UnknownReason::ForwardUnanswered),
        };
        client.fail(outcome);
    }

    /// Handles committed entries that are about to be applied. Calls `found` for each client with entries in
    /// `run`, so that the client can be given their responses. Rejects the proposals that `run` overwrote.
    pub(crate) fn on_committed(
        &mut self,
        run: &[Entry],
        leader: Option<NodeId>,
        now: u64,
        mut found: impl FnMut(&[Entry], Waiter),
    ) {
        let Some(last) = run.last().map(|entry| entry.id) else { return };
        debug_assert!(last.index > self.committed.index, "an entry must not be committed twice");
        let is_new_term = last.term > self.committed.term;
        self.committed = last;
        self.committed_at = now;
        // The client whose entries extend beyond `run`. There is at most one, because a term has only one
        // entry per index.
        let mut open = None;
        while self.in_log.front().is_some_and(|waiter| waiter.first.index <= last.index)
            && let Some(mut waiter) = self.in_log.pop_front()
        {
            self.entries_awaited -= waiter.client.count();
            let own = waiter.find_in(run);
            if !own.is_empty() {
                found(own, waiter.split_front(own.len()));
            }
            if waiter.is_open(last) {
                open = Some(waiter);
            } else {
                waiter.client.fail(Outcome::rejected(RejectionReason::Overwritten, leader));
            }
        }
        if let Some(waiter) = open {
            self.entries_awaited += waiter.client.count();
            self.in_log.push_front(waiter);
        }
        // Once an entry from a new term commits, older-term entries at higher indexes can never commit.
        if is_new_term {
            self.settle(leader);
        }
    }

    /// Handles a restore from a snapshot that ends at `last`.
    pub(crate) fn on_restored(&mut self, last: EntryId, leader: Option<NodeId>, now: u64) {
        self.committed = last;
        self.committed_at = now;
        self.settle(leader);
    }

    /// Responds to all clients whose entries are decided.
    fn settle(&mut self, leader: Option<NodeId>) {
        let committed = self.committed;
        self.replace_each(|waiter| waiter.settle(committed, leader));
    }

    /// Replaces each waiter with the result of `replace`.
    fn replace_each(&mut self, replace: impl FnMut(PendingProposal) -> Option<PendingProposal>) {
        self.in_log = std::mem::take(&mut self.in_log).into_iter().filter_map(replace).collect();
        self.entries_awaited = self.in_log.iter().map(|waiter| waiter.client.count()).sum();
    }

    /// Handles a leadership change. Entries that the current leader did not append in its term may never
    /// commit, so their clients' timeouts start now.
    pub(crate) fn on_leadership(&mut self, leadership: Leadership, now: u64) {
        for waiter in &mut self.in_log {
            let has_its_leader = leadership.leader.is_some() && leadership.term == waiter.first.term;
            if !has_its_leader && waiter.lost_at.is_none() {
                waiter.lost_at = Some(now);
            }
        }
    }

    /// Gives clients an unknown outcome if they have waited for more than `timeout` ticks since their leader
    /// stepped down, or since the last commit.
    pub(crate) fn on_tick(&mut self, now: u64, timeout: u64) {
        debug_assert_eq!(
            self.entries_awaited,
            self.in_log.iter().map(|waiter| waiter.client.count()).sum::<usize>(),
            "`entries_awaited` must count the entries of all waiting clients"
        );
        let committed_at = self.committed_at;
        let has_expired = |waiter: &PendingProposal| {
            let begin = waiter.lost_at.unwrap_or(committed_at).max(waiter.since);
            now.saturating_sub(begin) > timeout
        };
        if !self.in_log.iter().any(has_expired) {
            return;
        }
        self.replace_each(|waiter| {
            if !has_expired(&waiter) {
                return Some(waiter);
            }
            waiter.client.fail(Outcome::Unknown(UnknownReason::Undecided));
            None
        });
    }
}

#[cfg(test)]
mod tests;
