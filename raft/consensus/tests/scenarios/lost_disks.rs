//! Nodes that lost acknowledged entries from their disks.

use harness::{Cluster, envelope, kind, log_of};
use quorate_consensus::{
    Bytes, CampaignError, Entries, EntryId, Envelope, LogIndex, Message, NodeId, RawNode, StepError, Term,
};

use crate::snapshots::snapshot;

const ELECTION: u32 = 10;

/// Creates a cluster in which n1 and n2 have committed an entry that n3 does not have. Then n2 loses the
/// entry. The leader has told n2 about its loss, but has not sent the entry again.
fn cluster_with_a_loss(lose: impl FnOnce(&mut Cluster)) -> Cluster {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.isolate(3);
    cluster.propose(1, "acknowledged");
    cluster.settle();
    assert_eq!(cluster.committed(1), 2);
    lose(&mut cluster);
    cluster.lose("append_request");
    cluster.pass(2);
    assert!(matches!(cluster.rejected[0], StepError::CommitBeyondLog { .. }), "its leader knew better");
    cluster
}

/// A node lost its disk and rejoined under its old id with an empty log. It voted for a candidate that
/// lacked a committed entry. Before, this node's copy had been part of the majority that committed the entry.
/// <https://github.com/rethinkdb/rethinkdb/issues/5289>
/// <https://github.com/nexi-lab/nexus/issues/3939>
/// <https://github.com/databendlabs/openraft/issues/2002>
#[test]
fn wiped_node_neither_votes_nor_campaigns() {
    let mut cluster = cluster_with_a_loss(|cluster| cluster.wipe(2));
    cluster.crash(1);
    cluster.heal();
    cluster.pass(20 * ELECTION);
    assert_eq!(cluster.leader(), None, "neither n3, without the entry, nor n2 itself");
    assert!(matches!(cluster.on(2, RawNode::campaign), Err(CampaignError::LostEntries)));
    cluster.restart(1);
    cluster.pass(20 * ELECTION);
    assert_eq!(cluster.leader(), Some(1), "with the vote of n3");
    assert_eq!((cluster.applied(2), cluster.applied(3)), (cluster.applied(1), cluster.applied(1)));
}

/// A node that has learned that its disk lost entries must not vote after a restart either. It could elect a candidate
/// that lacks a committed entry.
#[test]
fn restored_node_remembers_its_loss_across_restarts() {
    let mut cluster = cluster_with_a_loss(|cluster| cluster.restore_older_disk(2, 1));
    cluster.crash(1);
    cluster.heal();
    for _ in 0..3 {
        cluster.crash(2);
        cluster.restart(2);
        cluster.pass(10 * ELECTION);
        assert_eq!(cluster.leader(), None, "only n1 holds the entry");
    }
    cluster.restart(1);
    cluster.pass(20 * ELECTION);
    assert_eq!((cluster.leader(), cluster.applied(3)), (Some(1), vec!["acknowledged".to_owned()]));
}

/// The leader sends the lost entries again. After that, the node votes as before, even if n1 fails next.
#[test]
fn leader_repairs_a_node_that_lost_entries() {
    let restore: fn(&mut Cluster) = |cluster| cluster.restore_older_disk(2, 1);
    for lose in [|cluster: &mut Cluster| cluster.wipe(2), restore] {
        let mut cluster = cluster_with_a_loss(lose);
        cluster.heal();
        cluster.isolate(3);
        cluster.pass(2 * ELECTION);
        assert!(cluster.leads(1) && cluster.term(1) == 1, "no election was needed for it");
        assert_eq!(cluster.applied(2), ["acknowledged"]);
        cluster.crash(1);
        cluster.heal();
        cluster.pass(6 * ELECTION);
        assert_eq!(cluster.leader(), Some(2), "n3 lacks the entry");
        assert_eq!(cluster.applied(3), ["acknowledged"]);
    }
}

/// The node votes again when it has received an entry of a leader that was elected without its vote.
#[test]
fn wiped_node_votes_after_repair_by_later_leader() {
    let mut cluster = cluster_with_a_loss(|cluster| {
        cluster.lose("propose");
        cluster.wipe(2);
    });
    cluster.heal();
    cluster.lose("propose");
    cluster.pass(3);
    assert!(cluster.status(2).hard_state.has_lost_entries, "the leader was not asked for a marker");
    cluster.on(1, |node| node.transfer_leader(NodeId(3))).unwrap();
    cluster.settle();
    assert!(cluster.leads(3));
    cluster.pass(3);
    assert!(!cluster.status(2).hard_state.has_lost_entries);
    assert_eq!(cluster.terms(2).len(), cluster.terms(3).len(), "n3 led, and gave it all that it had lost");
    cluster.crash(1);
    cluster.crash(3);
    cluster.restart(3);
    cluster.pass(6 * ELECTION);
    assert!(cluster.leader().is_some(), "n2 and n3 are a quorum again");
    assert_eq!(cluster.applied(2), ["acknowledged"]);
}

/// An older copy of a disk may have enough entries, but different ones. A heartbeat contains only the commit index, so
/// the node must not conclude that its own entries are committed.
#[test]
fn restored_node_does_not_commit_its_conflicting_entries() {
    let mut cluster = Cluster::with_logs(&[&[1, 1, 2], &[1, 1, 2], &[1, 1, 1]]);
    cluster.elect(1);
    cluster.pass(2);
    assert_eq!(cluster.terms(3), [1, 1, 2, 3]);
    // n3 restarts with the log that it had before n1 became the leader.
    cluster.wipe(3);
    cluster.node(3).disk().append(&log_of(&[1, 1, 1, 1])).unwrap();
    cluster.restart_with(3, 3, None, 0);
    cluster.tick(1, 1);
    for _ in 0..10 {
        cluster.deliver(|_| true);
        if cluster.status(3).hard_state.has_lost_entries {
            break;
        }
    }
    assert!(cluster.status(3).hard_state.has_lost_entries, "it does not vote until it has everything again");
    cluster.pass(5);
    assert!(!cluster.status(3).hard_state.has_lost_entries);
    assert_eq!(cluster.terms(3)[..4], [1, 1, 2, 3]);
    cluster.assert_agreement();
}

/// If a node votes before a leader has told it about its loss, it can elect a leader without a committed
/// entry. Nothing can prevent that. But when the node with the committed entry comes back, both sides must
/// report the problem, and the cluster must continue.
#[test]
fn conflict_after_an_unnoticed_loss_is_reported_by_both_sides() {
    let mut cluster = Cluster::with_logs(&[&[1, 1, 1], &[1, 1], &[1, 1]]);
    cluster.crash(1);
    cluster.elect(2);
    cluster.propose(2, "a");
    cluster.settle();
    cluster.restart_with(1, 1, None, 3);
    for _ in 0..ELECTION {
        cluster.propose(2, "b");
        cluster.pass(1);
    }
    let says = |wanted: fn(&StepError) -> bool| cluster.rejected.iter().any(wanted);
    assert!(says(|error| matches!(error, StepError::CommittedLogDiverged { leader: NodeId(2), .. })));
    assert!(says(|error| matches!(error, StepError::FollowerLogDiverged { from: NodeId(1), .. })));
    assert!(cluster.leads(2) && cluster.applied(3).ends_with(&["b".to_owned()]));
    assert_eq!(cluster.committed(1), 3, "it keeps what it has");
}

/// Returns a cluster in which n1 has committed five entries, and has met a leader whose log has only three.
fn with_a_leader_that_lacks_committed_entries() -> Cluster {
    let mut cluster = Cluster::with_logs(&[&[1, 1, 1, 1, 1], &[1, 1], &[1, 1]]);
    cluster.crash(1);
    cluster.elect(2);
    cluster.restart_with(1, 1, None, 5);
    cluster.pass(2);
    cluster
}

#[test]
fn committed_entries_that_the_leader_lacks_are_reported_by_both_sides() {
    let cluster = with_a_leader_that_lacks_committed_entries();
    let said: Vec<_> = cluster.rejected.iter().map(ToString::to_string).collect();
    for who in ["this node", "node n1"] {
        let words = format!("{who} has committed entries which the leader lacks");
        assert!(said.iter().any(|text| text.starts_with(&words)), "{said:?}");
    }
}

#[test]
fn snapshot_does_not_overwrite_diverged_committed_entries() {
    let mut cluster = with_a_leader_that_lacks_committed_entries();
    for term in [2, 3] {
        cluster.step(snapshot(2, 1, term, EntryId::new(2, 9)));
        assert_eq!((cluster.terms(1), cluster.committed(1)), (vec![1; 5], 5));
    }
}

#[test]
fn diverged_node_follows_later_leader_with_its_entries() {
    let mut cluster = with_a_leader_that_lacks_committed_entries();
    cluster.crash(2);
    cluster.crash(3);
    let (previous, entries, commit) = (EntryId::new(1, 5), Entries::EMPTY, LogIndex(5));
    let message = Message::AppendRequest { previous, entries, commit };
    cluster.step(Envelope { from: NodeId(3), to: NodeId(1), term: Term(3), message });
    cluster.step(snapshot(3, 1, 3, EntryId::new(3, 9)));
    assert_eq!(cluster.committed(1), 9);
}

/// A wiped node rejects vote requests, even from the target of a leadership transfer.
#[test]
fn wiped_node_rejects_transfer_vote_request() {
    let mut cluster = cluster_with_a_loss(|cluster| cluster.wipe(2));
    cluster.heal();
    cluster.take_sent();
    let asked =
        Message::VoteRequest { last: EntryId::new(1, 1), priority: 0, committed: None, transfer: true };
    cluster.step(envelope(3, 2, 2, asked));
    assert_eq!(cluster.take_sent(), ["n2@2 → n3 VoteResponse granted=false"]);
}

/// A follower must not accept entries from two nodes in the same term, because their entries can have the same IDs and
/// different contents.
#[test]
fn second_leader_of_a_term_is_rejected() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    let heartbeat =
        Message::Heartbeat { commit: LogIndex(0), leader_commit: LogIndex::ZERO, echo: Bytes::new() };
    cluster.step(envelope(3, 2, 1, heartbeat));
    assert!(matches!(cluster.rejected[..], [StepError::SecondLeader { .. }]));
    assert_eq!(cluster.status(2).leader, Some(NodeId(1)));
}

/// Delivers all messages and the answers to them. Returns copies of those that `from` has sent.
fn record(cluster: &mut Cluster, from: u64) -> Vec<Envelope> {
    let mut sent = Vec::new();
    while let Some(message) = cluster.network.in_flight.pop_front() {
        sent.extend((message.from.0 == from).then(|| message.clone()));
        cluster.step(message);
    }
    sent
}

/// Delivers each message again. The leader n1 must keep what n2 has acknowledged, and send it no entries.
fn expect_no_effect(cluster: &mut Cluster, late: &[Envelope]) {
    assert!(late.iter().any(|message| kind(message) == "append_rejected"));
    let matched = cluster.progress(1, 2).matched;
    for message in late {
        cluster.step(message.clone());
        assert_eq!(cluster.progress(1, 2).matched, matched, "after {message}");
        for sent in record(cluster, 1) {
            let has_entries =
                matches!(&sent.message, Message::AppendRequest { entries, .. } if !entries.is_empty());
            assert!(!has_entries && kind(&sent) != "snapshot_request", "{sent} follows {message}");
        }
        assert!(!cluster.status(2).hard_state.has_lost_entries, "after {message}");
    }
}

/// A rejection that arrives after the follower has acknowledged the entry causes neither a warning about a lost disk
/// nor a retransmission.
#[test]
fn stale_rejection_is_not_mistaken_for_disk_loss() {
    for (is_compacted, is_probing) in [(false, false), (false, true), (true, false), (true, true)] {
        let mut cluster = Cluster::of(3);
        cluster.elect(1);
        cluster.propose(1, "lost on the way");
        cluster.network.take(|message| message.to == NodeId(2));
        cluster.settle();
        cluster.tick(1, 1);
        let late = record(&mut cluster, 2);
        assert_eq!(cluster.progress(1, 2).matched, LogIndex(2));
        if is_compacted {
            cluster.compact(1);
        }
        if is_probing {
            cluster.on(1, |node| node.report_unreachable(NodeId(2)));
        }
        let rejections: Vec<_> = late.into_iter().filter(|m| kind(m) == "append_rejected").collect();
        expect_no_effect(&mut cluster, &rejections);
    }
}

/// Stale messages that report a loss have no effect after the repair. A second loss is detected like the
/// first.
#[test]
fn each_loss_is_repaired_once() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    let mut late = Vec::new();
    for _ in 0..2 {
        cluster.wipe(2);
        cluster.tick(1, 1);
        late.extend(record(&mut cluster, 2));
        assert_eq!(cluster.terms(2), cluster.terms(1));
        expect_no_effect(&mut cluster, &late);
    }
}

/// No heartbeat shows the loss of an entry that is not committed yet. But the leader counts the
/// acknowledgement, so the node must not vote until it has the entry again.
#[test]
fn loss_of_an_uncommitted_entry_is_noticed_by_both_sides() {
    let mut cluster = Cluster::of(5);
    cluster.elect(1);
    cluster.partition(&[&[1, 2], &[3, 4, 5]]);
    cluster.propose(1, "a");
    cluster.settle();
    cluster.restore_older_disk(2, 1);
    cluster.lose("propose");
    cluster.propose(1, "b");
    cluster.settle();
    assert_eq!(cluster.terms(2), cluster.terms(1));
    assert!(cluster.status(2).hard_state.has_lost_entries);
    cluster.heal();
    cluster.pass(2 * ELECTION);
    assert!(!cluster.status(2).hard_state.has_lost_entries);
    assert_eq!(cluster.applied(2), ["a", "b"]);
}

#[test]
fn node_with_an_uncommitted_entry_does_not_report_it_lost() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.propose(1, "acknowledged");
    cluster.deliver(|message| message.to == NodeId(2));
    cluster.lose_in_flight();
    assert_eq!((cluster.last_on_disk(2), cluster.committed(2)), (EntryId::new(1, 2), 1));
    cluster.step(envelope(1, 2, 1, Message::VerifyMatch { matched: EntryId::new(1, 2), losses: 0 }));
    assert_eq!(cluster.take_sent(), [""; 0]);
    assert!(!cluster.status(2).hard_state.has_lost_entries, "it could not vote any more");
}
