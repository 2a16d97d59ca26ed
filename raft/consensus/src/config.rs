//! The configuration of a node.

use super::types::{LogIndex, NodeId};

/// The configuration of a node. [`Config::new`] sets defaults that work for most clusters. Only `id` and
/// `seed` have to be chosen.
///
/// Times are counted in ticks. The program that drives the node decides how long a tick is, and calls
/// [`RawNode::tick`](super::RawNode::tick) once for each. Between machines, 100 ms is usual.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Config {
    /// The id of this node. It must be unique in the cluster, and not 0.
    pub id: NodeId,

    /// The seed of the node's random numbers, from which it draws its election timeouts and the ids of its
    /// requests.
    ///
    /// With the same seed and the same calls, a node behaves the same. In production, use a different seed
    /// for every node, and each time a node starts. Nodes with equal election timeouts would split their
    /// votes again and again. A node that uses the same request ids as before its restart could take a late
    /// answer for a current one, and so answer a read from an old state. `Config::with_random_seed` draws
    /// one. A `Node` or a `Server` draws its own at each start, and ignores this one.
    pub seed: u64,

    /// The minimum time, in ticks, for which a follower waits for its leader before it starts an election.
    /// The actual time is drawn at random each time, from `election_ticks..2 * election_ticks` (§5.2).
    /// Default: 10.
    ///
    /// This must be much larger than `heartbeat_ticks`. If it is too small, a short delay on the network
    /// triggers an election. If it is too large, the cluster is without a leader for longer when one has
    /// failed.
    ///
    /// Elections succeed while an fsync takes up to four election timeouts, or two without
    /// [`pre_vote`](Self::pre_vote). Candidates then wait up to ten times as long for votes. This needs a
    /// driver that keeps ticking and stepping the node during writes, as `Node` and `Server` do.
    ///
    /// Other timeouts are derived from it. A leader steps down if a write is not durable after five election
    /// timeouts, or up to 25 if its disk has been slow since its election. It considers a snapshot lost after
    /// ten election timeouts without a [report](super::RawNode::report_snapshot).
    #[doc(alias = "election_tick")]
    pub election_ticks: u32,

    /// The time between two heartbeats of a leader, in ticks. Default: 1.
    ///
    /// Leaders also use heartbeats to notice lost messages, so a large value makes the cluster slower when
    /// messages are lost.
    #[doc(alias = "heartbeat_tick")]
    pub heartbeat_ticks: u32,

    /// Whether a node asks for pre-votes before it starts an election. Then a node that was cut off cannot
    /// replace a working leader when it comes back (thesis §9.6). Default: true.
    pub pre_vote: bool,

    /// Whether a leader steps down if no quorum has answered for an election timeout, and whether nodes
    /// refuse to vote while they hear from a leader (thesis §6.2, §4.2.3). Default: true.
    ///
    /// A leader that has no vote, or whose log has a pending change of membership, steps down in that case
    /// even without this setting.
    pub check_quorum: bool,

    /// Whether a leader may answer [lease reads](super::RawNode::read_lease) without a round of heartbeats,
    /// because of the time on its own clock (thesis §6.4.1). Requires `check_quorum`. Default: false.
    ///
    /// A leader that has tried to [transfer leadership](super::RawNode::transfer_leader) has no lease any
    /// more, even if it goes on leading.
    ///
    /// **This relies on clocks that run at almost the same rate**: while this node counts three quarters of
    /// `election_ticks`, no voter may count all of them. If the driver leaves out ticks, for example because
    /// the process was suspended, it must call [`expire_lease`](super::RawNode::expire_lease). All nodes must
    /// have the same setting. It also makes a node refuse to vote for the first `election_ticks` after a
    /// restart, because a leader's lease may still rely on it.
    pub lease_reads: bool,

    /// The priority of this node as a leader. A voter refuses a candidate with a lower priority than its own,
    /// unless the candidate has more of the log. Default: 0 for all nodes, so that none is preferred.
    ///
    /// If the preferred nodes are down, the others elect one of themselves. But a node with a high priority
    /// that not all others can reach makes elections take longer.
    pub election_priority: i64,

    /// Whether a follower forwards proposals to the leader instead of refusing them. Default: true.
    pub forward_proposals: bool,

    /// The maximum size of the entries in one append message, in bytes. A single entry may be larger.
    /// Default: 1 MiB.
    ///
    /// If this is too small, a follower needs more messages to catch up. If it is too large, heartbeats may
    /// wait behind large messages.
    #[doc(alias = "max_size_per_msg")]
    pub max_message_bytes: usize,

    /// The maximum number of appends to one follower that are not acknowledged yet. Default: 256.
    ///
    /// If this is too small, the follower has nothing to do while its answers are on their way. If it is too
    /// large, more has to be sent again after a loss. This limit and the next also apply to the messages in
    /// which a follower forwards proposals.
    #[doc(alias = "max_inflight_msgs")]
    pub max_inflight_messages: usize,

    /// The maximum size of the entries that were sent to one follower and are not acknowledged yet, in bytes.
    /// Default: 16 MiB.
    ///
    /// In the worst case, the transport's queues need this much memory for each follower. One message is
    /// always allowed, however large it is.
    pub max_inflight_bytes: usize,

    /// The maximum size of a leader's entries that are not committed yet, or not durable on its own disk, in
    /// bytes. Beyond that, the leader refuses proposals. Default: 64 MiB.
    ///
    /// If this is too small, proposals are refused when many come at once. If it is too large, a leader
    /// without a quorum uses much memory. One entry is always accepted, however large it is.
    #[doc(alias = "max_uncommitted_size")]
    pub max_uncommitted_bytes: usize,

    /// The maximum size of a proposal, in bytes. Larger ones are refused. Default: 8 MiB.
    pub max_entry_bytes: usize,

    /// The maximum size of committed entries that were handed out and are not applied yet, in bytes. Beyond
    /// that, no more are handed out until the state machine has caught up. The entries of one `Ready` are
    /// always allowed: up to 16 MiB, or a single larger entry. As much again waits in memory, and the rest of
    /// a backlog is read back from storage. Default: 64 MiB.
    ///
    /// This matters to a driver that applies entries on another thread. If it is too small, the state machine
    /// has nothing to do between two batches. If it is too large, a slow state machine causes much memory to
    /// be used.
    pub max_applying_bytes: usize,

    /// The size of applied entries that stay in memory, for followers that are a little behind. Default: 1
    /// MiB.
    ///
    /// If this is too small, the entries for such followers have to be read from storage, which is slower. If
    /// it is too large, freed memory is no longer in the processor's caches when it is used again, and every
    /// entry costs more time.
    pub max_log_bytes_in_memory: usize,

    /// The last entry that the state machine contains when the node starts. The node hands out what comes
    /// after it, beginning with the snapshot in storage if that is later. Default: 0, for a state machine
    /// that starts empty.
    ///
    /// A state machine that keeps its state across restarts must store this index in the same transaction as
    /// the state, and pass it here. Otherwise, it is handed the same commands again.
    pub applied: LogIndex,

    #[doc(hidden)]
    pub overrides: ConfigOverrides,
}

/// Limits that only tests change, so that they can reach them. This is not part of the public API.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ConfigOverrides {
    /// The maximum number of reads that wait on this node for a quorum, or for the entries that they need.
    /// Each takes about 100 bytes. Beyond that, the node refuses reads, and a leader ignores those of its
    /// followers.
    pub max_pending_reads: usize,
    /// The maximum size of the committed entries in one `Ready`, unless it has only one. Heartbeats have to
    /// wait while a `Ready` is applied.
    pub max_committed_bytes_per_ready: usize,
    /// Replaces the result of `Config::snapshot_ticks`.
    pub snapshot_ticks: Option<u32>,
    /// Replaces the result of `Config::write_stall_ticks`.
    pub write_stall_ticks: Option<u32>,
}

/// Why a configuration is not valid.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// 0 is not a valid id.
    #[error("a node's id cannot be 0: number nodes from 1")]
    ZeroId,
    /// A timeout or a limit is 0.
    #[error("{0} is 0: give it at least one")]
    Zero(&'static str),
    /// Leases rely on followers that refuse to vote while they hear from a leader.
    #[error("lease_reads needs check_quorum: without it, followers may elect another leader at any time")]
    LeaseWithoutCheckQuorum,
    /// Followers would start an election between two heartbeats.
    #[error(
        "election_ticks ({election_ticks}) must be greater than heartbeat_ticks ({heartbeat_ticks}): ten \
         times is usual"
    )]
    ElectionNotAfterHeartbeat {
        /// The configured value.
        election_ticks: u32,
        /// The configured value.
        heartbeat_ticks: u32,
    },
}

crate::debug_with_message!(ConfigError: ZeroId, Zero, LeaseWithoutCheckQuorum, ElectionNotAfterHeartbeat);

impl Config {
    /// Creates a configuration with the defaults. Only tests may give a node the same [`seed`](Self::seed)
    /// twice.
    #[must_use]
    pub fn new(id: NodeId, seed: u64) -> Self {
        Self {
            id,
            seed,
            election_ticks: 10,
            heartbeat_ticks: 1,
            pre_vote: true,
            check_quorum: true,
            lease_reads: false,
            election_priority: 0,
            forward_proposals: true,
            max_message_bytes: 1 << 20,
            max_inflight_messages: 256,
            max_inflight_bytes: 16 << 20,
            max_uncommitted_bytes: 64 << 20,
            max_entry_bytes: 8 << 20,
            max_applying_bytes: 64 << 20,
            max_log_bytes_in_memory: 1 << 20,
            applied: LogIndex::ZERO,
            overrides: ConfigOverrides {
                max_pending_reads: 65_536,
                max_committed_bytes_per_ready: 16 << 20,
                snapshot_ticks: None,
                write_stall_ticks: None,
            },
        }
    }

    /// Creates a configuration with the defaults, and a [seed](Self::seed) that differs each time. Use this
    /// in production.
    #[cfg(feature = "std")]
    #[must_use]
    #[allow(clippy::disallowed_types, reason = "the user asks for a random seed")]
    pub fn with_random_seed(id: NodeId) -> Self {
        use std::hash::{BuildHasher as _, RandomState};
        Self::new(id, RandomState::new().hash_one(id))
    }

    /// Returns how long a leader waits for a snapshot to arrive while the transport reports no progress. A
    /// snapshot may take hours, as long as more of it arrives.
    pub(crate) fn snapshot_ticks(&self) -> u32 {
        self.overrides.snapshot_ticks.unwrap_or(self.election_ticks.saturating_mul(10))
    }

    /// Returns how long a leader without election backoff waits for a write before it steps down.
    pub(crate) fn write_stall_ticks(&self) -> u32 {
        self.overrides.write_stall_ticks.unwrap_or(self.election_ticks.saturating_mul(5))
    }

    /// Checks that a node can run with this configuration.
    ///
    /// # Errors
    /// [`ConfigError`] says what is wrong, and which value to use instead.
    pub fn validate(&self) -> Result<(), ConfigError> {
        if self.id.0 == 0 {
            return Err(ConfigError::ZeroId);
        }
        let at_least_one = [
            ("heartbeat_ticks", self.heartbeat_ticks as usize),
            ("max_inflight_messages", self.max_inflight_messages),
            ("max_entry_bytes", self.max_entry_bytes),
            ("max_applying_bytes", self.max_applying_bytes),
        ];
        if let Some((name, _)) = at_least_one.iter().find(|(_, value)| *value == 0) {
            return Err(ConfigError::Zero(name));
        }
        if self.lease_reads && !self.check_quorum {
            return Err(ConfigError::LeaseWithoutCheckQuorum);
        }
        let election_ticks = self.election_ticks;
        let heartbeat_ticks = self.heartbeat_ticks;
        if election_ticks <= heartbeat_ticks {
            return Err(ConfigError::ElectionNotAfterHeartbeat { election_ticks, heartbeat_ticks });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_are_valid_and_invalid_configs_are_rejected() {
        let sound = Config::new(NodeId(1), 7);
        assert_eq!(sound.validate(), Ok(()));
        assert_eq!(Config { id: NodeId(0), ..sound }.validate(), Err(ConfigError::ZeroId));
        let hasty = Config { election_ticks: 1, ..sound }.validate();
        assert!(matches!(hasty, Err(ConfigError::ElectionNotAfterHeartbeat { .. })));
        let f3_lease_without_loyalty = Config { lease_reads: true, check_quorum: false, ..sound }.validate();
        assert_eq!(f3_lease_without_loyalty, Err(ConfigError::LeaseWithoutCheckQuorum));
        let windowless = Config { max_inflight_messages: 0, ..sound };
        assert_eq!(windowless.validate(), Err(ConfigError::Zero("max_inflight_messages")));
    }

    #[test]
    fn timeouts_grow_with_the_election_timeout() {
        for (election_ticks, expected) in
            [(10, (100, 50)), (30, (300, 150)), (u32::MAX, (u32::MAX, u32::MAX))]
        {
            let config = Config { election_ticks, ..Config::new(NodeId(1), 7) };
            assert_eq!((config.snapshot_ticks(), config.write_stall_ticks()), expected);
        }
    }
}
