//! Consistency levels for queries.

use serde::{Deserialize, Serialize};

use crate::consensus::LogIndex;

/// How fresh a query's answer must be. Stronger levels cost more.
///
/// At every level, the answer reflects a state that the group actually had: some prefix of the log, applied
/// in order.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Consistency {
    /// The answer reflects every command that completed, on any node, before the query started. This
    /// guarantee does not depend on clocks.
    ///
    /// The leader confirms its leadership with a round of heartbeats to a quorum. Queries that arrive
    /// together share one round. A follower asks its leader, which takes one more round trip. If there is no
    /// leader, the query waits.
    #[default]
    Linearizable,
    /// Like [`Linearizable`](Self::Linearizable), but the leader answers from its lease, without asking a
    /// quorum. This is safe only if clocks run at almost the same rate, as
    /// [`Config::lease_reads`](crate::consensus::Config::lease_reads) explains.
    ///
    /// A leader with a lease answers without sending any messages. On a follower, on a leader without a
    /// lease, or if `lease_reads` is disabled, the query falls back to [`Linearizable`](Self::Linearizable).
    Lease,
    /// Read-your-writes and monotonic reads for each handle (thesis §6.4). The answer reflects every command
    /// whose reply the handle has returned, and everything that the handle has read on any server. It may
    /// miss other clients' recent commands.
    ///
    /// A single replica answers without contacting the others, after waiting until it has applied everything
    /// that the handle has seen. For a `Group`, the first read after a command is as expensive as a
    /// linearizable one, because the handle does not know that command's log index. Clones of a handle share
    /// what they have seen.
    ///
    /// A node's [`Handle`](crate::Handle) always reads from that node, so for such a handle this level is
    /// equivalent to `Local`.
    Sequential,
    /// The answer reflects what this node has applied so far. It may be stale, arbitrarily so if the node is
    /// partitioned from the others. A later answer from another node may be older.
    ///
    /// A local read sends no messages and never waits for a leader. The exception is a server's new replica, which
    /// may have to wait for its first entry or snapshot.
    Local,
    /// The answer reflects every command up to this log index, and possibly later ones. A client that
    /// remembers the index of its last command can read its own writes on any node.
    ///
    /// [`StateMachine::apply`](crate::StateMachine::apply) receives the index of each command. The state
    /// machine can return it in its reply, so that clients know it.
    ///
    /// The query sends no messages. It waits until this node has applied the given index.
    AtLeast(LogIndex),
}
