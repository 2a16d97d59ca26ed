//! The common test harness: nodes whose disks, state machines and network are controlled by the test.
//!
//! A [`Node`] is a `RawNode` with a disk and a state machine. It processes its `Ready`s either immediately or
//! step by step under the test's control ([`IoMode`]), so that it can crash with writes in flight. A
//! [`Cluster`] connects several nodes with a network that delivers messages only on request.
//!
//! The harness uses no randomness and no clocks.

mod cluster;
mod faults;
mod machine;
mod membership;
mod network;
mod node;
pub mod replay;

pub use cluster::Cluster;
pub use machine::Machine;
pub use membership::{add_learner, add_voter, remove};
pub use network::Network;
pub use node::{IoMode, Node, Task};

use bytes::Bytes;
use quorate_consensus::{
    Entries, Entry, EntryId, Envelope, MemStorage, Message, NodeId, Snapshot, Storage, StorageWriter, Term,
};

/// Returns the entries of a log that begins at index 1, from their terms. The figures of the paper show logs in this
/// way.
#[must_use]
pub fn log_of(terms: &[u64]) -> Entries {
    run_after(0, terms)
}

/// Returns entries of these terms. The first one has the index after `before`.
#[must_use]
pub fn run_after(before: u64, terms: &[u64]) -> Entries {
    let ids = (before + 1..).zip(terms).map(|(index, term)| EntryId::new(*term, index));
    let entries: Vec<_> = ids.map(|id| Entry::command(id, id.to_string())).collect();
    Entries::try_from(entries).expect("a figure's terms never go down")
}

/// Replaces the entries up to `last` on a disk by a snapshot with its initial members.
///
/// # Panics
/// Panics if the disk rejects it.
pub fn compact(disk: &MemStorage, last: EntryId) {
    let membership = disk.initial_state().unwrap().membership;
    disk.clone().compact(Snapshot { last, membership, data: command("state").into() }, 0).unwrap();
}

/// Returns a message from one node to another.
#[must_use]
pub fn envelope(from: u64, to: u64, term: u64, message: Message) -> Envelope {
    Envelope { from: NodeId(from), to: NodeId(to), term: Term(term), message }
}

/// Returns the kind of a message, for use in filters: `"vote_request"`.
#[must_use]
pub fn kind(envelope: &Envelope) -> &'static str {
    envelope.message.name()
}

/// Returns the data for a proposal.
#[must_use]
pub fn command(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}
