//! Waiting for leadership, and for changes of a node's status.

use std::thread;

use quorate::{
    FencingToken, LeadershipChange, LeadershipGuard, NodeId,
    node::{NodeStatus, leadership::LeadershipChanges},
};

use crate::runtime::cluster::{Cluster, eventually, options};

/// Waits until one of these nodes may act as the leader; which one.
fn started(readers: &mut [(NodeId, LeadershipChanges)]) -> (usize, LeadershipGuard) {
    eventually("a guard is held", || {
        readers.iter_mut().enumerate().find_map(|(at, (_, reader))| match reader.try_next() {
            Some(LeadershipChange::Started(guard)) => Some((at, guard)),
            Some(LeadershipChange::Ended(_)) | None => None,
        })
    })
}

#[expect(clippy::needless_pass_by_value, reason = "a change is received once")]
fn ended(change: Option<LeadershipChange>) -> Option<FencingToken> {
    match change {
        Some(LeadershipChange::Ended(token)) => Some(token),
        Some(LeadershipChange::Started(_)) | None => None,
    }
}

#[test]
fn a_guard_ends_with_its_leader_and_the_next_has_a_greater_token() {
    let mut cluster = Cluster::start(3, options());
    let mut readers: Vec<_> =
        [1, 2, 3].map(NodeId).into_iter().map(|id| (id, cluster.handle(id).leadership())).collect();
    let (at, first) = started(&mut readers);
    assert!(first.is_held());
    let (leader, mut reader) = readers.remove(at);
    cluster.take(leader).stop().unwrap();
    assert!(!first.is_held());
    // These block until there is something to tell, or never will be.
    assert_eq!(ended(reader.next()), Some(first.token()));
    assert!(reader.next().is_none());

    let (_, second) = started(&mut readers);
    assert!(second.token() > first.token(), "{second:?} follows {first:?}");
}

#[test]
fn who_watches_a_node_sees_what_matters_until_it_stops() {
    let mut cluster = Cluster::start(3, options());
    let follower = cluster.follower();
    let changes = cluster.handle(follower).status_changes();
    let watcher = thread::spawn(move || changes.collect::<Vec<_>>());
    cluster.take(follower).stop().unwrap();
    let seen = watcher.join().unwrap();
    assert!(seen.iter().any(|status| status.core.leader.is_some()));
    assert!(seen.last().unwrap().stopped.is_some());
    let what_matters = |status: &NodeStatus| {
        let core = &status.core;
        (core.leader, core.role, core.membership.clone(), status.is_storage_full, status.stopped.is_some())
    };
    for pair in seen.windows(2) {
        assert_ne!(what_matters(&pair[0]), what_matters(&pair[1]));
    }
}
