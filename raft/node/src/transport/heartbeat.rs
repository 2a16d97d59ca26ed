//! The heartbeat between two servers, which covers all groups that they share.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{
    consensus::{LogIndex, NodeId, Term},
    group::GroupId,
};

/// A heartbeat from one server to another, with the changes since the last one.
///
/// The `quiesce` module's documentation explains how the receiver handles a server heartbeat.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ServerHeartbeat {
    /// A random number that the sender chose at startup.
    pub boot_id: u64,
    /// A per-receiver sequence number, incremented by one for each heartbeat so that the receiver can detect
    /// gaps.
    pub number: u64,
    /// The groups whose leader is on the sender and has quiesced.
    pub quiesced: Vec<QuiesceNotice>,
    /// The groups whose replica on the receiver must not quiesce, because the sender's replica either is a
    /// leader that woke up, or has lost contact with its leader.
    pub awake: Vec<GroupId>,
}

/// Announces that a leader has quiesced. A follower may quiesce too if it is in the same term and has
/// committed all entries up to `last`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct QuiesceNotice {
    /// The group whose leader quiesced.
    pub group: GroupId,
    /// The leader's term.
    pub term: Term,
    /// The last entry of the leader's log, which is committed.
    pub last: LogIndex,
}

/// A transport that carries heartbeats between servers. A [`Host`](crate::Host) needs one to let idle groups
/// [quiesce](crate::internals::HostExt::with_quiescence).
pub trait HeartbeatTransport: Clone + Send + 'static {
    /// Returns the random number that distinguishes this process from earlier ones on the same server.
    fn boot_id(&self) -> u64;

    /// Passes the heartbeats that arrive from now on to `inbox`.
    fn receive_server_heartbeats(&self, inbox: Arc<dyn HeartbeatInbox>);

    /// Sends a heartbeat to the server `to`, or drops it if there is no connection.
    fn send_server_heartbeat(&self, to: NodeId, heartbeat: ServerHeartbeat);
}

/// Receives server heartbeats.
pub trait HeartbeatInbox: Send + Sync {
    /// Handles a server heartbeat from the server `from`. Must not block for long.
    fn receive(&self, from: NodeId, heartbeat: ServerHeartbeat);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::util::codec;

    #[test]
    fn server_heartbeat_encoding_matches_specification() {
        let quiesced = vec![QuiesceNotice { group: GroupId(2), term: Term(3), last: LogIndex(300) }];
        let heartbeat =
            ServerHeartbeat { boot_id: 9, number: 5, quiesced, awake: [6, 7].map(GroupId).to_vec() };
        assert_eq!(codec::encode(&heartbeat), [1, 9, 5, 1, 2, 3, 0xac, 2, 2, 6, 7][..]);
    }
}
