//! Figure 4: server states and their transitions.

use harness::{Cluster, envelope};
use quorate_consensus::{Message, RawNode, StateRole};

use crate::messages::{ELECTION, accepted, empty_append, heartbeat, no_pre_vote, vote};

fn candidate() -> Cluster {
    let mut cluster = no_pre_vote(3);
    cluster.on(1, RawNode::campaign).unwrap();
    assert_eq!((cluster.role(1), cluster.term(1)), (StateRole::Candidate, 1));
    cluster
}

/// Starts up: as a follower, whatever it was before.
#[test]
fn server_starts_as_a_follower() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.crash(1);
    cluster.restart(1);
    assert!((1..=3).all(|id| cluster.role(id) == StateRole::Follower));
}

/// Follower to candidate: it times out and starts an election.
#[test]
fn follower_that_times_out_becomes_a_candidate() {
    let mut cluster = no_pre_vote(3);
    cluster.tick(1, 2 * ELECTION - 1);
    assert_eq!((cluster.role(1), cluster.term(1)), (StateRole::Candidate, 1));
}

/// Candidate to candidate: it times out and starts a new election.
#[test]
fn candidate_that_times_out_starts_a_new_election() {
    let mut cluster = candidate();
    cluster.tick(1, 2 * ELECTION - 1);
    assert_eq!((cluster.role(1), cluster.term(1)), (StateRole::Candidate, 2));
}

/// Candidate to leader: it receives votes from a majority of servers.
#[test]
fn candidate_with_votes_of_a_majority_leads() {
    let mut cluster = candidate();
    cluster.step(envelope(2, 1, 1, vote(true)));
    assert_eq!((cluster.role(1), cluster.term(1)), (StateRole::Leader, 1));
}

/// Candidate to follower: it discovers the current leader.
#[test]
fn candidate_that_discovers_the_leader_follows_it() {
    let mut cluster = candidate();
    cluster.step(envelope(2, 1, 1, empty_append()));
    assert_eq!((cluster.role(1), cluster.status(1).leader.unwrap().0), (StateRole::Follower, 2));
}

/// Candidate to follower: it discovers a new term.
#[test]
fn candidate_that_discovers_a_newer_term_follows() {
    let mut cluster = candidate();
    cluster.step(envelope(2, 1, 2, vote(false)));
    assert_eq!((cluster.role(1), cluster.term(1)), (StateRole::Follower, 2));
}

/// Leader to follower: it discovers a server with a higher term.
#[test]
fn leader_that_discovers_a_newer_term_follows() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.step(envelope(2, 1, 2, heartbeat(0)));
    assert_eq!((cluster.role(1), cluster.term(1)), (StateRole::Follower, 2));
}

/// There is no transition from leader to candidate: a leader does not start an election.
#[test]
fn leader_does_not_campaign() {
    let mut cluster = Cluster::of(1);
    cluster.elect(1);
    assert!(cluster.on(1, RawNode::campaign).is_err());
    cluster.tick(1, 5 * ELECTION);
    assert_eq!((cluster.role(1), cluster.term(1)), (StateRole::Leader, 1));
}

/// There is no transition from follower to leader: a server that is not a candidate ignores votes and
/// acknowledgements.
#[test]
fn follower_does_not_become_leader() {
    let mut cluster = Cluster::of(3);
    for message in [vote(true), Message::PreVoteResponse { granted: true, committed: None }, accepted(0)] {
        cluster.step(envelope(2, 1, 0, message.clone()));
        cluster.step(envelope(3, 1, 0, message));
        assert_eq!((cluster.role(1), cluster.term(1)), (StateRole::Follower, 0));
    }
}

/// A transition of the thesis (9.6): a follower that times out first asks for pre-votes, and becomes a
/// candidate if a majority grants them.
#[test]
fn pre_candidate_with_a_majority_becomes_a_candidate() {
    let mut cluster = Cluster::of(3);
    cluster.tick(1, 2 * ELECTION - 1);
    assert_eq!((cluster.role(1), cluster.term(1)), (StateRole::PreCandidate, 0));
    cluster.step(envelope(2, 1, 1, Message::PreVoteResponse { granted: true, committed: None }));
    assert_eq!((cluster.role(1), cluster.term(1)), (StateRole::Candidate, 1));
}
