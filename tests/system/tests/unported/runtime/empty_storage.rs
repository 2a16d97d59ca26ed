//! Nodes that start with empty storage: new ones, and those that have lost their data.

use quorate::{
    NodeId,
    consensus::{Config, MemStorage},
    logging,
    node::{Node, Outcome, StartError},
};

use crate::runtime::cluster::{Cluster, Journal, eventually, options};

#[test]
fn nodes_that_join_with_empty_storage_go_on_without_the_first_one() {
    let mut cluster = Cluster::start(1, options());
    cluster.apply(NodeId(1), "before");
    for id in [2, 3].map(NodeId) {
        cluster.join(id);
        eventually("a voter is added", || {
            let leader = cluster.handle(cluster.handle(NodeId(1)).status().core.leader?);
            matches!(leader.add_voter(id, crate::wait::PATIENCE), Outcome::Applied(_)).then_some(())
        });
    }
    cluster.agree_with(NodeId(1));
    drop(cluster.take(NodeId(1)));
    let leader = cluster.leader();
    assert_eq!(cluster.handle(leader).status().core.membership.to_string(), "voters=[n1 n2 n3]");
    assert_eq!(cluster.journals[&leader].lines(), ["before"]);
}

/// Together with a node that lags behind, it could elect a leader without an acknowledged command.
#[test]
fn c17_a_node_that_lost_its_storage_does_not_start_on_a_network_in_memory() {
    let mut cluster = Cluster::start(3, options());
    let id = cluster.leader();
    drop(cluster.take(id));
    let start = || {
        let (storage, transport) =
            (MemStorage::with_voters([1, 2, 3].map(NodeId)), cluster.network.transport(id));
        Node::start(Config::new(id, 9), options(), Journal::default(), storage, transport, logging::discard())
    };
    assert!(matches!(start(), Err(StartError::StorageLost { node }) if node == id));
    cluster.network.forget(id);
    assert!(start().is_ok());
}
