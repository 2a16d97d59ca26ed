//! Safety while asynchronous writes and applies are in flight.

use harness::{Cluster, envelope, kind, run_after};
use quorate_consensus::{Bytes, Entries, EntryId, LogIndex, Message, NodeId, Proposed, RawNode, StateRole};

fn append(from: u64, term: u64, previous: EntryId, entries: Entries) -> quorate_consensus::Envelope {
    envelope(from, 1, term, Message::AppendRequest { previous, entries, commit: LogIndex::ZERO })
}

/// In a cluster with a single node, the leader committed and applied an entry, and answered the client,
/// before the entry was durable on its disk.
/// <https://github.com/etcd-io/etcd/issues/14370>
/// <https://github.com/etcd-io/etcd/issues/10508>
/// <https://github.com/etcd-io/etcd/issues/14413>
#[test]
fn sole_voter_commits_only_durable_entries() {
    let mut cluster = Cluster::of(1);
    cluster.elect(1);
    cluster.hold_writes(1);
    cluster.propose(1, "a");
    cluster.propose(1, "b");
    cluster.finish_applies(1);
    assert_eq!((cluster.committed(1), cluster.applied(1).len()), (1, 0));
    cluster.finish_write(1);
    cluster.finish_applies(1);
    assert_eq!(
        (cluster.committed(1), cluster.applied(1)),
        (2, vec!["a".to_owned()]),
        "b is still being written"
    );
    cluster.finish_writes(1);
    assert_eq!((cluster.committed(1), cluster.applied(1).len()), (3, 2));
}

/// A client's entry was written, and then a new leader replaced it. The node compared the term only
/// afterwards, did not notice the replacement, and reported success to the client.
/// <https://github.com/redpanda-data/redpanda/issues/3003>
#[test]
fn completed_write_of_replaced_entry_is_not_durable() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.hold_writes(1);
    assert_eq!(cluster.propose(1, "a"), Proposed::Appended(EntryId::new(1, 2)));
    cluster.lose_in_flight();
    cluster.step(append(2, 2, EntryId::new(1, 1), run_after(1, &[2])));
    cluster.finish_write(1);
    assert_eq!(cluster.terms(1), [1, 1], "2@1 is on disk");
    assert_eq!(cluster.status(1).durable, LogIndex(1), "and no longer in the log");
    let heartbeat =
        Message::Heartbeat { commit: LogIndex(2), leader_commit: LogIndex::ZERO, echo: Bytes::new() };
    cluster.step(envelope(2, 1, 2, heartbeat));
    cluster.finish_writes(1);
    assert_eq!(
        cluster.node(1).machine.last(),
        EntryId::new(2, 2),
        "who waits for 2@1 is told that 2@2 took its place"
    );
}

/// Entries that were being written to disk shared a buffer with the log in memory. When new entries were
/// appended, the data changed during the write.
/// <https://github.com/etcd-io/raft/issues/33>
#[test]
fn entries_in_a_ready_are_immutable() {
    let mut cluster = Cluster::of(1);
    cluster.elect(1);
    let mut held = Vec::new();
    cluster.node(1).raw().propose("a").unwrap();
    cluster.node(1).take_ready(|ready| held.extend(ready.entries.clone()));
    cluster.propose(1, "b");
    assert_eq!((held.len(), held[0].to_string(), &**held[0][0].data()), (1, "[2@1]".to_owned(), &b"a"[..]));

    let mut cluster = Cluster::of(3);
    held.clear();
    cluster.node(1).raw().step(append(2, 1, EntryId::ZERO, run_after(0, &[1, 1, 1]))).unwrap();
    cluster.node(1).take_ready(|ready| held.extend(ready.entries.clone()));
    cluster.step(append(3, 2, EntryId::new(1, 1), run_after(1, &[2, 2])));
    assert_eq!((cluster.terms(1), held), (vec![1, 2, 2], vec![run_after(0, &[1, 1, 1])]));
}

/// A new leader counted its own copy of its first entry towards the majority while that entry was still
/// being written.
/// <https://github.com/databendlabs/openraft/commit/a9f696a9>
#[test]
fn leader_counts_itself_only_after_persisting() {
    let mut cluster = Cluster::of(3);
    cluster.hold_writes(1);
    cluster.on(1, RawNode::campaign).unwrap();
    cluster.settle();
    cluster.finish_writes(1);
    cluster.deliver(|m| kind(m) == "vote_request");
    cluster.deliver(|m| kind(m) == "vote_response");
    assert!(cluster.leads(1), "its vote is durable, and the entry that opens its term is not");
    cluster.deliver(|m| m.to == NodeId(2));
    cluster.deliver(|m| m.to == NodeId(1));
    assert_eq!((cluster.terms(2), cluster.committed(1)), (vec![1], 0), "n2 alone has written it");
    cluster.deliver(|m| m.to == NodeId(3));
    cluster.deliver(|m| m.to == NodeId(1));
    assert_eq!(cluster.committed(1), 1, "n2 and n3 are a quorum without it");
    cluster.finish_applies(1);
    assert_eq!(cluster.status(1).applied, LogIndex(0), "but it applies only what it has written itself");
    cluster.finish_writes(1);
    assert_eq!(cluster.status(1).applied, LogIndex(1));
}

/// A follower received an empty append, or a duplicate, while it was still writing the entries before it.
/// It acknowledged these entries at once, before they were durable.
/// <https://github.com/yugabyte/yugabyte-db/issues/32875>
/// <https://github.com/databendlabs/openraft/commit/ee460f37>
/// <https://github.com/etcd-io/etcd/issues/12589>
#[test]
fn acknowledgement_waits_for_the_write() {
    let mut cluster = Cluster::of(3);
    cluster.hold_writes(1);
    let entries = run_after(0, &[1, 1]);
    cluster.step(append(2, 1, EntryId::ZERO, entries.clone()));
    cluster.step(append(2, 1, EntryId::ZERO, entries));
    cluster.step(append(2, 1, EntryId::new(1, 2), Entries::EMPTY));
    assert_eq!(cluster.take_sent(), [] as [&str; 0]);
    cluster.finish_write(1);
    assert_eq!(cluster.take_sent(), ["n1@1 → n2 AppendAccepted matched=2"]);
}

/// A new leader replaced entries, and then another one restored the original entries, while all three
/// writes were still in progress. When the first write finished, the node assumed that the last one had
/// finished too (an ABA problem).
/// <https://github.com/etcd-io/raft/issues/8>
#[test]
fn durable_index_is_safe_from_aba_overwrites() {
    let mut cluster = Cluster::of(3);
    cluster.hold_writes(1);
    cluster.step(append(2, 1, EntryId::ZERO, run_after(0, &[1, 1, 1])));
    cluster.step(append(3, 2, EntryId::new(1, 1), run_after(1, &[2])));
    cluster.step(append(2, 3, EntryId::new(1, 1), run_after(1, &[1, 1])));
    cluster.finish_write(1);
    assert_eq!(cluster.status(1).durable, LogIndex(1), "2@1 is on disk, but the disk will lose it once more");
    assert!(!cluster.take_sent().iter().any(|line| line.starts_with("n1@3")));
    cluster.finish_write(1);
    assert_eq!(cluster.status(1).durable, LogIndex(1));
    cluster.finish_write(1);
    assert_eq!(cluster.status(1).durable, LogIndex(3));
    assert_eq!(cluster.take_sent().last().unwrap(), "n1@3 → n2 AppendAccepted matched=3");
}

/// The first write finishes when its entries were already replaced in memory, but the new ones are not being
/// written yet.
#[test]
fn durable_index_excludes_entries_replaced_in_memory() {
    let mut cluster = Cluster::of(3);
    cluster.hold_writes(1);
    cluster.step(append(2, 1, EntryId::ZERO, run_after(0, &[1, 1, 1])));
    cluster.node(1).raw().step(append(3, 2, EntryId::new(1, 1), run_after(1, &[2, 2]))).unwrap();
    cluster.node(1).finish_write();
    assert_eq!(cluster.status(1).durable, LogIndex(1));
    cluster.process(1);
    cluster.finish_write(1);
    assert_eq!(cluster.status(1).durable, LogIndex(3));
}

/// Durable entries that are replaced do not count as durable any more, until the new ones are.
#[test]
fn replacing_entries_lowers_durable_index() {
    let mut cluster = Cluster::with_logs(&[&[1, 1, 1], &[], &[]]);
    cluster.hold_writes(1);
    cluster.step(append(3, 2, EntryId::new(1, 1), run_after(1, &[2, 2])));
    assert_eq!(cluster.status(1).durable, LogIndex(1));
    cluster.finish_write(1);
    assert_eq!(cluster.status(1).durable, LogIndex(3));
}

/// While a batch of committed entries was still being applied, the next batch was computed as if these
/// entries did not exist.
/// <https://github.com/etcd-io/raft/commit/2e0653d>
#[test]
fn committed_entries_are_paged_in_order_with_applies_in_flight() {
    let mut cluster = Cluster::with_config(1, |config| config.overrides.max_committed_bytes_per_ready = 52);
    cluster.elect(1);
    let commands: Vec<_> = (0..10).map(|number| number.to_string()).collect();
    cluster.hold_writes(1);
    for text in &commands {
        cluster.propose(1, text);
    }
    while cluster.committed(1) < 11 {
        cluster.finish_write(1);
    }
    assert_eq!(cluster.status(1).applied, LogIndex(1), "ten Readys with entries are under way");
    // The test's state machine panics if it receives entries out of order or twice.
    cluster.finish_writes(1);
    assert_eq!(cluster.applied(1), commands);
}

/// The storage reported finished writes out of order. An older report then overwrote the progress of a
/// newer one.
/// <https://github.com/databendlabs/openraft/issues/1960>
#[test]
fn out_of_order_persist_reports_do_not_lower_durable_index() {
    let mut cluster = Cluster::of(3);
    cluster.hold_writes(1);
    let mut numbers = Vec::new();
    for (term, before) in [(1, 0), (1, 1)] {
        let previous = EntryId::new(before.min(1), before);
        cluster.node(1).raw().step(append(2, term, previous, run_after(before, &[1]))).unwrap();
        cluster.node(1).take_ready(|ready| numbers.push(ready.number));
    }
    cluster.node(1).write_without_report(2);
    cluster.node(1).raw().on_persist_ready(numbers[1]);
    assert_eq!(cluster.status(1).durable, LogIndex(2));
    cluster.node(1).raw().on_persist_ready(numbers[0]);
    assert_eq!(cluster.status(1).durable, LogIndex(2));
}

/// The leader read entries for a follower in the background. Before the read finished, the leader had
/// stepped down or the follower had been removed. The node used the result anyway, and crashed.
/// <https://github.com/tikv/raft-rs/issues/465>
/// <https://github.com/tikv/raft-rs/issues/462>
#[test]
fn delayed_appends_from_deposed_leader_are_ignored() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.propose(1, "a");
    let read = cluster.network.take(|m| kind(m) == "append_request");
    cluster.tick(1, 20);
    cluster.tick(2, 10);
    cluster.tick(3, 10);
    cluster.lose_in_flight();
    cluster.elect(2);
    read.into_iter().for_each(|message| cluster.step(message));
    cluster.settle();
    assert!(cluster.leads(2) && cluster.rejected.is_empty(), "{:?}", cluster.rejected);
    assert!((1..=3).all(|id| cluster.terms(id) == [1, 2] && cluster.applied(id).is_empty()));
}

/// A leader was allowed to apply committed entries that were not yet durable on its own disk. It kept
/// doing so after it had become a follower. After a crash, its state machine was ahead of its log.
/// <https://github.com/tikv/raft-rs/issues/537>
/// <https://github.com/tikv/raft-rs/issues/543>
/// <https://github.com/tikv/raft-rs/issues/561>
/// <https://github.com/tikv/tikv/issues/16796>
#[test]
fn only_durable_entries_are_applied() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.hold_writes(1);
    cluster.hold_writes(3);
    cluster.propose(1, "a");
    cluster.settle();
    cluster.finish_write(3);
    cluster.settle();
    assert_eq!(cluster.committed(1), 2, "by the disks of n2 and n3");
    cluster.finish_applies(1);
    assert_eq!(cluster.status(1).applied, LogIndex(1), "not while it leads");
    cluster.step(envelope(
        2,
        1,
        2,
        Message::Heartbeat { commit: LogIndex(2), leader_commit: LogIndex::ZERO, echo: Bytes::new() },
    ));
    cluster.finish_applies(1);
    assert_eq!(
        (cluster.role(1), cluster.applied(1).len()),
        (StateRole::Follower, 0),
        "nor when it no longer does"
    );
    cluster.crash(1);
    assert!(cluster.node(1).machine.index() <= cluster.last_on_disk(1).index);
    // n3 has written the entry, but not the commit index.
    cluster.finish_writes(3);
    assert_eq!(cluster.applied(3), ["a"]);
}

/// A node started an election while it was still writing entries to disk, and could never win it.
/// <https://github.com/canonical/raft/commit/634cb11>
/// <https://github.com/canonical/raft/commit/4fbd3c0>
#[test]
fn candidate_with_writes_in_flight_can_win() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.hold_writes(2);
    cluster.propose(1, "a");
    cluster.deliver(|m| m.to == NodeId(2));
    cluster.crash(1);
    cluster.tick(3, 10);
    cluster.lose_in_flight();
    cluster.tick(2, 20);
    cluster.settle();
    assert_eq!(cluster.role(2), StateRole::Candidate, "its request for votes waits for its own vote");
    for _ in 0..3 {
        cluster.finish_writes(2);
        cluster.settle();
    }
    assert!(cluster.leads(2));
    assert_eq!(cluster.applied(2), ["a"]);
}

/// A follower's term or role changed while it was writing the entries of an append. The response was
/// then sent with the new term or role, although it answered a request from the old term.
/// <https://github.com/canonical/raft/commit/35479fc>
#[test]
fn delayed_acknowledgement_keeps_its_original_term() {
    let mut cluster = Cluster::of(3);
    cluster.hold_writes(1);
    cluster.step(append(2, 1, EntryId::ZERO, run_after(0, &[1])));
    cluster.step(envelope(
        3,
        1,
        5,
        Message::VoteRequest { last: EntryId::new(4, 4), priority: 0, committed: None, transfer: false },
    ));
    cluster.finish_write(1);
    let ack = cluster.network.take(|_| true).pop().unwrap();
    assert_eq!(ack.to_string(), "n1@1 → n2 AppendAccepted matched=1");
    // A leader of a newer term is not misled by the late response.
    cluster.on(2, RawNode::campaign).unwrap();
    cluster.settle();
    cluster.step(ack);
    assert!(cluster.rejected.is_empty());
}

/// A leader with a slow disk sends the new commit index to its followers without waiting for its own write.
#[test]
fn slow_leader_still_serves_its_followers() {
    let mut cluster = Cluster::of(3);
    cluster.elect(1);
    cluster.hold_writes(1);
    cluster.propose(1, "a");
    cluster.settle();
    assert_eq!(cluster.applied(2), ["a"]);
    assert!(cluster.network.take(|m| kind(m) == "append_request").is_empty());
}
