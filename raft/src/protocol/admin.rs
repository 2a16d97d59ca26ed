//! The operations that an operator can request.

use serde::{Deserialize, Serialize};

use crate::group::GroupId;

/// An operation on the cluster. It is safe to repeat each of them.
///
/// Members and groups are given by their ids, because another one could get the same address or name before a repetition.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum AdminRequest {
    RemoveServer(u64),
    /// Lets the server `new` take the place of `old`, and removes that one.
    ReplaceServer {
        old: u64,
        new: u64,
    },
    /// Transfers the leadership of a group to its replica on this server.
    TransferLeader {
        group: GroupId,
        to: u64,
    },
    /// Moves a replica of a named group from one server to another.
    MoveReplica {
        group: GroupId,
        old: u64,
        new: u64,
    },
    /// Removes a named group, and deletes its state.
    RemoveGroup(GroupId),
    /// Transfers the leadership of groups until all servers lead about the same number.
    BalanceLeaders,
    /// Replaces the state of a group's replica on `server` with that of the replica on the server `from`.
    Rebuild {
        group: GroupId,
        server: u64,
        from: u64,
    },
    /// Skips the command at which a group's state has failed.
    Skip {
        group: GroupId,
        index: u64,
    },
    /// Makes this learner a voter.
    Promote(u64),
    /// Makes this voter a learner.
    Demote(u64),
}
