//! Runs the specification alongside a node, and panics at the first divergence.
//!
//! The node decides when it starts an election, which proposals it accepts, and when it sends something.
//! Everything else follows from its inputs. The specification computes it from the same inputs, and the
//! results are compared.

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "the specification has no names for most kinds of messages"
)]

use std::{collections::BTreeSet, fmt::Debug};

use quorate_consensus::{
    Config, EntryId, Envelope, LogIndex, MemStorage, Message, NodeId, RawNode, Ready, StateRole, Storage,
    Term,
    internals::{Call, Tracer},
};

use super::{Reply, Server, State, log::Log, membership};

/// The specification of one node.
pub(crate) struct SpecificationTracer {
    server: Server,
    /// The leader of the current term, as far as the node knows.
    leader: Option<NodeId>,
    /// The write with which a candidate's own vote becomes durable: amendment 5.
    vote_write: Option<u64>,
    /// The receiver, term and last entry of each vote request so far: amendment 14.
    vote_requests: BTreeSet<(NodeId, Term, EntryId)>,
    has_lease_reads: bool,
    priority: i64,
}

/// Returns an error if the two values differ.
fn same<T: PartialEq + Debug>(what: &str, specified: &T, actual: &T) -> Result<(), String> {
    if specified == actual {
        Ok(())
    } else {
        Err(format!("{what} should be {specified:?}, but is {actual:?}"))
    }
}

fn allowed(is_allowed: bool, what: impl FnOnce() -> String) -> Result<(), String> {
    if is_allowed { Ok(()) } else { Err(what()) }
}

impl SpecificationTracer {
    /// Returns the specification of a node that has just started from `disk`.
    pub(crate) fn new(node: &RawNode, config: &Config, disk: &MemStorage) -> Self {
        let (base, last) = (disk.first_index().unwrap().previous(), disk.last_index().unwrap());
        let terms = (base.0 + 1..=last.0).map(|index| disk.term(LogIndex(index)).unwrap()).collect();
        let log = Log::recovered(EntryId { term: disk.term(base).unwrap(), index: base }, terms);
        Self {
            server: Server::restart(node.id(), node.hard_state(), log, node.membership().clone()),
            leader: None,
            vote_write: None,
            vote_requests: BTreeSet::new(),
            has_lease_reads: config.lease_reads,
            priority: config.election_priority,
        }
    }

    fn follow(&mut self, call: &Call<'_>, node: &RawNode, last: EntryId) -> Result<(), String> {
        match call {
            Call::Step { envelope, is_valid: false }
                if envelope.message.is_from_leader() && self.is_alone() => {}
            Call::Step { envelope, .. } => self.receive(envelope, node)?,
            Call::Change(change) => {
                let server = &mut self.server;
                server.config = membership::changed(&server.config, &change.change);
                let config = &server.config;
                server.match_index.retain(|follower, _| config.contains(*follower));
            }
            Call::Ready { ready, held } => self.check_ready(ready, held)?,
            Call::Written(number) => {
                self.server.log.finish_writes(*number);
                if self.vote_write.take_if(|write| *write <= *number).is_some() {
                    self.server.handle_vote_response(self.server.id, true);
                }
            }
            Call::Applied(_) | Call::Other => {}
            Call::Added | Call::Released(_) => return Ok(()),
        }
        self.move_by_itself(node, last)?;
        self.leader = node.leader();
        self.compare(node, last)
    }

    /// Whether the server is the only voter, and has voted for itself: amendment 10.
    fn is_alone(&self) -> bool {
        let server = &self.server;
        server.voted_for == Some(server.id)
            && membership::voters(&server.config).iter().all(|voter| *voter == server.id)
    }

    /// `Receive`.
    fn receive(&mut self, envelope: &Envelope, node: &RawNode) -> Result<(), String> {
        let Envelope { from, to, term, message } = envelope;
        let is_request_to_leader = matches!(message, Message::Propose { .. } | Message::ReadIndex { .. });
        if *to != self.server.id || *from == self.server.id || *term > Term::MAX || is_request_to_leader {
            return Ok(());
        }
        if *term < self.server.current_term {
            self.answer_older_term(*from, message, node);
            return Ok(());
        }
        // The term of these messages has not begun yet.
        let is_pre_vote = matches!(
            message,
            Message::PreVoteRequest { .. } | Message::PreVoteResponse { granted: true, .. }
        );
        if *term > self.server.current_term && !is_pre_vote && !self.adopt(*term, node.hard_state().term)? {
            return Ok(());
        }
        if message.is_from_leader() {
            if self.leader.is_some_and(|leader| leader != *from) {
                return Ok(()); // Amendment 10.
            }
            (self.server.state, self.leader) = (State::Follower, Some(*from));
        }
        self.handle(*from, message, node)
    }

    /// `UpdateTerm`, where it is not optional. Returns whether the message is still to be handled.
    fn adopt(&mut self, term: Term, actual: Term) -> Result<bool, String> {
        let current = self.server.current_term;
        if actual < term && actual == current {
            return Ok(false); // Amendment 1.
        }
        let step = Term(current.0.saturating_add(Term::STEP_MAX)).min(term);
        allowed(actual >= step, || format!("term {actual} follows {current} because of {term}"))?;
        self.server.update_term(step);
        self.leader = None;
        Ok(step == term) // Amendment 2.
    }

    fn answer_older_term(&mut self, from: NodeId, message: &Message, node: &RawNode) {
        match message {
            Message::AppendRequest { .. } | Message::SnapshotRequest { .. } | Message::Heartbeat { .. } => {
                self.server.reply(from, Reply::Heartbeat); // Amendment 6.
            }
            Message::VoteRequest { .. } => self.server.reply(from, Reply::Vote { granted: Some(false) }),
            Message::PreVoteResponse { committed, .. } => self.learn_commit(*committed, node),
            _ => {}
        }
    }

    fn handle(&mut self, from: NodeId, message: &Message, node: &RawNode) -> Result<(), String> {
        let server = &mut self.server;
        match message {
            Message::VoteRequest { last, priority, committed, .. } => {
                self.vote(from, *last, *priority, node)?;
                self.learn_commit(*committed, node);
            }
            Message::PreVoteRequest { committed, .. } | Message::PreVoteResponse { committed, .. } => {
                self.learn_commit(*committed, node);
            }
            Message::VoteResponse { granted, committed } => {
                server.handle_vote_response(from, *granted);
                self.learn_commit(*committed, node);
            }
            Message::Heartbeat { commit, .. } => {
                server.handle_commit(from, *commit);
                server.reply(from, Reply::Heartbeat);
            }
            Message::CommitNotice { commit } => server.handle_commit(from, *commit),
            Message::AppendRequest { previous, entries, commit } => {
                server.handle_append(from, *previous, entries, *commit);
            }
            // Amendment 12.
            Message::ReadIndexResponse { index, .. } if node.role() == StateRole::Follower => {
                server.commit_index = server.commit_index.max(server.shown.min(*index));
            }
            Message::SnapshotRequest { snapshot, .. } => server.handle_snapshot(from, snapshot),
            Message::AppendAccepted { matched }
                if server.state == State::Leader && server.config.contains(from) =>
            {
                let known = server.match_index.entry(from).or_default();
                *known = matched.max(known).to_owned();
            }
            _ => {}
        }
        Ok(())
    }

    /// `HandleRequestVoteRequest`, and amendment 3.
    fn vote(
        &mut self,
        candidate: NodeId,
        last: EntryId,
        priority: i64,
        node: &RawNode,
    ) -> Result<(), String> {
        let server = &mut self.server;
        let may_reject = self.has_lease_reads
            || priority < self.priority
            || self.leader.is_some()
            || server.log.is_installing()
            || !server.config.contains(candidate);
        let has_voted = server.voted_for == Some(candidate);
        let votes = node.hard_state().vote == Some(candidate);
        let granted = if !server.handle_vote_request(candidate, last) {
            Some(false)
        } else if !may_reject || !has_voted {
            allowed(votes || may_reject, || format!("{candidate} should get the vote, and does not"))?;
            Some(votes)
        } else {
            None
        };
        if granted == Some(true) {
            server.voted_for = Some(candidate);
        }
        server.reply(candidate, Reply::Vote { granted });
        Ok(())
    }

    /// Amendment 8: another server knows this entry to be committed, so it may count as such here.
    fn learn_commit(&mut self, committed: Option<EntryId>, node: &RawNode) {
        let server = &mut self.server;
        if let Some(id) = committed
            && server.state != State::Leader
            && id.index > server.commit_index
            && server.log.holds(id)
            && node.hard_state().commit == id.index
        {
            server.commit_index = id.index;
        }
    }

    /// Follows what the node does on its own, and checks that this is allowed.
    fn move_by_itself(&mut self, node: &RawNode, last: EntryId) -> Result<(), String> {
        let (hard_state, role, server) = (node.hard_state(), node.role(), &mut self.server);
        if hard_state.term > server.current_term {
            let may_stand =
                server.state != State::Leader && membership::voters(&server.config).contains(&server.id);
            allowed(may_stand, || "it stands for election, and may not".to_owned())?;
            server.timeout();
            self.vote_write = Some(server.log.next_write);
        }
        if server.is_elected() {
            server.become_leader();
        }
        if server.state == State::Leader {
            while server.log.last().index < last.index {
                server.client_request();
            }
            server.advance_commit_index();
        }
        if matches!(role, StateRole::Follower | StateRole::PreCandidate) {
            // `StepDownToFollower` is always allowed.
            server.state = State::Follower;
        }
        Ok(())
    }

    /// `Ready`: what is sent, and what is written.
    fn check_ready(&mut self, ready: &Ready, held: &[Envelope]) -> Result<(), String> {
        self.server.log.begin_write(ready.number);
        let owed = std::mem::take(&mut self.server.replies);
        let is_promise = |(_, _, reply): &&(NodeId, Term, Reply)| {
            matches!(reply, Reply::VoteRequest { .. } | Reply::Vote { .. } | Reply::Accepted { .. })
        };
        let is_first = |envelope: &&Envelope| match envelope.message {
            Message::VoteRequest { last, .. } => {
                self.vote_requests.insert((envelope.to, envelope.term, last))
            }
            _ => true,
        };
        compare_replies(owed.iter().filter(is_promise), held.iter().filter(is_first))?;
        let is_rejection = |envelope: &&Envelope| {
            matches!(envelope.message, Message::AppendRejected { .. } | Message::HeartbeatResponse { .. })
        };
        let other = owed.iter().filter(|owed| !is_promise(owed));
        compare_replies(other, ready.messages.iter().filter(is_rejection))?;
        ready.messages.iter().try_for_each(|envelope| self.check_request(envelope))
    }

    /// `AppendEntries` and `Heartbeat`: a leader sends what is in its log, and tells no more than is
    /// committed.
    fn check_request(&self, envelope: &Envelope) -> Result<(), String> {
        let server = &self.server;
        if envelope.term != server.current_term || server.state != State::Leader {
            return Ok(());
        }
        let (is_true, commit) = match &envelope.message {
            Message::AppendRequest { previous, entries, commit } => {
                let holds = |id: EntryId| server.log.holds(id);
                (holds(*previous) && entries.iter().all(|entry| holds(entry.id)), *commit)
            }
            Message::Heartbeat { commit, .. } | Message::CommitNotice { commit } => {
                let matched = server.match_index.get(&envelope.to).copied().unwrap_or_default();
                (*commit <= matched, *commit)
            }
            _ => return Ok(()),
        };
        allowed(is_true && commit <= server.commit_index, || format!("{envelope} should not be sent"))
    }

    fn compare(&self, node: &RawNode, last: EntryId) -> Result<(), String> {
        let (hard_state, server) = (node.hard_state(), &self.server);
        same("the term", &server.current_term, &hard_state.term)?;
        same("the vote", &server.voted_for, &hard_state.vote)?;
        let state = match node.role() {
            StateRole::Follower | StateRole::PreCandidate => State::Follower,
            StateRole::Candidate => State::Candidate,
            StateRole::Leader => State::Leader,
        };
        same("the role", &server.state, &state)?;
        same("the last entry", &server.log.last(), &last)?;
        same("the commit index", &server.commit_index, &hard_state.commit)?;
        same("the configuration", &server.config, node.membership())
    }
}

/// Compares the messages that the specification requires with those that the node sends.
fn compare_replies<'a>(
    mut owed: impl Iterator<Item = &'a (NodeId, Term, Reply)>,
    sent: impl Iterator<Item = &'a Envelope>,
) -> Result<(), String> {
    for envelope in sent {
        let Envelope { to, term, message, .. } = envelope;
        let Some((owed_to, owed_in, reply)) = owed.next() else {
            return Err(format!("{envelope} should not be sent"));
        };
        let is_same = match (reply, message) {
            (Reply::VoteRequest { last }, Message::VoteRequest { last: claimed, .. }) => last == claimed,
            (Reply::Vote { granted }, Message::VoteResponse { granted: given, .. }) => {
                granted.is_none_or(|granted| granted == *given)
            }
            (Reply::Accepted { matched }, Message::AppendAccepted { matched: told }) => matched == told,
            (
                Reply::Rejected { rejected, hint },
                Message::AppendRejected { rejected: told, hint: hinted },
            ) => (rejected, hint) == (told, hinted),
            (Reply::Heartbeat, Message::HeartbeatResponse { .. }) => true,
            _ => false,
        };
        allowed(is_same && (owed_to, owed_in) == (to, term), || {
            format!("{envelope} is sent, and {owed_to} should be told {reply:?} in term {owed_in}")
        })?;
    }
    owed.next().map_or(Ok(()), |(to, _, reply)| Err(format!("{to} should receive {reply:?}, but does not")))
}

impl Tracer for SpecificationTracer {
    fn after(&mut self, call: &Call<'_>, node: &RawNode, last: EntryId) {
        if let Err(difference) = self.follow(call, node, last) {
            panic!("{} differs from the specification: {difference}; after {call:?}", node.id());
        }
    }
}
