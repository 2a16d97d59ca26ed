//! Clients that wait for the outcome of their commands.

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

/// The clients that wait for entries in the log, or for proposals that were forwarded to the leader.
///
/// Clients are matched to entries by their ids, not by their order. Another leader may replace some of the
/// entries. With a simple queue, each client would then get the response to another client's command.
#[derive(Default)]
pub(crate) struct PendingProposals {
    /// Ordered by the index of the first entry for which each client waits.
    in_log: VecDeque<PendingProposal>,
    /// The total number of entries in `in_log`.
    entries_awaited: usize,
    forwarded: BTreeMap<ForwardId, Waiter>,
    /// The last entry that is known to be committed, either by itself or as part of a snapshot.
    committed: EntryId,
    /// The tick in which `committed` was last updated.
    committed_at: u64,
}

/// A client that waits for one entry, or for several adjacent ones from the same leader.
struct PendingProposal {
    /// The first of the entries. The others follow directly after it, in the same term.
    first: EntryId,
    /// Stands for the same number of requests as there are entries.
    client: Waiter,
    /// The tick in which the client began to wait.
    since: u64,
    /// The tick in which this node noticed that the leader of that term had stepped down.
    lost_at: Option<u64>,
}

impl PendingProposal {
    /// Returns whether the client's entries may still come after `committed` in the log. If not, each of them
    /// is either in the log up to `committed`, or will never be committed.
    ///
    /// This follows from the safety properties of Raft:
    ///
    /// - No node ever commits another entry at the index of `committed` (§5.4.3, State Machine Safety).
    /// - Every future leader has the log up to there (§5.4, Leader Completeness).
    /// - Terms never decrease along a log, so no entry of an older term can follow.
    /// - A command is never proposed twice, so it cannot get into the log at another index.
    fn is_open(&self, committed: EntryId) -> bool {
        self.client.count() > 0 && self.first.index > committed.index && self.first.term >= committed.term
    }

    /// Returns how many of the client's entries may be in the log up to `committed`, if only the id of that
    /// last entry is known.
    ///
    /// A log that contains one of them also contains those before it (§5.3, Log Matching). So these are
    /// always the first ones.
    fn count_skipped_by(&self, committed: EntryId) -> usize {
        let end = match self.first.term.cmp(&committed.term) {
            Ordering::Less => committed.index,
            Ordering::Equal => committed.index.next(),
            Ordering::Greater => return 0,
        };
        usize::try_from(end.0.saturating_sub(self.first.index.0)).unwrap_or(usize::MAX)
    }

    /// Returns the client's entries that are in `run`. As above, these are always the first ones.
    fn find_in<'a>(&self, run: &'a [Entry]) -> &'a [Entry] {
        let begin = run.first().map_or(0, |entry| self.first.index.0.saturating_sub(entry.id.index.0));
        let rest = usize::try_from(begin).ok().and_then(|begin| run.get(begin..)).unwrap_or_default();
        let awaited = (0..self.client.count()).map(|n| self.first.nth(n));
        let own = rest.iter().zip(awaited).take_while(|(entry, awaited)| entry.id == *awaited);
        &rest[..own.count()]
    }

    /// Splits off the client of the first `count` entries.
    fn split_front(&mut self, count: usize) -> Waiter {
        self.first = self.first.nth(count);
        self.client.split_front(count)
    }

    /// Handles a jump of the log to `committed`, for example because of a snapshot. Tells the client about
    /// the entries that are decided now. Returns the rest if some are still open.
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

    /// Adds a client that waits for entries in the log: for `first`, and for those after it if `client` waits
    /// for more than one request.
    pub(crate) fn wait_for_entries(&mut self, first: EntryId, client: Waiter, now: u64) {
        let waiter = PendingProposal { first, client, since: now, lost_at: None };
        let Some(waiter) = waiter.settle(self.committed, None) else { return };
        self.entries_awaited += waiter.client.count();
        let begins_before = |other: &PendingProposal| other.first.index <= waiter.first.index;
        if self.in_log.back().is_none_or(begins_before) {
            self.in_log.push_back(waiter);
        } else {
            // Another leader has replaced the end of the log, so later entries are waiting already.
            let position = self.in_log.partition_point(begins_before);
            self.in_log.insert(position, waiter);
        }
    }

    /// Adds a client that waits for forwarded proposals: for `first`, and for those after it if `client`
    /// waits for more than one request. The core reports each of them separately.
    pub(crate) fn wait_for_forwards(&mut self, first: ForwardId, mut client: Waiter) {
        for n in 0..client.count() {
            let replaced = self.forwarded.insert(first.nth(n), client.split_front(1));
            debug_assert!(replaced.is_none(), "each forwarded proposal has its own id");
        }
    }

    /// Handles the leader's answer to a forwarded proposal.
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

    /// Handles committed entries, which will be applied next. Calls `found` for each client with entries in
    /// `run`, so that it gets the responses. Refuses clients whose entries were overwritten by those in
    /// `run`.
    pub(crate) fn on_committed(
        &mut self,
        run: &[Entry],
        leader: Option<NodeId>,
        now: u64,
        mut found: impl FnMut(&[Entry], Waiter),
    ) {
        let Some(last) = run.last().map(|entry| entry.id) else { return };
        debug_assert!(last.index > self.committed.index, "no entry is committed twice");
        let is_new_term = last.term > self.committed.term;
        self.committed = last;
        self.committed_at = now;
        // The client that also waits for entries after `run`. There is at most one, because each index of a
        // term has only one entry.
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
        // If a new term has begun, entries of older terms may be waiting further back. These can never be
        // committed any more.
        if is_new_term {
            self.settle(leader);
        }
    }

    /// Handles that the state machine is restored from a snapshot up to `last`.
    pub(crate) fn on_restored(&mut self, last: EntryId, leader: Option<NodeId>, now: u64) {
        self.committed = last;
        self.committed_at = now;
        self.settle(leader);
    }

    /// Tells all clients whose entries are decided.
    fn settle(&mut self, leader: Option<NodeId>) {
        let committed = self.committed;
        self.replace_each(|waiter| waiter.settle(committed, leader));
    }

    /// Replaces each waiter with the result of `replace`.
    fn replace_each(&mut self, replace: impl FnMut(PendingProposal) -> Option<PendingProposal>) {
        self.in_log = std::mem::take(&mut self.in_log).into_iter().filter_map(replace).collect();
        self.entries_awaited = self.in_log.iter().map(|waiter| waiter.client.count()).sum();
    }

    /// Handles a change of leadership. The entries of other terms may never be committed, so the timeout of
    /// their clients begins now.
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
            "`entries_awaited` counts the entries of all waiting clients"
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
