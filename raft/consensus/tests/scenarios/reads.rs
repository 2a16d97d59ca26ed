//! Linearizable reads.

use std::collections::VecDeque;

use harness::{Cluster, envelope, kind};
use quorate_consensus::{Envelope, LogIndex, Message, NodeId, RawNode, ReadError, ReadOutcome, Verification};

fn outcomes(cluster: &mut Cluster, id: u64) -> Vec<ReadOutcome> {
    cluster.node(id).reads.drain(..).map(|read| read.outcome).collect()
}

/// A new leader answered a read before it had committed an entry in its own term. It did not know yet
/// which entries its predecessor had committed, and returned old data.
/// <https://github.com/etcd-io/etcd/issues/7331>
/// <https://github.com/RedisLabs/redisraft/issues/18>
/// <https://github.com/RedisLabs/redisraft/issues/19>
/// <https://github.com/RedisLabs/redisraft/issues/22>
/// <https://github.com/jmsadair/raft/issues/65>
/// <https://github.com/adjoint-io/raft/issues/41>
#[test]
fn read_waits_for_first_commit_of_term() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.propose(1, "a");
    cluster.deliver(|m| m.to == NodeId(2));
    cluster.deliver(|m| m.to == NodeId(1));
    cluster.lose_in_flight();
    assert_eq!((cluster.committed(1), cluster.committed(2)), (2, 1), "only n1 knows that a is committed");
    cluster.isolate(1);
    cluster.tick(2, 10);
    cluster.tick(3, 10);
    cluster.lose_in_flight();
    cluster.lose("append_accepted");
    cluster.elect(2);
    cluster.read(2);
    cluster.settle();
    assert_eq!(outcomes(&mut cluster, 2), []);
    cluster.heal();
    cluster.pass(3);
    assert_eq!(outcomes(&mut cluster, 2), [ReadOutcome::At(LogIndex(3))]);
}

/// The leader retransmits lost appends when its heartbeat timer expires. Linearizable reads must not restart this
/// timer, or a constant load of reads would prevent retransmission.
#[test]
fn lost_appends_are_retransmitted_under_read_load() {
    for heartbeat_ticks in 1..=9 {
        let mut cluster = Cluster::with_config(3, |config| config.heartbeat_ticks = heartbeat_ticks);
        cluster.elect(1);
        cluster.crash(3);
        cluster.lose("append_request");
        cluster.propose(1, "a");
        cluster.heal();
        for _ in 0..2 * heartbeat_ticks {
            cluster.read(1);
            cluster.pass(1);
        }
        assert_eq!(cluster.applied(2), ["a"], "heartbeat_ticks = {heartbeat_ticks}");
    }
}

/// A leader had been replaced without noticing it. It used a delayed heartbeat response, sent before it
/// was replaced, to confirm a read that had started afterwards.
/// <https://github.com/etcd-io/etcd/issues/20418>
/// <https://github.com/etcd-io/raft/issues/397>
/// <https://github.com/antflydb/antfly/issues/599>
#[test]
fn stale_heartbeat_responses_do_not_confirm_new_read() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.read(1);
    cluster.deliver(|m| kind(m) == "heartbeat");
    let mut old = cluster.network.take(|m| kind(m) == "heartbeat_response");
    let late = old.split_off(1);
    old.into_iter().for_each(|message| cluster.step(message));
    assert_eq!(outcomes(&mut cluster, 1), [ReadOutcome::At(LogIndex(1))]);

    cluster.isolate(1);
    cluster.tick(2, 10);
    cluster.tick(3, 10);
    cluster.lose_in_flight();
    cluster.elect(2);
    cluster.propose(2, "unknown to n1");
    cluster.settle();
    cluster.read(1);
    late.into_iter().for_each(|message| cluster.step(message));
    assert_eq!(outcomes(&mut cluster, 1), [], "nobody has confirmed that n1 still leads");
    cluster.heal();
    cluster.pass(5);
    assert_eq!(outcomes(&mut cluster, 1), [ReadOutcome::Lost]);
}

/// A delayed response does not undo what a later one from the same follower has confirmed.
#[test]
fn stale_heartbeat_response_does_not_undo_confirmation() {
    let mut cluster = Cluster::of(5);
    cluster.elect(1);
    cluster.read(1);
    cluster.deliver(|m| m.to == NodeId(2));
    let late = cluster.network.take(|m| m.from == NodeId(2));
    cluster.lose_in_flight();
    cluster.read(1);
    cluster.deliver(|m| m.to == NodeId(2) || m.to == NodeId(3));
    cluster.deliver(|m| m.from == NodeId(2));
    late.into_iter().for_each(|message| cluster.step(message));
    assert_eq!(outcomes(&mut cluster, 1), [], "n1 and n2 are two of five");
    cluster.deliver(|m| m.from == NodeId(3));
    assert_eq!(outcomes(&mut cluster, 1), [ReadOutcome::At(LogIndex(1)); 2]);
}

/// A response to a round of heartbeats that the leader has not started yet confirms nothing, neither now nor
/// later.
#[test]
fn response_to_future_round_confirms_nothing() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    let echo = 1_000_u64.to_be_bytes().to_vec().into();
    cluster.step(envelope(2, 1, 1, Message::HeartbeatResponse { echo, applied: None }));
    cluster.read(1);
    assert_eq!(outcomes(&mut cluster, 1), [], "nobody was asked yet");
    cluster.settle();
    assert_eq!(outcomes(&mut cluster, 1), [ReadOutcome::At(LogIndex(1))]);
}

/// A duplicated request must not reorder the queue of waiting reads, or responses would confirm the wrong reads.
#[test]
fn duplicate_read_request_causes_no_stale_read() {
    let mut cluster = Cluster::of(5);
    cluster.elect(1);
    cluster.read(3);
    let question = cluster.network.take(|m| kind(m) == "read_index").pop().unwrap();
    cluster.step(question.clone());
    cluster.deliver(|m| kind(m) == "heartbeat");
    let mut answers = cluster.network.take(|m| kind(m) == "heartbeat_response");
    let late = answers.split_off(2);
    answers.into_iter().for_each(|answer| cluster.step(answer));
    cluster.deliver(|m| kind(m) == "read_index_response");
    assert_eq!(outcomes(&mut cluster, 3), [ReadOutcome::At(LogIndex(1))]);

    cluster.isolate(1);
    (2..=5).for_each(|id| cluster.tick(id, 10));
    cluster.lose_in_flight();
    cluster.elect(2);
    cluster.propose(2, "unknown to n1");
    cluster.settle();
    cluster.step(question);
    cluster.read(1);
    cluster.network.heal();
    cluster.lose("heartbeat");
    late.into_iter().for_each(|answer| cluster.step(answer));
    assert_eq!(outcomes(&mut cluster, 1), [], "nobody has confirmed that n1 still leads");
    assert!(cluster.network.in_flight.is_empty(), "nor is n3 answered");
}

/// A replaced leader, together with all nodes that have not heard of the new one, is less than a quorum. So
/// they can never confirm a read, whichever of them starts it.
#[test]
fn minority_cannot_confirm_read() {
    for voters in 3..=9 {
        let mut cluster = Cluster::of(voters);
        cluster.elect(1);
        let minority = (voters - 1) / 2;
        for one in 1..=minority {
            (minority + 1..=voters).for_each(|other| cluster.network.cut(NodeId(one), NodeId(other)));
        }
        (minority + 1..=voters).for_each(|id| cluster.tick(id, 10));
        cluster.elect(voters);
        cluster.propose(voters, "unknown to the minority");
        cluster.settle();
        for reader in 1..=minority {
            cluster.read(reader);
            cluster.settle();
            assert_eq!(outcomes(&mut cluster, reader), [], "n{reader} of {voters}");
        }
    }
}

/// Reads that start together are confirmed by the same round of heartbeats, which is sent after all of them.
#[test]
fn concurrent_reads_share_heartbeat_round() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    for _ in 0..3 {
        cluster.node(1).raw().read_index().unwrap();
    }
    cluster.process(1);
    assert_eq!(cluster.network.in_flight.len(), 2, "one round of heartbeats for three reads");
    cluster.settle();
    assert_eq!(outcomes(&mut cluster, 1), [ReadOutcome::At(LogIndex(1)); 3]);
}

/// A read was dropped without an error when there was no leader, or when the leader did not respond.
/// <https://github.com/restatedev/restate/issues/2950>
/// <https://github.com/tikv/raft-rs/issues/569>
/// <https://github.com/tikv/raft-rs/issues/169>
/// <https://github.com/etcd-io/etcd/issues/9893>
#[test]
fn every_read_completes_or_fails() {
    let mut cluster = Cluster::of(3);
    assert_eq!(cluster.on(1, RawNode::read_index), Err(ReadError::NoLeader));
    cluster.elect(1);
    cluster.lose("read_index");
    cluster.read(3);
    cluster.pass(25);
    assert_eq!(outcomes(&mut cluster, 3), [ReadOutcome::Lost], "all requests were lost");
    cluster.heal();
    cluster.read(3);
    cluster.settle();
    assert_eq!(outcomes(&mut cluster, 3), [ReadOutcome::At(LogIndex(1))]);
    // The leader's heartbeats are lost once. The next ones confirm the read too.
    cluster.read(1);
    cluster.lose_in_flight();
    cluster.pass(1);
    assert_eq!(outcomes(&mut cluster, 1), [ReadOutcome::At(LogIndex(1))]);
}

/// Reads that a leader cannot confirm must not stay in memory forever.
#[test]
fn reads_fail_when_leader_steps_down() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.isolate(1);
    for _ in 0..5 {
        cluster.read(1);
    }
    cluster.tick(1, 20);
    assert_eq!(outcomes(&mut cluster, 1), [ReadOutcome::Lost; 5]);
}

#[test]
fn leader_is_verified_only_by_a_quorum() {
    for is_confirmed in [true, false] {
        let mut cluster = Cluster::of(3);
        cluster.elect(1);
        if !is_confirmed {
            cluster.isolate(1);
        }
        let id = cluster.node(1).raw().verify_leader().unwrap();
        cluster.settle();
        cluster.tick(1, 25);
        assert_eq!(cluster.node(1).verifications, [Verification { id, is_confirmed }]);
        assert_eq!(outcomes(&mut cluster, 1), []);
    }
}

/// The majority required to confirm a read was computed incorrectly in clusters with one or two nodes.
/// <https://github.com/databendlabs/openraft/commit/d60f1e85>
#[test]
fn read_quorum_is_correct_for_one_two_and_four_voters() {
    let mut alone = Cluster::of(1);
    alone.elect(1);
    alone.read(1);
    assert_eq!(outcomes(&mut alone, 1), [ReadOutcome::At(LogIndex(1))]);
    for (count, needed) in [(2, 1), (4, 2)] {
        let mut cluster = Cluster::of(count);
        cluster.elect(1);
        cluster.read(1);
        for answered in 0..needed {
            assert_eq!(outcomes(&mut cluster, 1), [], "{answered} answers are no quorum of {count}");
            cluster.deliver(|m| m.to == NodeId(answered + 2));
            cluster.deliver(|m| m.to == NodeId(1));
        }
        assert_eq!(outcomes(&mut cluster, 1), [ReadOutcome::At(LogIndex(1))]);
    }
}

/// Even without CheckQuorum, the clients of a partitioned leader must not wait for their reads forever.
#[test]
fn reads_time_out_on_isolated_leader() {
    let mut cluster = Cluster::with_config(3, |config| config.check_quorum = false);
    cluster.elect(1);
    cluster.isolate(1);
    cluster.read(1);
    cluster.tick(1, 25);
    assert!(cluster.leads(1));
    assert_eq!(outcomes(&mut cluster, 1), [ReadOutcome::Lost]);

    // This includes reads that wait for the first commit of the term.
    let mut new = Cluster::with_config(3, |config| config.check_quorum = false);
    new.lose("append_request");
    new.elect(1);
    new.read(1);
    new.tick(1, 25);
    assert!(new.leads(1));
    assert_eq!(outcomes(&mut new, 1), [ReadOutcome::Lost]);
    assert_eq!(new.status(1).pending_reads, 0);
}

/// A leader that cannot commit anything accepts only a limited number of reads.
#[test]
fn reads_beyond_the_bound_are_rejected() {
    let mut cluster = Cluster::with_config(3, |config| config.overrides.max_pending_reads = 3);
    cluster.lose("append_accepted");
    cluster.elect(1);
    cluster.read(1);
    for _ in 0..3 {
        cluster.read(3);
    }
    cluster.settle();
    assert_eq!(
        (cluster.status(1).pending_reads, cluster.status(3).pending_reads),
        (3, 3),
        "of n3's, two are taken on"
    );
    for id in [1, 3] {
        assert_eq!(cluster.on(id, RawNode::read_index), Err(ReadError::Busy { pending: 3 }));
    }
    cluster.heal();
    cluster.pass(6);
    assert_eq!(outcomes(&mut cluster, 1), [ReadOutcome::At(LogIndex(1))]);
    assert_eq!(outcomes(&mut cluster, 3), [ReadOutcome::At(LogIndex(1)); 3], "the third was retried");
    assert_eq!(cluster.status(1).pending_reads, 0);
    // Reads that wait for a round of heartbeats count too.
    cluster.isolate(1);
    for _ in 0..3 {
        cluster.read(1);
    }
    assert_eq!(cluster.on(1, RawNode::read_index), Err(ReadError::Busy { pending: 3 }));
}

/// A cluster that n1 leads, on a network in which each message takes the same number of ticks.
struct SlowNetwork {
    cluster: Cluster,
    /// The messages that arrive in each of the next ticks.
    in_flight: VecDeque<Vec<Envelope>>,
}

impl SlowNetwork {
    fn new(voters: u64, latency: usize) -> Self {
        let mut cluster = Cluster::of(voters);
        cluster.elect(1);
        Self { cluster, in_flight: vec![Vec::new(); latency - 1].into() }
    }

    /// Lets a node read in each of so many ticks.
    fn read_for(&mut self, reader: u64, ticks: u32) {
        let cluster = &mut self.cluster;
        for _ in 0..ticks {
            cluster.read(reader);
            self.in_flight.push_back(cluster.network.take(|_| true));
            cluster.ids().for_each(|id| cluster.tick(id, 1));
            self.in_flight.pop_front().into_iter().flatten().for_each(|message| cluster.step(message));
        }
    }
}

/// A read on a follower needs two round trips, each of which may take almost an election timeout. Its timeout must
/// allow for both.
#[test]
fn follower_reads_succeed_on_a_slow_network() {
    for voters in [3, 5, 7] {
        for latency in 1..=4 {
            let mut network = SlowNetwork::new(voters, latency);
            network.read_for(voters, 60);
            let ended = outcomes(&mut network.cluster, voters);
            let is_served = ended.len() >= 40 && !ended.contains(&ReadOutcome::Lost);
            assert!(is_served, "{voters} voters, {latency} ticks: {ended:?}");
        }
    }
}

/// A leader stays in office while answers keep arriving, even if round trips have become longer than an
/// election timeout.
#[test]
fn leader_reads_succeed_on_a_slow_network() {
    let mut network = SlowNetwork::new(3, 7);
    network.read_for(1, 60);
    let ended = outcomes(&mut network.cluster, 1);
    assert!(ended.len() >= 40 && !ended.contains(&ReadOutcome::Lost), "{ended:?}");
}
