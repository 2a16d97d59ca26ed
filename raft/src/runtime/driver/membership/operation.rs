//! An operation on the membership: all steps from an operator's request to the new membership (thesis §4).
//!
//! New voters are first added as learners, and promoted only when they have caught up. So the cluster never waits for a
//! voter that still lacks most of the log (thesis §4.2.1). The functions of this module are in the order of events:
//! plan, propose, catch up, propose, done.

use super::goal::MembershipGoal;
use crate::{
    consensus::{
        ChangeError, ChangeStep, ConfChange, ConfChangeError, EntryId, Leadership, LogIndex, Membership,
        NodeId, ProgressState, StateRole, Status, Term, Transition,
    },
    runtime::{
        options::Options,
        request::outcome::{MembershipError, Outcome, RefusalReason, UnknownReason},
    },
};

/// What the driver must do next for an operation.
pub(crate) enum Next {
    Wait,
    Propose(ConfChange),
    End(Outcome<Membership>),
}

/// The time limits of an operation.
#[derive(Clone, Copy)]
pub(crate) struct Limits {
    election_ticks: u64,
    catch_up_rounds: u32,
    catch_up_ticks: u64,
    change_ticks: u64,
}

/// A running operation. It belongs to the leader of one term.
pub(crate) struct MembershipOperation {
    term: Term,
    /// The steps from the membership at the beginning to the requested one.
    steps: Vec<ChangeStep>,
    new_voters: Vec<NodeId>,
    limits: Limits,
    phase: Phase,
    /// The tick in which the phase began.
    since: u64,
}

/// The current phase of an operation.
#[derive(Clone, Copy)]
enum Phase {
    /// The change has not been proposed yet.
    Proposing(Stage),
    /// The change is in the log.
    InLog(Stage, EntryId),
    /// The joint configuration of the change is active. The leader leaves it automatically.
    Leaving(Stage),
    /// The new voters are learners, and are catching up.
    CatchingUp(Round),
}

/// The two changes of an operation.
#[derive(Clone, Copy)]
enum Stage {
    /// Adds the new voters as learners.
    Learners,
    /// Makes the requested change.
    Final,
}

/// A round of catching up: the leader sends the entries that the log contained when the round began (thesis §4.2.1).
#[derive(Clone, Copy)]
struct Round {
    number: u32,
    last: LogIndex,
    since: u64,
}

impl Limits {
    pub(crate) fn new(options: &Options, election_ticks: u64) -> Self {
        Self {
            election_ticks,
            catch_up_rounds: options.catch_up_rounds,
            catch_up_ticks: u64::from(options.catch_up_ticks),
            change_ticks: options.request_timeout_ticks(election_ticks),
        }
    }
}

impl MembershipOperation {
    /// Plans the steps to `goal`. Returns `None` if the membership is as requested already.
    ///
    /// # Errors
    /// The reason why the goal cannot be reached.
    pub(crate) fn plan(
        goal: &MembershipGoal,
        status: &Status,
        limits: Limits,
        now: u64,
    ) -> Result<Option<Self>, RefusalReason> {
        let membership = &status.membership;
        let of_change = |error: ChangeError| RefusalReason::ConfChange(error.into());
        if membership.voters.is_joint() {
            return Err(of_change(ChangeError::AlreadyJoint));
        }
        let steps = goal.steps(membership).map_err(RefusalReason::Membership)?;
        if steps.is_empty() {
            return Ok(None);
        }
        // Refuse an invalid change before anything is done.
        membership.after(&change_of(steps.clone())).map_err(of_change)?;
        let new_voters: Vec<_> = steps.iter().filter_map(|step| added_voter(*step)).collect();
        let first = if new_voters.is_empty() { Stage::Final } else { Stage::Learners };
        let term = status.hard_state.term;
        let phase = Phase::Proposing(first);
        Ok(Some(Self { term, steps, new_voters, limits, phase, since: now }))
    }

    /// Returns what to do next. The driver calls this at the beginning, and then in each tick.
    pub(crate) fn on_tick(&mut self, status: &Status, now: u64) -> Next {
        match self.phase {
            Phase::Proposing(Stage::Learners) => {
                let change = self.learners_change(&status.membership);
                if change.steps.is_empty() {
                    // All new voters are members of the cluster already.
                    self.begin_catch_up(status.last_index, now);
                    return Next::Wait;
                }
                Next::Propose(change)
            }
            Phase::Proposing(Stage::Final) => Next::Propose(change_of(self.steps.clone())),
            Phase::InLog(..) | Phase::Leaving(_) => {
                if now - self.since > self.limits.change_ticks {
                    return Next::End(Outcome::Unknown(UnknownReason::Undecided));
                }
                Next::Wait
            }
            Phase::CatchingUp(round) => self.catch_up(round, status, now),
        }
    }

    /// Decides whether a new request for `goal` may end this operation, and returns how it ends. This is possible only
    /// while new voters are catching up, in two cases:
    ///
    /// - The request removes one of them. Otherwise, a server that was lost while it joined would stay until this
    ///   operation times out.
    /// - The request includes all of them, and another new server. Otherwise, that one would have to wait for a server
    ///   that perhaps never comes.
    pub(crate) fn end_before(
        &self,
        goal: &MembershipGoal,
        membership: &Membership,
        now: u64,
    ) -> Option<Next> {
        let Phase::CatchingUp(round) = self.phase else { return None };
        match goal {
            MembershipGoal::Remove(node) if self.new_voters.contains(node) => {
                Some(self.not_caught_up(*node, round, now))
            }
            MembershipGoal::Set { voters, .. }
                if self.new_voters.iter().all(|node| voters.contains(node))
                    && voters.iter().any(|node| !membership.contains(*node)) =>
            {
                let included = RefusalReason::Membership(MembershipError::Included);
                Some(Next::End(Outcome::refused(included, None)))
            }
            MembershipGoal::AddLearner(_)
            | MembershipGoal::AddVoter(_)
            | MembershipGoal::Remove(_)
            | MembershipGoal::Replace { .. }
            | MembershipGoal::Set { .. } => None,
        }
    }

    /// Handles the result of a proposal of this operation.
    pub(crate) fn on_proposed(&mut self, result: Result<EntryId, ConfChangeError>, now: u64) -> Next {
        let Phase::Proposing(stage) = self.phase else { return Next::Wait };
        match result {
            Ok(id) => {
                self.enter(Phase::InLog(stage, id), now);
                Next::Wait
            }
            // These errors are temporary. The driver proposes the change again in each tick.
            Err(
                ConfChangeError::InFlight { .. }
                | ConfChangeError::TermNotCommitted
                | ConfChangeError::TransferringLeadership { .. },
            ) if now - self.since <= self.limits.change_ticks => Next::Wait,
            Err(error) => Next::End(Outcome::refused(RefusalReason::ConfChange(error), None)),
        }
    }

    /// Handles that the change at entry `id` was applied. `result` is the new membership.
    pub(crate) fn on_change_applied(
        &mut self,
        id: EntryId,
        result: &Result<Membership, ChangeError>,
        now: u64,
    ) -> Next {
        match (self.phase, result) {
            (Phase::InLog(_, own), Err(error)) if own == id => {
                Next::End(Outcome::refused(RefusalReason::ConfChange((*error).into()), None))
            }
            (Phase::InLog(stage, own), Ok(membership)) if own == id => {
                self.on_membership_applied(stage, membership, id.index, now)
            }
            (Phase::Leaving(stage), Ok(membership)) => {
                self.on_membership_applied(stage, membership, id.index, now)
            }
            _ => Next::Wait,
        }
    }

    fn on_membership_applied(
        &mut self,
        stage: Stage,
        membership: &Membership,
        index: LogIndex,
        now: u64,
    ) -> Next {
        if membership.voters.is_joint() {
            self.enter(Phase::Leaving(stage), now);
            return Next::Wait;
        }
        match stage {
            Stage::Learners => {
                self.begin_catch_up(index, now);
                Next::Wait
            }
            Stage::Final => Next::End(Outcome::Applied(membership.clone())),
        }
    }

    /// Ends the operation if this node has lost its leadership, because a new leader does not know about it.
    pub(crate) fn on_leadership(&self, leadership: Leadership) -> Next {
        if leadership.role == StateRole::Leader && leadership.term == self.term {
            return Next::Wait;
        }
        Next::End(Outcome::Unknown(UnknownReason::LeadershipLost))
    }

    fn enter(&mut self, phase: Phase, now: u64) {
        (self.phase, self.since) = (phase, now);
    }

    /// Returns the change that adds those of the new voters that are not members yet, as learners.
    fn learners_change(&self, membership: &Membership) -> ConfChange {
        let strangers = self.new_voters.iter().filter(|node| !membership.contains(**node));
        change_of(strangers.map(|node| ChangeStep::AddLearner(*node)).collect())
    }

    fn begin_catch_up(&mut self, last: LogIndex, now: u64) {
        self.enter(Phase::CatchingUp(Round { number: 1, last, since: now }), now);
    }

    /// Checks whether the new voters have caught up. This is the case when a round takes less than an election timeout,
    /// because then the remaining entries take no longer either (thesis §4.2.1).
    fn catch_up(&mut self, round: Round, status: &Status, now: u64) -> Next {
        let progress_of = |node| status.progress.iter().find(|(member, _)| *member == node);
        let has_round = |node| progress_of(node).is_some_and(|(_, progress)| progress.matched >= round.last);
        let is_receiving = |node: &NodeId| {
            progress_of(*node).is_some_and(|(_, progress)| matches!(progress.state, ProgressState::Snapshot))
        };
        if self.new_voters.iter().any(is_receiving) {
            // The time for receiving a snapshot does not count. If the transfer stalls, the leader notices that by
            // itself.
            self.since = now.min(self.since + 1);
        }
        let ticks = now - self.since;
        let laggard = self.new_voters.iter().copied().find(|node| !has_round(*node));
        let is_over = laggard.is_none();
        if is_over && now - round.since < self.limits.election_ticks {
            self.enter(Phase::Proposing(Stage::Final), now);
            return Next::Propose(change_of(self.steps.clone()));
        }
        let is_last = round.number >= self.limits.catch_up_rounds;
        if ticks >= self.limits.catch_up_ticks || (is_over && is_last) {
            return self.not_caught_up(laggard.unwrap_or(self.new_voters[0]), round, now);
        }
        if is_over {
            let round = Round { number: round.number + 1, last: status.last_index, since: now };
            self.phase = Phase::CatchingUp(round);
        }
        Next::Wait
    }

    fn not_caught_up(&self, node: NodeId, round: Round, now: u64) -> Next {
        let error = MembershipError::NotCaughtUp { node, rounds: round.number, ticks: now - self.since };
        Next::End(Outcome::refused(RefusalReason::Membership(error), None))
    }
}

fn change_of(steps: Vec<ChangeStep>) -> ConfChange {
    ConfChange::of(steps, Transition::Auto)
}

fn added_voter(step: ChangeStep) -> Option<NodeId> {
    match step {
        ChangeStep::AddVoter(node) => Some(node),
        ChangeStep::AddLearner(_) | ChangeStep::Remove(_) => None,
    }
}
