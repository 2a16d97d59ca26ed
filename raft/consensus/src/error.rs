//! Error types of the Raft core, one per operation.

use alloc::{
    borrow::ToOwned,
    string::{String, ToString},
};

use super::{
    config::ConfigError,
    quorum::ChangeError,
    storage::StorageError,
    types::{EntryId, LogIndex, NodeId, Term},
};

/// An error creating a node from its configuration and storage.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum NewError {
    /// The configuration is not valid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// Storage could not be read.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The storage was initialized incorrectly.
    #[error(transparent)]
    Usage(#[from] UsageError),
    /// [`Storage::last_index`](super::Storage::last_index) contradicts the storage's other methods.
    #[error(
        "the storage has a bug: Storage::last_index returned {last}, but first_index or term shows that the \
         log reaches index {reached}; test the storage with the conformance suite"
    )]
    WrongLastIndex {
        /// The result of `last_index`.
        last: LogIndex,
        /// A higher index that is in the log, or that was compacted.
        reached: LogIndex,
    },
    /// The log lost entries that were committed, so this node may have forgotten what it promised.
    #[error(
        "log entries were lost: the stored commit index is {commit}, but the log ends at {last}; replace \
         this node with one that has a new ID and empty storage"
    )]
    CommitBeyondLog {
        /// The commit index in the hard state.
        commit: LogIndex,
        /// The last entry in the log.
        last: LogIndex,
    },
    /// The state machine has applied entries that are not in the log.
    #[error(
        "the state machine has applied entry {applied}, but the log ends at {last}: either entries \
         were lost, or the state machine belongs to a different log"
    )]
    AppliedBeyondLog {
        /// [`Config::applied`](super::Config::applied).
        applied: LogIndex,
        /// The last entry in the log.
        last: LogIndex,
    },
    /// The state machine needs the snapshot, but storage did not return it.
    #[error(
        "the state machine is at index {applied} and needs the snapshot at {snapshot}, which \
         Storage::snapshot did not return; check that Config::applied matches the state machine"
    )]
    SnapshotMissing {
        /// [`Config::applied`](super::Config::applied).
        applied: LogIndex,
        /// [`RaftState::snapshot_index`](super::RaftState::snapshot_index).
        snapshot: LogIndex,
    },
    /// The log does not continue where the snapshot ends.
    #[error(
        "the snapshot ends at entry {snapshot}, but the log spans {first} to {last}: entries were lost, or \
         Storage::initial_state did not return the latest snapshot index"
    )]
    SnapshotOutsideLog {
        /// [`RaftState::snapshot_index`](super::RaftState::snapshot_index).
        snapshot: LogIndex,
        /// The first entry in the log.
        first: LogIndex,
        /// The last entry in the log.
        last: LogIndex,
    },
    /// The term or the last index is implausibly large.
    #[error("storage is corrupt: term {term} or last index {last} is out of range")]
    Overflow {
        /// The term in the hard state.
        term: Term,
        /// The index of the last entry.
        last: LogIndex,
    },
    /// The log has an entry with a higher term than the hard state.
    #[error("the hard state was lost: its term is {term}, but the log ends in term {last_term}")]
    TermBehindLog {
        /// The term in the hard state.
        term: Term,
        /// The term of the last entry.
        last_term: Term,
    },
}

crate::debug_with_message! {
    NewError: Config, Storage, Usage, WrongLastIndex, CommitBeyondLog, AppliedBeyondLog, SnapshotMissing,
    SnapshotOutsideLog, Overflow, TermBehindLog
}

/// An error producing a [`Ready`](super::Ready) or a [snapshot](super::RawNode::create_snapshot). If `ready`
/// fails, stop the node.
#[derive(thiserror::Error)]
pub enum ReadyError {
    /// The log cannot be read.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The driver misused the API.
    #[error(transparent)]
    Usage(#[from] UsageError),
}

crate::debug_with_message!(ReadyError: Storage, Usage);

/// API misuse by the driver that would have produced incorrect results.
///
/// The node ignores the offending call. From then on, [`RawNode::ready`](super::RawNode::ready) returns this
/// error, so the node stops sending messages and applying entries.
/// `RawNode::new` returns the errors that it detects in storage.
///
/// Other mistakes are harmless. A driver may duplicate, skip or reorder its reports. Dropping messages or sending them
/// twice is equivalent to an unreliable network. Ignoring the outcomes in a `Ready`, such as its reads, only leaves the
/// driver's clients without a response. `docs/design.md` lists the requirements that the node cannot check.
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum UsageError {
    /// A new `Ready` was requested before the previous one was advanced.
    #[error(
        "Ready {number} was not advanced, so its work may be lost; pass each Ready to advance or \
         advance_append_async before requesting the next"
    )]
    NotAdvanced {
        /// The number of the last `Ready`.
        number: u64,
    },
    /// A `Ready` was advanced twice, advanced on the wrong node, or reported before the node produced it.
    #[error("unexpected Ready {number}; advance each Ready exactly once, on the node that produced it")]
    UnexpectedReady {
        /// The number of the offending `Ready`.
        number: u64,
    },
    /// A write was reported as durable, but is missing from the node's storage.
    #[error(
        "Ready {number} was reported as durable, but is missing from storage: either StorageWriter::write \
         was not called on the storage passed to RawNode::new, or that storage has a bug"
    )]
    NotWritten {
        /// The number that was reported.
        number: u64,
    },
    /// A `Ready` was advanced with a snapshot still in [`Ready::restore`](super::Ready::restore).
    #[error(
        "the state machine was not restored from the snapshot at {last}; restore it from \
         `ready.restore.take()`"
    )]
    NotRestored {
        /// The last entry of the snapshot.
        last: EntryId,
    },
    /// An entry was reported as applied before a `Ready` dispatched it to the state machine.
    #[error(
        "entry {index} was reported as applied, but only entries up to {dispatched} were dispatched; apply \
         Ready::committed_entries, not Ready::entries"
    )]
    NotDispatched {
        /// The index that was reported.
        index: LogIndex,
        /// The last entry dispatched to the state machine.
        dispatched: LogIndex,
    },
    /// A membership change entry has data that cannot be decoded.
    #[error(
        "cannot decode the membership change in entry {id}; convert raft-rs entries with \
         wire::decode_entry instead of copying their fields"
    )]
    UnreadableChange {
        /// The entry.
        id: EntryId,
    },
    /// The node joined an existing cluster, but was initialized with voters that could elect their own
    /// leader.
    #[error(
        "entry {id} shows that this node's initial voters differ from the cluster's, so its state may have \
         diverged; replace it with a node that has a new ID and an empty membership"
    )]
    OtherCluster {
        /// The first membership change in the cluster's log.
        id: EntryId,
    },
}

crate::debug_with_message! {
    UsageError: NotAdvanced, UnexpectedReady, NotWritten, NotRestored, NotDispatched, UnreadableChange,
    OtherCluster
}

/// The reason a proposal was rejected. A rejected proposal is never appended to any log.
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ProposeError {
    /// No leader is known: an election is in progress, this node is partitioned, or this node is a leader
    /// that has been removed from the voters.
    #[error("no leader is known; retry after an election timeout")]
    NoLeader,
    /// This node is not the leader and does not forward the proposal.
    #[error("this node is not the leader; retry on node {leader}")]
    NotLeader {
        /// The leader.
        leader: NodeId,
    },
    /// The proposal is restricted to a specific term, and this node is not the leader in that term.
    #[error("this node is not the leader in term {term}; recompute the command from the current state")]
    NotLeaderInTerm {
        /// The required term.
        term: Term,
    },
    /// The proposal is larger than [`Config::max_entry_bytes`](super::Config::max_entry_bytes). On a
    /// follower, the limit applies to the total size of commands that are proposed together.
    #[error("proposal of {size} bytes exceeds max_entry_bytes ({max})")]
    TooLarge {
        /// The proposal's size in bytes.
        size: usize,
        /// The limit in bytes.
        max: usize,
    },
    /// A leadership transfer is in progress. A new leader is expected shortly.
    #[error("leadership transfer to node {to} in progress; retry there")]
    TransferringLeadership {
        /// The transfer target.
        to: NodeId,
    },
    /// The leader's storage is full ([`RawNode::set_storage_full`](super::RawNode::set_storage_full)).
    #[error("the leader's disk is full; retry after freeing disk space")]
    StorageFull,
    /// Too many entries are not committed yet, or not durable on the leader's own disk
    /// ([`Config::max_uncommitted_bytes`](super::Config::max_uncommitted_bytes)). A follower applies the same
    /// limit to the proposals that it forwards.
    #[error("too much uncommitted data ({uncommitted} bytes): overloaded or no quorum; retry with backoff")]
    Busy {
        /// The total size of the pending entries, in bytes.
        uncommitted: usize,
    },
}

crate::debug_with_message! {
    ProposeError: NoLeader, NotLeader, NotLeaderInTerm, TooLarge, TransferringLeadership, StorageFull, Busy
}

/// The reason a membership change was rejected. The change was not appended to any log.
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ConfChangeError {
    /// Only a leader can change the membership.
    #[error("this node is not the leader; propose the change on the leader ({})", known(*leader))]
    NotLeader {
        /// The leader, if it is known.
        leader: Option<NodeId>,
    },
    /// An earlier change is not applied yet. Only one change can be in progress.
    #[error("membership change at index {index} is not applied yet (applied index {applied}); retry later")]
    InFlight {
        /// The highest index that may hold a pending change.
        index: LogIndex,
        /// The applied index.
        applied: LogIndex,
    },
    /// The leader has not committed an entry of its own term yet.
    #[error("the leader has not committed an entry in its term yet; retry shortly")]
    TermNotCommitted,
    /// Leadership is being transferred.
    #[error("leadership transfer to node {to} in progress; retry there")]
    TransferringLeadership {
        /// The transfer target.
        to: NodeId,
    },
    /// The change, with its contexts and the current membership, does not fit in a message.
    #[error("membership change of {size} bytes exceeds the limit of {max}; raise max_entry_bytes")]
    TooLarge {
        /// The entry's size in bytes.
        size: usize,
        /// The larger of [`Config::max_entry_bytes`](super::Config::max_entry_bytes) and
        /// [`Config::max_message_bytes`](super::Config::max_message_bytes).
        max: usize,
    },
    /// The change is not possible in the current membership.
    #[error(transparent)]
    Change(#[from] ChangeError),
}

crate::debug_with_message! {
    ConfChangeError: NotLeader, InFlight, TermNotCommitted, TransferringLeadership, TooLarge, Change
}

/// The reason a leadership transfer was rejected.
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TransferError {
    /// This node is not the leader.
    #[error("this node is not the leader; retry on the leader ({})", known(*leader))]
    NotLeader {
        /// The leader, if it is known.
        leader: Option<NodeId>,
    },
    /// The target is already the leader.
    #[error("this node is already the leader")]
    AlreadyLeader,
    /// The target cannot be elected.
    #[error("node {to} is not a voter, so it cannot become leader")]
    NotVoter {
        /// The target.
        to: NodeId,
    },
    /// A transfer to the same target is already in progress.
    #[error("leadership transfer to node {to} is already in progress")]
    InProgress {
        /// The target.
        to: NodeId,
    },
}

crate::debug_with_message!(TransferError: NotLeader, AlreadyLeader, NotVoter, InProgress);

/// Formats an optional leader ID for an error message.
fn known(leader: Option<NodeId>) -> String {
    leader.map_or_else(|| "currently unknown".to_owned(), |leader| leader.to_string())
}

/// The reason a read was rejected.
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReadError {
    /// Lease reads are disabled.
    #[error("lease reads are disabled; set lease_reads on every node to enable them")]
    LeaseReadsDisabled,
    /// No leader is known: an election is in progress, or this node is partitioned. `verify_leader` also
    /// returns this error on any node that is not the leader.
    #[error("no leader is known; retry after an election timeout")]
    NoLeader,
    /// Too many reads are pending. The limit is 65,536 per node.
    #[error("too many pending reads ({pending}): overloaded or no quorum; retry with backoff")]
    Busy {
        /// The number of pending reads.
        pending: usize,
    },
}

crate::debug_with_message!(ReadError: LeaseReadsDisabled, NoLeader, Busy);

/// The reason a node cannot start an election.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum CampaignError {
    /// The node is already the leader.
    #[error("this node is already the leader")]
    AlreadyLeader,
    /// The node is not a voter in the current membership.
    #[error("this node is not a voter")]
    NotVoter,
    /// The term has reached its maximum value.
    #[error("maximum term reached: the hard state of this node or a peer is corrupt")]
    LastTerm,
    /// The leader's lease may rely on this node not to vote
    /// ([`Config::lease_reads`](super::Config::lease_reads)).
    #[error("the leader may still hold a lease; retry after an election timeout")]
    BoundByLease,
    /// This node's storage has lost acknowledged entries, and possibly votes.
    #[error("this node has lost acknowledged entries and is waiting for a leader to retransmit them")]
    LostEntries,
    /// A snapshot from the leader is being written.
    #[error("a snapshot is being installed; retry once it is durable")]
    InstallingSnapshot,
    /// This node is the target of a leadership transfer, but its storage is full
    /// ([`RawNode::set_storage_full`](super::RawNode::set_storage_full)).
    #[error("this node cannot become leader because its disk is full")]
    StorageFull,
    /// A membership change is committed but not yet applied, so this node's voter set is out of date.
    #[error("a committed membership change is not applied yet; handle the next Ready first")]
    UnappliedChange,
}

crate::debug_with_message! {
    CampaignError: AlreadyLeader, NotVoter, LastTerm, BoundByLease, LostEntries, InstallingSnapshot,
    StorageFull, UnappliedChange
}

/// The reason a message was rejected. The node remains usable, though it may have adopted the message's term
/// and accepted the sender as leader.
///
/// Only messages that no correct node could have sent are errors. Stale messages, such as responses from a
/// removed node, are ignored and counted in [`Status::ignored`](super::Status::ignored).
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum StepError {
    /// The message is for another node, or comes from this node itself.
    #[error(
        "message from node {from} to node {to} was delivered to node {id}; check the transport's addresses"
    )]
    Misdirected {
        /// The sender.
        from: NodeId,
        /// The intended receiver.
        to: NodeId,
        /// This node.
        id: NodeId,
    },
    /// The message's term is implausibly large.
    #[error("node {from} sent out-of-range term {term}: its hard state is corrupt")]
    TermOverflow {
        /// The sender.
        from: NodeId,
        /// The value in the message.
        term: Term,
    },
    /// The snapshot's last entry has term 0, a term higher than the leader's, or an out-of-range index.
    #[error("node {from} sent a snapshot whose last entry {last} is invalid in term {term}")]
    MalformedSnapshot {
        /// The sender.
        from: NodeId,
        /// The last entry of the snapshot.
        last: EntryId,
        /// The sender's term.
        term: Term,
    },
    /// The snapshot's membership has no voters, so nothing could ever be committed again.
    #[error("node {from} sent a snapshot at {last} whose membership has no voters")]
    SnapshotWithoutVoters {
        /// The sender.
        from: NodeId,
        /// The last entry of the snapshot.
        last: EntryId,
    },
    /// The snapshot's data was lost or altered in transit. The leader sends the snapshot again.
    #[error(
        "node {from} sent a snapshot of {sent} bytes, but {received} bytes arrived; the transport must deliver \
         all of the snapshot's data, which `wire::encode_without_data` omits"
    )]
    SnapshotSizeMismatch {
        /// The sender.
        from: NodeId,
        /// The size that the sender recorded in the message.
        sent: u64,
        /// The size of the data in the message.
        received: u64,
    },
    /// Two nodes claim to lead the same term (Figure 3, Election Safety).
    #[error(
        "nodes {from} and {leader} both claim to be leader in term {term}: two nodes share an ID, or a \
         node lost its disk"
    )]
    SecondLeader {
        /// The node that claims to lead.
        from: NodeId,
        /// The leader that this node knows, which may be this node itself.
        leader: NodeId,
        /// The term in question.
        term: Term,
    },
    /// This node elected itself as the sole voter, but another node claims to be its leader.
    #[error(
        "node {from} leads a different cluster, and this node is the sole voter of its own; a joining node \
         must start with an empty membership"
    )]
    OtherCluster {
        /// The other leader.
        from: NodeId,
    },
    /// The entries are not contiguous with the message's previous entry, or have a higher term than the
    /// leader.
    #[error(
        "node {from} sent a malformed append: the entries do not follow {previous}, or are newer than term {term}"
    )]
    MalformedAppend {
        /// The sender.
        from: NodeId,
        /// The message's previous entry.
        previous: EntryId,
        /// The sender's term.
        term: Term,
    },
    /// A follower has acknowledged entries that this leader does not have.
    #[error("node {from} acknowledged entry {matched}, but the leader's log ends at {last}")]
    MatchedBeyondLog {
        /// The sender.
        from: NodeId,
        /// The value in the message.
        matched: LogIndex,
        /// The last index of the local log.
        last: LogIndex,
    },
    /// The leader's log conflicts with an entry committed on this node, so the leader is missing an
    /// acknowledged entry. The node keeps its log, and rejects snapshots until a leader proves that it has
    /// the committed entries.
    #[error(
        "this node has committed entries which the leader lacks ({ours} here, {theirs} on node {leader}) \
         because a node voted after losing data; stop this node and keep its data, which may be the only \
         copy"
    )]
    CommittedLogDiverged {
        /// The leader.
        leader: NodeId,
        /// The leader's entry.
        theirs: EntryId,
        /// This node's committed entry.
        ours: EntryId,
    },
    /// The leader's view of [`CommittedLogDiverged`](Self::CommittedLogDiverged).
    #[error(
        "node {from} has committed entries which the leader lacks (such as {theirs}) because a node voted \
         after losing data; stop node {from} and keep its data, which may be the only copy"
    )]
    FollowerLogDiverged {
        /// The follower.
        from: NodeId,
        /// The follower's committed entry.
        theirs: EntryId,
    },
    /// The leader sent a commit index beyond the end of this node's log.
    #[error(
        "node {from} sent commit index {commit}, but the local log ends at {last}: entries were lost, and \
         the leader must retransmit them"
    )]
    CommitBeyondLog {
        /// The sender.
        from: NodeId,
        /// The value in the message.
        commit: LogIndex,
        /// The last index of the local log.
        last: LogIndex,
    },
    /// Storage could not be read.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

crate::debug_with_message! {
    StepError: Misdirected, TermOverflow, MalformedSnapshot, SnapshotWithoutVoters, SnapshotSizeMismatch,
    SecondLeader, OtherCluster, MalformedAppend, MatchedBeyondLog, CommittedLogDiverged, FollowerLogDiverged,
    CommitBeyondLog, Storage
}
