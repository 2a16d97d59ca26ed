//! Tracks forwarded proposals. A follower keeps each one until it knows the outcome, and retransmits it if the
//! leader does not respond. The leader records each follower's latest sequence number, so that it accepts
//! proposals in order and at most once.

use alloc::{
    collections::{BTreeMap, VecDeque},
    vec::Vec,
};

use crate::{
    config::Config,
    entries::Entries,
    entry::{ForwardId, Proposal},
    message::{ForwardOrder, Message},
    progress::Inflight,
    raft::retransmission::RetransmissionTimer,
    ready::{Forward, ForwardOutcome},
    types::{NodeId, Term, Tick},
};

/// The upper half of a sequence number changes on every boot. The lower half is a counter.
const BOOT_SHIFT: u32 = 32;

/// A follower's forwarded proposals whose outcome is not yet known.
pub(crate) struct PendingForwards {
    next: ForwardId,
    /// The batches that wait for the next `Ready` or for room in the window, each with its size.
    unsent: VecDeque<(Vec<Proposal>, usize)>,
    unsent_bytes: usize,
    /// The proposals that were sent, oldest first.
    sent: VecDeque<SentForward>,
    /// In-flight `Propose` messages, keyed by their last sequence number. Without flow control, transport
    /// queues would drop messages under overload, leaving their outcomes unknown.
    window: Inflight<u64>,
    ended: Vec<Forward>,
    /// The messages that the latest leader may not have received, oldest first.
    unanswered: VecDeque<SentMessage>,
    timer: RetransmissionTimer,
    /// The latest term whose leader is known to deduplicate proposals. A raft-rs leader does not.
    deduplicating_term: Term,
}

/// A copy of a `Propose` message, kept for retransmission.
struct SentMessage {
    proposals: Vec<Proposal>,
    order: ForwardOrder,
    bytes: usize,
    /// The sequence number of the first proposal.
    first: u64,
    term: Term,
    sent_at: Tick,
    /// Until this tick, the last retransmission may still be in transit.
    in_transit_until: Option<Tick>,
}

impl SentMessage {
    fn retransmit(&mut self, now: Tick) -> Message {
        self.in_transit_until = Some(now + PendingForwards::transfer_ticks(self.bytes));
        Message::Propose { proposals: self.proposals.clone(), order: Some(self.order) }
    }
}

struct SentForward {
    sequence: u64,
    /// The only term in which the proposal can be appended.
    term: Term,
    /// When the proposal's timeout started.
    since: Tick,
    /// Whether this node has since received a snapshot, which may or may not cover the proposal.
    may_be_in_snapshot: bool,
}

impl PendingForwards {
    /// The number of election timeouts without a response before a proposal's outcome is reported as unknown.
    const TIMEOUT_FACTOR: u32 = 2;
    /// The number of bytes that add one tick to a timeout. A message's data must cross the network twice: to
    /// the leader, and back in an append.
    const BYTES_PER_TICK: usize = 4 << 10;

    /// `boot` derives from the seed, so that sequence numbers are not reused after a restart.
    pub(crate) fn new(config: &Config, boot: u32) -> Self {
        Self {
            next: ForwardId { origin: config.id, sequence: u64::from(boot) << BOOT_SHIFT },
            unsent: VecDeque::new(),
            unsent_bytes: 0,
            sent: VecDeque::new(),
            window: Inflight::new(config.max_inflight_messages, config.max_inflight_bytes),
            ended: Vec::new(),
            unanswered: VecDeque::new(),
            timer: RetransmissionTimer::default(),
            deduplicating_term: Term::ZERO,
        }
    }

    /// Assigns consecutive IDs to a batch, and returns the first. Skips one sequence number afterward to mark
    /// the batch boundary for the leader.
    pub(crate) fn assign_ids(&mut self, batch: &mut [Proposal]) -> ForwardId {
        let first = self.next;
        self.next = first.nth(batch.len() + 1);
        for (n, proposal) in batch.iter_mut().enumerate() {
            proposal.context = first.nth(n).to_context();
        }
        first
    }

    /// Queues a batch whose IDs are already assigned.
    pub(crate) fn push(&mut self, batch: Vec<Proposal>, bytes: usize) {
        self.unsent.push_back((batch, bytes));
        self.unsent_bytes += bytes;
    }

    /// The total size of the pending proposals.
    pub(crate) fn bytes(&self) -> usize {
        self.unsent_bytes + self.window.bytes()
    }

    /// Whether proposals are queued and the window has room.
    #[inline]
    pub(crate) fn can_send(&self) -> bool {
        !self.unsent.is_empty() && !self.window.is_full()
    }

    /// Takes the next message for the leader of `term`: whole batches up to `max_bytes`, but at least one.
    pub(crate) fn take_message(&mut self, max_bytes: usize, term: Term, now: Tick) -> Message {
        let previous = self.sent.back().filter(|sent| sent.term == term).map(|sent| sent.sequence);
        let mut proposals = Vec::new();
        let mut bytes = 0;
        while let Some((batch, size)) = self.unsent.front_mut()
            && (bytes == 0 || bytes + *size <= max_bytes)
        {
            bytes += *size;
            proposals.append(batch);
            self.unsent.pop_front();
        }
        self.unsent_bytes -= bytes;
        let start = self.sent.len();
        for ForwardId { sequence, .. } in proposals.iter().filter_map(Proposal::forward_id) {
            self.sent.push_back(SentForward { sequence, term, since: now, may_be_in_snapshot: false });
        }
        let first = self.sent[start].sequence;
        let order = ForwardOrder { previous, last: self.sent[self.sent.len() - 1].sequence };
        self.window.push(order.last, bytes);
        // A proposal is valid in one term only, so messages to earlier leaders are never retransmitted.
        if previous.is_none() {
            self.unanswered.clear();
        }
        self.timer.restart(now);
        self.unanswered.push_back(SentMessage {
            proposals: proposals.clone(),
            order,
            bytes,
            first,
            term,
            sent_at: now,
            in_transit_until: None,
        });
        Message::Propose { proposals, order: Some(order) }
    }

    /// Records that the leader of `term` ignores duplicate proposals.
    pub(crate) fn allow_retransmission(&mut self, term: Term) {
        self.deduplicating_term = term;
    }

    /// Returns the last message to the leader of `term`, if the response is overdue. If earlier messages are lost
    /// too, the leader then reports them.
    pub(crate) fn take_overdue(&mut self, config: &Config, term: Term, now: Tick) -> Option<Message> {
        let transfer_ticks = self.response_ticks();
        let last = self.unanswered.back_mut()?;
        let is_safe = last.term == term && self.deduplicating_term == term;
        let is_due = is_safe && self.timer.expire(now, config, transfer_ticks);
        if is_due { Some(last.retransmit(now)) } else { None }
    }

    /// Returns the unanswered messages that the leader of `term` lacks, although it has `buffered` a later one.
    pub(crate) fn take_missing(&mut self, buffered: &[u64], term: Term, now: Tick) -> Vec<Message> {
        let mut missing = Vec::new();
        for sent in &mut self.unanswered {
            let is_gap = buffered.binary_search(&sent.order.last).is_err_and(|next| next < buffered.len());
            let is_in_transit = sent.in_transit_until.is_some_and(|until| now <= until);
            if sent.term == term && is_gap && !is_in_transit {
                missing.push(sent.retransmit(now));
            }
        }
        missing
    }

    /// The time that a slow link needs to carry `bytes` to the leader and back.
    fn transfer_ticks(bytes: usize) -> u32 {
        u32::try_from(bytes / Self::BYTES_PER_TICK).unwrap_or(u32::MAX)
    }

    /// The time between two responses on a slow link. It extends the timeout and the retransmission delay alike, so
    /// a retransmission always comes first. Each response restarts both, so only one message's size matters.
    fn response_ticks(&self) -> u32 {
        Self::transfer_ticks(self.window.largest())
    }

    /// Rejects all unsent proposals, which cannot be in any log.
    pub(crate) fn reject_unsent(&mut self) {
        self.unsent_bytes = 0;
        for (batch, _) in self.unsent.drain(..) {
            for id in batch.iter().filter_map(Proposal::forward_id) {
                self.ended.push(Forward { id, outcome: ForwardOutcome::Rejected });
            }
        }
    }

    /// Looks for this node's own proposals among new entries from the leader of `term`.
    pub(crate) fn on_appended(&mut self, entries: &Entries, term: Term, now: Tick) {
        let own = self.next.origin;
        let outcomes = entries.iter().filter_map(|entry| {
            let id = ForwardId::from_context(entry.context()).filter(|id| id.origin == own)?;
            Some((id.sequence, ForwardOutcome::Appended(entry.id)))
        });
        self.on_answers(outcomes, now);
        // Extend the timeouts of proposals sent to earlier leaders: this leader's log will reveal their
        // outcome.
        for sent in self.sent.iter_mut().take_while(|sent| sent.term < term) {
            sent.since = now;
        }
    }

    /// Completes the proposals with these sequence numbers. Resets the timeouts of later proposals, which are
    /// probably just queued behind them.
    pub(crate) fn on_answers(&mut self, outcomes: impl Iterator<Item = (u64, ForwardOutcome)>, now: Tick) {
        let mut later = self.sent.len();
        for (sequence, outcome) in outcomes {
            if let Ok(position) = self.sent.binary_search_by_key(&sequence, |sent| sent.sequence) {
                if let Some(message) = self.take_unanswered(sequence) {
                    self.timer.on_response(message.sent_at, now);
                }
                self.end(position, outcome);
                later = position;
            }
        }
        for sent in self.sent.range_mut(later..) {
            sent.since = now;
        }
    }

    /// Records that a snapshot replaced entries that this node never saw.
    pub(crate) fn on_snapshot(&mut self) {
        for sent in &mut self.sent {
            sent.may_be_in_snapshot = true;
        }
    }

    /// Resolves proposals from earlier terms once an entry from `term` is committed. A proposal that does not
    /// precede that entry in the log can never be committed (§5.4).
    pub(crate) fn on_committed(&mut self, term: Term) {
        while let Some(sent) = self.sent.front().filter(|sent| sent.term < term) {
            let outcome =
                if sent.may_be_in_snapshot { ForwardOutcome::Unknown } else { ForwardOutcome::Rejected };
            self.end(0, outcome);
        }
    }

    pub(crate) fn tick(&mut self, now: Tick, election_ticks: u32) {
        let timeout =
            election_ticks.saturating_mul(Self::TIMEOUT_FACTOR).saturating_add(self.response_ticks());
        while self.sent.front().is_some_and(|sent| now > sent.since + timeout) {
            // Reject the batches queued behind the full window now. Otherwise, the last batch would wait
            // through several consecutive timeouts.
            if self.window.is_full() {
                self.reject_unsent();
            }
            self.end(0, ForwardOutcome::Unknown);
        }
    }

    /// Whether this node waits for the outcome of a proposal that it has sent.
    #[inline]
    pub(crate) fn are_awaited(&self) -> bool {
        !self.sent.is_empty()
    }

    #[inline]
    pub(crate) fn has_ended(&self) -> bool {
        !self.ended.is_empty()
    }

    pub(crate) fn take_ended(&mut self, ended: &mut Vec<Forward>) {
        ended.append(&mut self.ended);
    }

    /// Stops retransmitting the message that holds `sequence`. Returns it if it was still unanswered.
    fn take_unanswered(&mut self, sequence: u64) -> Option<SentMessage> {
        let position = self.unanswered.partition_point(|message| message.order.last < sequence);
        let holds_sequence = self.unanswered.get(position)?.first <= sequence;
        if holds_sequence { self.unanswered.remove(position) } else { None }
    }

    fn end(&mut self, position: usize, outcome: ForwardOutcome) {
        if let Some(SentForward { sequence, .. }) = self.sent.remove(position) {
            self.take_unanswered(sequence);
            self.window.free_to(sequence);
            self.ended.push(Forward { id: ForwardId { sequence, ..self.next }, outcome });
        }
    }
}

/// The leader's deduplication state for proposals forwarded in its term.
#[derive(Default)]
pub(crate) struct AcceptedForwards {
    /// The highest sequence number per node and boot. Proposals from an earlier boot may still arrive.
    boots: BTreeMap<NodeId, BTreeMap<u64, u64>>,
}

/// The result of deduplicating a forwarded batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Acceptance {
    /// The batch is newer than all previous ones, and can be appended.
    New,
    /// The batch is a duplicate, or the leader stopped waiting for it and accepted a later one.
    Late,
    /// The sender has restarted too often in this term for the leader to track. The batch has not been
    /// appended, and never will be.
    TooManyBoots,
}

impl AcceptedForwards {
    /// The maximum number of boots tracked per node and term. A node that restarts once a minute, and
    /// forwards a proposal each time, hits this limit after a week under the same leader. Its proposals are
    /// then rejected until the leader changes. Old boots cannot be evicted, because a delayed duplicate would
    /// then be mistaken for a new proposal.
    const BOOTS_MAX: usize = 10_000;

    /// Whether the leader has handled or skipped the message that `order` names as its predecessor. True if
    /// there is no predecessor.
    pub(crate) fn has_predecessor(&self, from: NodeId, order: ForwardOrder) -> bool {
        let Some(previous) = order.previous else { return true };
        let highest = self.boots.get(&from).and_then(|boots| boots.get(&(previous >> BOOT_SHIFT)));
        highest.is_some_and(|highest| *highest >= previous)
    }

    /// Checks whether the batch starting with `id` is new, and records it if so.
    pub(crate) fn take(&mut self, id: ForwardId) -> Acceptance {
        let boots = self.boots.entry(id.origin).or_default();
        let boot = id.sequence >> BOOT_SHIFT;
        match boots.get(&boot) {
            Some(highest) if id.sequence <= *highest => Acceptance::Late,
            None if boots.len() >= Self::BOOTS_MAX => Acceptance::TooManyBoots,
            Some(_) | None => {
                boots.insert(boot, id.sequence);
                Acceptance::New
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use proptest::prelude::*;

    use super::*;
    use crate::EntryId;

    fn of_boot(boot: u64, count: u64) -> ForwardId {
        ForwardId { origin: NodeId(3), sequence: (boot << BOOT_SHIFT) + count }
    }

    fn queue(pending: &mut PendingForwards) -> ForwardId {
        let mut batch = vec![Proposal::command("x".into())];
        let id = pending.assign_ids(&mut batch);
        pending.push(batch, 1);
        id
    }

    fn ended_at(pending: &mut PendingForwards, now: u64) -> Vec<(ForwardId, ForwardOutcome)> {
        pending.tick(Tick(now), 10);
        pending.ended.drain(..).map(|forward| (forward.id, forward.outcome)).collect()
    }

    proptest! {
        #[test]
        fn proposals_are_accepted_once_and_in_order_per_boot(
            ids in prop::collection::vec((0_u64..4, 0_u64..50), 1..300)
        ) {
            let mut accepted = AcceptedForwards::default();
            for (n, &(boot, count)) in ids.iter().enumerate() {
                let is_latest = ids[..n].iter().all(|earlier| earlier.0 != boot || earlier.1 < count);
                prop_assert_eq!(accepted.take(of_boot(boot, count)) == Acceptance::New, is_latest);
            }
        }
    }

    #[test]
    fn proposal_does_not_time_out_while_earlier_ones_arrive() {
        let mut pending = PendingForwards::new(&Config::new(NodeId(3)), 1);
        let [lost, slow, last] = [(); 3].map(|()| queue(&mut pending));
        let id = EntryId::new(1, 1);
        let Message::Propose { mut proposals, .. } = pending.take_message(3, Term(1), Tick(0)) else {
            panic!("expected proposals");
        };
        let entry = proposals.remove(1).into_entry(id);
        pending.on_appended(&Entries::try_from(vec![entry]).unwrap(), Term(1), Tick(15));
        assert_eq!(
            ended_at(&mut pending, 35),
            [(slow, ForwardOutcome::Appended(id)), (lost, ForwardOutcome::Unknown)]
        );
        assert_eq!(ended_at(&mut pending, 36), [(last, ForwardOutcome::Unknown)]);
    }

    #[test]
    fn proposal_behind_a_full_window_is_rejected_when_the_leader_is_silent() {
        let config = Config { max_inflight_messages: 1, ..Config::new(NodeId(3)) };
        let mut pending = PendingForwards::new(&config, 1);
        let [sent, held] = [(); 2].map(|()| queue(&mut pending));
        pending.take_message(1, Term(1), Tick(0));
        assert!(!pending.can_send());
        assert_eq!(
            ended_at(&mut pending, 21),
            [(held, ForwardOutcome::Rejected), (sent, ForwardOutcome::Unknown)]
        );
        assert_eq!(pending.bytes(), 0);
    }

    #[test]
    fn memory_is_bounded_for_any_number_of_boots() {
        let mut accepted = AcceptedForwards::default();
        let max = AcceptedForwards::BOOTS_MAX as u64;
        assert!((0..max).all(|boot| accepted.take(of_boot(boot, 0)) == Acceptance::New));
        assert_eq!(accepted.take(of_boot(max, 0)), Acceptance::TooManyBoots);
        assert_eq!(accepted.boots[&NodeId(3)].len(), AcceptedForwards::BOOTS_MAX);
        assert_eq!(accepted.take(of_boot(0, 0)), Acceptance::Late, "no boot is evicted");
        let other = ForwardId { origin: NodeId(2), ..of_boot(max, 0) };
        assert_eq!(accepted.take(other), Acceptance::New, "other nodes are unaffected");
    }
}
