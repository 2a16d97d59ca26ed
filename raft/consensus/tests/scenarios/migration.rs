//! Core features that raft-rs applications need while a cluster runs both libraries.

use bytes::Bytes;
use harness::{Cluster, add_learner, envelope, kind};
use quorate_consensus::{
    ChangeFormat, ConfChange, Config, Context, Entries, Entry, EntryId, EntryKind, ForwardId, LogIndex,
    Message, NewError, NodeId, Proposal, ProposeError, RawNode, ReadyError, SnapshotStatus, Storage as _,
    UsageError, discard_logger, wire,
};

/// The protobuf `ConfChange` that adds the learner 4, with the id 7 and the context "x".
const CHANGE_V1: &[u8] = &[0x08, 7, 0x10, 2, 0x18, 4, 0x22, 1, b'x'];
/// [`CHANGE_V1`] as a `ConfChangeV2`, which has no ID.
const CHANGE_V2: &[u8] = &[0x12, 4, 0x08, 2, 0x10, 4, 0x1a, 1, b'x'];

fn elected() -> Cluster {
    let mut cluster = Cluster::with_config(3, |config| config.max_log_bytes_in_memory = 0);
    cluster.elect(1);
    cluster
}

/// Delivers all messages, and returns the entry after the leader's no-op, as n3 has stored it.
fn replicated(cluster: &mut Cluster) -> Entry {
    cluster.settle();
    let entries = cluster.node(3).disk().entries(LogIndex(2), LogIndex(2), 0).unwrap();
    entries.iter().next().unwrap().clone()
}

/// Returns the entry 2@1 as raft-rs encodes it.
fn encoded(entry_type: u8, data: &[u8], context: &[u8]) -> Bytes {
    let mut bytes = if entry_type == 0 { Vec::new() } else { vec![0x08, entry_type] };
    bytes.extend([0x10, 1, 0x18, 2]);
    for (tag, field) in [(0x22, data), (0x32, context)] {
        if !field.is_empty() {
            bytes.extend([tag, u8::try_from(field.len()).unwrap()]);
            bytes.extend(field);
        }
    }
    bytes.into()
}

/// Lets n2 forward an entry as raft-rs does, without a term. Returns the entry that the leader makes of it.
fn forwarded(entry: &[u8]) -> Entry {
    let head = [0x08, 2, 0x10, 1, 0x18, 2, 0x3a, u8::try_from(entry.len()).unwrap()];
    let mut cluster = elected();
    cluster.step(wire::decode([&head, entry].concat().into()).unwrap());
    replicated(&mut cluster)
}

#[test]
fn only_the_leader_proposes_with_a_context() {
    for (context, data) in [("id", "a"), ("id", ""), ("\0", "")] {
        let mut cluster = elected();
        let rejected = cluster.on(2, |raw| raw.propose_with_context(context, data));
        assert_eq!(rejected, Err(ProposeError::NotLeader { leader: NodeId(1) }));
        cluster.on(1, |raw| raw.propose_with_context(context, data)).unwrap();
        let sent = wire::encode_entry(&replicated(&mut cluster));
        assert_eq!(sent, encoded(0, data.as_bytes(), context.as_bytes()));
    }
}

#[test]
fn simple_change_is_sent_in_the_older_format_with_its_context_and_base() {
    let mut cluster = elected();
    let change = ConfChange::single(add_learner(4));
    cluster.on(1, |raw| raw.propose_conf_change_with_context("id", &change)).unwrap();
    let sent = wire::encode_entry(&replicated(&mut cluster));
    assert_eq!(sent[..2], [0x08, 1]);
    let entry = wire::decode_entry(sent).unwrap();
    assert_eq!(entry.context().as_bytes(), b"id");
    assert!(ConfChange::from_data(entry.data()).unwrap().base.is_some());
}

#[test]
fn raft_rs_entries_round_trip_unchanged() {
    for (entry_type, data) in
        [(0, &[][..]), (0, b"a"), (1, CHANGE_V1), (1, &CHANGE_V1[2..]), (2, CHANGE_V2), (2, &[])]
    {
        for context in [&[][..], &[0; 8], b"id"] {
            let entry = encoded(entry_type, data, context);
            assert_eq!(wire::encode_entry(&wire::decode_entry(entry.clone()).unwrap()), entry);
        }
    }
}

#[test]
fn commands_that_raft_rs_forwards_are_appended_unchanged() {
    let like_an_id = ForwardId { origin: NodeId(9), sequence: 1 }.to_context();
    for data in [&[][..], b"a"] {
        for context in [&[][..], &[0; 8], like_an_id.as_bytes()] {
            let entry = encoded(0, data, context);
            assert_eq!(wire::encode_entry(&forwarded(&entry)), entry);
        }
    }
}

#[test]
fn changes_that_raft_rs_forwards_keep_their_format_and_contexts() {
    for (entry_type, data, format) in
        [(1, CHANGE_V1, ChangeFormat::V1 { id: 7 }), (2, CHANGE_V2, ChangeFormat::V2)]
    {
        let entry = forwarded(&encoded(entry_type, data, b"id"));
        assert_eq!(entry.context().as_bytes(), b"id");
        let change = ConfChange::from_data(entry.data()).unwrap();
        assert_eq!(change.format, format);
        assert_eq!(change.context, "x");
    }
}

#[test]
fn change_that_was_copied_field_by_field_is_an_error() {
    for data in [CHANGE_V1, &CHANGE_V1[4..], CHANGE_V2, &[]] {
        let id = EntryId::new(1, 2);
        let change = Proposal { kind: EntryKind::ConfChange, context: Context::NONE, data: data.into() };
        let entries = Entries::try_from(vec![change.into_entry(id)]).unwrap();
        let append = Message::AppendRequest { previous: EntryId::new(1, 1), entries, commit: LogIndex(1) };
        let mut cluster = elected();
        cluster.step(envelope(1, 2, 1, append));
        let expected = UsageError::UnreadableChange { id };

        let node = cluster.node(2);
        for applied in [LogIndex::ZERO, id.index] {
            let config = Config { applied, ..node.config().clone() };
            let started = RawNode::with_seed(config, node.disk().clone(), discard_logger(), 2);
            assert!(matches!(started, Err(NewError::Usage(error)) if error == expected));
        }
        node.raw().step(envelope(1, 2, 1, Message::CommitNotice { commit: id.index })).unwrap();
        for _ in 0..2 {
            assert!(matches!(node.raw().ready(), Err(ReadyError::Usage(error)) if error == expected));
        }
    }
}

/// Takes the snapshots off the network, and returns their last indexes.
fn take_snapshots(cluster: &mut Cluster) -> Vec<u64> {
    let mut indexes = Vec::new();
    for sent in cluster.network.take(|sent| kind(sent) == "snapshot_request") {
        if let Message::SnapshotRequest { snapshot, .. } = sent.message {
            indexes.push(snapshot.last.index.0);
        }
    }
    indexes
}

/// Runs the cluster until the leader sends a snapshot, which is not delivered. Returns its last index.
fn next_snapshot(cluster: &mut Cluster) -> u64 {
    for _ in 0..1000 {
        cluster.tick(1, 1);
        while cluster.deliver(|sent| kind(sent) != "snapshot_request") > 0 {}
        if let Some(index) = take_snapshots(cluster).pop() {
            return index;
        }
    }
    panic!("no snapshot is sent");
}

#[test]
fn snapshot_retry_uses_newer_snapshot_unless_transfer_was_partial() {
    use SnapshotStatus::{Failure, Finish, InProgress};
    for (reports, expected) in [(&[][..], 4), (&[InProgress, Finish], 4), (&[InProgress], 3), (&[Failure], 3)]
    {
        let mut cluster = Cluster::with_config(3, |config| config.max_log_bytes_in_memory = 0);
        cluster.leave_behind(1, 3);
        assert_eq!(next_snapshot(&mut cluster), 3);
        cluster.propose(1, "c");
        cluster.settle();
        cluster.node(1).compact(10);
        for status in reports {
            cluster.on(1, |raw| raw.report_snapshot(NodeId(3), *status));
        }
        assert_eq!(next_snapshot(&mut cluster), expected, "{reports:?}");
        assert_eq!(next_snapshot(&mut cluster), 4, "nothing was reported about the second attempt");
    }
}

#[test]
fn follower_that_requests_a_snapshot_gets_one_with_its_whole_log() {
    let request = envelope(3, 1, 1, Message::SnapshotWanted { index: LogIndex(2) });
    for has_older_snapshot in [false, true] {
        let mut cluster = elected();
        if has_older_snapshot {
            cluster.compact(1);
        }
        cluster.propose(1, "a");
        cluster.settle();
        assert!(!cluster.node(1).raw().is_snapshot_wanted());
        cluster.step(request.clone());
        assert_eq!(cluster.take_sent(), [""; 0], "an answer would begin an endless exchange");
        assert!(cluster.node(1).raw().is_snapshot_wanted());

        cluster.compact(1);
        assert!(!cluster.node(1).raw().is_snapshot_wanted());
        cluster.step(request.clone());
        cluster.step(request.clone());
        assert_eq!(take_snapshots(&mut cluster), [2]);

        cluster.step(envelope(3, 1, 1, Message::AppendAccepted { matched: LogIndex(2) }));
        cluster.propose(1, "b");
        cluster.pass(2);
        assert_eq!(cluster.applied(3), ["a", "b"]);
        cluster.step(request.clone());
        assert_eq!(cluster.take_sent(), [""; 0], "the request is late");
    }
}
