//! Membership changes: either library can propose them, and both apply them identically.

use interop::{Cluster, Kind, Members, Program, Settings};
use quorate_consensus::{ChangeStep, ConfChange, NodeId, Transition};

use ChangeStep::{AddLearner, AddVoter, Remove};

fn id(node: u64) -> NodeId {
    NodeId(node)
}

/// Returns clusters with leaders of either kind and followers of both. n4 and n5 are not members yet.
fn each_cluster(program: Program) -> impl Iterator<Item = Cluster> {
    let mixtures = ["ototo", "ottot", "oooto", "ootot", "totot", "toooo", "totto", "tttot"];
    mixtures.into_iter().map(move |mixture| {
        let mut cluster = Cluster::with_spares(mixture, &[1, 2, 3], program);
        cluster.elect(1);
        cluster.propose(1, "a");
        cluster
    })
}

fn assert_members(cluster: &Cluster, among: &[u64], voters: &[u64], learners: &[u64]) {
    let expected = Members { voters: voters.to_vec(), learners: learners.to_vec(), ..Members::default() };
    for node in among {
        assert_eq!(cluster.view(*node).members, expected, "on n{node}");
    }
    cluster.assert_agreement(among.iter().copied());
}

/// One step at a time: a learner is added and promoted, another voter is demoted, and one is removed.
#[test]
fn simple_changes() {
    for mut cluster in each_cluster(Program::V1).chain(each_cluster(Program::V2)) {
        cluster.change(1, &ConfChange::single(AddLearner(id(4))));
        cluster.pass(3);
        assert_members(&cluster, &[1, 2, 3, 4], &[1, 2, 3], &[4]);
        cluster.change(1, &ConfChange::single(AddVoter(id(4))));
        cluster.pass(3);
        assert_members(&cluster, &[1, 2, 3, 4], &[1, 2, 3, 4], &[]);
        cluster.change(1, &ConfChange::single(AddLearner(id(2))));
        cluster.pass(3);
        assert_members(&cluster, &[1, 2, 3, 4], &[1, 3, 4], &[2]);
        cluster.change(1, &ConfChange::single(Remove(id(3))));
        cluster.pass(3);
        assert_members(&cluster, &[1, 2, 4], &[1, 4], &[2]);
        cluster.propose(1, "b");
        cluster.pass(3);
        cluster.assert_agreement([1, 2, 4]);
    }
}

/// Several steps at once go through a joint configuration, which the leader leaves by itself.
#[test]
fn joint_configuration_is_left_automatically() {
    let steps = [AddVoter(id(4)), AddVoter(id(5)), Remove(id(2)), AddLearner(id(3))];
    for transition in [Transition::Auto, Transition::Implicit] {
        for mut cluster in each_cluster(Program::V2) {
            cluster.change(1, &ConfChange::of(steps, transition));
            cluster.pass(5);
            assert_members(&cluster, &[1, 3, 4, 5], &[1, 4, 5], &[3]);
            let joint = cluster.applied().history.iter().filter(|line| line.contains(" change ")).count();
            assert_eq!(joint, 2, "into the joint configuration, and out of it");
        }
    }
}

/// An explicit joint configuration is left only on request.
#[test]
fn explicit_joint_configuration_is_left_on_request() {
    for mut cluster in each_cluster(Program::V2) {
        cluster.change(1, &ConfChange::of([AddVoter(id(4)), AddLearner(id(2))], Transition::Explicit));
        cluster.pass(20);
        let joint = cluster.view(1).members;
        assert_eq!((&joint.voters[..], &joint.outgoing[..]), (&[1, 3, 4][..], &[1, 2, 3][..]));
        assert_eq!((&joint.learners_next[..], joint.auto_leave), (&[2][..], false));
        cluster.assert_agreement([1, 2, 3, 4]);
        cluster.change(1, &ConfChange::leave_joint());
        cluster.pass(3);
        assert_members(&cluster, &[1, 2, 3, 4], &[1, 3, 4], &[2]);
    }
}

/// A leader of one kind crashes during the joint configuration, and a leader of the other kind leaves it.
#[test]
fn joint_configuration_is_left_by_other_library() {
    for mixture in ["otto", "toot"] {
        let mut cluster = Cluster::with_spares(mixture, &[1, 2, 3], Program::V2);
        cluster.elect(1);
        // The leader must not leave the joint configuration before it crashes. So n4 is isolated, and messages are only
        // delivered until n2 knows the configuration.
        let change = ConfChange::of([AddVoter(id(4)), Remove(id(3))], Transition::Implicit);
        cluster.isolate(4);
        cluster.on(1, |node| node.change(&change));
        for _ in 0..200 {
            let Some(packet) = cluster.network.in_flight.pop_front() else { break };
            cluster.deliver(&packet);
            if cluster.view(2).members.auto_leave {
                break;
            }
        }
        assert!(cluster.view(2).members.auto_leave, "n2 knows the joint configuration");
        cluster.network.in_flight.clear();
        cluster.crash(1);
        cluster.network.heal();
        cluster.pass(60);
        let leader = cluster.leader().expect("n2, n3 and n4 are quorums of both");
        assert_ne!(cluster.kind(leader), cluster.kind(1));
        cluster.restart(1);
        cluster.pass(10);
        assert_members(&cluster, &[1, 2, 4], &[1, 2, 4], &[]);
    }
}

/// The application data of a change arrives at nodes of both kinds, no matter which one proposes it.
#[test]
fn change_carries_its_context() {
    for mut cluster in each_cluster(Program::V1).chain(each_cluster(Program::V2)) {
        let context = "10.0.0.4:7000".into();
        cluster.change(1, &ConfChange { context, ..ConfChange::single(AddLearner(id(4))) });
        cluster.change(1, &ConfChange { context: "x".into(), ..ConfChange::single(Remove(id(4))) });
        cluster.pass(3);
        let history = cluster.machine(2).history;
        let ends_with = |end: &str| history.iter().any(|line| line.ends_with(end));
        assert!(ends_with("change Auto ~4 10.0.0.4:7000") && ends_with("change Auto -4 x"), "{history:?}");
        cluster.assert_agreement([1, 2, 3]);
    }
}

/// A follower of raft-rs forwards a simple and a joint change, and a leader of ours accepts it.
#[test]
fn change_forwarded_by_raft_rs_is_accepted() {
    let mut cluster = Cluster::with_spares("oottt", &[1, 2, 3], Program::V2);
    cluster.elect(1);
    cluster.change(3, &ConfChange::single(AddVoter(id(4))));
    cluster.pass(3);
    assert_members(&cluster, &[1, 2, 3, 4], &[1, 2, 3, 4], &[]);
    cluster.change(3, &ConfChange::of([AddLearner(id(5)), Remove(id(2))], Transition::Auto));
    cluster.pass(5);
    assert_members(&cluster, &[1, 3, 4, 5], &[1, 3, 4], &[5]);
}

/// A leader of ours removes itself and steps down, and the nodes of raft-rs continue.
#[test]
fn quorate_leader_removes_itself() {
    for mixture in ["ott", "oto"] {
        let mut cluster = Cluster::of(mixture);
        cluster.elect(1);
        cluster.change(1, &ConfChange::single(Remove(id(1))));
        cluster.pass(60);
        let leader = cluster.leader().expect("the others elect one");
        assert_ne!(leader, 1);
        cluster.propose(leader, "a");
        cluster.pass(2);
        assert_members(&cluster, &[2, 3], &[2, 3], &[]);
    }
}

/// A leader of raft-rs that is removed steps down if its application makes it do so, and our nodes continue.
#[test]
fn raft_rs_leader_removes_itself() {
    for mixture in ["too", "tot"] {
        let mut cluster = Cluster::of(mixture);
        cluster.elect(1);
        assert_eq!(cluster.kind(1), Kind::Theirs);
        cluster.change(1, &ConfChange::single(Remove(id(1))));
        cluster.pass(60);
        let leader = cluster.leader().expect("the others elect one");
        cluster.propose(leader, "a");
        cluster.pass(2);
        assert_members(&cluster, &[2, 3], &[2, 3], &[]);
    }
}

/// A leader of raft-rs commits an invalid change on request. It has no effect on nodes of either kind.
#[test]
fn invalid_conf_change_has_no_effect() {
    for mixture in ["too", "tot"] {
        let mut cluster = Cluster::with_program(mixture, Program::V2);
        cluster.elect(1);
        cluster.change(1, &ConfChange::of([1, 2, 3].map(|node| Remove(id(node))), Transition::Auto));
        cluster.pass(3);
        assert_members(&cluster, &[1, 2, 3], &[1, 2, 3], &[]);
        cluster.propose(1, "a");
        cluster.pass(2);
        cluster.assert_agreement(cluster.ids());
    }
}

/// A step with node 0 is ignored by both kinds, and the other steps of the same change are applied. A leader of ours
/// does not accept such a change.
#[test]
fn change_step_for_node_0_is_skipped() {
    let mut ours = Cluster::of("oot");
    ours.elect(1);
    assert!(!ours.on(1, |node| node.change(&ConfChange::single(Remove(id(0))))));
    ours.on(3, |node| node.change(&ConfChange::single(Remove(id(0)))));
    ours.settle();
    assert_eq!(ours.applied().history.len(), 1, "nothing beside the blank entry");
    for mixture in ["toot", "toto"] {
        let mut cluster = Cluster::with_spares(mixture, &[1, 2, 3], Program::V2);
        cluster.elect(1);
        cluster.change(1, &ConfChange::single(Remove(id(0))));
        cluster.change(1, &ConfChange::of([Remove(id(0)), AddVoter(id(4))], Transition::Auto));
        cluster.pass(5);
        assert_members(&cluster, &[1, 2, 3, 4], &[1, 2, 3, 4], &[]);
    }
}

/// A leader that has removed itself has the longest log, and is the only one that knows that its removal is committed.
/// When another node asks for its vote, it refuses, and tells that node what is committed.
#[test]
fn removed_leader_sends_its_commit_index_in_a_vote_rejection() {
    for mixture in ["oo", "ot", "to", "tt"] {
        let mut cluster = Cluster::of(mixture);
        cluster.elect(1);
        cluster.pass(1);
        cluster.on(1, |node| node.change(&ConfChange::single(Remove(id(1)))));
        let append = cluster.network.in_flight.pop_front().unwrap();
        cluster.on(1, |node| node.propose("more"));
        cluster.network.in_flight.clear();
        cluster.deliver(&append);
        let accepted = cluster.network.in_flight.pop_back().unwrap();
        cluster.deliver(&accepted);
        cluster.network.in_flight.clear();
        cluster.pass(200);
        assert_eq!(cluster.leader(), Some(2), "{mixture}");
    }
}

/// Our leader writes the membership into a change. raft-rs ignores that, and passes it on when it leads.
#[test]
fn node_with_empty_storage_learns_the_members_through_raft_rs() {
    let mut cluster = Cluster::build("ottto", 1, &[1, 2, 3], &[], |_, _| Settings::default());
    cluster.start_empty(5);
    cluster.elect(1);
    cluster.change(1, &ConfChange::single(AddLearner(id(4))));
    cluster.pass(3);
    cluster.crash(1);
    cluster.pass(60);
    let leader = cluster.leader().expect("n2 and n3 are a quorum");
    cluster.change(leader, &ConfChange::single(AddVoter(id(5))));
    cluster.pass(5);
    assert_members(&cluster, &[2, 3, 4, 5], &[1, 2, 3, 5], &[4]);
}

/// raft-rs panics if it is the only voter, and gets `TimeoutNow` before it has written all of its entries.
#[test]
fn quorate_leader_transfers_to_sole_raft_rs_voter_under_load() {
    let mut cluster = Cluster::of("ot");
    cluster.elect(1);
    assert!(cluster.on(1, |node| node.change(&ConfChange::single(Remove(id(1))))));
    for _ in 0..10 {
        cluster.on(1, |node| node.propose("a"));
        // n2 takes all waiting messages in one turn.
        while let Some(packet) = cluster.network.in_flight.pop_front() {
            if packet.to == 2 {
                cluster.node(2).step(&packet.bytes).unwrap();
            } else {
                cluster.deliver(&packet);
            }
        }
        cluster.tick(2);
    }
    assert_eq!(cluster.leader(), Some(2));
}
