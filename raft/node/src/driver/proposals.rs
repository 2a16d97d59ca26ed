//! Tracks client commands from arrival until they are dispatched to the applier.
//!
//! A batch of commands is queued until it can be proposed. This is usually immediate, but the batch may have
//! to wait for a leader. On a [server](super::server), it may also wait for a pause to end, or until it fits within
//! the limits on uncommitted bytes.

use std::collections::VecDeque;

use bytes::Bytes;

use super::{
    context::Context,
    memory_budget::MemoryBudget,
    pending_proposals::PendingProposals,
    server::{Held, Pause},
};
use crate::{
    consensus::{
        self, Entries, EntryId, EntryKind, Envelope, LogIndex, Message, ProposeError, Proposed, RawNode,
        StateRole, Term,
    },
    error::Component,
    health::event,
    request::{
        batch::Waiter,
        outcome::{Outcome, Rejection, RejectionReason},
    },
    state_machine::extension::{Checks, ClientOf},
};

/// The request timeout grows by one tick per this many bytes of the largest pending command. Otherwise a
/// command that takes longer than the timeout to transmit would be retried forever.
const BYTES_PER_TICK: usize = 8 << 10;

/// Upper bound on the per-command overhead of the log entry, with its timestamp or the ID of a forwarded command.
const ENTRY_BYTES: usize = 65;

/// One or more commands that a client proposed together.
pub(crate) struct Proposal {
    pub(crate) commands: Vec<Bytes>,
    /// The term in which this node must be the leader. See
    /// [`Handle::propose_in_term`](crate::Handle::propose_in_term).
    pub(crate) term: Option<Term>,
    pub(crate) waiter: Waiter,
}

/// Commands to append to the log, or to forward.
pub(crate) enum Commands {
    Own(Proposal),
    /// A follower's message. Its flow control limits how many are held.
    Forwarded(Box<Envelope>),
}

pub(crate) struct Proposals {
    /// Queued proposals, oldest first, each with the tick until which it may wait for a leader.
    pub(super) queue: VecDeque<(Proposal, u64)>,
    /// The commands that wait for room. Always empty outside a server.
    pub(super) held: Held,
    /// The number of this node's commands in `queue` and `held`.
    queued: usize,
    /// Clients whose commands are proposed but not yet committed.
    pub(crate) pending: PendingProposals,
    /// Number of commands whose waiters were dispatched to the applier.
    pub(crate) dispatched: usize,
    /// The largest command that may still be waiting.
    largest: LargestCommand,
    pub(super) pause: Option<Pause>,
    pub(crate) budget: MemoryBudget,
    pub(crate) checks: Checks,
    /// Number of forwarded commands that the state machine did not recognize.
    unknown: u64,
}

#[derive(Clone, Copy, Default)]
struct LargestCommand {
    bytes: usize,
    /// The tick at which the command was proposed.
    since: u64,
}

impl Proposal {
    /// Returns an upper bound on the size of the commands as log entries.
    fn bytes(&self) -> usize {
        self.commands.iter().map(|command| command.len() + ENTRY_BYTES).sum()
    }
}

impl Proposals {
    /// `committed` is the state machine's last applied entry at startup.
    pub(super) fn new(committed: EntryId, checks: Checks, client_of: Option<ClientOf>) -> Self {
        let pending = PendingProposals::new(committed);
        let budget = MemoryBudget::of(usize::MAX);
        Self {
            queue: VecDeque::new(),
            held: Held::new(client_of),
            queued: 0,
            pending,
            dispatched: 0,
            largest: LargestCommand::default(),
            pause: None,
            budget,
            checks,
            unknown: 0,
        }
    }

    /// Returns the number of commands awaiting an outcome.
    pub(crate) fn len(&self) -> usize {
        self.queued + self.pending.len() + self.dispatched
    }

    /// Queues a proposal, or rejects it if too many commands are pending.
    pub(crate) fn admit(&mut self, proposal: Proposal, raw: &RawNode, context: &mut Context) {
        if self.len() >= context.options.max_pending_requests {
            return reject_as_busy(proposal, raw, context);
        }
        self.queued += proposal.commands.len();
        self.enqueue(proposal, context);
    }

    pub(super) fn enqueue(&mut self, proposal: Proposal, context: &Context) {
        self.queue.push_back((proposal, context.now() + context.leader_timeout()));
    }

    /// Like `admit`, but for independent commands that share a batch. A batch is rejected as a whole, so the
    /// commands are admitted one by one unless it is certain that none of them could cause a rejection. Only
    /// the leader can be certain of that.
    pub(crate) fn admit_each(&mut self, mut proposal: Proposal, raw: &RawNode, context: &mut Context) {
        let bytes = proposal.bytes();
        let has_room = self.len() + proposal.commands.len() <= context.options.max_pending_requests;
        if raw.role() == StateRole::Leader && has_room && bytes <= context.max_shared_bytes {
            return self.admit(proposal, raw, context);
        }
        for command in proposal.commands {
            let waiter = proposal.waiter.split_front(1);
            self.admit(Proposal { commands: vec![command], term: None, waiter }, raw, context);
        }
    }

    /// Returns whether [`next`](Self::next) has anything to do.
    pub(super) fn has_next(&self, raw: &RawNode, context: &Context) -> bool {
        self.is_queued_due(raw, context) || self.is_held_due(raw, context)
    }

    /// Returns whether the first proposal in the queue need not wait any longer.
    fn is_queued_due(&self, raw: &RawNode, context: &Context) -> bool {
        let Some((proposal, deadline)) = self.queue.front() else { return false };
        let may_wait = proposal.term.is_none() && context.now() < *deadline;
        self.pause.is_none() && (raw.leader().is_some() || !may_wait)
    }

    pub(super) fn has_room(&self, proposal: &Proposal, raw: &RawNode) -> bool {
        raw.has_room(proposal.bytes()) && self.budget.has_room(raw.uncommitted_bytes())
    }

    /// Takes the next commands that need not wait, and holds those in the queue that must.
    fn take_due(&mut self, raw: &RawNode, context: &Context) -> Option<Commands> {
        while self.is_queued_due(raw, context) {
            let (proposal, _) = self.queue.pop_front()?;
            match self.held.client_of {
                Some(client_of) if !self.held.is_empty() || !self.has_room(&proposal, raw) => {
                    let client = proposal.commands.first().map_or(0, client_of);
                    self.held.push(client, Commands::Own(proposal), context.now());
                }
                _ => return Some(Commands::Own(proposal)),
            }
        }
        if self.is_held_due(raw, context) { self.held.pop() } else { None }
    }

    /// Takes the next commands to propose. The caller must pass the result for this node's own commands to
    /// [`on_proposed`](Self::on_proposed).
    pub(crate) fn next(&mut self, raw: &RawNode, context: &mut Context) -> Option<Commands> {
        while let Some(commands) = self.take_due(raw, context) {
            let Commands::Own(proposal) = commands else { return Some(commands) };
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
                return Some(Commands::Own(proposal));
            } else {
                reject_as_busy(proposal, raw, context);
            }
        }
        self.budget.settle(raw.uncommitted_bytes());
        None
    }

    /// Registers the client as waiting for its entries, or tells it why the proposal was rejected.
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
            Ok(None) => debug_assert!(false, "a proposal must have at least one command"),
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
                // Only commands have responses. If a client is waiting for another kind of entry, a peer sent
                // incorrect information, and the client gets an unknown outcome.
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

    /// Strips from a message every forwarded batch containing a command that the state machine [does not
    /// recognize](crate::StateMachine::check), so that it never reaches the log. Returns the rejection to
    /// send to the follower.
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
            let check = || commands.try_for_each(|command| (self.checks.forwarded)(&command.data));
            let Err(error) = Component::StateMachine.call(check) else {
                proposals.extend_from_slice(batch);
                continue;
            };
            self.unknown += 1;
            event!(
                context.conditions,
                "command_unknown",
                "rejected a command forwarded by {from}: {error}; upgrade this server if {from} runs a \
                 newer version";
                "rejected" => self.unknown
            );
            sequences.extend(batch.iter().filter_map(|proposal| Some(proposal.forward_id()?.sequence)));
        }
        // Only the current leader of the message's term may respond. A node that is not the leader now may
        // have led that term before it was restarted with this application version. It may have accepted a
        // duplicate of the command back then, so a rejection would be wrong.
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consensus::{ForwardId, NodeId};

    /// Otherwise a follower would release a held batch too early, and reject it as busy.
    #[test]
    fn estimated_size_covers_a_forwarded_command() {
        let mut forwarded = consensus::Proposal::command(Bytes::new());
        forwarded.context = ForwardId { origin: NodeId(1), sequence: 1 }.to_context();
        assert!(forwarded.size() <= ENTRY_BYTES, "{} bytes", forwarded.size());
    }
}
