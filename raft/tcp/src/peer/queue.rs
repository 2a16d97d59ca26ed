//! The per-peer send queue, which keeps a slow peer from delaying the node or other peers.
//!
//! Entries can take seconds to transmit, so all other messages have priority over them. Otherwise one group
//! catching up would delay every group's votes and heartbeats. Forwarded proposals time out quickly, so they
//! have priority over appends, but get at most about half the bandwidth when the two compete.
//!
//! If several groups are catching up, their combined windows exceed the queue's capacity and some appends are
//! dropped, leaving a gap. The follower would reject the appends after the gap, and the leader's
//! retransmissions would duplicate those that are still queued before the gap. This wasted traffic could use most of
//! the bandwidth, so the queue allows neither gaps nor duplicates in a follower's appends. It also ignores the
//! retransmission of proposals that are still queued, for example behind those of other groups.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::Range,
};

use bytes::Bytes;

use crate::{
    consensus::{Envelope, LogIndex, Message, NodeId, Proposal, Term},
    group::GroupId,
};

/// The approximate size of a message in memory, without its entries.
const OVERHEAD: usize = 128;

/// Proposals have priority over queued appends until this many more bytes of proposals than of appends have
/// been sent.
const AHEAD_MAX: usize = 1 << 20;

/// A message and the group it belongs to.
#[derive(Clone)]
pub(crate) struct GroupMessage {
    pub(crate) group: GroupId,
    pub(crate) envelope: Envelope,
}

/// An item in a send queue.
pub(crate) enum Queued {
    Message(GroupMessage),
    /// A server heartbeat. It is queued even if the queue is full, because losing one would wake all quiesced
    /// groups that the two servers share.
    ServerHeartbeat(Bytes),
}

/// A bounded queue. When it is full, new messages are dropped.
#[derive(Default)]
pub(crate) struct Queue {
    control: Lane,
    proposals: Lane,
    appends: Lane,
    /// Proposal bytes sent while appends were queued, minus append bytes sent.
    proposals_ahead: usize,
    /// The index of the last queued entry for each follower.
    last_entries: BTreeMap<Follower, LogIndex>,
    /// The sequence number of the last proposal in each queued message.
    last_proposals: BTreeSet<(GroupId, u64)>,
}

/// An append's recipient and the leader's term.
type Follower = (GroupId, NodeId, Term);

/// A FIFO queue of messages.
#[derive(Default)]
struct Lane {
    waiting: VecDeque<Queued>,
    bytes: usize,
}

impl Queue {
    /// Adds a message, or returns it if there is no room within `max_bytes`. An append is ignored unless it
    /// extends those already queued for its follower, and so are proposals that are already queued.
    pub(crate) fn push(&mut self, queued: Queued, max_bytes: usize) -> Option<Queued> {
        let append = queued.as_append();
        if let Some((follower, span)) = &append
            && self.last_entries.get(follower).is_some_and(|last| !span.contains(last))
        {
            return None;
        }
        let last_proposal = queued.last_proposal();
        if last_proposal.is_some_and(|last| self.last_proposals.contains(&last)) {
            return None;
        }
        let message = if let Queued::Message(it) = &queued { Some(&it.envelope.message) } else { None };
        let lane = match message {
            Some(Message::AppendRequest { .. }) => &mut self.appends,
            Some(Message::Propose { .. }) => &mut self.proposals,
            _ => &mut self.control,
        };
        let bytes = queued.bytes();
        // Let a large message exceed the limit. Otherwise smaller messages could starve it.
        let needed = bytes.min(max_bytes / 32);
        if lane.bytes + needed > max_bytes && message.is_some() {
            return Some(queued);
        }
        lane.bytes += bytes;
        lane.waiting.push_back(queued);
        if let Some((follower, span)) = append {
            self.last_entries.insert(follower, span.end);
        }
        if let Some(last) = last_proposal {
            self.last_proposals.insert(last);
        }
        None
    }

    /// Removes the next message to send. Appends and proposals stay queued unless `has_room` is set.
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
            if let Some(last) = queued.last_proposal() {
                self.last_proposals.remove(&last);
            }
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

    /// Returns the number of queued messages and their total size in bytes.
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
    /// If this is an append with entries, returns its follower and the index range `previous..last`, where
    /// `previous` is the entry before the append's first one.
    fn as_append(&self) -> Option<(Follower, Range<LogIndex>)> {
        let Self::Message(GroupMessage { group, envelope }) = self else { return None };
        let Message::AppendRequest { previous, entries, .. } = &envelope.message else { return None };
        Some(((*group, envelope.to, envelope.term), previous.index..entries.last_id()?.index))
    }

    /// If this message forwards proposals, returns their group and the last sequence number.
    fn last_proposal(&self) -> Option<(GroupId, u64)> {
        let Self::Message(GroupMessage { group, envelope }) = self else { return None };
        let Message::Propose { order: Some(order), .. } = &envelope.message else { return None };
        Some((*group, order.last))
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
        Message::ProposeAccepted { sequences, .. }
        | Message::ProposeBuffered { sequences }
        | Message::ProposeRejected { sequences, .. } => 8 * sequences.len(),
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
        _ => 0,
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
