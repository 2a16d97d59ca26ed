//! The operators of the cluster. They change the membership and transfer leadership, and try until it is done.
//!
//! The operations of operators wait in a queue. They send the first one to the leader, and send it again if it was
//! refused, if there is no answer, or if another node has become leader, until a leader reports that it is done. Then
//! they begin the next one. If a node has lost its disk, its replacement comes before every operation that is not begun
//! yet.
//!
//! Operators rely on these reports. When a leader reports that a node was removed, they switch that node off for good,
//! usually at once. The node that has sent the report may be the next one to fail.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use parking_lot::Mutex;

use super::{
    Done, OPERATORS,
    admin_op::{AdminOp, Goal},
};
use crate::{
    counts::Count,
    nodes::{NodeCluster, Order, Process},
    plan::{Action, Direction, PowerLoss, Target},
    random::Random,
    trace::What,
    workload::Workload,
    world::Injector,
};
use quorate::{
    ChangeError, ConfChange, ConfChangeError, Membership, NodeId, Term, TransferError,
    internals::Completion,
    runtime::{MembershipError, MembershipGoal, Outcome, RefusalReason},
};

/// How often operators look at the cluster while they have work to do.
const TURN: Duration = Duration::from_millis(100);
/// How long they wait for the result of a request before they send it again.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);
/// How long they try to transfer leadership.
const TRANSFER: Duration = Duration::from_secs(3);
/// How many of a thousand removed nodes keep running for a while, and the longest time that they do.
const LINGERING: u32 = 300;
const LINGER_MAX: Duration = Duration::from_secs(3);

/// The operations of the operators, and how far they have got.
#[derive(Default)]
pub(crate) struct Operators {
    pub(super) ops: VecDeque<AdminOp>,
    /// The first operation was sent to a leader, so it may come into force at any time.
    pub(super) is_begun: bool,
    change: PendingOp,
    /// The node that should become leader, and when the operators stop trying.
    transfer: Option<(NodeId, Duration)>,
    transfer_order: PendingOp,
    /// After the next transfer of leadership, the old leader receives no messages. This is the number of the action
    /// that wants it, and how long it lasts.
    next_inbound_cut: Option<(usize, Duration)>,
    /// How the next node fails that reports a change of membership as done, and how long it stays down.
    pub(super) fails_next: Option<(PowerLoss, Duration)>,
    /// Nodes that were removed, with the times when they are switched off.
    pub(super) retiring: Vec<(Duration, usize)>,
    /// The term of the latest leader that the operators have followed. Leaders of earlier terms have older information.
    term: Term,
    is_awake: bool,
    orders: u64,
    told: Arc<Mutex<Vec<Reported>>>,
}

/// The latest request to a node, and how long the operators wait for its result.
#[derive(Default)]
struct PendingOp {
    order: u64,
    /// The node that has received it.
    at: usize,
    until: Option<Duration>,
}

/// What a node has reported about a request.
struct Reported {
    order: u64,
    end: End,
    /// The membership in the report.
    membership: Option<Membership>,
}

/// The result of a request.
#[derive(Clone, Copy, PartialEq, Eq)]
enum End {
    /// It is done.
    Done,
    /// It has failed, or its outcome is unknown. The operators look at the cluster, and ask again if necessary.
    Again,
    /// It can never succeed.
    Never,
}

impl Operators {
    /// Returns whether a change of membership is going on, or may be.
    pub(super) fn are_busy(&self) -> bool {
        !self.ops.is_empty()
    }

    fn are_idle(&self) -> bool {
        self.ops.is_empty() && self.transfer.is_none() && self.retiring.is_empty()
    }

    /// Returns a completion that stores the result of a request for the operators.
    fn completion<T: Send + 'static>(&mut self, membership: fn(T) -> Option<Membership>) -> Completion<T> {
        self.orders += 1;
        let (order, told) = (self.orders, Arc::clone(&self.told));
        Completion::callback(move |outcome| {
            let end = end_of(&outcome);
            let membership = if let Outcome::Applied(done) = outcome { membership(done) } else { None };
            told.lock().push(Reported { order, end, membership });
        })
    }
}

impl PendingOp {
    fn is_in_progress(&self, now: Duration) -> bool {
        self.until.is_some_and(|until| now < until)
    }
}

fn end_of<T>(outcome: &Outcome<T>) -> End {
    match outcome {
        Outcome::Applied(_) => End::Done,
        Outcome::NotAccepted(refusal) if is_obsolete(refusal.reason) => End::Never,
        Outcome::NotAccepted(_) | Outcome::Unknown(_) => End::Again,
    }
}

/// Returns whether the request would be refused again as long as the membership stays the same.
const fn is_obsolete(reason: RefusalReason) -> bool {
    matches!(
        reason,
        RefusalReason::ConfChange(ConfChangeError::Change(
            ChangeError::NoVoters | ChangeError::ZeroId | ChangeError::NotBootstrapped
        )) | RefusalReason::Membership(MembershipError::NotMember { .. })
            | RefusalReason::Transfer(TransferError::NotVoter { .. })
    )
}

impl<W: Workload> NodeCluster<W> {
    /// Makes the operators look at the cluster soon, and regularly while they have work to do.
    pub(super) fn wake_operators(&mut self) {
        if !std::mem::replace(&mut self.group.operators.is_awake, true) {
            self.plan_step(OPERATORS, 0, TURN);
        }
    }

    /// Lets the operators look at the cluster and do the next thing.
    pub(super) fn operators_turn(&mut self) {
        self.group.operators.is_awake = false;
        self.find_lost();
        self.retire_those_due();
        if let Some(at) = self.leader()
            && let Some(driver) = self.group.nodes[at].process.as_ref().and_then(Process::driver)
        {
            let status = driver.raw().status();
            let operators = &mut self.group.operators;
            if status.hard_state.term >= operators.term {
                operators.term = status.hard_state.term;
                self.administer(at, &status.membership);
            }
        }
        if !self.group.operators.are_idle() || self.lost().is_some() || self.group.damaged.is_some() {
            self.wake_operators();
        }
    }

    /// Gives the operators the reports of nodes as soon as they arrive.
    pub(crate) fn receive_reports(&mut self) {
        if self.group.operators.told.lock().is_empty() {
            return;
        }
        let told = std::mem::take(&mut *self.group.operators.told.lock());
        for Reported { order, end, membership } in told {
            let operators = &mut self.group.operators;
            if order == operators.change.order {
                operators.change.until = None;
                let reporter = operators.change.at;
                if end == End::Never {
                    self.drop_op("it makes no sense now");
                } else if let Some(membership) = membership {
                    self.on_change_reported(reporter, &membership);
                }
            } else if order == operators.transfer_order.order {
                operators.transfer_order.until = None;
                if end != End::Again {
                    operators.transfer = None;
                }
            }
        }
    }

    /// Lets the operators react as soon as a node reports a change of membership as done.
    fn on_change_reported(&mut self, reporter: usize, membership: &Membership) {
        self.disturb();
        self.group.checker.on_reported(membership);
        let operators = &self.group.operators;
        let op = operators.ops.front().filter(|op| operators.is_begun && op.goal.is_reached(membership));
        if let Some(op) = op.cloned() {
            self.finish_op(op);
        }
        if let Some((power, down)) = self.group.operators.fails_next.take() {
            self.counts.count(Count::FaultAfterChange);
            self.crash(reporter, power);
            self.plan_start(reporter, down);
        }
    }

    pub(super) fn drop_op(&mut self, why: &str) {
        let operators = &mut self.group.operators;
        operators.is_begun = false;
        if let Some(op) = operators.ops.pop_front() {
            self.record(None, What::Action(format!("{:?} is given up: {why}", op.goal)));
        }
    }

    /// Sends the first operation to the leader, or drops it if the leader's membership shows that it is done.
    fn administer(&mut self, at: usize, membership: &Membership) {
        self.drive_transfer(at);
        if self.group.operators.change.is_in_progress(self.now) {
            return;
        }
        if membership.voters.is_joint() {
            if !membership.auto_leave {
                self.order_change(at, ConfChange::leave_joint());
            }
            return;
        }
        if !self.group.operators.is_begun {
            if self.group.damaged.is_some() || self.group.checker.lacks_entries().is_some() {
                // That node has to be replaced or repaired first.
                return;
            }
            self.put_lost_first(membership);
            self.check_newcomers();
        }
        let Some(op) = self.group.operators.ops.front().cloned() else { return };
        self.group.operators.is_begun = true;
        if op.goal.is_reached(membership) {
            // The leader's membership is as it should be, but nobody has reported it as done. So the operators ask for
            // a report.
            let voters = membership.voters.incoming.nodes().to_vec();
            let learners = membership.learners.to_vec();
            self.order_operation(at, MembershipGoal::Set { voters, learners });
        } else if let Some(change) = op.goal.change() {
            self.order_change(at, change);
        } else if let Goal::Operation(goal) = op.goal {
            self.order_operation(at, goal);
        }
    }

    fn order_operation(&mut self, at: usize, goal: MembershipGoal) {
        let completion = self.begin_op(at);
        self.submit(at, Order::Operate { goal, completion });
    }

    fn order_change(&mut self, at: usize, change: ConfChange) {
        let completion = self.begin_op(at);
        self.submit(at, Order::ChangeMembership { change: Box::new(change), completion });
    }

    fn begin_op(&mut self, at: usize) -> Completion<Membership> {
        let operators = &mut self.group.operators;
        let completion = operators.completion(Some);
        operators.change = PendingOp { order: operators.orders, at, until: Some(self.now + REQUEST_TIMEOUT) };
        completion
    }

    pub(super) fn request_transfer(&mut self, number: usize, to: Target, inbound_cut: Duration) -> Done {
        let to = self.group.nodes[self.find(number, to)?].id;
        self.group.operators.transfer = Some((to, self.now + TRANSFER));
        self.group.operators.transfer_order.until = None;
        self.group.operators.next_inbound_cut = (!inbound_cut.is_zero()).then_some((number, inbound_cut));
        self.wake_operators();
        Ok(())
    }

    /// Reacts when a leader has told another node to campaign.
    pub(crate) fn on_transfer_outcome(&mut self, leader: NodeId) {
        if let Some((number, lasts)) = self.group.operators.next_inbound_cut.take()
            && self.now < self.plan.fault_phase
        {
            self.disturb();
            // The leader is running, so it can be isolated.
            let _done = Injector(self).begin(
                number,
                &Action::Isolate { target: Target::Node(leader), direction: Direction::Inbound, lasts },
            );
        }
    }

    fn drive_transfer(&mut self, at: usize) {
        let Some((to, until)) = self.group.operators.transfer else { return };
        let operators = &mut self.group.operators;
        if self.now >= until || self.group.nodes[at].id == to {
            operators.transfer = None;
        } else if !operators.transfer_order.is_in_progress(self.now) {
            let completion = operators.completion(|()| None);
            operators.transfer_order = PendingOp { order: operators.orders, at, until: Some(until) };
            self.disturb();
            self.submit(at, Order::TransferLeader { to, completion });
        }
    }

    fn finish_op(&mut self, op: AdminOp) {
        self.record(None, What::Action(format!("{:?} is done", op.goal)));
        if let Goal::Operation(MembershipGoal::Replace { .. }) = op.goal {
            self.counts.count(Count::NodesReplaced);
        }
        for gone in op.gone {
            let Some(at) = self.position(gone) else { continue };
            // The node may not know that it was removed, and campaign again and again.
            let mut chance = Random::new(self.plan.seed ^ gone.0, "operators");
            let lingers = chance.per_mille(LINGERING);
            let afterlife =
                if lingers { chance.duration(Duration::ZERO, LINGER_MAX) } else { Duration::ZERO };
            self.group.operators.retiring.push((self.now + afterlife, at));
        }
        let operators = &mut self.group.operators;
        operators.is_begun = false;
        operators.ops.pop_front();
        self.retire_those_due();
    }

    /// Drops all operations that were not begun, and switches off all removed nodes at once.
    pub(super) fn forget_ops(&mut self) {
        let now = self.now;
        let operators = &mut self.group.operators;
        operators.ops.truncate(usize::from(operators.is_begun));
        operators.transfer = None;
        operators.retiring.iter_mut().for_each(|(until, _)| *until = now);
        self.wake_operators();
    }

    /// Describes what operators still have to do.
    pub(super) fn unfinished_op(&self) -> Option<String> {
        if let Some(id) = self.group.checker.lacks_entries() {
            return Some(format!("{id} has not got back what its restored disk lacks"));
        }
        if let Some(at) = self.lost().or(self.group.damaged) {
            return Some(format!("{} was not replaced", self.group.nodes[at].id));
        }
        let op = self.group.operators.ops.front();
        op.map(|op| format!("an operator waits for {:?}", op.goal))
    }
}
