//! Tests for queries at each consistency level.

use super::*;

impl Cluster {
    fn query_at(&mut self, id: usize, consistency: Consistency) -> Ticket<Vec<String>> {
        self.node(id).query(consistency)
    }
}

/// Returns a three-node cluster with lease reads enabled, and the leader's ID.
fn cluster_with_leases() -> (Cluster, usize) {
    let mut cluster = Cluster::new(3, &options());
    for node in &mut cluster.nodes {
        let (id, storage) = (node.driver.raw.id(), MemStorage::with_voters([1, 2, 3].map(NodeId)));
        *node = Member::new(Config { lease_reads: true, ..Config::new(id) }, &storage, &options());
    }
    // With lease reads, nodes do not vote for a while after startup.
    cluster.tick(60);
    let leader = (1..=3).find(|id| cluster.node(*id).status().core.role == StateRole::Leader).unwrap();
    (cluster, leader)
}

fn answer(lines: &[&str]) -> Option<Outcome<Vec<String>>> {
    Some(Outcome::Applied(lines.iter().map(|line| (*line).to_owned()).collect()))
}

#[test]
fn local_query_is_answered_at_once_from_possibly_stale_state() {
    let mut cluster = Cluster::new(3, &options());
    cluster.cut_off.insert(3);
    cluster.propose(1, "a").on_done(drop);
    cluster.settle();
    cluster.tick(30);
    let mut local = cluster.query_at(3, Consistency::Local);
    cluster.settle();
    assert_eq!(local.try_take(), answer(&[]), "n3 is partitioned and stale");
    let mut local = cluster.query_at(1, Consistency::Local);
    cluster.settle();
    assert_eq!(local.try_take(), answer(&["a"]));
    assert_eq!(cluster.node(1).status().waiting_queries, 0);
}

#[test]
fn at_least_query_waits_for_its_index_but_not_for_a_leader() {
    let mut cluster = Cluster::new(3, &options());
    cluster.is_lost =
        |envelope| envelope.to == NodeId(3) && matches!(envelope.message, Message::AppendRequest { .. });
    cluster.propose(1, "a").on_done(drop);
    cluster.settle();
    let index = cluster.node(1).dispatch.applied;
    let mut here = cluster.query_at(1, Consistency::AtLeast(index));
    cluster.settle();
    assert_eq!(here.try_take(), answer(&["a"]));
    let mut behind = cluster.query_at(3, Consistency::AtLeast(index));
    cluster.tick(2);
    assert_eq!(behind.try_take(), None);
    cluster.is_lost = |_| false;
    cluster.tick(5);
    assert_eq!(behind.try_take(), answer(&["a"]));
    let mut never = cluster.query_at(3, Consistency::AtLeast(LogIndex(1_000)));
    cluster.tick(101);
    assert_eq!(never.try_take(), Some(rejected(RejectionReason::ReadTimeout, Some(1))));
}

#[test]
fn lease_read_sends_no_messages() {
    let (mut cluster, leader) = cluster_with_leases();
    let mut lease = cluster.query_at(leader, Consistency::Lease);
    assert_eq!(cluster.settle().len(), 0);
    assert_eq!(lease.try_take(), answer(&[]));
    let mut linearizable = cluster.query_at(leader, Consistency::Linearizable);
    assert!(!cluster.settle().is_empty());
    assert_eq!(linearizable.try_take(), answer(&[]));
}

#[test]
fn lease_read_on_follower_goes_through_leader() {
    let (mut cluster, leader) = cluster_with_leases();
    cluster.propose(leader, "a").on_done(drop);
    cluster.tick(3);
    let mut lease = cluster.query_at(leader % 3 + 1, Consistency::Lease);
    cluster.settle();
    assert_eq!(lease.try_take(), answer(&["a"]));
}

#[test]
fn lease_query_is_answered_when_leases_are_disabled() {
    let storage = MemStorage::with_voters([NodeId(1)]);
    let mut node = Member::new(Config::new(NodeId(1)), &storage, &options());
    node.driver.raw.campaign().unwrap();
    let mut ticket = node.driver.query(Consistency::Lease);
    node.run(&mut Outgoing::default());
    assert_eq!(ticket.try_take(), answer(&[]));
}

/// A read started at the same moment as the entry that it was waiting for was applied. The node did not
/// notice that the entry was already applied, and the read waited for the next write.
/// <https://github.com/apache/ratis/issues/1311>
#[test]
fn read_completes_when_its_index_is_being_applied() {
    let mut cluster = Cluster::new(3, &options());
    cluster.propose(1, "a").on_done(drop);
    cluster.stalled.insert(1);
    cluster.settle();
    let index = cluster.node(1).dispatch.last.index;
    assert!(index > cluster.node(1).dispatch.applied, "the entry is still being applied");
    let mut reads = [Consistency::AtLeast(index), Consistency::Linearizable]
        .map(|consistency| cluster.query_at(1, consistency));
    cluster.stalled.clear();
    cluster.settle();
    assert!(reads.iter_mut().all(|read| read.try_take() == answer(&["a"])), "needs no tick or write");
}

/// A read of an index that a received snapshot covers does not wait for the next heartbeat.
#[test]
fn read_completes_when_snapshot_covers_its_index() {
    let mut cluster = Cluster::new(3, &compaction::short_log());
    cluster.cut_off.insert(3);
    cluster.propose_many(1);
    let index = cluster.make_snapshot(1).unwrap();
    let mut read = cluster.query_at(3, Consistency::AtLeast(index));
    let snapshot = Box::new(cluster.storages[0].snapshot().unwrap().unwrap());
    let term = cluster.node(1).status().core.hard_state.term;
    let message = Message::SnapshotRequest { snapshot, size: None };
    cluster.node(3).receive(Envelope { from: NodeId(1), to: NodeId(3), term, message });
    cluster.settle();
    assert_eq!(read.try_take(), answer(&["x"; 10]));
}

#[test]
fn query_and_command_wait_for_a_leader_for_the_leader_timeout() {
    let mut cluster = Cluster::new(3, &Options { leader_timeout: Some(options().tick * 8), ..options() });
    cluster.cut_off.insert(3);
    cluster.tick(30);
    let mut query = cluster.query(3);
    let mut command = cluster.propose(3, "a");
    cluster.tick(7);
    assert_eq!((query.try_take(), command.try_take()), (None, None));
    cluster.tick(1);
    assert_eq!(query.try_take(), Some(Outcome::rejected(RejectionReason::NoLeader, None)));
    assert_eq!(command.try_take(), Some(Outcome::rejected(RejectionReason::NoLeader, None)));
}
