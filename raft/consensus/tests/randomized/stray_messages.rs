//! Messages from a node that was never a member, such as a misconfigured server in another cluster.

use bytes::Bytes;
use quorate_consensus::{Entries, EntryId, Envelope, LogIndex, Message, NodeId, Term};
use rand::RngExt as _;

use crate::world::World;

/// The sender of all stray messages. Messages to it are lost.
pub(crate) const STRANGER: NodeId = NodeId(99);

impl World {
    /// Delivers a stray message. It makes no false statement about committed entries, which no node could
    /// detect.
    pub(crate) fn deliver_stray_message(&mut self, at: usize) {
        if !self.runs(at) {
            return;
        }
        let current = self.nodes[at].raw().hard_state().term.0;
        let term = Term(match self.dice(4) {
            0 | 1 => current + self.random.random_range(0..4),
            2 => current + (1 << self.dice(64)),
            _ => [Term::MAX.0, u64::MAX, u64::MAX / 2][self.dice(3)],
        });
        let (last, commit) = (EntryId { term, index: LogIndex(1 << 40) }, LogIndex::ZERO);
        let message = match self.dice(7) {
            0 => Message::VoteRequest { last, priority: 0, committed: None, transfer: false },
            1 => Message::PreVoteRequest { last, priority: 0, committed: None },
            2 => Message::Heartbeat { commit, leader_commit: LogIndex::ZERO, echo: Bytes::new() },
            3 => Message::AppendRequest { previous: EntryId::ZERO, entries: Entries::EMPTY, commit },
            4 => Message::HeartbeatResponse { echo: Bytes::new(), applied: None },
            5 => Message::VoteResponse { granted: true, committed: None },
            _ => Message::AppendAccepted { matched: LogIndex(1) },
        };
        self.counts.count("stray messages");
        self.deliver(Envelope { from: STRANGER, to: self.nodes[at].id(), term, message });
        self.perhaps_act(at);
    }
}
