//! The settings of the runtime.

use std::time::Duration;

/// Settings of the runtime that drives a node. [`Options::default`] works for most clusters. The settings of
/// the consensus algorithm itself are in [`Config`](crate::consensus::Config).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Options {
    /// The length of a tick. [`Config`](crate::consensus::Config) counts its timeouts in ticks. Default: 50
    /// ms. With `Config`'s defaults, followers then start an election after 0.5 to 1 s without a leader.
    ///
    /// If this is too small, a short pause of a process or of the network triggers an election, and idle
    /// nodes use more processor time. If it is too large, it takes longer to notice lost messages and failed
    /// leaders. All nodes should have the same setting.
    pub tick: Duration,

    /// The maximum number of commands and queries in the node's queue. The same limit applies to the commands
    /// that wait for their outcome, and to the queries that wait for their answer. Beyond it, requests are
    /// refused with [`Busy`](crate::RejectionReason::Busy). Default: 16,384.
    ///
    /// Commands that were [proposed together](crate::Handle::propose_all) count as one request while they are
    /// in the queue. The node accepts or refuses them as a whole, so they may exceed the limit.
    ///
    /// If this is too small, requests are refused when many come at once. If it is too large, an overloaded
    /// node uses much memory, and every request waits for a long time.
    pub max_pending_requests: usize,

    /// How long a request waits for a cluster that makes no progress. After that, a query that no leader has
    /// confirmed is refused. The outcome of a command in the log is [`Unknown`](crate::Outcome::Unknown) if
    /// its leader has stepped down that long ago, or if nothing was applied in that time. Default: `None`,
    /// which means ten election timeouts.
    ///
    /// Whenever a call to the state machine has not returned for this long, all requests behind it end too,
    /// except on a `Server` that leads.
    ///
    /// Commands wait for their commit one more tick for each 8 KiB of the largest one, because a link may be
    /// slow.
    ///
    /// A node does not start with less than two election timeouts, because requests would fail at every
    /// change of leaders. If this is too large, clients wait for a cluster that has no quorum.
    pub request_timeout: Option<Duration>,

    /// How long a command or a query waits for a leader if none is known. After that, it is refused with
    /// [`NoLeader`](crate::RejectionReason::NoLeader). Set this if your clients cannot ask another node. A query
    /// never waits longer than its [`request_timeout`](Self::request_timeout).
    ///
    /// With the default `None`, a query waits for the whole [`request_timeout`](Self::request_timeout). A
    /// command waits for a fifth of it if that is set, and is otherwise refused at once.
    pub leader_timeout: Option<Duration>,

    /// The maximum time, in ticks, for which a node that is [stopped](crate::Node::stop) first tries to
    /// transfer its leadership, and to answer the commands and queries that it has accepted. 0 disables this.
    /// Default: 20.
    ///
    /// Set this to two election timeouts, because the attempt has ended by then in any case. If it is too
    /// small, the other nodes have to wait for an election timeout before they elect a new leader. A larger
    /// value does no harm.
    pub stop_transfer_ticks: u32,

    /// The size of the applied entries, in bytes, after which the node makes a new snapshot and compacts the
    /// log. Default: 64 MiB.
    ///
    /// For each snapshot, a node draws the actual size at random, between three and five quarters of this
    /// value. So the nodes of a cluster make their snapshots at different times.
    ///
    /// After a snapshot of more than 1 MiB, the next one also waits until the applied entries are twice as
    /// large (thesis §5.1.3). So snapshots take a fixed share of the disk's bandwidth. To keep restarts
    /// short, a snapshot is due earlier if applying the entries has taken about four seconds, and twice as
    /// long as the last snapshot.
    ///
    /// The entries since the previous snapshot stay in the log if they have at most twice this size, and
    /// otherwise the last quarter of this size. None stay if the storage needs room.
    /// `docs/guide/limits.md` has a formula for the whole disk.
    ///
    /// If this is too small, the node writes the whole state too often. If it is too large, the log takes
    /// much room on the disk, and a node needs longer to start.
    pub compact_after_bytes: usize,

    /// The maximum size of the log, in bytes, that a leader keeps for followers that are far behind. A
    /// follower that is receiving a snapshot needs the entries after it, and a follower that is down will
    /// need entries when it comes back. Default: 1 GiB.
    ///
    /// A follower also accepts no more entries while this much waits for its state machine, or
    /// `Config::max_applying_bytes` if that is more.
    ///
    /// The leader keeps less if a new snapshot would reach the follower sooner. So it keeps at most twice the
    /// size of its snapshot, or twice [`compact_after_bytes`](Self::compact_after_bytes) if that is more. Set
    /// this to at least the size of a snapshot. If it is too small, a follower on a slow link receives one
    /// snapshot after another while clients go on writing, and never catches up. If it is too large, one slow
    /// follower can fill the leader's disk.
    ///
    /// The entries may be spread over files that hold little else of use, such as old entries of other
    /// groups. While a follower catches up, these files stay too, up to this size.
    pub catch_up_log_bytes: u64,

    /// How long a state on disk may keep a commit without a sync, rounded up to whole ticks. A crash loses no
    /// acknowledged command meanwhile, because the log has it. Default: 1 s.
    ///
    /// If this is too small, the disk gets many small syncs, for each group that has commands. If it is too
    /// large, each sync has much to write, and the syncs of the log wait behind it on the same disk.
    pub sync_state_after: Duration,

    /// The minimum [epoch](crate::leadership::FencingToken::epoch) of fencing tokens. Default: 0.
    ///
    /// A cluster that is set up again, for example from an [export](crate::Export::import), repeats terms of
    /// the old one. So give all its nodes the same greater epoch, such as the date (20270131). Otherwise the
    /// new tokens would be smaller than those that resources have seen. A `Server` does this by itself.
    pub epoch: u64,

    /// Whether each new commit index is fsynced at once, instead of with a later write. After a crash, the node then
    /// applies its committed entries even without a leader. This costs an fsync per commit. Default: `false`.
    pub sync_commit_index: bool,

    /// Whether the node reports a state machine that hangs. Without this, a leader does not time out the requests
    /// that wait for it either. A `Server` turns this off, because it has its own watchdog. Default: `true`.
    pub monitor_state_machine: bool,

    /// Whether the node raises conditions for members that are silent or do not get their snapshots. Thousands of
    /// groups would report the same server, so a `Server` does this only in its main group. Default: `true`.
    pub monitor_members: bool,

    #[doc(hidden)]
    pub overrides: Overrides,
}

/// Limits that only tests change, so that they can reach them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Overrides {
    /// The maximum number of peer messages in a node's queue. Further ones are dropped, and retransmitted later.
    pub max_pending_messages: usize,
    /// How many client requests a main loop handles before it reads its clock, and how many other events.
    pub max_events_per_iteration: usize,
    /// How long a stopping node waits for its threads. A thread that hangs for longer is detached.
    pub stop_timeout: Duration,
    /// After a large snapshot, the next one waits until the applied entries are this many times as large (thesis
    /// §5.1.3).
    pub snapshot_expansion_factor: u32,
}

impl Default for Overrides {
    fn default() -> Self {
        Self {
            max_pending_messages: 4_096,
            max_events_per_iteration: 1_024,
            stop_timeout: Duration::from_secs(10),
            snapshot_expansion_factor: 2,
        }
    }
}

impl Default for Options {
    fn default() -> Self {
        Self {
            tick: Duration::from_millis(50),
            max_pending_requests: 16_384,
            request_timeout: None,
            leader_timeout: None,
            stop_transfer_ticks: 20,
            compact_after_bytes: 64 << 20,
            catch_up_log_bytes: 1 << 30,
            sync_state_after: Duration::from_secs(1),
            epoch: 0,
            sync_commit_index: false,
            monitor_state_machine: true,
            monitor_members: true,
            overrides: Overrides::default(),
        }
    }
}

/// The error for options with which no node can run.
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{name} is 0: give it at least one")]
pub struct OptionsError {
    name: &'static str,
}

quorate_consensus::debug_with_message!(OptionsError);

impl Options {
    /// Checks that a node can run with these options.
    ///
    /// # Errors
    /// [`OptionsError`] names an option that is 0 and must not be.
    pub fn validate(&self) -> Result<(), OptionsError> {
        let is_zero = [
            ("tick", self.tick.is_zero()),
            ("max_pending_requests", self.max_pending_requests == 0),
            ("request_timeout", self.request_timeout == Some(Duration::ZERO)),
        ];
        match is_zero.iter().find(|(_, is_zero)| *is_zero) {
            Some((name, _)) => Err(OptionsError { name }),
            None => Ok(()),
        }
    }

    /// Returns how long a command waits for a leader if none is known.
    pub(crate) fn leader_timeout_ticks(&self) -> u64 {
        match self.leader_timeout {
            Some(timeout) => self.ticks_of(timeout),
            None => self.request_timeout.map_or(0, |timeout| self.ticks_of(timeout) / 5),
        }
    }

    /// Converts a time to ticks, and rounds up.
    pub(crate) fn ticks_of(&self, time: Duration) -> u64 {
        u32::try_from(time.as_nanos().div_ceil(self.tick.as_nanos())).unwrap_or(u32::MAX).into()
    }

    /// Returns how long a command in the log may stay undecided, and how long the node repeats a query that
    /// no leader has confirmed.
    pub(crate) fn request_timeout_ticks(&self, election_ticks: u64) -> u64 {
        self.request_timeout.map_or(10 * election_ticks, |timeout| self.ticks_of(timeout))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_are_valid_and_invalid_options_are_rejected() {
        assert_eq!(Options::default().validate(), Ok(()));
        let timeless = Options { tick: Duration::ZERO, ..Options::default() };
        assert_eq!(timeless.validate(), Err(OptionsError { name: "tick" }));
    }

    #[test]
    fn request_timeout_decides_how_long_commands_and_queries_wait() {
        let ticks = |request_timeout, election_ticks| {
            let options = Options { request_timeout, ..Options::default() };
            (options.leader_timeout_ticks(), options.request_timeout_ticks(election_ticks))
        };
        assert_eq!(ticks(None, 10), (0, 100));
        assert_eq!(ticks(None, 30), (0, 300));
        assert_eq!(ticks(Some(Duration::from_secs(4)), 14), (16, 80));
        assert_eq!(ticks(Some(Duration::from_millis(1)), 10), (0, 1));
        assert_eq!(ticks(Some(Duration::MAX), 10).1, u64::from(u32::MAX));
    }
}
