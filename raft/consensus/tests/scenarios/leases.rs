//! Lease reads, which depend on clocks.

use harness::{Cluster, command, envelope, kind};
use quorate_consensus::{
    CampaignError, Config, ConfigError, EntryId, Envelope, LogIndex, MemStorage, Message, NewError, NodeId,
    RawNode, ReadError, ReadOutcome, TransferOutcome,
};
use slog::{Discard, Logger, o};

const ELECTION: u32 = 10;
/// The length of a lease: three quarters of the election timeout.
const LEASE: u32 = 7;

/// Creates a cluster of three nodes, in which n1 is the leader and has a lease.
fn cluster_with_lease() -> Cluster {
    let mut cluster = Cluster::with_config(3, |config| config.lease_reads = true);
    // A node does not vote during the first election timeout after its start.
    cluster.ids().for_each(|id| cluster.tick(id, ELECTION));
    cluster.lose_in_flight();
    cluster.elect(1);
    cluster.pass(1);
    cluster
}

/// Returns the outcome of a lease read on n1, if n1 answers without asking other nodes.
fn lease_read(cluster: &mut Cluster) -> Option<ReadOutcome> {
    cluster.on(1, RawNode::read_lease).unwrap();
    cluster.node(1).reads.pop().map(|read| read.outcome)
}

/// Elects n2 without the knowledge of n1, and commits an entry that n1 does not have.
fn go_on_without_n1(cluster: &mut Cluster) {
    cluster.elect(2);
    cluster.propose(2, "unknown to n1");
    cluster.settle();
    assert_eq!(cluster.applied(3).last().unwrap(), "unknown to n1");
    assert!(cluster.leads(1), "as far as it knows");
}

fn take_timeout_now(cluster: &mut Cluster) -> Envelope {
    cluster.network.take(|m| kind(m) == "timeout_now").pop().unwrap()
}

/// A lease does not tell a new leader which entries its predecessor committed, so lease reads must also wait
/// for the term's first commit.
#[test]
fn lease_read_waits_for_first_commit_of_term() {
    let mut cluster = Cluster::with_config(3, |config| config.lease_reads = true);
    cluster.ids().for_each(|id| cluster.tick(id, ELECTION));
    cluster.lose_in_flight();
    cluster.lose("append_accepted");
    cluster.elect(1);
    cluster.tick(1, 1);
    cluster.settle();
    assert_eq!(lease_read(&mut cluster), None, "its heartbeat is answered, nothing of its term committed");
    cluster.heal();
    cluster.pass(3);
    assert_eq!(lease_read(&mut cluster), Some(ReadOutcome::At(LogIndex(1))));
}

/// Leases could be enabled without CheckQuorum. But only with CheckQuorum do followers refuse to vote
/// while they hear from a leader. So the followers could elect a new leader while the old one still answered
/// reads from its lease.
/// <https://github.com/tikv/raft-rs/issues/141>
#[test]
fn leases_need_check_quorum() {
    let mut config = Config::new(NodeId(1));
    config.lease_reads = true;
    config.check_quorum = false;
    let storage = MemStorage::with_voters([1, 2, 3].map(NodeId));
    let node = RawNode::with_seed(config, storage, Logger::root(Discard, o!()), 1);
    assert!(matches!(node, Err(NewError::Config(ConfigError::LeaseWithoutCheckQuorum))));

    let mut without = Cluster::of(3);
    without.elect(1);
    without.pass(1);
    assert_eq!(without.on(1, RawNode::read_lease), Err(ReadError::LeaseReadsDisabled));
}

/// A leader asked another node to start an election, to transfer its leadership, but still trusted its
/// own lease. In such an election, voters do not wait for the lease to expire. So the old leader answered
/// reads with old data after the new one had accepted writes.
/// <https://github.com/tikv/raft-rs/issues/234>
/// <https://github.com/etcd-io/etcd/issues/12704>
/// <https://github.com/databendlabs/openraft/issues/1747>
#[test]
fn lease_is_not_used_during_transfer() {
    let mut cluster = cluster_with_lease();
    assert_eq!(lease_read(&mut cluster), Some(ReadOutcome::At(LogIndex(1))));
    cluster.on(1, |raw| raw.transfer_leader(NodeId(2))).unwrap();
    let timeout_now = take_timeout_now(&mut cluster);
    cluster.isolate(1);
    cluster.step(timeout_now);
    cluster.settle();
    assert!(cluster.leads(2), "nobody waits for the lease to end");
    cluster.propose(2, "unknown to n1");
    cluster.settle();
    assert_eq!(cluster.applied(3), ["unknown to n1"]);
    assert_eq!(lease_read(&mut cluster), None);
}

/// A lease lasted longer than the followers respected it. It was measured from the heartbeat response
/// instead of the request, the leader's clock was slower than the followers' clocks, or the leader's process
/// had been paused.
/// <https://github.com/tikv/tikv/issues/964>
/// <https://github.com/sofastack/sofa-jraft/issues/25>
/// <https://github.com/sofastack/sofa-jraft/issues/26>
/// <https://github.com/hashicorp/raft/issues/108>
/// <https://github.com/baidu/braft/issues/463>
#[test]
fn lease_starts_when_heartbeat_is_sent() {
    let mut cluster = cluster_with_lease();
    cluster.tick(1, 1);
    cluster.deliver(|m| kind(m) == "heartbeat");
    let answers = cluster.network.take(|m| kind(m) == "heartbeat_response");
    cluster.tick(1, LEASE - 1);
    answers.into_iter().for_each(|answer| cluster.step(answer));
    assert_eq!(lease_read(&mut cluster), Some(ReadOutcome::At(LogIndex(1))));
    cluster.tick(1, 1);
    assert_eq!(lease_read(&mut cluster), None);
}

/// A leader's lease must expire before the voters can elect another leader, even if its clock is slightly slower than
/// theirs.
#[test]
fn lease_tolerates_clock_drift() {
    let mut cluster = cluster_with_lease();
    cluster.isolate(1);
    cluster.tick(1, LEASE);
    [2, 3].into_iter().for_each(|id| cluster.tick(id, ELECTION));
    cluster.lose_in_flight();
    go_on_without_n1(&mut cluster);
    assert_eq!(lease_read(&mut cluster), None);
}

/// A leader whose process was paused must not serve reads from a lease that has expired in the meantime.
#[test]
fn lease_stays_expired_after_process_pause() {
    let mut cluster = cluster_with_lease();
    cluster.tick(1, 1);
    cluster.deliver(|m| kind(m) == "heartbeat");
    let late = cluster.network.take(|m| kind(m) == "heartbeat_response");
    cluster.isolate(1);
    [2, 3].into_iter().for_each(|id| cluster.tick(id, ELECTION));
    cluster.lose_in_flight();
    go_on_without_n1(&mut cluster);
    assert!(lease_read(&mut cluster).is_some(), "no tick has told it of the pause, so its driver has to");
    cluster.on(1, RawNode::expire_lease);
    assert_eq!(lease_read(&mut cluster), None);
    late.into_iter().for_each(|answer| cluster.step(answer));
    assert_eq!(lease_read(&mut cluster), None, "what was answered before the pause says nothing of now");
}

/// An operator told the followers to forget their leader. They elected a new one immediately, while the
/// old leader still answered reads from its lease. The same can happen when a voter forgets its leader
/// because it has received a message with a newer term.
/// <https://github.com/etcd-io/raft/issues/78>
#[test]
fn forget_leader_respects_lease() {
    let mut cluster = cluster_with_lease();
    cluster.isolate(1);
    [2, 3].into_iter().for_each(|id| cluster.on(id, RawNode::forget_leader));
    assert!(matches!(cluster.on(2, RawNode::campaign), Err(CampaignError::BoundByLease)));
    let ask =
        Message::VoteRequest { last: EntryId::new(1, 9), priority: 0, committed: None, transfer: false };
    cluster.step(envelope(3, 2, 2, ask));
    cluster.settle();
    assert_eq!((cluster.term(2), cluster.status(2).leader), (1, Some(NodeId(1))));
    assert_eq!(lease_read(&mut cluster), Some(ReadOutcome::At(LogIndex(1))));
}

/// A message with a newer term must not let a voter vote immediately, because the leader's lease relies on this voter.
#[test]
fn voter_respects_a_lease_despite_a_newer_term() {
    let mut cluster = cluster_with_lease();
    cluster.isolate(1);
    cluster.tick(1, 2 * ELECTION - 3);
    // n2 asks n3 for its pre-vote, but the message is delayed. Meanwhile, n3 starts an election in term 2,
    // with the pre-vote of n2.
    cluster.tick(2, 2 * ELECTION - 1);
    let question = cluster.network.take(|m| kind(m) == "pre_vote_request").pop().unwrap();
    cluster.tick(3, 2 * ELECTION - 1);
    cluster.deliver(|m| m.to == NodeId(2));
    cluster.deliver(|m| m.to == NodeId(3));
    let vote_request = cluster.network.take(|m| kind(m) == "vote_request").pop().unwrap();
    cluster.step(question);
    let rejection = cluster.network.take(|m| kind(m) == "pre_vote_response").pop().unwrap();
    assert_eq!((rejection.to, rejection.term.0), (NodeId(2), 2));

    // Meanwhile, n2 receives a heartbeat from n1, and responds.
    cluster.heal();
    cluster.tick(1, 1);
    cluster.deliver(|m| m.to == NodeId(2));
    cluster.deliver(|m| m.to == NodeId(1));
    assert_eq!(lease_read(&mut cluster), Some(ReadOutcome::At(LogIndex(1))));
    cluster.isolate(1);
    for message in [rejection, vote_request] {
        cluster.step(message);
        cluster.settle();
    }
    assert!(cluster.leads(1) && !cluster.leads(3), "n2 has given its word for an election timeout");
    cluster.tick(1, LEASE);
    assert_eq!(lease_read(&mut cluster), None);
    cluster.pass(4 * ELECTION);
    assert!(cluster.leads(2) || cluster.leads(3));
}

/// During a leadership transfer, the old leader answered reads without checking that the new leader had
/// not been elected yet.
/// <https://github.com/databendlabs/openraft/issues/1747>
#[test]
fn read_during_transfer_requires_quorum() {
    for is_replaced in [false, true] {
        let mut cluster = Cluster::of(3);
        cluster.elect(1);
        cluster.on(1, |raw| raw.transfer_leader(NodeId(2))).unwrap();
        let timeout_now = take_timeout_now(&mut cluster);
        cluster.read(1);
        let heartbeats = cluster.network.take(|m| kind(m) == "heartbeat");
        if is_replaced {
            cluster.isolate(1);
            cluster.step(timeout_now);
            cluster.settle();
            cluster.propose(2, "unknown to n1");
            cluster.settle();
            cluster.heal();
        }
        cluster.lose("timeout_now");
        heartbeats.into_iter().for_each(|heartbeat| cluster.step(heartbeat));
        cluster.settle();
        let expected = if is_replaced { ReadOutcome::Lost } else { ReadOutcome::At(LogIndex(1)) };
        let outcomes: Vec<_> = cluster.node(1).reads.drain(..).map(|read| read.outcome).collect();
        assert_eq!(outcomes, [expected]);
    }
}

/// A leader must not use its lease again right after a failed transfer. The `TimeoutNow` message may still be in
/// transit, and would make the target start an election in spite of the lease.
#[test]
fn lease_is_not_used_while_timeout_now_may_still_arrive() {
    let mut cluster = cluster_with_lease();
    cluster.on(1, |raw| raw.transfer_leader(NodeId(2))).unwrap();
    let timeout_now = take_timeout_now(&mut cluster);
    cluster.lose("timeout_now");
    cluster.pass(ELECTION);
    let outcomes: Vec<_> = cluster.node(1).transfers.iter().map(|transfer| transfer.outcome).collect();
    assert_eq!(outcomes, [TransferOutcome::TimedOut]);
    cluster.on(1, |raw| raw.propose(command("it leads on"))).unwrap();
    cluster.settle();

    cluster.isolate(1);
    cluster.step(timeout_now);
    cluster.settle();
    assert!(cluster.leads(2), "voters take it that n1 wants this");
    cluster.propose(2, "unknown to n1");
    cluster.settle();
    assert_eq!(lease_read(&mut cluster), None);
}
