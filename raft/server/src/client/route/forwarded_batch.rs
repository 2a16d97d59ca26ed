//! Finds out why the leader has rejected commands that a follower forwarded.
//!
//! Raft's response does not say, but a session must know whether to wait for the group or to give up
//! on one command. The follower therefore sends a [dry run](crate::sessions#dry-runs) directly to the leader, which
//! names its reason. The commands themselves always go through the follower, which applies them before it replies.

use std::sync::Arc;

use bytes::Bytes;

use crate::{
    connection::ConnectionPool,
    consensus::NodeId,
    metadata::ServerId,
    node::{Rejection, RejectionReason, internals::HandleExt as _},
    protocol::{CALL_TIMEOUT, rpc},
    replica::Replica,
    sessions::SessionCommand,
    task::until,
};

/// A batch of commands that a follower proposes.
pub(crate) struct ForwardedBatch {
    replica: Arc<Replica>,
    pool: Arc<ConnectionPool>,
    leader: NodeId,
    commands: Vec<Bytes>,
}

impl ForwardedBatch {
    /// Returns `None` unless `replica` follows a leader.
    pub(crate) fn of(replica: &Arc<Replica>, pool: &Arc<ConnectionPool>, commands: &[Bytes]) -> Option<Self> {
        let leader = replica.node.leader().filter(|leader| *leader != replica.id())?;
        Some(Self {
            replica: Arc::clone(replica),
            pool: Arc::clone(pool),
            leader,
            commands: commands.to_vec(),
        })
    }

    /// Returns whether only the leader can explain the rejection. If it was replaced, that is the explanation.
    pub(crate) fn lacks_reason(&self, rejection: Rejection) -> bool {
        rejection.reason == RejectionReason::RejectedByLeader && rejection.leader == Some(self.leader)
    }

    /// Returns the leader's reason, or `RejectedByLeader` if it is being replaced or does not respond.
    pub(crate) async fn ask_for_reason(self) -> RejectionReason {
        let elected = self.replica.node.next_leader();
        let reason = until(async { drop(elected.await) }, self.send_dry_run()).await;
        reason.flatten().unwrap_or(RejectionReason::RejectedByLeader)
    }

    async fn send_dry_run(&self) -> Option<RejectionReason> {
        use RejectionReason::{Busy, TooLarge, UnknownCommand, VersionPending};
        let commands = self.commands.iter().map(SessionCommand::dry_run).collect::<Option<_>>()?;
        let address = self.replica.metadata.address_of(ServerId::of(self.leader))?;
        let connection = self.pool.to(&address);
        // After a leadership transfer, the dry run would only cost the new leader entries.
        if !connection.call(rpc::GetTopology(self.replica.group), CALL_TIMEOUT).await.ok()?.leads {
            return None;
        }
        match connection.call(rpc::Propose(self.replica.group, commands), CALL_TIMEOUT).await {
            // Nothing is wrong with the commands or the leader, so it had no room for them.
            Ok(_) if self.replica.node.leader() == Some(self.leader) => Some(Busy),
            Ok(_) => None,
            Err(error) => error
                .rejection_reason()
                .filter(|reason| matches!(reason, Busy | TooLarge { .. } | UnknownCommand | VersionPending)),
        }
    }
}
