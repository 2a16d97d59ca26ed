//! Proposes commands, and keeps those that have to wait for a leader.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::{
    consensus::{ProposeError, Proposed, RawNode, Term},
    runtime::{
        driver::Driver,
        request::{
            completion::ReplySender,
            outcome::{Outcome, Refusal, RefusalReason},
        },
    },
};

/// Commands that arrived while no leader was known, or during a [pause](super::pause), oldest first.
#[derive(Default)]
pub(crate) struct LeaderlessCommands {
    waiting: VecDeque<LeaderlessCommand>,
    /// The total number of commands.
    len: usize,
}

struct LeaderlessCommand {
    commands: Commands,
    client: ReplySender,
    /// The last tick in which the command still waits.
    deadline: u64,
}

/// The commands that a client has proposed together.
enum Commands {
    One(Bytes),
    Many(Vec<Bytes>),
}

impl Commands {
    fn propose(self, raw: &mut RawNode) -> Result<Option<Proposed>, ProposeError> {
        match self {
            Self::One(command) => raw.propose(command).map(Some),
            Self::Many(commands) => raw.propose_all(commands),
        }
    }
}

impl LeaderlessCommands {
    fn add(&mut self, command: LeaderlessCommand) {
        self.len += command.client.count();
        self.waiting.push_back(command);
    }

    /// Refuses commands that have waited too long.
    pub(crate) fn on_tick(&mut self, now: u64) {
        while self.waiting.front().is_some_and(|command| command.deadline < now)
            && let Some(command) = self.waiting.pop_front()
        {
            self.len -= command.client.count();
            command.client.fail(Outcome::refused(RefusalReason::NoLeader, None));
        }
    }

    /// Drops all commands because the node stops. Dropping a [`ReplySender`] tells its client.
    pub(crate) fn end_all(&mut self) {
        *self = Self::default();
    }
}

impl Driver {
    /// Proposes a command for a client.
    pub(crate) fn propose(&mut self, command: Bytes, client: impl Into<ReplySender>) {
        self.propose_or_wait(Commands::One(command), client.into());
    }

    /// Proposes commands for a client that has made them together: see
    /// [`Handle::propose_all`](crate::runtime::Handle::propose_all). `client` waits for all of them.
    pub(crate) fn propose_all(&mut self, commands: Vec<Bytes>, client: impl Into<ReplySender>) {
        self.propose_or_wait(Commands::Many(commands), client.into());
    }

    /// Proposes a command for a client if this node leads `term`: see
    /// [`Handle::propose_in_term`](crate::runtime::Handle::propose_in_term).
    pub(crate) fn propose_in_term(&mut self, term: Term, mut command: Bytes, client: impl Into<ReplySender>) {
        self.stamp(&mut command);
        self.propose_by(|raw| raw.propose_in_term(term, command).map(Some), client.into());
    }

    fn propose_or_wait(&mut self, commands: Commands, client: ReplySender) {
        // The commands that have waited come first, so that the order is kept.
        self.propose_leaderless();
        let waits_for_leader = self.raw.leader().is_none() && self.options.leader_timeout_ticks() > 0;
        if (waits_for_leader || self.pause.is_some()) && self.can_accept_command() {
            let begin = self.pause.as_ref().map_or(self.counters.ticks, |pause| pause.until + 1);
            let deadline = begin + self.options.leader_timeout_ticks();
            self.leaderless.add(LeaderlessCommand { commands, client, deadline });
        } else {
            self.propose_now(commands, client);
        }
    }

    fn propose_now(&mut self, mut commands: Commands, client: ReplySender) {
        match &mut commands {
            Commands::One(command) => self.stamp(command),
            Commands::Many(commands) => commands.iter_mut().for_each(|command| self.stamp(command)),
        }
        self.propose_by(|raw| commands.propose(raw), client);
    }

    /// Returns whether commands have waited for a leader and there is one now.
    pub(crate) fn has_leader_for_commands(&self) -> bool {
        self.leaderless.len > 0 && self.raw.leader().is_some() && self.pause.is_none()
    }

    /// Proposes the commands that have waited for a leader, if there is one now.
    pub(crate) fn propose_leaderless(&mut self) {
        if self.has_leader_for_commands() {
            for LeaderlessCommand { commands, client, .. } in std::mem::take(&mut self.leaderless).waiting {
                self.propose_now(commands, client);
            }
        }
    }

    /// Returns how many commands wait for their outcome.
    pub(crate) fn waiting_proposals(&self) -> usize {
        self.leaderless.len + self.pending_proposals.len() + self.unanswered.commands
    }

    fn can_accept_command(&self) -> bool {
        self.waiting_proposals() < self.options.max_pending_requests
            && self.share.has_room(self.raw.uncommitted_bytes())
    }

    fn propose_by(
        &mut self,
        propose: impl FnOnce(&mut RawNode) -> Result<Option<Proposed>, ProposeError>,
        mut client: ReplySender,
    ) {
        let leader = self.raw.leader();
        if !self.can_accept_command() {
            self.counters.requests_refused += 1;
            return client.fail(Outcome::refused(RefusalReason::Busy, leader));
        }
        client.mark_in_doubt();
        match propose(&mut self.raw) {
            Ok(Some(Proposed::Appended(first))) => {
                self.pending_proposals.wait_for_entries(first, client, self.counters.ticks);
            }
            Ok(Some(Proposed::Forwarded(first))) => {
                self.pending_proposals.wait_for_forwards(first, self.raw.hard_state().term, client);
            }
            // The list of commands was empty, so no client waits.
            Ok(None) => {}
            Err(error) => client.fail(Outcome::NotAccepted(Refusal::of_proposal(error, leader))),
        }
    }
}
