//! Admin requests.

use serde::{Deserialize, Serialize};

use crate::{group::GroupId, metadata::ServerId};

/// A request that requires the admin role. The reply types are in `admin/rpc.rs`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum AdminRequest {
    /// Returns the `ServerStatus`.
    ServerStatus,
    /// Returns the `ReplicaStatus` of the group's replica on the server.
    ReplicaStatus(GroupId),
    /// Returns a `GroupStatus` for up to 1,000 groups with IDs greater than `after`.
    Groups { after: GroupId },
    /// Resolves an address or an ID string, such as `n3`, to a `ServerId`.
    FindServer(String),
    /// Asks the replica to append a log entry at which all replicas compute their digests. Returns the
    /// entry's index.
    Digest(GroupId),
    /// Starts a backup of the whole cluster. The response is a stream of [`Chunk`](super::Response::Chunk)s.
    Backup,
    /// Starts an operation or polls its progress. The response is [`Done`](super::Response::Done) or
    /// [`InProgress`](super::Response::InProgress). The caller picks a random `id` per operation, so that the
    /// server can distinguish it from an earlier one of the same kind.
    Execute { id: u64, command: AdminCommand },
}

/// A cluster operation. All operations are safe to retry.
///
/// Servers and groups are specified by ID, because an address or name could be reassigned before a retry.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum AdminCommand {
    RemoveServer(ServerId),
    /// Replaces server `old` with `new`, and removes `old`.
    ReplaceServer {
        old: ServerId,
        new: ServerId,
    },
    /// Transfers a group's leadership to its replica on server `to`.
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
    /// Replaces the state of the group's replica on `server` with a copy from the replica on `from`.
    Rebuild {
        group: GroupId,
        server: ServerId,
        from: ServerId,
    },
    /// Skips the command on which a group's state machine failed.
    Skip {
        group: GroupId,
        index: u64,
    },
    /// Promotes a learner to a voter.
    Promote(ServerId),
    /// Demotes a voter to a learner.
    Demote(ServerId),
    /// Compacts the logs of all replicas on the server that executes it.
    Compact,
}

/// A replica's result for the `Digest` entry at `index`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct ReplicaDigest {
    pub(crate) index: u64,
    /// The hash, or the reason it is unavailable. `None` while it is being computed.
    pub(crate) result: Option<Result<StateHash, String>>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct StateHash {
    pub(crate) value: u64,
    /// Identifies the executable and the state machine type.
    pub(crate) program: u64,
    /// The latest state machine version that the executable supports.
    pub(crate) version: u32,
    /// A hash of the names and types of the state's fields.
    pub(crate) layout: u64,
}
