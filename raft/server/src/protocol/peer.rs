//! The requests that servers send to each other, and the values that answer them.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::GroupRequest;
use crate::{
    NodeId,
    group::GroupId,
    log::internals::LogSummary,
    metadata::{InitialMember, InitialMembers, NewMember, OptionalAddress, ServerId},
};

/// A request that needs the role of a server. `admin/rpc.rs` has the types of the replies.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum PeerRequest {
    /// Exchanges the states in the bootstrap of a cluster, and the times of the clocks. `from` is the address
    /// of the sender. Returns the same two of the receiver.
    Bootstrap { from: String, state: BootstrapState, clock_ms: u64 },
    /// Registers the sender in the table of members. Returns its `MemberInfo`.
    Join { new_member: NewMember, clock_ms: u64 },
    /// Tells the address of `server`, the sender. Returns [`AnnounceReply`], unless the sender was
    /// [removed](super::Response::Removed).
    Announce { server: ServerId, address: OptionalAddress },
    /// Returns the [`VersionSupport`] for each of these groups.
    Versions(Vec<GroupId>),
    /// A request from a server that has no replica of the group. It is not forwarded again.
    Forwarded { group: GroupId, request: GroupRequest },
    /// Has the leader of the group transfer its leadership to this node. It leaves out the checks that the
    /// operation makes.
    TransferLeader { group: GroupId, to: NodeId },
    /// Asks whether the server has certainly not applied the command at `index`. With a `round`, it then
    /// durably promises not to apply it before that has ended. Returns the members of the group if it has
    /// failed there, and none if its log is shorter. Otherwise it [fails](super::Response::Failed) if the
    /// command cannot be skipped, or is [in progress](super::Response::InProgress).
    PromiseSkip { group: GroupId, index: u64, round: Option<u64> },
    /// Returns for each of these groups why the server could not [export](Self::Export) it, if there is a
    /// reason.
    CanExport(Vec<GroupId>),
    /// Has all replicas of the server hold new commands back for this time, or ends that with a time of zero.
    /// Returns their commit indexes when the earlier commands are decided.
    Pause { millis: u32 },
    /// Copies the current states of these groups, which must have replicas on the server. Answered by
    /// [`Chunk`](super::Response::Chunk)s with the last index in each state (8 bytes, little-endian), and
    /// then the states.
    Export(Vec<GroupId>),
    /// Returns what the server has of these groups, as [`LogSummaries`]. This and the next two serve a
    /// [repair](crate::repair), and are answered whether the replicas are running or not.
    Summaries(Vec<GroupId>),
    /// Asks for the entries from `first` to `last`. Answered by [`Entries`](super::Response::Entries), which
    /// may end earlier.
    Entries { group: GroupId, first: u64, last: u64 },
    /// Copies a state that contains the entries up to `at_least`. Answered by
    /// [`Chunk`](super::Response::Chunk)s. If an operator has chosen this state as the right one, the server
    /// first makes it its own snapshot.
    State { group: GroupId, at_least: u64, is_chosen: bool },
    /// Returns the [`ReplicaProgress`] for each of these groups.
    Progress(Vec<GroupId>),
}

/// How far a replica has got. A replica that does not run has the default values.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ReplicaProgress {
    pub(crate) applied: u64,
    /// Its commit index, if it is a voter whose state has not failed, and does not hang.
    pub(crate) committed: Option<u64>,
    /// Whether it knows of a leader that hears from a majority.
    pub(crate) has_quorum: bool,
}

/// The id of a server, and the addresses that it knows of all servers, including its own.
pub(crate) type AnnounceReply = (ServerId, BTreeMap<ServerId, OptionalAddress>);

/// The id of a server, what it has of each group (`None` if its replica was removed), and the servers whose
/// data are lost and whose places new ones have taken.
pub(crate) type LogSummaries = (ServerId, Vec<Option<ReplicaSummary>>, Vec<ServerId>);

/// What a server has of one group.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ReplicaSummary {
    pub(crate) log: LogSummary,
    /// The last entry in the newest state that the server can send, or 0.
    pub(crate) state: u64,
    /// The term in which the replica leads, if it does.
    pub(crate) leads_in: Option<u64>,
}

/// The state of a server in the bootstrap of a cluster. If it `has_given_up`, it starts only if another
/// server tells it that the cluster exists.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum BootstrapState {
    /// It wants to create a cluster of the servers at these addresses, which include its own.
    Proposed { member: InitialMember, addresses: BTreeSet<String>, has_given_up: bool },
    /// It has committed itself to create this cluster, and no other.
    Prepared { members: InitialMembers, has_given_up: bool },
    /// This cluster exists, and the server belongs to it.
    Created(InitialMembers),
    /// It is waiting to join an existing cluster.
    Joining,
}

/// The versions of a group's state on one server.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct VersionSupport {
    /// The latest version that its program supports.
    pub(crate) known: u32,
    /// The version that its program must support.
    pub(crate) needed: u32,
}
