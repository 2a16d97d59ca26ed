//! Log compaction: decides when the next snapshot is due and how much of the log to retain.
//!
//! A follower that receives a snapshot also needs the entries after it. If the snapshot is large and the link
//! is slow, the leader takes newer snapshots during the transfer. If it compacted the whole log each time,
//! the follower could never catch up from the snapshot it received. The leader therefore retains the entries
//! that its followers still need, up to [`Options::catch_up_log_bytes`].

use std::{collections::VecDeque, ops::RangeInclusive, time::Duration};

use rand::{RngExt as _, SeedableRng as _};
use rand_pcg::Pcg64;

use crate::{
    consensus::{LogIndex, NodeId, Progress, ProgressState, Snapshot},
    options::Options,
    writer::WriteJob,
};

/// A snapshot of up to this size does not postpone the next one, because it is cheap to write.
const SMALL_SNAPSHOT_BYTES: u64 = 1 << 20;

/// A snapshot is also due after this much time in `apply`, because a restart would spend that time again on
/// replay. The apply time must also exceed `REPLAY_TIME_FACTOR` times the duration of the last snapshot.
const REPLAY_TIME: Duration = Duration::from_secs(4);
const REPLAY_TIME_FACTOR: u32 = 2;

/// Jitter range for the snapshot thresholds, in percent. All nodes apply the same entries, so without jitter
/// they would all take snapshots at the same time, and clients would notice the load.
const PERCENT: RangeInclusive<u32> = 75..=125;

/// Initial backoff after a failed snapshot, in election timeouts. Doubles with each retry.
const RETRY_TIMEOUTS: u64 = 10;

/// Decides when the next state machine snapshot is due. Only one snapshot is taken at a time.
pub(crate) struct Compaction {
    after_bytes: u64,
    expansion_factor: u64,
    rng: Pcg64,
    /// See [`PERCENT`].
    percent: u32,
    /// Size of the latest snapshot. `snapshot_time` is how long it took.
    pub(crate) snapshot_bytes: u64,
    snapshot_time: Duration,
    /// Time spent applying entries since the latest snapshot.
    pub(super) apply_time: Duration,
    /// The value of `dispatched_bytes` when the latest snapshot started.
    begun_at_bytes: u64,
    /// The last entry that the latest snapshot compacts away, unless followers still need it.
    usual_base: LogIndex,
    /// After startup, no snapshot is due until the log is replayed up to this index, so that the node starts
    /// serving first.
    pub(crate) replay_end: LogIndex,
    /// Total size of the entries dispatched to the applier since the snapshot that the node started from.
    dispatched_bytes: u64,
    /// The indexes up to which the log may be compacted, oldest first. There is always at least one.
    points: VecDeque<CompactionPoint>,
    /// The index of the last entry in the stored snapshot, or in one from the leader that is being written.
    pub(crate) snapshot_index: LogIndex,
    is_in_progress: bool,
    /// Whether the next snapshot is due even if the log has not grown enough.
    pub(super) is_urgent: bool,
    /// Whether the [initial snapshot](super::initial) is due or in progress.
    pub(crate) awaits_initial: bool,
    /// Number of consecutive retries scheduled.
    failures: u32,
    /// Ticks until a failed snapshot is retried.
    retry_in: Option<u64>,
    /// Entries up to this index must be removed from the log, because no node may apply them again.
    pub(super) discarded: LogIndex,
}

/// An index up to which the log may be compacted.
struct CompactionPoint {
    /// The last entry that may be deleted.
    index: LogIndex,
    /// The value of [`Compaction::dispatched_bytes`] at this entry.
    dispatched_bytes: u64,
}

impl Compaction {
    /// `seed` must be different on each node of a cluster. `snapshot_index` is the last entry in the stored
    /// snapshot.
    pub(crate) fn new(options: &Options, seed: u64, snapshot_index: LogIndex) -> Self {
        let mut rng = Pcg64::seed_from_u64(seed);
        Self {
            after_bytes: options.compact_after_bytes as u64,
            expansion_factor: options.overrides.snapshot_expansion_factor.into(),
            percent: rng.random_range(PERCENT),
            rng,
            snapshot_bytes: 0,
            snapshot_time: Duration::ZERO,
            apply_time: Duration::ZERO,
            begun_at_bytes: 0,
            usual_base: snapshot_index,
            replay_end: LogIndex::ZERO,
            dispatched_bytes: 0,
            points: VecDeque::from([CompactionPoint { index: snapshot_index, dispatched_bytes: 0 }]),
            snapshot_index,
            is_in_progress: false,
            is_urgent: false,
            awaits_initial: false,
            failures: 0,
            retry_in: None,
            discarded: LogIndex::ZERO,
        }
    }

    /// Records that `bytes` of entries, ending at `last`, were dispatched to the applier.
    pub(crate) fn on_dispatched(&mut self, last: LogIndex, bytes: u64) {
        self.dispatched_bytes += bytes;
        if self.points.back().is_none_or(|point| self.bytes_since(point) > self.after_bytes / 16) {
            self.add_point(last);
        }
    }

    fn add_point(&mut self, index: LogIndex) {
        self.points.push_back(CompactionPoint { index, dispatched_bytes: self.dispatched_bytes });
    }

    /// Records that the applier took `time` to copy the state for a snapshot.
    pub(super) fn on_copied(&mut self, time: Duration) {
        self.snapshot_time = time;
        self.apply_time = Duration::ZERO;
    }

    /// Returns the size of the entries since `point`.
    fn bytes_since(&self, point: &CompactionPoint) -> u64 {
        self.dispatched_bytes - point.dispatched_bytes
    }

    /// Handles a snapshot from the leader, which replaces the log up to `last`.
    pub(crate) fn on_snapshot_from_leader(&mut self, last: LogIndex) {
        self.snapshot_index = last;
        self.failures = 0;
        self.retry_in = None;
        self.points.clear();
        self.add_point(last);
        self.apply_time = Duration::ZERO;
        self.begun_at_bytes = self.dispatched_bytes;
    }

    /// Returns whether a snapshot from the leader is still being written. `dispatched` is the last entry
    /// dispatched to the applier.
    pub(crate) fn awaits_restore(&self, dispatched: LogIndex) -> bool {
        self.snapshot_index > dispatched
    }

    /// Returns whether a snapshot up to `dispatched` is due. If so, the caller must start it.
    pub(crate) fn take_due(&mut self, dispatched: LogIndex, applied: LogIndex) -> bool {
        let is_wanted = self.is_urgent
            || self.awaits_initial
            || (applied >= self.replay_end && self.is_enabled() && self.has_grown());
        let is_due = !self.is_in_progress && is_wanted && dispatched > self.snapshot_index;
        if is_due {
            self.is_in_progress = true;
            self.add_point(dispatched);
            self.usual_base = self.choose_base().unwrap_or(dispatched);
            self.is_urgent = false;
            self.begun_at_bytes = self.dispatched_bytes;
            self.percent = self.rng.random_range(PERCENT);
        }
        is_due
    }

    /// Returns the last entry to compact away for a snapshot that starts now, or `None` to retain no entries.
    fn choose_base(&self) -> Option<LogIndex> {
        if self.is_urgent {
            // Retain nothing, because the storage may be out of space.
            return None;
        }
        let may_stay = |point: &&CompactionPoint| {
            // Retain more if that keeps all entries after the previous snapshot, which can then serve as a
            // fallback should the new snapshot get corrupted.
            let is_previous = point.index == self.snapshot_index && point.index > LogIndex::ZERO;
            let bytes = self.bytes_since(point);
            bytes <= self.after_bytes / 4 || (is_previous && bytes / 2 <= self.after_bytes)
        };
        // Retain nothing from before the previous snapshot. Those entries may be small but slow to apply, and
        // a new member would have to replay them all.
        self.points
            .iter()
            .filter(|point| point.index >= self.snapshot_index)
            .find(may_stay)
            .map(|point| point.index)
    }

    /// Returns whether the size or apply time of the entries since the last snapshot warrants a new one.
    fn has_grown(&self) -> bool {
        let mut max_bytes = self.after_bytes;
        if self.snapshot_bytes > SMALL_SNAPSHOT_BYTES {
            max_bytes = max_bytes.max(self.snapshot_bytes.saturating_mul(self.expansion_factor));
        }
        let max_time = REPLAY_TIME.max(self.snapshot_time.saturating_mul(REPLAY_TIME_FACTOR));
        self.dispatched_bytes - self.begun_at_bytes > max_bytes.saturating_mul(self.percent.into()) / 100
            || self.apply_time > max_time.saturating_mul(self.percent) / 100
    }

    /// Setting `after_bytes` to the maximum disables automatic snapshots.
    const fn is_enabled(&self) -> bool {
        self.after_bytes < usize::MAX as u64
    }

    /// Makes the next snapshot due immediately.
    pub(crate) fn force_snapshot(&mut self) {
        if self.is_enabled() {
            self.is_urgent = true;
        }
    }

    /// Makes the next snapshot remove the entries up to `last` from the log, even if followers still need
    /// them. Unless the stored snapshot covers them, a snapshot is due immediately, even if automatic
    /// snapshots are disabled.
    pub(crate) fn discard_through(&mut self, last: LogIndex) {
        self.discarded = self.discarded.max(last);
        if self.snapshot_index < last {
            self.is_urgent = true;
        }
    }

    /// Returns how many entries to retain before the latest snapshot, which ends at `last`: the usual tail
    /// plus, within the limits, any that followers still need. Also returns a follower, if any, whose
    /// snapshot transfer cannot keep up with log growth and that will therefore need another snapshot.
    pub(crate) fn entries_to_keep(
        &mut self,
        last: LogIndex,
        followers: &[(NodeId, Progress)],
        options: &Options,
    ) -> (u64, Option<NodeId>) {
        // The stored snapshot may be just a small checkpoint marker, so also consider the sizes of the
        // snapshots being sent.
        let sent = followers.iter().filter_map(|(_, progress)| progress.snapshot.as_ref());
        let largest = sent.map(|sent| sent.data.size()).fold(self.snapshot_bytes, u64::max);
        // A follower that lags by more than this catches up faster from a new snapshot. As long as its link
        // is faster than the client write rate, the entries it misses during a transfer are no larger than
        // the snapshot. The factor of 2 leaves the follower time to install the snapshot.
        let worth_keeping = largest.max(self.after_bytes).saturating_mul(2);
        let max_bytes = options.catch_up_log_bytes.min(worth_keeping);
        let usual = self.usual_base;
        while self.points[0].index < usual && self.bytes_since(&self.points[0]) > max_bytes {
            self.points.pop_front();
        }
        // The last entry to delete.
        let mut base = usual;
        let mut too_slow = None;
        for (node, progress) in followers.iter().filter(|(_, progress)| progress.covered() < usual) {
            match self.points.iter().rev().find(|point| point.index <= progress.covered()) {
                Some(point) => base = base.min(point.index),
                None if progress.snapshot.is_some() => too_slow = Some(*node),
                None => {}
            }
        }
        base = base.max(self.discarded.min(last));
        while self.points.len() > 1 && self.points[0].index < base {
            self.points.pop_front();
        }
        (last.0 - base.0, too_slow)
    }

    /// Returns the job that installs `snapshot` and retains `keep` of the entries it covers. While a follower
    /// is catching up from those entries, the storage must not delete them to save space. Otherwise the
    /// follower would need another snapshot, possibly after every transfer.
    pub(crate) fn job(
        &self,
        snapshot: Snapshot,
        keep: u64,
        followers: &[(NodeId, Progress)],
        options: &Options,
    ) -> WriteJob {
        let base = LogIndex(snapshot.last.index.0.saturating_sub(keep));
        let is_catching_up = |(_, progress): &(NodeId, Progress)| {
            // Count only a follower that has not even reached the previous snapshot, not one that lags
            // briefly.
            let is_far_behind =
                matches!(progress.state, ProgressState::Replicate) && progress.matched < self.snapshot_index;
            progress.covered() >= base && (progress.snapshot.is_some() || is_far_behind)
        };
        let retention_bytes =
            if followers.iter().any(is_catching_up) { options.catch_up_log_bytes } else { 0 };
        WriteJob::Compact { snapshot: Box::new(snapshot), keep, retention_bytes }
    }

    /// Prevents other snapshots from starting until [`on_ended`](Self::on_ended).
    pub(crate) fn on_begun(&mut self) {
        debug_assert!(!self.is_in_progress, "only one snapshot may be in progress");
        self.is_in_progress = true;
    }

    /// Returns whether a snapshot is being created or installed.
    pub(crate) const fn is_in_progress(&self) -> bool {
        self.is_in_progress
    }

    /// Records that the current snapshot has finished or failed.
    pub(crate) fn on_ended(&mut self) {
        debug_assert!(self.is_in_progress, "no snapshot is in progress");
        self.is_in_progress = false;
    }

    /// Records that the current snapshot failed. It is retried even if the log does not grow.
    pub(crate) fn on_failed(&mut self, election_ticks: u64) {
        self.on_ended();
        // When the log grows quickly, many snapshots may fail in quick succession. They must not postpone the
        // retry.
        if self.retry_in.is_none() {
            self.retry_in = Some((RETRY_TIMEOUTS * election_ticks) << self.failures.min(10));
            self.failures += 1;
        }
    }

    /// Returns `true` unless a snapshot is in progress, is awaiting a retry, or is due in order to discard
    /// entries. The last case is ignored if the state machine `has_failed`.
    pub(crate) fn is_idle(&self, has_failed: bool) -> bool {
        let is_due = self.is_urgent && self.discarded > self.snapshot_index && !has_failed;
        !is_due && self.retry_in.is_none() && !self.is_in_progress
    }

    pub(crate) fn on_tick(&mut self, tick: Duration) {
        if self.is_in_progress {
            self.snapshot_time += tick;
        }
        match self.retry_in {
            Some(0 | 1) => {
                self.retry_in = None;
                self.is_urgent = true;
            }
            Some(ticks) => self.retry_in = Some(ticks - 1),
            None => {}
        }
    }

    /// Returns whether a snapshot up to `last` is newer than the stored one, which a snapshot from the leader
    /// may have replaced in the meantime.
    pub(crate) fn is_newer(&self, last: LogIndex) -> bool {
        last > self.snapshot_index
    }

    /// Records that the storage has installed this node's own snapshot at `last`.
    pub(crate) fn on_installed(&mut self, last: LogIndex) {
        self.on_ended();
        // A newer snapshot from the leader may have arrived while the writer installed this one.
        self.snapshot_index = self.snapshot_index.max(last);
        self.failures = 0;
        self.retry_in = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consensus::{Config, MemStorage, Membership, RawNode, StorageWriter, discard_logger};

    fn compaction(after_bytes: usize, kept: LogIndex) -> Compaction {
        seeded(after_bytes, 1, kept)
    }

    fn seeded(compact_after_bytes: usize, seed: u64, kept: LogIndex) -> Compaction {
        Compaction::new(&Options { compact_after_bytes, ..Options::default() }, seed, kept)
    }

    impl Compaction {
        /// Dispatches and applies `bytes` of entries up to `index`. Returns whether a snapshot is due.
        fn apply(&mut self, index: u64, bytes: u64) -> bool {
            self.on_dispatched(LogIndex(index), bytes);
            self.take_due(LogIndex(index), LogIndex(index))
        }
    }

    #[test]
    fn discard_forces_snapshot_when_snapshots_are_disabled() {
        let mut compaction = compaction(usize::MAX, LogIndex(0));
        compaction.discard_through(LogIndex(5));
        compaction.force_snapshot();
        assert!(compaction.apply(5, 0));
    }

    #[test]
    fn burst_of_failures_does_not_postpone_retry() {
        let mut compaction = compaction(0, LogIndex(0));
        for index in 1..=8 {
            assert!(compaction.apply(index, 1));
            compaction.on_failed(1);
        }
        for _ in 0..RETRY_TIMEOUTS {
            compaction.on_tick(Duration::ZERO);
        }
        assert!(compaction.apply(8, 0));
    }

    #[test]
    fn snapshot_is_due_after_the_byte_threshold_and_one_at_a_time() {
        let mut compaction = compaction(100, LogIndex(5));
        assert!(!compaction.apply(9, 75));
        assert!(!compaction.apply(5, 51), "the stored snapshot already covers this index");
        assert!(compaction.apply(9, 0));
        assert!(!compaction.apply(12, 500));
        compaction.on_ended();
        assert!(compaction.apply(12, 0));
    }

    #[test]
    fn large_snapshot_postpones_the_next_one() {
        let mebibytes_until_due = |snapshot_bytes, factor| {
            let mut compaction = compaction(1_000, LogIndex::ZERO);
            compaction.snapshot_bytes = snapshot_bytes;
            compaction.expansion_factor = factor;
            (1..).find(|_| compaction.apply(1, 1 << 20))
        };
        assert!((Some(300)..=Some(501)).contains(&mebibytes_until_due(100 << 20, 4)));
        assert_eq!(mebibytes_until_due(100 << 20, 0), Some(1));
        assert_eq!(mebibytes_until_due(SMALL_SNAPSHOT_BYTES, 4), Some(1));
    }

    #[test]
    fn snapshot_threshold_is_jittered_between_nodes() {
        let moments = |seed| {
            let mut compaction = seeded(1 << 20, seed, LogIndex::ZERO);
            let mut is_due = |index: &u64| {
                let is_due = compaction.apply(*index, 100);
                if is_due {
                    compaction.on_ended();
                }
                is_due
            };
            (1..=100_000).filter(&mut is_due).collect::<Vec<u64>>()
        };
        let [one, two, three] = [1, 2, 3].map(moments);
        assert!((7..=13).contains(&one.len()), "{} snapshots for ten times the threshold", one.len());
        let all: std::collections::BTreeSet<_> = one.iter().chain(&two).chain(&three).collect();
        assert_eq!(all.len(), one.len() + two.len() + three.len(), "{one:?} {two:?} {three:?}");
        assert_eq!(moments(1), one, "the seed determines the jitter");
    }

    #[test]
    fn leader_snapshot_supersedes_local_snapshot_in_progress() {
        let mut compaction = compaction(0, LogIndex(0));
        assert!(compaction.apply(3, 1));
        compaction.on_snapshot_from_leader(LogIndex(8));
        assert!(!compaction.is_newer(LogIndex(3)));
        compaction.on_installed(LogIndex(3));
        assert!(compaction.awaits_restore(LogIndex(5)), "the older snapshot was already being installed");
    }

    #[test]
    fn apply_time_threshold_scales_with_snapshot_time() {
        let seconds_until_due = |snapshot_seconds| {
            let mut compaction = compaction(1 << 20, LogIndex::ZERO);
            compaction.on_copied(Duration::from_secs(snapshot_seconds));
            (1..100).find(|second| {
                compaction.apply_time += Duration::from_secs(1);
                compaction.apply(*second, 1)
            })
        };
        assert!((Some(4)..=Some(6)).contains(&seconds_until_due(0)));
        assert!((Some(16)..=Some(26)).contains(&seconds_until_due(10)));
    }

    #[test]
    fn no_snapshot_is_due_while_the_log_is_replayed() {
        let mut compaction = compaction(100, LogIndex::ZERO);
        compaction.replay_end = LogIndex(9);
        assert!(!compaction.apply(8, 1_000));
        assert!(compaction.apply(9, 1));
    }

    /// Returns a follower with the match index `matched`.
    fn follower(matched: u64) -> (NodeId, Progress) {
        // Only a leader can create a `Progress`.
        let membership = Membership { learners: vec![NodeId(2)], ..Membership::of_voters([NodeId(1)]) };
        let mut storage = MemStorage::with_membership(membership);
        let mut leader =
            RawNode::with_seed(Config::new(NodeId(1)), storage.clone(), discard_logger(), 1).unwrap();
        leader.campaign().unwrap();
        let ready = leader.ready().unwrap();
        storage.write(&ready).unwrap();
        leader.advance(ready);
        let (_, mut progress) = leader.status().progress.pop().unwrap();
        (progress.matched, progress.next) = (LogIndex(matched), LogIndex(matched + 1));
        (NodeId(2), progress)
    }

    /// Returns how many of 100 ten-byte entries are retained before a snapshot of `snapshot_bytes`.
    fn entries_to_keep(matched: &[u64], catch_up_log_bytes: u64, snapshot_bytes: u64) -> u64 {
        let mut compaction = compaction(200, LogIndex::ZERO);
        for index in 1..20 {
            compaction.on_dispatched(LogIndex(5 * index), 50);
        }
        assert!(compaction.apply(100, 50));
        compaction.snapshot_bytes = snapshot_bytes;
        let followers: Vec<_> = matched.iter().map(|index| follower(*index)).collect();
        let options = Options { catch_up_log_bytes, ..Options::default() };
        compaction.entries_to_keep(LogIndex(100), &followers, &options).0
    }

    #[test]
    fn log_is_retained_for_followers_up_to_limit() {
        assert_eq!(entries_to_keep(&[], 1000, 1000), 5);
        assert_eq!(entries_to_keep(&[100, 97], 1000, 1000), 5, "the usual tail is always retained");
        assert_eq!(entries_to_keep(&[100, 57], 1000, 1000), 45, "the log is compacted at a batch boundary");
        assert_eq!(entries_to_keep(&[57, 31], 1000, 1000), 70);
        assert_eq!(entries_to_keep(&[57, 31], 600, 1000), 45, "a follower beyond the limit gets a snapshot");
        assert_eq!(entries_to_keep(&[31], 600, 1000), 5);
        assert_eq!(entries_to_keep(&[31], 0, 1000), 5);
    }

    #[test]
    fn log_retained_for_followers_is_bounded_by_the_snapshot_size() {
        assert_eq!(entries_to_keep(&[30], 1000, 350), 70);
        assert_eq!(entries_to_keep(&[30], 1000, 349), 5);
    }
}
