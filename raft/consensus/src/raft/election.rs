//! Leader election (§5.2, §5.4.1) and pre-vote (thesis §9.6).
//!
//! The code is in protocol order: the election timer, vote requests, vote responses, the tally, and finally
//! the checks that make a leader step down.
//!
//! # Slow disks
//!
//! Deviation: the paper assumes that an fsync is much faster than an election timeout (§5.6). An election
//! needs two sequential fsyncs: the candidate's, then a voter's. Three rules let it succeed on slow disks:
//!
//! 1. The election timer does not expire while this node's vote is being written, and restarts afterwards.
//! 2. Meanwhile the node rejects pre-votes, so that no rival disrupts the election in progress. If its disk
//!    hangs, the rejections cost other candidates nothing, because the node could not vote for them anyway.
//! 3. A candidate backs off if its own vote was slow, or if votes arrive after it has given up. A timeout
//!    alone causes no backoff, so partitions and split votes do not slow down later elections. While it
//!    backs off, it retransmits its vote requests after each ordinary timeout, in case they were lost.
//!
//! The backoff resets when the node follows a leader. The winner keeps its backoff until one of its writes is
//! fast, and in the meantime waits longer before declaring its disk stalled. None of this affects safety or
//! lease timing.
//!
//! # Priorities
//!
//! Deviation: a voter **vetoes** a candidate with an equal log and a lower priority than its own. A veto must
//! not leave the cluster without a leader, so:
//!
//! 1. A voter that cannot campaign does not veto. One that its driver reports as unfit yields to all fit ones.
//! 2. A voter that vetoes a pre-vote campaigns in the candidate's place: see `failover.rs`.
//! 3. A voter stops vetoing if no leader has emerged an election timeout after its first veto. This covers
//!    the obstacles that it cannot see, such as a partition. A leader's vetoes do not expire, so this rule
//!    relies on `check_quorum` to make a leader without a majority step down.

use alloc::vec::Vec;

use slog::debug;

use super::{Raft, role::Role};
use crate::{
    error::{CampaignError, StepError},
    message::Message,
    quorum::VoteResult,
    types::{EntryId, LogIndex, NodeId, Term, Tick},
};

/// The maximum election timeout multiplier.
const BACKOFF_MAX: u32 = 10;

/// How long a candidate waits for votes, as a multiple of its own fsync latency. A voter may have to finish
/// another write before persisting its vote; the rest is margin.
const FSYNCS_PER_VOTE: u64 = 3;

/// The candidate's state, as sent in vote and pre-vote requests.
#[derive(Clone, Copy)]
pub(crate) struct Candidacy {
    pub(crate) last: EntryId,
    pub(crate) priority: i64,
    pub(crate) committed: Option<EntryId>,
}

impl Raft {
    /// Handles a tick on a non-leader.
    pub(crate) fn tick_election(&mut self) {
        debug_assert!(!self.is_leader(), "tick_election called on the leader of term {}", self.term);
        self.take_turn_if_due();
        let factor = if self.would_disrupt_election() { self.election_backoff } else { 1 };
        let deadline = self.election_timer + self.election_timeout.saturating_mul(factor);
        if self.is_writing_vote() {
            return;
        }
        if self.now < deadline {
            let waited = self.now.0 - self.election_timer.0;
            if waited.is_multiple_of(self.election_timeout.into()) {
                self.request_missing_votes();
            }
            return;
        }
        if let Err(error) = self.campaign() {
            debug!(self.logger, "{error} -> do not campaign");
            // This node cannot campaign. Forget the unresponsive leader so that it can at least vote for
            // others.
            self.become_follower(self.term, None);
        }
    }

    /// Whether timing out would abort an election in which this node voted. Requesting pre-votes aborts
    /// nothing. A node that has not voted must not back off: every attempt by an unelectable candidate resets
    /// the node's timer, so with a longer timeout the node would never campaign.
    fn would_disrupt_election(&self) -> bool {
        matches!(self.role, Role::Candidate(_)) || (self.vote.is_some() && !self.config.pre_vote)
    }

    /// Starts an election, preceded by a pre-vote round if enabled.
    pub(crate) fn campaign(&mut self) -> Result<(), CampaignError> {
        self.require_electable()?;
        // The leader's lease depends on this node not voting for anyone else, including itself. This holds
        // even if a membership change just made this node the sole voter, because the leader may not have
        // applied that change yet.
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

    /// Thesis §3.10: starts an election for a leadership transfer, skipping pre-vote.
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
        // With a stale membership, this node could be elected by voters that were removed.
        if self.log.has_unapplied_change() {
            return Err(CampaignError::UnappliedChange);
        }
        if self.term >= Term::MAX {
            return Err(CampaignError::LastTerm);
        }
        Ok(())
    }

    fn ask_for_pre_votes(&mut self) {
        self.become_pre_candidate();
        // `has_precedence` relies on this equality to detect pre-vote requests sent in the current tick.
        debug_assert!(
            self.now == self.election_timer,
            "election timer started at {:?}, not in the current tick",
            self.election_timer
        );
        for voter in self.other_voters() {
            self.request_pre_vote(voter);
        }
        self.count_pre_vote(self.id, true);
    }

    pub(crate) fn request_pre_vote(&mut self, voter: NodeId) {
        let Candidacy { last, priority, committed } = self.candidacy();
        // The request carries the term of the election that this node would start.
        self.send_in_term(voter, self.term.next(), Message::PreVoteRequest { last, priority, committed });
    }

    fn ask_for_votes(&mut self, transfer: bool) {
        self.become_candidate(transfer);
        self.request_missing_votes();
    }

    /// If this node is a candidate, requests the votes of all voters that have not responded.
    fn request_missing_votes(&mut self) {
        let Role::Candidate(ballot) = &self.role else { return };
        let transfer = ballot.is_transfer;
        let mut voters = self.other_voters();
        voters.retain(|voter| ballot.answer(*voter).is_none());
        let Candidacy { last, priority, committed } = self.candidacy();
        // The leader has chosen this node as its successor, so its priority must not matter.
        let priority = if transfer { i64::MAX } else { priority };
        debug_assert!(self.vote == Some(self.id), "requesting votes after voting for {:?}", self.vote);
        for voter in voters {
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
        debug_assert!(index <= last.index, "commit index {index} is beyond last entry {last}");
        Candidacy { last, priority: self.priority(), committed }
    }

    /// The effective election priority. A node with a full disk cannot accept proposals, so it gets the
    /// lowest. It can still win as a last resort, for example if all disks are full, which keeps reads
    /// available. An unfit node ranks just above it.
    pub(crate) fn priority(&self) -> i64 {
        if self.is_storage_full {
            i64::MIN
        } else if self.is_unfit {
            i64::MIN + 1
        } else {
            self.config.election_priority
        }
    }

    /// §5.4.1: the candidate's log must be at least as up to date as the voter's. On a tie, the voter may
    /// veto a candidate with a lower priority than its own.
    pub(crate) fn accepts(&self, candidacy: Candidacy) -> bool {
        let own = self.log.last_id();
        let is_preferred = candidacy.priority >= self.priority() || !self.may_veto();
        candidacy.last > own || (candidacy.last == own && is_preferred)
    }

    /// Whether this node rejects a candidate only because of its priority.
    fn vetoes(&self, candidacy: Candidacy) -> bool {
        candidacy.last == self.log.last_id() && !self.accepts(candidacy)
    }

    /// Whether this node can expect to lead in place of a candidate that it rejects.
    fn may_veto(&self) -> bool {
        let can_lead = self.is_leader() || self.require_electable().is_ok();
        let has_expired =
            self.vetoing_since().is_some_and(|since| self.now >= since + self.config.election_ticks);
        can_lead && !has_expired
    }

    /// When this node first vetoed a candidate, unless it has heard from a leader since.
    fn vetoing_since(&self) -> Option<Tick> {
        self.first_veto.filter(|since| *since >= self.leader_heard)
    }

    /// Starts the time limit for vetoes, unless this node leads. Returns whether it should campaign: the limit was
    /// not running yet, and it is not already a candidate.
    fn begin_vetoing(&mut self) -> bool {
        if self.vetoing_since().is_some() || self.is_leader() {
            return false;
        }
        self.first_veto = Some(self.now);
        !matches!(self.role, Role::Candidate(_))
    }

    /// Whether this node requested pre-votes in the same tick as `candidate`, and wins the tie by having the
    /// higher ID. Applies only if their logs and priorities are equal.
    ///
    /// Without this rule, both nodes could grant each other the pre-vote, start an election, and vote for
    /// themselves. If both votes are needed for a majority, nobody is elected, and the cluster waits for
    /// another election timeout.
    ///
    /// Precedence lasts only for the current tick. Otherwise, a node whose requests are lost could block
    /// other candidates. During a failover, precedence lasts until the election timeout, because the next
    /// voter campaigns only a few ticks later.
    pub(crate) fn has_precedence(&self, candidate: NodeId, candidacy: Candidacy) -> bool {
        let asks_now = matches!(self.role, Role::PreCandidate(_)) && self.now == self.election_timer;
        let is_caught_up = candidacy.last == self.log.last_id() && candidacy.priority == self.priority();
        (asks_now || self.is_taking_turn()) && is_caught_up && self.id > candidate
    }

    /// Whether a candidate is definitely not a member: it is absent from this node's membership, and cannot
    /// know of a newer one.
    ///
    /// A newly added voter reports a commit index that covers its own addition, which this node has not
    /// applied yet. A removed node, or one that was never a member, knows of no such entry.
    pub(crate) fn is_known_non_member(&self, candidate: NodeId, committed: Option<EntryId>) -> bool {
        let knows_more = committed.is_some_and(|committed| committed.index > self.log.applied());
        self.membership.is_known() && !knows_more && !self.membership.contains(candidate)
    }

    fn other_voters(&self) -> Vec<NodeId> {
        self.membership.voters.nodes().filter(|voter| *voter != self.id).collect()
    }

    /// Whether this node heard from its leader within an election timeout, or is itself a leader with an
    /// active quorum. If so, it denies votes, so that a partitioned node cannot disrupt the cluster (thesis
    /// §4.2.3).
    pub(crate) fn has_active_leader(&self) -> bool {
        let follows = self.config.check_quorum
            && self.leader().is_some()
            && self.now < self.election_timer + self.config.election_ticks;
        follows || self.is_bound_by_lease()
    }

    /// Thesis §6.4.1: a leader's lease depends on this node not voting for an election timeout after each
    /// heartbeat. This holds even if this node has since seen a newer term, because the leader may not have
    /// seen that term.
    fn is_bound_by_lease(&self) -> bool {
        self.config.lease_reads && self.now < self.leader_heard + self.config.election_ticks
    }

    /// Handles a pre-vote request for `term` without changing this node's term or vote.
    pub(crate) fn on_pre_vote_request(
        &mut self,
        candidate: NodeId,
        term: Term,
        candidacy: Candidacy,
    ) -> Result<(), StepError> {
        let granted = self.answer_pre_vote(candidate, term, candidacy);
        if granted { Ok(()) } else { self.learn_commit(candidate, candidacy.committed) }
    }

    /// Grants or rejects a pre-vote. Returns whether it was granted.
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
            // Respond with the request's term, or the candidate would discard the response as stale.
            self.send_in_term(candidate, term, Message::PreVoteResponse { granted: true, committed: None });
            self.on_pre_vote_granted();
        } else {
            // A rejection carries this node's own term, so that a candidate with a stale term catches up and
            // can win the next election.
            self.explain_rejection(candidate, candidacy);
            let committed = self.last_committed();
            self.send(candidate, Message::PreVoteResponse { granted: false, committed });
            if vote_is_free && may_vote && self.vetoes(candidacy) && self.begin_vetoing() {
                self.campaign_in_place_of(candidate);
            } else {
                self.on_pre_vote_rejected(candidate, term, candidacy);
            }
        }
        is_granted
    }

    /// Handles a vote request for the current term.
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
        // A leader gives up its lease when it transfers leadership.
        let lease_allows = transfer || !self.is_bound_by_lease();

        let may_vote = lease_allows
            && !self.has_lost_entries()
            && !self.log.is_installing()
            && !self.is_known_non_member(candidate, candidacy.committed);
        let granted = vote_is_free && candidate_is_current && may_vote;
        if granted {
            debug!(self.logger, "{candidate} asked first in term {} -> grant vote", self.term);
            // §5.4.1: voting for a less up-to-date log could elect a leader that lacks committed entries.
            let own = self.log.last_id();
            debug_assert!(
                candidacy.last >= own,
                "voting for {candidate}, whose last entry {} is behind the local last entry {own}",
                candidacy.last
            );
            // A retransmission does not restart the election timer. Otherwise, a candidate that cannot receive
            // responses would keep this node from campaigning.
            if self.vote.is_none() {
                self.vote_for(candidate);
            }
        } else {
            self.explain_rejection(candidate, candidacy);
            if vote_is_free && may_vote && self.vetoes(candidacy) {
                self.begin_vetoing();
            }
        }
        let committed = if granted { None } else { self.last_committed() };
        self.send_after_write(candidate, Message::VoteResponse { granted, committed });
        if granted { Ok(()) } else { self.learn_commit(candidate, candidacy.committed) }
    }

    /// The last committed entry, included in vote requests and rejections.
    fn last_committed(&self) -> Option<EntryId> {
        let index = self.log.committed();
        // This is only a hint, so it can be left out if storage cannot be read.
        let term = self.log.term(index).ok().flatten();
        if index == LogIndex::ZERO {
            return None;
        }
        term.map(|term| EntryId { term, index })
    }

    /// Advances the commit index from a vote request or rejection. If this node has the sender's last
    /// committed entry, its log matches and is committed up to that entry.
    ///
    /// This prevents a deadlock between two nodes that need each other's votes when the one with the longer
    /// log cannot campaign. For example, the longer log may belong to a leader that removed itself, while the
    /// other node does not know that the removal is committed.
    pub(crate) fn learn_commit(&mut self, from: NodeId, committed: Option<EntryId>) -> Result<(), StepError> {
        let Some(committed) = committed.filter(|id| id.index > self.log.committed()) else { return Ok(()) };
        if self.is_leader() || !self.log.contains(committed)? {
            return Ok(());
        }
        debug!(self.logger, "{from} reports entry {committed} as committed -> commit");
        self.log.commit_to(committed.index);
        let is_campaigning = matches!(self.role, Role::PreCandidate(_) | Role::Candidate(_));
        if is_campaigning && self.log.has_unapplied_change() {
            debug!(
                self.logger,
                "a membership change is now committed -> stop campaigning until it is applied"
            );
            self.become_follower(self.term, None);
        }
        Ok(())
    }

    /// Resumes the election if the writes up to `written` made this node's vote durable. Returns whether they
    /// did.
    #[inline]
    pub(crate) fn on_vote_persisted(&mut self, written: u64) -> bool {
        let is_durable = self.vote_write.is_some_and(|write| written >= write);
        if !is_durable {
            return false;
        }
        self.vote_write = None;
        // The vote response or the vote requests were held until now, so restart the election timer.
        match self.role {
            Role::Follower { leader: None } => self.election_timer = self.now,
            Role::Candidate(_) => {
                let wait_ticks = FSYNCS_PER_VOTE * (self.now.0 - self.election_timer.0);
                let factor = wait_ticks.div_ceil(self.config.election_ticks.into());
                self.back_off(u32::try_from(factor).unwrap_or(u32::MAX));
                self.election_timer = self.now;
                // §5.2: a candidate votes for itself. If the vote counted before it was durable, a sole voter
                // could lead a term, crash, forget the term, and lead it again with different entries.
                self.count_vote(self.id, true);
            }
            Role::Follower { leader: Some(_) } | Role::PreCandidate(_) | Role::Leader(_) => {}
        }
        true
    }

    /// Handles a vote response for a past election. If there is still no leader, this node timed out too
    /// early, so the backoff triples, at most once per term.
    pub(crate) fn on_late_vote_response(&mut self, voter: NodeId) {
        self.ignore(voter, "vote_response", "the election is over");
        if self.leader().is_none() && self.membership.voters.contains(voter) && self.backoff_term < self.term
        {
            self.backoff_term = self.term;
            self.back_off(3 * self.election_backoff);
        }
    }

    fn back_off(&mut self, factor: u32) {
        let factor = factor.min(BACKOFF_MAX);
        if factor > self.election_backoff {
            debug!(self.logger, "votes are slow -> multiply the election timeout by {factor}");
            self.election_backoff = factor;
        }
    }

    fn explain_rejection(&self, candidate: NodeId, candidacy: Candidacy) {
        let Candidacy { last, priority, .. } = candidacy;
        let own = self.log.last_id();
        if self.has_lost_entries() {
            debug!(
                self.logger,
                "local log ends at {own} and has lost acknowledged entries -> reject {candidate}"
            );
        } else if self.is_known_non_member(candidate, candidacy.committed) {
            debug!(self.logger, "{candidate} is not a member -> reject");
        } else if last < own {
            debug!(self.logger, "{candidate}'s log {last} is behind {own} -> reject");
        } else if !self.accepts(candidacy) {
            debug!(self.logger, "{candidate}'s priority {priority} is below {} -> reject", self.priority());
        } else if let Some(leader) = self.leader() {
            debug!(self.logger, "{leader} is the leader -> reject {candidate}");
        } else if self.is_bound_by_lease() {
            debug!(self.logger, "a leader may have a lease -> reject {candidate}");
        } else if self.has_precedence(candidate, candidacy) {
            debug!(self.logger, "also requesting pre-votes, with a higher ID -> reject {candidate}");
        } else if let Some(voted_for) = self.vote {
            debug!(self.logger, "already voted for {voted_for} -> reject {candidate}");
        } else if self.is_writing_vote() {
            debug!(self.logger, "last vote is not durable yet -> reject {candidate}");
        } else {
            debug!(self.logger, "{candidate} is behind term {} -> reject", self.term);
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
            self.ignore(voter, "pre_vote_response", "term mismatch");
        } else if granted || !self.is_taking_turn() {
            // Rejections do not count during a failover, because the voter may still grant the request.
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

    /// Checks whether the election is decided. Called after each response and whenever the voters change.
    pub(crate) fn recount_votes(&mut self) {
        match &self.role {
            Role::PreCandidate(ballot) => match ballot.result(&self.membership.voters) {
                VoteResult::Won => {
                    // This node reaches a quorum, so it keeps its veto even if the vote is split.
                    self.first_veto = None;
                    self.ask_for_votes(false);
                }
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
        debug_assert!(!self.is_leader(), "{role} is conceding an election that it won");
        debug!(self.logger, "too many rejections to reach a quorum -> give up");
        self.become_follower(self.term, None);
    }

    /// Thesis §6.2: a leader steps down if it has not heard from a quorum within an election timeout.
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
            slog::info!(self.logger, # "election", "stepping down: no response from a quorum within an election timeout");
            self.become_follower(self.term, None);
        }
    }

    /// Steps down if the leader's disk stalls. Such a leader can commit little or nothing, yet its heartbeats
    /// would keep the followers from electing another.
    pub(crate) fn step_down_if_disk_stalls(&mut self) {
        let Role::Leader(leader) = &mut self.role else { return };
        let wrote_within_one_tick = self.log.durable() > leader.last_index_at_tick;
        leader.last_index_at_tick = self.log.last_index();
        if wrote_within_one_tick {
            self.election_backoff = 1;
        }
        // If the election was already slow, all disks may be slow, and another leader would do no better. So
        // scale the limit with the election backoff. It then allows for at least six fsyncs, because one
        // write may need several.
        let limit = self.config.write_stall_ticks().saturating_mul(self.election_backoff.div_ceil(2));
        let oldest = self.log.tick_writes(self.now);
        if oldest.is_some_and(|since| self.now >= since + limit) {
            slog::warn!(
                self.logger,
                "stepping down: no disk write has completed for {limit} ticks; check this node's disk"
            );
            self.become_follower(self.term, None);
        }
    }
}
