//! §5.3, Log replication.

use harness::{Cluster, envelope, kind, run_after};
use quorate_consensus::{Entries, EntryId, LogIndex, Message, NodeId};

use crate::messages::{append, heartbeat};

/// A command is appended, sent to all servers, and applied when it is safely replicated. This takes a single
/// round of messages to a majority.
#[test]
fn command_is_applied_when_a_majority_has_it() {
    let mut cluster = Cluster::of(5);
    cluster.elect(1);
    cluster.propose(1, "a");
    for (node, expected) in [(2, 1), (3, 2)] {
        cluster.deliver(|m| m.to == NodeId(node));
        cluster.deliver(|m| m.to == NodeId(1));
        assert_eq!(cluster.committed(1), expected, "after n{node}");
    }
    assert_eq!((cluster.applied(1), cluster.applied(2).len()), (vec!["a".to_owned()], 0));
    cluster.settle();
    cluster.assert_agreement();
}

/// The leader retries appends indefinitely, until all followers have all entries.
#[test]
fn appends_are_retried_until_they_arrive() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.isolate(3);
    for text in ["a", "b", "c"] {
        cluster.propose(1, text);
    }
    cluster.pass(50);
    cluster.heal();
    cluster.pass(5);
    assert_eq!(cluster.applied(3), ["a", "b", "c"]);
}

/// The leader keeps replicating an entry to the remaining followers after responding to the client.
#[test]
fn slow_follower_does_not_delay_commits_and_catches_up() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.hold_writes(3);
    cluster.propose(1, "a");
    cluster.settle();
    assert_eq!((cluster.applied(1), cluster.applied(3).len()), (vec!["a".to_owned()], 0));
    cluster.finish_writes(3);
    cluster.settle();
    cluster.finish_writes(3);
    assert_eq!(cluster.applied(3), ["a"]);
}

/// Each entry contains a command, and the term in which the leader received it.
#[test]
fn entry_has_the_term_of_its_leader() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.propose(1, "a");
    cluster.settle();
    cluster.expire_leader_timeout(&[1, 2, 3]);
    cluster.elect(2);
    cluster.propose(2, "b");
    cluster.settle();
    assert_eq!(cluster.terms(3), [1, 1, 2, 2]);
}

/// When an entry is committed, so are all entries before it, including those of earlier leaders.
#[test]
fn entries_before_a_committed_one_are_committed() {
    let mut cluster = Cluster::with_logs(&[&[1, 2], &[1, 2], &[1]]);
    cluster.elect(1);
    assert_eq!(cluster.committed(1), 3, "1, 2, and the blank entry of term 3");
    cluster.assert_agreement();
}

/// The leader includes its commit index in later appends, and the followers then apply the entries.
#[test]
fn followers_learn_the_commit_index_from_appends() {
    let mut cluster = Cluster::of(3);
    cluster.step(append(1, 1, EntryId::ZERO, run_after(0, &[1]), 0));
    assert_eq!(cluster.applied(1).len(), 0);
    cluster.step(append(1, 1, EntryId::new(1, 1), Entries::EMPTY, 1));
    assert_eq!(cluster.applied(1), ["1@1"]);
}

/// Heartbeats also carry the commit index, capped at the follower's match index.
#[test]
fn heartbeat_commit_index_is_limited_to_the_match_index() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.lose("append_request");
    cluster.propose(1, "a");
    cluster.step(envelope(2, 1, 1, Message::AppendAccepted { matched: LogIndex(2) }));
    cluster.lose_in_flight();
    cluster.tick(1, 1);
    let expected = ["n1@1 → n2 Heartbeat commit=2", "n1@1 → n3 Heartbeat commit=1"];
    let said = cluster.take_sent();
    assert!(expected.iter().all(|line| said.iter().any(|other| other == line)), "{said:?}");
}

/// If a heartbeat contains a commit index beyond the end of the log, nothing beyond the end is committed.
#[test]
fn commit_index_never_exceeds_last_index() {
    let mut cluster = Cluster::with_logs(&[&[1], &[], &[]]);
    cluster.step(envelope(2, 1, 1, heartbeat(2)));
    assert_eq!((cluster.committed(1), cluster.rejected.len()), (0, 1));
}

/// In normal operation the logs stay consistent, and the check never fails.
#[test]
fn no_append_is_rejected_in_normal_operation() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    for _ in 0..20 {
        cluster.propose(1, "a");
        while !cluster.network.in_flight.is_empty() {
            assert!(cluster.network.in_flight.iter().all(|m| kind(m) != "append_rejected"));
            cluster.deliver(|_| true);
        }
    }
    cluster.assert_agreement();
}

/// The leader overwrites conflicting entries. It finds the last entry that both logs have in common. The
/// follower deletes everything after it, and gets the leader's entries.
#[test]
fn follower_log_is_overwritten_after_the_last_common_entry() {
    let mut cluster = Cluster::with_logs(&[&[1, 1, 2, 4], &[1, 1, 2, 3], &[1]]);
    cluster.elect(1);
    cluster.pass(3);
    assert_eq!((cluster.terms(2), cluster.terms(3)), (vec![1, 1, 2, 4, 5], vec![1, 1, 2, 4, 5]));
    cluster.assert_agreement();
}

/// The rejection contains the follower's last entry of an older term, so the leader can skip a whole term at
/// once.
#[test]
fn one_rejection_skips_all_entries_of_a_term() {
    let own: Vec<_> = [1].into_iter().chain([2; 30]).collect();
    let leaders: Vec<_> = [1].into_iter().chain([3; 30]).collect();
    let mut cluster = Cluster::with_logs(&[&leaders, &own, &leaders]);
    cluster.isolate(2);
    cluster.elect(1);
    cluster.heal();
    cluster.tick(1, 2);
    let mut rejections = 0;
    for _ in 0..50 {
        rejections += cluster.network.in_flight.iter().filter(|m| kind(m) == "append_rejected").count();
        cluster.deliver(|_| true);
        if cluster.network.in_flight.is_empty() {
            cluster.tick(1, 1);
        }
    }
    assert_eq!(cluster.terms(2), cluster.terms(1));
    assert!((1..=2).contains(&rejections), "{rejections} refusals for 30 entries");
}

/// A new leader takes no special action to restore consistency. The logs become equal through appends and
/// their rejections. Entries keep their terms when a later leader replicates them (§5.4.2).
#[test]
fn logs_converge_by_appends_alone() {
    let mut cluster = Cluster::with_logs(&[&[1, 2, 3], &[1, 1], &[1, 2, 2]]);
    cluster.lose("heartbeat");
    cluster.elect(1);
    cluster.settle();
    assert!((1..=3).all(|id| cluster.terms(id) == [1, 2, 3, 4]));
}

/// An append that begins below the follower's commit index is accepted up to there without a check. Its
/// entries after the commit index are added.
#[test]
fn append_from_below_the_commit_adds_the_entries_after_it() {
    let mut cluster = Cluster::with_logs(&[&[1, 1], &[], &[]]);
    cluster.step(append(1, 1, EntryId::new(1, 2), Entries::EMPTY, 2));
    cluster.take_sent();
    cluster.step(append(1, 1, EntryId::ZERO, run_after(0, &[1]), 2));
    assert_eq!(cluster.take_sent(), ["n1@1 → n2 AppendAccepted matched=2"]);
    cluster.step(append(1, 1, EntryId::new(1, 1), run_after(1, &[1, 1]), 2));
    assert_eq!(cluster.take_sent(), ["n1@1 → n2 AppendAccepted matched=3"]);
    assert_eq!(cluster.terms(1), [1, 1, 1]);
}
