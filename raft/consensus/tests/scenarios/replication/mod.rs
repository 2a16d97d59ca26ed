//! Replication and commitment.

pub(crate) mod acknowledgements;
pub(crate) mod flow_control;
pub(crate) mod memory_limits;

use harness::{Cluster, IoMode, Node, envelope, kind, run_after};
use quorate_consensus::{
    Config, Entries, EntryId, HardState, LogIndex, MemStorage, Message, NodeId, StepError, Term,
};

fn append(
    from: u64,
    to: u64,
    term: u64,
    previous: EntryId,
    entries: Entries,
    commit: u64,
) -> quorate_consensus::Envelope {
    envelope(from, to, term, Message::AppendRequest { previous, entries, commit: LogIndex(commit) })
}

/// Creates a cluster of three nodes with these commands, in which n1 is the leader.
fn cluster_with(commands: &[&str]) -> Cluster {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    for text in commands {
        cluster.propose(1, text);
        cluster.settle();
    }
    cluster
}

/// A leader committed an entry from an earlier term as soon as a majority had stored it. Such an entry
/// can still be overwritten (Figure 8 of the Raft paper).
/// <https://github.com/logcabin/logcabin/issues/44>
/// <https://github.com/canonical/raft/commit/524f735>
#[test]
fn entry_from_earlier_term_is_not_committed_by_counting() {
    let mut cluster = Cluster::with_logs(&[&[1, 2], &[1, 2], &[1], &[1], &[1, 3]]);
    cluster.restart_with(1, 3, None, 0);
    cluster.network.cut(NodeId(1), NodeId(5));
    cluster.lose("append_request");
    cluster.elect(1);
    assert_eq!(cluster.term(1), 4);
    // n2 and n3 receive the entry of term 2, but not that of term 4 yet.
    for follower in [2, 3] {
        cluster.step(append(1, follower, 4, EntryId::new(1, 1), run_after(1, &[2]), 0));
        cluster.settle();
        assert_eq!(cluster.progress(1, follower).matched, LogIndex(2), "so that a majority holds it");
    }
    assert_eq!(cluster.committed(1), 0);
}

/// A delayed duplicate of an old append arrived. The follower truncated its log after the entries in this
/// append, and so deleted newer entries that it had already acknowledged.
/// <https://github.com/databendlabs/openraft/commit/9540c904>
/// <https://github.com/redpanda-data/redpanda/issues/17895>
/// <https://github.com/redpanda-data/redpanda/issues/29849>
#[test]
fn duplicate_append_does_not_truncate_the_log() {
    let mut cluster = cluster_with(&[]);
    cluster.propose(1, "a");
    let old: Vec<_> = cluster.network.in_flight.iter().filter(|m| m.to == NodeId(2)).cloned().collect();
    cluster.propose(1, "b");
    cluster.deliver(|m| m.to == NodeId(2));
    assert_eq!(
        (cluster.terms(2), cluster.committed(2)),
        (vec![1, 1, 1], 1),
        "only the blank entry is committed"
    );
    cluster.take_sent();
    old.into_iter().for_each(|message| cluster.step(message));
    assert_eq!(cluster.terms(2), [1, 1, 1]);
    assert_eq!(cluster.status(2).durable, LogIndex(3));
    assert_eq!(
        cluster.take_sent(),
        ["n2@1 → n1 AppendAccepted matched=2"],
        "of \"b\" the old append says nothing"
    );
}

/// No stale append truncates the log, not even one that starts at the first entry.
#[test]
fn stale_append_never_truncates_log() {
    let log = [1, 1, 2, 2];
    for (first, last) in (0..4).flat_map(|first| (first..=4).map(move |last| (first, last))) {
        let mut cluster = Cluster::with_logs(&[&log, &[], &[]]);
        let before = first as u64;
        let previous = run_after(0, &log[..first]).last_id().unwrap_or_default();
        cluster.step(append(2, 1, 2, previous, run_after(before, &log[first..last]), 0));
        assert_eq!((cluster.terms(1), cluster.status(1).durable), (log.to_vec(), LogIndex(4)));
        assert_eq!(cluster.take_sent(), [format!("n1@2 → n2 AppendAccepted matched={last}")]);
    }
}

/// The entry before an append had been compacted on the leader, which then sent term 0 for it. The
/// follower accepted this as a match, although its log did not reach that far.
/// <https://github.com/etcd-io/raft/issues/31>
/// <https://github.com/etcd-io/raft/commit/76f1249>
#[test]
fn probe_after_compaction_matches_nothing() {
    let mut cluster = Cluster::of(3);
    cluster.step(append(2, 1, 3, EntryId::new(0, 7), Entries::EMPTY, 7));
    assert_eq!(cluster.take_sent(), ["n1@3 → n2 AppendRejected rejected=7 hint=0@0"]);
    assert_eq!(cluster.committed(1), 0);

    let mut cluster = cluster_with(&[]);
    cluster.isolate(3);
    for text in ["a", "b", "c"] {
        cluster.propose(1, text);
        cluster.settle();
    }
    cluster.compact(1);
    cluster.heal();
    cluster.pass(5);
    cluster.assert_agreement();
}

/// To find the last entry that its log had in common with a follower's, the leader stepped back by only
/// one entry, or one page of entries, per message. With long logs this took very long, or never ended.
/// <https://github.com/databendlabs/openraft/commit/6d53aa12>
///
/// After several changes of leader, the end of a follower's log conflicted with the leader's log in many
/// terms (Figure 7 of the Raft paper). The leader needed one message for each conflicting entry, or never
/// found the last common one.
/// <https://github.com/etcd-io/etcd/issues/11964>
/// <https://github.com/tikv/raft-rs/issues/367>
#[test]
fn last_common_entry_is_found_in_few_round_trips() {
    let (mut old, mut new) = (vec![1], vec![1]);
    old.extend([2; 100]);
    new.extend([3; 100]);
    let mut cluster = Cluster::with_logs(&[&old, &new, &new]);
    cluster.on(3, quorate_consensus::RawNode::campaign).unwrap();
    let mut appends = 0;
    while !cluster.network.in_flight.is_empty() {
        appends +=
            cluster.network.in_flight.iter().filter(|m| kind(m) == "append_request" && m.to.0 == 1).count();
        cluster.deliver(|_| true);
    }
    assert_eq!(cluster.terms(1), cluster.terms(3));
    assert!(appends <= 3, "{appends} appends for one difference");
}

/// A heartbeat response arrived after newer append responses. Its older position made the leader believe
/// that the follower had lost entries.
/// <https://github.com/databendlabs/openraft/issues/1500>
/// <https://github.com/databendlabs/openraft/commit/2bdfae5d>
#[test]
fn late_heartbeat_response_does_not_regress_progress() {
    let mut cluster = cluster_with(&[]);
    cluster.tick(1, 1);
    cluster.deliver(|m| kind(m) == "heartbeat");
    let late = cluster.network.take(|m| kind(m) == "heartbeat_response");
    cluster.propose(1, "a");
    cluster.settle();
    late.into_iter().for_each(|message| cluster.step(message));
    cluster.settle();
    assert_eq!((cluster.committed(1), cluster.progress(1, 2).matched), (2, LogIndex(2)));
}

/// After a connection error, the leader began to probe a follower again. Then a delayed acknowledgement
/// from before the error arrived, and the leader counted entries that the follower had not acknowledged.
/// <https://github.com/databendlabs/openraft/commit/cecb5de8>
/// <https://github.com/databendlabs/openraft/commit/fbbf37b1>
#[test]
fn late_acknowledgement_after_reset_covers_only_its_entries() {
    let mut cluster = cluster_with(&["a"]);
    cluster.network.cut(NodeId(1), NodeId(3));
    cluster.propose(1, "b");
    cluster.deliver(|m| kind(m) == "append_request");
    let late = cluster.network.take(|m| kind(m) == "append_accepted");
    cluster.propose(1, "c");
    cluster.lose_in_flight();
    cluster.on(1, |raw| raw.report_unreachable(NodeId(2)));
    cluster.lose_in_flight();
    late.into_iter().for_each(|message| cluster.step(message));
    assert_eq!(cluster.progress(1, 2).matched, LogIndex(3), "b, and not c");
    assert_eq!(cluster.committed(1), 3);
    cluster.settle();
    assert_eq!(cluster.committed(1), 4, "and c is sent again");
}

/// The acknowledgement is even older: it was sent when the same node led an earlier term. The follower has
/// lost the entry since then.
#[test]
fn acknowledgement_from_earlier_term_is_ignored() {
    // n1 and n2 had the entry 3@1, which n2 has acknowledged. Then n3 became the leader, and replaced it on
    // n2.
    let mut cluster = Cluster::with_logs(&[&[1, 1, 1], &[1, 1, 2], &[1, 1, 2], &[1, 1], &[1, 1]]);
    let late = envelope(2, 1, 1, Message::AppendAccepted { matched: LogIndex(3) });
    cluster.partition(&[&[1, 4, 5], &[2, 3]]);
    cluster.restart_with(1, 2, None, 0);
    cluster.elect(1);
    cluster.step(late);
    assert_eq!(cluster.progress(1, 2).matched, LogIndex::ZERO);
}

/// A leader became a follower and let the new leader overwrite entries that were already committed.
/// <https://github.com/microsoft/CCF/issues/5674>
#[test]
fn committed_entries_are_kept_after_stepping_down() {
    let mut cluster = cluster_with(&["a"]);
    cluster.step(append(2, 1, 2, EntryId::ZERO, run_after(0, &[2, 2, 2]), 0));
    assert_eq!((cluster.terms(1), cluster.committed(1)), (vec![1, 1], 2));
    cluster.step(append(2, 1, 2, EntryId::new(1, 1), run_after(1, &[2]), 0));
    assert_eq!((cluster.terms(1), cluster.committed(1)), (vec![1, 1], 2));
}

/// A fuzzer generated append messages that made a follower read past the end of its log or of the
/// message.
/// <https://github.com/etcd-io/etcd/issues/13603>
#[test]
fn arbitrary_append_causes_no_panic() {
    let mut cluster = Cluster::of(3);
    let runs: [&[u64]; 7] = [&[], &[1], &[2], &[3], &[1, 1], &[1, 2, 3, 3], &[9]];
    for previous in (0..=5).chain([u64::MAX]) {
        for term in [0, 1, 2, 3, 9, u64::MAX] {
            for commit in (0..=8).chain([u64::MAX]) {
                // This includes entries that do not directly follow `previous`.
                for (before, terms) in (0..=5).flat_map(|before| runs.map(|terms| (before, terms))) {
                    *cluster.node(1) = follower();
                    let entries = run_after(before, terms);
                    cluster.step(append(2, 1, 3, EntryId::new(term, previous), entries, commit));
                    assert_eq!(cluster.terms(1)[0], 1, "what is committed stays");
                    cluster.take_sent();
                }
            }
        }
    }
    let is_rejection = |error: &StepError| {
        matches!(error, StepError::MalformedAppend { .. } | StepError::CommittedLogDiverged { .. })
    };
    assert!(!cluster.rejected.is_empty() && cluster.rejected.iter().all(is_rejection));
}

/// Creates a follower with entries of the terms 1, 1 and 2. Only the first one is committed.
fn follower() -> Node {
    let disk = MemStorage::with_voters((1..=3).map(NodeId));
    disk.append(&run_after(0, &[1, 1, 2])).unwrap();
    disk.set_hard_state(HardState { term: Term(2), vote: None, commit: LogIndex(1), ..HardState::default() });
    Node::new(Config::new(NodeId(1)), disk, IoMode::AtOnce)
}

/// A follower crashed when it received an append that began before the first entry in its compacted log.
/// <https://github.com/etcd-io/raft/issues/36>
#[test]
fn append_below_compacted_index_is_harmless() {
    let mut cluster = cluster_with(&["a", "b"]);
    cluster.compact(2);
    cluster.step(append(1, 2, 1, EntryId::ZERO, run_after(0, &[1]), 0));
    assert_eq!(cluster.take_sent(), ["n2@1 → n1 AppendAccepted matched=3"]);
    cluster.step(append(3, 2, 4, EntryId::new(2, 1), run_after(1, &[3]), 0));
    assert_eq!(cluster.terms(2), [] as [u64; 0]);
}

/// Acknowledgements arrived out of order and moved `nextIndex` back, to `matchIndex` or below it.
/// <https://github.com/etcd-io/raft/issues/149>
/// <https://github.com/tikv/raft-rs/issues/555>
/// <https://github.com/tikv/raft-rs/issues/557>
#[test]
fn reordered_acknowledgements_do_not_regress_progress() {
    let mut cluster = cluster_with(&[]);
    for text in ["a", "b", "c"] {
        cluster.propose(1, text);
    }
    cluster.deliver(|m| kind(m) == "append_request");
    let mut answers = cluster.network.take(|m| kind(m) == "append_accepted");
    assert_eq!(answers.len(), 6);
    answers.reverse();
    answers.into_iter().for_each(|message| cluster.step(message));
    let progress = cluster.progress(1, 2);
    assert_eq!((progress.matched, progress.next), (LogIndex(4), LogIndex(5)));
}

/// A follower missed the message with the latest commit index. The leader sent the index again only with
/// new entries, so without new proposals the follower never learned it.
/// <https://github.com/etcd-io/raft/issues/137>
/// <https://github.com/etcd-io/raft/issues/171>
#[test]
fn lost_commit_index_is_retransmitted() {
    let mut cluster = cluster_with(&[]);
    cluster.lose("commit_notice");
    cluster.lose("heartbeat");
    cluster.propose(1, "a");
    cluster.settle();
    assert_eq!((cluster.committed(1), cluster.committed(2)), (2, 1));
    cluster.heal();
    cluster.pass(1);
    assert_eq!(cluster.committed(2), 2);
}

/// The leader repeated an append without any delay to a follower that rejected it each time. In another
/// case, the append ended before the first conflicting entry. The follower accepted it each time, and the
/// leader never got any further.
/// <https://github.com/apache/ratis/issues/1132>
#[test]
fn follower_that_lost_its_log_causes_no_endless_retries() {
    let mut cluster = cluster_with(&["a", "b"]);
    cluster.crash(3);
    // A node with an old id gets an empty disk. This is not allowed, but must not cause an endless exchange
    // of messages.
    let disk = MemStorage::with_voters((1..=3).map(NodeId));
    *cluster.node(3) = Node::new(Config::new(NodeId(3)), disk, IoMode::AtOnce).with_seed(9);
    cluster.propose(1, "c");
    // The test would fail here if the messages never stopped.
    cluster.pass(5);
    assert_eq!(cluster.applied(3), ["a", "b", "c"]);
}

/// The append ends before the first conflicting entry.
#[test]
fn conflict_beyond_first_append_is_repaired() {
    let logs: [&[u64]; 3] = [&[1, 1, 1, 1, 3], &[1, 1, 1, 1, 3], &[1, 1, 1, 2]];
    let mut cluster = Cluster::with_logs_and_config(&logs, |config| config.max_message_bytes = 1);
    cluster.elect(1);
    assert_eq!(cluster.terms(3), [1, 1, 1, 1, 3, 4]);
}
