//! Elections while a disk hangs or is slow.

use harness::{Cluster, kind};
use quorate_consensus::{NodeId, RawNode, StateRole};

const ELECTION: u32 = 10;

/// A17: The disk of the leader hung, so it could no longer commit anything. But it kept sending heartbeats,
/// so no other node started an election.
/// <https://github.com/hashicorp/raft/issues/503>
/// <https://github.com/hashicorp/raft/issues/612>
/// <https://github.com/hashicorp/raft/issues/614>
/// <https://github.com/hashicorp/raft/issues/666>
/// <https://github.com/hashicorp/raft/issues/683>
#[test]
fn a17_leader_whose_disk_hangs_is_replaced() {
    const STALL: u32 = 30;
    let mut cluster = Cluster::with_config(3, |config| config.overrides.write_stall_ticks = Some(STALL));
    cluster.elect(1);
    cluster.hold_writes(1);
    cluster.propose(1, "a");
    cluster.pass(STALL);
    assert!(cluster.leads(1), "it may only be slow");
    cluster.pass(1 + 6 * ELECTION);
    let leader = cluster.leader().expect("the others are well");
    assert_ne!(leader, 1);
    let term = cluster.term(leader);
    cluster.propose(leader, "b");
    cluster.pass(20 * ELECTION);
    assert_eq!(
        (cluster.leader(), cluster.term(leader)),
        (Some(leader), term),
        "n1 follows, and disturbs nobody"
    );
    assert_eq!(cluster.applied(leader), ["a", "b"]);
    cluster.finish_writes(1);
    cluster.pass(2);
    cluster.finish_writes(1);
    assert_eq!(cluster.applied(1), ["a", "b"]);
}

/// A node whose disk hangs cannot become the leader again and again, because it never sends anything that has
/// to be written first.
#[test]
fn a17_node_whose_disk_hangs_is_not_elected() {
    let mut cluster = Cluster::of(3);
    cluster.hold_writes(1);
    for _ in 0..10 {
        cluster.on(1, RawNode::campaign).unwrap();
        cluster.settle();
        assert_eq!(cluster.role(1), StateRole::Candidate, "all would vote for it, if it could ask");
    }
    assert!((2..=3).all(|id| cluster.term(id) == 0), "and nobody's term has changed");
}

/// A20: A voter's election timer kept running while the vote was being written to a slow disk. As soon as it
/// had sent the vote, the voter timed out and campaigned against the leader that it had just helped to elect.
/// <https://github.com/apache/ratis/issues/130>
/// <https://github.com/redpanda-data/redpanda/issues/45>
#[test]
fn a20_vote_that_takes_long_to_write() {
    for seed in 0..20 {
        let mut cluster = Cluster::with_config(3, |config| config.seed += 3 * seed);
        cluster.crash(3);
        cluster.hold_writes(2);
        cluster.on(1, RawNode::campaign).unwrap();
        cluster.settle();
        cluster.tick(2, ELECTION - 1);
        cluster.finish_writes(2);
        cluster.deliver(|m| kind(m) == "vote_response");
        assert!(cluster.leads(1), "seed {seed}: n2's vote is durable, late as it is");
        // The network is slow too: when the election timeout of n2 expires, the leader's first messages are
        // still in transit.
        cluster.tick(2, 2 * ELECTION);
        assert_eq!(cluster.role(2), StateRole::PreCandidate);
        cluster.deliver(|m| m.from == NodeId(2));
        cluster.deliver(|_| true);
        cluster.finish_writes(2);
        cluster.settle();
        assert!(cluster.leads(1) && cluster.term(1) == 1, "seed {seed}");
        assert_eq!(cluster.status(2).leader, Some(NodeId(1)), "seed {seed}");
    }
}

/// The same without pre-votes, which would also prevent n2 from starting an election. The timer starts when
/// the vote is durable.
#[test]
fn a20_timer_runs_from_when_the_vote_is_durable() {
    for seed in 0..20 {
        let mut cluster = Cluster::with_config(3, |config| {
            config.pre_vote = false;
            config.seed += 3 * seed;
        });
        cluster.hold_writes(2);
        cluster.on(1, RawNode::campaign).unwrap();
        cluster.deliver(|m| m.to == NodeId(2));
        cluster.tick(2, ELECTION - 1);
        cluster.finish_write(2);
        cluster.tick(2, ELECTION - 1);
        assert_eq!((cluster.role(2), cluster.term(2)), (StateRole::Follower, 1), "seed {seed}");
        cluster.tick(2, ELECTION);
        assert_eq!((cluster.role(2), cluster.term(2)), (StateRole::Candidate, 2), "but not for ever");
    }
}
