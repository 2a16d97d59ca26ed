//! The messages and server heartbeats that are sent to a peer.

use std::sync::Arc;

use bytes::Bytes;

use super::{encoded_entries::EncodedEntries, queue::Item};
use crate::{
    consensus::{Envelope, Message, Proposal},
    group::GroupId,
    transport::heartbeat::ServerHeartbeat,
    util::codec,
};

/// The approximate size of a message in memory, without its entries.
const OVERHEAD: usize = 64;

/// A message, and the group of its sender and its receiver.
#[derive(Clone)]
pub(crate) struct GroupMessage {
    pub(crate) group: GroupId,
    pub(crate) envelope: Envelope,
}

/// A queued message or server heartbeat.
pub(crate) struct Queued {
    pub(crate) content: Content,
    bytes: usize,
}

pub(crate) enum Content {
    /// A message, with its encoded entries if they are sent to other peers too.
    Message(GroupMessage, Option<Arc<EncodedEntries>>),
    /// A server heartbeat. It is never dropped to make room, because then all groups that the two servers share would
    /// wake up.
    ServerHeartbeat(Bytes),
}

impl Queued {
    pub(crate) fn message(message: GroupMessage, run: Option<Arc<EncodedEntries>>) -> Self {
        let bytes = OVERHEAD + weight(&message.envelope.message);
        Self { content: Content::Message(message, run), bytes }
    }

    pub(crate) fn heartbeat(heartbeat: &ServerHeartbeat) -> Self {
        let encoded = codec::encode(heartbeat);
        Self { bytes: encoded.len(), content: Content::ServerHeartbeat(encoded) }
    }

    /// Returns the group of a message, or `None` for a server heartbeat.
    pub(crate) const fn group(&self) -> Option<GroupId> {
        match &self.content {
            Content::Message(message, _) => Some(message.group),
            Content::ServerHeartbeat(_) => None,
        }
    }
}

impl Item for Queued {
    fn bytes(&self) -> usize {
        self.bytes
    }

    fn may_be_dropped(&self) -> bool {
        !matches!(self.content, Content::ServerHeartbeat(_))
    }
}

fn weight(message: &Message) -> usize {
    match message {
        Message::AppendRequest { entries, .. } => entries.bytes(),
        Message::Propose { proposals } => proposals.iter().map(Proposal::size).sum(),
        Message::ProposeRefused { sequences, .. } => 8 * sequences.len(),
        Message::ReadIndex { token } | Message::ReadIndexResponse { token, .. } => token.len(),
        Message::Heartbeat { echo, .. } | Message::HeartbeatResponse { echo } => echo.len(),
        // Snapshots do not use this queue.
        Message::SnapshotRequest { .. } => 0,
        Message::PreVoteRequest { .. }
        | Message::PreVoteResponse { .. }
        | Message::VoteRequest { .. }
        | Message::VoteResponse { .. }
        | Message::AppendAccepted { .. }
        | Message::AppendRejected { .. }
        | Message::VerifyMatch { .. }
        | Message::EntriesLost { .. }
        | Message::CommitNotice { .. }
        | Message::TransferRequest
        | Message::TimeoutNow => 0,
    }
}
