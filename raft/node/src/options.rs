//! Runtime settings.

use std::time::Duration;

use crate::consensus::Config;

/// The settings of one node in a Raft group. Use [`NodeBuilder::configure`](crate::NodeBuilder::configure) to
/// change them.
#[derive(Clone, Debug)]
pub struct GroupConfig {
    /// The Raft configuration.
    pub raft: Config,
    /// The node's runtime options.
    pub node: Options,
}

/// Settings of the runtime that drives a node. [`Options::default`] works for most clusters. The settings of
/// the consensus algorithm itself are in [`Config`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Options {
    /// The length of a tick. [`Config`] counts its timeouts in ticks. Default: 50
    /// ms. With `Config`'s defaults, followers then start an election after 0.5 to 1 s without a leader.
    ///
    /// If the tick is too short, a brief process or network stall triggers an election, and idle nodes use
    /// more CPU time. If it is too long, lost messages and failed leaders take longer to detect. Use the
    /// same value on all nodes, because [leadership guards](crate::leadership) and leases rely on it.
    pub tick: Duration,

    /// The maximum number of commands and queries in the node's queue. The same limit applies separately to
    /// in-flight commands and to in-flight queries. Beyond it, requests are rejected with
    /// [`Busy`](crate::RejectionReason::Busy). Default: 16,384.
    ///
    /// A [batch of commands](crate::Handle::propose_all) counts as one request while it is queued. The node
    /// accepts or rejects a batch as a whole, so the number of in-flight commands may exceed the limit.
    ///
    /// If the limit is too low, bursts of requests are rejected. If it is too high, an overloaded node uses a
    /// lot of memory, and every request sees high latency.
    pub max_pending_requests: usize,

    /// How long a request waits while the cluster makes no progress. After this timeout, a query that no
    /// leader has confirmed is rejected. A command in the log gets an [`Unknown`](crate::Outcome::Unknown)
    /// outcome if this much time has passed since its leader stepped down, or since anything was applied.
    /// Default: `None`, which means ten election timeouts.
    ///
    /// If a state machine call does not return within this timeout, all requests queued behind it fail too,
    /// except on a `Server` that is the leader.
    ///
    /// To allow for slow links, the timeout for commands in the log grows by one tick per 8 KiB of the
    /// largest pending command.
    ///
    /// A node does not start if this is less than two election timeouts, because requests would fail at every
    /// leader change. If it is too long, clients keep waiting for a cluster that has no quorum.
    pub request_timeout: Option<Duration>,

    /// How long a command or query waits for a leader if none is known, before it is rejected with
    /// [`NoLeader`](crate::RejectionReason::NoLeader). Lower this if clients can retry on another node. A
    /// query never waits longer than [`request_timeout`](Self::request_timeout).
    ///
    /// With the default of `None`, both wait for the full [`request_timeout`](Self::request_timeout). A
    /// `Server` rejects commands sooner, because its clients retry them.
    pub leader_timeout: Option<Duration>,

    /// The maximum number of ticks that a [stopping](crate::Node::stop) node spends transferring leadership
    /// and draining accepted commands and queries. 0 disables graceful shutdown. Default: 20.
    ///
    /// Set this to two election timeouts, by which time a transfer has either succeeded or failed. If it is
    /// too small, the other nodes have to wait for an election timeout before they elect a new leader. A
    /// larger value does no harm.
    pub stop_transfer_ticks: u32,

    /// How many bytes of entries the node applies before it takes a new snapshot and compacts the log.
    /// Default: 64 MiB. `usize::MAX` disables automatic snapshots, including the one that records the
    /// [initial state](crate::Node::start).
    ///
    /// Each snapshot's actual threshold is randomized between 75% and 125% of this value, so that the nodes
    /// in a cluster take their snapshots at different times.
    ///
    /// After a snapshot larger than 1 MiB, the next one also waits until the applied entries reach twice that
    /// snapshot's size (thesis §5.1.3), so that snapshots use a fixed share of disk bandwidth. To keep
    /// restarts short, a snapshot is taken earlier once the time spent applying entries exceeds both about
    /// four seconds and twice the duration of the last snapshot.
    ///
    /// Compaction retains the entries since the previous snapshot if they total at most twice this size, and
    /// otherwise a tail of a quarter of this size. None are retained if the storage is short of space. See
    /// `docs/guide/limits.md` for a formula for total disk usage.
    ///
    /// If the threshold is too low, the node writes its whole state too often. If it is too high, the log
    /// uses a lot of disk space, and startup takes longer.
    pub compact_after_bytes: usize,

    /// The maximum number of log bytes that a leader retains for lagging followers. A follower that is
    /// receiving a snapshot needs the entries after it, and a follower that is down will need entries when it
    /// comes back. Default: 1 GiB.
    ///
    /// A follower also stops accepting entries while its unapplied backlog exceeds this value or
    /// `Config::max_applying_bytes`, whichever is larger.
    ///
    /// The leader retains less if sending a new snapshot would be faster: at most twice the snapshot size or
    /// twice [`compact_after_bytes`](Self::compact_after_bytes), whichever is larger. Set this to at least
    /// the size of a snapshot. If it is too small, a follower on a slow link receives one snapshot after
    /// another while clients keep writing, and never catches up. If it is too large, one slow follower can
    /// fill the leader's disk.
    ///
    /// The retained entries may be spread over files that otherwise hold mostly obsolete data, such as other
    /// groups' old entries. While a follower catches up, these files are retained too, up to this size.
    pub catch_up_log_bytes: u64,

    /// How long an on-disk state machine may leave a commit unsynced, rounded up to whole ticks. A crash in
    /// this window loses no acknowledged commands, because they are still in the log. Default: 1 s.
    ///
    /// If the interval is too short, every active group issues many small fsyncs. If it is too long, each
    /// fsync has a lot to write and delays the log's fsyncs on the same disk.
    pub sync_state_after: Duration,

    /// The minimum [epoch](crate::leadership::FencingToken::epoch) of fencing tokens. Default: 0.
    ///
    /// A recreated cluster reuses the old cluster's term numbers, so it needs a higher epoch, such as the date
    /// (20270131). Otherwise its tokens would be lower than those that resources have already seen. An
    /// [import](crate::Export::import) stores its epoch, and a `Server` chooses one automatically. If you
    /// recreate a cluster in another way, give all its nodes the same epoch at every start.
    pub epoch: u64,

    /// Whether each new commit index is fsynced immediately instead of with a later write. After a crash, the
    /// node can then apply its committed entries even without a leader. This costs one fsync per commit.
    /// Default: `false`.
    pub sync_commit_index: bool,

    #[doc(hidden)]
    pub overrides: Overrides,
}

/// Internal settings that tests or a `Server` override.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Overrides {
    /// The maximum number of peer messages in a node's queue. Further ones are dropped, and retransmitted later.
    pub max_pending_messages: usize,
    /// How many client requests a main loop handles before it reads its clock. The same limit applies
    /// separately to other events.
    pub max_events_per_iteration: usize,
    /// How long a stopping node waits for its threads. A thread that hangs for longer is detached.
    pub stop_timeout: Duration,
    /// After a large snapshot, the next one waits until the applied entries reach this multiple of the large
    /// snapshot's size (thesis §5.1.3).
    pub snapshot_expansion_factor: u32,
    /// Whether a `Server` manages this node. The node then leaves these jobs to the server:
    ///
    /// - Waiting out an election, because the server's clients look for the leader and retry.
    /// - Reporting a hung state machine and stalled members, because the watchdog does so for all groups together.
    /// - Keeping a voter that lost its disk from voting again, because such a server gets a new ID.
    /// - Recording the initial state and an imported epoch, which are part of the server's own data.
    ///
    /// A server's main loops also never spin, and leave all calls of a state machine to the appliers.
    pub is_managed: bool,
    /// Whether the node raises conditions for unresponsive members and undelivered snapshots. A `Server`
    /// enables this only in its main group, because thousands of groups would otherwise report the same
    /// unresponsive server.
    pub monitor_members: bool,
}

impl Default for Overrides {
    fn default() -> Self {
        Self {
            max_pending_messages: 4_096,
            max_events_per_iteration: 1_024,
            stop_timeout: Duration::from_secs(10),
            snapshot_expansion_factor: 2,
            is_managed: false,
            monitor_members: true,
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
            overrides: Overrides::default(),
        }
    }
}

/// The error returned for invalid [`Options`].
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{name} must be greater than 0")]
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
    pub(crate) fn leader_timeout_ticks(&self, election_ticks: u64) -> u64 {
        match self.leader_timeout {
            Some(timeout) => self.ticks_of(timeout),
            None if self.overrides.is_managed => {
                self.request_timeout.map_or(0, |timeout| self.ticks_of(timeout) / 5)
            }
            None => self.request_timeout_ticks(election_ticks),
        }
    }

    /// Converts a duration to ticks, rounding up.
    pub(crate) fn ticks_of(&self, time: Duration) -> u64 {
        u32::try_from(time.as_nanos().div_ceil(self.tick.as_nanos())).unwrap_or(u32::MAX).into()
    }

    /// Returns how long a command in the log may stay undecided, and how long the node retries a query that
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
            let mut options = Options { request_timeout, ..Options::default() };
            let request_ticks = options.request_timeout_ticks(election_ticks);
            assert_eq!(options.leader_timeout_ticks(election_ticks), request_ticks);
            options.overrides.is_managed = true;
            (options.leader_timeout_ticks(election_ticks), request_ticks)
        };
        assert_eq!(ticks(None, 10), (0, 100));
        assert_eq!(ticks(None, 30), (0, 300));
        assert_eq!(ticks(Some(Duration::from_secs(4)), 14), (16, 80));
        assert_eq!(ticks(Some(Duration::from_millis(1)), 10), (0, 1));
        assert_eq!(ticks(Some(Duration::MAX), 10).1, u64::from(u32::MAX));
    }
}
