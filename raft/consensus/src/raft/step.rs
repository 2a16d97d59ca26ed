//! Message handling: term checks, then dispatch by message type and role.

use bytes::Bytes;
use slog::{debug, warn};

use super::{Raft, election::Candidacy, role::StateRole};
use crate::{
    error::StepError,
    message::{Envelope, Message},
    types::{NodeId, Term},
};

impl Raft {
    /// Handles a message from another node. No message, however malformed, can put this node into an invalid
    /// state.
    pub(crate) fn step(&mut self, envelope: Envelope) -> Result<(), StepError> {
        let Envelope { from, to, term, message } = envelope;
        if to != self.id || from == self.id {
            return Err(StepError::Misdirected { from, to, id: self.id });
        }
        if term > Term::MAX {
            return Err(StepError::TermOverflow { from, term });
        }
        // Forwarded proposals and reads never change the receiver's term, so handle them before the term
        // checks. They are only valid in the term in which they were made.
        if let Message::Propose { proposals, order } = message {
            self.on_propose(from, term, proposals, order);
            return Ok(());
        }
        if let Message::ReadIndex { token } = message {
            self.on_read_index(from, term, token);
            return Ok(());
        }
        if !self.follows(from) && message.is_from_leader() {
            self.require_same_cluster(from, term)?;
        }
        if term < self.term {
            self.answer_older_term(from, term, &message);
            // Pre-votes do not raise a voter's term, so a response with a stale term may be the only way to
            // learn that voter's commit index.
            if let Message::PreVoteResponse { committed, .. } = message
                && self.membership.voters.contains(from)
            {
                self.learn_commit(from, committed)?;
            }
            return Ok(());
        }
        if term > self.term && !self.adopt_newer_term(from, term, &message) {
            return Ok(());
        }
        if message.is_from_leader() {
            if !self.follows(from) {
                self.follow_leader(from)?;
            }
            debug_assert!(
                self.follows(from),
                "{from} is the leader of term {term}, but this node follows {:?}",
                self.leader()
            );
            self.election_timer = self.now;
            self.leader_heard = self.now;
        }
        let is_pre_vote = matches!(message, Message::PreVoteRequest { .. } | Message::PreVoteResponse { .. });
        debug_assert!(
            term == self.term || is_pre_vote,
            "dispatching a message from term {term} in term {}",
            self.term
        );
        self.dispatch(from, term, message)
    }

    /// §5.1: a node that sees a newer term updates its own and becomes a follower.
    ///
    /// Returns whether the message should still be dispatched.
    fn adopt_newer_term(&mut self, from: NodeId, term: Term, message: &Message) -> bool {
        debug_assert!(term > self.term, "term {term} is not newer than {}", self.term);
        // Pre-votes carry the term of an election that has not started. No node is in that term yet.
        if matches!(message, Message::PreVoteRequest { .. } | Message::PreVoteResponse { granted: true, .. })
        {
            return true;
        }
        if let Some(why) = self.reason_to_keep_term(from, message) {
            self.ignore(from, message.name(), why);
            return false;
        }
        // Deviation: in the paper, a node adopts any newer term. A single message from a node with a corrupt
        // disk could then push the cluster to the maximum term, and prevent all further elections. We cap the
        // increase; a node that really is that far behind catches up in several steps.
        let next = term.min(Term(self.term.0.saturating_add(Term::STEP_MAX)));
        if next < term {
            warn!(
                self.logger,
                "{from} sent term {term}, far beyond local term {} (its disk may be corrupt, or another \
                 peer is impersonating it); advancing only to term {next}",
                self.term
            );
            self.become_follower(next, None);
            return false;
        }
        let leader = message.is_from_leader().then_some(from);
        debug!(self.logger, "{from} is in term {term}, newer than {} -> adopt it", self.term);
        self.become_follower(term, leader);
        true
    }

    /// Returns why this node ignores a message with a newer term, or `None` if it adopts the term.
    ///
    /// An unknown sender may be a new voter or leader, added by a change that this node has not applied yet
    /// (thesis §4.1). Its messages therefore cannot always be ignored, but need not be trusted while this
    /// node has an active leader.
    fn reason_to_keep_term(&self, from: NodeId, message: &Message) -> Option<&'static str> {
        if let Message::VoteRequest { transfer, committed, .. } = message {
            // The current leader may have asked the candidate to start this election.
            let is_wanted = *transfer && !self.is_known_non_member(from, *committed);
            return (!is_wanted && self.has_active_leader()).then_some("the leader is alive");
        }
        if self.membership.contains(from) {
            return None;
        }
        // A non-member cannot be responding to this node's requests, but it may be a new member that was
        // elected leader.
        let is_ignored = !message.is_from_leader() || self.has_active_leader();
        is_ignored.then_some("the sender is not a member")
    }

    /// §5.1: rejects a request with a stale term. The sender learns the current term from the response.
    fn answer_older_term(&mut self, from: NodeId, term: Term, message: &Message) {
        debug_assert!(term < self.term, "term {term} is not older than {}", self.term);
        match message {
            // Deviation: the paper responds with a failed AppendEntries, whose fields have no meaningful
            // values here. A heartbeat response is enough, because its envelope carries the newer term. The
            // response makes the leader step down, which also lets a candidate that is stuck in a higher term
            // than the leader's rejoin the cluster (thesis §6.2).
            Message::AppendRequest { .. } | Message::SnapshotRequest { .. } | Message::Heartbeat { .. } => {
                debug!(self.logger, "{from} leads term {term}, older than {} -> notify it", self.term);
                self.send(from, Message::HeartbeatResponse { echo: Bytes::new(), applied: None });
            }
            Message::PreVoteRequest { .. } => {
                self.send(from, Message::PreVoteResponse { granted: false, committed: None });
            }
            Message::VoteRequest { .. } => {
                self.send_after_write(from, Message::VoteResponse { granted: false, committed: None });
            }
            Message::VoteResponse { .. } => self.on_late_vote_response(from),
            Message::PreVoteResponse { .. }
            | Message::AppendAccepted { .. }
            | Message::AppendRejected { .. }
            | Message::VerifyMatch { .. }
            | Message::EntriesLost { .. }
            | Message::SnapshotWanted { .. }
            | Message::HeartbeatResponse { .. }
            | Message::CommitNotice { .. }
            | Message::Propose { .. }
            | Message::ProposeAccepted { .. }
            | Message::ProposeBuffered { .. }
            | Message::ProposeRejected { .. }
            | Message::TransferRequest
            | Message::TimeoutNow
            | Message::ReadIndex { .. }
            | Message::ReadIndexResponse { .. } => {
                self.ignore(from, message.name(), "stale term");
            }
        }
    }

    /// Dispatches a message by type and role. Except for pre-votes, the message is from the current term.
    fn dispatch(&mut self, from: NodeId, term: Term, message: Message) -> Result<(), StepError> {
        use StateRole::{Candidate, Follower, Leader, PreCandidate};
        let name = message.name();
        match (message, self.role.kind()) {
            (
                Message::PreVoteRequest { last, priority, committed },
                Follower | PreCandidate | Candidate | Leader,
            ) => {
                return self.on_pre_vote_request(from, term, Candidacy { last, priority, committed });
            }
            (
                Message::VoteRequest { last, priority, committed, transfer },
                Follower | PreCandidate | Candidate | Leader,
            ) => return self.on_vote_request(from, Candidacy { last, priority, committed }, transfer),
            // The sender may have been removed from the voters since the request was sent.
            (Message::PreVoteResponse { .. } | Message::VoteResponse { .. }, PreCandidate | Candidate)
                if !self.membership.voters.contains(from) => self.ignore(from, name, "the sender is not a voter"),
            (Message::PreVoteResponse { granted, committed }, PreCandidate) => {
                return self.on_pre_vote_response(from, term, granted, committed);
            }
            (Message::VoteResponse { granted, committed }, Candidate) => {
                return self.on_vote_response(from, granted, committed);
            }

            // `step` has made this node a follower of the sender.
            (Message::AppendRequest { previous, entries, commit }, Follower) => {
                return self.on_append_request(from, previous, entries, commit);
            }
            (Message::VerifyMatch { matched, losses }, Follower) => return self.on_verify_match(from, matched, losses),
            (Message::SnapshotRequest { snapshot, size }, Follower) => {
                return self.on_snapshot_request(from, snapshot, size);
            }
            (Message::Heartbeat { commit, leader_commit, echo }, Follower) => {
                return self.on_heartbeat(from, commit, leader_commit, echo);
            }
            (Message::CommitNotice { commit }, Follower) => return self.on_commit_notice(from, commit),

            (Message::AppendAccepted { matched }, Leader) => return self.on_append_accepted(from, matched),
            (Message::AppendRejected { rejected, hint }, Leader) => {
                return self.on_append_rejected(from, rejected, hint);
            }
            (Message::EntriesLost { hint, losses }, Leader) => return self.on_entries_lost(from, hint, losses),
            (Message::SnapshotWanted { index }, Leader) => return self.on_snapshot_wanted(from, index),
            (Message::HeartbeatResponse { echo, .. }, Leader) => self.on_heartbeat_response(from, &echo),

            (Message::ProposeRejected { sequences, is_storage_full }, Follower | PreCandidate | Candidate) => {
                self.on_propose_rejected(sequences, is_storage_full);
            }
            (Message::ProposeAccepted { sequences, first }, Follower | PreCandidate | Candidate) => {
                self.on_propose_accepted(sequences, first);
            }
            (Message::ProposeBuffered { sequences }, Follower) => self.on_propose_buffered(from, &sequences),
            (Message::ReadIndexResponse { token, index }, Follower) => self.on_read_index_response(&token, index),
            (Message::TransferRequest, Leader) => self.on_transfer_request(from),
            (Message::TimeoutNow, Follower) => self.on_timeout_now(from),

            // Stale responses to requests that this node sent in a previous role.
            (Message::VoteResponse { granted: true, .. }, Follower | PreCandidate) => self.on_late_vote_response(from),
            (Message::PreVoteResponse { .. }, Follower | Candidate | Leader)
            | (Message::VoteResponse { .. }, Follower | PreCandidate | Leader)
            | (Message::AppendAccepted { .. } | Message::HeartbeatResponse { .. }, Follower | PreCandidate | Candidate)
            | (Message::AppendRejected { .. } | Message::EntriesLost { .. }, Follower | PreCandidate | Candidate)
            | (Message::TransferRequest | Message::SnapshotWanted { .. }, Follower | PreCandidate | Candidate)
            | (Message::ProposeAccepted { .. } | Message::ProposeRejected { .. }, Leader)
            | (Message::ProposeBuffered { .. }, PreCandidate | Candidate | Leader)
            | (Message::TimeoutNow | Message::ReadIndexResponse { .. }, PreCandidate | Candidate | Leader)
            // Already handled or rejected by `step`.
            | (Message::Propose { .. } | Message::ReadIndex { .. }, Follower | PreCandidate | Candidate | Leader)
            | (Message::AppendRequest { .. } | Message::VerifyMatch { .. }, PreCandidate | Candidate | Leader)
            | (Message::SnapshotRequest { .. }, PreCandidate | Candidate | Leader)
            | (Message::Heartbeat { .. } | Message::CommitNotice { .. }, PreCandidate | Candidate | Leader) => {
                self.ignore(from, name, "not expected in this role");
            }
        }
        Ok(())
    }

    /// §5.2: a node that hears from the leader of the current term follows it.
    fn follow_leader(&mut self, from: NodeId) -> Result<(), StepError> {
        if let Some(leader) = self.leader() {
            // Reject the message: two leaders in one term could create different entries with the same ID.
            return Err(StepError::SecondLeader { from, leader, term: self.term });
        }
        self.become_follower(self.term, Some(from));
        Ok(())
    }
}
