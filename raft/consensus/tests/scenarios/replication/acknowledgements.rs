//! Limits on what a follower acknowledges, commits and applies when its log diverges from the leader's.

use harness::{Cluster, envelope, run_after};
use quorate_consensus::{Bytes, Entries, EntryId, Envelope, LogIndex, Message};

fn append(from: u64, to: u64, term: u64, previous: EntryId, entries: Entries, commit: u64) -> Envelope {
    envelope(from, to, term, Message::AppendRequest { previous, entries, commit: LogIndex(commit) })
}

/// A follower acknowledged its complete log, including entries that the leader had not yet compared with
/// its own.
/// <https://github.com/microsoft/CCF/issues/6001>
#[test]
fn follower_acknowledges_only_up_to_the_end_of_the_append() {
    // Only n3 has its entry. Then n2 leads term 2, elected by n1.
    let mut cluster = Cluster::with_logs(&[&[], &[], &[1]]);
    (1..=2).for_each(|id| cluster.restart_with(id, 1, None, 0));
    cluster.isolate(3);
    cluster.elect(2);
    cluster.heal();
    cluster.step(append(2, 3, 2, EntryId::ZERO, Entries::EMPTY, 0));
    assert_eq!(cluster.take_sent(), ["n3@2 → n2 AppendAccepted matched=0"]);
    cluster.pass(3);
    assert_eq!(cluster.terms(3), [2], "what it held was never the leader's");
}

/// The leader's commit index was higher than the last entry in its append. The follower committed up to
/// the end of its own log, and applied entries from a deposed leader.
/// <https://github.com/rabbitmq/ra/issues/508>
/// <https://github.com/apache/kafka/issues/13230>
#[test]
fn follower_commits_only_up_to_the_end_of_the_append() {
    let mut cluster = Cluster::with_logs(&[&[1; 8], &[1; 4], &[1; 4]]);
    cluster.step(append(2, 1, 2, EntryId::new(1, 4), Entries::EMPTY, 8));
    assert_eq!((cluster.committed(1), cluster.applied(1).len()), (4, 4));
}

/// The leader sent entries that the follower already had. It did not count the follower's response as
/// progress, and sent the same entries again. It never sent the next entry, at which the logs differed.
/// <https://github.com/yugabyte/yugabyte-db/issues/32876>
#[test]
fn append_of_known_entries_is_followed_by_the_next() {
    let logs: [&[u64]; 3] = [&[1; 6], &[1; 6], &[1, 1, 1, 1, 1, 1, 2]];
    // One entry for each message.
    let mut cluster = Cluster::with_logs_and_config(&logs, |config| config.max_message_bytes = 1);
    // n3 was the leader of term 2, and only n3 has the first entry of that term.
    (1..=2).for_each(|id| cluster.restart_with(id, 2, None, 0));
    cluster.isolate(3);
    cluster.elect(1);
    cluster.heal();
    cluster.step(append(1, 3, 3, EntryId::new(1, 5), run_after(5, &[1]), 0));
    // No tick passes: each answer brings the next append.
    cluster.settle();
    assert_eq!(cluster.terms(3), [1, 1, 1, 1, 1, 1, 3]);
}

/// A new leader's append truncated a follower's log, but the follower did not reduce its record of what
/// was durable. It acknowledged the new entries before they were written.
/// <https://github.com/rabbitmq/ra/commit/39490978>
/// <https://github.com/ClickHouse/ClickHouse/issues/102629>
#[test]
fn truncation_lowers_the_durable_index() {
    let mut cluster = Cluster::with_logs(&[&[1; 10], &[1; 5], &[1; 5]]);
    cluster.hold_writes(1);
    let replace = append(2, 1, 2, EntryId::new(1, 5), run_after(5, &[2; 5]), 5);
    cluster.step(replace.clone());
    cluster.step(envelope(
        2,
        1,
        2,
        Message::Heartbeat { commit: LogIndex(5), leader_commit: LogIndex::ZERO, echo: Bytes::new() },
    ));
    cluster.step(append(2, 1, 2, EntryId::new(1, 5), Entries::EMPTY, 5));
    cluster.step(append(2, 1, 2, EntryId::new(2, 10), Entries::EMPTY, 5));
    cluster.step(replace);
    assert_eq!(cluster.status(1).durable, LogIndex(5));
    assert_eq!(cluster.take_sent(), ["n1@2 → n2 HeartbeatResponse"], "the disk hangs");
    // The acknowledgement had to wait, because after a crash the entry is not on the disk.
    cluster.crash(1);
    cluster.restart(1);
    assert_eq!(cluster.terms(1), [1; 10]);
}

/// A node applied its complete log when it started. This included uncommitted entries, which another
/// leader replaced later.
/// <https://github.com/aeron-io/aeron/issues/1898>
/// <https://github.com/goraft/raft/issues/69>
#[test]
fn restart_applies_only_what_is_committed() {
    let mut cluster = Cluster::with_logs(&[&[1; 10], &[1; 5], &[1; 5]]);
    cluster.restart_with(1, 1, None, 5);
    cluster.isolate(1);
    cluster.pass(30);
    assert_eq!(cluster.applied(1), ["1@1", "2@1", "3@1", "4@1", "5@1"]);
    let leader = cluster.leader().unwrap();
    cluster.propose(leader, "in their place");
    cluster.heal();
    cluster.pass(30);
    assert_eq!(cluster.applied(1).last().unwrap(), "in their place");
    assert_eq!(cluster.applied(1).len(), 6);
    cluster.assert_agreement();
}

/// A faulty leader sends two different logs in one term, and the second one is shorter. A later answer to a
/// read names an entry that only the first one had.
#[test]
fn log_that_a_faulty_leader_shortens_is_not_committed_beyond_its_end() {
    let mut cluster = Cluster::of(3);
    cluster.step(append(2, 1, 3, EntryId::ZERO, run_after(0, &[1, 1, 1, 1]), 0));
    cluster.step(append(2, 1, 3, EntryId::new(1, 1), run_after(1, &[3]), 0));
    assert_eq!(cluster.terms(1), [1, 3]);
    let (token, index) = (vec![0; 8].into(), LogIndex(4));
    cluster.step(envelope(2, 1, 3, Message::ReadIndexResponse { token, index }));
    assert_eq!(cluster.committed(1), 2);
}
