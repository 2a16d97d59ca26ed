//! Tests for leadership transfers, both on request and on shutdown.

use super::*;
use crate::consensus::{ChangeStep, ConfChange, TransferError, TransferOutcome};

impl Cluster {
    fn transfer(&mut self, id: usize, to: u64) -> Ticket<()> {
        self.node(id).transfer_leader(to)
    }
}

#[test]
fn transfer_completes_when_target_is_leader() {
    let mut cluster = Cluster::new(3, &options());
    let mut ticket = cluster.transfer(1, 3);
    assert_eq!(ticket.try_take(), None);
    let mut proposal = cluster.propose(1, "x");
    cluster.settle();
    assert_eq!(ticket.try_take(), Some(Outcome::Applied(())));
    assert_eq!(cluster.node(3).status().core.role, StateRole::Leader);
    assert_eq!(proposal.try_take(), Some(rejected(RejectionReason::TransferringLeadership, Some(1))));
    let mut again = cluster.transfer(1, 3);
    cluster.settle();
    assert_eq!(again.try_take(), Some(Outcome::Applied(())), "n3 is already the leader");
}

#[test]
fn failed_transfer_reports_reason() {
    let mut cluster = Cluster::new(3, &options());
    let mut elsewhere = cluster.transfer(2, 3);
    assert_eq!(elsewhere.try_take(), Some(rejected(RejectionReason::NotLeader, Some(1))));
    let mut stranger = cluster.transfer(1, 9);
    let not_voter = TransferError::NotVoter { to: NodeId(9) };
    assert_eq!(stranger.try_take(), Some(rejected(RejectionReason::Transfer(not_voter), Some(1))));
    cluster.cut_off.insert(2);
    let mut late = cluster.transfer(1, 2);
    let mut second = cluster.transfer(1, 2);
    let in_progress = TransferError::InProgress { to: NodeId(2) };
    assert_eq!(second.try_take(), Some(rejected(RejectionReason::Transfer(in_progress), Some(1))));
    cluster.tick(9);
    assert_eq!(late.try_take(), None);
    cluster.tick(1);
    let timed_out = RejectionReason::NotTransferred(TransferOutcome::TimedOut);
    assert_eq!(late.try_take(), Some(rejected(timed_out, Some(1))));
}

#[test]
fn new_transfer_request_cancels_the_pending_one() {
    let mut cluster = Cluster::new(3, &options());
    cluster.cut_off.extend([2, 3]);
    let (mut first, mut second) = (cluster.transfer(1, 2), cluster.transfer(1, 3));
    cluster.settle();
    let cancelled = rejected(RejectionReason::NotTransferred(TransferOutcome::Cancelled), Some(1));
    assert_eq!((first.try_take(), second.try_take()), (Some(cancelled.clone()), None));
    cluster.cut_off.remove(&2);
    let mut own = cluster.transfer(1, 1);
    cluster.settle();
    assert_eq!((own.try_take(), second.try_take()), (Some(Outcome::Applied(())), Some(cancelled)));
}

#[test]
fn transfer_under_load_loses_no_acknowledged_command() {
    let mut cluster = Cluster::new(3, &options());
    cluster.cut_off.insert(2);
    let mut proposals: Vec<_> = (0..50).map(|_| cluster.propose(1, "x")).collect();
    cluster.settle();
    cluster.cut_off.clear();
    let mut transfer = cluster.transfer(1, 2);
    for _ in 0..10 {
        proposals.extend((0..5).map(|_| cluster.propose(1, "y")));
        cluster.tick(1);
    }
    assert_eq!(transfer.try_take(), Some(Outcome::Applied(())));
    assert_eq!(cluster.node(2).status().core.role, StateRole::Leader);
    let outcomes: Vec<_> = proposals.iter_mut().map(Ticket::try_take).collect();
    let applied = outcomes.iter().filter(|outcome| matches!(outcome, Some(Outcome::Applied(_)))).count();
    assert!(applied >= 50, "{applied}");
    let is_known = |outcome: &Option<Outcome<usize>>| {
        matches!(outcome, Some(Outcome::Applied(_) | Outcome::Rejected(_)))
    };
    assert!(outcomes.iter().all(is_known), "{outcomes:?}");
    for id in 1..=3 {
        assert_eq!(cluster.lines(id).len(), applied);
    }
}

#[test]
fn stopping_leader_transfers_to_the_most_up_to_date_voter() {
    let mut cluster = Cluster::new(3, &options());
    cluster.cut_off.insert(3);
    cluster.propose(1, "x").on_done(drop);
    cluster.settle();
    cluster.cut_off.clear();
    cluster.node(1).begin_stop();
    assert!(!cluster.node(1).may_stop());
    cluster.settle();
    assert!(cluster.node(1).may_stop(), "stopping needs no tick");
    assert_eq!(cluster.node(2).status().core.role, StateRole::Leader);
}

#[test]
fn stopping_leader_finds_a_successor_at_any_tick_of_check_quorum() {
    for ticks in 0..=20 {
        let mut cluster = Cluster::new(3, &options());
        cluster.tick(ticks);
        // The followers have not responded to this tick's heartbeat yet.
        cluster.node(1).tick();
        cluster.node(1).begin_stop();
        cluster.settle();
        assert_eq!(cluster.node(1).status().core.role, StateRole::Follower, "after {ticks} ticks");
    }
}

#[test]
fn isolated_leader_stops_after_stop_transfer_ticks() {
    let mut cluster = Cluster::new(3, &Options { stop_transfer_ticks: 5, ..options() });
    cluster.cut_off.insert(1);
    cluster.node(1).begin_stop();
    cluster.tick(4);
    assert!(!cluster.node(1).may_stop());
    cluster.tick(1);
    assert!(cluster.node(1).may_stop());
}

#[test]
fn stopping_voter_waits_for_membership_change() {
    let mut cluster = Cluster::new(1, &options());
    for id in [2, 3] {
        cluster.nodes.push(node(NodeId(id), &MemStorage::with_voters([NodeId(1)]), &options()));
    }
    cluster.cut_off.extend([2, 3]);
    let steps = [2, 3].map(|node| ChangeStep::AddVoter(NodeId(node))).into();
    let _ticket = cluster.change(1, &ConfChange { steps, ..ConfChange::default() });
    cluster.node(1).begin_stop();
    assert!(!cluster.node(1).may_stop());
    cluster.settle();
    assert!(cluster.node(1).raw.membership().voters.is_joint());
    assert!(!cluster.node(1).may_stop(), "the others could not elect a leader");
    cluster.cut_off.clear();
    cluster.tick(5);
    assert!(cluster.node(1).may_stop());
    assert_eq!(cluster.membership(2), "voters=[n1 n2 n3]");
}

#[test]
fn stopping_follower_drains_requests() {
    let mut cluster = Cluster::new(3, &options());
    let mut ticket = cluster.propose(2, "x");
    cluster.node(2).begin_stop();
    assert!(!cluster.node(2).may_stop());
    cluster.settle();
    assert!(matches!(ticket.try_take(), Some(Outcome::Applied(_))));
    assert!(cluster.node(2).may_stop(), "stopping needs no tick");
}

#[test]
fn stopping_leader_picks_another_successor_if_the_first_is_down() {
    let mut cluster = Cluster::new(5, &options());
    cluster.cut_off.insert(5);
    cluster.node(1).begin_stop();
    cluster.settle();
    assert!(!cluster.node(1).may_stop(), "n5 was chosen");
    cluster.node(1).report_down(GroupId::DEFAULT, NodeId(5));
    cluster.settle();
    assert_eq!(cluster.node(4).status().core.role, StateRole::Leader);
    assert!(cluster.node(1).may_stop(), "stopping needs no tick");
}

#[test]
fn node_stops_at_once_if_it_is_alone_or_transfer_on_stop_is_disabled() {
    let mut alone = Cluster::new(1, &options());
    assert!(!alone.node(1).may_stop());
    alone.node(1).begin_stop();
    assert!(alone.node(1).may_stop());
    let mut cluster = Cluster::new(3, &Options { stop_transfer_ticks: 0, ..options() });
    for id in 1..=2 {
        cluster.node(id).begin_stop();
        assert!(cluster.node(id).may_stop());
    }
}
