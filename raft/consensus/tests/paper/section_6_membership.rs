//! §6, Cluster membership changes. The tests use joint consensus to move from n1, n2, n3 to n1, n4, n5.

use harness::{Cluster, envelope, kind};
use quorate_consensus::{
    ChangeStep::{self, AddLearner, AddVoter, Remove},
    ConfChange, ConfChangeError, EntryId, EntryKind, LogIndex, NodeId, RawNode, StateRole, Storage,
    Transition,
};

use crate::messages::{ELECTION, vote_request};

fn old_to_new(transition: Transition) -> ConfChange {
    ConfChange::of(
        [AddVoter(NodeId(4)), AddVoter(NodeId(5)), Remove(NodeId(2)), Remove(NodeId(3))],
        transition,
    )
}

/// Creates a cluster in which n1 leads, and which stays in the joint configuration until it is left
/// explicitly.
fn joint() -> Cluster {
    let mut cluster = Cluster::with_spares(3, 2);
    cluster.elect(1);
    cluster.try_change(1, &old_to_new(Transition::Explicit)).unwrap();
    cluster.settle();
    cluster
}

fn leave(cluster: &mut Cluster) {
    cluster.try_change(1, &ConfChange::leave_joint()).unwrap();
    cluster.settle();
}

/// A change is a special entry in the log, and is replicated like any other.
#[test]
fn configuration_is_a_log_entry() {
    let cluster = &mut joint();
    for id in 1..=5 {
        let disk = cluster.node(id).disk().clone();
        let entries = disk.entries(LogIndex(2), LogIndex(2), 0).unwrap();
        assert_eq!(entries[0].kind(), EntryKind::ConfChange);
        assert_eq!(cluster.membership(id), "voters=[n1 n4 n5] outgoing=[n1 n2 n3]", "n{id}");
    }
}

/// Deviation: in the paper, a server uses a configuration as soon as it is in its log. Here, a node uses it
/// after applying it.
#[test]
fn change_takes_effect_when_it_is_applied() {
    let mut cluster = Cluster::with_spares(3, 2);
    cluster.elect(1);
    cluster.try_change(1, &old_to_new(Transition::Explicit)).unwrap();
    cluster.deliver(|m| m.to.0 == 2);
    assert_eq!((cluster.membership(1), cluster.terms(2).len()), ("voters=[n1 n2 n3]".into(), 2));
    cluster.deliver(|m| m.to.0 == 1);
    assert_eq!(cluster.membership(1), "voters=[n1 n4 n5] outgoing=[n1 n2 n3]");
    assert_eq!(cluster.membership(2), "voters=[n1 n2 n3]", "it does not know that it is committed");
}

/// C_old,new: entries are sent to the servers of both configurations.
#[test]
fn joint_entries_go_to_both_configurations() {
    let mut cluster = joint();
    cluster.propose(1, "a");
    cluster.settle();
    assert!((1..=5).all(|id| cluster.applied(id) == ["a"]));
}

/// C_old,new: a server of either configuration can be the leader.
#[test]
fn joint_leader_may_be_of_either_configuration() {
    for id in [2, 4] {
        let mut cluster = joint();
        cluster.expire_leader_timeout(&[1, 2, 3, 4, 5]);
        cluster.elect(id);
    }
}

/// C_old,new: a commit needs a majority of the old and a majority of the new servers.
#[test]
fn joint_commit_needs_both_majorities() {
    let cases: [(&[u64], bool); 5] =
        [(&[2, 3], false), (&[4, 5], false), (&[2], false), (&[2, 4], true), (&[3, 5], true)];
    for (with, committed) in cases {
        let mut cluster = joint();
        cluster.propose(1, "a");
        cluster.deliver(|m| with.contains(&m.to.0));
        cluster.deliver(|m| m.to.0 == 1);
        assert_eq!(cluster.applied(1).len() == 1, committed, "n1 and {with:?}");
    }
}

/// C_old,new: an election also needs a majority of the old and a majority of the new servers.
#[test]
fn joint_election_needs_both_majorities() {
    let cases: [(&[u64], bool); 4] = [(&[2, 3], false), (&[4, 5], false), (&[2, 4], true), (&[3, 5], true)];
    for (with, elected) in cases {
        let mut cluster = joint();
        cluster.on(1, RawNode::step_down);
        cluster.expire_leader_timeout(&[1, 2, 3, 4, 5]);
        (2..=5).filter(|id| !with.contains(id)).for_each(|id| cluster.isolate(id));
        cluster.on(1, RawNode::campaign).unwrap();
        cluster.settle();
        assert_eq!(cluster.leads(1), elected, "n1 and {with:?}");
    }
}

/// The cluster serves its clients during the whole change.
#[test]
fn clients_are_served_throughout() {
    let mut cluster = Cluster::with_spares(3, 2);
    cluster.elect(1);
    cluster.try_change(1, &old_to_new(Transition::Auto)).unwrap();
    for text in ["a", "b", "c"] {
        cluster.propose(1, text);
        cluster.deliver(|_| true);
    }
    cluster.settle();
    assert_eq!(cluster.membership(1), "voters=[n1 n4 n5]");
    assert_eq!(cluster.applied(4), ["a", "b", "c"]);
}

/// When C_old,new is committed, the leader creates the entry of C_new. It does so automatically, unless the
/// change says otherwise.
#[test]
fn leader_leaves_the_joint_configuration() {
    for transition in [Transition::Auto, Transition::Implicit] {
        let mut cluster = Cluster::with_spares(3, 2);
        cluster.elect(1);
        cluster.try_change(1, &old_to_new(transition)).unwrap();
        cluster.settle();
        assert_eq!(
            (cluster.membership(1), cluster.membership(5)),
            ("voters=[n1 n4 n5]".into(), "voters=[n1 n4 n5]".into())
        );
    }
}

/// C_new is also committed by both majorities, because it is used only after it was applied.
#[test]
fn leaving_needs_both_majorities() {
    let mut cluster = joint();
    cluster.isolate(2);
    cluster.isolate(3);
    leave(&mut cluster);
    assert_eq!(cluster.membership(1), "voters=[n1 n4 n5] outgoing=[n1 n2 n3]");
    cluster.heal();
    cluster.pass(5);
    assert_eq!(cluster.membership(1), "voters=[n1 n4 n5]");
}

/// C_new: when it is committed, the old servers are not needed any more, and can be shut down.
#[test]
fn old_servers_can_stop_once_the_new_configuration_is_committed() {
    let mut cluster = joint();
    leave(&mut cluster);
    cluster.crash(2);
    cluster.crash(3);
    cluster.propose(1, "a");
    cluster.settle();
    assert_eq!(cluster.applied(5), ["a"]);
}

/// If the leader crashes in between, the next leader finds the joint configuration in its log, and leaves it.
#[test]
fn next_leader_completes_a_joint_change() {
    let mut cluster = Cluster::with_spares(3, 2);
    cluster.elect(1);
    cluster.try_change(1, &old_to_new(Transition::Implicit)).unwrap();
    while cluster.membership(2) == "voters=[n1 n2 n3]" {
        assert!(cluster.deliver(|_| true) > 0);
    }
    cluster.crash(1);
    cluster.pass(10 * ELECTION);
    let leader = cluster.leader().unwrap();
    assert_eq!(cluster.membership(leader), "voters=[n1 n4 n5]");
}

/// First issue: new servers first join as non-voting members, until they have caught up.
#[test]
fn learner_receives_the_log_and_does_not_count() {
    let mut cluster = Cluster::with_learners(3, 2);
    cluster.elect(1);
    cluster.propose(1, "a");
    cluster.deliver(|m| m.to.0 > 3);
    cluster.deliver(|m| m.to.0 == 1);
    assert_eq!(cluster.committed(1), 1, "n1 and two learners are no majority");
    cluster.settle();
    assert_eq!(cluster.applied(5), ["a"]);
}

/// First issue: non-voting members are not asked for votes, and do not start elections.
#[test]
fn learner_gets_no_vote_requests_and_does_not_campaign() {
    let mut cluster = Cluster::with_learners(3, 1);
    cluster.on(1, RawNode::campaign).unwrap();
    assert!(cluster.network.in_flight.iter().all(|m| m.to.0 != 4));
    cluster.tick(4, 5 * ELECTION);
    assert_eq!((cluster.role(4), cluster.term(4)), (StateRole::Follower, 0));
}

/// First issue: a learner becomes a voter once it has caught up.
#[test]
fn learner_becomes_a_voter() {
    let mut cluster = Cluster::with_spares(3, 1);
    cluster.elect(1);
    cluster.change_by(1, AddLearner(NodeId(4)));
    assert_eq!(cluster.membership(4), "voters=[n1 n2 n3] learners=[n4]");
    cluster.change_by(1, AddVoter(NodeId(4)));
    assert_eq!(cluster.membership(4), "voters=[n1 n2 n3 n4]");
}

/// Second issue: a leader that is not part of C_new leads until C_new is committed, and then steps down.
#[test]
fn leader_outside_the_new_configuration_steps_down() {
    let mut cluster = Cluster::with_spares(3, 1);
    cluster.elect(1);
    cluster
        .try_change(1, &ConfChange::of([AddVoter(NodeId(4)), Remove(NodeId(1))], Transition::Explicit))
        .unwrap();
    cluster.settle();
    assert!(cluster.leads(1), "it may lead the joint configuration");
    leave(&mut cluster);
    assert_eq!(cluster.role(1), StateRole::Follower);
    cluster.pass(10 * ELECTION);
    assert!(matches!(cluster.leader(), Some(2..=4)));
    assert_eq!(cluster.membership(4), "voters=[n2 n3 n4]");
}

/// Second issue: before it steps down, the removed leader tells the others that C_new is committed.
#[test]
fn removed_leader_sends_the_commit_index_before_it_steps_down() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.try_change(1, &ConfChange::single(Remove(NodeId(1)))).unwrap();
    cluster.deliver(|m| m.to.0 == 2);
    cluster.deliver(|m| m.to.0 == 1);
    assert_eq!(cluster.network.take(|m| kind(m) == "commit_notice" && m.to.0 == 2).len(), 1);
    assert!(cluster.on(1, RawNode::campaign).is_err(), "and does not come back");
}

/// Third issue: a removed server gets no heartbeats and starts elections. Servers that hear from a leader
/// ignore its requests and its term.
#[test]
fn removed_server_does_not_disrupt() {
    let mut cluster = Cluster::with_config(3, |config| config.pre_vote = false);
    cluster.elect(1);
    cluster.isolate(3);
    cluster.change_by(1, Remove(NodeId(3)));
    assert_eq!(cluster.membership(3), "voters=[n1 n2 n3]", "it was never told");
    cluster.heal();
    for _ in 0..10 * ELECTION {
        cluster.pass(1);
    }
    assert!(cluster.term(3) > 1, "it stood");
    assert_eq!((cluster.leader(), cluster.term(1), cluster.term(2)), (Some(1), 1, 1));
}

/// Third issue: normal elections are not affected, because each server waits for an election timeout anyway.
#[test]
fn vote_request_is_answered_once_the_leader_has_timed_out() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    for (ticks, said) in [(ELECTION - 1, 0), (1, 1)] {
        cluster.tick(2, ticks);
        cluster.lose_in_flight();
        cluster.step(envelope(3, 2, 2, vote_request(EntryId::new(1, 1))));
        assert_eq!(cluster.network.take(|m| kind(m) == "vote_response").len(), said);
    }
}

/// A second change has to wait until the first is over.
#[test]
fn joint_configuration_admits_no_other_change() {
    let mut cluster = joint();
    let rejected = cluster.try_change(1, &ConfChange::single(AddVoter(NodeId(2))));
    assert!(matches!(rejected, Err(ConfChangeError::Change(_))), "{rejected:?}");
}

/// Returns three voters without CheckQuorum, of which n1 leads.
fn without_check_quorum() -> Cluster {
    let mut cluster = Cluster::with_config(3, |config| config.check_quorum = false);
    cluster.elect(1);
    cluster
}

/// Simulates n2 and n3 forgetting n1's address, and checks that they elect a new leader.
fn expect_successor_although_n1_gets_no_answers(cluster: &mut Cluster) {
    for follower in [2, 3] {
        cluster.network.cut_one_way(NodeId(follower), NodeId(1));
    }
    cluster.pass(10 * ELECTION);
    assert!(!cluster.leads(1), "n1 still leads");
    let successor = cluster.leader().unwrap();
    cluster.propose(successor, "afterwards");
    cluster.settle();
    assert_eq!(cluster.applied(successor), ["afterwards"]);
}

/// Lets n1 commit and apply a change of its own role. The followers have not heard that yet.
fn commit_own_change(cluster: &mut Cluster, step: ChangeStep) {
    cluster.change(1, [step]);
    cluster.deliver(|_| true);
    cluster.deliver(|_| true);
    assert!(!cluster.status(1).membership.voters.contains(NodeId(1)));
}

/// Second issue: a leader that is not part of the new configuration must step down in the end.
#[test]
fn isolated_non_voting_leader_steps_down_without_check_quorum() {
    for step in [Remove(NodeId(1)), AddLearner(NodeId(1))] {
        let mut cluster = without_check_quorum();
        commit_own_change(&mut cluster, step);
        expect_successor_although_n1_gets_no_answers(&mut cluster);
    }
}

/// A node can be elected without knowing that its removal is committed. If its followers find that out first,
/// it never applies the removal, and so it keeps its vote.
#[test]
fn leader_unaware_of_removal_steps_down_without_check_quorum() {
    let mut cluster = Cluster::with_config(3, |config| config.check_quorum = false);
    cluster.elect(2);
    cluster.change(2, [Remove(NodeId(1))]);
    cluster.deliver(|_| true);
    cluster.deliver(|_| true);
    cluster.isolate(2);
    cluster.lose("append_accepted");
    cluster.elect(1);
    cluster.network.heal();
    cluster.network.cut(NodeId(1), NodeId(2));
    cluster.on(2, RawNode::step_down);
    cluster.on(2, RawNode::campaign).unwrap();
    cluster.settle();
    assert_eq!([1, 3].map(|id| cluster.membership(id)), ["voters=[n1 n2 n3]", "voters=[n2 n3]"]);
    assert!(cluster.leads(1));
    cluster.heal();
    expect_successor_although_n1_gets_no_answers(&mut cluster);
}

#[test]
fn non_voting_leader_stays_while_new_voters_respond() {
    let mut cluster = without_check_quorum();
    commit_own_change(&mut cluster, Remove(NodeId(1)));
    cluster.lose_in_flight();
    cluster.lose("append_request");
    cluster.pass(10 * ELECTION);
    assert!(cluster.leads(1), "the change is not settled");
    cluster.heal();
    cluster.pass(ELECTION);
    assert!(!cluster.leads(1) && cluster.leader().is_some());
}
