//! The messages that wait for one peer. Because of the queue, a slow peer delays neither the node nor the
//! other peers.
//!
//! Entries may need seconds to cross a link, so all other messages overtake them. Otherwise one group that
//! catches up would delay the votes and heartbeats of all groups. Forwarded proposals soon time out, so they
//! overtake appends, but take no more than about half of the link from them.
//!
//! If several groups catch up, their windows together exceed the queue, and some appends are dropped. The
//! follower would reject the appends after such a gap, and the leader repeats those before it. They could
//! fill most of the link, so the queue allows neither gaps nor duplicates in the appends for a follower.

use std::{
    collections::{BTreeMap, VecDeque},
    ops::Range,
};

use bytes::Bytes;

use crate::{
    consensus::{Envelope, LogIndex, Message, NodeId, Proposal, Term},
    group::GroupId,
};

/// The approximate size of a message in memory, without its entries.
const OVERHEAD: usize = 128;

/// Proposals overtake the waiting appends until they are ahead by so many bytes.
const AHEAD_MAX: usize = 1 << 20;

/// A message, and the group of its sender and its receiver.
#[derive(Clone)]
pub(crate) struct GroupMessage {
    pub(crate) group: GroupId,
    pub(crate) envelope: Envelope,
}

/// What waits in a queue.
pub(crate) enum Queued {
    Message(GroupMessage),
    /// Queued even if the queue is full. A lost one would wake up all quiesced groups that the two servers share.
    ServerHeartbeat(Bytes),
}

/// A bounded queue. When it is full, new messages are dropped.
#[derive(Default)]
pub(crate) struct Queue {
    control: Lane,
    proposals: Lane,
    appends: Lane,
    /// The bytes of proposals that were sent while appends waited, less those of the appends.
    proposals_ahead: usize,
    /// The last entry of the appends that wait for each follower.
    last_entries: BTreeMap<Follower, LogIndex>,
}

/// The receiver of an append, and the term of its leader.
type Follower = (GroupId, NodeId, Term);

/// Messages that are sent in their order.
#[derive(Default)]
struct Lane {
    waiting: VecDeque<Queued>,
    bytes: usize,
}

impl Queue {
    /// Adds a message, or returns it if there is no room within `max_bytes`. An append is ignored unless it
    /// continues those that wait for its follower.
    pub(crate) fn push(&mut self, queued: Queued, max_bytes: usize) -> Option<Queued> {
        let append = queued.as_append();
        if let Some((follower, span)) = &append
            && self.last_entries.get(follower).is_some_and(|last| !span.contains(last))
        {
            return None;
        }
        let message = if let Queued::Message(it) = &queued { Some(&it.envelope.message) } else { None };
        let lane = match message {
            Some(Message::AppendRequest { .. }) => &mut self.appends,
            Some(Message::Propose { .. }) => &mut self.proposals,
            _ => &mut self.control,
        };
        let bytes = queued.bytes();
        // A large message may exceed the limit. Otherwise, smaller ones could always take its room.
        let needed = bytes.min(max_bytes / 32);
        if lane.bytes + needed > max_bytes && message.is_some() {
            return Some(queued);
        }
        lane.bytes += bytes;
        lane.waiting.push_back(queued);
        if let Some((follower, span)) = append {
            self.last_entries.insert(follower, span.end);
        }
        None
    }

    /// Removes the message that is to be sent next. Messages with entries stay, unless there is room for
    /// them.
    pub(crate) fn pop(&mut self, has_room: bool) -> Option<Queued> {
        if !self.control.waiting.is_empty() || !has_room {
            return self.control.pop();
        }
        if self.appends.waiting.is_empty() {
            self.proposals_ahead = 0;
        }
        if self.proposals_ahead < AHEAD_MAX
            && let Some(queued) = self.proposals.pop()
        {
            self.proposals_ahead += queued.bytes();
            return Some(queued);
        }
        let queued = self.appends.pop()?;
        self.proposals_ahead = self.proposals_ahead.saturating_sub(queued.bytes());
        if let Some((follower, span)) = queued.as_append()
            && self.last_entries.get(&follower) == Some(&span.end)
        {
            self.last_entries.remove(&follower);
        }
        Some(queued)
    }

    /// Returns the number of waiting messages, and their size in bytes.
    pub(crate) fn length(&self) -> (usize, usize) {
        let lanes = [&self.control, &self.proposals, &self.appends];
        (lanes.iter().map(|lane| lane.waiting.len()).sum(), lanes.iter().map(|lane| lane.bytes).sum())
    }
}

impl Lane {
    fn pop(&mut self) -> Option<Queued> {
        self.waiting.pop_front().inspect(|queued| self.bytes -= queued.bytes())
    }
}

impl Queued {
    /// If this is an append with entries, returns its follower, and the span from its previous entry to its last.
    fn as_append(&self) -> Option<(Follower, Range<LogIndex>)> {
        let Self::Message(GroupMessage { group, envelope }) = self else { return None };
        let Message::AppendRequest { previous, entries, .. } = &envelope.message else { return None };
        Some(((*group, envelope.to, envelope.term), previous.index..entries.last_id()?.index))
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
        Message::Propose { proposals, .. } => proposals.iter().map(Proposal::size).sum(),
        Message::ProposeAccepted { sequences, .. } | Message::ProposeRejected { sequences, .. } => {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_queue_accepts_server_heartbeats() {
        let mut queue = Queue::default();
        for _ in 0..3 {
            let rejected = queue.push(Queued::ServerHeartbeat(vec![0; 64].into()), 64);
            assert!(rejected.is_none());
        }
    }
}
