//! The wire format of messages, and the conversion from and to the domain types.
//!
//! The format is protobuf. Its messages and field numbers are those of raft-rs (`eraftpb`), and so of etcd's `raftpb`
//! where the two agree. `proto` contains the structs. [`decode`] checks all received data, so the rest of the library
//! can rely on the guarantees of the domain types. Anything that these cannot represent is a [`WireError`].
//!
//! The format has no fields for some data, which is therefore sent in `context`: the id of a forwarded proposal (in the
//! entry), the markers of a [`Message::CommitNotice`] and a [`Message::VerifyMatch`] (which otherwise look like
//! heartbeats), and the marker of an empty command (which otherwise looks like the no-op entry of a new leader).

mod from_wire;
mod proto;
mod to_wire;

use std::io;

use bytes::{Bytes, BytesMut};
use prost::Message as _;

use crate::consensus::{Entries, Envelope, Membership, Message};

/// Marks a heartbeat that needs no answer.
const COMMIT_NOTICE: &[u8] = b"\0commit notice";
/// Marks a heartbeat that asks whether the follower still has an entry.
const VERIFY_MATCH: &[u8] = b"\0verify match";
/// Marks the vote request of a candidate to which the leader is transferring leadership, as in raft-rs.
const CAMPAIGN_TRANSFER: &[u8] = b"CampaignTransfer";
/// Marks an empty command.
const EMPTY_COMMAND: &[u8] = b"\0";

/// Appends the encoded envelope to `buffer`.
///
/// # Errors
/// Returns an error if the data of a snapshot cannot be read from disk. In that case, nothing was appended.
pub fn encode(envelope: &Envelope, buffer: &mut BytesMut) -> io::Result<()> {
    let mut message = proto::Message::from(envelope);
    if let Message::SnapshotRequest { snapshot, .. } = &envelope.message
        && let Some(wire) = &mut message.snapshot
    {
        wire.data = snapshot.data.to_bytes()?;
    }
    append(&message, buffer);
    Ok(())
}

/// Appends the encoded envelope to `buffer`, without the data of a snapshot. This is for transports that send this data
/// separately.
pub(crate) fn encode_without_data(envelope: &Envelope, buffer: &mut BytesMut) {
    append(&proto::Message::from(envelope), buffer);
}

fn append(message: &proto::Message, buffer: &mut BytesMut) {
    buffer.reserve(message.encoded_len());
    // Encoding cannot fail, because a `BytesMut` grows as needed.
    let encoded = message.encode(buffer);
    debug_assert!(encoded.is_ok(), "a growing buffer has room");
}

/// Encodes `entries` as a part of an append.
///
/// Appended to the encoded append without its entries, they form the whole message, because the fields of a message may
/// come in any order.
pub(crate) fn encode_entries(entries: &Entries) -> Bytes {
    Bytes::from(to_wire::only_entries(entries).encode_to_vec())
}

/// Decodes an envelope. `bytes` must contain nothing else. The payloads share its memory.
///
/// # Errors
/// Returns a [`WireError`] if the bytes are not a valid message, or one that nodes do not send.
pub fn decode(bytes: Bytes) -> Result<Envelope, WireError> {
    let message = proto::Message::decode(bytes)?;
    from_wire::envelope(message)
}

/// Encodes a membership as snapshots contain it.
pub(crate) fn encode_membership(membership: &Membership) -> Bytes {
    to_wire::conf_state(membership).encode_to_vec().into()
}

pub(crate) fn decode_membership(bytes: Bytes) -> Result<Membership, WireError> {
    from_wire::membership(proto::ConfState::decode(bytes)?, "snapshot")
}

/// Why a message could not be decoded.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum WireError {
    /// The bytes are not valid protobuf, or are incomplete.
    #[error("not a message: {0}")]
    Malformed(#[from] prost::DecodeError),
    /// The type of the message does not exist, or nodes do not send it to each other.
    #[error("messages of type {0} are not sent between nodes")]
    UnknownType(i32),
    /// The type of an entry does not exist.
    #[error("there is no entry type {0}")]
    UnknownEntryType(i32),
    /// The type of a membership change, or of its transition, does not exist.
    #[error("there is no membership change of type {0}")]
    UnknownChangeType(i32),
    /// The sender or the receiver is missing.
    #[error("the sender or the receiver of the message is missing")]
    Nobody,
    /// The entries are not contiguous.
    #[error(transparent)]
    NotContiguous(#[from] crate::consensus::NotContiguous),
    /// A required field is missing, or has the wrong size.
    #[error("a {message} message needs {field}")]
    Missing {
        /// The type of the message.
        message: &'static str,
        /// The missing field.
        field: &'static str,
    },
}

quorate_consensus::debug_as_display!(WireError);

#[cfg(test)]
mod tests;
