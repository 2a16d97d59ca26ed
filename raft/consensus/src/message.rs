//! The messages between nodes.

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
    /// Who sent it.
    #[cfg_attr(feature = "serde", serde(deserialize_with = "crate::codec::serde::node"))]
    pub from: NodeId,
    /// Whom it is for.
    #[cfg_attr(feature = "serde", serde(deserialize_with = "crate::codec::serde::node"))]
    pub to: NodeId,
    /// The sender's term. A [`Message::PreVoteRequest`], and a response that grants it, carry the next term
    /// instead: the one in which the candidate would start its election.
    pub term: Term,
    /// The message itself.
    pub message: Message,
}

/// The position of a [`Message::Propose`] among those that a follower sends in one term. Both fields are
/// [sequence numbers](super::ForwardId::sequence), which have gaps and so cannot reveal a missing message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct ForwardOrder {
    /// The latest earlier proposal that was still unanswered when this message was sent.
    pub previous: Option<u64>,
    /// The last proposal of this message as it was sent. A driver may filter proposals out before `step`.
    pub last: u64,
}

/// What one node says to another.
// `repr(u8)` gives the enum a separate tag. Otherwise the compiler stores the tag in unused values of a
// field, from which it has to be decoded each time, and the kind of a message is checked several times on its
// way.
#[derive(Clone, PartialEq, Eq, Debug)]
#[repr(u8)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub enum Message {
    /// *Pre-candidate → voters.* Asks whether the voter would grant its vote (thesis §9.6). Changes no state
    /// of the receiver.
    PreVoteRequest {
        /// The last entry of the sender's log.
        last: EntryId,
        /// The sender's [`Config::election_priority`](super::Config::election_priority).
        priority: i64,
        /// The last entry that the sender knows to be committed. A voter that refuses learns its commit index
        /// from this, if it has the same entry.
        #[cfg_attr(feature = "serde", serde(deserialize_with = "crate::codec::serde::committed"))]
        committed: Option<EntryId>,
    },
    /// *Voter → pre-candidate.* Answers a pre-vote request. A refusal carries the voter's own term.
    PreVoteResponse {
        /// Whether the voter would vote for the receiver.
        granted: bool,
        /// With a refusal, the last entry that the voter knows to be committed. The candidate learns its
        /// commit index from this, if it has the same entry, and perhaps of a change of membership.
        #[cfg_attr(feature = "serde", serde(deserialize_with = "crate::codec::serde::committed"))]
        committed: Option<EntryId>,
    },
    /// *Candidate → voters.* Asks for the vote in this term (Figure 2, RequestVote).
    VoteRequest {
        /// Whether the current leader has asked the candidate to start this election (thesis §3.10). Then the
        /// leader's lease is no reason to refuse.
        transfer: bool,
        /// The last entry of the candidate's log.
        last: EntryId,
        /// The candidate's [`Config::election_priority`](super::Config::election_priority), or the highest priority if the
        /// leader has asked it to start the election.
        priority: i64,
        /// The last entry that the sender knows to be committed. A voter that refuses learns its commit index
        /// from this, if it has the same entry.
        #[cfg_attr(feature = "serde", serde(deserialize_with = "crate::codec::serde::committed"))]
        committed: Option<EntryId>,
    },
    /// *Voter → candidate.* Answers a vote request. It is sent only when the vote is durable.
    VoteResponse {
        /// Whether the voter votes for the receiver in this term.
        granted: bool,
        /// With a refusal, the last entry that the voter knows to be committed. The candidate learns its
        /// commit index from this, if it has the same entry, and perhaps of a change of membership.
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
    /// *Follower → leader.* The follower's log is equal to the leader's up to `matched`, and is durable up to
    /// there.
    AppendAccepted {
        /// The last index up to which the logs are equal.
        matched: LogIndex,
    },
    /// *Follower → leader.* The follower does not have the entry `previous` of an append.
    AppendRejected {
        /// The index of that `previous`.
        rejected: LogIndex,
        /// The last entry of the follower that could also be in the leader's log (the optimization in §5.3).
        hint: EntryId,
    },
    /// *Leader → follower.* Asks whether the follower still has an entry that it has acknowledged, because it
    /// has also rejected an append after that entry. If it has the entry, the rejection was late, and it does
    /// not answer.
    VerifyMatch {
        /// The last entry that the follower has acknowledged.
        matched: EntryId,
        /// How many losses of this follower the leader has handled. The answer contains the same number, so
        /// that the leader can ignore a late answer about a loss that it has repaired already.
        losses: u32,
    },
    /// *Follower → leader.* Answers a [`VerifyMatch`](Self::VerifyMatch): the follower's disk has lost the
    /// entry. It is sent only when the follower has stored on disk that it must not vote.
    EntriesLost {
        /// The last entry of the follower that could also be in the leader's log.
        hint: EntryId,
        /// That of the request.
        losses: u32,
    },
    /// *Leader → follower.* The leader has compacted entries that the follower still needs, so it sends its
    /// snapshot instead (§7).
    SnapshotRequest {
        /// The state that replaces the follower's log up to its last entry.
        snapshot: Box<Snapshot>,
    },
    /// *Leader → follower.* Shows that the leader is alive, and how far the **follower's** log is committed.
    Heartbeat {
        /// At most what the follower is known to hold.
        commit: LogIndex,
        /// The leader's own commit index, or 0 if it does not say. A new leader counts all entries of earlier
        /// terms, which may be committed (§8). This only shows how far behind the follower is.
        leader_commit: LogIndex,
        /// The follower copies this into its response. It tells to which round of heartbeats the response
        /// belongs, so that a late response does not confirm a newer read (thesis §6.4).
        echo: Bytes,
    },
    /// *Follower → leader.* Answers a heartbeat.
    ///
    /// This is also the answer to a leader of an older term. That leader sees the newer term in the envelope,
    /// and steps down.
    HeartbeatResponse {
        /// That of the heartbeat.
        echo: Bytes,
        /// The last entry that the follower has applied, if there is one and the follower says so. It only
        /// helps to choose the target of a transfer of leadership. The encodings have 0 for `None`.
        #[cfg_attr(feature = "serde", serde(with = "crate::codec::serde::optional_index"))]
        applied: Option<LogIndex>,
    },
    /// *Leader → follower.* Says how far the follower's log is committed, without asking for an answer.
    ///
    /// The next append or heartbeat would say the same, only later. So it does not matter much if this
    /// message is lost.
    CommitNotice {
        /// At most what the follower is known to hold.
        commit: LogIndex,
    },
    /// *Follower → leader.* Forwards proposals of the follower's clients. The receiver never forwards them
    /// again.
    Propose {
        /// The proposals, in the order in which they are to be appended.
        proposals: Vec<Proposal>,
        /// Lets the leader undo reordering by the network. With `None`, as from raft-rs, the leader handles
        /// the message on arrival.
        order: Option<ForwardOrder>,
    },
    /// *Leader → follower.* The leader has appended these proposals. It says so only to a follower that is
    /// behind, and might give them up before their entries arrive.
    ProposeAccepted {
        /// Their sequence numbers ([`ForwardId`](super::ForwardId)).
        sequences: Vec<u64>,
        /// The index of the first one. The others follow it directly.
        first: LogIndex,
    },
    /// *Leader → follower.* The leader has refused these proposals, and will never append them.
    ProposeRejected {
        /// Their sequence numbers ([`ForwardId`](super::ForwardId)).
        sequences: Vec<u64>,
        /// Whether the leader's storage has no room, so that it refuses all proposals.
        is_storage_full: bool,
    },
    /// *Follower → leader.* Asks the leader to transfer leadership to the follower (thesis §3.10).
    TransferRequest,
    /// *Leader → follower.* Tells the target of a transfer to start an election now. Its log is equal to the
    /// leader's.
    TimeoutNow,
    /// *Follower → leader.* Asks which index the follower must have applied to answer a read that begins now.
    ReadIndex {
        /// Identifies the read. The answer contains it too.
        token: Bytes,
    },
    /// *Leader → follower.* Answers a [`ReadIndex`](Self::ReadIndex).
    ReadIndexResponse {
        /// That of the request.
        token: Bytes,
        /// Everything that was committed when the request came is at or below this index.
        index: LogIndex,
    },
    /// *Follower of raft-rs → leader.* Its program has called `request_snapshot`. Until it has one, this is
    /// its answer to all appends and heartbeats. Nodes of this library never send it.
    SnapshotWanted {
        /// The follower's last entry. The snapshot must contain it, because the follower drops its log.
        index: LogIndex,
    },
}

impl Message {
    /// Whether only a leader sends this message to its followers, so that it shows who leads the sender's
    /// term.
    #[must_use]
    pub const fn shows_leader(&self) -> bool {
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
            | Self::ProposeRejected { .. }
            | Self::TransferRequest
            | Self::TimeoutNow
            | Self::ReadIndex { .. }
            | Self::ReadIndexResponse { .. } => false,
        }
    }

    /// The kind of message in one lower-case word or two, for logs, metrics and message diagrams.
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
            Self::ProposeRejected { .. } => "propose_rejected",
            Self::TransferRequest => "transfer_request",
            Self::TimeoutNow => "timeout_now",
            Self::ReadIndex { .. } => "read_index",
            Self::ReadIndexResponse { .. } => "read_index_response",
            Self::SnapshotWanted { .. } => "snapshot_wanted",
        }
    }
}

/// One line in the notation of the tests: `n1@3 → n2 VoteRequest last=3@1`.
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
            Self::SnapshotRequest { snapshot } => write!(f, "SnapshotRequest last={}", snapshot.last),
            Self::Heartbeat { commit, echo, .. } => write!(f, "Heartbeat commit={commit}{}", show_echo(echo)),
            Self::HeartbeatResponse { echo, .. } => write!(f, "HeartbeatResponse{}", show_echo(echo)),
            Self::CommitNotice { commit } => write!(f, "CommitNotice commit={commit}"),
            Self::Propose { proposals, .. } => write!(f, "Propose count={}", proposals.len()),
            Self::ProposeAccepted { first, .. } => write!(f, "ProposeAccepted first={first}"),
            Self::ProposeRejected { sequences, .. } => write!(f, "ProposeRejected count={}", sequences.len()),
            Self::TransferRequest => f.write_str("TransferRequest"),
            Self::TimeoutNow => f.write_str("TimeoutNow"),
            Self::ReadIndex { .. } => f.write_str("ReadIndex"),
            Self::ReadIndexResponse { index, .. } => write!(f, "ReadIndexResponse index={index}"),
            Self::SnapshotWanted { index } => write!(f, "SnapshotWanted index={index}"),
        }
    }
}

/// Shows the entry only if there is one.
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
