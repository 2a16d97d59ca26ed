//! Admin requests.

use serde::{Deserialize, Serialize};

use crate::{group::GroupId, metadata::ServerId};

/// The number of groups in a page, which keeps a response to a few hundred kilobytes. A shorter page is the last.
pub(crate) const GROUPS_MAX: usize = 1_000;

/// A request that requires the admin role. The reply types are in [`rpc`](super::rpc).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum AdminRequest {
    /// Returns the `ServerStatus`.
    ServerStatus,
    /// Returns the `ReplicaStatus` of the group's replica on the server.
    ReplicaStatus(GroupId),
    /// Returns a `GroupStatus` for up to [`GROUPS_MAX`] groups with IDs greater than `after`.
    Groups { after: GroupId },
    /// Resolves an address or an ID string, such as `n3`, to a `ServerId`.
    FindServer(String),
    /// Asks the replica to append a log entry at which all replicas compute their digests. Returns the
    /// entry's index.
    Digest(GroupId),
    /// Starts a backup of the whole cluster. The response is a stream of [`Chunk`](super::Response::Chunk)s.
    Backup,
    /// Starts an operation, or polls it while it is [`InProgress`](super::Response::InProgress). The caller picks a
    /// random `id` per operation, so that the server can distinguish it from an earlier one of the same kind.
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

/// The reason an `Admin` request was [rejected](crate::admin::AdminError::Rejected).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum RejectionCause {
    /// The operation is not possible in this cluster, for example removing the last voter. Also used for
    /// failures without a more specific cause.
    NotPossible,
    /// The server is not a cluster member, is being removed, or cannot host replicas.
    UnknownServer,
    /// There is no such group, or it was removed.
    UnknownGroup,
    /// The role granted by the caller's secret or certificate does not permit the request.
    Forbidden,
    /// The operation depends on a server that is down, lagging or has corrupt data. Retry once that server is
    /// healthy.
    Unhealthy,
    /// A concurrent operation changed the same server or replica.
    Conflict,
    /// The server stopped waiting for the operation, but the cluster is still executing it. Retry to resume
    /// waiting.
    TooSlow,
    /// The backup could not be copied or written.
    BackupFailed,
}
