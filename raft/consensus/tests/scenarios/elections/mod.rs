//! Elections, votes, election timers, and leaders that step down.

pub(crate) mod failover;
pub(crate) mod non_members;
pub(crate) mod pre_votes;
pub(crate) mod priorities;
pub(crate) mod transfers;
pub(crate) mod votes;

use std::collections::BTreeSet;

use harness::{Cluster, envelope};
use quorate_consensus::{EntryId, HardState, Message, NodeId, RawNode, StateRole};

const ELECTION: u32 = 10;

fn vote_request(from: u64, term: u64, last: EntryId) -> quorate_consensus::Envelope {
    envelope(from, 1, term, Message::VoteRequest { last, priority: 0, committed: None, transfer: false })
}

/// A leader that stepped down without a change of term forgot that it had voted for itself. It could then
/// vote for another candidate in the same term.
/// <https://github.com/hazelcast/hazelcast/issues/16643>
#[test]
fn vote_is_kept_after_stepping_down() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.tick(1, 2 * ELECTION);
    assert_eq!((cluster.role(1), cluster.term(1)), (StateRole::Follower, 1), "no quorum has answered");
    cluster.take_sent();
    cluster.step(vote_request(2, 1, EntryId::new(1, 9)));
    assert_eq!(cluster.take_sent(), ["n1@1 → n2 VoteResponse granted=false committed=1@1"]);
}

/// The term and the vote were stored with two separate writes. After a crash between the two, a node
/// could vote twice in the same term.
/// <https://github.com/hashicorp/raft/issues/661>
#[test]
fn term_and_vote_are_written_atomically() {
    let mut cluster = Cluster::of(3);
    cluster.node(1).raw().step(vote_request(2, 5, EntryId::ZERO)).unwrap();
    cluster.node(1).take_ready(|ready| {
        let written = ready.hard_state.expect("both have changed");
        assert_eq!((written.term.0, written.vote), (5, Some(NodeId(2))));
        assert!(ready.must_sync && ready.messages.is_empty(), "and the answer waits for it");
    });
    cluster.crash(1);
    cluster.restart(1);
    cluster.step(vote_request(3, 5, EntryId::ZERO));
    assert_eq!(cluster.take_sent(), ["n1@5 → n3 VoteResponse granted=false"]);
}

/// A candidate increased its term only in memory. After a restart it was back in the old term, and could
/// vote or campaign again in a term that it had already used.
/// <https://github.com/wenweihu86/raft-java/issues/57>
#[test]
fn candidate_term_survives_restart() {
    let mut cluster = Cluster::with_config(3, |config| config.pre_vote = false);
    cluster.tick(1, 4 * ELECTION);
    let term = cluster.term(1);
    assert!(term >= 2);
    cluster.crash(1);
    cluster.restart(1);
    assert_eq!(cluster.term(1), term);
}

/// A sole voter that led before its term was durable could lead the same term again after a crash, and create different
/// entries with the same IDs.
#[test]
fn sole_voter_leads_when_its_term_is_durable() {
    let mut cluster = Cluster::with_learners(1, 1);
    cluster.hold_writes(1);
    cluster.on(1, RawNode::campaign).unwrap();
    assert_eq!(cluster.role(1), StateRole::Candidate);
    cluster.finish_write(1);
    assert_eq!((cluster.role(1), cluster.term(1)), (StateRole::Leader, 1));
    cluster.crash(1);
    cluster.restart(1);
    assert_eq!(cluster.term(1), 1, "what it has led, it remembers");
}

/// A candidate received the same vote twice and counted it as two votes.
/// <https://github.com/ktoso/akka-raft/issues/45>
/// <https://github.com/ktoso/akka-raft/issues/47>
#[test]
fn duplicate_vote_counts_once() {
    let mut cluster = Cluster::with_config(5, |config| config.pre_vote = false);
    cluster.on(1, RawNode::campaign).unwrap();
    let vote = |from| envelope(from, 1, 1, Message::VoteResponse { granted: true, committed: None });
    (0..3).for_each(|_| cluster.step(vote(2)));
    assert_eq!(cluster.role(1), StateRole::Candidate);
    cluster.step(vote(3));
    assert_eq!(cluster.role(1), StateRole::Leader);
}

/// A voter's rejection contained the candidate that it had voted for instead. The rejected candidate
/// stored this vote as its own, in place of the vote for itself.
/// <https://github.com/databendlabs/openraft/commit/b06cbb37>
#[test]
fn vote_rejection_does_not_change_own_vote() {
    let mut cluster = Cluster::with_config(3, |config| config.pre_vote = false);
    let rejection =
        |from, term| envelope(from, 1, term, Message::VoteResponse { granted: false, committed: None });
    cluster.on(1, RawNode::campaign).unwrap();
    cluster.step(rejection(2, 1));
    assert_eq!(cluster.status(1).hard_state.vote, Some(NodeId(1)));
    cluster.step(rejection(2, 5));
    let HardState { term, vote, .. } = cluster.status(1).hard_state;
    assert_eq!((term.0, vote), (5, None), "whom n2 has voted for there binds n2 alone");
    cluster.take_sent();
    cluster.step(vote_request(3, 5, EntryId::ZERO));
    cluster.step(vote_request(2, 5, EntryId::ZERO));
    assert_eq!(
        cluster.take_sent(),
        ["n1@5 → n3 VoteResponse granted=true", "n1@5 → n2 VoteResponse granted=false"]
    );
}

/// After a restart, a cluster with a single node never elected a leader. In another case, the followers
/// of a dead leader never started an election.
/// <https://github.com/databendlabs/openraft/issues/607>
/// <https://github.com/databendlabs/openraft/commit/228077a6>
/// <https://github.com/databendlabs/openraft/commit/ff9a9335>
#[test]
fn restarted_nodes_elect_a_leader() {
    let mut alone = Cluster::of(1);
    alone.pass(2 * ELECTION);
    alone.propose(1, "a");
    alone.crash(1);
    alone.restart(1);
    alone.pass(2 * ELECTION);
    assert_eq!((alone.leader(), alone.applied(1)), (Some(1), vec!["a".to_owned()]));

    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    for id in 1..=3 {
        cluster.crash(id);
    }
    cluster.restart(2);
    cluster.restart(3);
    cluster.pass(6 * ELECTION);
    assert!(cluster.leader().is_some());
}

/// A partitioned node increased its term with every election timeout. When it reconnected, its high term
/// forced the healthy leader to step down.
/// <https://github.com/logcabin/logcabin/issues/56>
/// <https://github.com/hashicorp/raft/issues/524>
/// <https://github.com/hashicorp/raft/issues/526>
/// <https://github.com/canonical/raft/issues/137>
#[test]
fn rejoining_node_does_not_depose_leader() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.isolate(3);
    cluster.pass(10 * ELECTION);
    cluster.heal();
    cluster.on(3, RawNode::campaign).unwrap();
    cluster.settle();
    cluster.pass(3 * ELECTION);
    assert!(cluster.leads(1) && cluster.term(1) == 1);
    assert_eq!(cluster.status(3).leader, Some(NodeId(1)));
}

/// Two nodes could not reach each other, but both could reach a third one. Each kept starting elections
/// in which it deposed the other as the leader (Cloudflare outage, November 2020).
/// <https://decentralizedthoughts.github.io/2020-12-12-raft-liveness-full-omission/>
#[test]
fn partial_connectivity_ends_with_a_stable_leader() {
    for first in 1..=5 {
        let mut cluster = Cluster::of(5);
        cluster.elect(first);
        // From now on, n1, n2 and n3 can reach each other, n4 can reach only n2, and n5 only n3.
        for (one, other) in [(1, 4), (1, 5), (2, 5), (3, 4), (4, 5)] {
            cluster.network.cut(NodeId(one), NodeId(other));
        }
        cluster.pass(30 * ELECTION);
        let (leader, term) = (cluster.leader().expect("somebody reaches a quorum"), cluster.term(1));
        cluster.pass(30 * ELECTION);
        assert_eq!((cluster.leader(), cluster.term(1)), (Some(leader), term), "after n{first} led");
        cluster.propose(leader, "a");
        cluster.settle();
        assert_eq!(cluster.applied(leader), ["a"]);
    }
}

/// Only n2 can reach a quorum, but it still hears from a leader that cannot. It must not wait for that leader
/// forever.
#[test]
fn leader_without_a_quorum_is_replaced() {
    let mut cluster = Cluster::of(5);
    cluster.elect(4);
    // From now on, every node can reach only n2.
    cluster.partition(&[&[1], &[3], &[4], &[5]]);
    cluster.pass(30 * ELECTION);
    let term = cluster.term(2);
    cluster.pass(30 * ELECTION);
    assert_eq!((cluster.leader(), cluster.term(2)), (Some(2), term));
    cluster.propose(2, "a");
    cluster.settle();
    assert_eq!(cluster.applied(2), ["a"]);
}

/// A leader lost its connection to the others for a while. Afterwards it could not be elected again,
/// because its pre-vote requests were rejected.
/// <https://github.com/hashicorp/raft/issues/605>
#[test]
fn partitioned_leader_can_be_reelected() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.tick(1, 2 * ELECTION);
    assert_eq!(cluster.role(1), StateRole::Follower);
    cluster.lose_in_flight();
    cluster.tick(2, ELECTION);
    cluster.tick(3, ELECTION);
    cluster.lose_in_flight();
    cluster.elect(1);
}

/// A voter's response was lost, and the candidate asked again. The voter rejected the second request
/// because it had already voted, although the vote was for the same candidate.
/// <https://github.com/vesoft-inc/nebula/issues/2419>
/// <https://github.com/hashicorp/raft/commit/32051c1>
/// <https://github.com/hashicorp/raft/issues/74>
#[test]
fn vote_is_granted_again_to_the_same_candidate() {
    let mut cluster = Cluster::of(3);
    for _ in 0..2 {
        cluster.step(vote_request(2, 5, EntryId::ZERO));
        assert_eq!(cluster.take_sent(), ["n1@5 → n2 VoteResponse granted=true"]);
    }
}

/// Many nodes drew their election timeouts from the same random seed, or reset their timers at the same
/// moment. They kept starting elections at the same time and splitting the vote.
/// <https://github.com/databendlabs/openraft/commit/5e15946d>
/// <https://github.com/hashicorp/raft/commit/cda1ee8>
#[test]
fn election_timeouts_stay_randomized() {
    const NODES: u64 = 20;
    const TICKS: u32 = 5000;
    // The nodes have consecutive seeds, start in the same tick, and cannot reach each other.
    let mut cluster = Cluster::of(NODES);
    let mut stood = vec![Vec::new(); NODES.try_into().unwrap()];
    for tick in 1..=TICKS {
        for (id, ticks) in (1..).zip(&mut stood) {
            cluster.tick(id, 1);
            if !cluster.network.take(|_| true).is_empty() {
                ticks.push(tick);
            }
        }
    }
    for ticks in &stood {
        let waits: BTreeSet<_> = ticks.windows(2).map(|pair| pair[1] - pair[0]).collect();
        assert!(waits.into_iter().eq(ELECTION..2 * ELECTION), "every wait is drawn anew, from all there are");
    }
    // If two timers are independent, they expire in the same tick once in fifteen times.
    for (position, one) in stood.iter().enumerate() {
        for other in &stood[position + 1..] {
            let common = one.iter().filter(|tick| other.contains(tick)).count();
            assert!(common * 5 < one.len(), "{common} of {} times together", one.len());
        }
    }
}

/// A candidate had increased its term, but its log was too old for it to be elected. It then rejected
/// every append from the current leader because of the leader's lower term.
/// <https://github.com/etcd-io/etcd/issues/5468>
#[test]
fn candidate_with_a_higher_term_and_an_old_log_rejoins() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.propose(1, "a");
    cluster.settle();
    cluster.restart_with(3, 9, Some(3), 0);
    cluster.pass(6 * ELECTION);
    assert!(cluster.leader().is_some() && cluster.term(1) > 9);
    assert_eq!(cluster.applied(3), ["a"]);
}

/// A learner whose election timer has expired no longer considers its leader alive, so it grants requests for its vote.
#[test]
fn learner_forgets_a_dead_leader() {
    let mut cluster = Cluster::with_learners(3, 1);
    cluster.elect(1);
    assert_eq!(cluster.status(4).leader, Some(NodeId(1)));
    cluster.tick(4, 2 * ELECTION);
    assert_eq!(cluster.status(4).leader, None);
    cluster.step(envelope(
        2,
        4,
        2,
        Message::PreVoteRequest { last: EntryId::new(1, 1), priority: 0, committed: None },
    ));
    assert_eq!(cluster.take_sent().last().unwrap(), "n4@2 → n2 PreVoteResponse granted=true");
}
