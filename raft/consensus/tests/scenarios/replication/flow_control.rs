//! Flow control and stalled followers.
//!
//! One bug has no test:
//!
//! - The in-flight message limit was lowered at runtime below the current number of in-flight messages,
//!   and the node panicked. Prevented by design: a running node's `Config` is immutable. Lowering the limit
//!   requires a restart, after which no messages are in flight. <https://github.com/tikv/raft-rs/issues/452>

use harness::{Cluster, command, envelope, kind};
use quorate_consensus::{
    ChangeStep, ConfChange, ConfChangeError, EntryId, LogIndex, Message, NodeId, Progress, ProgressState,
    ProposeError, Proposed, SnapshotStatus, Transition,
};

/// Returns the progress of a follower that is in the state `Replicate`.
fn window(cluster: &Cluster, leader: u64, follower: u64) -> Progress {
    let progress = cluster.progress(leader, follower);
    assert_eq!(progress.state, ProgressState::Replicate);
    progress
}

/// The counter for the size of uncommitted entries was not decreased correctly. It grew until the leader
/// rejected every proposal.
/// <https://github.com/etcd-io/etcd/issues/10199>
/// <https://github.com/cockroachdb/cockroach/issues/31618>
#[test]
fn uncommitted_bytes_return_to_zero() {
    let mut cluster = Cluster::with_config(3, |config| config.max_uncommitted_bytes = 200);
    cluster.elect(1);
    assert_eq!(cluster.status(1).uncommitted_bytes, 0);
    for round in 0..20 {
        cluster.propose(1, "twenty bytes or more");
        cluster.propose(1, "twenty bytes or more");
        let rejected = cluster.on(1, |raw| raw.propose(command("this is too much by a lot")));
        assert_eq!(rejected, Err(ProposeError::Busy { uncommitted: 136 }), "round {round}");
        cluster.settle();
        assert_eq!(cluster.status(1).uncommitted_bytes, 0);
    }
}

#[test]
fn batch_is_accepted_atomically() {
    let mut cluster = Cluster::with_config(3, |config| {
        config.max_uncommitted_bytes = 200;
        config.max_entry_bytes = 1_000;
    });
    cluster.elect(1);
    let twenty = || command("twenty bytes or more");
    let accepted = cluster.on(1, |raw| raw.propose_all(vec![twenty(), twenty()]));
    assert_eq!(accepted, Ok(Some(Proposed::Appended(EntryId::new(1, 2)))), "the id of the first");
    let last = cluster.status(1).last_index;
    assert_eq!(last, LogIndex(3), "the second follows it");
    // There is room for the first one, but not for all of them.
    let rejected = cluster.on(1, |raw| raw.propose_all(vec![command("a"), twenty(), twenty()]));
    assert_eq!(rejected, Err(ProposeError::Busy { uncommitted: 136 }));
    let too_large = cluster.on(1, |raw| raw.propose_all(vec![command("a"), vec![7; 2_000].into()]));
    assert!(matches!(too_large, Err(ProposeError::TooLarge { .. })));
    assert_eq!(cluster.status(1).last_index, last, "nothing of it is in the log");
    assert_eq!(cluster.on(1, |raw| raw.propose_all(vec![])), Ok(None));
    cluster.settle();
    assert_eq!(cluster.status(1).uncommitted_bytes, 0);
}

/// The size of the no-op entry at the start of a term is never added to the uncommitted bytes, so it must not be
/// subtracted either.
#[test]
fn noop_entry_does_not_count_as_uncommitted_bytes() {
    let mut cluster = Cluster::of(3);
    cluster.lose("append_request");
    cluster.elect(1);
    cluster.propose(1, "a");
    cluster.heal();
    cluster.step(envelope(2, 1, 1, Message::AppendAccepted { matched: LogIndex(1) }));
    assert_eq!((cluster.committed(1), cluster.status(1).uncommitted_bytes), (1, 49), "a alone was counted");
    cluster.pass(5);
    // n2 never had the entry that was acknowledged with its id. It has asked the leader to append one more
    // entry, to be sure that it has received everything.
    assert_eq!((cluster.committed(1), cluster.status(1).uncommitted_bytes), (3, 0));
}

#[test]
fn uncommitted_bytes_remain_after_a_partial_commit() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.lose("append_request");
    cluster.propose(1, "a");
    cluster.propose(1, "b");
    cluster.settle();
    cluster.step(envelope(2, 1, 1, Message::AppendAccepted { matched: LogIndex(2) }));
    assert_eq!((cluster.committed(1), cluster.status(1).uncommitted_bytes), (2, 49), "b still counts");
}

/// A leader with a slower disk than its followers must not keep an unlimited number of unwritten entries in memory.
#[test]
fn leader_with_a_slow_disk_limits_its_unwritten_entries() {
    let mut cluster = Cluster::with_config(3, |config| config.max_uncommitted_bytes = 200);
    cluster.elect(1);
    cluster.hold_writes(1);
    for _ in 0..2 {
        cluster.propose(1, "twenty bytes or more");
        cluster.settle();
    }
    assert_eq!(cluster.committed(1), 3, "the followers hold all of it");
    let rejected = cluster.on(1, |raw| raw.propose(command("this is too much by a lot")));
    assert_eq!(rejected, Err(ProposeError::Busy { uncommitted: 136 }));
    cluster.finish_writes(1);
    assert_eq!(cluster.status(1).uncommitted_bytes, 0);
}

/// For accepted or rejected membership changes, the size added to the counter differed from the size
/// subtracted.
#[test]
fn uncommitted_bytes_return_to_zero_after_membership_changes() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    let there = ConfChange::of([ChangeStep::AddLearner(NodeId(4))], Transition::Implicit);
    let back = ConfChange::single(ChangeStep::Remove(NodeId(4)));
    for change in [&there, &back, &there, &back] {
        cluster.on(1, |raw| raw.propose_conf_change(change)).unwrap();
        let counted = cluster.status(1).uncommitted_bytes;
        let rejected = cluster.on(1, |raw| raw.propose_conf_change(change));
        assert!(matches!(rejected, Err(ConfChangeError::InFlight { .. })));
        assert!(counted > 0 && cluster.status(1).uncommitted_bytes == counted);
        cluster.settle();
        assert_eq!(cluster.status(1).uncommitted_bytes, 0);
    }
}

/// When the leader began to probe a follower again, it reset the number of messages in flight but not
/// their size in bytes. After some lost messages, the byte limit was permanently reached and nothing more was
/// sent.
/// <https://github.com/etcd-io/raft/issues/54>
#[test]
fn inflight_bytes_are_cleared_on_reset() {
    let mut cluster = Cluster::with_config(3, |config| {
        config.max_inflight_bytes = 200;
        config.max_message_bytes = 1;
    });
    cluster.elect(1);
    for round in 0..5 {
        cluster.lose("append_request");
        (0..4).for_each(|_| assert!(cluster.on(1, |raw| raw.propose(command("weighs 63 bytes"))).is_ok()));
        assert!(window(&cluster, 1, 2).paused, "round {round}");
        cluster.on(1, |raw| raw.report_unreachable(NodeId(2)));
        cluster.heal();
        cluster.pass(3);
        assert_eq!((window(&cluster, 1, 2).inflight_bytes, window(&cluster, 1, 3).inflight_bytes), (0, 0));
    }
    cluster.assert_agreement();
}

/// All messages in a full window were lost. The leader never freed their places in the window, and
/// stopped sending.
/// <https://github.com/etcd-io/etcd/issues/14633>
///
/// After messages were lost, each heartbeat response freed only one place in the full window, or none.
/// Replication became very slow.
/// <https://github.com/etcd-io/raft/commit/dcd623a>
#[test]
fn full_window_opens_after_losses() {
    let mut cluster = Cluster::with_config(3, |config| {
        config.max_inflight_messages = 2;
        config.max_message_bytes = 1;
    });
    cluster.elect(1);
    cluster.lose("append_request");
    let texts: Vec<_> = (0..40).map(|number| number.to_string()).collect();
    for text in &texts {
        cluster.propose(1, text);
    }
    assert!(window(&cluster, 1, 2).paused);
    cluster.heal();
    cluster.pass(4);
    cluster.assert_agreement();
    assert_eq!(cluster.applied(3), texts);
}

/// The leader kept probing a follower that already had all entries.
/// <https://github.com/etcd-io/raft/issues/52>
#[test]
fn caught_up_follower_leaves_probe_state() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.lose("append_request");
    cluster.on(1, |raw| raw.report_unreachable(NodeId(2)));
    assert!(matches!(cluster.progress(1, 2), Progress { state: ProgressState::Probe, paused: true, .. }));
    cluster.heal();
    cluster.pass(2);
    assert!(matches!(cluster.progress(1, 2).state, ProgressState::Replicate));
}

/// Appends were lost without a connection error. The leader sent them again only together with new
/// proposals, so without any the follower stayed behind.
/// <https://github.com/etcd-io/etcd/issues/13951>
#[test]
fn lost_appends_are_retransmitted() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.lose("append_request");
    cluster.propose(1, "a");
    cluster.heal();
    cluster.pass(3);
    cluster.assert_agreement();
    assert_eq!(cluster.progress(1, 3).matched, LogIndex(2));
}

/// Each read causes a round of heartbeats. Their responses are no sign that appends were lost, because the followers
/// may only be busy writing.
#[test]
fn heartbeats_for_reads_cause_no_retransmission() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    (2..=3).for_each(|id| cluster.hold_writes(id));
    cluster.propose(1, "a");
    cluster.settle();
    for _ in 0..50 {
        cluster.read(1);
        assert!(
            cluster.network.in_flight.iter().all(|m| kind(m) == "heartbeat"),
            "only the round of the read"
        );
        cluster.settle();
    }
    assert_eq!(cluster.node(1).reads.len(), 50);
    assert!(matches!(cluster.progress(1, 2).state, ProgressState::Replicate));
}

/// A delayed acknowledgement from before the leader began to probe must not open the whole window at once.
#[test]
fn late_acknowledgement_does_not_end_probing() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.propose(1, "a");
    cluster.deliver(|m| kind(m) == "append_request");
    let late = cluster.network.take(|m| m.from == NodeId(2)).pop().unwrap();
    cluster.settle();
    for text in ["b", "c"] {
        cluster.propose(1, text);
        cluster.deliver(|m| m.to == NodeId(2));
        cluster.settle();
    }
    cluster.on(1, |raw| raw.report_unreachable(NodeId(2)));
    cluster.lose_in_flight();
    cluster.step(late);
    assert!(matches!(cluster.progress(1, 2), Progress { state: ProgressState::Probe, paused: true, .. }));
    cluster.pass(2);
    assert!(matches!(cluster.progress(1, 2).state, ProgressState::Replicate));
}

/// A follower with a slow disk receives each entry only once.
#[test]
fn slow_follower_disk_causes_no_retransmission() {
    for sync_ticks in [2, 5, 10] {
        let mut cluster = Cluster::of(3);
        cluster.elect(1);
        (2..=3).for_each(|id| cluster.hold_writes(id));
        let mut sent = 0;
        for tick in 1..=60 {
            cluster.propose(1, "a");
            (1..=3).for_each(|id| cluster.tick(id, 1));
            while let Some(message) = cluster.network.in_flight.pop_front() {
                if let (NodeId(2), Message::AppendRequest { entries, .. }) = (message.to, &message.message) {
                    sent += entries.iter().count();
                }
                cluster.step(message);
            }
            if tick % sync_ticks == 0 {
                (2..=3).for_each(|id| cluster.finish_writes(id));
            }
        }
        assert_eq!(sent, 60, "each sync takes {sync_ticks} ticks");
        assert!(cluster.leads(1) && cluster.term(1) == 1);
    }
}

/// After acknowledgements are lost, one heartbeat is enough for all nodes to learn the commit index.
#[test]
fn lost_acknowledgements_cost_one_heartbeat() {
    let heartbeat_ticks = 3;
    let mut cluster = Cluster::with_config(3, |config| config.heartbeat_ticks = heartbeat_ticks);
    cluster.elect(1);
    cluster.lose("append_accepted");
    cluster.propose(1, "a");
    cluster.settle();
    for heartbeat in 1..=4 {
        let mut asked = 0;
        for _ in 0..heartbeat_ticks {
            (1..=3).for_each(|id| cluster.tick(id, 1));
            // Reads also cause heartbeats, and the responses to these are no reason to ask about lost
            // appends.
            cluster.read(1);
            while let Some(message) = cluster.network.in_flight.pop_front() {
                asked += usize::from(message.to == NodeId(2) && kind(&message) == "append_request");
                cluster.step(message);
            }
        }
        assert_eq!(asked, 1, "after heartbeat {heartbeat}");
        assert_eq!(cluster.committed(1), 1, "nobody's answer has arrived");
    }
    cluster.heal();
    cluster.pass(heartbeat_ticks);
    assert_eq!((cluster.committed(1), cluster.committed(2), cluster.committed(3)), (2, 2, 2));
}

/// Whichever kind of message is lost for a while, the followers catch up afterwards.
#[test]
fn replication_recovers_from_loss_of_any_message_type() {
    for lost in [
        "append_request",
        "append_accepted",
        "append_rejected",
        "heartbeat",
        "heartbeat_response",
        "commit_notice",
    ] {
        let mut cluster = Cluster::with_logs(&[&[1, 2, 2], &[1, 2, 2], &[1, 1, 1, 1]]);
        cluster.lose(lost);
        cluster.on(1, quorate_consensus::RawNode::campaign).unwrap();
        cluster.settle();
        cluster.propose(1, "a");
        // This is less than an election timeout. After that, the leader would step down.
        cluster.pass(5);
        cluster.heal();
        cluster.pass(5);
        assert!(cluster.leads(1), "without {lost}");
        cluster.assert_agreement();
        assert!(cluster.network.take(|m| kind(m) != "heartbeat").is_empty());
    }
}

/// After a series of errors, the leader kept sending slowly even though the follower had recovered.
/// <https://github.com/databendlabs/openraft/issues/1723>
#[test]
fn burst_of_errors_does_not_slow_later_replication() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.network.cut(NodeId(1), NodeId(2));
    for _ in 0..100 {
        cluster.propose(1, "during the errors");
        cluster.on(1, |raw| raw.report_unreachable(NodeId(2)));
        cluster.on(1, |raw| raw.report_snapshot(NodeId(2), SnapshotStatus::Failure));
        cluster.settle();
    }
    cluster.heal();
    cluster.pass(2);
    for number in 1..=3 {
        cluster.propose(1, "afterwards");
        assert_eq!(
            window(&cluster, 1, 2).inflight_messages,
            number,
            "each leaves at once, and waits for none"
        );
    }
    cluster.settle();
    cluster.assert_agreement();
}
