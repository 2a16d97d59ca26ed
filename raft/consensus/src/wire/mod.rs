//! Converts messages and the parts of a log to bytes and back. This module needs the feature `prost`.
//!
//! A transport uses [`encode`] and [`decode`]. A storage uses the other functions:
//!
//! ```
//! use quorate_consensus::{Entry, EntryId, wire};
//!
//! let entry = Entry::command(EntryId::new(3, 17), "paint the fence");
//! let bytes = wire::encode_entry(&entry);
//! assert_eq!(wire::decode_entry(bytes), Ok(entry));
//! ```
//!
//! The bytes contain neither their length nor a checksum. Later releases can read the bytes of earlier ones.
//!
//! The format is protobuf. Its messages and field numbers are those of raft-rs (`eraftpb`), and so of etcd's
//! `raftpb` where the two agree. The file `proto/quorate.proto` in this crate describes it for other
//! languages. Decoding checks all data, so the rest of the library can rely on the guarantees of the domain
//! types. Anything that these cannot represent is a [`WireError`].
//!
//! The format has no fields for some data, which is therefore sent in `context`: the id of a forwarded
//! proposal (in the entry), the markers of a [`Message::CommitNotice`] and a [`Message::VerifyMatch`] (which
//! otherwise look like heartbeats), and the marker of an empty command (which otherwise looks like the no-op
//! entry of a new leader).

mod from_wire;
mod proto;
mod to_wire;

use bytes::{Bytes, BytesMut};
use prost::Message as _;

pub use crate::codec::WireError;
use crate::{
    Entry, Envelope, HardState, LogIndex, Membership, Message, NodeId, Snapshot, StorageError, Term,
    codec::validate,
};

/// Marks a heartbeat that needs no answer.
const COMMIT_NOTICE: &[u8] = b"\0commit notice";
/// Marks a heartbeat that asks whether the follower still has an entry.
const VERIFY_MATCH: &[u8] = b"\0verify match";
/// Marks the vote request of a candidate to which the leader is transferring leadership, as in raft-rs.
const CAMPAIGN_TRANSFER: &[u8] = b"CampaignTransfer";
/// Marks an empty command. It is put before a context that is empty, or that begins with this mark.
const EMPTY_COMMAND: &[u8] = b"\0empty command";

/// Appends the encoded envelope to `buffer`.
///
/// # Errors
/// Returns an error if the data of a snapshot cannot be read from disk. In that case, nothing was appended.
pub fn encode(envelope: &Envelope, buffer: &mut BytesMut) -> Result<(), StorageError> {
    let mut message = to_wire::envelope(envelope);
    if let Message::SnapshotRequest { snapshot, .. } = &envelope.message
        && let Some(wire) = &mut message.snapshot
    {
        wire.data = snapshot.data.to_bytes()?;
    }
    append(&message, buffer);
    Ok(())
}

/// Appends the encoded envelope to `buffer`, without the data of a snapshot. This is for transports that send
/// this data separately.
pub fn encode_without_data(envelope: &Envelope, buffer: &mut BytesMut) {
    append(&to_wire::envelope(envelope), buffer);
}

fn append(message: &proto::Message, buffer: &mut BytesMut) {
    buffer.reserve(message.encoded_len());
    // Encoding cannot fail, because a `BytesMut` grows as needed.
    let encoded = message.encode(buffer);
    debug_assert!(encoded.is_ok(), "a growing buffer has room");
}

/// Decodes an envelope. `bytes` must contain nothing else. The payloads share its memory.
///
/// # Errors
/// Returns a [`WireError`] if the bytes are not a valid message, or one that nodes do not send.
pub fn decode(bytes: Bytes) -> Result<Envelope, WireError> {
    let message = proto::Message::decode(bytes)?;
    from_wire::envelope(message)
}

/// Encodes an entry of the log.
pub fn encode_entry(entry: &Entry) -> Bytes {
    to_wire::entry(entry).encode_to_vec().into()
}

/// Decodes an entry of the log. Its data shares the memory of `bytes`.
///
/// # Errors
/// Returns a [`WireError`] if the bytes are not an entry, or if the entry contains a malformed change of
/// membership.
pub fn decode_entry(bytes: Bytes) -> Result<Entry, WireError> {
    from_wire::entry(proto::Entry::decode(bytes)?)
}

/// Encodes a hard state. The default hard state has no bytes.
pub fn encode_hard_state(hard_state: &HardState) -> Bytes {
    let HardState { term, vote, commit, has_lost_entries } = *hard_state;
    let vote = vote.map_or(0, |node| node.0);
    proto::HardState { term: term.0, vote, commit: commit.0, has_lost_entries }.encode_to_vec().into()
}

/// Decodes a hard state.
///
/// # Errors
/// Returns a [`WireError`] if the bytes are not a hard state.
pub fn decode_hard_state(bytes: Bytes) -> Result<HardState, WireError> {
    let proto::HardState { term, vote, commit, has_lost_entries } = proto::HardState::decode(bytes)?;
    let vote = validate::node(NodeId(vote)).ok();
    Ok(HardState { term: Term(term), vote, commit: LogIndex(commit), has_lost_entries })
}

/// Encodes a membership. The empty membership of a node that has yet to join has no bytes.
pub fn encode_membership(membership: &Membership) -> Bytes {
    to_wire::conf_state(membership).encode_to_vec().into()
}

/// Decodes a membership, which may be empty.
///
/// # Errors
/// Returns a [`WireError`] if the bytes are not a membership, or if node 0 is a member.
pub fn decode_membership(bytes: Bytes) -> Result<Membership, WireError> {
    validate::membership(from_wire::membership(proto::ConfState::decode(bytes)?))
}

/// Encodes a snapshot. This reads all of its data into memory.
///
/// # Errors
/// Returns an error if the data cannot be read from disk.
pub fn encode_snapshot(snapshot: &Snapshot) -> Result<Bytes, StorageError> {
    let wire = proto::Snapshot { data: snapshot.data.to_bytes()?, ..to_wire::snapshot(snapshot) };
    Ok(wire.encode_to_vec().into())
}

/// Decodes a snapshot. Its data shares the memory of `bytes`.
///
/// # Errors
/// Returns a [`WireError`] if the bytes are not a snapshot, or if the snapshot has no index or no voter.
pub fn decode_snapshot(bytes: Bytes) -> Result<Snapshot, WireError> {
    from_wire::snapshot(Some(proto::Snapshot::decode(bytes)?))
}

#[cfg(test)]
pub(crate) mod tests;
