//! Tests for membership changes.

use super::*;
use crate::{
    MembershipError,
    consensus::{ChangeError, ChangeStep, ConfChange, ConfChangeError, Membership, Transition},
    driver::membership::MembershipChange,
};

impl Cluster {
    pub(super) fn change(&mut self, id: usize, change: &ConfChange) -> Ticket<Membership> {
        self.change_from(id, None, Some(change.clone()))
    }

    fn change_from(
        &mut self,
        id: usize,
        planned_from: Option<Membership>,
        change: Option<ConfChange>,
    ) -> Ticket<Membership> {
        let ((completion, ticket), driver) = (Completion::ticket(), self.node(id));
        let request = MembershipChange { planned_from, change, completion };
        driver.membership.propose(request, &mut driver.raw, driver.dispatch.last.index, &driver.context);
        ticket
    }

    pub(super) fn membership(&mut self, id: usize) -> String {
        self.node(id).status().core.membership.to_string()
    }
}

pub(super) fn add_voter(node: u64) -> ConfChange {
    ConfChange::single(ChangeStep::AddVoter(NodeId(node)))
}

pub(super) fn text(outcome: Option<Outcome<Membership>>) -> String {
    match outcome {
        Some(Outcome::Applied(membership)) => membership.to_string(),
        Some(Outcome::Rejected(rejection)) => rejection.to_string(),
        Some(Outcome::Unknown(reason)) => format!("unknown: {reason}"),
        None => "pending".to_owned(),
    }
}

#[test]
fn applied_change_is_active_on_all_nodes() {
    let mut cluster = Cluster::new(3, &options());
    let mut ticket = cluster.change(1, &ConfChange::single(ChangeStep::Remove(NodeId(3))));
    assert_eq!(ticket.try_take(), None);
    cluster.settle();
    assert_eq!(text(ticket.try_take()), "voters=[n1 n2]");
    assert_eq!(
        (cluster.membership(1), cluster.membership(2)),
        (cluster.membership(2), cluster.membership(1))
    );
}

#[test]
fn change_completes_only_once_applied_so_the_next_can_be_proposed() {
    let mut cluster = Cluster::new(1, &options());
    let learner = |node| ConfChange::single(ChangeStep::AddLearner(NodeId(node)));
    let mut first = cluster.change(1, &learner(2));
    cluster.nodes[0].write(&mut Outgoing::default());
    assert_eq!(cluster.membership(1), "voters=[n1] learners=[n2]", "the change is active");
    assert_eq!(first.try_take(), None, "another change could not be proposed yet");
    cluster.nodes[0].run(&mut Outgoing::default());
    assert_eq!(text(first.try_take()), "voters=[n1] learners=[n2]");
    let mut second = cluster.change(1, &learner(3));
    cluster.settle();
    assert_eq!(text(second.try_take()), "voters=[n1] learners=[n2 n3]");
}

#[test]
fn pending_change_has_an_unknown_outcome_when_its_leader_steps_down() {
    let mut cluster = Cluster::new(3, &options());
    let mut ticket = cluster.change(1, &ConfChange::single(ChangeStep::AddLearner(NodeId(4))));
    let mut outgoing = Outgoing::default();
    cluster.nodes[0].write(&mut outgoing);
    for envelope in mem::take(&mut outgoing) {
        let Some(node) = cluster.nodes.get_mut(usize::try_from(envelope.to.0).unwrap() - 1) else { continue };
        node.driver.receive(envelope);
        node.run(&mut outgoing);
    }
    for envelope in outgoing {
        cluster.node(1).receive(envelope);
    }
    cluster.nodes[0].write(&mut Outgoing::default());
    cluster.node(1).raw.step_down();
    cluster.nodes[0].write(&mut Outgoing::default());
    assert_eq!(ticket.try_take(), None);
    cluster.nodes[0].run(&mut Outgoing::default());
    let told = text(ticket.try_take());
    assert!(told.contains("this node lost leadership during the membership change"), "{told}");
    // The change is active anyway. The next leader confirms it once it has settled.
    cluster.tick(20);
    let leader = (1..=3).find(|id| cluster.node(*id).status().core.role == StateRole::Leader).unwrap();
    let mut again = cluster.change_from(leader, None, None);
    cluster.settle();
    assert_eq!(text(again.try_take()), "voters=[n1 n2 n3] learners=[n4]");
}

#[test]
fn rejected_change_reports_reason_and_leader() {
    let mut cluster = Cluster::new(3, &options());
    let mut elsewhere = cluster.change(2, &add_voter(4));
    assert_eq!(elsewhere.try_take(), Some(rejected(RejectionReason::NotLeader, Some(1))));
    let mut elsewhere = cluster.change_from(2, None, None);
    assert_eq!(elsewhere.try_take(), Some(rejected(RejectionReason::NotLeader, Some(1))));
    let nonsense = ConfChangeError::Change(ChangeError::NotJoint);
    let mut leave = cluster.change(1, &ConfChange::leave_joint());
    assert_eq!(leave.try_take(), Some(rejected(RejectionReason::ConfChange(nonsense), Some(1))));
    let mut first = cluster.change(1, &add_voter(4));
    let mut second = cluster.change(1, &add_voter(5));
    let Some(Outcome::Rejected(rejection)) = second.try_take() else { panic!("one at a time") };
    assert!(
        matches!(rejection.reason, RejectionReason::ConfChange(ConfChangeError::InFlight { .. })),
        "{rejection}"
    );
    cluster.settle();
    assert_eq!(text(first.try_take()), "voters=[n1 n2 n3 n4]");
}

#[test]
fn overwritten_change_has_no_effect() {
    let mut cluster = Cluster::new(3, &options());
    cluster.cut_off.insert(1);
    let mut lost = cluster.change(1, &add_voter(4));
    cluster.tick(24);
    cluster.propose(2, "kept").on_done(drop);
    cluster.settle();
    cluster.cut_off.clear();
    cluster.tick(2);
    assert_eq!(lost.try_take(), Some(Outcome::Unknown(UnknownReason::LeadershipLost)));
    assert_eq!(cluster.membership(1), "voters=[n1 n2 n3]");
}

#[test]
fn membership_survives_snapshot_and_restart() {
    let mut cluster = Cluster::new(3, &Options { compact_after_bytes: 100, ..options() });
    cluster.change(1, &ConfChange::single(ChangeStep::Remove(NodeId(3)))).on_done(drop);
    cluster.settle();
    while cluster.node(1).context.counters.snapshots_created < 2 {
        cluster.propose(1, "x").on_done(drop);
        cluster.settle();
        cluster.nodes[0].make_snapshot();
    }
    let again = node(NodeId(1), &cluster.storages[0], &options());
    assert_eq!(again.driver.status().core.membership.to_string(), "voters=[n1 n2]");

    // Node 2 has only its initial snapshot, so it learns the membership from its log.
    let config = Config { applied: cluster.node(2).dispatch.applied, ..Config::new(NodeId(2)) };
    let durable = Member::with_seed(config, &cluster.storages[1], &options(), 7);
    assert_eq!(durable.driver.status().core.membership.to_string(), "voters=[n1 n2]");
}

#[test]
fn leader_that_removes_itself_reports_success() {
    let mut cluster = Cluster::new(3, &options());
    let mut ticket = cluster.change(1, &ConfChange::single(ChangeStep::Remove(NodeId(1))));
    cluster.settle();
    assert_eq!(text(ticket.try_take()), "voters=[n2 n3]");
    assert_eq!(cluster.node(1).status().core.role, StateRole::Follower);
}

/// A removed node is shut down. If the other nodes forgot about the removal, they would wait for its vote
/// forever.
#[test]
fn removed_voter_is_not_needed_for_a_quorum_after_a_restart() {
    let mut cluster = Cluster::new(2, &options());
    cluster.nodes.iter_mut().for_each(|node| node.driver.writes.defers_commit_writes = true);
    let mut ticket = cluster.change(1, &ConfChange::single(ChangeStep::Remove(NodeId(2))));
    cluster.settle();
    assert_eq!(text(ticket.try_take()), "voters=[n1]");
    cluster.cut_off = [1, 2].into();
    cluster.nodes[0] = node(NodeId(1), &cluster.storages[0], &options());
    cluster.tick(50);
    assert_eq!(cluster.node(1).status().core.role, StateRole::Leader);
}

#[test]
fn change_completes_only_when_its_commit_index_is_durable() {
    let mut cluster = Cluster::new(2, &options());
    cluster.nodes.iter_mut().for_each(|node| node.driver.writes.defers_commit_writes = true);
    let mut ticket = cluster.change(1, &ConfChange::single(ChangeStep::Remove(NodeId(2))));
    // Node 1 sends and writes the entry, and node 2 acknowledges it.
    let mut outgoing = Outgoing::default();
    cluster.nodes[0].write(&mut outgoing);
    outgoing.drain(..).filter(|sent| sent.to == NodeId(2)).for_each(|sent| {
        cluster.nodes[1].driver.receive(sent);
    });
    cluster.nodes[1].write(&mut outgoing);
    outgoing.drain(..).for_each(|sent| cluster.nodes[0].driver.receive(sent));
    // The entry is committed and applied, but the new commit index is not durable yet.
    let node = &mut cluster.nodes[0];
    while node.driver.has_work() {
        node.driver.run(&mut outgoing);
    }
    let applied = node.applier.run_all(node.driver.take_apply_jobs()).unwrap();
    node.driver.report_applied(applied);
    assert_eq!(ticket.try_take(), None);
    cluster.settle();
    assert_eq!(text(ticket.try_take()), "voters=[n1]");
}

#[test]
fn multi_voter_change_completes_after_leaving_joint_configuration() {
    let mut cluster = Cluster::new(3, &options());
    cluster.join();
    let steps = [ChangeStep::AddVoter(NodeId(4)), ChangeStep::Remove(NodeId(1))];
    let mut ticket = cluster.change(1, &ConfChange::of(steps, Transition::Auto));
    cluster.tick(5);
    assert_eq!(text(ticket.try_take()), "voters=[n2 n3 n4]");
}

#[test]
fn change_planned_from_stale_membership_is_rejected() {
    let mut cluster = Cluster::new(3, &options());
    let before = cluster.node(1).raw.membership().clone();
    let mut remove = |node| {
        let change = ConfChange::single(ChangeStep::Remove(NodeId(node)));
        let mut ticket = cluster.change_from(1, Some(before.clone()), Some(change));
        cluster.settle();
        ticket.try_take()
    };
    assert_eq!(text(remove(3)), "voters=[n1 n2]");
    assert_eq!(remove(2), Some(rejected(RejectionReason::Membership(MembershipError::Outdated), Some(1))));
}

#[test]
fn change_that_never_commits_times_out() {
    let mut cluster = Cluster::new(3, &with_request_timeout(30));
    cluster.is_lost = |envelope| matches!(envelope.message, Message::AppendAccepted { .. });
    let mut ticket = cluster.change(1, &add_voter(4));
    cluster.tick(30);
    assert_eq!(ticket.try_take(), None);
    cluster.tick(1);
    assert_eq!(ticket.try_take(), Some(Outcome::Unknown(UnknownReason::Undecided)));
}
