//! Raft as an executable specification: what a server must do at each step.
//!
//! The code follows the TLA+ specification in Ongaro's thesis (appendix B) and etcd's variant,
//! `etcdraft.tla`, and uses their names. It is deliberately independent of this project's implementation, so
//! that the two do not share bugs. [`tracer`] runs the specification alongside every node and compares them
//! after each call.
//!
//! The invariants in `oracle.rs` accept any state that is still safe. The specification also prescribes the
//! exact vote, commit index and acknowledgements. It does not model disks that lose entries, which never
//! happens in this test.
//!
//! # Amendments
//! The original specification does not cover everything that a correct server may do or a real server needs.
//! The code refers to the following differences by number.
//!
//! 1. **A message with a newer term may be ignored**, as if the network had dropped it. A server with a live
//!    leader ignores vote requests this way (thesis §4.2.3).
//! 2. **A term is adopted in steps** of [`Term::STEP_MAX`], so that one corrupt message cannot exhaust the
//!    terms.
//! 3. **A vote may be rejected where the original grants it**, to honor a leader's lease or because the
//!    candidate has a lower priority. Rejecting a vote is always safe.
//! 4. **Only a voter's first response counts.** The original counts a grant that follows a rejection.
//! 5. **A candidate's own vote counts only once it is durable.** Otherwise a crash could let it campaign
//!    twice in one term.
//! 6. **Appends and heartbeats with a stale term get a heartbeat response.** This tells the old leader the
//!    new term, which is the only purpose of the original's rejection.
//! 7. **A heartbeat commits only entries that appends have matched** in this term. The original trusts the
//!    leader, which is unsafe if the server's disk was restored from an older copy.
//! 8. **Vote rejections carry the commit index.** Otherwise two servers that need each other's votes could
//!    wait forever.
//! 9. **The leader's own copy counts only once it is durable** (thesis §10.2.1). In the original, the leader
//!    acknowledges its own entries immediately.
//! 10. **A second leader in the same term is rejected.** Only a stray message can cause this, and the
//!     original has none. A sole voter that voted for itself also rejects leaders of later terms.
//! 11. **A membership change takes effect when it is applied**, as in etcd. Joint configurations are
//!     included, although etcd's specification omits them.
//! 12. **A read index response carries the commit index**, like a heartbeat. The original has no reads.
//! 13. **A change includes its base configuration**, for servers that do not know the initial one. In the
//!     original, all servers know it.
//! 14. **A vote request may be retransmitted,** as if the network had duplicated it.

mod log;
mod membership;
mod tests;
mod tracer;

use std::collections::BTreeMap;

use log::Log;
use membership::voters;
use quorate_consensus::{Entries, EntryId, HardState, LogIndex, Membership, NodeId, Snapshot, Term};
pub(crate) use tracer::SpecificationTracer;

use crate::memberships::is_quorum;

/// The role of a server. The specification has no name for pre-candidates, and counts them as followers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    Follower,
    Candidate,
    Leader,
}

/// A message that a server must send.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Reply {
    /// `RequestVote`.
    VoteRequest { last: EntryId },
    /// The answer to a `RequestVoteRequest`. `None` if the server may choose: amendment 3.
    Vote { granted: Option<bool> },
    /// A successful `AppendEntriesResponse`.
    Accepted { matched: LogIndex },
    /// A failed `AppendEntriesResponse`.
    Rejected { rejected: LogIndex, hint: EntryId },
    /// The answer to a heartbeat.
    Heartbeat,
}

/// One server.
struct Server {
    id: NodeId,
    current_term: Term,
    voted_for: Option<NodeId>,
    state: State,
    log: Log,
    commit_index: LogIndex,
    config: Membership,
    /// On a candidate: the answers of the voters.
    votes_responded: BTreeMap<NodeId, bool>,
    /// On a leader: up to where each follower has acknowledged the log.
    match_index: BTreeMap<NodeId, LogIndex>,
    /// Appends of this term have shown that the log equals the leader's up to here: amendment 7.
    shown: LogIndex,
    /// The messages that the next `Ready` must contain, with their recipients and terms.
    replies: Vec<(NodeId, Term, Reply)>,
}

impl Server {
    /// `Restart`: a server that begins with what its disk holds.
    fn restart(id: NodeId, hard_state: HardState, log: Log, config: Membership) -> Self {
        Self {
            id,
            current_term: hard_state.term,
            voted_for: hard_state.vote,
            state: State::Follower,
            log,
            commit_index: hard_state.commit,
            config,
            votes_responded: BTreeMap::new(),
            match_index: BTreeMap::new(),
            shown: LogIndex::ZERO,
            replies: Vec::new(),
        }
    }

    /// `UpdateTerm`: "Any RPC with a newer term causes the recipient to advance its term first."
    fn update_term(&mut self, term: Term) {
        self.current_term = term;
        self.voted_for = None;
        self.state = State::Follower;
        self.shown = LogIndex::ZERO;
    }

    /// `Timeout`: "Server i times out and starts a new election."
    fn timeout(&mut self) {
        self.update_term(self.current_term.next());
        self.state = State::Candidate;
        self.voted_for = Some(self.id);
        self.votes_responded.clear();
        let (id, last) = (self.id, self.log.last());
        for voter in voters(&self.config).into_iter().filter(|voter| *voter != id) {
            self.reply(voter, Reply::VoteRequest { last });
        }
    }

    /// `HandleRequestVoteRequest`. Returns whether the original specification grants the vote.
    fn handle_vote_request(&mut self, candidate: NodeId, last: EntryId) -> bool {
        // An `EntryId` is ordered by its term, then by its index, as `logOk` demands.
        let log_ok = last >= self.log.last();
        log_ok && self.voted_for.is_none_or(|voted_for| voted_for == candidate)
    }

    /// `HandleRequestVoteResponse`.
    fn handle_vote_response(&mut self, voter: NodeId, granted: bool) {
        if self.state == State::Candidate {
            // Amendment 4.
            self.votes_responded.entry(voter).or_insert(granted);
        }
    }

    /// Whether `BecomeLeader` is enabled: a quorum has granted its vote.
    fn is_elected(&self) -> bool {
        let has_granted = |voter| self.votes_responded.get(&voter) == Some(&true);
        self.state == State::Candidate && is_quorum(&self.config, has_granted)
    }

    /// `BecomeLeader`. A leader opens its term with an entry of its own (§8).
    fn become_leader(&mut self) {
        self.state = State::Leader;
        self.match_index.clear();
        self.client_request();
    }

    /// `ClientRequest`: "Leader i receives a client request to add v to the log."
    fn client_request(&mut self) {
        self.log.push(self.current_term);
    }

    /// `HandleAppendEntriesRequest`, for a message of the current term.
    fn handle_append(&mut self, leader: NodeId, previous: EntryId, entries: &Entries, commit: LogIndex) {
        let last_new = LogIndex(previous.index.0 + entries.len() as u64);
        // `AppendEntriesAlreadyDone`: what is committed is equal everywhere.
        let is_committed = previous.index < self.commit_index;
        if is_committed && last_new <= self.commit_index {
            return self.accept(leader, self.commit_index);
        }
        if !is_committed && !self.log.holds(previous) {
            // The leader has no later term up to `previous`, so the logs cannot match beyond this hint
            // (§5.3).
            let hint = self.log.last_at_most(previous);
            return self.reply(leader, Reply::Rejected { rejected: previous.index, hint });
        }
        // `HasNoConflict`: truncate only on a conflict, even if the log extends beyond the message.
        if let Some(first) =
            entries.iter().find(|entry| entry.id.index > self.commit_index && !self.log.holds(entry.id))
        {
            self.log.truncate(first.id.index.previous());
            let new = entries.iter().skip_while(|entry| entry.id.index < first.id.index);
            new.for_each(|entry| self.log.push(entry.id.term));
        }
        self.commit_index = self.commit_index.max(commit.min(last_new));
        self.accept(leader, last_new);
    }

    fn accept(&mut self, leader: NodeId, matched: LogIndex) {
        self.shown = self.shown.max(matched);
        self.reply(leader, Reply::Accepted { matched });
    }

    /// Handles the commit index in a heartbeat or commit notice.
    fn handle_commit(&mut self, leader: NodeId, commit: LogIndex) {
        // Amendment 7. The rejection prompts the leader to send an append that matches more of the log.
        if commit > self.shown.max(self.commit_index) && commit <= self.log.last().index {
            let hint = self.log.last();
            self.reply(leader, Reply::Rejected { rejected: hint.index.next(), hint });
        }
        if commit <= self.log.last().index {
            self.commit_index = self.commit_index.max(commit.min(self.shown));
        }
    }

    /// Handles a snapshot, which the original specification models as an append of all entries that it
    /// covers.
    fn handle_snapshot(&mut self, leader: NodeId, snapshot: &Snapshot) {
        let last = snapshot.last;
        if last.index <= self.commit_index {
            return self.accept(leader, self.commit_index);
        }
        if !self.log.holds(last) {
            self.log.install(last);
            self.config = snapshot.membership.clone();
        }
        self.commit_index = last.index;
        self.accept(leader, last.index);
    }

    /// `AdvanceCommitIndex`: the last entry of the current term that a quorum has makes everything up to it
    /// committed.
    fn advance_commit_index(&mut self) {
        let agree_index = self.match_index.values().copied().chain([self.log.durable()]);
        let own = (self.id, self.log.durable());
        let matches = |server, index| {
            let matched = if server == own.0 { Some(own.1) } else { self.match_index.get(&server).copied() };
            matched.is_some_and(|matched| matched >= index)
        };
        let agreed =
            agree_index.filter(|index| is_quorum(&self.config, |server| matches(server, *index))).max();
        if let Some(index) = agreed.filter(|index| self.log.term(*index) == Some(self.current_term)) {
            self.commit_index = self.commit_index.max(index);
        }
    }

    fn reply(&mut self, to: NodeId, reply: Reply) {
        self.replies.push((to, self.current_term, reply));
    }
}
