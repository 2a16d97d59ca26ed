//! The consistency levels of queries.

use crate::consensus::LogIndex;

/// How current the answer to a query must be. A stronger level costs more.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub enum Consistency {
    /// The answer reflects every command that was answered before the query began, on any node. This does not depend on
    /// clocks.
    ///
    /// The leader confirms with a round of heartbeats to a quorum that it still leads. Queries that arrive together
    /// share one round. A follower asks its leader, which takes one more round trip. Without a leader, the query waits.
    #[default]
    Linearizable,
    /// Like [`Linearizable`](Self::Linearizable), but the leader answers from its lease, without asking a quorum. This
    /// is safe only if clocks run at almost the same rate, as [`Config::lease_reads`](crate::Config::lease_reads)
    /// explains.
    ///
    /// A leader with a lease needs no messages for this. On a follower, on a leader without a lease, and if
    /// `lease_reads` is off, the query is handled as [`Linearizable`](Self::Linearizable).
    Lease,
    /// The answer reflects what this node has applied so far. It may be out of date, and very much so if the node is
    /// cut off from the others. A later answer from another node may be older.
    ///
    /// This needs no messages, and never waits for a leader.
    Local,
    /// The answer reflects every command up to this index of the log, and perhaps later ones. A client that remembers
    /// the index of its last command reads its own writes on any node.
    ///
    /// [`StateMachine::apply`](crate::StateMachine::apply) receives the index of each command. The state machine can
    /// return it in its response, so that clients know it.
    ///
    /// This needs no messages. The query waits until this node has applied the entry at the index.
    AtLeast(LogIndex),
}
