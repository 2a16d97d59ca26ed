//! The commands of clients, from their arrival until the applier gets them.
//!
//! A batch of commands waits in a queue until it can be proposed. Usually that is at once, but it may have to
//! wait for a leader, or for the end of a **pause**. A pause holds new commands back for a moment, so that a
//! backup can copy all groups at the same point in time. It ends by itself, and safety never depends on it.

use std::{collections::VecDeque, time::Duration};

use bytes::Bytes;

use super::{context::Context, memory_budget::MemoryBudget, pending_proposals::PendingProposals};
use crate::{
    consensus::{
        self, Entries, EntryId, EntryKind, Envelope, LogIndex, Message, ProposeError, Proposed, RawNode,
        StateRole, Term,
    },
    error::Component,
    extension::Check,
    health::event,
    request::{
        batch::Waiter,
        outcome::{Outcome, Rejection, RejectionReason},
        ticket::Completion,
    },
};

/// Commands wait one more tick for so many bytes of the largest one. Otherwise a command that needs longer
/// than the timeout to cross a link would be repeated for ever.
const BYTES_PER_TICK: usize = 8 << 10;

/// More than an entry and a timestamp add to the size of a command.
const ENTRY_BYTES: usize = 64;

/// One or more commands that a client has proposed together.
pub(crate) struct Proposal {
    pub(crate) commands: Vec<Bytes>,
    /// The term that this node must lead: see [`Handle::propose_in_term`](crate::Handle::propose_in_term).
    pub(crate) term: Option<Term>,
    pub(crate) waiter: Waiter,
}

pub(crate) struct Proposals {
    /// Oldest first, each with the last tick in which it waits for a leader.
    pub(super) queue: VecDeque<(Proposal, u64)>,
    /// The number of commands in the queue.
    queued: usize,
    /// The clients whose commands were proposed, and are not committed yet.
    pub(crate) pending: PendingProposals,
    /// The number of commands whose clients the applier has.
    pub(crate) dispatched: usize,
    /// The largest command that may still be waiting.
    largest: LargestCommand,
    pause: Option<Pause>,
    pub(crate) budget: MemoryBudget,
    pub(crate) check: Check,
    /// The number of forwarded commands that the state machine did not know.
    unknown: u64,
}

#[derive(Clone, Copy, Default)]
struct LargestCommand {
    bytes: usize,
    /// The tick in which it was proposed.
    since: u64,
}

struct Pause {
    /// The last tick of the pause.
    until: u64,
    /// Gets the commit index when the earlier commands are decided, or after the tick `report_by`.
    client: Option<Completion<LogIndex>>,
    report_by: u64,
}

impl Proposals {
    /// `committed` is the last entry that the state machine contains at the start.
    pub(super) fn new(committed: EntryId, check: Check) -> Self {
        let pending = PendingProposals::new(committed);
        let budget = MemoryBudget::of(usize::MAX);
        Self {
            queue: VecDeque::new(),
            queued: 0,
            pending,
            dispatched: 0,
            largest: LargestCommand::default(),
            pause: None,
            budget,
            check,
            unknown: 0,
        }
    }

    /// Returns how many commands wait for their outcome.
    pub(crate) fn len(&self) -> usize {
        self.queued + self.pending.len() + self.dispatched
    }

    /// Adds a proposal to the queue, unless too many commands wait already.
    pub(crate) fn admit(&mut self, proposal: Proposal, raw: &RawNode, context: &mut Context) {
        if self.len() >= context.options.max_pending_requests {
            return reject_as_busy(proposal, raw, context);
        }
        self.queued += proposal.commands.len();
        self.queue.push_back((proposal, context.now() + context.options.leader_timeout_ticks()));
    }

    /// Does the same for single commands that share a batch. A batch is refused as a whole, so they stay
    /// together only if none of them could be the reason for that. A follower cannot know this.
    pub(crate) fn admit_each(&mut self, mut proposal: Proposal, raw: &RawNode, context: &mut Context) {
        let bytes: usize = proposal.commands.iter().map(|command| command.len() + ENTRY_BYTES).sum();
        let has_room = self.len() + proposal.commands.len() <= context.options.max_pending_requests;
        if raw.role() == StateRole::Leader && has_room && bytes <= context.max_shared_bytes {
            return self.admit(proposal, raw, context);
        }
        for command in proposal.commands {
            let waiter = proposal.waiter.split_front(1);
            self.admit(Proposal { commands: vec![command], term: None, waiter }, raw, context);
        }
    }

    /// Returns whether the first proposal in the queue need not wait any longer.
    pub(super) fn has_next(&self, raw: &RawNode, context: &Context) -> bool {
        let Some((proposal, deadline)) = self.queue.front() else { return false };
        let may_wait = proposal.term.is_none() && context.now() < *deadline;
        self.pause.is_none() && (raw.leader().is_some() || !may_wait)
    }

    /// Takes the next commands to propose. The caller must pass the result to
    /// [`on_proposed`](Self::on_proposed).
    pub(crate) fn next(&mut self, raw: &RawNode, context: &mut Context) -> Option<Proposal> {
        while self.has_next(raw, context) {
            let (proposal, _) = self.queue.pop_front()?;
            self.queued -= proposal.commands.len();
            if let Some(term) = proposal.term
                && (raw.role() != StateRole::Leader || raw.hard_state().term != term)
            {
                proposal
                    .waiter
                    .fail(Outcome::rejected(RejectionReason::NotLeaderInTerm { term }, raw.leader()));
            } else if self.budget.has_room(raw.uncommitted_bytes()) {
                let bytes = proposal.commands.iter().map(Bytes::len).max().unwrap_or(0);
                if bytes >= self.largest.bytes {
                    self.largest = LargestCommand { bytes, since: context.now() };
                }
                return Some(proposal);
            } else {
                reject_as_busy(proposal, raw, context);
            }
        }
        self.budget.settle(raw.uncommitted_bytes());
        None
    }

    /// Has the client wait for the entries of its commands, or tells it why they were refused.
    pub(crate) fn on_proposed(
        &mut self,
        proposed: Result<Option<Proposed>, ProposeError>,
        mut waiter: Waiter,
        raw: &RawNode,
        now: u64,
    ) {
        waiter.mark_in_doubt();
        match proposed {
            Ok(Some(Proposed::Appended(first))) => self.pending.wait_for_entries(first, waiter, now),
            Ok(Some(Proposed::Forwarded(first))) => self.pending.wait_for_forwards(first, waiter),
            Ok(None) => debug_assert!(false, "a proposal has at least one command"),
            Err(error) => waiter.fail(Outcome::Rejected(Rejection::of_proposal(error, raw.leader()))),
        }
    }

    /// Takes the clients that wait for these committed entries, each with the index of its first command.
    pub(crate) fn on_committed(
        &mut self,
        entries: &[Entries],
        raw: &RawNode,
        now: u64,
    ) -> Vec<(LogIndex, Waiter)> {
        let mut waiters = Vec::new();
        for run in entries {
            self.pending.on_committed(run, raw.leader(), now, |own, waiter| {
                // Only commands have responses. If a client waits for another kind of entry, a peer has sent
                // wrong information. The client then gets an unknown outcome.
                if let Some(first) = own.first()
                    && own.iter().all(|entry| entry.kind() == EntryKind::Normal)
                {
                    self.dispatched += own.len();
                    waiters.push((first.id.index, waiter));
                }
            });
        }
        waiters
    }

    pub(super) fn on_tick(&mut self, context: &Context) {
        let LargestCommand { bytes, since } = self.largest;
        let timeout = context.request_timeout() + (bytes / BYTES_PER_TICK) as u64;
        self.pending.on_tick(context.now(), timeout);
        if self.pending.len() == 0 || context.now() > since + timeout {
            self.largest = LargestCommand::default();
        }
    }

    /// Holds new commands back for `time`, and ends an earlier pause. Tells `client` the commit index as soon
    /// as the earlier commands of this node are decided, but after half of that time at the latest.
    pub(crate) fn pause(
        &mut self,
        time: Duration,
        client: Completion<LogIndex>,
        raw: &RawNode,
        context: &Context,
    ) {
        let ticks = context.options.ticks_of(time);
        let until = context.now() + ticks;
        let report_by = context.now() + ticks / 2;
        self.pause = Some(Pause { until, client: Some(client), report_by });
        self.check_pause(raw, context.now());
        if ticks == 0 {
            self.pause = None;
        }
    }

    /// Answers the client of the pause if that is due, and ends the pause when its time is over.
    pub(crate) fn check_pause(&mut self, raw: &RawNode, now: u64) {
        let Some(pause) = &mut self.pause else { return };
        let commit = raw.hard_state().commit;
        // A leader also has entries for which no client waits here.
        let has_uncommitted = raw.role() == StateRole::Leader && raw.status().last_index != commit;
        let is_drained = self.pending.len() == 0 && !has_uncommitted;
        if (is_drained || now > pause.report_by)
            && let Some(client) = pause.client.take()
        {
            client.complete(Outcome::Applied(commit));
        }
        if now > pause.until {
            self.pause = None;
        }
    }

    pub(super) const fn is_paused(&self) -> bool {
        self.pause.is_some()
    }

    /// Removes forwarded commands that the state machine [does not know](crate::StateMachine::check) from a
    /// message, so that they never get into the log, together with the rest of their batches. Returns the
    /// refusal for the follower.
    pub(crate) fn remove_unknown(
        &mut self,
        envelope: &mut Envelope,
        raw: &RawNode,
        context: &Context,
    ) -> Option<Envelope> {
        let Message::Propose { proposals, .. } = &mut envelope.message else { return None };
        let from = envelope.from;
        let mut sequences = Vec::new();
        for batch in consensus::Proposal::batches(&std::mem::take(proposals)) {
            let mut commands = batch.iter().filter(|proposal| proposal.kind == EntryKind::Normal);
            let check = || commands.try_for_each(|command| (self.check)(&command.data));
            let Err(error) = Component::StateMachine.call(check) else {
                proposals.extend_from_slice(batch);
                continue;
            };
            self.unknown += 1;
            event!(
                context.conditions,
                "command_unknown",
                "refused a command that {from} has forwarded: {error}; update this server if {from} runs a newer version";
                "rejected" => self.unknown
            );
            sequences.extend(batch.iter().filter_map(|proposal| Some(proposal.forward_id()?.sequence)));
        }
        // Only the leader of that term may answer. Another node may have led that term before it was
        // restarted with this version, and may have accepted another copy of the same command. Then a refusal
        // would be wrong.
        let term = raw.hard_state().term;
        let is_leader = raw.role() == StateRole::Leader && envelope.term == term;
        if !is_leader || sequences.is_empty() {
            return None;
        }
        let message = Message::ProposeRejected { sequences, is_storage_full: false };
        Some(Envelope { from: raw.id(), to: from, term, message })
    }
}

fn reject_as_busy(proposal: Proposal, raw: &RawNode, context: &mut Context) {
    context.counters.requests_rejected += 1;
    proposal.waiter.fail(Outcome::rejected(RejectionReason::Busy, raw.leader()));
}
