//! Messages from unknown or removed nodes.

use harness::{Cluster, add_voter, envelope, remove};
use quorate_consensus::{Bytes, EntryId, LogIndex, Message, RawNode, Term};

const ELECTION: u32 = 10;
const HUGE: u64 = u64::MAX / 2;

fn heartbeat() -> Message {
    Message::Heartbeat { commit: LogIndex(0), leader_commit: LogIndex::ZERO, echo: Bytes::new() }
}

fn vote_request(committed: Option<EntryId>) -> Message {
    Message::VoteRequest { transfer: true, last: EntryId::new(HUGE - 1, 99), priority: 0, committed }
}

/// If the members adopted a term close to the maximum from a node outside the cluster, no further elections would be
/// possible.
#[test]
fn term_near_the_maximum_does_not_stop_elections() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    for id in 1..=3 {
        for message in [
            heartbeat(),
            vote_request(None),
            Message::HeartbeatResponse { echo: Bytes::new(), applied: None },
        ] {
            cluster.step(envelope(99, id, HUGE, message));
        }
        assert_eq!(cluster.term(id), 1, "the leader is alive, so a stranger is not believed");
    }
    // If there is no leader, the sender could be a new one. So the message triggers an election, but does not
    // use up the terms.
    cluster.crash(1);
    cluster.expire_leader_timeout(&[2, 3]);
    for _ in 0..3 {
        cluster.step(envelope(99, 2, HUGE, heartbeat()));
    }
    assert_eq!(cluster.term(2), 1 + 3 * Term::STEP_MAX);
    cluster.pass(10 * ELECTION);
    let leader = cluster.leader().expect("the others go on by themselves");
    cluster.propose(leader, "a");
    cluster.settle();
    assert_eq!(cluster.applied(2), ["a"]);
}

/// A cluster that has already persisted a near-maximum term can still elect a leader.
#[test]
fn cluster_that_stored_a_term_near_the_maximum_recovers() {
    let mut cluster = Cluster::of(3);
    for id in 1..=3 {
        cluster.restart_with(id, HUGE, None, 0);
    }
    cluster.pass(10 * ELECTION);
    assert!(cluster.leader().is_some_and(|leader| cluster.term(leader) > HUGE));
}

/// A removed node that does not know about its removal asks for votes again and again. It gets none, even if
/// there is no leader. With pre-votes, it does not even increase the term.
#[test]
fn removed_node_gets_no_votes() {
    for pre_vote in [true, false] {
        let mut cluster = Cluster::with_config(4, |config| config.pre_vote = pre_vote);
        cluster.elect(1);
        cluster.isolate(4);
        cluster.change(1, [remove(4)]);
        cluster.settle();
        cluster.tick(4, 20 * ELECTION);
        cluster.heal();
        cluster.expire_leader_timeout(&[2, 3]);
        cluster.crash(1);
        let before = cluster.term(2);
        cluster.tick(4, 2 * ELECTION);
        cluster.settle();
        assert!(!pre_vote || (cluster.term(2), cluster.term(3)) == (before, before));
        assert!(!cluster.leads(4));
        cluster.pass(10 * ELECTION);
        assert!(cluster.leader().is_some_and(|leader| leader != 4));
    }
}

/// A node must vote for a voter that it does not know yet, which may be the only electable one (thesis 4.1).
#[test]
fn unknown_voter_with_a_longer_log_is_elected() {
    let mut cluster = Cluster::with_spares(3, 2);
    cluster.elect(1);
    cluster.isolate(2);
    for spare in [4, 5] {
        cluster.change(1, [add_voter(spare)]);
        cluster.settle();
    }
    assert_eq!(cluster.membership(2), "voters=[n1 n2 n3]", "it missed all of it");
    cluster.heal();
    cluster.crash(1);
    cluster.crash(3);
    cluster.expire_leader_timeout(&[2, 4, 5]);
    cluster.on(4, RawNode::campaign).unwrap();
    cluster.settle();
    assert!(cluster.leads(4), "with the votes of n2 and n5");
}
