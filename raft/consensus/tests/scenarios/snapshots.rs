//! Snapshots and compaction.

use bytes::Bytes;
use harness::{Cluster, add_learner, envelope, kind, log_of, run_after};
use quorate_consensus::{
    CampaignError, Config, EntryId, Envelope, ForwardOutcome, HardState, LogIndex, MemStorage, Membership,
    Message, NodeId, ProgressState, RawNode, Ready, Snapshot, SnapshotStatus, StateRole, StepError,
    StorageWriter as _, Term, discard_logger,
};

pub(crate) fn snapshot(from: u64, to: u64, term: u64, last: EntryId) -> Envelope {
    let membership = Membership::of_voters((1..=3).map(NodeId));
    let snapshot = Snapshot { last, membership, data: Bytes::copy_from_slice(&7_u64.to_be_bytes()).into() };
    envelope(from, to, term, Message::SnapshotRequest { snapshot: Box::new(snapshot), size: None })
}

/// Makes nodes read old entries from disk, so that compacted entries are really gone.
fn forget(config: &mut Config) {
    (config.overrides.snapshot_ticks, config.max_log_bytes_in_memory) = (Some(20), 0);
}

fn forgetful() -> Cluster {
    Cluster::with_config(3, forget)
}

/// Creates a cluster in which n1 is the leader and has compacted its log. n3 has an empty log, and was just
/// reconnected.
fn n3_needs_a_snapshot() -> Cluster {
    let mut cluster = forgetful();
    cluster.leave_behind(1, 3);
    cluster
}

/// A follower crashed while it was receiving a snapshot. The leader waited for it forever, and sent it
/// nothing else.
/// <https://github.com/etcd-io/etcd/issues/10225>
/// <https://github.com/dgraph-io/dgraph/issues/2707>
/// <https://github.com/vesoft-inc/nebula/issues/1769>
#[test]
fn snapshot_is_retried_after_receiver_crash() {
    let mut cluster = n3_needs_a_snapshot();
    cluster.lose("snapshot_request");
    cluster.pass(5);
    assert!(matches!(cluster.progress(1, 3).state, ProgressState::Snapshot));
    cluster.crash(3);
    cluster.restart(3);
    cluster.heal();
    cluster.pass(30);
    cluster.assert_agreement();
}

/// The transport reports a failed snapshot transfer, so the leader retries without waiting for a timeout.
#[test]
fn snapshot_is_retried_after_reported_failure() {
    let mut cluster = n3_needs_a_snapshot();
    cluster.lose("snapshot_request");
    cluster.pass(5);
    cluster.heal();
    cluster.on(1, |raw| raw.report_snapshot(NodeId(3), SnapshotStatus::Failure));
    cluster.pass(2);
    cluster.assert_agreement();
}

/// After an interruption, the leader sends the same snapshot again, so that the transfer can resume.
#[test]
fn failed_snapshot_is_retried_despite_newer_one() {
    let mut cluster = n3_needs_a_snapshot();
    cluster.lose("snapshot_request");
    cluster.pass(5);
    assert_eq!(cluster.progress(1, 3).covered(), LogIndex(3));
    cluster.propose(1, "c");
    cluster.settle();
    cluster.node(1).compact(1);
    cluster.on(1, |raw| raw.report_snapshot(NodeId(3), SnapshotStatus::Failure));
    cluster.pass(2);
    let progress = cluster.progress(1, 3);
    assert!(matches!(progress.state, ProgressState::Snapshot));
    assert_eq!(progress.covered(), LogIndex(3), "the log goes on from there");
}

#[test]
fn failed_snapshot_is_replaced_once_the_log_is_compacted_past_it() {
    let mut cluster = n3_needs_a_snapshot();
    cluster.lose("snapshot_request");
    cluster.pass(5);
    cluster.propose(1, "c");
    cluster.settle();
    cluster.node(1).compact(0);
    cluster.on(1, |raw| raw.report_snapshot(NodeId(3), SnapshotStatus::Failure));
    cluster.pass(2);
    assert_eq!(cluster.progress(1, 3).covered(), LogIndex(4));
}

/// A snapshot contained exactly the leader's last entry. The leader did not recognize that the follower
/// was up to date, and kept probing it.
/// <https://github.com/etcd-io/etcd/issues/10308>
#[test]
fn replication_resumes_after_snapshot_of_whole_log() {
    let mut cluster = n3_needs_a_snapshot();
    cluster.pass(3);
    assert_eq!(cluster.progress(1, 3).matched, LogIndex(3));
    assert!(matches!(cluster.progress(1, 3).state, ProgressState::Replicate));
}

/// While the leader was sending a snapshot, the follower received the missing entries in another way, but
/// not all that the snapshot covered. The leader kept waiting for the snapshot to be confirmed.
/// <https://github.com/etcd-io/raft/issues/110>
#[test]
fn replication_resumes_when_follower_catches_up_without_pending_snapshot() {
    let mut cluster = forgetful();
    cluster.elect(1);
    cluster.isolate(3);
    for text in ["a", "b", "c", "d"] {
        cluster.propose(1, text);
        cluster.settle();
    }
    cluster.node(1).compact(2);
    cluster.heal();
    cluster.lose("snapshot_request");
    cluster.pass(3);
    let progress = cluster.progress(1, 3);
    assert!(matches!(progress.state, ProgressState::Snapshot) && progress.covered() == LogIndex(5));
    // An older snapshot arrives at n3 in the end. It reaches up to the entry with which the leader's log now
    // begins.
    cluster.heal();
    cluster.step(snapshot(1, 3, 1, EntryId::new(1, 3)));
    cluster.settle();
    assert_eq!(cluster.progress(1, 3).matched, LogIndex(5));
    assert!(matches!(cluster.progress(1, 3).state, ProgressState::Replicate));
}

/// A single Ready contained both a snapshot and committed entries. It was not defined which of them to
/// apply first.
/// <https://github.com/etcd-io/etcd/issues/14721>
#[test]
fn ready_with_a_snapshot_has_no_committed_entries() {
    let mut cluster = Cluster::of(3);
    let raw = cluster.node(1).raw();
    let entries =
        Message::AppendRequest { previous: EntryId::ZERO, entries: run_after(0, &[1]), commit: LogIndex(1) };
    raw.step(envelope(2, 1, 1, entries)).unwrap();
    raw.step(snapshot(2, 1, 1, EntryId::new(1, 5))).unwrap();
    let more = Message::AppendRequest {
        previous: EntryId::new(1, 5),
        entries: run_after(5, &[1]),
        commit: LogIndex(6),
    };
    raw.step(envelope(2, 1, 1, more)).unwrap();
    cluster.node(1).take_ready(|ready| {
        assert!(ready.snapshot.is_some() && ready.committed_entries.is_empty());
        assert_eq!(
            ready.entries.iter().flat_map(|run| run.iter()).count(),
            1,
            "only what follows the snapshot"
        );
    });
    cluster.process(1);
    assert_eq!(cluster.status(1).applied, LogIndex(6));
}

/// A node installed a snapshot but kept the log entries that the snapshot replaced. After a crash, these
/// old entries were back.
/// <https://github.com/databendlabs/openraft/commit/674e78aa>
#[test]
fn snapshot_install_discards_conflicting_entries_atomically() {
    let mut cluster = Cluster::with_logs(&[&[1, 2, 2, 2, 2, 2], &[1], &[1]]);
    // After a crash, either all of it is on disk or nothing.
    cluster.hold_writes(1);
    cluster.step(snapshot(2, 1, 3, EntryId::new(3, 4)));
    cluster.crash(1);
    cluster.restart(1);
    assert_eq!((cluster.terms(1), cluster.committed(1)), (vec![1, 2, 2, 2, 2, 2], 0));
    cluster.step(snapshot(2, 1, 3, EntryId::new(3, 4)));
    cluster.finish_write(1);
    assert_eq!(cluster.last_on_disk(1), EntryId::new(3, 4), "what followed in term 2 is gone, too");
    cluster.crash(1);
    cluster.restart(1);
    assert_eq!((cluster.terms(1), cluster.committed(1)), (vec![], 4));
    assert_eq!(cluster.status(1).last_index, LogIndex(4));
}

/// A node installed a snapshot although its last entry contradicted an entry that the node had already
/// committed.
/// <https://github.com/databendlabs/openraft/issues/1892>
#[test]
fn snapshot_conflicting_with_committed_entry_is_not_installed() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.propose(1, "a");
    cluster.settle();
    cluster.step(snapshot(2, 1, 9, EntryId::new(8, 2)));
    assert_eq!((cluster.terms(1), cluster.committed(1)), (vec![1, 1], 2));
    assert_eq!(cluster.applied(1), ["a"], "nothing was restored");
}

/// A leader had compacted its whole log. When it met a follower whose position it did not know, it never
/// found out the position, or sent one snapshot after another.
/// <https://github.com/databendlabs/openraft/issues/1828>
/// <https://github.com/apache/ratis/issues/1567>
/// <https://github.com/apache/ratis/issues/420>
/// <https://github.com/apache/ratis/issues/137>
#[test]
fn fully_compacted_leader_sends_snapshot_only_when_needed() {
    let mut cluster = Cluster::with_spares_and_config(3, 1, forget);
    cluster.elect(1);
    cluster.propose(1, "a");
    cluster.settle();
    cluster.isolate(4);
    cluster.change(1, [add_learner(4)]);
    cluster.settle();
    for id in 1..=3 {
        cluster.compact(id);
        assert_eq!(cluster.terms(id), [0_u64; 0], "nothing is left of n{id}'s log");
    }
    cluster.heal();
    assert_eq!(snapshots_sent(&mut cluster, 20), 1);
    assert!(matches!(cluster.progress(1, 4).state, ProgressState::Replicate));
    cluster.assert_agreement();
    // A new leader does not know the positions of the followers, all of which have the whole log.
    cluster.succeed(1, 2);
    cluster.heal();
    assert_eq!(snapshots_sent(&mut cluster, 20), 0);
    cluster.assert_agreement();
}

/// Returns how many snapshots the leader sends during these ticks. All messages are delivered.
fn snapshots_sent(cluster: &mut Cluster, ticks: u32) -> usize {
    let mut sent = 0;
    let leader = cluster.leader().unwrap();
    for _ in 0..ticks {
        cluster.tick(leader, 1);
        while !cluster.network.in_flight.is_empty() {
            sent += cluster.network.in_flight.iter().filter(|m| kind(m) == "snapshot_request").count();
            cluster.deliver(|_| true);
        }
    }
    sent
}

/// A client was waiting for a proposal when the node installed a snapshot that covered the proposal's
/// index. The client waited forever, or the node crashed.
/// <https://github.com/databendlabs/openraft/issues/1761>
#[test]
fn forward_covered_by_snapshot_has_unknown_outcome() {
    let mut cluster = forgetful();
    cluster.elect(1);
    cluster.propose(3, "from n3");
    cluster.deliver(|m| kind(m) == "propose");
    cluster.isolate(3);
    cluster.settle();
    cluster.compact(1);
    cluster.heal();
    cluster.pass(30);
    assert_eq!(cluster.committed(3), 2);
    let outcomes: Vec<_> = cluster.node(3).forwards.iter().map(|forward| forward.outcome).collect();
    assert_eq!(outcomes, [ForwardOutcome::Unknown]);
}

/// The follower did not see its proposal before a later leader's entries, but the snapshot may contain it.
#[test]
fn proposal_in_the_snapshot_of_a_later_leader_is_not_rejected() {
    let mut cluster = forgetful();
    cluster.elect(1);
    cluster.propose(3, "from n3");
    cluster.deliver(|m| kind(m) == "propose");
    cluster.isolate(3);
    cluster.settle();
    cluster.on(1, |raw| raw.transfer_leader(NodeId(2))).unwrap();
    cluster.settle();
    cluster.compact(2);
    cluster.heal();
    cluster.pass(3);
    assert_eq!(cluster.committed(3), 3);
    assert_eq!(cluster.node(3).forwards.pop().unwrap().outcome, ForwardOutcome::Unknown);
}

/// A leader was replaced and then elected again while a snapshot that it had sent was still in transit.
/// It confused this snapshot, and the reports about its transfer, with the snapshot that it had sent in the
/// new term.
/// <https://github.com/scylladb/scylladb/issues/29092>
#[test]
fn stale_snapshot_from_reelected_leader_is_ignored() {
    let mut cluster = n3_needs_a_snapshot();
    let old = hold_snapshot(&mut cluster);
    cluster.isolate(3);
    for (former, next) in [(1, 2), (2, 1)] {
        cluster.on(former, RawNode::step_down);
        cluster.on(next, RawNode::forget_leader);
        cluster.elect(next);
    }
    cluster.compact(1);
    cluster.heal();
    let new = hold_snapshot(&mut cluster);
    assert_eq!((old.term.0, new.term.0), (1, 3));
    // The old snapshot arrives, and the transport reports this.
    cluster.step(old);
    assert_eq!(cluster.status(3).last_index, LogIndex(1), "n3 is in a newer term");
    cluster.on(1, |raw| raw.report_snapshot(NodeId(3), SnapshotStatus::Finish));
    cluster.settle();
    assert_eq!(cluster.progress(1, 3).matched, LogIndex::ZERO);
    cluster.step(new);
    cluster.pass(5);
    assert!(matches!(cluster.progress(1, 3).state, ProgressState::Replicate));
    cluster.assert_agreement();
}

/// Returns the snapshot that n1 sends to n3, without delivering it.
fn hold_snapshot(cluster: &mut Cluster) -> Envelope {
    let mut tick = || {
        cluster.tick(1, 1);
        while cluster.deliver(|m| kind(m) != "snapshot_request") > 0 {}
        cluster.network.take(|_| true).pop()
    };
    (0..10).find_map(|_| tick()).unwrap()
}

/// A receiver rejected a snapshot in the middle of a stream but did not read the remaining bytes. It
/// then interpreted them as the next messages on the connection.
/// <https://github.com/hashicorp/raft/issues/212>
///
/// By design: over TCP, each snapshot uses its own connection, which is closed afterwards. The sender waits
/// until the receiver has accepted the snapshot before it sends the data. The node itself receives only
/// complete snapshots.
#[test]
fn rejected_snapshot_leaves_nothing_behind() {
    let mut cluster = Cluster::of(3);
    cluster.step(snapshot(2, 1, 1, EntryId::new(9, 5)));
    assert!(matches!(cluster.rejected[..], [StepError::MalformedSnapshot { .. }]));
    assert_eq!((cluster.take_sent(), cluster.status(1).last_index), (vec![], LogIndex::ZERO));
    cluster.step(snapshot(2, 1, 1, EntryId::new(1, 4)));
    assert_eq!(cluster.take_sent(), ["n1@1 → n2 AppendAccepted matched=4"]);
}

#[test]
fn snapshot_whose_data_has_another_size_is_rejected() {
    let with_data = |data: &[u8]| {
        let mut envelope = snapshot(2, 1, 1, EntryId::new(1, 4));
        let Message::SnapshotRequest { snapshot, size } = &mut envelope.message else { panic!("{envelope}") };
        *size = Some(8);
        snapshot.data = data.to_vec().into();
        envelope
    };
    let mut cluster = Cluster::of(3);
    for length in [0, 7, 9] {
        cluster.step(with_data(&vec![0; length]));
        assert!(matches!(cluster.rejected.pop(), Some(StepError::SnapshotSizeMismatch { sent: 8, .. })));
        assert_eq!((cluster.take_sent(), cluster.status(1).last_index), (vec![], LogIndex::ZERO));
    }
    cluster.step(with_data(&[0; 8]));
    assert_eq!(cluster.take_sent(), ["n1@1 → n2 AppendAccepted matched=4"]);
}

/// A node voted, started an election, or created its own snapshot while it was replacing its log with a
/// snapshot from the leader.
/// <https://github.com/canonical/raft/commit/af1a2d0>
/// <https://github.com/canonical/raft/commit/2edd2c6>
/// <https://github.com/canonical/raft/commit/2a38d3d>
/// <https://github.com/databendlabs/openraft/commit/eed681d5>
#[test]
fn node_does_not_campaign_while_it_installs_a_snapshot() {
    let mut cluster = Cluster::of(3);
    cluster.hold_writes(1);
    cluster.step(snapshot(2, 1, 1, EntryId::new(1, 5)));
    assert!(matches!(cluster.on(1, RawNode::campaign), Err(CampaignError::InstallingSnapshot)));
    cluster.tick(1, 20);
    cluster.step(envelope(
        3,
        1,
        2,
        Message::VoteRequest { last: EntryId::new(1, 9), priority: 0, committed: None, transfer: false },
    ));
    cluster.finish_writes(1);
    let said = cluster.take_sent();
    assert_eq!(
        said,
        ["n1@1 → n2 AppendAccepted matched=5", "n1@2 → n3 VoteResponse granted=false committed=5@1"]
    );
}

/// A second snapshot was received while the first one was still being written. When the first write
/// finished, the node assumed that the second snapshot was stored.
/// <https://github.com/tikv/raft-rs/issues/417>
#[test]
fn first_snapshot_write_does_not_complete_second_install() {
    let mut cluster = Cluster::of(3);
    cluster.hold_writes(1);
    cluster.step(snapshot(2, 1, 1, EntryId::new(1, 10)));
    cluster.step(snapshot(2, 1, 1, EntryId::new(1, 20)));
    cluster.finish_write(1);
    assert!(matches!(cluster.on(1, RawNode::campaign), Err(CampaignError::InstallingSnapshot)));
    cluster.finish_writes(1);
    assert_eq!((cluster.status(1).durable, cluster.status(1).applied), (LogIndex(20), LogIndex(20)));
}

/// A node was restarted while it was receiving a snapshot, and could not start again.
/// <https://github.com/logcabin/logcabin/issues/174>
#[test]
fn node_recovers_from_crash_during_snapshot_install() {
    let mut cluster = n3_needs_a_snapshot();
    cluster.hold_writes(3);
    cluster.pass(3);
    cluster.crash(3);
    cluster.restart(3);
    assert_eq!(cluster.status(3).last_index, LogIndex(1));
    for _ in 0..40 {
        cluster.pass(1);
        cluster.finish_writes(3);
    }
    cluster.assert_agreement();
}

/// A follower that has not responded for an election timeout gets no snapshot, even if its link is reported
/// as broken.
#[test]
fn unreachable_follower_gets_no_snapshot() {
    let mut cluster = Cluster::with_config(3, |config| config.max_log_bytes_in_memory = 0);
    cluster.elect(1);
    cluster.crash(3);
    cluster.propose(1, "n3 is gone");
    cluster.pass(30);
    cluster.node(1).compact(0);
    cluster.on(1, |raw| raw.report_unreachable(NodeId(3)));
    let said = cluster.take_sent();
    assert!(!said.iter().any(|line| line.contains("SnapshotRequest")), "{said:?}");
}

/// The leader kept sending snapshots to a follower that was down or could not install them.
/// <https://github.com/redpanda-data/redpanda/issues/3245>
/// <https://github.com/canonical/raft/commit/da4a4c1>
#[test]
fn snapshots_are_sent_one_at_a_time_and_only_to_live_followers() {
    let mut cluster = n3_needs_a_snapshot();
    let sent: usize = (0..15).map(|_| snapshots_lost_in_a_tick(&mut cluster)).sum();
    assert_eq!(sent, 1);
    cluster.crash(3);
    let sent: usize = (0..100).map(|_| snapshots_lost_in_a_tick(&mut cluster)).sum();
    assert!(sent <= 1, "{sent} snapshots to a dead node");
}

fn snapshots_lost_in_a_tick(cluster: &mut Cluster) -> usize {
    let mut lost = 0;
    cluster.tick(1, 1);
    while !cluster.network.in_flight.is_empty() {
        lost += cluster.network.take(|m| kind(m) == "snapshot_request").len();
        cluster.deliver(|_| true);
    }
    lost
}

/// A node crashed when it received an empty snapshot, which covers no entries.
/// <https://github.com/nats-io/nats-server/issues/3844>
/// <https://github.com/etcd-io/raft/issues/370>
#[test]
fn empty_snapshot_is_harmless() {
    let mut cluster = Cluster::of(3);
    cluster.step(snapshot(2, 1, 1, EntryId::ZERO));
    assert_eq!(cluster.status(1).last_index, LogIndex::ZERO);
    assert_eq!(cluster.take_sent(), ["n1@1 → n2 AppendAccepted matched=0"]);
}

/// A candidate ignored a snapshot from the leader of its own term. The leader had already compacted the
/// entries that the candidate needed, so it could not catch up.
/// <https://github.com/rabbitmq/ra/issues/607>
#[test]
fn candidate_installs_snapshot_from_election_winner() {
    let mut cluster = Cluster::with_config(3, |config| config.pre_vote = false);
    cluster.on(3, RawNode::campaign).unwrap();
    assert_eq!(cluster.role(3), StateRole::Candidate);
    cluster.lose_in_flight();
    cluster.step(snapshot(2, 3, 1, EntryId::new(1, 5)));
    assert_eq!((cluster.role(3), cluster.status(3).leader), (StateRole::Follower, Some(NodeId(2))));
    assert_eq!(cluster.status(3).applied, LogIndex(5));
    assert_eq!(cluster.take_sent(), ["n3@1 → n2 AppendAccepted matched=5"]);
}

/// A storage replaces an entry that it cannot read with the snapshot of another node.
#[test]
fn compacted_entries_that_were_not_applied_are_restored_from_storage() {
    let mut storage = MemStorage::with_voters((1..=3).map(NodeId));
    let hard_state = Some(HardState { term: Term(1), commit: LogIndex(4), ..HardState::default() });
    storage.append(&log_of(&[1, 1, 1, 1, 1])).unwrap();
    storage.write(&Ready { hard_state, must_sync: true, ..Ready::default() }).unwrap();
    let mut node = RawNode::with_seed(Config::new(NodeId(1)), storage.clone(), discard_logger(), 1).unwrap();
    let (last, membership) = (EntryId::new(1, 3), Membership::of_voters((1..=4).map(NodeId)));
    storage.compact(Snapshot { last, membership: membership.clone(), data: Bytes::new().into() }, 1).unwrap();

    let mut ready = node.ready().unwrap();
    assert_eq!((ready.restore.take().unwrap().last, ready.committed_entries.len()), (last, 0));
    storage.write(&ready).unwrap();
    node.advance(ready);
    let applied: Vec<_> =
        node.ready().unwrap().committed_entries.iter().flatten().map(|entry| entry.id).collect();
    assert_eq!((applied, node.membership()), (vec![EntryId::new(1, 4)], &membership));
    assert_eq!(node.status().last_index, LogIndex(5), "it keeps what it has acknowledged");
}

/// Restoring a snapshot from storage activates its membership, so the leader appends an entry after sending
/// its messages.
#[test]
fn leader_has_another_ready_after_restore_from_storage() {
    let mut storage = MemStorage::with_voters((1..=3).map(NodeId));
    let hard_state = Some(HardState { term: Term(1), ..HardState::default() });
    storage.append(&log_of(&[1, 1, 1])).unwrap();
    storage.write(&Ready { hard_state, must_sync: true, ..Ready::default() }).unwrap();
    let config = Config { pre_vote: false, ..Config::new(NodeId(1)) };
    let mut node = RawNode::with_seed(config, storage.clone(), discard_logger(), 1).unwrap();
    let handle_ready = |node: &mut RawNode| {
        let ready = node.ready().unwrap();
        storage.clone().write(&ready).unwrap();
        node.advance(ready);
    };
    node.campaign().unwrap();
    handle_ready(&mut node);
    node.step(envelope(2, 1, 2, Message::VoteResponse { granted: true, committed: None })).unwrap();
    handle_ready(&mut node);
    let (last, membership) = (EntryId::new(1, 2), Membership::of_voters((1..=3).map(NodeId)));
    storage.compact(Snapshot { last, membership, data: Bytes::new().into() }, 0).unwrap();

    node.step(envelope(2, 1, 2, Message::AppendAccepted { matched: LogIndex(4) })).unwrap();
    assert!(node.ready().unwrap().restore.is_some());
    assert!(node.has_ready());
}
