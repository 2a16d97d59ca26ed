//! Messages from nodes that are not members, and messages that arrive much too late.

use super::Done;
use crate::{
    counts::Count,
    nodes::{NodeCluster, Process},
    plan::{Claim, Target},
    workload::Workload,
};
use quorate::{Bytes, Entries, EntryId, Envelope, LogIndex, Message, NodeId, Term};

/// Values from here on are absolute terms. Smaller values are relative to the current term.
const ABSOLUTE: u64 = u64::MAX / 2;
/// The last index that a non-member claims to have in its log when it campaigns. No real log is that long.
const CLAIMED_INDEX: LogIndex = LogIndex(1 << 40);

impl<W: Workload> NodeCluster<W> {
    pub(super) fn inject_stray_message(
        &mut self,
        number: usize,
        from: NodeId,
        to: Target,
        claim: Claim,
        ahead: u64,
    ) -> Done {
        if self.position(from).is_some_and(|at| !self.group.nodes[at].is_retired) {
            return Err("the sender may be a member");
        }
        let node = &self.group.nodes[self.find(number, to)?];
        let Some(driver) = node.process.as_ref().and_then(Process::driver) else {
            return Err("the receiver is down");
        };
        let present = driver.raw().hard_state().term;
        let term = Term(if ahead >= ABSOLUTE { ahead } else { present.0.saturating_add(ahead) });
        let envelope = Envelope { from, to: node.id, term, message: message(claim, term) };
        self.counts.count(Count::FaultStrayMessage);
        self.send_stray_message(&envelope);
        Ok(())
    }
}

/// Returns the message that a non-member sends. It makes no false statement about the log or about committed entries.
fn message(claim: Claim, term: Term) -> Message {
    let last = EntryId { term, index: CLAIMED_INDEX };
    match claim {
        Claim::Vote => Message::VoteRequest { last, priority: 0, committed: None, transfer: false },
        Claim::PreVote => Message::PreVoteRequest { last, priority: 0, committed: None },
        Claim::Heartbeat => Message::Heartbeat { commit: LogIndex::ZERO, echo: Bytes::new() },
        Claim::Append => Message::AppendRequest {
            previous: EntryId::ZERO,
            entries: Entries::EMPTY,
            commit: LogIndex::ZERO,
        },
        Claim::Answer => Message::HeartbeatResponse { echo: Bytes::new() },
        Claim::Grant => Message::VoteResponse { granted: true, committed: None },
        Claim::Acknowledgement => Message::AppendAccepted { matched: LogIndex(1) },
    }
}
