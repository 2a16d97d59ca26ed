//! The requests of operators.

use serde::{Deserialize, Serialize};

use crate::{group::GroupId, metadata::ServerId};

/// A request that needs the role of an admin. `admin/rpc.rs` has the types of the replies.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum AdminRequest {
    /// Returns the `ServerStatus`.
    ServerStatus,
    /// Returns the `ReplicaStatus` of the group's replica on the server.
    ReplicaStatus(GroupId),
    /// Returns a `GroupStatus` for each group with a greater id than `after`, at most a thousand.
    Groups { after: GroupId },
    /// Returns the `ServerId` of the server with this address or this id, such as `n3`.
    FindServer(String),
    /// Has the replica add an entry to the log at which all replicas compute their digests. Returns its
    /// index.
    Digest(GroupId),
    /// Begins a backup of the whole cluster. Answered by [`Chunk`](super::Response::Chunk)s.
    Backup,
    /// Begins an operation, or asks for its progress. Answered by [`Done`](super::Response::Done) or
    /// [`InProgress`](super::Response::InProgress). The caller chooses a random `id` for each operation, so
    /// that the server can distinguish it from an earlier one of the same kind.
    Execute { id: u64, command: AdminCommand },
}

/// An operation on the cluster. It is safe to repeat each of them.
///
/// Servers and groups are given by their ids, because another one could get the same address or name before a
/// repetition.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum AdminCommand {
    RemoveServer(ServerId),
    /// Lets the server `new` take the place of `old`, and removes that one.
    ReplaceServer {
        old: ServerId,
        new: ServerId,
    },
    /// Transfers the leadership of a group to its replica on this server.
    TransferLeader {
        group: GroupId,
        to: ServerId,
    },
    /// Moves a replica of a named group from one server to another.
    MoveReplica {
        group: GroupId,
        old: ServerId,
        new: ServerId,
    },
    /// Removes a named group, and deletes its state.
    RemoveGroup(GroupId),
    /// Transfers the leadership of groups until all servers lead about the same number.
    BalanceLeaders,
    /// Replaces the state of a group's replica on `server` with that of the replica on the server `from`.
    Rebuild {
        group: GroupId,
        server: ServerId,
        from: ServerId,
    },
    /// Skips the command at which a group's state has failed.
    Skip {
        group: GroupId,
        index: u64,
    },
    /// Makes this learner a voter.
    Promote(ServerId),
    /// Makes this voter a learner.
    Demote(ServerId),
}

/// What a replica has made of the `Digest` entry at `index`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct ReplicaDigest {
    pub(crate) index: u64,
    /// The hash, or why there is none. `None` while it is being computed.
    pub(crate) result: Option<Result<StateHash, String>>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct StateHash {
    pub(crate) value: u64,
    /// Identifies the executable and the type of the state.
    pub(crate) program: u64,
    /// The latest version of the state that the program supports.
    pub(crate) version: u32,
    /// A hash of the names and types of the state's fields.
    pub(crate) layout: u64,
}
