//! §7, Log compaction, and Figure 13, InstallSnapshot RPC.

use harness::{Cluster, envelope, kind};
use quorate_consensus::{
    ChangeStep, EntryId, LogIndex, Message, NodeId, ProgressState, RawNode, StateRole, Storage, StorageError,
};

use crate::messages::{agreement, snapshot};

/// Creates a cluster of three nodes that read old entries from disk. n1 leads, and has compacted all entries
/// that n3 is missing.
fn n3_needs_a_snapshot() -> Cluster {
    let mut cluster = Cluster::with_config(3, |config| config.max_log_bytes_in_memory = 0);
    cluster.leave_behind(1, 3);
    cluster
}

fn sent_snapshots(cluster: &mut Cluster) -> Vec<quorate_consensus::Snapshot> {
    let sent = cluster.network.take(|m| kind(m) == "snapshot_request");
    sent.into_iter()
        .filter_map(|m| {
            if let Message::SnapshotRequest { snapshot, .. } = m.message { Some(*snapshot) } else { None }
        })
        .collect()
}

/// Each server compacts its own applied entries, independently of the others.
#[test]
fn servers_compact_independently() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.propose(1, "a");
    cluster.settle();
    cluster.compact(2);
    assert_eq!((cluster.terms(1).len(), cluster.terms(2).len(), cluster.terms(3).len()), (2, 0, 2));
    cluster.propose(1, "b");
    cluster.settle();
    cluster.assert_agreement();
}

/// A snapshot contains only applied entries. Uncommitted ones stay in the log.
#[test]
fn uncommitted_entries_are_not_compacted() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.lose("append_request");
    cluster.propose(1, "a");
    cluster.compact(1);
    assert_eq!(cluster.terms(1), [1], "2@1 is not committed");
}

/// A snapshot contains the index and term of the last entry that it replaces, to check the next append.
#[test]
fn snapshot_contains_its_last_index_and_term() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.propose(1, "a");
    cluster.settle();
    cluster.compact(2);
    let disk = cluster.node(2).disk().clone();
    assert_eq!(Storage::snapshot(&disk).unwrap().unwrap().last, EntryId::new(1, 2));
    assert!(matches!(disk.entries(LogIndex(2), LogIndex(2), 0), Err(StorageError::Compacted(_))));
    cluster.propose(1, "b");
    cluster.settle();
    assert_eq!(cluster.terms(2), [1], "what follows the snapshot was found to follow it");
}

/// A snapshot contains the membership after its last entry.
#[test]
fn snapshot_holds_the_membership() {
    let mut cluster = Cluster::with_spares(2, 1);
    cluster.elect(1);
    cluster.change_by(1, ChangeStep::AddLearner(NodeId(3)));
    cluster.compact(2);
    cluster.crash(2);
    cluster.restart(2);
    assert_eq!(cluster.membership(2), "voters=[n1 n2] learners=[n3]");
}

/// After a restart, a server restores its snapshot, and applies the entries after it.
#[test]
fn restart_restores_snapshot_then_replays_log() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.propose(1, "a");
    cluster.settle();
    cluster.compact(2);
    cluster.propose(1, "b");
    cluster.settle();
    cluster.crash(2);
    cluster.restart(2);
    cluster.pass(2);
    assert_eq!(cluster.applied(2), ["b"]);
    cluster.assert_agreement();
}

/// The leader sends a snapshot if it has already discarded the next entry that a follower needs.
#[test]
fn follower_far_behind_gets_a_snapshot() {
    let mut cluster = n3_needs_a_snapshot();
    cluster.pass(3);
    cluster.assert_agreement();
    assert_eq!(cluster.applied(3).len(), 0, "it applied no command: it has the state");
    assert!(matches!(cluster.progress(1, 3).state, ProgressState::Replicate));
    assert!(cluster.network.take(|m| kind(m) == "snapshot_request").is_empty());
}

/// Normally, no snapshot is sent, because followers are not that far behind.
#[test]
fn follower_that_keeps_up_gets_no_snapshot() {
    let mut cluster = Cluster::with_config(3, |config| config.max_log_bytes_in_memory = 0);
    cluster.elect(1);
    for text in ["a", "b", "c"] {
        cluster.propose(1, text);
        cluster.settle();
        cluster.compact(1);
        cluster.tick(1, 1);
        assert_eq!(sent_snapshots(&mut cluster), []);
        cluster.settle();
    }
    assert_eq!(cluster.applied(3), ["a", "b", "c"]);
}

/// A new server with an empty log also receives a snapshot.
#[test]
fn new_member_gets_a_snapshot() {
    let mut cluster = Cluster::with_spares(3, 1);
    cluster.elect(1);
    cluster.propose(1, "a");
    cluster.settle();
    cluster.compact(1);
    cluster.crash(1);
    cluster.restart(1);
    cluster.expire_leader_timeout(&[1, 2, 3]);
    cluster.elect(1);
    cluster.change_by(1, ChangeStep::AddLearner(NodeId(4)));
    cluster.pass(5);
    cluster.assert_agreement();
    assert_eq!(cluster.applied(4), Vec::<String>::new());
}

/// Arguments: the last applied entry with its index and term, and the state. Here, also the membership.
#[test]
fn snapshot_request_carries_last_entry_and_membership() {
    let mut cluster = n3_needs_a_snapshot();
    for _ in 0..5 {
        cluster.tick(1, 1);
        cluster.deliver(|m| kind(m) != "snapshot_request");
    }
    let sent = sent_snapshots(&mut cluster);
    assert_eq!(
        (sent[0].last, sent[0].membership.to_string()),
        (EntryId::new(1, 3), "voters=[n1 n2 n3]".into())
    );
}

/// InstallSnapshot 1: a snapshot from an older term is refused.
#[test]
fn snapshot_with_stale_term_is_rejected() {
    let mut cluster = Cluster::with_logs(&[&[9], &[], &[]]);
    cluster.step(snapshot(EntryId::new(3, 9)));
    assert_eq!((cluster.terms(1), cluster.term(1)), (vec![9], 9));
    assert!(cluster.take_sent().iter().all(|line| !line.contains("Accepted")));
}

/// InstallSnapshot 2 to 4, chunks. Deviation: a snapshot is a single message, and is acknowledged when it is
/// durable.
#[test]
fn snapshot_is_acknowledged_when_it_is_durable() {
    let mut cluster = Cluster::of(3);
    cluster.hold_writes(1);
    cluster.step(snapshot(EntryId::new(3, 9)));
    assert_eq!((cluster.take_sent().len(), cluster.last_on_disk(1)), (0, EntryId::ZERO));
    cluster.finish_write(1);
    assert_eq!(cluster.last_on_disk(1), EntryId::new(3, 9));
    assert_eq!(cluster.take_sent(), ["n1@5 → n2 AppendAccepted matched=9"]);
}

/// InstallSnapshot 5: a snapshot that is older than the server's state has no effect.
#[test]
fn stale_snapshot_is_ignored() {
    let mut cluster = Cluster::with_logs(&[&[1, 1, 1], &[], &[]]);
    cluster.step(agreement(3));
    cluster.step(envelope(2, 1, 1, crate::messages::heartbeat(3)));
    cluster.step(snapshot(EntryId::new(1, 2)));
    assert_eq!((cluster.terms(1), cluster.applied(1).len()), (vec![1, 1, 1], 3));
}

/// InstallSnapshot 6: if the log contains the snapshot's last entry, the entries after it are kept.
#[test]
fn snapshot_that_matches_the_log_only_advances_the_commit_index() {
    let mut cluster = Cluster::with_logs(&[&[1, 2, 2], &[], &[]]);
    cluster.step(snapshot(EntryId::new(2, 2)));
    assert_eq!((cluster.terms(1), cluster.committed(1)), (vec![1, 2, 2], 2));
}

/// InstallSnapshot 7 and 8: otherwise, the whole log is discarded, and the state machine is reset.
#[test]
fn snapshot_replaces_conflicting_log() {
    for last in [EntryId::new(3, 2), EntryId::new(3, 9)] {
        let mut cluster = Cluster::with_logs(&[&[1, 2, 2], &[], &[]]);
        cluster.step(snapshot(last));
        assert_eq!((cluster.terms(1).len(), cluster.last_on_disk(1)), (0, last));
        assert_eq!(cluster.node(1).machine.last(), last);
    }
}

/// InstallSnapshot 8: the snapshot also replaces the server's membership.
#[test]
fn snapshot_replaces_the_membership() {
    let mut cluster = Cluster::of(5);
    cluster.step(snapshot(EntryId::new(3, 9)));
    assert_eq!(cluster.membership(1), "voters=[n1 n2 n3]");
}

/// A snapshot is also a sign that the leader is alive, like an append.
#[test]
fn candidate_follows_the_sender_of_a_snapshot() {
    let mut cluster = Cluster::with_config(3, |config| config.pre_vote = false);
    cluster.restart_with(1, 4, None, 0);
    cluster.on(1, RawNode::campaign).unwrap();
    assert_eq!(cluster.role(1), StateRole::Candidate);
    cluster.step(snapshot(EntryId::new(3, 9)));
    assert_eq!((cluster.role(1), cluster.status(1).leader), (StateRole::Follower, Some(NodeId(2))));
}
