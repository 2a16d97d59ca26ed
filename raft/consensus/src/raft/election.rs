//! Elections: who becomes the leader of a term (§5.2, §5.4.1), and pre-votes (thesis §9.6).
//!
//! In the order of an election: the election timer, the candidate's requests, the voters' answers, the
//! result; and then how a leader finds out that it should step down.
//!
//! # Slow disks
//!
//! Deviation: the paper assumes that an fsync is much faster than an election timeout (§5.6). An election
//! takes two in sequence, the candidate's and then a voter's. Three rules let it succeed anyway:
//!
//! 1. The election timer does not expire while this node's vote is being written, and restarts afterwards.
//! 2. Meanwhile the node rejects pre-votes, so that no rival disrupts the election in progress. If its disk
//!    hangs, this costs the others nothing, because it could not vote for them either.
//! 3. A candidate backs off if its own vote was slow, or if votes arrive after it has given up. A timeout
//!    alone causes no backoff, so partitions and split votes do not slow down later elections.
//!
//! The backoff ends when the node follows a leader. The winner keeps it until one of its writes is fast, and
//! waits longer before it takes its disk for hung. None of this affects safety or the timing of leases.

use alloc::vec::Vec;

use slog::debug;

use super::{Raft, role::Role};
use crate::{
    error::{CampaignError, StepError},
    message::Message,
    quorum::VoteResult,
    types::{EntryId, LogIndex, NodeId, Term},
};

/// The largest factor by which the timeout of an election grows.
const BACKOFF_MAX: u32 = 10;

/// How many times the duration of its own fsync a candidate waits for votes. A voter may have to finish
/// another write before it writes its vote, and the rest is a margin.
const FSYNCS_PER_VOTE: u64 = 3;

/// What a candidate tells its voters about itself.
#[derive(Clone, Copy)]
pub(crate) struct Candidacy {
    pub(crate) last: EntryId,
    pub(crate) priority: i64,
    pub(crate) committed: Option<EntryId>,
}

impl Raft {
    /// Advances the clock of a node that does not lead by one tick.
    pub(crate) fn tick_election(&mut self) {
        debug_assert!(!self.is_leader(), "the leader of term {} waits for a leader", self.term);
        self.take_turn_if_due();
        let factor = if self.would_disrupt_election() { self.election_backoff } else { 1 };
        let deadline = self.election_timer + self.election_timeout.saturating_mul(factor);
        if self.now < deadline || self.is_writing_vote() {
            return;
        }
        if let Err(error) = self.campaign() {
            debug!(self.logger, "{error} -> do not stand for election");
            // This node cannot start an election, but its leader is silent. So it forgets that leader, and
            // can vote for others.
            self.become_follower(self.term, None);
        }
    }

    /// Whether a timeout would end an election in which this node has voted. A voter that asks for pre-votes
    /// ends nothing. A node that has not voted must not back off: each attempt of a candidate that cannot win
    /// restarts its timer, so it would never campaign.
    fn would_disrupt_election(&self) -> bool {
        matches!(self.role, Role::Candidate(_)) || (self.vote.is_some() && !self.config.pre_vote)
    }

    /// Starts an election, or first a round of pre-votes.
    pub(crate) fn campaign(&mut self) -> Result<(), CampaignError> {
        self.require_electable()?;
        // The leader's lease relies on this node not to vote for others, and a candidate votes for itself.
        // This also matters if a change of membership has just made this node the only voter, because the
        // leader may not have applied that change yet.
        if self.is_bound_by_lease() {
            return Err(CampaignError::BoundByLease);
        }
        if self.config.pre_vote {
            self.ask_for_pre_votes();
        } else {
            self.ask_for_votes(false);
        }
        Ok(())
    }

    /// Thesis §3.10: starts an election because the leader has asked for it. No pre-votes are needed then.
    pub(crate) fn campaign_for_transfer(&mut self) -> Result<(), CampaignError> {
        self.require_electable()?;
        if self.is_storage_full {
            return Err(CampaignError::StorageFull);
        }
        self.ask_for_votes(true);
        Ok(())
    }

    fn require_electable(&self) -> Result<(), CampaignError> {
        if self.is_leader() {
            return Err(CampaignError::AlreadyLeader);
        }
        if !self.membership.voters.contains(self.id) {
            return Err(CampaignError::NotVoter);
        }
        if self.has_lost_entries() {
            return Err(CampaignError::LostEntries);
        }
        // The log is being replaced by a snapshot. At this moment, neither the old log nor the new one is
        // completely on disk.
        if self.log.is_installing() {
            return Err(CampaignError::InstallingSnapshot);
        }
        // Otherwise, it could be elected by voters that are no longer in the membership.
        if self.log.has_unapplied_change() {
            return Err(CampaignError::UnappliedChange);
        }
        if self.term >= Term::LAST {
            return Err(CampaignError::LastTerm);
        }
        Ok(())
    }

    fn ask_for_pre_votes(&mut self) {
        self.become_pre_candidate();
        // `has_precedence` compares these two, to find out whether the requests are of this tick.
        debug_assert!(
            self.now == self.election_timer,
            "the timer began at {:?}, not now",
            self.election_timer
        );
        let Candidacy { last, priority, committed } = self.candidacy();
        // The request carries the term of the election that this node would start.
        let term = self.term.next();
        for voter in self.other_voters() {
            self.send_in_term(voter, term, Message::PreVoteRequest { last, priority, committed });
        }
        self.count_pre_vote(self.id, true);
    }

    fn ask_for_votes(&mut self, transfer: bool) {
        self.become_candidate();
        let Candidacy { last, priority, committed } = self.candidacy();
        // The leader has chosen this node as its successor, so its priority must not matter.
        let priority = if transfer { i64::MAX } else { priority };
        debug_assert!(self.vote == Some(self.id), "asks for votes, and has voted for {:?}", self.vote);
        for voter in self.other_voters() {
            // The requests wait until this node's vote for itself is durable. Otherwise, it could crash,
            // forget that vote, and vote for another candidate in the same term.
            let request = Message::VoteRequest { last, priority, committed, transfer };
            self.send_after_write(voter, request);
        }
    }

    /// Whether this node has voted in an undecided election, and the vote is not durable yet.
    fn is_writing_vote(&self) -> bool {
        self.vote_write.is_some() && self.leader().is_none()
    }

    fn candidacy(&self) -> Candidacy {
        let last = self.log.last_id();
        let committed = self.last_committed();
        let index = committed.unwrap_or_default().index;
        debug_assert!(index <= last.index, "entry {index} is committed, and the log ends at {last}");
        Candidacy { last, priority: self.priority(), committed }
    }

    /// A leader with a full disk could accept no proposals, so every other node is preferred. But it can lead
    /// if there is no other choice, for example if all disks are full: then at least reads go on.
    fn priority(&self) -> i64 {
        if self.is_storage_full { i64::MIN } else { self.config.election_priority }
    }

    /// §5.4.1: the candidate's log must be at least as up to date as the voter's. If the two are equally up
    /// to date, the voter refuses a candidate of lower priority than its own. A node that has no vote, as far
    /// as it knows, does not do that, because it will never be a candidate itself.
    pub(crate) fn accepts(&self, candidacy: Candidacy) -> bool {
        let own = self.log.last_id();
        let is_preferred = candidacy.priority >= self.priority() || !self.membership.voters.contains(self.id);
        candidacy.last > own || (candidacy.last == own && is_preferred)
    }

    /// Whether this node has asked for pre-votes in the same tick as `candidate`, and has precedence because
    /// its id is greater. This applies only if their logs and priorities are equal.
    ///
    /// Without this rule, both nodes could grant each other the pre-vote, start an election, and vote for
    /// themselves. If both votes are needed for a majority, nobody is elected, and the cluster waits for
    /// another election timeout.
    ///
    /// The precedence ends with the tick. Otherwise, a node whose own requests are lost could keep others
    /// from being elected. In a failover it lasts until the election timeout, because the next voter asks
    /// only a few ticks later.
    fn has_precedence(&self, candidate: NodeId, candidacy: Candidacy) -> bool {
        let asks_now = matches!(self.role, Role::PreCandidate(_)) && self.now == self.election_timer;
        let is_caught_up = candidacy.last == self.log.last_id() && candidacy.priority == self.priority();
        (asks_now || self.is_taking_turn()) && is_caught_up && self.id > candidate
    }

    /// Whether a candidate is certainly not a member: it is not in this node's membership, and it does not
    /// know of a later one.
    ///
    /// A voter that was added recently knows that the entry which has added it is committed, and this node
    /// has not applied that entry yet. A node that was removed, or never was a member, knows no such entry.
    pub(crate) fn is_known_non_member(&self, candidate: NodeId, committed: Option<EntryId>) -> bool {
        let knows_more = committed.is_some_and(|committed| committed.index > self.log.applied());
        self.membership.is_known() && !knows_more && !self.membership.contains(candidate)
    }

    fn other_voters(&self) -> Vec<NodeId> {
        self.membership.voters.nodes().filter(|voter| *voter != self.id).collect()
    }

    /// Whether this node has heard from its leader within an election timeout, or is a leader that a quorum
    /// answers. Then the cluster needs no other leader (thesis §4.2.3). So a node that has only lost its own
    /// connection gets no votes.
    pub(crate) fn has_active_leader(&self) -> bool {
        let follows = self.config.check_quorum
            && self.leader().is_some()
            && self.now < self.election_timer + self.config.election_ticks;
        follows || self.is_bound_by_lease()
    }

    /// Thesis §6.4.1: a leader's lease relies on this node not to vote for an election timeout after each
    /// heartbeat. This also holds if this node has heard of a newer term since then, because the leader may
    /// not have.
    fn is_bound_by_lease(&self) -> bool {
        self.config.lease_reads && self.now < self.leader_heard + self.config.election_ticks
    }

    /// Answers a pre-vote request for `term`. The term and the vote of this node do not change.
    pub(crate) fn on_pre_vote_request(
        &mut self,
        candidate: NodeId,
        term: Term,
        candidacy: Candidacy,
    ) -> Result<(), StepError> {
        let granted = self.answer_pre_vote(candidate, term, candidacy);
        if granted { Ok(()) } else { self.learn_commit(candidate, candidacy.committed) }
    }

    /// Grants or refuses a pre-vote. Returns whether it was granted.
    pub(crate) fn answer_pre_vote(&mut self, candidate: NodeId, term: Term, candidacy: Candidacy) -> bool {
        let vote_is_free = term > self.term || self.vote == Some(candidate);
        let candidate_is_current = self.accepts(candidacy);
        let may_vote = !self.has_lost_entries()
            && !self.has_active_leader()
            && !self.is_writing_vote()
            && !self.has_precedence(candidate, candidacy)
            && !self.is_known_non_member(candidate, candidacy.committed);
        let is_granted = vote_is_free && candidate_is_current && may_vote;
        if is_granted {
            debug!(self.logger, "{candidate} could win term {term} -> grant pre-vote");
            // The answer carries the term of the request. Otherwise the candidate would take it for a late
            // answer.
            self.send_in_term(candidate, term, Message::PreVoteResponse { granted: true, committed: None });
            self.on_pre_vote_granted();
        } else {
            // A refusal carries this node's own term, so that a candidate that is behind catches up and can
            // win the next election.
            self.explain_rejection(candidate, candidacy);
            let committed = self.last_committed();
            self.send(candidate, Message::PreVoteResponse { granted: false, committed });
            self.on_pre_vote_rejected(candidate, term, candidacy);
        }
        is_granted
    }

    /// Answers a candidate that asks for this node's vote in the current term.
    pub(crate) fn on_vote_request(
        &mut self,
        candidate: NodeId,
        candidacy: Candidacy,
        transfer: bool,
    ) -> Result<(), StepError> {
        // §5.2: each server votes for at most one candidate in a term, first come, first served.
        let vote_is_free = match self.vote {
            Some(voted_for) => voted_for == candidate,
            None => self.leader().is_none(),
        };
        // §5.4.1: the voter denies its vote if its own log is more up to date.
        let candidate_is_current = self.accepts(candidacy);
        // If the leader itself has asked the candidate to start the election, it has no lease any more.
        let lease_allows = transfer || !self.is_bound_by_lease();

        let may_vote = lease_allows
            && !self.has_lost_entries()
            && !self.log.is_installing()
            && !self.is_known_non_member(candidate, candidacy.committed);
        let granted = vote_is_free && candidate_is_current && may_vote;
        if granted {
            debug!(self.logger, "{candidate} asks first in term {} -> grant vote", self.term);
            // §5.4.1: otherwise, the new leader might lack committed entries.
            let own = self.log.last_id();
            debug_assert!(
                candidacy.last >= own,
                "{candidate}'s log ends at {}, and this one at {own}",
                candidacy.last
            );
            self.vote_for(candidate);
        } else {
            self.explain_rejection(candidate, candidacy);
        }
        let committed = if granted { None } else { self.last_committed() };
        self.send_after_write(candidate, Message::VoteResponse { granted, committed });
        if granted { Ok(()) } else { self.learn_commit(candidate, candidacy.committed) }
    }

    /// The last committed entry. Candidates tell it to their voters, and voters tell it when they refuse.
    fn last_committed(&self) -> Option<EntryId> {
        let index = self.log.committed();
        // This is only a hint, so it can be left out if storage cannot be read.
        let term = self.log.term(index).ok().flatten();
        if index == LogIndex::ZERO {
            return None;
        }
        term.map(|term| EntryId { term, index })
    }

    /// A candidate, or a voter that refuses, has told its last committed entry. If this node has the same
    /// entry, its log is equal up to there, and also committed.
    ///
    /// Without this, two nodes that need each other's votes could wait for ever: the one with the longer log
    /// cannot be a candidate, and does not learn why. For example, the longer log may be that of a leader
    /// that has removed itself, and the other node does not know that the change is committed.
    pub(crate) fn learn_commit(&mut self, from: NodeId, committed: Option<EntryId>) -> Result<(), StepError> {
        let Some(committed) = committed.filter(|id| id.index > self.log.committed()) else { return Ok(()) };
        if self.is_leader() || !self.log.contains(committed)? {
            return Ok(());
        }
        debug!(self.logger, "{from} knows entry {committed} to be committed -> commit");
        self.log.commit_to(committed.index);
        let is_campaigning = matches!(self.role, Role::PreCandidate(_) | Role::Candidate(_));
        if is_campaigning && self.log.has_unapplied_change() {
            debug!(self.logger, "a change of membership is among it -> stand no more until it is applied");
            self.become_follower(self.term, None);
        }
        Ok(())
    }

    /// Continues the election if the writes up to `written` have made this node's vote durable. Returns
    /// whether they have.
    #[inline]
    pub(crate) fn on_vote_persisted(&mut self, written: u64) -> bool {
        let is_durable = self.vote_write.is_some_and(|write| written >= write);
        if !is_durable {
            return false;
        }
        self.vote_write = None;
        // The vote, or the request for votes, is sent only now, so the timer restarts.
        match self.role {
            Role::Follower { leader: None } => self.election_timer = self.now,
            Role::Candidate(_) => {
                let wait_ticks = FSYNCS_PER_VOTE * (self.now.0 - self.election_timer.0);
                let factor = wait_ticks.div_ceil(self.config.election_ticks.into());
                self.back_off(u32::try_from(factor).unwrap_or(u32::MAX));
                self.election_timer = self.now;
                // §5.2: a candidate votes for itself. If that counted before it is durable, a sole voter could
                // lead a term, crash, forget the term, and lead it again with other entries.
                self.count_vote(self.id, true);
            }
            Role::Follower { leader: Some(_) } | Role::PreCandidate(_) | Role::Leader(_) => {}
        }
        true
    }

    /// Handles a vote response for an election that has ended. If there is still no leader, this node gave
    /// up too early. The backoff triples once per term, however many responses are late.
    pub(crate) fn on_late_vote_response(&mut self, voter: NodeId) {
        self.ignore(voter, "vote_response", "its election has ended");
        if self.leader().is_none() && self.membership.voters.contains(voter) && self.backoff_term < self.term
        {
            self.backoff_term = self.term;
            self.back_off(3 * self.election_backoff);
        }
    }

    fn back_off(&mut self, factor: u32) {
        let factor = factor.min(BACKOFF_MAX);
        if factor > self.election_backoff {
            debug!(self.logger, "votes are slow -> wait {factor} times as long for an election");
            self.election_backoff = factor;
        }
    }

    fn explain_rejection(&self, candidate: NodeId, candidacy: Candidacy) {
        let Candidacy { last, priority, .. } = candidacy;
        let own = self.log.last_id();
        if self.has_lost_entries() {
            debug!(
                self.logger,
                "its own log ends at {own}, and lacks what it had acknowledged -> refuse {candidate}"
            );
        } else if self.is_known_non_member(candidate, candidacy.committed) {
            debug!(self.logger, "{candidate} is no member -> refuse");
        } else if last < own {
            debug!(self.logger, "{candidate}'s log {last} is behind {own} -> refuse");
        } else if !self.accepts(candidacy) {
            debug!(self.logger, "{candidate}'s priority {priority} is below {} -> refuse", self.priority());
        } else if let Some(leader) = self.leader() {
            debug!(self.logger, "{leader} leads -> refuse {candidate}");
        } else if self.is_bound_by_lease() {
            debug!(self.logger, "a leader may have a lease -> refuse {candidate}");
        } else if self.has_precedence(candidate, candidacy) {
            debug!(self.logger, "asks for pre-votes itself, with a greater id -> refuse {candidate}");
        } else if let Some(voted_for) = self.vote {
            debug!(self.logger, "has voted for {voted_for} -> refuse {candidate}");
        } else if self.is_writing_vote() {
            debug!(self.logger, "its last vote is not durable yet -> refuse {candidate}");
        } else {
            debug!(self.logger, "{candidate} is behind term {} -> refuse", self.term);
        }
    }

    pub(crate) fn on_pre_vote_response(
        &mut self,
        voter: NodeId,
        term: Term,
        granted: bool,
        committed: Option<EntryId>,
    ) -> Result<(), StepError> {
        self.learn_commit(voter, committed)?;
        if granted && term != self.term.next() {
            // This grant belongs to an earlier round of pre-votes.
            self.ignore(voter, "pre_vote_response", "it is for another term");
        } else if granted || !self.is_taking_turn() {
            // In a failover, a voter that has refused may answer again.
            self.count_pre_vote(voter, granted);
        }
        Ok(())
    }

    pub(crate) fn on_vote_response(
        &mut self,
        voter: NodeId,
        granted: bool,
        committed: Option<EntryId>,
    ) -> Result<(), StepError> {
        self.learn_commit(voter, committed)?;
        self.count_vote(voter, granted);
        Ok(())
    }

    fn count_pre_vote(&mut self, voter: NodeId, granted: bool) {
        if let Role::PreCandidate(ballot) = &mut self.role {
            ballot.record(voter, granted);
        }
        self.recount_votes();
    }

    fn count_vote(&mut self, voter: NodeId, granted: bool) {
        if let Role::Candidate(ballot) = &mut self.role {
            ballot.record(voter, granted);
        }
        self.recount_votes();
    }

    /// Checks whether the election is decided. This is called after each answer, and when the voters have
    /// changed.
    pub(crate) fn recount_votes(&mut self) {
        match &self.role {
            Role::PreCandidate(ballot) => match ballot.result(&self.membership.voters) {
                VoteResult::Won => self.ask_for_votes(false),
                VoteResult::Lost => self.on_election_lost(),
                VoteResult::Pending => {}
            },
            Role::Candidate(ballot) => match ballot.result(&self.membership.voters) {
                VoteResult::Won => self.become_leader(),
                VoteResult::Lost => self.on_election_lost(),
                VoteResult::Pending => {}
            },
            Role::Follower { .. } | Role::Leader(_) => {}
        }
    }

    fn on_election_lost(&mut self) {
        let role = self.role.kind();
        debug_assert!(!self.is_leader(), "a {role} gives up an election that it has won");
        debug!(self.logger, "so many refuse that no quorum can be had -> give up");
        self.become_follower(self.term, None);
    }

    /// Thesis §6.2: a leader steps down if no quorum has answered it within an election timeout.
    pub(crate) fn check_quorum(&mut self) {
        let id = self.id;
        let Some(leader) = self.role.as_leader_mut() else { return };
        let progress = &leader.progress;
        let is_active = |node| node == id || progress.of(node).is_some_and(|p| p.recent_active);
        let has_quorum = self.membership.voters.is_quorum(is_active);
        for (_, progress) in leader.progress.iter_mut() {
            progress.recent_active = false;
        }
        if !has_quorum {
            slog::info!(self.logger, # "election", "no quorum was heard for an election timeout -> step down");
            self.become_follower(self.term, None);
        }
    }

    /// A leader whose disk hangs can commit little or nothing, but its heartbeats would keep the followers
    /// from electing another one. So it steps down.
    pub(crate) fn step_down_if_disk_stalls(&mut self) {
        let Role::Leader(leader) = &mut self.role else { return };
        let wrote_within_one_tick = self.log.durable() > leader.last_index_at_tick;
        leader.last_index_at_tick = self.log.last_index();
        if wrote_within_one_tick {
            self.election_backoff = 1;
        }
        // If even its election was slow, all disks may be, and another leader would do no better. The limit
        // then covers at least six fsyncs, because a storage may need several for one write.
        let limit = self.config.write_stall_ticks().saturating_mul(self.election_backoff.div_ceil(2));
        let oldest = self.log.tick_writes(self.now);
        if oldest.is_some_and(|since| self.now >= since + limit) {
            slog::warn!(
                self.logger,
                "the disk has finished no write for {limit} ticks -> step down, so that a node with a working disk can lead; check this disk"
            );
            self.become_follower(self.term, None);
        }
    }
}
