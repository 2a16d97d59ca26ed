//! The configuration of a node.

use super::types::{LogIndex, NodeId};

/// The configuration of a node. [`Config::new`] sets defaults that work for most clusters. Only `id` has to
/// be chosen.
///
/// Durations are measured in ticks. The application chooses the tick interval, and calls
/// [`RawNode::tick`](super::RawNode::tick) once per interval. 100 ms is typical across machines.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Config {
    /// This node's ID. Must be nonzero and unique in the cluster.
    pub id: NodeId,

    /// Minimum election timeout in ticks: how long a follower waits to hear from its leader before starting
    /// an election. Each actual timeout is chosen at random from `election_ticks..2 * election_ticks` (§5.2).
    /// Default: 10.
    ///
    /// Must be much larger than `heartbeat_ticks`. If too small, brief network delays trigger elections. If
    /// too large, failover is slow.
    ///
    /// Elections tolerate fsync latencies of up to four election timeouts, or two without
    /// [`pre_vote`](Self::pre_vote). When fsyncs are slow, candidates wait up to ten times the usual timeout
    /// for votes. This requires a driver that keeps ticking and stepping the node during writes, as `Node`
    /// and `Server` do.
    ///
    /// Other timeouts derive from this value. A leader steps down if a write is not durable after five
    /// election timeouts, or up to 25 if its disk has been slow since its election. The leader considers a
    /// snapshot lost after ten election timeouts without a [report](super::RawNode::report_snapshot).
    #[doc(alias = "election_tick")]
    pub election_ticks: u32,

    /// The leader's heartbeat interval in ticks. Default: 1.
    ///
    /// Leaders also use heartbeats to detect message loss, so a large value delays retransmission.
    #[doc(alias = "heartbeat_tick")]
    pub heartbeat_ticks: u32,

    /// Whether a node requests pre-votes before starting an election. This keeps a partitioned node from
    /// disrupting a healthy leader when it rejoins (thesis §9.6). Default: true.
    pub pre_vote: bool,

    /// Whether a leader steps down if it does not hear from a quorum for an election timeout, and whether
    /// nodes deny votes while they hear from a leader (thesis §6.2, §4.2.3). Default: true.
    ///
    /// A leader that is not a voter, or has a pending membership change, steps down on losing its quorum
    /// regardless of this setting.
    pub check_quorum: bool,

    /// Whether a leader may serve [lease reads](super::RawNode::read_lease), which rely on its clock instead
    /// of a heartbeat round (thesis §6.4.1). Requires `check_quorum`. Default: false.
    ///
    /// A leader that attempts a [leadership transfer](super::RawNode::transfer_leader) loses its lease, even
    /// if it remains leader.
    ///
    /// **Leases assume bounded clock drift**: a voter's clock must not advance by a full `election_ticks` in
    /// the time that this node's clock advances by three quarters of `election_ticks`. If the driver skips
    /// ticks, for example because the process was suspended, it must call
    /// [`expire_lease`](super::RawNode::expire_lease). All nodes must use the same setting. With lease reads
    /// enabled, a node also denies votes for `election_ticks` after a restart, because a leader's lease may
    /// still depend on this node not voting.
    pub lease_reads: bool,

    /// This node's election priority. A voter rejects a candidate with a lower priority than its own, unless
    /// the candidate's log is more up to date. Default: 0, so no node is preferred.
    ///
    /// With `pre_vote` and `check_quorum`, a voter that rejects a candidate for this reason campaigns in its
    /// place. A voter ignores priorities if it cannot campaign, or if there is still no leader an election
    /// timeout after its first such rejection. With `check_quorum`, priorities therefore never prevent an
    /// election. Without it, a leader that has lost its majority stays in its role, and can keep rejecting the
    /// candidates whose logs equal its own.
    pub election_priority: i64,

    /// Whether a follower forwards proposals to the leader instead of rejecting them. Default: true.
    pub forward_proposals: bool,

    /// The maximum [size](crate::Entry::size) of the entries in one append message, in bytes. A single entry
    /// may be larger. Default: 1 MiB.
    ///
    /// If this is too small, a follower needs more messages to catch up. If it is too large, heartbeats may
    /// wait behind large messages.
    #[doc(alias = "max_size_per_msg")]
    pub max_message_bytes: usize,

    /// The maximum number of unacknowledged appends per follower. Default: 256.
    ///
    /// If too small, the follower sits idle while its responses are in flight. If too large, more data is
    /// retransmitted after message loss. This limit and `max_inflight_bytes` also apply to forwarded
    /// proposals.
    #[doc(alias = "max_inflight_msgs")]
    pub max_inflight_messages: usize,

    /// The maximum size of unacknowledged entries per follower, in bytes. Default: 16 MiB.
    ///
    /// In the worst case, the transport's queues need this much memory for each follower. One message is
    /// always allowed, however large it is.
    pub max_inflight_bytes: usize,

    /// The maximum size in bytes of a leader's entries that are uncommitted or not yet locally durable. Above
    /// this limit, the leader rejects proposals. Default: 64 MiB.
    ///
    /// If too small, bursts of proposals are rejected. If too large, a leader without a quorum uses a lot of
    /// memory. One entry is always accepted, regardless of its size.
    #[doc(alias = "max_uncommitted_size")]
    pub max_uncommitted_bytes: usize,

    /// The maximum [size of a proposal](crate::Proposal::size), in bytes. Larger proposals are rejected. The
    /// size exceeds the command's by 48 bytes, and by 65 if a follower forwards it. Default: 8 MiB.
    pub max_entry_bytes: usize,

    /// The maximum size in bytes of entries dispatched to the state machine but not yet applied. Above this
    /// limit, dispatching pauses until the state machine catches up. One `Ready` is always allowed, with up
    /// to 16 MiB of entries or a single larger entry. Of the committed entries that await dispatch, up to
    /// another `max_applying_bytes` stay in memory; the rest are read back from storage. Default: 64 MiB.
    ///
    /// This limit matters if the driver applies entries on another thread. If too small, the state machine
    /// sits idle between batches. If too large, a slow state machine causes high memory usage.
    pub max_applying_bytes: usize,

    /// The size of the in-memory cache of applied entries, which serves slightly lagging followers. Default:
    /// 1 MiB.
    ///
    /// If too small, entries for lagging followers must be read from storage, which is slower. If too large,
    /// freed memory leaves the CPU cache before it is reused, which raises the cost per entry.
    pub max_log_bytes_in_memory: usize,

    /// The state machine's applied index at startup. The node resumes after this index, starting with the
    /// stored snapshot if that is newer. Default: 0, for a state machine that starts empty.
    ///
    /// An on-disk state machine must persist this index in the same transaction as its data, and pass it
    /// here. Otherwise, it receives the same commands again.
    pub applied: LogIndex,

    #[doc(hidden)]
    pub overrides: ConfigOverrides,
}

/// Internal limits that tests override to make them reachable. Not part of the public API.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ConfigOverrides {
    /// The maximum number of reads on this node that are waiting for a quorum or for entries. Each takes
    /// about 100 bytes. Above this limit, the node rejects reads, and a leader ignores read requests from
    /// followers.
    pub max_pending_reads: usize,
    /// The maximum size of the committed entries in one `Ready`; a single entry may exceed it. The limit
    /// exists because applying a large `Ready` delays heartbeats.
    pub max_committed_bytes_per_ready: usize,
    /// Replaces the result of `Config::snapshot_ticks`.
    pub snapshot_ticks: Option<u32>,
    /// Replaces the result of `Config::write_stall_ticks`.
    pub write_stall_ticks: Option<u32>,
    /// Whether a leader sends a snapshot to a learner with an empty log, even if it still has all entries. A
    /// learner that does not know the state before the first entry cannot replay them.
    pub learners_need_snapshot: bool,
}

/// An invalid configuration.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// 0 is not a valid node ID.
    #[error("node ID must be greater than 0")]
    ZeroId,
    /// A timeout or a limit is 0.
    #[error("{0} must be greater than 0")]
    Zero(&'static str),
    /// Leases require `check_quorum`, which makes followers deny votes while they hear from a leader.
    #[error("lease_reads requires check_quorum; without it, followers may elect another leader at any time")]
    LeaseWithoutCheckQuorum,
    /// Followers would start an election between two heartbeats.
    #[error(
        "election_ticks ({election_ticks}) must be greater than heartbeat_ticks ({heartbeat_ticks}), \
         typically by a factor of 10"
    )]
    ElectionTimeoutTooShort {
        /// The configured value.
        election_ticks: u32,
        /// The configured value.
        heartbeat_ticks: u32,
    },
}

crate::debug_with_message!(ConfigError: ZeroId, Zero, LeaseWithoutCheckQuorum, ElectionTimeoutTooShort);

impl Config {
    /// Creates a default configuration.
    #[must_use]
    pub fn new(id: NodeId) -> Self {
        Self {
            id,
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
                learners_need_snapshot: false,
            },
        }
    }

    /// Returns how long a leader waits for a snapshot transfer that reports no progress. A transfer that
    /// keeps making progress may take hours.
    pub(crate) fn snapshot_ticks(&self) -> u32 {
        self.overrides.snapshot_ticks.unwrap_or(self.election_ticks.saturating_mul(10))
    }

    /// Returns how long a leader waits for a write before it steps down. Election backoff extends this limit.
    pub(crate) fn write_stall_ticks(&self) -> u32 {
        self.overrides.write_stall_ticks.unwrap_or(self.election_ticks.saturating_mul(5))
    }

    /// The most bytes of entries or sequence numbers in one message. The transport must be able to carry them.
    pub(crate) fn max_payload_bytes(&self) -> usize {
        self.max_message_bytes.max(self.max_entry_bytes)
    }

    /// Whether `max_uncommitted_bytes` allows `bytes` in addition to those `used`. One proposal is always allowed, or
    /// one that is larger than the limit could never succeed.
    #[inline]
    pub(crate) const fn has_room(&self, used: usize, bytes: usize) -> bool {
        used == 0 || used + bytes <= self.max_uncommitted_bytes
    }

    /// Checks that a node can run with this configuration.
    ///
    /// # Errors
    /// Returns a [`ConfigError`] that names the invalid setting and its constraint.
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
            return Err(ConfigError::ElectionTimeoutTooShort { election_ticks, heartbeat_ticks });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_are_valid_and_invalid_configs_are_rejected() {
        let valid = Config::new(NodeId(1));
        assert_eq!(valid.validate(), Ok(()));
        assert_eq!(Config { id: NodeId(0), ..valid }.validate(), Err(ConfigError::ZeroId));
        let too_short = Config { election_ticks: 1, ..valid }.validate();
        assert!(matches!(too_short, Err(ConfigError::ElectionTimeoutTooShort { .. })));
        let without_check_quorum = Config { lease_reads: true, check_quorum: false, ..valid }.validate();
        assert_eq!(without_check_quorum, Err(ConfigError::LeaseWithoutCheckQuorum));
        let windowless = Config { max_inflight_messages: 0, ..valid };
        assert_eq!(windowless.validate(), Err(ConfigError::Zero("max_inflight_messages")));
    }

    #[test]
    fn timeouts_grow_with_the_election_timeout() {
        for (election_ticks, expected) in
            [(10, (100, 50)), (30, (300, 150)), (u32::MAX, (u32::MAX, u32::MAX))]
        {
            let config = Config { election_ticks, ..Config::new(NodeId(1)) };
            assert_eq!((config.snapshot_ticks(), config.write_stall_ticks()), expected);
        }
    }
}
