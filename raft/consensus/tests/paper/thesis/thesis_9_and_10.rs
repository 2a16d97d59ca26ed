//! Parts of chapters 9 and 10: pre-votes (9.6), and parallel writes (10.2.1).

use harness::{Cluster, envelope, kind};
use quorate_consensus::{EntryId, LogIndex, Message, NodeId, RawNode, StateRole};

use crate::messages::ELECTION;

/// 9.6: a node increments its term only after a majority has granted its pre-vote.
#[test]
fn pre_vote_changes_no_term_and_no_vote() {
    let mut cluster = Cluster::of(3);
    cluster.isolate(3);
    cluster.tick(3, 20 * ELECTION);
    assert_eq!((cluster.role(3), cluster.term(3)), (StateRole::PreCandidate, 0));
    cluster.on(1, RawNode::campaign).unwrap();
    cluster.deliver(|m| kind(m) == "pre_vote_request");
    assert_eq!((cluster.term(2), cluster.status(2).hard_state.vote), (0, None));
    assert_eq!(cluster.take_sent(), ["n2@1 → n1 PreVoteResponse granted=true"]);
}

/// 9.6: servers refuse pre-votes while they hear from a leader, so a node that comes back does not depose the
/// leader.
#[test]
fn pre_vote_is_rejected_while_the_leader_is_alive() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.step(envelope(
        3,
        2,
        2,
        Message::PreVoteRequest { last: EntryId::new(1, 1), priority: 0, committed: None },
    ));
    assert_eq!(cluster.take_sent(), ["n2@1 → n3 PreVoteResponse granted=false committed=1@1"]);
}

/// 10.2.1: the leader sends entries to its followers while it is still writing them, and may commit them
/// before its own write is finished.
#[test]
fn leader_writes_in_parallel_with_followers() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.hold_writes(1);
    cluster.propose(1, "a");
    assert_eq!(cluster.network.in_flight.iter().filter(|m| kind(m) == "append_request").count(), 2);
    cluster.settle();
    assert_eq!((cluster.committed(1), cluster.status(1).durable), (2, LogIndex(1)));
    // If the leader fails, the others still have the committed entry.
    cluster.crash(1);
    cluster.pass(6 * ELECTION);
    assert_eq!(cluster.applied(2), ["a"]);
}

/// 10.2.1: commands that arrive within a short time are sent in one message.
#[test]
fn concurrent_commands_are_batched_into_one_append() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    for text in ["a", "b", "c"] {
        cluster.node(1).raw().propose(text).unwrap();
    }
    cluster.process(1);
    assert_eq!(cluster.network.take(|m| m.to == NodeId(2)).len(), 1);
}
