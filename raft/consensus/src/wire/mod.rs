//! Protobuf encoding of messages and persistent state. Requires the `prost` feature.
//!
//! Transports use [`encode`] and [`decode`]. Storage implementations use the other functions:
//!
//! ```
//! use quorate_consensus::{Entry, EntryId, wire};
//!
//! let entry = Entry::command(EntryId::new(3, 17), "paint the fence");
//! let bytes = wire::encode_entry(&entry);
//! assert_eq!(wire::decode_entry(bytes), Ok(entry));
//! ```
//!
//! The encoding has no length prefix or checksum. Newer releases can decode data written by older ones.
//!
//! The messages and field numbers match raft-rs (`eraftpb`), and therefore etcd's `raftpb` where those two
//! agree. `proto/quorate.proto` in this crate describes the format for other languages. Decoding validates
//! all data, so the rest of the library can rely on the invariants of the domain types. Anything they cannot
//! represent is a [`WireError`].
//!
//! Data without a dedicated field is sent in `context`: a forwarded proposal's ID (in the entry), the markers
//! that distinguish [`Message::CommitNotice`] and [`Message::VerifyMatch`] from heartbeats, and the marker
//! that distinguishes an empty command from a new leader's no-op.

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

/// Marks a heartbeat that needs no response.
const COMMIT_NOTICE: &[u8] = b"\0commit notice";
/// Marks a heartbeat that asks whether the follower still has an entry.
const VERIFY_MATCH: &[u8] = b"\0verify match";
/// Marks a vote request as part of a leadership transfer, as in raft-rs.
const CAMPAIGN_TRANSFER: &[u8] = b"CampaignTransfer";
/// Marks an empty command. Prepended if the command's context is empty or already starts with this marker.
const EMPTY_COMMAND: &[u8] = b"\0empty command";

/// Appends the encoded envelope to `buffer`.
///
/// # Errors
/// Returns an error if snapshot data cannot be read from disk. `buffer` is then unchanged.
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

/// Appends the encoded envelope to `buffer`, omitting any snapshot data. For transports that send that data
/// separately. The receiver must put it back into the decoded message, or its node rejects the snapshot.
pub fn encode_without_data(envelope: &Envelope, buffer: &mut BytesMut) {
    append(&to_wire::envelope(envelope), buffer);
}

fn append(message: &proto::Message, buffer: &mut BytesMut) {
    buffer.reserve(message.encoded_len());
    // Encoding cannot fail, because a `BytesMut` grows as needed.
    let encoded = message.encode(buffer);
    debug_assert!(encoded.is_ok(), "encoding into a growable buffer cannot fail");
}

/// Decodes an envelope, which must span all of `bytes`. Payloads are not copied.
///
/// # Errors
/// Returns a [`WireError`] if the message is invalid, or of a type that nodes do not exchange.
pub fn decode(bytes: Bytes) -> Result<Envelope, WireError> {
    let message = proto::Message::decode(bytes).map_err(WireError::malformed)?;
    from_wire::envelope(message)
}

/// Encodes a log entry.
pub fn encode_entry(entry: &Entry) -> Bytes {
    to_wire::entry(entry).encode_to_vec().into()
}

/// Decodes a log entry without copying its data.
///
/// # Errors
/// Returns a [`WireError`] if the bytes are not an entry, or contain a malformed membership change.
pub fn decode_entry(bytes: Bytes) -> Result<Entry, WireError> {
    from_wire::entry(proto::Entry::decode(bytes).map_err(WireError::malformed)?)
}

/// Encodes a hard state. The default value encodes to zero bytes.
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
    let proto::HardState { term, vote, commit, has_lost_entries } =
        proto::HardState::decode(bytes).map_err(WireError::malformed)?;
    let vote = validate::node(NodeId(vote)).ok();
    Ok(HardState { term: Term(term), vote, commit: LogIndex(commit), has_lost_entries })
}

/// Encodes a membership. The empty membership of a joining node encodes to zero bytes.
pub fn encode_membership(membership: &Membership) -> Bytes {
    to_wire::conf_state(membership).encode_to_vec().into()
}

/// Decodes a membership, which may be empty.
///
/// # Errors
/// Returns a [`WireError`] if the bytes are not a membership, or if node 0 is a member.
pub fn decode_membership(bytes: Bytes) -> Result<Membership, WireError> {
    validate::membership(from_wire::membership(
        proto::ConfState::decode(bytes).map_err(WireError::malformed)?,
    ))
}

/// Encodes a snapshot. This reads all of its data into memory.
///
/// # Errors
/// Returns an error if the data cannot be read from disk.
pub fn encode_snapshot(snapshot: &Snapshot) -> Result<Bytes, StorageError> {
    let wire = proto::Snapshot { data: snapshot.data.to_bytes()?, ..to_wire::snapshot(snapshot) };
    Ok(wire.encode_to_vec().into())
}

/// Decodes a snapshot without copying its data.
///
/// # Errors
/// Returns a [`WireError`] if the bytes are not a snapshot, or if the snapshot has no index or no voter.
pub fn decode_snapshot(bytes: Bytes) -> Result<Snapshot, WireError> {
    from_wire::snapshot(Some(proto::Snapshot::decode(bytes).map_err(WireError::malformed)?))
}

#[cfg(test)]
pub(crate) mod tests;
