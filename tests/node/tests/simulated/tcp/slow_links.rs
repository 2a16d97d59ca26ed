//! Tests messages and snapshots on slow links.

use quorate_consensus::{EntryId, ForwardOrder, LogIndex, Message, Proposal};
use quorate_node::Outcome;

use super::*;

#[test]
fn votes_and_heartbeats_do_not_wait_behind_the_entries_of_another_group() {
    simulate(|| {
        throttle(100_000_000 / 8);
        let (one, two) = apart(defaults(), defaults());
        let (sender, receiver) = (one.replica(GroupId(2), 1), two.replica(GroupId(2), 2));
        let heartbeat = Message::Heartbeat {
            commit: LogIndex(0),
            leader_commit: LogIndex::ZERO,
            echo: Vec::new().into(),
        };
        let vote = Message::PreVoteRequest { last: EntryId::ZERO, priority: 0, committed: None };
        // One append needs 84 ms.
        takes(16 * 83 * MILLISECOND..16 * 86 * MILLISECOND, || {
            one.send_all((1..=16).map(|index| append(1, 2, index..index + 1, 1 << 20)).collect());
            for message in [heartbeat, vote] {
                sleep(20 * MILLISECOND);
                sender.send(envelope(1, 2, message));
                takes(Duration::ZERO..110 * MILLISECOND, || receiver.receive(1));
            }
            two.receive(16);
        });
    });
}

/// The message takes longer than the sender's timeout.
#[test]
fn large_message_crosses_a_slow_link_whatever_the_timeouts_are() {
    for (timeouts, buffer_bytes) in [([3, 3], 32 << 10), ([3, 3], 256 << 10), ([1, 10], 16 << 10)] {
        simulate(|| {
            os().set_default_link(Link { bytes_per_second: 200_000, buffer_bytes, ..Link::default() });
            let [one, two] = timeouts.map(|seconds| TcpOptions { timeout: seconds * SECOND, ..defaults() });
            let (one, two) = apart(one, two);
            one.send(append(1, 2, 1..2, 1_000_000));
            takes(5 * SECOND..5 * SECOND + TICK, || two.receive(1));
            assert_eq!(one.peer(2).connections, 1);
        });
    }
}

#[test]
fn large_commands_cause_no_election_on_slow_links_with_large_buffers() {
    for (megabits, latency) in [(100, MILLISECOND), (10, 50 * MILLISECOND)] {
        simulate(|| {
            let bytes_per_second = megabits * 1_000_000 / 8;
            os().set_default_link(Link {
                bytes_per_second,
                buffer_bytes: 4 << 20,
                min_latency: latency,
                max_latency: latency,
                ..Link::default()
            });
            let (nodes, leader) = over_tcp(&defaults(), |_| {});
            let elections = || nodes.ids().map(|id| nodes.status(id).core.elections.pre_votes).sum::<u64>();
            let before = elections();
            drop(nodes.handle(leader).propose_all(vec!["x".repeat(7_000_000); 2]));
            sleep(13 * SECOND);
            assert_eq!((nodes.apply(leader, "x"), elections()), (3, before));
        });
    }
}

#[test]
fn oversized_snapshot_backs_off_and_raises_condition() {
    simulate(|| {
        let tcp = TcpOptions { max_snapshot_bytes: 1_000, ..with_backoff(TICK) };
        let (nodes, leader) = over_tcp(&tcp, |nodes| {
            nodes.options.compact_after_bytes = 400;
            nodes.options.catch_up_log_bytes = 0;
        });
        let follower = NodeId(leader.0 % 3 + 1);
        set_cut_off(follower, true);
        nodes.apply(leader, &"x".repeat(2_000));
        sleep(SECOND);
        set_cut_off(follower, false);
        sleep(10 * SECOND);
        let attempts: u32 =
            nodes.status(leader).core.progress.iter().map(|(_, it)| it.snapshot_attempts).sum();
        assert!((5..10).contains(&attempts), "{attempts}");
        assert_contains(
            &format!("{:?}", nodes.status(leader).conditions()),
            "cannot deliver a snapshot of 2001 bytes",
        );
    });
}

#[test]
fn consecutive_delivered_snapshots_raise_no_condition() {
    simulate(|| {
        let (nodes, leader) = over_tcp(&with_backoff(TICK), |nodes| {
            nodes.has_writer = true;
            nodes.options.compact_after_bytes = 400;
            nodes.options.catch_up_log_bytes = 0;
        });
        let follower = NodeId(leader.0 % 3 + 1);
        set_cut_off(follower, true);
        nodes.apply(leader, &"x".repeat(2_000));
        sleep(SECOND);
        set_cut_off(follower, false);
        // The leader compacts its log before the follower has written each snapshot.
        nodes.disk(follower).set_sync_time(2 * SECOND);
        within(60 * SECOND, "the follower has restored five snapshots", || {
            sleep(3 * TICK);
            drop(nodes.handle(leader).propose("x"));
            drop(nodes.handle(leader).snapshot());
            let conditions = format!("{:?}", nodes.status(leader).conditions());
            assert!(!conditions.contains("cannot deliver"), "{conditions}");
            (nodes.status(follower).counters.snapshots_restored >= 5).then_some(())
        });
        nodes.disk(follower).set_sync_time(Duration::ZERO);
    });
}

#[test]
fn proposals_and_appends_share_a_link() {
    simulate(|| {
        let (one, two) = apart(defaults(), defaults());
        let proposals = vec![Proposal::command(vec![7; 1 << 20].into())];
        let proposal = envelope(1, 2, Message::Propose { proposals, order: None });
        // What is sent while no append waits does not count against later proposals.
        one.send_all(vec![proposal.clone(); 3]);
        two.receive(3);
        let appends = (1..=4).map(|index| append(1, 2, index..index + 1, 1 << 20));
        one.send_all(appends.chain(vec![proposal.clone(); 4]).collect());
        let received = two.receive(8);
        let proposals_among = |first| received[..first].iter().filter(|it| **it == proposal).count();
        assert_eq!([1, 4].map(proposals_among), [1, 2]);
    });
}

#[test]
fn proposal_is_retransmitted_only_after_it_has_left_the_queue() {
    simulate(|| {
        let (one, two) = apart(defaults(), defaults());
        let [first, second] = [1, 2].map(|last| {
            let proposals = vec![Proposal::command("x".into())];
            envelope(1, 2, Message::Propose { proposals, order: Some(ForwardOrder { previous: None, last }) })
        });
        one.send_all(vec![first.clone(), first.clone(), second.clone()]);
        assert_eq!(two.receive(2), [first.clone(), second]);
        one.send(first.clone());
        assert_eq!(two.receive(1), [first]);
    });
}

/// This is a limit that the guide lists.
#[test]
fn entries_are_sent_in_fifo_order_across_groups() {
    simulate(|| {
        throttle(10_000_000 / 8);
        let (one, two) = apart(defaults(), defaults());
        let sender = one.replica(GroupId(2), 1);
        let receiver = two.replica(GroupId(2), 2);
        one.send(append(1, 2, 1..2, 1_250_000));
        sender.send(append(1, 2, 1..2, 1));
        takes(SECOND..SECOND + TICK, || receiver.receive(1));
    });
}

/// The approximate size of the snapshot that the follower needs. It takes four seconds to cross the link.
const SNAPSHOT_BYTES: u64 = 1 << 20;

/// A cluster in which one node needs a snapshot from the leader.
struct Behind {
    nodes: Nodes,
    leader: NodeId,
    follower: NodeId,
}

impl Behind {
    fn start() -> Self {
        let (nodes, first) = over_tcp(&defaults(), |Nodes { options, config, .. }| {
            options.compact_after_bytes = 32 << 10;
            options.overrides.snapshot_expansion_factor = 0;
            // The leader gives up a snapshot of which it hears nothing for half a second.
            config.overrides.snapshot_ticks = Some(10);
        });
        let [leader, follower] = [0, 1].map(|step| NodeId((first.0 + step) % 3 + 1));
        set_cut_off(follower, true);
        (0..64).for_each(|_| _ = nodes.apply(first, &"x".repeat(16 << 10)));
        // The first leader has kept its log for the follower. The next one has compacted its own.
        assert_eq!(outcome(nodes.handle(first).transfer_leader(leader)), Outcome::Applied(()));
        sleep(TICK);
        throttle(SNAPSHOT_BYTES / 4);
        set_cut_off(follower, false);
        Self { nodes, leader, follower }
    }

    /// Returns the follower's numbers about the leader.
    fn received(&self) -> PeerStatistics {
        PeerStatistics::of(&self.nodes.sites[&self.follower].transport.metrics(), self.leader).unwrap()
    }

    fn wait_for_bytes(&self, bytes: u64) {
        while self.received().bytes_received < bytes {
            sleep(TICK);
        }
    }

    fn expect_caught_up_with_one_snapshot(&self) {
        self.nodes.apply_everywhere("caught up");
        sleep(TICK);
        assert_eq!(self.nodes.status(self.follower).counters.snapshots_restored, 1);
    }
}

/// The leader must not cancel a slow transfer after a fixed time, or start again with a newer snapshot.
#[test]
fn large_snapshot_completes_under_writes() {
    simulate(|| {
        let behind = Behind::start();
        behind.wait_for_bytes(SNAPSHOT_BYTES / 8);
        let snapshots_created = || behind.nodes.status(behind.leader).counters.snapshots_created;
        let (made, messages) = (snapshots_created(), behind.received().messages_received);
        for _ in 0..50 {
            behind.nodes.apply(behind.leader, &"y".repeat(2000));
            sleep(TICK);
        }
        let during = behind.received();
        assert_eq!(during.snapshots_received, 0);
        assert!(during.messages_received >= messages + 50, "each tick, a heartbeat passes the snapshot");
        assert!(snapshots_created() > made + 1, "newer snapshots were made meanwhile");
        becomes_true(Duration::ZERO..SECOND, "it arrives", || behind.received().snapshots_received > 0);
        behind.expect_caught_up_with_one_snapshot();
    });
}

#[test]
fn leader_resumes_a_large_snapshot_after_each_broken_connection() {
    simulate(|| {
        let behind = Behind::start();
        for quarters in 1..=3 {
            behind.wait_for_bytes(quarters * SNAPSHOT_BYTES / 4);
            os().reset_connections(host(behind.leader), host(behind.follower));
        }
        behind.expect_caught_up_with_one_snapshot();
        // Only what was on its way when a connection broke is sent again.
        let metrics = behind.nodes.sites[&behind.leader].transport.metrics();
        let sent = PeerStatistics::of(&metrics, behind.follower).unwrap().bytes_sent;
        assert!(sent < SNAPSHOT_BYTES * 5 / 4, "{sent} bytes were sent");
    });
}
