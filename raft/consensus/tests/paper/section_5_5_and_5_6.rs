//! §5.5, crashes of followers and candidates; §5.6, timing and availability.

use harness::{Cluster, envelope, kind, run_after};
use quorate_consensus::{Config, ConfigError, EntryId, NodeId, RawNode};

use crate::messages::{ELECTION, append, no_pre_vote, vote_request};

/// §5.5: requests to a crashed server are repeated until it is back.
#[test]
fn crashed_follower_catches_up_after_restart() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.crash(3);
    cluster.propose(1, "a");
    cluster.pass(5);
    cluster.restart(3);
    cluster.pass(5);
    assert_eq!(cluster.applied(3), ["a"]);
}

/// §5.5: a server that crashes after writing and before responding gets the same append again, which does no
/// harm.
#[test]
fn crash_between_write_and_response_is_harmless() {
    let mut cluster = Cluster::of(2);
    cluster.elect(1);
    cluster.propose(1, "a");
    cluster.deliver(|m| kind(m) == "append_request");
    cluster.lose_in_flight();
    cluster.crash(2);
    cluster.restart(2);
    assert_eq!((cluster.terms(2).len(), cluster.committed(1)), (2, 1));
    cluster.pass(5);
    assert_eq!((cluster.terms(2).len(), cluster.committed(1)), (2, 2));
    cluster.assert_agreement();
}

/// §5.5: an append that arrives twice has no further effect the second time.
#[test]
fn append_is_idempotent() {
    let mut cluster = Cluster::of(3);
    for _ in 0..3 {
        cluster.step(append(1, 1, EntryId::ZERO, run_after(0, &[1, 1]), 0));
        assert_eq!(cluster.terms(1), [1, 1]);
        assert_eq!(cluster.take_sent(), ["n1@1 → n2 AppendAccepted matched=2"]);
    }
}

/// §5.5: a vote request that is repeated after a crash gets the same response.
#[test]
fn vote_request_is_idempotent_across_crash() {
    let mut cluster = Cluster::of(3);
    for _ in 0..2 {
        cluster.step(envelope(2, 1, 1, vote_request(EntryId::ZERO)));
        assert_eq!(cluster.take_sent(), ["n1@1 → n2 VoteResponse granted=true"]);
        cluster.crash(1);
        cluster.restart(1);
    }
}

/// §5.5: if a candidate crashes, others time out and start an election.
#[test]
fn crashed_candidate_is_replaced() {
    let mut cluster = no_pre_vote(3);
    cluster.on(1, RawNode::campaign).unwrap();
    cluster.deliver(|m| kind(m) == "vote_request");
    cluster.crash(1);
    cluster.pass(10 * ELECTION);
    assert!(matches!(cluster.leader(), Some(2 | 3)));
}

/// §5.6: safety does not depend on timing. The logs stay consistent, however late and in whatever order
/// messages arrive.
#[test]
fn late_and_reordered_messages_do_no_harm() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    for text in ["a", "b", "c"] {
        cluster.propose(1, text);
    }
    while !cluster.network.in_flight.is_empty() {
        // The newest messages arrive first, and each arrives twice.
        let newest = cluster.network.in_flight.pop_back().unwrap();
        cluster.step(newest.clone());
        cluster.step(newest);
    }
    cluster.pass(5);
    assert_eq!(cluster.applied(3), ["a", "b", "c"]);
    cluster.assert_agreement();
}

/// §5.6: availability does depend on timing. If messages take longer than an election timeout with the
/// maximum backoff, no leader is elected.
#[test]
fn no_leader_without_timely_messages() {
    let mut cluster = no_pre_vote(3);
    for _ in 0..10 {
        for id in 1..=3 {
            cluster.tick(id, 20 * ELECTION);
        }
        // Each vote arrives after its candidate has started another election.
        cluster.deliver(|_| true);
        assert_eq!(cluster.leader(), None);
    }
    cluster.pass(40 * ELECTION);
    assert!(cluster.leader().is_some(), "with timely ones, somebody does");
}

/// §5.6: a message must take much less time than an election timeout. A configuration in which this is
/// impossible is refused.
#[test]
fn election_timeout_below_the_heartbeat_is_rejected() {
    for (election_ticks, heartbeat_ticks) in [(1, 1), (3, 5)] {
        let mut config = Config::new(NodeId(1));
        (config.election_ticks, config.heartbeat_ticks) = (election_ticks, heartbeat_ticks);
        assert!(matches!(config.validate(), Err(ConfigError::ElectionTimeoutTooShort { .. })));
    }
}

/// §5.6: when the leader fails, there is no leader for about an election timeout.
#[test]
fn failover_completes_within_a_few_election_timeouts() {
    for seed in 0..20 {
        let mut cluster = Cluster::of(5).with_seeds(|id| seed * 100 + id);
        cluster.elect(1);
        cluster.crash(1);
        cluster.pass(6 * ELECTION);
        assert!(cluster.leader().is_some(), "seed {seed}");
    }
}
