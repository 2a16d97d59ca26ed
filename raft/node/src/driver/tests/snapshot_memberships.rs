//! Tests for snapshots that are concurrent with membership changes.

use super::{compaction::short_log, membership::add_voter, *};
use crate::consensus::EntryKind;

/// A snapshot contained a membership change that came later in the log than the snapshot itself. Another
/// leader replaced this change, but after a restart the node used it anyway.
/// <https://github.com/nats-io/nats-server/issues/8332>
/// <https://github.com/ClickHouse/ClickHouse/issues/105784>
#[test]
fn snapshot_excludes_later_membership_change() {
    let mut cluster = Cluster::new(3, &short_log());
    (0..10).for_each(|_| cluster.propose(1, "x").on_done(drop));
    let mut outgoing = Outgoing::default();
    cluster.nodes[0].write(&mut outgoing);
    let mut change = cluster.change(1, &add_voter(4));
    cluster.is_lost = |envelope| {
        let Message::AppendRequest { entries, .. } = &envelope.message else { return false };
        entries.iter().any(|entry| entry.kind() == EntryKind::ConfChange)
    };
    for envelope in outgoing {
        cluster.node(usize::try_from(envelope.to.0).unwrap()).receive(envelope);
    }
    cluster.settle();
    assert_eq!(cluster.node(1).status().core.last_index, LogIndex(12));
    assert_eq!(cluster.make_snapshot(1), Some(LogIndex(11)), "all but the change");

    cluster.cut_off.insert(1);
    cluster.tick(25);
    let leader = (2..=3).find(|id| cluster.node(*id).status().core.role == StateRole::Leader).unwrap();
    cluster.propose(leader, "in its place").on_done(drop);
    cluster.settle();
    assert_eq!(change.try_take(), Some(Outcome::Unknown(UnknownReason::LeadershipLost)));
    let restarted = node(NodeId(1), &cluster.storages[0], &short_log());
    assert_eq!(restarted.driver.status().core.membership.to_string(), "voters=[n1 n2 n3]");
    cluster.nodes[0] = restarted;
    cluster.cut_off.clear();
    cluster.tick(5);
    assert_eq!(cluster.membership(1), "voters=[n1 n2 n3]");
    assert_eq!(cluster.lines(1), cluster.lines(leader));
}

/// If this node became the leader, no follower would accept a snapshot without voters from it.
#[test]
fn node_with_empty_storage_makes_no_snapshot_until_it_knows_the_members() {
    // The new node replays the log from its start only if the leader has no snapshot.
    let mut cluster = Cluster::new(3, &Options { compact_after_bytes: usize::MAX, ..options() });
    cluster.propose_many(1);
    let storage = MemStorage::new();
    let mut config = Config::new(NodeId(4));
    config.overrides.max_committed_bytes_per_ready = 0;
    cluster.nodes.push(Member::new(config, &storage, &short_log()));
    cluster.storages.push(storage.clone());
    cluster.change(1, &add_voter(4)).on_done(drop);
    cluster.tick(3);
    cluster.make_snapshot(4).unwrap();
    let snapshot = storage.snapshot().unwrap().unwrap();
    assert_eq!(snapshot.membership.to_string(), "voters=[n1 n2 n3 n4]");
}
