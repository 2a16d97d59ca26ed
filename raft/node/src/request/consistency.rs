//! The consistency levels of queries.

use serde::{Deserialize, Serialize};

use crate::consensus::LogIndex;

/// How current the answer to a query must be. A stronger level costs more.
///
/// Every answer reflects a state that the group has had: all commands up to some point, in the order of the
/// log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Consistency {
    /// The answer reflects every command that was answered before the query began, on any node. This does not
    /// depend on clocks.
    ///
    /// The leader confirms with a round of heartbeats to a quorum that it still leads. Queries that arrive
    /// together share one round. A follower asks its leader, which takes one more round trip. Without a
    /// leader, the query waits.
    #[default]
    Linearizable,
    /// Like [`Linearizable`](Self::Linearizable), but the leader answers from its lease, without asking a
    /// quorum. This is safe only if clocks run at almost the same rate, as
    /// [`Config::lease_reads`](crate::consensus::Config::lease_reads) explains.
    ///
    /// A leader with a lease needs no messages for this. On a follower, on a leader without a lease, and if
    /// `lease_reads` is off, the query is handled as [`Linearizable`](Self::Linearizable).
    Lease,
    /// A handle reads its own writes, and never sees an older state after a newer one (thesis §6.4). The
    /// answer reflects every command whose reply the handle has returned, and everything that it has read
    /// before on any server. It may lack recent commands of others.
    ///
    /// A single replica answers, without asking the others. If it has not applied everything that the handle
    /// has seen, it waits until it has. For a `Group`, the first read after a command is as expensive as a
    /// linearizable one, because the handle does not know the position of that command in the log. Its clones
    /// share what they have seen.
    ///
    /// The [`Handle`](crate::Handle) of a node always reads from that node, so for it this is the same as
    /// `Local`.
    Sequential,
    /// The answer reflects what this node has applied so far. It may be out of date, and very much so if the
    /// node is cut off from the others. A later answer from another node may be older.
    ///
    /// This needs no messages, and never waits for a leader.
    Local,
    /// The answer reflects every command up to this index of the log, and perhaps later ones. A client that
    /// remembers the index of its last command reads its own writes on any node.
    ///
    /// [`StateMachine::apply`](crate::StateMachine::apply) receives the index of each command. The state
    /// machine can return it in its response, so that clients know it.
    ///
    /// This needs no messages. The query waits until this node has applied the entry at the index.
    AtLeast(LogIndex),
}
