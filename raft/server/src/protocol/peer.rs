//! Server-to-server requests and their reply types.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::GroupRequest;
use crate::{
    NodeId,
    group::GroupId,
    log::internals::LogSummary,
    metadata::{InitialMember, InitialMembers, NewMember, OptionalAddress, ServerId},
    state::InitialState,
};

/// A request that requires the server role. The reply types are in [`rpc`](super::rpc).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum PeerRequest {
    /// Exchanges bootstrap states and wall-clock times. `from` is the sender's address. Returns the
    /// receiver's state and time.
    Bootstrap { from: String, state: BootstrapState, clock_ms: u64 },
    /// Not served. Variants are encoded by position, so this one keeps its place.
    Join { new_member: NewMember, clock_ms: u64 },
    /// Announces the address of `server`, the sender. Returns an [`AnnounceReply`], unless the sender was
    /// [removed](super::Response::Removed).
    Announce { server: ServerId, address: OptionalAddress },
    /// Returns the [`VersionSupport`] for each of these groups.
    Versions(Vec<GroupId>),
    /// A request from a server that has no replica of the group. It is not forwarded again.
    Forwarded { group: GroupId, request: GroupRequest },
    /// Asks the group's leader to transfer leadership to node `to`, bypassing the admin operation's safety
    /// checks.
    TransferLeader { group: GroupId, to: NodeId },
    /// Asks the server to confirm that it has not applied the command at `index`. If `round` is set, the
    /// server also durably promises not to apply the command until that round is over. Returns the group's
    /// members if the replica failed at `index`, or an empty list if its log ends before `index`. Otherwise
    /// the response is [`Failed`](super::Response::Failed) if the command cannot be skipped, or
    /// [`InProgress`](super::Response::InProgress) if the caller must retry.
    PromiseSkip { group: GroupId, index: u64, round: Option<u64> },
    /// Returns, for each group, the reason the server cannot [export](Self::Export) it, if any.
    CanExport(Vec<GroupId>),
    /// Pauses new commands on all of the server's replicas for `millis`, or resumes them if `millis` is 0.
    /// Returns the replicas' commit indexes once earlier commands are decided.
    Pause { millis: u32 },
    /// Exports the current states of these groups, which must have replicas on the server. The response is a
    /// stream of [`Chunk`](super::Response::Chunk)s containing each state's last index (8 bytes,
    /// little-endian), followed by the states.
    Export(Vec<GroupId>),
    /// Returns [`LogSummaries`] of the server's data for these groups. Like `Entries` and `State`, this
    /// request is used for [repair](crate::cluster::repair) and is served even if the replicas are not running.
    Summaries(Vec<GroupId>),
    /// Requests the entries from `first` to `last`. The response is [`Entries`](super::Response::Entries),
    /// which may contain only a prefix.
    Entries { group: GroupId, first: u64, last: u64 },
    /// Downloads a state that covers at least the entries up to `at_least`, as a stream of
    /// [`Chunk`](super::Response::Chunk)s. If an operator chose this state as authoritative (`is_chosen`),
    /// the server first saves it as its own snapshot.
    State { group: GroupId, at_least: u64, is_chosen: bool },
    /// Returns the [`ReplicaProgress`] for each of these groups.
    Progress(Vec<GroupId>),
    /// Announces that the group's removal is committed. The server responds once it has applied the removal
    /// and stopped its replica, or has given up waiting for that.
    StopRemoved(GroupId),
    /// Not served, like [`Join`](Self::Join).
    AcceptsOrdered,
    /// Registers the sender in the member table. Returns its `MemberInfo`.
    JoinOrdered { new_member: NewMember, clock_ms: u64 },
}

/// A replica's progress. All fields have default values if the replica is not running.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ReplicaProgress {
    pub(crate) applied: u64,
    /// The commit index, if the replica is a voter whose state machine has neither failed nor hung.
    pub(crate) committed: Option<u64>,
    /// Whether the replica knows of a leader that is in contact with a majority.
    pub(crate) has_quorum: bool,
}

/// The responding server's ID and all server addresses it knows, including its own.
pub(crate) type AnnounceReply = (ServerId, BTreeMap<ServerId, OptionalAddress>);

/// The responding server's ID, a summary for each group (`None` if its replica was removed), and the servers
/// that lost their data and have been replaced.
pub(crate) type LogSummaries = (ServerId, Vec<Option<ReplicaSummary>>, Vec<ServerId>);

/// A summary of a server's data for one group.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ReplicaSummary {
    pub(crate) log: LogSummary,
    /// The last index covered by the newest state that the server can send, or 0.
    pub(crate) state: u64,
    /// The replica's term, if it is the leader.
    pub(crate) leads_in: Option<u64>,
}

/// A server's state during cluster bootstrap. A server that `has_given_up` starts only if another server
/// reports that the cluster exists.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum BootstrapState {
    /// The server proposes a cluster with the servers at `addresses`, including itself.
    Proposed {
        member: InitialMember,
        addresses: BTreeSet<String>,
        initial_state: InitialState,
        has_given_up: bool,
    },
    /// The server has promised to create this cluster and no other.
    Prepared { members: InitialMembers, initial_state: InitialState, has_given_up: bool },
    /// This cluster exists with this initial state, and the server belongs to it.
    Created(InitialMembers, Option<InitialState>),
    /// The server is waiting to join an existing cluster.
    Joining,
}

/// A server's version support for one group's state machine.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct VersionSupport {
    /// The latest version that the server's binary supports.
    pub(crate) known: u32,
    /// The version that the server's binary must support.
    pub(crate) needed: u32,
}
