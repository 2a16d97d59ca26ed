//! §5.2, Leader election.

use harness::{Cluster, envelope};
use quorate_consensus::{RawNode, StateRole};

use crate::messages::{ELECTION, empty_append, no_pre_vote, vote};

/// Servers remain followers as long as they hear from a leader.
#[test]
fn follower_with_live_leader_does_not_campaign() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.pass(20 * ELECTION);
    assert!(cluster.leads(1));
    assert!((2..=3).all(|id| cluster.role(id) == StateRole::Follower && cluster.term(id) == 1));
}

/// A follower that hears from no leader for its election timeout starts an election. Random timeouts make
/// split votes rare. Since timeouts are whole ticks, two servers still start an election in the same tick now
/// and then.
#[test]
fn followers_elect_a_new_leader_within_two_election_timeouts() {
    for seed in 0..500 {
        let mut cluster = Cluster::of(3).with_seeds(|id| 4 * seed + id);
        cluster.elect(1);
        cluster.crash(1);
        cluster.pass(2 * ELECTION);
        assert!(
            matches!(cluster.leader(), Some(2 | 3)),
            "seed {seed}: nobody leads after two election timeouts"
        );
    }
}

/// Timeouts are random numbers from a fixed interval: from the configured timeout to twice its length.
#[test]
fn election_timeout_is_one_to_two_times_configured_value() {
    let mut seen = [0_u32; 20];
    for seed in 0..500 {
        let mut cluster = Cluster::of(3).with_seeds(|_| seed);
        let waited = (1..=20).find(|_| {
            cluster.tick(1, 1);
            cluster.role(1) == StateRole::PreCandidate
        });
        seen[waited.unwrap() - 1] += 1;
    }
    assert!(seen[..9].iter().all(|count| *count == 0), "{seen:?}");
    assert!(seen[9..19].iter().all(|count| *count > 20), "every tick from 10 to 19 is as likely: {seen:?}");
}

/// Each candidate chooses a new random timeout at the beginning of an election.
#[test]
fn election_timeout_is_randomized_for_each_election() {
    let mut cluster = no_pre_vote(3);
    let waits: Vec<_> = (0..20)
        .map(|_| {
            let term = cluster.term(1);
            (1..=20).find(|_| {
                cluster.tick(1, 1);
                cluster.term(1) > term
            })
        })
        .collect();
    assert!(waits.iter().all(Option::is_some) && waits.iter().any(|wait| *wait != waits[0]), "{waits:?}");
}

/// A candidate wins with the votes of a majority, and loses when it cannot get them any more. Otherwise, it
/// waits.
#[test]
fn election_is_won_by_a_majority() {
    let cases: [(u64, u64, u64, StateRole); 10] = [
        (1, 0, 0, StateRole::Leader),
        (2, 0, 0, StateRole::Candidate),
        (2, 1, 0, StateRole::Leader),
        (3, 0, 1, StateRole::Candidate),
        (3, 1, 0, StateRole::Leader),
        (3, 0, 2, StateRole::Follower),
        (4, 1, 1, StateRole::Candidate),
        (4, 1, 2, StateRole::Follower),
        (5, 2, 2, StateRole::Leader),
        (5, 1, 3, StateRole::Follower),
    ];
    for (count, granted, rejected, expected) in cases {
        let mut cluster = no_pre_vote(count);
        cluster.on(1, RawNode::campaign).unwrap();
        for voter in 2..2 + granted + rejected {
            cluster.step(envelope(voter, 1, 1, vote(voter < 2 + granted)));
        }
        assert_eq!(cluster.role(1), expected, "{granted} for and {rejected} against, of {count}");
    }
}

/// A candidate that has won sends heartbeats to all others, and so prevents new elections.
#[test]
fn winner_prevents_new_elections() {
    let mut cluster = no_pre_vote(5);
    for id in 2..=5 {
        cluster.tick(id, ELECTION - 1);
    }
    cluster.elect(1);
    for id in 2..=5 {
        cluster.tick(id, ELECTION - 1);
        assert_eq!(cluster.role(id), StateRole::Follower);
    }
}

/// A candidate follows a leader of its own or a newer term, but not one of an older term.
#[test]
fn candidate_recognizes_a_leader_of_its_own_term() {
    for (term, expected) in [(0, StateRole::Candidate), (1, StateRole::Follower), (2, StateRole::Follower)] {
        let mut cluster = no_pre_vote(3);
        cluster.on(1, RawNode::campaign).unwrap();
        cluster.step(envelope(2, 1, term, empty_append()));
        assert_eq!(cluster.role(1), expected, "a leader of term {term}");
    }
}

/// If the votes are split, nobody wins. Then the candidates time out, and start an election in a later term.
#[test]
fn split_vote_is_resolved_in_later_term() {
    let mut cluster = no_pre_vote(4);
    for id in [1, 2] {
        cluster.on(id, RawNode::campaign).unwrap();
    }
    cluster.deliver(|m| (m.from.0, m.to.0) == (1, 3) || (m.from.0, m.to.0) == (2, 4));
    cluster.settle();
    assert_eq!(cluster.leader(), None, "two votes each");
    cluster.pass(10 * ELECTION);
    assert!(cluster.leader().is_some() && cluster.term(1) > 1);
}

/// Split votes are rare, because usually one server times out before all others.
#[test]
fn split_votes_are_rare() {
    let mut first_try = 0;
    for seed in 0..100 {
        let mut cluster = Cluster::of(5).with_seeds(|id| seed * 100 + id);
        cluster.pass(2 * ELECTION);
        first_try += usize::from(cluster.leader().is_some_and(|id| cluster.term(id) == 1));
    }
    assert!(first_try > 50, "{first_try} of 100 elections needed one term");
}
