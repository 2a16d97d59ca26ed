//! A follower that needs a snapshot, on a link over which that takes long, while the others go on writing.

use bytes::Bytes;
use quorate::{NodeId, transport::tcp::TcpOptions};

use crate::tcp::{
    clusters::Proxied,
    support::{
        cluster::{SNAPSHOT_TICKS, options},
        statistics::PeerStatistics,
    },
    wait::{PATIENCE, eventually},
};

/// How many bytes of commands the follower lacks, about: a snapshot has as many.
const SNAPSHOT_BYTES: u64 = 128 * (64 << 10);

/// A cluster in which one node needs a snapshot from the leader.
struct Behind {
    proxied: Proxied,
    leader: NodeId,
    follower: NodeId,
}

impl Behind {
    fn start() -> Self {
        let mut options = options();
        (options.compact_after_bytes, options.overrides.snapshot_expansion_factor) = (256 << 10, 0);
        options.keep_entries = 1;
        let proxied = Proxied::start(&options, &TcpOptions::default());
        let cluster = &proxied.cluster;
        let first = cluster.leader();
        let others: Vec<_> = cluster.members.keys().copied().filter(|id| *id != first).collect();
        let (leader, follower) = (others[0], others[1]);
        proxied.around(follower).for_each(|proxy| proxy.cut());
        let command = Bytes::from(vec![7; 64 << 10]);
        (0..128).for_each(|_| cluster.apply(first, &command));
        // The first leader has kept its log for the follower. The next one has cut its own.
        eventually("another node leads", || {
            let _outcome = cluster.members[&first].handle().transfer_leader(leader).wait(PATIENCE);
            (cluster.leader_among(|id| id != follower) == leader).then_some(())
        });
        Self { proxied, leader, follower }
    }

    /// Lets the follower be reached again. 32 KiB of a snapshot then take `milliseconds`.
    fn connect(&self, milliseconds: u64) {
        self.proxied.around(self.follower).for_each(|proxy| {
            proxy.heal();
            proxy.delay_snapshots(milliseconds);
        });
    }

    fn ticks(&self) -> u64 {
        self.proxied.cluster.members[&self.leader].handle().status().counters.ticks
    }

    fn snapshots_made(&self) -> u64 {
        self.proxied.cluster.members[&self.leader].handle().status().counters.snapshots_made
    }

    /// What has come from the leader.
    fn received(&self) -> PeerStatistics {
        PeerStatistics::of(&self.proxied.cluster.members[&self.follower].transport.metrics(), self.leader)
            .unwrap()
    }

    /// The follower catches up, after one snapshot.
    fn finish(&self) {
        self.proxied.agree_on(b"caught up");
        let applied = self.proxied.cluster.members[&self.leader].handle().status().core.applied;
        let follower = self.proxied.cluster.members[&self.follower].handle();
        let status = eventually("its status tells all", || {
            Some(follower.status()).filter(|status| status.core.applied >= applied)
        });
        assert_eq!(status.counters.snapshots_restored, 1, "it goes on from the snapshot with the log");
    }
}

/// In another implementation, and in an earlier version of this library, the leader cancelled the transfer after a
/// fixed time, and started again with a newer snapshot.
#[test]
fn a_large_snapshot_arrives_while_writes_go_on() {
    let behind = Behind::start();
    behind.connect(15);
    eventually("the snapshot is under way", || (behind.received().bytes_received > 100_000).then_some(()));
    let (ticks, made) = (behind.ticks(), behind.snapshots_made());
    let (command, before) = (Bytes::from(vec![1; 4000]), behind.received());
    let mut during = before.clone();
    eventually("the snapshot arrives", || {
        behind.proxied.cluster.apply(behind.leader, &command);
        let now = behind.received();
        let has_arrived = now.snapshots_received > 0;
        if !has_arrived {
            during = now;
        }
        has_arrived.then_some(())
    });
    let (ticks, made) = (behind.ticks() - ticks, behind.snapshots_made() - made);
    let heartbeats = during.messages_received - before.messages_received;
    println!(
        "it took {ticks} ticks, in which {made} newer snapshots were made, and {heartbeats} heartbeats came"
    );
    assert!(ticks > 5 * u64::from(SNAPSHOT_TICKS), "it took only {ticks} ticks");
    assert!(made > 1, "{made} newer snapshots were made meanwhile");
    assert!(heartbeats >= 5, "{heartbeats} heartbeats came beside the snapshot");
    behind.finish();
}

#[test]
fn a_large_snapshot_whose_connection_breaks_is_not_sent_from_its_beginning() {
    let behind = Behind::start();
    behind.connect(5);
    for part in 1..=3 {
        let enough = part * SNAPSHOT_BYTES / 4;
        eventually("a part of the snapshot has come", || {
            (behind.received().bytes_received > enough).then_some(())
        });
        behind.proxied.around(behind.follower).for_each(|proxy| proxy.reset());
    }
    eventually("the snapshot arrives", || (behind.received().snapshots_received > 0).then_some(()));
    // What the follower has received is not sent again; what was on its way when a connection broke is.
    let transport = &behind.proxied.cluster.members[&behind.leader].transport;
    let sent = PeerStatistics::of(&transport.metrics(), behind.follower).unwrap().bytes_sent;
    println!("{sent} bytes were sent for a snapshot of {SNAPSHOT_BYTES}, over 4 connections");
    assert!(sent < SNAPSHOT_BYTES * 3 / 2, "{sent} bytes were sent for a snapshot of {SNAPSHOT_BYTES}");
    behind.finish();
}
