//! Tests in which a raft-rs follower, always n2, calls `request_snapshot`.

use interop::{Cluster, Kind, Settings};
use raft::eraftpb::MessageType;

use super::transfer_to;

/// Returns a cluster whose programs call `report_snapshot`, and one whose programs never do.
fn each_cluster(mixture: &str) -> [Cluster; 2] {
    [true, false].map(|reports_snapshots| {
        let mut cluster = Cluster::of(mixture);
        cluster.reports_snapshots = reports_snapshots;
        cluster.elect(1);
        cluster.propose(1, "a");
        cluster
    })
}

fn request(cluster: &mut Cluster) {
    assert!(cluster.on(2, |node| node.request_snapshot()));
}

fn snapshots_sent(cluster: &Cluster) -> usize {
    cluster.sent.iter().filter(|packet| packet.kind() == MessageType::MsgSnapshot).count()
}

/// Checks that n2 gets a snapshot within a few ticks, and accepts entries again.
fn assert_served(cluster: &mut Cluster) {
    cluster.pass(3);
    assert_eq!(cluster.node(2).requested_snapshot(), None);
    assert!(!cluster.node(2).log().iter().any(|line| line.ends_with("command a")), "the log is replaced");
    cluster.propose(cluster.leader().unwrap(), "last");
    cluster.pass(2);
    cluster.assert_agreement(cluster.ids());
}

#[test]
fn leader_without_a_snapshot_creates_one_for_each_request() {
    for mut cluster in each_cluster("oto") {
        for count in 1..=3 {
            request(&mut cluster);
            assert_served(&mut cluster);
            assert_eq!(snapshots_sent(&cluster), count);
        }
    }
}

/// An older snapshot would make the follower drop entries that it acknowledged.
#[test]
fn snapshot_older_than_the_request_is_not_sent() {
    let mut cluster =
        Cluster::with_settings("oto", |_, _| Settings { takes_snapshots: false, ..Settings::default() });
    cluster.elect(1);
    cluster.on(1, |node| node.compact(0));
    cluster.propose(1, "a");
    request(&mut cluster);
    cluster.propose(1, "b");
    let before = cluster.sent.len();
    cluster.pass(100);
    assert_eq!(snapshots_sent(&cluster), 0);
    assert!(cluster.sent.len() - before <= 400, "only heartbeats and their answers are sent");
    cluster.on(1, |node| node.compact(100));
    assert_served(&mut cluster);
}

#[test]
fn snapshot_older_than_the_request_is_replaced() {
    for mut cluster in each_cluster("ott") {
        cluster.on(1, |node| node.compact(0));
        cluster.propose(1, "b");
        request(&mut cluster);
        cluster.propose(1, "c");
        assert_served(&mut cluster);
        assert_eq!(snapshots_sent(&cluster), 1);
    }
}

#[test]
fn lost_requested_snapshot_is_retransmitted() {
    for mut cluster in each_cluster("oto") {
        cluster.on(1, |node| node.compact(0));
        request(&mut cluster);
        cluster.isolate(2);
        cluster.settle();
        assert_eq!(snapshots_sent(&cluster), 1);
        cluster.network.heal();
        if !cluster.reports_snapshots {
            cluster.pass(Settings::default().snapshot_ticks);
        }
        assert_served(&mut cluster);
        assert_eq!(snapshots_sent(&cluster), 2);
    }
}

#[test]
fn next_leader_serves_the_request() {
    for mut cluster in ["oto", "tto", "ott"].into_iter().flat_map(each_cluster) {
        cluster.network.cut(1, 2);
        request(&mut cluster);
        // A leader of raft-rs needs the report.
        cluster.reports_snapshots |= cluster.kind(3) == Kind::Theirs;
        transfer_to(&mut cluster, 3);
        assert_served(&mut cluster);
    }
}

/// The leader commits nothing until it has served the request.
#[test]
fn request_from_follower_needed_for_quorum_is_served() {
    for mut cluster in each_cluster("ot") {
        request(&mut cluster);
        cluster.propose(1, "b");
        assert_served(&mut cluster);
    }
}
