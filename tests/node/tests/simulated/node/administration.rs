//! Tests membership changes and leadership transfers.

use quorate_consensus::{ChangeError, ChangeStep, ConfChange, Membership, Transition};
use quorate_node::{MembershipError, StartError};

use super::*;

const N4: NodeId = NodeId(4);

#[track_caller]
fn members(outcome: Outcome<Membership>) -> String {
    assert!(matches!(outcome, Outcome::Applied(_)), "{outcome:?}");
    outcome.applied().unwrap().to_string()
}

#[test]
fn voter_is_added_and_the_leader_is_removed() {
    simulate(|| {
        let mut nodes = Nodes::start(3);
        nodes.apply(N1, "before");
        nodes.start_node(N4);
        assert_eq!(members(nodes.handle(N1).add_voter(N4, TIMEOUT)), "voters=[n1 n2 n3 n4]");
        nodes.apply(N1, "between");
        assert_eq!(members(nodes.handle(N1).remove(N1, TIMEOUT)), "voters=[n2 n3 n4]");
        nodes.take(N1).stop().unwrap();
        nodes.apply(nodes.leader(), "after");
        assert_eq!(nodes.agree(), ["before", "between", "after"]);
    });
}

/// A voter was added that was not running. The larger cluster then needed one more vote for a majority, and could
/// not get it.
/// <https://github.com/f-rustrated/EastGuard/issues/150>
#[test]
fn new_voter_that_does_not_run_blocks_no_commit() {
    simulate(|| {
        let mut nodes = Nodes::start(1);
        let handle = nodes.handle(N1);
        let rejected = takes(SECOND..SECOND + TICK, || handle.add_voter(N2, SECOND));
        assert_eq!(
            rejection_reason(&rejected),
            Some(RejectionReason::Membership(MembershipError::NotCaughtUp { node: N2 }))
        );
        assert_eq!(handle.status().core.membership.to_string(), "voters=[n1] learners=[n2]");
        assert_eq!(nodes.apply(N1, "x"), 1);
        nodes.start_node(N2);
        assert_eq!(members(handle.add_voter(N2, TIMEOUT)), "voters=[n1 n2]");
    });
}

/// Thesis §4.2.1: a round that takes longer than an election timeout is followed by another one.
#[test]
fn learner_that_falls_behind_again_during_a_slow_round_is_not_promoted() {
    simulate(|| {
        let mut nodes = Nodes::start(1);
        nodes.start_node(N2);
        let handle = nodes.handle(N1);
        members(handle.add_learner(N2, TIMEOUT));
        sleep(ELECTION_TIMEOUT);
        nodes.disk(N2).gate.close();
        nodes.apply(N1, "before the round");
        sleep(TICK);
        let promotion = spawn(move || handle.add_voter(N2, 6 * ELECTION_TIMEOUT));
        sleep(2 * ELECTION_TIMEOUT);
        nodes.network.cut_one_way(N1, N2);
        nodes.apply(N1, "during the round");
        nodes.disk(N2).gate.open();
        assert_eq!(
            rejection_reason(&promotion()),
            Some(RejectionReason::Membership(MembershipError::NotCaughtUp { node: N2 }))
        );
    });
}

/// During a membership change, the leader made a blocking call to a follower that did not respond. The leader
/// could do nothing else.
/// <https://github.com/databendlabs/openraft/issues/1810>
///
/// By design: the core never makes a blocking call. It passes messages to the transport, which must not block, and the
/// responses arrive as separate messages.
#[test]
fn hung_follower_does_not_delay_membership_change() {
    simulate(|| {
        let mut nodes = Nodes::start(3);
        nodes.network.isolate(N3);
        nodes.start_node(N4);
        let change = || nodes.handle(N1).set_membership(&[N1, N2, N4], &[], TIMEOUT);
        assert_eq!(members(takes(Duration::ZERO..3 * TICK, change)), "voters=[n1 n2 n4]");
    });
}

/// A new voter had caught up through a snapshot alone. It was promoted from learner to voter only after the next
/// write by a client.
/// <https://github.com/rabbitmq/ra/issues/584>
#[test]
fn new_voter_catches_up_by_snapshot_alone() {
    simulate(|| {
        let options = Options { compact_after_bytes: 1, catch_up_log_bytes: 0, ..Options::default() };
        let mut nodes = Nodes::start_with(1, |nodes| nodes.options = options);
        members(nodes.handle(N1).add_learner(N2, TIMEOUT));
        wait_until("a snapshot is made", || nodes.status(N1).counters.snapshots_created > 1);
        nodes.start_node(N2);
        assert_eq!(members(nodes.handle(N1).add_voter(N2, TIMEOUT)), "voters=[n1 n2]");
        wait_until("it got a snapshot", || nodes.status(N2).counters.snapshots_restored > 0);
    });
}

#[test]
fn repeated_add_learner_does_not_demote_a_voter() {
    simulate(|| {
        let mut nodes = Nodes::start(1);
        let handle = nodes.handle(N1);
        nodes.start_node(N2);
        assert_eq!(members(handle.add_learner(N2, TIMEOUT)), "voters=[n1] learners=[n2]");
        members(handle.add_voter(N2, TIMEOUT));
        for node in [N2, N1] {
            assert_eq!(members(handle.add_learner(node, TIMEOUT)), "voters=[n1 n2]");
        }
        assert_eq!(members(handle.set_membership(&[N1], &[N2], TIMEOUT)), "voters=[n1] learners=[n2]");
    });
}

#[test]
fn add_learner_leaves_the_voters_of_a_joint_configuration_alone() {
    simulate(|| {
        let mut nodes = Nodes::start(3);
        let handle = nodes.handle(N1);
        nodes.start_node(N4);
        let change = ConfChange::of([ChangeStep::AddVoter(N4), ChangeStep::Remove(N3)], Transition::Explicit);
        let joint = members(outcome(handle.change_membership(change)));
        for node in [N2, N3, N4] {
            assert_eq!(members(handle.add_learner(node, TIMEOUT)), joint);
        }
    });
}

#[test]
fn add_learner_does_not_undo_a_concurrent_promotion() {
    simulate(|| {
        let mut nodes = Nodes::start(3);
        let handle = nodes.handle(N1);
        nodes.start_node(N4);
        let promotion = handle.change_membership(ConfChange::single(ChangeStep::AddVoter(N4)));
        assert!(!handle.status().core.membership.contains(N4), "the promotion is still in progress");
        assert_eq!(members(handle.add_learner(N4, TIMEOUT)), "voters=[n1 n2 n3 n4]");
        members(outcome(promotion));
    });
}

#[test]
fn empty_change_succeeds_and_one_without_voters_is_rejected() {
    simulate(|| {
        let nodes = Nodes::start(1);
        let handle = nodes.handle(N1);
        assert_eq!(members(handle.add_voter(N1, TIMEOUT)), "voters=[n1]");
        assert_eq!(members(handle.remove(NodeId(9), TIMEOUT)), "voters=[n1]");
        let rejected = handle.set_membership(&[], &[], TIMEOUT);
        assert_eq!(
            rejection_reason(&rejected),
            Some(RejectionReason::ConfChange(ChangeError::NoVoters.into()))
        );
    });
}

#[test]
fn follower_rejects_membership_change_with_leader_hint() {
    simulate(|| {
        let nodes = Nodes::start(3);
        let handle = nodes.handle(N2);
        for rejected in
            [outcome(handle.change_membership(ConfChange::leave_joint())), handle.remove(N1, TIMEOUT)]
        {
            let Outcome::Rejected(rejection) = rejected else { panic!("a follower changed it") };
            assert_eq!((rejection.reason, rejection.leader), (RejectionReason::NotLeader, Some(N1)));
        }
    });
}

#[test]
fn joined_nodes_outlive_initial_node() {
    simulate(|| {
        let mut nodes = Nodes::start(1);
        nodes.apply(N1, "before");
        for id in [N2, N3] {
            nodes.start_node(id);
            members(nodes.handle(N1).add_voter(id, TIMEOUT));
        }
        nodes.agree();
        drop(nodes.take(N1));
        assert_eq!(nodes.status(nodes.leader()).core.membership.to_string(), "voters=[n1 n2 n3]");
        assert_eq!(nodes.agree(), ["before"]);
    });
}

/// A wiped node and a lagging node could together elect a leader that lacks an acknowledged command.
#[test]
fn mem_network_rejects_node_with_lost_storage() {
    simulate(|| {
        let mut nodes = Nodes::start(3);
        drop(nodes.take(N1));
        let start = || {
            let (disk, transport) = (Nodes::new(3).disk(N1), nodes.network.transport(N1));
            Node::builder(N1).logger(log::to_trace()).start(Journal::default(), disk, transport)
        };
        assert!(matches!(start(), Err(StartError::StorageLost { node: N1 })));
        nodes.network.forget(N1);
        assert!(start().is_ok());
    });
}

#[test]
fn transfer_under_load_loses_no_acknowledged_command() {
    simulate(|| {
        let nodes = Nodes::start(3);
        let handle = nodes.handle(N1);
        let mut tickets: Vec<_> = (0..200).map(|_| handle.propose("x")).collect();
        let transfer = handle.transfer_leader(N2);
        tickets.extend((0..200).map(|_| handle.propose("x")));
        assert_eq!((outcome(transfer), nodes.leader()), (Outcome::Applied(()), N2));
        let outcomes: Vec<_> = tickets.into_iter().map(outcome).collect();
        let applied = outcomes.iter().filter(|outcome| matches!(outcome, Outcome::Applied(_))).count();
        let unknown = outcomes.iter().filter(|outcome| matches!(outcome, Outcome::Unknown(_))).count();
        let lines = nodes.agree().len();
        assert!((applied..=applied + unknown).contains(&lines), "{applied} and {unknown}, but {lines} lines");
    });
}

#[test]
fn command_is_not_overtaken_by_a_later_transfer_of_leadership() {
    simulate(|| {
        let nodes = Nodes::start_with(3, |nodes| nodes.host = Some(quorate_node::Host::new(1).unwrap()));
        for count in 1..=10 {
            let leader = nodes.leader();
            let handle = nodes.handle(leader);
            let (command, transfer) = (handle.propose("x"), handle.transfer_leader(NodeId(leader.0 % 3 + 1)));
            assert_eq!(
                (outcome(command), outcome(transfer)),
                (Outcome::Applied(count), Outcome::Applied(()))
            );
        }
    });
}

#[test]
fn leader_transfers_its_leadership_when_it_is_stopped() {
    simulate(|| {
        let mut nodes = Nodes::start(3);
        nodes.apply(N1, "before");
        let handle = nodes.handle(N1);
        // An election would take ten ticks or more.
        takes(Duration::ZERO..2 * TICK, || {
            nodes.take(N1).stop().unwrap();
            nodes.leader();
        });
        assert!(matches!(handle.stop_reason(), Some(StopReason::Requested)));
    });
}

#[test]
fn voter_that_is_being_removed_can_be_added_again() {
    simulate(|| {
        let nodes = Nodes::start_with(3, |nodes| nodes.has_writer = true);
        let leader = nodes.handle(N1);
        members(leader.add_voter(N3, TIMEOUT));
        let removal = ConfChange::of(vec![ChangeStep::Remove(N3)], Transition::Implicit);
        nodes.disk(N2).gate.close();
        let _removed = leader.change_membership(removal);
        wait_until("the configuration is joint", || leader.status().core.membership.voters.is_joint());
        let added = spawn(move || leader.add_voter(N3, TIMEOUT));
        sleep(MILLISECOND);
        nodes.disk(N2).gate.open();
        assert_eq!(added().applied(), Some(Membership::of_voters([N1, N2, N3])));
    });
}

#[test]
fn membership_is_not_confirmed_while_another_change_is_in_the_log() {
    simulate(|| {
        let nodes = Nodes::start_with(3, |nodes| nodes.has_writer = true);
        let leader = nodes.handle(N1);
        nodes.ids().for_each(|id| nodes.disk(id).gate.close());
        assert_eq!(leader.remove(N3, 2 * TICK), Outcome::Unknown(UnknownReason::Undecided));
        let added = spawn(move || leader.add_voter(N3, TIMEOUT));
        sleep(2 * TICK);
        nodes.ids().for_each(|id| nodes.disk(id).gate.open());
        let confirmed = added().applied().unwrap();
        sleep(SECOND);
        assert!(confirmed.voters.contains(N3));
        assert_eq!(nodes.status(N1).core.membership, confirmed);
    });
}

#[test]
fn replaced_leader_confirms_neither_its_members_nor_its_leadership() {
    simulate(|| {
        let nodes = Nodes::start_with(3, |nodes| nodes.config.check_quorum = false);
        nodes.network.isolate(N1);
        let leader = nodes.handle(nodes.leader_without(N1));
        leader.remove(N1, TIMEOUT).applied().unwrap();
        assert_eq!(nodes.handle(N1).add_voter(N1, TIMEOUT).applied(), None);
        assert_eq!(outcome(nodes.handle(N1).transfer_leader(N1)).applied(), None);
    });
}

#[test]
fn confirming_the_present_membership_writes_nothing() {
    simulate(|| {
        let nodes = Nodes::start(3);
        let before = nodes.status(N1).core;
        assert_eq!(nodes.handle(N1).add_voter(N3, TIMEOUT), Outcome::Applied(before.membership));
        sleep(SECOND);
        assert_eq!(nodes.status(N1).core.last_index, before.last_index);
    });
}
