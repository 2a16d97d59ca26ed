//! The errors of the core, one type for each operation.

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

/// Why a node could not be created from its configuration and its storage.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum NewError {
    /// The configuration is not valid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// Storage could not be read.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The storage was filled wrongly.
    #[error(transparent)]
    Usage(#[from] UsageError),
    /// The log lost entries that were committed, so this node may have forgotten what it promised.
    #[error(
        "the hard state says that entry {commit} is committed, but the log ends at {last}: entries were \
         lost; remove this node from the cluster and add it again with empty storage under a new id"
    )]
    CommitBeyondLog {
        /// The commit index in the hard state.
        commit: LogIndex,
        /// The last entry in the log.
        last: LogIndex,
    },
    /// The state machine has applied entries that are not in the log.
    #[error(
        "the state machine has applied entry {applied}, but the log ends at {last}: \
         they do not belong together, or the log lost entries"
    )]
    AppliedBeyondLog {
        /// [`Config::applied`](super::Config::applied).
        applied: LogIndex,
        /// The last entry in the log.
        last: LogIndex,
    },
    /// The state machine needs the snapshot, and storage does not return it.
    #[error(
        "the state machine has applied entry {applied}, and needs the snapshot up to {snapshot}, which \
         storage does not return: set Config::applied to what the state machine contains, or check \
         Storage::snapshot"
    )]
    SnapshotMissing {
        /// [`Config::applied`](super::Config::applied).
        applied: LogIndex,
        /// [`RaftState::snapshot_index`](super::RaftState::snapshot_index).
        snapshot: LogIndex,
    },
    /// The log does not continue where the snapshot ends.
    #[error(
        "the snapshot ends at entry {snapshot}, but the log goes from {first} to {last}: entries were lost, \
         or Storage::initial_state does not return the index of the latest snapshot"
    )]
    SnapshotOutsideLog {
        /// [`RaftState::snapshot_index`](super::RaftState::snapshot_index).
        snapshot: LogIndex,
        /// The first entry in the log.
        first: LogIndex,
        /// The last entry in the log.
        last: LogIndex,
    },
    /// The term or the last index is so large that no cluster can have reached it.
    #[error("storage says term {term} and last entry {last}, which no cluster reaches: storage is damaged")]
    BeyondLast {
        /// The term in the hard state.
        term: Term,
        /// The index of the last entry.
        last: LogIndex,
    },
    /// The log has an entry of a later term than the hard state.
    #[error(
        "the log ends in term {last_term}, but the hard state knows only term {term}: the hard state was lost"
    )]
    TermBehindLog {
        /// The term in the hard state.
        term: Term,
        /// The term of the last entry.
        last_term: Term,
    },
}

crate::debug_with_message! {
    NewError: Config, Storage, Usage, CommitBeyondLog, AppliedBeyondLog, SnapshotMissing, SnapshotOutsideLog,
    BeyondLast, TermBehindLog
}

/// Why there is no [`Ready`](super::Ready), or no [snapshot](super::RawNode::create_snapshot). If `ready`
/// fails, stop the node.
#[derive(thiserror::Error)]
pub enum ReadyError {
    /// The log cannot be read.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The program that drives the node has a bug.
    #[error(transparent)]
    Usage(#[from] UsageError),
}

crate::debug_with_message!(ReadyError: Storage, Usage);

/// A mistake of the program that drives a node, which would have led to a wrong result.
///
/// The node ignores the call in which it has noticed the mistake. From then on,
/// [`RawNode::ready`](super::RawNode::ready) returns this error, so the node sends and applies nothing more.
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum UsageError {
    /// The next `Ready` was asked for before the last one was given back.
    #[error(
        "Ready {number} was not given back, so its work may be lost: pass each Ready to advance, or to \
         advance_append_async, before you ask for the next one"
    )]
    NotAdvanced {
        /// The number of the last `Ready`.
        number: u64,
    },
    /// A `Ready` was given back twice or to another node, or reported before the node had returned it.
    #[error(
        "this node does not wait for Ready {number}: give each Ready back once, to the node that has \
         returned it"
    )]
    UnexpectedReady {
        /// The number that was given.
        number: u64,
    },
    /// A write was reported as durable, and the node's storage does not have it.
    #[error(
        "Ready {number} was reported as durable, but the storage of this node does not have it: write its \
         snapshot, entries and hard state first (StorageWriter::write), to the storage that RawNode::new was \
         given"
    )]
    NotWritten {
        /// The number that was reported.
        number: u64,
    },
    /// A `Ready` was given back with a snapshot in [`Ready::restore`](super::Ready::restore).
    #[error(
        "the state machine was not restored from the snapshot up to entry {last}: call \
         `ready.restore.take()`, and replace the state by the data of that snapshot"
    )]
    NotRestored {
        /// The last entry of the snapshot.
        last: EntryId,
    },
    /// An entry was reported as applied before a `Ready` had handed it out.
    #[error(
        "entry {index} was reported as applied, but the entries were handed out only up to {dispatched}: \
         apply Ready::committed_entries, and not Ready::entries"
    )]
    NotDispatched {
        /// The index that was reported.
        index: LogIndex,
        /// The last entry that was handed out to be applied.
        dispatched: LogIndex,
    },
    /// An entry has the kind of a change of membership, and other data.
    #[error(
        "entry {id} should contain a change of membership, and cannot be read: convert the entries of \
         raft-rs with wire::decode_entry, and do not copy their fields"
    )]
    UnreadableChange {
        /// The entry.
        id: EntryId,
    },
    /// The node was created with voters that could elect a leader of their own, and has joined a cluster.
    #[error(
        "entry {id} shows that this node was created with other voters than its cluster, so its state may \
         differ: remove it, and add a node with a new id and a storage without members"
    )]
    OtherCluster {
        /// The first change of membership in the cluster's log.
        id: EntryId,
    },
}

crate::debug_with_message! {
    UsageError: NotAdvanced, UnexpectedReady, NotWritten, NotRestored, NotDispatched, UnreadableChange,
    OtherCluster
}

/// Why a proposal was refused. It is in no log, and never will be.
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ProposeError {
    /// No leader is known: an election is in progress, this node is cut off, or it has led and was removed.
    #[error("no leader is known: try again after an election timeout")]
    NoLeader,
    /// Another node leads, and this one does not forward the proposal.
    #[error("node {leader} leads: propose there")]
    NotLeader {
        /// The leader.
        leader: NodeId,
    },
    /// The proposal is only valid for the leader of a certain term, and this node does not lead that term.
    #[error("this node does not lead term {term}: work the command out anew, from the state as it is now")]
    NotLeaderInTerm {
        /// The term that was given.
        term: Term,
    },
    /// The proposal is larger than [`Config::max_entry_bytes`](super::Config::max_entry_bytes). On a
    /// follower, commands that are proposed together count as one.
    #[error("the proposal has {size} bytes, more than the {max} that max_entry_bytes allows")]
    TooLarge {
        /// Its size.
        size: usize,
        /// What is allowed.
        max: usize,
    },
    /// Leadership is being transferred. There will be a new leader in a moment.
    #[error("leadership is being handed over to {to}: propose there in a moment")]
    TransferringLeadership {
        /// The node that will be the leader.
        to: NodeId,
    },
    /// The storage of the leader is full ([`RawNode::set_storage_full`](super::RawNode::set_storage_full)).
    #[error("the leader's disk is full: free some room there, and try again later")]
    StorageFull,
    /// Too many entries are not committed yet, or not durable on the leader's own disk
    /// ([`Config::max_uncommitted_bytes`](super::Config::max_uncommitted_bytes)). A follower applies the same
    /// limit to the proposals that it forwards.
    #[error("{uncommitted} bytes wait to be committed: slow down, and see whether a quorum is up")]
    Busy {
        /// The size of these entries.
        uncommitted: usize,
    },
}

crate::debug_with_message! {
    ProposeError: NoLeader, NotLeader, NotLeaderInTerm, TooLarge, TransferringLeadership, StorageFull, Busy
}

/// Why a change of membership was refused. It is in no log.
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ConfChangeError {
    /// Only a leader can change the membership.
    #[error("this node does not lead: propose the change at the leader ({})", known(*leader))]
    NotLeader {
        /// The leader, if it is known.
        leader: Option<NodeId>,
    },
    /// An earlier change is not applied yet. Only one change can be in progress.
    #[error("the change at index {index} is not applied yet ({applied} is): wait for it")]
    InFlight {
        /// The index up to which there may be a change.
        index: LogIndex,
        /// The last entry that is applied.
        applied: LogIndex,
    },
    /// The leader has not committed an entry of its own term yet.
    #[error("the leader has not committed anything in its term yet: try again in a moment")]
    TermNotCommitted,
    /// Leadership is being transferred.
    #[error("leadership is being handed over to {to}: propose the change there")]
    TransferringLeadership {
        /// The node that will be the leader.
        to: NodeId,
    },
    /// The change is not possible in the current membership.
    #[error(transparent)]
    Change(#[from] ChangeError),
}

crate::debug_with_message! {
    ConfChangeError: NotLeader, InFlight, TermNotCommitted, TransferringLeadership, Change
}

/// Why leadership cannot be transferred.
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TransferError {
    /// This node does not lead.
    #[error("this node does not lead: ask the leader ({})", known(*leader))]
    NotLeader {
        /// The leader, if it is known.
        leader: Option<NodeId>,
    },
    /// The target is the leader already.
    #[error("this node leads already")]
    AlreadyLeader,
    /// The target cannot be elected.
    #[error("{to} is not a voter: only voters can lead")]
    NotVoter {
        /// The target.
        to: NodeId,
    },
    /// The same transfer is in progress already.
    #[error("leadership is already being handed over to {to}: wait for the outcome")]
    InProgress {
        /// The target.
        to: NodeId,
    },
}

crate::debug_with_message!(TransferError: NotLeader, AlreadyLeader, NotVoter, InProgress);

/// Describes the leader, or says that none is known.
fn known(leader: Option<NodeId>) -> String {
    leader.map_or_else(|| "none is known".to_owned(), |leader| leader.to_string())
}

/// Why a read was refused.
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReadError {
    /// Leases are switched off.
    #[error("lease reads are off: set lease_reads on every node, or read by ReadIndex")]
    LeaseReadsOff,
    /// No leader is known: an election is in progress, or this node is cut off.
    #[error("no leader is known: try again after an election timeout")]
    NoLeader,
    /// Too many reads are waiting: a node accepts 65,536 at a time.
    #[error("{pending} reads wait already: try again in a moment, and see whether a quorum is up")]
    Busy {
        /// The number of reads that are waiting.
        pending: usize,
    },
}

crate::debug_with_message!(ReadError: LeaseReadsOff, NoLeader, Busy);

/// Why a node does not start an election.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum CampaignError {
    /// The node leads already.
    #[error("this node leads already")]
    AlreadyLeader,
    /// The node is not a voter in the current membership.
    #[error("this node is not a voter")]
    NotVoter,
    /// There are no more terms.
    #[error("this node is in the last term there is: its hard state, or that of a peer, is damaged")]
    LastTerm,
    /// The leader's lease may rely on this node not to vote
    /// ([`Config::lease_reads`](super::Config::lease_reads)).
    #[error("the leader was heard of lately, and may have a lease: wait for an election timeout")]
    BoundByLease,
    /// The storage of this node has lost entries that it had acknowledged, and perhaps also votes.
    #[error(
        "this node has lost entries that it had acknowledged: it waits until a leader has sent them again"
    )]
    LostEntries,
    /// A snapshot from the leader is being written.
    #[error("a snapshot is being installed: wait until it is written")]
    InstallingSnapshot,
    /// The leader has asked this node to take over, but the storage of this node is full
    /// ([`RawNode::set_storage_full`](super::RawNode::set_storage_full)).
    #[error("this node's disk is full: it could take no proposals as a leader")]
    StorageFull,
    /// A change of membership is committed and not applied yet, so this node does not know all voters.
    #[error("a committed change of membership is not applied yet: handle the next Ready first")]
    UnappliedChange,
}

crate::debug_with_message! {
    CampaignError: AlreadyLeader, NotVoter, LastTerm, BoundByLease, LostEntries, InstallingSnapshot,
    StorageFull, UnappliedChange
}

/// Why a message was refused. The node can go on, though it may have adopted the term of the message and
/// followed its sender.
///
/// Only messages that no correct node could have sent are errors. Late messages, such as the answers of a
/// node that was removed, are ignored, and counted in [`Status::ignored`](super::Status::ignored).
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum StepError {
    /// The message is for another node, or comes from this node itself.
    #[error("a message from {from} to {to} has come to {id}: check the transport's addresses")]
    Misdirected {
        /// The sender.
        from: NodeId,
        /// The receiver that the message names.
        to: NodeId,
        /// This node.
        id: NodeId,
    },
    /// The message has a term that no cluster can reach.
    #[error("{from} claims term {term}, which no cluster reaches: its hard state is damaged")]
    BeyondLastTerm {
        /// The sender.
        from: NodeId,
        /// The value in the message.
        term: Term,
    },
    /// The last entry of the snapshot has a later term than the leader, no term, or an index that no log can
    /// reach.
    #[error("{from} sent a snapshot up to entry {last}, which cannot be in a log of term {term}")]
    MalformedSnapshot {
        /// The sender.
        from: NodeId,
        /// The last entry of the snapshot.
        last: EntryId,
        /// The sender's term.
        term: Term,
    },
    /// The membership in the snapshot has no voters. With such a membership, nothing could ever be committed
    /// again.
    #[error("{from} sent a snapshot up to entry {last} without a voter in its membership")]
    SnapshotWithoutVoters {
        /// The sender.
        from: NodeId,
        /// The last entry of the snapshot.
        last: EntryId,
    },
    /// Two nodes claim to lead the same term (Figure 3, Election Safety).
    #[error(
        "{from} claims to lead term {term}, as {leader} does: two nodes share an id, or one lost its disk"
    )]
    SecondLeader {
        /// The node that claims to lead.
        from: NodeId,
        /// The leader that this node knows, which may be this node itself.
        leader: NodeId,
        /// The term in question.
        term: Term,
    },
    /// This node has elected itself as the only voter, and another node claims to lead it.
    #[error(
        "{from} leads another cluster than this node, which is the only voter of its own: a node that joins \
         needs a storage without members"
    )]
    OtherCluster {
        /// The other leader.
        from: NodeId,
    },
    /// The entries cannot follow the previous entry that the message names, or have a later term than the
    /// leader.
    #[error("{from} sent entries that cannot follow {previous} in term {term}")]
    MalformedAppend {
        /// The sender.
        from: NodeId,
        /// The previous entry that the message names.
        previous: EntryId,
        /// The sender's term.
        term: Term,
    },
    /// A follower has acknowledged entries that this leader does not have.
    #[error("{from} says it holds entry {matched}, but the log ends at {last}")]
    MatchedBeyondLog {
        /// The sender.
        from: NodeId,
        /// The value in the message.
        matched: LogIndex,
        /// The last entry here.
        last: LogIndex,
    },
    /// An entry of the leader contradicts one that is committed on this node. So the leader lacks an
    /// acknowledged entry. The node keeps its log, and refuses snapshots until a leader shows that it has the
    /// committed entries.
    #[error(
        "this node has committed entries which the leader lacks ({ours} here, {theirs} on {leader}), because \
         a node has voted after losing data: stop this node and keep its data, which may be the only copy"
    )]
    CommittedLogDiverged {
        /// The leader.
        leader: NodeId,
        /// The entry of the leader.
        theirs: EntryId,
        /// The committed entry of this node.
        ours: EntryId,
    },
    /// The leader's view of [`CommittedLogDiverged`](Self::CommittedLogDiverged).
    #[error(
        "{from} has committed entries which the leader lacks (such as {theirs}), because a node has voted \
         after losing data: stop {from} and keep its data, which may be the only copy"
    )]
    FollowerLogDiverged {
        /// The follower.
        from: NodeId,
        /// The committed entry of the follower.
        theirs: EntryId,
    },
    /// The leader says that entries are committed here that this node does not have.
    #[error(
        "{from} says that entry {commit} is committed here, but the log ends at {last}: entries were lost, \
         and the leader must send them again"
    )]
    CommitBeyondLog {
        /// The sender.
        from: NodeId,
        /// The value in the message.
        commit: LogIndex,
        /// The last entry here.
        last: LogIndex,
    },
    /// Storage could not be read.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

crate::debug_with_message! {
    StepError: Misdirected, BeyondLastTerm, MalformedSnapshot, SnapshotWithoutVoters, SecondLeader,
    OtherCluster, MalformedAppend, MatchedBeyondLog, CommittedLogDiverged, FollowerLogDiverged, CommitBeyondLog,
    Storage
}
