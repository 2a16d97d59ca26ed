//! Proposals that followers forward to the leader. A follower remembers them until it knows their outcome, and the
//! leader remembers which ones it has accepted, so that it accepts each of them once.

use alloc::{
    boxed::Box,
    collections::{BTreeMap, VecDeque},
    vec::Vec,
};

use crate::{
    entries::Entries,
    entry::{ForwardId, Proposal},
    ready::{Forward, ForwardOutcome},
    types::{NodeId, Tick},
};

/// The upper half of a sequence number is different each time a node starts. The lower half counts.
const BOOT_SHIFT: u32 = 32;

/// The proposals that a follower has forwarded, and whose outcome it does not know yet.
#[derive(Default)]
pub(crate) struct PendingForwards {
    next_sequence: u64,
    /// Sequence numbers, oldest first, each with the last tick in which this node waits for the outcome.
    waiting: VecDeque<(u64, Tick)>,
    unsent: Vec<Proposal>,
    origin: Option<NodeId>,
    ended: Vec<Forward>,
}

impl PendingForwards {
    /// After so many election timeouts without an answer, the outcome of a proposal is reported as unknown.
    const TIMEOUT: u32 = 2;

    /// `boot` is drawn from the seed, so that this node does not use the numbers of an earlier run again.
    pub(crate) fn of_boot(boot: u32) -> Self {
        Self { next_sequence: u64::from(boot) << BOOT_SHIFT, ..Self::default() }
    }

    /// Takes a proposal of a client. It is sent to the leader with the next `Ready`.
    pub(crate) fn begin(
        &mut self,
        origin: NodeId,
        mut proposal: Proposal,
        now: Tick,
        election_ticks: u32,
    ) -> ForwardId {
        let id = self.next_id(origin);
        proposal.context = id.to_context();
        let end = now + election_ticks.saturating_mul(Self::TIMEOUT);
        // `tick` only looks at the oldest proposals.
        let before = self.waiting.back().map(|(_, last)| *last);
        debug_assert!(
            before <= Some(end),
            "this node waits until {end:?}, and for earlier proposals until {before:?}"
        );
        self.waiting.push_back((id.sequence, end));
        self.origin = Some(origin);
        self.unsent.push(proposal);
        id
    }

    /// Returns an id that no other proposal of this node has.
    pub(crate) fn next_id(&mut self, origin: NodeId) -> ForwardId {
        let sequence = self.next_sequence;
        self.next_sequence = self.next_sequence.wrapping_add(1);
        ForwardId { origin, sequence }
    }

    /// Looks for this node's own proposals among entries that came from the leader. While these keep arriving, later ones do
    /// not time out: they are probably in the leader's log, and their clients' retries would only make its backlog longer.
    #[inline]
    pub(crate) fn appended(&mut self, own: NodeId, entries: &Entries, now: Tick, election_ticks: u32) {
        if self.are_awaited() {
            self.match_own_entries(own, entries, now + election_ticks.saturating_mul(Self::TIMEOUT));
        }
    }

    pub(crate) fn refused(&mut self, sequences: &[u64], is_storage_full: bool) {
        let outcome = if is_storage_full { ForwardOutcome::StorageFull } else { ForwardOutcome::Refused };
        for sequence in sequences {
            self.end(*sequence, outcome);
        }
    }

    /// There is a new leader. The last one may be dead, and everything that it had accepted comes with the log of the
    /// new one. So this node waits only until `end`. That gives the last leader, if it is alive, the time to say that
    /// it has refused a proposal.
    pub(crate) fn on_new_leader(&mut self, end: Tick) {
        self.waiting.iter_mut().for_each(|(_, last)| *last = end.min(*last));
    }

    /// The leader is down, so it will answer none of the proposals.
    pub(crate) fn give_up(&mut self) {
        self.tick(Tick(u64::MAX));
    }

    pub(crate) fn tick(&mut self, now: Tick) {
        let is_over = |(_, last): &(u64, Tick)| now > *last;
        while let Some((sequence, _)) = self.waiting.front().copied().filter(is_over) {
            self.end(sequence, ForwardOutcome::Unknown);
        }
    }

    /// Whether this node waits for the outcome of any forwarded proposal.
    pub(crate) fn are_awaited(&self) -> bool {
        !self.waiting.is_empty()
    }

    #[inline]
    pub(crate) fn has_unsent(&self) -> bool {
        !self.unsent.is_empty()
    }

    pub(crate) fn take_unsent(&mut self) -> Vec<Proposal> {
        core::mem::take(&mut self.unsent)
    }

    #[inline]
    pub(crate) fn has_ended(&self) -> bool {
        !self.ended.is_empty()
    }

    pub(crate) fn take_ended(&mut self, ended: &mut Vec<Forward>) {
        ended.append(&mut self.ended);
    }

    fn match_own_entries(&mut self, own: NodeId, entries: &Entries, end: Tick) {
        let mut latest = None;
        for entry in entries.iter().filter(|entry| !entry.context().is_empty()) {
            if let Some(id) = ForwardId::from_context(entry.context()).filter(|id| id.origin == own) {
                self.end(id.sequence, ForwardOutcome::Appended(entry.id));
                latest = Some(id.sequence);
            }
        }
        if let Some(latest) = latest {
            let later = self.waiting.iter_mut().rev().take_while(|(sequence, _)| *sequence > latest);
            later.for_each(|(_, last)| *last = end);
        }
    }

    fn end(&mut self, sequence: u64, outcome: ForwardOutcome) {
        // Usually this is the first one.
        let position = self.waiting.iter().position(|(waiting, _)| *waiting == sequence);
        let (Some(position), Some(origin)) = (position, self.origin) else { return };
        self.waiting.remove(position);
        self.ended.push(Forward { id: ForwardId { origin, sequence }, outcome });
    }
}

/// The forwarded proposals that a leader has accepted in its term.
#[derive(Default)]
pub(crate) struct AcceptedForwards {
    /// One window for each run of a node, because proposals of an earlier run may still arrive.
    boots: BTreeMap<NodeId, BTreeMap<u64, SequenceWindow>>,
}

/// What a leader does with a forwarded proposal.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Acceptance {
    /// It has come for the first time: append it.
    New,
    /// It may have come before.
    Seen,
    /// Its node has started so often in this term that the leader can remember no more runs. The proposal was surely
    /// not appended before, and never will be.
    TooManyBoots,
}

impl AcceptedForwards {
    /// For each node, a leader remembers so many runs in one term. A node that starts once a minute, and forwards
    /// something each time, reaches this after a week under the same leader. Its proposals are then refused until there
    /// is another leader. The leader cannot forget an old run instead: a proposal of that run could arrive at any time,
    /// and would be taken for a new one.
    const BOOTS_MAX: usize = 10_000;

    /// Returns whether `id` is new, and remembers it.
    pub(crate) fn take(&mut self, id: ForwardId) -> Acceptance {
        let boots = self.boots.entry(id.origin).or_default();
        let boot = id.sequence >> BOOT_SHIFT;
        if let Some(window) = boots.get_mut(&boot) {
            return if window.is_new(id.sequence) { Acceptance::New } else { Acceptance::Seen };
        }
        if boots.len() >= Self::BOOTS_MAX {
            return Acceptance::TooManyBoots;
        }
        // The node has most likely started again, and its earlier runs are over. For these, it is enough to remember
        // the highest number.
        boots.values_mut().for_each(SequenceWindow::forget_gaps);
        boots.insert(boot, SequenceWindow::at(id.sequence));
        debug_assert!(boots.len() <= Self::BOOTS_MAX, "{} runs of {} are remembered", boots.len(), id.origin);
        Acceptance::New
    }
}

/// Remembers which of the latest sequence numbers were seen.
///
/// A number far below the highest one belongs to a message that is so late that its sender has given it up.
struct SequenceWindow {
    highest: u64,
    /// One bit for each number, at `number % SIZE`. If this is `None`, all numbers up to the highest count as seen.
    seen: Option<Box<[u64; Self::WORDS]>>,
}

impl SequenceWindow {
    const WORDS: usize = 64;
    const SIZE: u64 = 64 * 64;

    fn at(sequence: u64) -> Self {
        let mut seen = Box::new([0; Self::WORDS]);
        let (word, bit) = Self::slot(sequence);
        seen[word] |= bit;
        Self { highest: sequence, seen: Some(seen) }
    }

    fn slot(sequence: u64) -> (usize, u64) {
        let word = usize::from((sequence / 64 % 64).to_le_bytes()[0]);
        (word, 1 << (sequence % 64))
    }

    /// From now on, all numbers up to the highest count as seen. That needs no memory.
    fn forget_gaps(&mut self) {
        self.seen = None;
    }

    fn is_new(&mut self, sequence: u64) -> bool {
        let ahead = sequence.wrapping_sub(self.highest);
        let is_ahead = ahead != 0 && ahead < u64::MAX / 2;
        let is_far_below = self.highest.wrapping_sub(sequence) >= Self::SIZE;
        if !is_ahead && (self.seen.is_none() || is_far_below) {
            return false;
        }
        let seen = self.seen.get_or_insert_with(|| Box::new([u64::MAX; Self::WORDS]));
        if is_ahead {
            // The window moves up. The numbers that enter it were not seen yet.
            for entering in 1..=ahead.min(Self::SIZE) {
                let (word, bit) = Self::slot(sequence.wrapping_sub(entering - 1));
                seen[word] &= !bit;
            }
            self.highest = sequence;
        }
        let (word, bit) = Self::slot(sequence);
        let is_new = seen[word] & bit == 0;
        debug_assert!(
            is_new || !is_ahead,
            "{sequence} is above all numbers that were seen, and counts as seen"
        );
        seen[word] |= bit;
        is_new
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use proptest::prelude::*;

    use super::*;
    use crate::EntryId;

    fn of_boot(boot: u64, count: u64) -> ForwardId {
        ForwardId { origin: NodeId(3), sequence: (boot << BOOT_SHIFT) + count }
    }

    proptest! {
        #[test]
        fn i2_duplicate_proposal_is_detected(start in any::<u64>(), steps in prop::collection::vec(0_u64..300, 1..200)) {
            let mut window = SequenceWindow::at(start);
            let mut seen = HashSet::from([start]);
            for step in steps {
                let sequence = start.wrapping_add(step);
                prop_assert_eq!(window.is_new(sequence), seen.insert(sequence));
            }
        }

        #[test]
        fn i2_proposal_is_accepted_once_across_follower_restarts(
            ids in prop::collection::vec((0_u64..4, 0_u64..50), 1..300)
        ) {
            let mut accepted = AcceptedForwards::default();
            let mut taken = HashSet::new();
            for (boot, count) in ids {
                let id = of_boot(boot, count);
                if accepted.take(id) == Acceptance::New {
                    prop_assert!(taken.insert(id), "{id:?} is taken twice");
                }
            }
        }
    }

    #[test]
    fn a_proposal_does_not_time_out_while_earlier_ones_arrive() {
        let (own, at, mut pending) =
            (NodeId(3), |ticks: u32| Tick::default() + ticks, PendingForwards::of_boot(1));
        let [lost, slow, last] =
            [(); 3].map(|()| pending.begin(own, Proposal::command("x".into()), at(0), 10));
        let id = EntryId::new(1, 1);
        let entry = pending.take_unsent().remove(1).into_entry(id);
        pending.appended(own, &Entries::try_from(alloc::vec![entry]).unwrap(), at(15), 10);
        let ended = [35, 36].map(|now| {
            let mut ended = Vec::new();
            pending.tick(at(now));
            pending.take_ended(&mut ended);
            ended.into_iter().map(|forward| (forward.id, forward.outcome)).collect::<Vec<_>>()
        });
        assert_eq!(ended[0], [(slow, ForwardOutcome::Appended(id)), (lost, ForwardOutcome::Unknown)]);
        assert_eq!(ended[1], [(last, ForwardOutcome::Unknown)]);
    }

    #[test]
    fn sequence_number_below_the_window_counts_as_seen() {
        let mut window = SequenceWindow::at(10_000);
        assert!(!window.is_new(10_000 - SequenceWindow::SIZE));
        assert!(window.is_new(10_001 - SequenceWindow::SIZE));
        assert!(window.is_new(50_000));
        assert!(!window.is_new(10_001));
    }

    #[test]
    fn i2_new_proposals_of_an_earlier_boot_are_still_accepted() {
        let mut accepted = AcceptedForwards::default();
        accepted.take(of_boot(7, 5));
        accepted.take(of_boot(8, 0));
        assert_eq!(accepted.take(of_boot(7, 4)), Acceptance::Seen, "it cannot be told from one that was");
        assert_eq!(accepted.take(of_boot(7, 9)), Acceptance::New);
        assert_eq!(accepted.take(of_boot(7, 8)), Acceptance::New);
        assert_eq!(accepted.take(of_boot(7, 3)), Acceptance::Seen);
    }

    #[test]
    fn i2_memory_is_bounded_for_any_number_of_boots() {
        let mut accepted = AcceptedForwards::default();
        let max = AcceptedForwards::BOOTS_MAX as u64;
        assert!((0..max).all(|boot| accepted.take(of_boot(boot, 0)) == Acceptance::New));
        let boots = &accepted.boots[&NodeId(3)];
        assert_eq!(
            boots.values().filter(|window| window.seen.is_some()).count(),
            1,
            "only the latest is large"
        );
        assert_eq!(accepted.take(of_boot(max, 0)), Acceptance::TooManyBoots);
        assert_eq!(accepted.boots[&NodeId(3)].len(), AcceptedForwards::BOOTS_MAX);
        assert_eq!(accepted.take(of_boot(0, 0)), Acceptance::Seen, "and none of them is forgotten");
        let other = ForwardId { origin: NodeId(2), ..of_boot(max, 0) };
        assert_eq!(accepted.take(other), Acceptance::New, "nobody else pays for it");
    }
}
