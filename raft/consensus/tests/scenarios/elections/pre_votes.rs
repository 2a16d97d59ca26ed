//! Pre-votes must neither block an election nor change a node's state.

use harness::{Cluster, IoMode, Node, envelope, kind, log_of};
use quorate_consensus::{
    ChangeStep, ConfChange, Config, EntryId, HardState, MemStorage, Membership, Message, NodeId, RawNode,
    StateRole, Term, Transition,
};

const ELECTION: u32 = 10;

fn vote_request(from: u64, term: u64, last: EntryId) -> quorate_consensus::Envelope {
    envelope(from, 1, term, Message::VoteRequest { last, priority: 0, committed: None, transfer: false })
}

/// A node ignored pre-vote requests from nodes with an older term. If the cluster needed the vote or the
/// log of such a node, it could not elect a leader.
/// <https://github.com/etcd-io/etcd/issues/8243>
/// <https://github.com/etcd-io/raft/commit/d4471b2>
#[test]
fn election_succeeds_with_voter_in_stale_term() {
    let mut cluster = Cluster::with_logs(&[&[1, 5], &[1, 5], &[1]]);
    cluster.isolate(3);
    cluster.elect(2);
    cluster.crash(2);
    cluster.heal();
    cluster.pass(6 * ELECTION);
    assert_eq!(cluster.leader(), Some(1), "with the vote of n3, which was four terms behind");
}

/// During a rolling upgrade, only some nodes used pre-votes. A node with a high term but a short log
/// asked for pre-votes, and a node with a long log but a low term did not. Each prevented the other from
/// being elected.
/// <https://github.com/etcd-io/etcd/issues/8501>
#[test]
fn election_succeeds_with_mixed_pre_vote_settings() {
    for asks_first in [[true, false], [false, true], [false, false], [true, true]] {
        let of = |id: NodeId| id.0 > 2 || asks_first[usize::try_from(id.0).unwrap() - 1];
        let logs: [&[u64]; 3] = [&[1], &[1, 1, 1], &[1]];
        let mut cluster = Cluster::with_logs_and_config(&logs, |config| config.pre_vote = of(config.id));
        cluster.restart_with(1, 7, None, 0);
        cluster.crash(3);
        cluster.pass(8 * ELECTION);
        assert_eq!(cluster.leader(), Some(2), "n1 and n2 ask first: {asks_first:?}");
    }
}

/// A pre-candidate still considered its old leader to be alive. It therefore rejected the pre-votes of
/// all other nodes.
/// <https://github.com/etcd-io/etcd/issues/8334>
/// <https://github.com/tikv/raft-rs/issues/84>
#[test]
fn pre_candidate_grants_pre_votes() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.isolate(1);
    cluster.tick(3, 2 * ELECTION);
    cluster.tick(2, ELECTION);
    cluster.lose_in_flight();
    assert_eq!(cluster.role(3), StateRole::PreCandidate);
    cluster.elect(2);
}

/// A node did not clear the votes or pre-votes of the previous round. It counted them again in the next
/// round, and became a candidate or a leader without a majority.
/// <https://github.com/tikv/raft-rs/issues/83>
#[test]
fn votes_do_not_carry_over_between_rounds() {
    let mut cluster = Cluster::of(5);
    let would =
        |from, term| envelope(from, 1, term, Message::PreVoteResponse { granted: true, committed: None });
    let does = |from, term| envelope(from, 1, term, Message::VoteResponse { granted: true, committed: None });
    cluster.on(1, RawNode::campaign).unwrap();
    cluster.step(would(2, 1));
    cluster.on(1, RawNode::campaign).unwrap();
    cluster.step(would(3, 1));
    assert_eq!(cluster.role(1), StateRole::PreCandidate, "n2 has answered another round");
    cluster.step(would(4, 1));
    cluster.step(does(2, 1));
    assert_eq!(cluster.role(1), StateRole::Candidate);
    cluster.on(1, RawNode::campaign).unwrap();
    cluster.step(would(3, 2));
    assert_eq!(cluster.role(1), StateRole::PreCandidate, "and a vote is no pre-vote");
    cluster.step(would(4, 2));
    cluster.step(does(3, 2));
    assert_eq!((cluster.role(1), cluster.term(1)), (StateRole::Candidate, 2), "nor the other way round");
}

/// Late pre-vote responses for the node's current term do not count toward its pre-vote for the next term.
#[test]
fn late_pre_votes_for_current_term_are_ignored() {
    let mut cluster = Cluster::of(5);
    let would =
        |from, term| envelope(from, 1, term, Message::PreVoteResponse { granted: true, committed: None });
    cluster.on(1, RawNode::campaign).unwrap();
    cluster.step(would(2, 1));
    cluster.step(would(3, 1));
    cluster.on(1, RawNode::campaign).unwrap();
    cluster.step(would(4, 1));
    cluster.step(would(5, 1));
    assert_eq!(cluster.role(1), StateRole::PreCandidate, "nobody has said who would be elected in term 2");
    cluster.step(would(4, 2));
    cluster.step(would(5, 2));
    assert_eq!((cluster.role(1), cluster.term(1)), (StateRole::Candidate, 2));
}

/// Some nodes had the most recent log but an old term, and the others had a newer term but a shorter log.
/// Pre-vote responses did not tell the first group about the newer term, so nobody could be elected.
/// <https://github.com/databendlabs/openraft/issues/1796>
/// <https://github.com/databendlabs/openraft/commit/d6a6d562>
#[test]
fn election_succeeds_when_longest_log_has_stale_term() {
    let mut cluster = Cluster::with_logs(&[&[1, 1, 1], &[1], &[1]]);
    cluster.restart_with(2, 7, None, 0);
    cluster.crash(3);
    cluster.pass(8 * ELECTION);
    assert_eq!(cluster.leader(), Some(1));
    assert!(cluster.term(1) > 7);
}

/// Of six voters, one of which is being removed, half have the latest log and the other half the latest term.
/// Neither half is a quorum.
#[test]
fn joint_election_succeeds_when_longest_logs_have_stale_term() {
    let six = Membership::of_voters((1..=6).map(NodeId));
    let joint = six.after(&ConfChange::of([ChangeStep::Remove(NodeId(6))], Transition::Explicit)).unwrap();
    for membership in [six, joint] {
        let mut cluster = Cluster::of(6);
        for id in 1..=6 {
            let (terms, term): (&[u64], _) = if id <= 3 { (&[1, 1], 1) } else { (&[1], 7) };
            let disk = MemStorage::with_membership(membership.clone());
            disk.append(&log_of(terms)).unwrap();
            disk.set_hard_state(HardState { term: Term(term), ..HardState::default() });
            *cluster.node(id) = Node::new(Config::new(NodeId(id)), disk, IoMode::AtOnce);
        }
        cluster.pass(8 * ELECTION);
        let leader = cluster.leader().expect("the high term is told with the refusals");
        assert!(leader <= 3 && cluster.term(leader) > 7, "n{leader} has the long log");
        assert!((1..=6).all(|id| cluster.committed(id) == 3));
    }
}

/// A node cleared its stored vote when it became a pre-candidate. It could then vote for a second
/// candidate in the same term.
/// <https://github.com/canonical/raft/commit/98d8f51>
#[test]
fn pre_candidate_keeps_its_vote() {
    let mut cluster = Cluster::of(3);
    cluster.step(vote_request(2, 5, EntryId::ZERO));
    cluster.tick(1, 2 * ELECTION);
    assert_eq!((cluster.role(1), cluster.term(1)), (StateRole::PreCandidate, 5));
    cluster.take_sent();
    cluster.step(vote_request(3, 5, EntryId::new(4, 9)));
    assert_eq!(cluster.take_sent(), ["n1@5 → n3 VoteResponse granted=false"]);
}

/// Pre-votes that arrived after a node had already won the election made it start another election.
/// <https://github.com/databendlabs/openraft/commit/511f33c7>
/// <https://github.com/databendlabs/openraft/commit/4490c678>
#[test]
fn leader_ignores_late_pre_votes() {
    let mut cluster = Cluster::of(3);
    cluster.on(1, RawNode::campaign).unwrap();
    cluster.deliver(|m| kind(m) == "pre_vote_request");
    let late = cluster.network.take(|m| m.from == NodeId(3));
    cluster.settle();
    assert!(cluster.leads(1));
    late.into_iter().for_each(|message| cluster.step(message));
    assert!(cluster.on(1, RawNode::campaign).is_err(), "nor does a leader stand because it is told to");
    assert!(cluster.leads(1) && cluster.term(1) == 1);
}
