//! §8, Client interaction: the parts that concern the core. Client sessions are in the `quorate` crate.

use harness::{Cluster, command};
use quorate_consensus::{
    EntryKind, Forward, ForwardOutcome, LogIndex, ProposeError, RawNode, ReadError, ReadOutcome, Storage,
};

use crate::messages::ELECTION;

/// If forwarding is disabled, a follower refuses a client's request, and names the leader.
#[test]
fn follower_rejects_proposal_with_leader_hint() {
    let mut cluster = Cluster::with_config(3, |config| config.forward_proposals = false);
    cluster.elect(1);
    let rejected = cluster.on(2, |raw| raw.propose(command("a")));
    assert_eq!(rejected, Err(ProposeError::NotLeader { leader: quorate_consensus::NodeId(1) }));
}

/// A server that knows no leader says so, and the client tries again elsewhere or later.
#[test]
fn requests_are_rejected_without_a_leader() {
    let mut cluster = Cluster::of(3);
    assert_eq!(cluster.on(2, |raw| raw.propose(command("a"))), Err(ProposeError::NoLeader));
    assert_eq!(cluster.on(2, RawNode::read_index), Err(ReadError::NoLeader));
}

/// If the leader crashes, clients find the next one by asking any other server.
#[test]
fn clients_find_the_next_leader() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.crash(1);
    cluster.pass(10 * ELECTION);
    let leader = cluster.leader();
    assert!((2..=3).all(|id| cluster.status(id).leader.map(|id| id.0) == leader));
}

/// If a client retries a command, it may be applied twice, because the core has no sessions.
#[test]
fn retried_command_is_applied_twice() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    for _ in 0..2 {
        cluster.propose(1, "a");
        cluster.settle();
    }
    assert_eq!(cluster.applied(2), ["a", "a"]);
}

/// A forwarded command is applied once, even if the network duplicates the message.
#[test]
fn forwarded_command_is_applied_once() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.propose(2, "a");
    let sent = cluster.network.take(|_| true);
    for envelope in [sent.clone(), sent].concat() {
        cluster.step(envelope);
    }
    cluster.settle();
    assert_eq!(cluster.applied(3), ["a"]);
    assert!(matches!(cluster.node(2).forwards[..], [Forward { outcome: ForwardOutcome::Appended(_), .. }]));
}

/// Reads: a leader commits a no-op entry at the beginning of its term, to find out which entries are
/// committed.
#[test]
fn leader_starts_term_with_noop_entry() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    let disk = cluster.node(1).disk().clone();
    let entries = disk.entries(LogIndex(1), LogIndex(1), 0).unwrap();
    assert_eq!((entries[0].kind(), entries[0].data().len()), (EntryKind::Noop, 0));
    assert_eq!((cluster.committed(1), cluster.applied(1).len()), (1, 0));
}

/// Reads: no read is served until the leader's no-op entry is committed.
#[test]
fn read_waits_for_the_first_commit_of_the_term() {
    let mut cluster = Cluster::with_logs(&[&[1, 1], &[1, 1], &[1, 1]]);
    cluster.lose("append_accepted");
    cluster.elect(1);
    cluster.read(1);
    cluster.pass(3);
    assert_eq!(cluster.node(1).reads, []);
    cluster.heal();
    cluster.pass(5);
    assert_eq!(cluster.node(1).reads.pop().unwrap().outcome, ReadOutcome::At(LogIndex(3)));
}

/// Reads: before it answers, the leader exchanges heartbeats with a majority, because it may have been
/// replaced.
#[test]
fn read_waits_for_a_majority_of_heartbeats() {
    let mut cluster = Cluster::of(5);
    cluster.elect(1);
    cluster.read(1);
    for (id, answered) in [(2, 0), (3, 1)] {
        cluster.deliver(|m| m.to.0 == id);
        cluster.deliver(|m| m.to.0 == 1);
        assert_eq!(cluster.node(1).reads.len(), answered);
    }
}
