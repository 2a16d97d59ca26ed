//! Messages exchanged between nodes.

use alloc::{boxed::Box, format, string::String, vec::Vec};
use core::fmt;

use bytes::Bytes;

use super::{
    entries::Entries,
    entry::Proposal,
    storage::Snapshot,
    types::{EntryId, LogIndex, NodeId, Term},
};

/// A message with its sender, its receiver and its term.
#[derive(Clone, PartialEq, Eq, Debug)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Envelope {
    /// The sender.
    #[cfg_attr(feature = "serde", serde(deserialize_with = "crate::codec::serde::node"))]
    pub from: NodeId,
    /// The receiver.
    #[cfg_attr(feature = "serde", serde(deserialize_with = "crate::codec::serde::node"))]
    pub to: NodeId,
    /// The sender's term. A [`Message::PreVoteRequest`], and a response that grants it, carry the next term
    /// instead: the one in which the candidate would start its election.
    pub term: Term,
    /// The message itself.
    pub message: Message,
}

/// The position of a [`Message::Propose`] among those that a follower sends in one term. Both fields are
/// [sequence numbers](super::ForwardId::sequence), which have gaps, so the leader needs `previous` to detect
/// a missing message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct ForwardOrder {
    /// The most recent proposal still awaiting a response when this message was sent.
    pub previous: Option<u64>,
    /// The last proposal in this message when it was sent. The leader cannot derive this from the message,
    /// because a driver may filter proposals out before `step`.
    pub last: u64,
}

/// A Raft protocol message.
// `repr(u8)` forces an explicit tag. Otherwise the compiler packs the tag into a field's niche, and must
// decode it on each of the several matches that a message passes through.
#[derive(Clone, PartialEq, Eq, Debug)]
#[repr(u8)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub enum Message {
    /// *Pre-candidate → voters.* Asks whether the voter would grant its vote (thesis §9.6). Does not change
    /// the receiver's state.
    PreVoteRequest {
        /// The last entry of the sender's log.
        last: EntryId,
        /// The sender's [`Config::election_priority`](super::Config::election_priority).
        priority: i64,
        /// The sender's last committed entry. A voter that rejects the request but has this entry advances
        /// its commit index to it.
        #[cfg_attr(feature = "serde", serde(deserialize_with = "crate::codec::serde::committed"))]
        committed: Option<EntryId>,
    },
    /// *Voter → pre-candidate.* Responds to a pre-vote request. A rejection carries the voter's own term.
    PreVoteResponse {
        /// Whether the voter would vote for the receiver.
        granted: bool,
        /// On rejection, the voter's last committed entry. A candidate that has this entry advances its
        /// commit index to it, which may commit a membership change.
        #[cfg_attr(feature = "serde", serde(deserialize_with = "crate::codec::serde::committed"))]
        committed: Option<EntryId>,
    },
    /// *Candidate → voters.* Requests a vote in this term (Figure 2, RequestVote).
    VoteRequest {
        /// Whether this election is part of a leadership transfer (thesis §3.10). If so, voters disregard the
        /// leader's lease.
        transfer: bool,
        /// The last entry of the candidate's log.
        last: EntryId,
        /// The candidate's [`Config::election_priority`](super::Config::election_priority), or the highest priority if the
        /// leader has asked it to start the election.
        priority: i64,
        /// The sender's last committed entry. A voter that rejects the request but has this entry advances
        /// its commit index to it.
        #[cfg_attr(feature = "serde", serde(deserialize_with = "crate::codec::serde::committed"))]
        committed: Option<EntryId>,
    },
    /// *Voter → candidate.* Responds to a vote request. Sent only after the vote is durable.
    VoteResponse {
        /// Whether the voter votes for the receiver in this term.
        granted: bool,
        /// On rejection, the voter's last committed entry. A candidate that has this entry advances its
        /// commit index to it, which may commit a membership change.
        #[cfg_attr(feature = "serde", serde(deserialize_with = "crate::codec::serde::committed"))]
        committed: Option<EntryId>,
    },
    /// *Leader → follower.* Replicates entries: `entries` follow directly after `previous` (Figure 2,
    /// AppendEntries).
    AppendRequest {
        /// The entry that directly precedes `entries`.
        previous: EntryId,
        /// The entries after `previous`. There may be none, if the leader only wants to know whether the
        /// follower has `previous`.
        entries: Entries,
        /// The leader's commit index.
        commit: LogIndex,
    },
    /// *Follower → leader.* The follower's log is durable and matches the leader's up to `matched`.
    AppendAccepted {
        /// The highest index at which the logs are known to match.
        matched: LogIndex,
    },
    /// *Follower → leader.* The follower lacks an append's `previous` entry.
    AppendRejected {
        /// The index of the missing `previous` entry.
        rejected: LogIndex,
        /// The follower's last entry that could also be in the leader's log (the optimization in §5.3).
        hint: EntryId,
    },
    /// *Leader → follower.* Asks whether the follower still has an entry that it both acknowledged and
    /// reported missing. If it does, the rejection was stale, and the follower does not respond.
    VerifyMatch {
        /// The last entry that the follower has acknowledged.
        matched: EntryId,
        /// The number of data loss reports that the leader has handled for this follower. The response echoes
        /// it, so the leader can ignore stale reports.
        losses: u32,
    },
    /// *Follower → leader.* Responds to [`VerifyMatch`](Self::VerifyMatch) that the entry was lost. Sent only
    /// after the follower has durably recorded that it must not vote.
    EntriesLost {
        /// The follower's last entry that could also be in the leader's log.
        hint: EntryId,
        /// Copied from the request.
        losses: u32,
    },
    /// *Leader → follower.* The leader has compacted entries that the follower still needs, so it sends its
    /// snapshot instead (§7).
    SnapshotRequest {
        /// The snapshot, which replaces the log entries that it covers.
        snapshot: Box<Snapshot>,
        /// The size of the snapshot's data when the leader created this message. The receiver rejects data of
        /// another size, so a transport that delivers different data on purpose must update this. With `None`, as
        /// from raft-rs, there is no check.
        size: Option<u64>,
    },
    /// *Leader → follower.* Signals that the leader is alive, and carries the commit index for **this
    /// follower**.
    Heartbeat {
        /// The commit index, capped at the follower's match index.
        commit: LogIndex,
        /// The leader's own commit index, or 0 if not provided. A new leader raises the value to cover all
        /// entries from earlier terms, since they may be committed (§8). Used to measure follower lag. Other
        /// Raft libraries do not provide it, so it also shows that the leader ignores duplicate proposals.
        leader_commit: LogIndex,
        /// Identifies the heartbeat round. The follower echoes it, so that a stale response cannot confirm a
        /// newer read (thesis §6.4).
        echo: Bytes,
    },
    /// *Follower → leader.* Responds to a heartbeat.
    ///
    /// Also sent to a stale leader, which sees the newer term in the envelope and steps down.
    HeartbeatResponse {
        /// Copied from the heartbeat.
        echo: Bytes,
        /// The follower's applied index, if nonzero and provided. Used only to choose a leadership transfer
        /// target, so a slow follower may understate it. `None` is encoded as 0.
        #[cfg_attr(feature = "serde", serde(with = "crate::codec::serde::optional_index"))]
        applied: Option<LogIndex>,
    },
    /// *Leader → follower.* Updates the follower's commit index. Needs no response.
    ///
    /// Losing this message only causes a delay: the next append or heartbeat carries the same information.
    CommitNotice {
        /// The commit index, capped at the follower's match index.
        commit: LogIndex,
    },
    /// *Follower → leader.* Forwards client proposals. The receiver never forwards them again. The follower
    /// may retransmit them in the same term, and the leader appends each at most once.
    Propose {
        /// The proposals, in the order in which they are to be appended.
        proposals: Vec<Proposal>,
        /// Lets the leader undo reordering by the network. With `None`, as from raft-rs, the leader handles
        /// the message on arrival.
        order: Option<ForwardOrder>,
    },
    /// *Leader → follower.* The leader appended these proposals. Sent only to a lagging follower, whose
    /// proposals might otherwise time out before the entries arrive.
    ProposeAccepted {
        /// The proposals' sequence numbers ([`ForwardId`](super::ForwardId)).
        sequences: Vec<u64>,
        /// The log index of the first proposal. The others have consecutive indexes.
        first: LogIndex,
    },
    /// *Leader → follower.* The leader holds back these `Propose` messages, because it lacks an earlier one. Sent
    /// on every tick until the follower has retransmitted what is missing, like a selective acknowledgment in TCP.
    ProposeBuffered {
        /// The [`last`](ForwardOrder::last) sequence number of each message, in ascending order.
        sequences: Vec<u64>,
    },
    /// *Leader → follower.* The leader rejected these proposals, and will never append them.
    #[cfg_attr(feature = "serde", serde(rename = "ProposeRefused"))]
    ProposeRejected {
        /// The proposals' sequence numbers ([`ForwardId`](super::ForwardId)).
        sequences: Vec<u64>,
        /// Whether the leader is rejecting all proposals because its storage is full.
        is_storage_full: bool,
    },
    /// *Follower → leader.* Asks the leader to transfer leadership to the follower (thesis §3.10).
    TransferRequest,
    /// *Leader → follower.* Tells a caught-up leadership transfer target to start an election immediately.
    TimeoutNow,
    /// *Follower → leader.* Requests the index that the follower must apply before serving a read that starts
    /// now.
    ReadIndex {
        /// Identifies the request. Echoed in the response.
        token: Bytes,
    },
    /// *Leader → follower.* Responds to [`ReadIndex`](Self::ReadIndex).
    ReadIndexResponse {
        /// Copied from the request.
        token: Bytes,
        /// The read index, which covers every entry committed before the request arrived.
        index: LogIndex,
    },
    /// *raft-rs follower → leader.* The follower's application called `request_snapshot`. The follower sends
    /// this in response to every append and heartbeat until it receives a snapshot. Quorate nodes never send
    /// it.
    SnapshotWanted {
        /// The follower's last entry. The snapshot must contain it, because the follower drops its log.
        index: LogIndex,
    },
}

impl Message {
    /// Whether this is a leader-to-follower message that identifies its sender as the leader of its term.
    #[must_use]
    pub const fn is_from_leader(&self) -> bool {
        match self {
            Self::AppendRequest { .. }
            | Self::VerifyMatch { .. }
            | Self::SnapshotRequest { .. }
            | Self::Heartbeat { .. }
            | Self::CommitNotice { .. } => true,
            Self::PreVoteRequest { .. }
            | Self::PreVoteResponse { .. }
            | Self::VoteRequest { .. }
            | Self::VoteResponse { .. }
            | Self::AppendAccepted { .. }
            | Self::AppendRejected { .. }
            | Self::EntriesLost { .. }
            | Self::SnapshotWanted { .. }
            | Self::HeartbeatResponse { .. }
            | Self::Propose { .. }
            | Self::ProposeAccepted { .. }
            | Self::ProposeBuffered { .. }
            | Self::ProposeRejected { .. }
            | Self::TransferRequest
            | Self::TimeoutNow
            | Self::ReadIndex { .. }
            | Self::ReadIndexResponse { .. } => false,
        }
    }

    /// The message type in snake case, for logs, metrics and sequence diagrams.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        match self {
            Self::PreVoteRequest { .. } => "pre_vote_request",
            Self::PreVoteResponse { .. } => "pre_vote_response",
            Self::VoteRequest { .. } => "vote_request",
            Self::VoteResponse { .. } => "vote_response",
            Self::AppendRequest { .. } => "append_request",
            Self::AppendAccepted { .. } => "append_accepted",
            Self::AppendRejected { .. } => "append_rejected",
            Self::VerifyMatch { .. } => "verify_match",
            Self::EntriesLost { .. } => "entries_lost",
            Self::SnapshotRequest { .. } => "snapshot_request",
            Self::Heartbeat { .. } => "heartbeat",
            Self::HeartbeatResponse { .. } => "heartbeat_response",
            Self::CommitNotice { .. } => "commit_notice",
            Self::Propose { .. } => "propose",
            Self::ProposeAccepted { .. } => "propose_accepted",
            Self::ProposeBuffered { .. } => "propose_buffered",
            Self::ProposeRejected { .. } => "propose_rejected",
            Self::TransferRequest => "transfer_request",
            Self::TimeoutNow => "timeout_now",
            Self::ReadIndex { .. } => "read_index",
            Self::ReadIndexResponse { .. } => "read_index_response",
            Self::SnapshotWanted { .. } => "snapshot_wanted",
        }
    }
}

/// Formats the envelope as in the test scripts: `n1@3 → n2 VoteRequest last=3@1`.
impl fmt::Display for Envelope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{} → {} {}", self.from, self.term, self.to, self.message)
    }
}

impl fmt::Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::PreVoteRequest { last, priority, committed } => {
                write!(
                    f,
                    "PreVoteRequest last={last}{}{}",
                    show_priority(*priority),
                    show_committed(*committed)
                )
            }
            Self::PreVoteResponse { granted, committed } => {
                write!(f, "PreVoteResponse granted={granted}{}", show_committed(*committed))
            }
            Self::VoteRequest { last, priority, committed, transfer } => {
                let transfer = if *transfer { " transfer" } else { "" };
                let priority = show_priority(*priority);
                let committed = show_committed(*committed);
                write!(f, "VoteRequest last={last}{priority}{committed}{transfer}")
            }
            Self::VoteResponse { granted, committed } => {
                write!(f, "VoteResponse granted={granted}{}", show_committed(*committed))
            }
            Self::AppendRequest { previous, entries, commit } => {
                write!(f, "AppendRequest previous={previous} entries={entries} commit={commit}")
            }
            Self::AppendAccepted { matched } => write!(f, "AppendAccepted matched={matched}"),
            Self::AppendRejected { rejected, hint } => {
                write!(f, "AppendRejected rejected={rejected} hint={hint}")
            }
            Self::VerifyMatch { matched, losses } => {
                write!(f, "VerifyMatch matched={matched} losses={losses}")
            }
            Self::EntriesLost { hint, losses } => write!(f, "EntriesLost hint={hint} losses={losses}"),
            Self::SnapshotRequest { snapshot, .. } => write!(f, "SnapshotRequest last={}", snapshot.last),
            Self::Heartbeat { commit, echo, .. } => write!(f, "Heartbeat commit={commit}{}", show_echo(echo)),
            Self::HeartbeatResponse { echo, .. } => write!(f, "HeartbeatResponse{}", show_echo(echo)),
            Self::CommitNotice { commit } => write!(f, "CommitNotice commit={commit}"),
            Self::Propose { proposals, .. } => write!(f, "Propose count={}", proposals.len()),
            Self::ProposeAccepted { first, .. } => write!(f, "ProposeAccepted first={first}"),
            Self::ProposeBuffered { sequences } => write!(f, "ProposeBuffered count={}", sequences.len()),
            Self::ProposeRejected { sequences, .. } => write!(f, "ProposeRejected count={}", sequences.len()),
            Self::TransferRequest => f.write_str("TransferRequest"),
            Self::TimeoutNow => f.write_str("TimeoutNow"),
            Self::ReadIndex { .. } => f.write_str("ReadIndex"),
            Self::ReadIndexResponse { index, .. } => write!(f, "ReadIndexResponse index={index}"),
            Self::SnapshotWanted { index } => write!(f, "SnapshotWanted index={index}"),
        }
    }
}

fn show_committed(committed: Option<EntryId>) -> String {
    committed.map_or_else(String::new, |committed| format!(" committed={committed}"))
}

/// Shows a priority only if it is not the default.
fn show_priority(priority: i64) -> String {
    match priority {
        0 => String::new(),
        i64::MAX => " priority=highest".into(),
        priority => format!(" priority={priority}"),
    }
}

/// Shows the echo of a heartbeat only if it is not empty.
fn show_echo(echo: &[u8]) -> String {
    let digits: Vec<_> = echo.iter().skip_while(|byte| **byte == 0).map(|byte| format!("{byte:x}")).collect();
    if echo.is_empty() { String::new() } else { format!(" echo={}", digits.concat()) }
}

#[cfg(test)]
mod tests {
    use super::Envelope;

    #[test]
    fn envelope_is_at_most_80_bytes() {
        assert!(size_of::<Envelope>() <= 80, "{}", size_of::<Envelope>());
    }
}
