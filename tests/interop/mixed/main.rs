//! Tests that mixed clusters of Quorate and raft-rs nodes behave like homogeneous ones.
//!
//! Unless noted otherwise, each test runs for every three-node mix, with each node as the leader.

#![expect(
    clippy::unwrap_used,
    clippy::panic,
    reason = "a test should fail at once if an assumption is wrong"
)]

mod contexts;
mod elections;
mod forwards;
mod membership;
mod migration;
mod reads;
mod replication;
mod schedules;
mod snapshot_requests;
mod snapshots;
mod transfers;

use interop::{Cluster, Kind, mixtures};

/// Returns every mixture of this number of nodes, once for each node as the leader.
fn each_leader(nodes: u32) -> impl Iterator<Item = (String, u64)> {
    mixtures(nodes)
        .into_iter()
        .flat_map(move |mixture| (1..=u64::from(nodes)).map(move |id| (mixture.clone(), id)))
}

/// Returns clusters of three nodes of both kinds, each with two nodes of different kinds: the leader, and the node that
/// the test is about.
fn each_pair() -> impl Iterator<Item = (Cluster, u64, u64)> {
    ["oto", "ott", "too", "tot"].into_iter().map(|mixture| {
        let cluster = Cluster::of(mixture);
        let other = cluster.ids().find(|id| cluster.kind(*id) != cluster.kind(1)).unwrap();
        (cluster, 1, other)
    })
}

/// Transfers leadership to `to`.
fn transfer_to(cluster: &mut Cluster, to: u64) {
    let leader = cluster.leader().unwrap();
    cluster.on(leader, |node| node.transfer(to));
    cluster.pass(2);
    assert_eq!(cluster.leader(), Some(to));
}

/// Returns a node of this kind.
fn one_of(cluster: &Cluster, kind: Kind) -> u64 {
    cluster.ids().find(|id| cluster.kind(*id) == kind).unwrap()
}
