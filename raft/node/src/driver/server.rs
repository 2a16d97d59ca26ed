//! What the driver does only for a `Server`. These features live here because they must be ordered with a node's other
//! requests.
//!
//! - A **pause** briefly holds back new commands, so that a backup can copy all groups at the same point in time. Pauses
//!   expire automatically, and safety never depends on them.
//! - Commands that exceed the limits on uncommitted bytes are **held** until there is room, and their clients are
//!   served round-robin. If a batch were rejected instead, the leader might still accept the same client's next
//!   batch. That batch would take space in the log, but then fail for being out of order. If nothing is committed for
//!   an election timeout, the held commands that still have no room are rejected.
//! - An [**urgent query**](super::reads::ReadKind::UrgentQuery) overtakes the applier's queued jobs. It needs no code
//!   here, because it differs from other queries only in its job.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use super::{
    context::Context,
    proposals::{Commands, Proposals},
};
use crate::{
    consensus::{self, Envelope, LogIndex, Message, RawNode, StateRole},
    request::{outcome::Outcome, ticket::Completion},
    state_machine::extension::ClientOf,
};

pub(super) struct Pause {
    /// The last tick of the pause.
    until: u64,
    /// The client that requested the pause. It gets the commit index when the earlier commands are decided,
    /// or after the tick `report_by`.
    client: Option<Completion<LogIndex>>,
    report_by: u64,
}

/// A fair queue, which serves its clients in round-robin order, and each client's commands in FIFO order.
pub(super) struct Held {
    /// `None` if commands are never held.
    pub(super) client_of: Option<ClientOf>,
    /// The commands of each client that has any.
    commands: BTreeMap<u64, VecDeque<Commands>>,
    /// The keys of `commands`, in the order of their turns.
    turns: VecDeque<u64>,
    /// The tick at which the queue was last empty.
    since: u64,
}

impl Proposals {
    /// Holds back new commands for `time`, replacing any earlier pause. Sends `client` the commit index once
    /// this node's earlier commands are decided, or after `time / 2`, whichever comes first.
    pub(crate) fn pause(
        &mut self,
        time: Duration,
        client: Completion<LogIndex>,
        raw: &RawNode,
        context: &Context,
    ) {
        let ticks = context.options.ticks_of(time);
        if ticks == 0 {
            self.pause = None;
            return client.complete(Outcome::Applied(raw.hard_state().commit));
        }
        let until = context.now() + ticks;
        let report_by = context.now() + ticks / 2;
        self.pause = Some(Pause { until, client: Some(client), report_by });
        self.requeue_held(context);
        self.check_pause(raw, context.now());
    }

    /// Returns this node's held commands to the front of the queue, where they wait out a pause. Forwarded ones stay,
    /// because their follower does not report before they are decided.
    fn requeue_held(&mut self, context: &Context) {
        let later = std::mem::take(&mut self.queue);
        let since = self.held.since;
        let held: Vec<_> = std::iter::from_fn(|| self.held.pop()).collect();
        for commands in held {
            match commands {
                Commands::Own(proposal) => self.enqueue(proposal, context),
                Commands::Forwarded(envelope) => {
                    self.held.push(envelope.from.0, Commands::Forwarded(envelope), since);
                }
            }
        }
        self.queue.extend(later);
    }

    /// Responds to the pause request when due, and lifts the pause when it expires.
    pub(crate) fn check_pause(&mut self, raw: &RawNode, now: u64) {
        let Some(pause) = &mut self.pause else { return };
        let commit = raw.hard_state().commit;
        // A leader may also have uncommitted entries that no local client is waiting for.
        let has_uncommitted = raw.role() == StateRole::Leader && raw.status().last_index != commit;
        let is_drained = self.pending.len() == 0 && self.held.is_empty() && !has_uncommitted;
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

    /// Holds a message with forwarded commands if it must wait for room. Otherwise returns it.
    pub(crate) fn hold_forwarded(&mut self, envelope: Envelope, raw: &RawNode, now: u64) -> Option<Envelope> {
        let may_hold = self.held.client_of.is_some() && raw.role() == StateRole::Leader;
        if !may_hold || (self.held.is_empty() && raw.has_room(forwarded_bytes(&envelope))) {
            return Some(envelope);
        }
        self.held.push(envelope.from.0, Commands::Forwarded(Box::new(envelope)), now);
        None
    }

    /// Returns whether the next held commands have room, or have waited long enough to be rejected.
    pub(super) fn is_held_due(&self, raw: &RawNode, context: &Context) -> bool {
        let Some(commands) = self.held.front() else { return false };
        let has_room = match commands {
            Commands::Own(proposal) => self.has_room(proposal, raw),
            Commands::Forwarded(envelope) => raw.has_room(forwarded_bytes(envelope)),
        };
        has_room || context.now() >= self.pending.committed_at.max(self.held.since) + context.election_ticks
    }
}

impl Held {
    pub(super) const fn new(client_of: Option<ClientOf>) -> Self {
        Self { client_of, commands: BTreeMap::new(), turns: VecDeque::new(), since: 0 }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.turns.is_empty()
    }

    pub(super) fn push(&mut self, client: u64, commands: Commands, now: u64) {
        if self.is_empty() {
            self.since = now;
        }
        let queue = self.commands.entry(client).or_default();
        if queue.is_empty() {
            self.turns.push_back(client);
        }
        queue.push_back(commands);
    }

    fn front(&self) -> Option<&Commands> {
        self.commands.get(self.turns.front()?)?.front()
    }

    pub(super) fn pop(&mut self) -> Option<Commands> {
        let client = self.turns.pop_front()?;
        let queue = self.commands.get_mut(&client)?;
        let commands = queue.pop_front();
        if queue.is_empty() {
            self.commands.remove(&client);
        } else {
            self.turns.push_back(client);
        }
        commands
    }
}

fn forwarded_bytes(envelope: &Envelope) -> usize {
    let Message::Propose { proposals, .. } = &envelope.message else { return 0 };
    proposals.iter().map(consensus::Proposal::size).sum()
}
