//! Message constructors for the tests.

use bytes::Bytes;
use harness::{Cluster, envelope};
use quorate_consensus::{Entries, EntryId, Envelope, LogIndex, Membership, Message, NodeId, Snapshot};

/// The election timeout, in ticks.
pub(crate) const ELECTION: u32 = 10;

/// Creates nodes that start elections without pre-votes, as in the paper.
pub(crate) fn no_pre_vote(count: u64) -> Cluster {
    Cluster::with_config(count, |config| config.pre_vote = false)
}

/// Returns an append from n2, the leader of `term`.
pub(crate) fn append(to: u64, term: u64, previous: EntryId, entries: Entries, commit: u64) -> Envelope {
    envelope(2, to, term, Message::AppendRequest { previous, entries, commit: LogIndex(commit) })
}

/// Returns an empty append from n2, the leader of term 1. It shows that n2's log is equal to the receiver's
/// up to `last`.
pub(crate) fn agreement(last: u64) -> Envelope {
    append(1, 1, EntryId::new(1, last), Entries::EMPTY, 0)
}

pub(crate) fn empty_append() -> Message {
    Message::AppendRequest { previous: EntryId::ZERO, entries: Entries::EMPTY, commit: LogIndex::ZERO }
}

pub(crate) fn heartbeat(commit: u64) -> Message {
    Message::Heartbeat { commit: LogIndex(commit), leader_commit: LogIndex::ZERO, echo: Bytes::new() }
}

pub(crate) fn accepted(matched: u64) -> Message {
    Message::AppendAccepted { matched: LogIndex(matched) }
}

pub(crate) fn vote_request(last: EntryId) -> Message {
    Message::VoteRequest { last, priority: 0, committed: None, transfer: false }
}

pub(crate) fn vote(granted: bool) -> Message {
    Message::VoteResponse { granted, committed: None }
}

/// Returns a snapshot with three voters, which n2 sends to n1 as the leader of term 5.
pub(crate) fn snapshot(last: EntryId) -> Envelope {
    let membership = Membership::of_voters((1..=3).map(NodeId));
    let snapshot = Snapshot { last, membership, data: Bytes::copy_from_slice(&[0; 8]).into() };
    envelope(2, 1, 5, Message::SnapshotRequest { snapshot: Box::new(snapshot), size: None })
}
