//! Restarts after a crash.

use harness::{Cluster, compact, envelope, kind, log_of, remove, run_after};
use quorate_consensus::{
    Config, EntryId, HardState, LogIndex, MemStorage, Message, NewError, NodeId, RawNode, ReadOutcome,
    StepError, Storage, Term,
};
use slog::{Discard, Logger, o};

pub(crate) fn disk(terms: &[u64], term: u64, commit: u64) -> MemStorage {
    let disk = MemStorage::with_voters((1..=3).map(NodeId));
    disk.append(&log_of(terms)).unwrap();
    disk.set_hard_state(HardState {
        term: Term(term),
        vote: None,
        commit: LogIndex(commit),
        ..HardState::default()
    });
    disk
}

fn start(disk: MemStorage, applied: u64) -> Result<RawNode, NewError> {
    let mut config = Config::new(NodeId(1));
    config.applied = LogIndex(applied);
    RawNode::with_seed(config, disk, Logger::root(Discard, o!()), 1)
}

/// A node refused to start because its state machine had applied entries beyond the stored commit index.
/// This is a valid state, because the commit index may be stored later than the entries are applied.
/// <https://github.com/qdrant/qdrant/issues/1172>
/// <https://github.com/tikv/raft-rs/issues/392>
#[test]
fn node_starts_with_applied_index_ahead_of_commit() {
    let node = start(disk(&[1, 1, 1], 1, 1), 3).unwrap();
    let status = node.status();
    assert_eq!((status.hard_state.commit, status.applied), (LogIndex(3), LogIndex(3)));
}

/// A snapshot on disk contains only committed entries. So the log is committed at least up to there, even if
/// the stored commit index is smaller.
#[test]
fn node_starts_with_snapshot_ahead_of_commit() {
    let disk = disk(&[1, 1, 1], 1, 0);
    compact(&disk, EntryId::new(1, 2));
    let mut node = start(disk, 0).unwrap();
    assert_eq!(node.status().hard_state.commit, LogIndex(2));
    assert_eq!(node.ready().unwrap().restore.unwrap().last, EntryId::new(1, 2));
}

/// The stored commit index was beyond the end of the log, and the node panicked. It must report an error
/// instead, because the disk has lost entries.
/// <https://github.com/CurvineIO/curvine/issues/1368>
/// <https://github.com/engula/engula/issues/954>
#[test]
fn start_fails_with_commit_index_beyond_log() {
    let rejected = start(disk(&[1, 1, 1], 1, 4), 0);
    assert!(matches!(rejected, Err(NewError::CommitBeyondLog { commit: LogIndex(4), last: LogIndex(3) })));
    assert!(matches!(start(disk(&[1, 1], 1, 1), 3), Err(NewError::AppliedBeyondLog { .. })));
    assert!(matches!(start(disk(&[1, 2], 1, 1), 0), Err(NewError::TermBehindLog { .. })));
}

/// After a restart, a node used the commit index as the applied index. Entries that were committed but
/// not yet applied were skipped.
/// <https://github.com/MartinKalema/horizontal-scaling-convex/issues/145>
#[test]
fn unapplied_committed_entries_are_applied_after_restart() {
    let mut node = start(disk(&[1, 1, 1], 1, 3), 1).unwrap();
    let ready = node.ready().unwrap();
    let ids: Vec<_> =
        ready.committed_entries.iter().flat_map(|run| run.iter()).map(|entry| entry.id.index.0).collect();
    assert_eq!(ids, [2, 3]);
}

/// A single-node cluster restarted and answered a read before it had applied all entries that it had
/// acknowledged before the restart. The read returned old data.
/// <https://github.com/etcd-io/raft/issues/105>
#[test]
fn read_is_not_stale_after_commit_index_is_lost() {
    let mut cluster = Cluster::of(1);
    cluster.elect(1);
    cluster.propose(1, "a");
    assert_eq!(cluster.committed(1), 2);
    cluster.crash(1);
    cluster.restart(1);
    assert!(cluster.committed(1) < 2, "the commit index need not be durable");
    cluster.hold_writes(1);
    cluster.on(1, RawNode::campaign).unwrap();
    while !cluster.leads(1) {
        cluster.finish_write(1);
    }
    cluster.read(1);
    assert!(cluster.node(1).reads.is_empty(), "it leads, and does not know yet what is committed");
    cluster.finish_writes(1);
    let read = cluster.node(1).reads.pop().expect("alone, it need not ask");
    assert_eq!(read.outcome, ReadOutcome::At(LogIndex(3)));
    assert_eq!(cluster.applied(1), ["a"]);
}

/// The check whether a write needs a sync was wrong. In one implementation, votes were lost because
/// there was no sync. In another, every update of the commit index caused one.
/// <https://github.com/etcd-io/raft/commit/0675f3d>
/// <https://github.com/tikv/raft-rs/issues/128>
/// <https://github.com/tikv/raft-rs/issues/372>
/// <https://github.com/tikv/tikv/issues/1610>
#[test]
fn votes_require_fsync_but_commit_index_does_not() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.propose(1, "a");
    cluster.deliver(|m| m.to == NodeId(2));
    cluster.deliver(|m| m.to == NodeId(1));
    let notice = cluster.network.take(|m| m.to == NodeId(2) && kind(m) == "commit_notice").pop().unwrap();
    cluster.node(2).raw().step(notice).unwrap();
    cluster.node(2).take_ready(|ready| {
        assert!(ready.hard_state.is_some() && !ready.must_sync, "the commit index can be learned again");
    });
    let vote =
        Message::VoteRequest { last: EntryId::new(1, 9), priority: 0, committed: None, transfer: false };
    cluster.tick(3, 10);
    cluster.node(3).raw().step(envelope(2, 3, 2, vote)).unwrap();
    cluster.node(3).take_ready(|ready| assert!(ready.must_sync && ready.entries.is_empty()));
    // This also applies to a vote in a term that is already on disk.
    cluster.restart_with(3, 3, None, 0);
    let vote =
        Message::VoteRequest { last: EntryId::new(1, 9), priority: 0, committed: None, transfer: false };
    cluster.node(3).raw().step(envelope(2, 3, 3, vote)).unwrap();
    cluster.node(3).take_ready(|ready| assert!(ready.must_sync && ready.hard_state.is_some()));
}

/// The commit index must be durable if it commits a membership change. Otherwise, a node that is the only
/// remaining voter could forget this in a crash, and would ask the removed nodes for their votes.
#[test]
fn commit_of_a_change_is_durable() {
    let mut cluster = Cluster::of(2);
    cluster.elect(1);
    cluster.change(1, [remove(2)]);
    cluster.settle();
    assert_eq!(cluster.membership(1), "voters=[n1]");
    cluster.partition(&[&[1], &[2]]);
    cluster.crash(1);
    cluster.restart(1);
    cluster.pass(40);
    assert!(cluster.leads(1), "nobody else votes");
}

/// All nodes were killed at the same time, and writes that clients had been told were successful were
/// lost.
/// <https://github.com/etcd-io/etcd/issues/14143>
#[test]
fn committed_entries_survive_crash_of_all_nodes() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    (1..=3).for_each(|id| cluster.hold_writes(id));
    cluster.propose(1, "never written");
    cluster.settle();
    assert_eq!(cluster.committed(1), 1, "nobody has written it, so nobody was told that it is done");
    cluster.finish_writes(2);
    cluster.finish_writes(3);
    cluster.settle();
    assert_eq!(cluster.committed(1), 2, "on two disks, it is");
    (1..=3).for_each(|id| cluster.crash(id));
    (1..=3).for_each(|id| cluster.restart(id));
    for _ in 0..60 {
        cluster.pass(1);
        (1..=3).for_each(|id| cluster.finish_writes(id));
        cluster.settle();
    }
    assert_eq!(cluster.applied(2), ["never written"]);
    assert!(!cluster.leads(1) || cluster.terms(1).len() > 2);
}

/// A follower had lost the end of its log. It panicked when the leader sent a commit index beyond its
/// last entry.
/// <https://github.com/etcd-io/etcd/issues/10166>
/// <https://github.com/etcd-io/raft/issues/25>
/// <https://github.com/etcd-io/raft/issues/104>
/// <https://github.com/lni/dragonboat/issues/256>
/// <https://github.com/lni/dragonboat/issues/393>
#[test]
fn heartbeat_with_commit_beyond_log_is_an_error() {
    let mut cluster = Cluster::with_logs(&[&[1, 1], &[1], &[1]]);
    let heartbeat = Message::Heartbeat {
        commit: LogIndex(9),
        leader_commit: LogIndex::ZERO,
        echo: quorate_consensus::Bytes::new(),
    };
    cluster.step(envelope(2, 1, 1, heartbeat));
    assert!(matches!(cluster.rejected[..], [StepError::CommitBeyondLog { .. }]));
    assert_eq!((cluster.committed(1), cluster.terms(1)), (0, vec![1, 1]));
}

/// A node restarted and answered reads from a state that was older than the one it had served before the
/// restart.
/// <https://github.com/databendlabs/openraft/issues/1788>
/// <https://github.com/databendlabs/openraft/issues/1825>
#[test]
fn read_on_restarted_node_is_not_stale() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.propose(1, "a");
    cluster.settle();
    cluster.crash(3);
    cluster.restart(3);
    cluster.hold_writes(3);
    cluster.pass(1);
    cluster.read(3);
    cluster.settle();
    assert_eq!(cluster.applied(3), [] as [&str; 0], "its state machine is slow");
    assert_eq!(
        cluster.node(3).reads.pop().unwrap().outcome,
        ReadOutcome::At(LogIndex(2)),
        "and is waited for"
    );
    cluster.finish_writes(3);
    assert_eq!(cluster.applied(3), ["a"]);
}

/// The log consisted of several files. One file was closed while writes to it were still in progress. In
/// another case, only one file was truncated although the conflicting entries continued in the next.
/// <https://github.com/canonical/raft/commit/2116883>
/// <https://github.com/canonical/raft/issues/199>
/// <https://github.com/sofastack/sofa-jraft/issues/806>
#[test]
fn log_truncation_with_writes_in_flight_is_crash_safe() {
    let append = |from, term, previous, entries| {
        envelope(from, 1, term, Message::AppendRequest { previous, entries, commit: LogIndex::ZERO })
    };
    let on_disk: [&[u64]; 5] = [&[], &[1, 1], &[1, 1, 1], &[1, 1, 1, 1, 1], &[1, 2]];
    for (written, expected) in on_disk.into_iter().enumerate() {
        let mut cluster = Cluster::of(3);
        cluster.hold_writes(1);
        cluster.step(append(2, 1, EntryId::ZERO, run_after(0, &[1, 1])));
        cluster.step(append(2, 1, EntryId::new(1, 2), run_after(2, &[1])));
        cluster.step(append(2, 1, EntryId::new(1, 3), run_after(3, &[1, 1])));
        cluster.step(append(3, 2, EntryId::new(1, 1), run_after(1, &[2])));
        (0..written).for_each(|_| cluster.finish_write(1));
        cluster.crash(1);
        cluster.restart(1);
        assert_eq!(cluster.terms(1), expected, "after {written} writes");
        let entries = cluster.node(1).disk().entries(LogIndex(1), LogIndex(5), usize::MAX);
        assert_eq!(entries.unwrap_or_default(), log_of(expected));
        assert_eq!(cluster.status(1).last_index, cluster.last_on_disk(1).index);
    }
}
