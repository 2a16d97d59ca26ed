//! The messages that wait for one peer. Because of the queue, a slow peer delays neither the node nor the
//! other peers.
//!
//! Entries may need seconds to cross a link, so all other messages overtake them. Otherwise one group that
//! catches up would delay the votes and heartbeats of all groups.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::{
    consensus::{Envelope, Message, Proposal},
    group::GroupId,
};

/// The approximate size of a message in memory, without its entries.
const OVERHEAD: usize = 128;

/// A message, and the group of its sender and its receiver.
#[derive(Clone)]
pub(crate) struct GroupMessage {
    pub(crate) group: GroupId,
    pub(crate) envelope: Envelope,
}

/// What waits in a queue.
pub(crate) enum Queued {
    Message(GroupMessage),
    /// It is never dropped to make room, because then all groups that the two servers share would wake up.
    ServerHeartbeat(Bytes),
}

/// A bounded queue. When it is full, the oldest messages are dropped, because newer Raft messages replace
/// older ones.
#[derive(Default)]
pub(crate) struct Queue {
    control: Lane,
    entries: Lane,
}

/// Messages that are sent in their order.
#[derive(Default)]
struct Lane {
    waiting: VecDeque<Queued>,
    bytes: usize,
}

impl Queue {
    /// Adds a message, and returns the older ones that were dropped to stay within `max_bytes`. The new one
    /// is always kept.
    pub(crate) fn push(&mut self, queued: Queued, max_bytes: usize) -> Vec<Queued> {
        let lane = if queued.has_entries() { &mut self.entries } else { &mut self.control };
        let bytes = queued.bytes();
        let mut dropped = Vec::new();
        while lane.bytes + bytes > max_bytes
            && let Some(oldest) = lane.waiting.iter().position(|it| matches!(it, Queued::Message(_)))
        {
            dropped.extend(lane.remove(oldest));
        }
        lane.bytes += bytes;
        lane.waiting.push_back(queued);
        dropped
    }

    /// Removes the message that is to be sent next. Messages with entries stay, unless there is room for
    /// them.
    pub(crate) fn pop(&mut self, has_room: bool) -> Option<Queued> {
        if self.control.waiting.is_empty() && has_room {
            self.entries.remove(0)
        } else {
            self.control.remove(0)
        }
    }

    /// Returns the number of waiting messages, and their size in bytes.
    pub(crate) fn length(&self) -> (usize, usize) {
        (self.control.waiting.len() + self.entries.waiting.len(), self.control.bytes + self.entries.bytes)
    }
}

impl Lane {
    fn remove(&mut self, position: usize) -> Option<Queued> {
        self.waiting.remove(position).inspect(|queued| self.bytes -= queued.bytes())
    }
}

impl Queued {
    fn has_entries(&self) -> bool {
        let Self::Message(GroupMessage { envelope, .. }) = self else { return false };
        matches!(envelope.message, Message::AppendRequest { .. } | Message::Propose { .. })
    }

    fn bytes(&self) -> usize {
        match self {
            Self::Message(message) => OVERHEAD + weight(&message.envelope.message),
            Self::ServerHeartbeat(heartbeat) => heartbeat.len(),
        }
    }
}

fn weight(message: &Message) -> usize {
    match message {
        Message::AppendRequest { entries, .. } => entries.bytes(),
        Message::Propose { proposals } => proposals.iter().map(Proposal::size).sum(),
        Message::ProposeAccepted { sequences, .. } | Message::ProposeRefused { sequences, .. } => {
            8 * sequences.len()
        }
        Message::ReadIndex { token } | Message::ReadIndexResponse { token, .. } => token.len(),
        Message::Heartbeat { echo, .. } | Message::HeartbeatResponse { echo, .. } => echo.len(),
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
        | Message::SnapshotWanted { .. }
        | Message::CommitNotice { .. }
        | Message::TransferRequest
        | Message::TimeoutNow => 0,
    }
}
