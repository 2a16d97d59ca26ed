//! The leader's per-follower replication state (Figure 2, `nextIndex`, `matchIndex`).

mod inflight;
mod tracker;

pub(crate) use inflight::Inflight;
pub(super) use tracker::ProgressTracker;

use alloc::sync::Arc;

use super::{
    storage::Snapshot,
    types::{LogIndex, Tick},
};

/// The leader's view of one follower.
#[derive(Clone, Debug)]
pub(crate) struct Progress {
    /// The match index: the follower's log is durable and matches the leader's up to here.
    pub(crate) matched: LogIndex,
    /// The first entry of the next append.
    pub(crate) next: LogIndex,
    /// The current replication mode.
    pub(crate) state: ProgressState,
    /// The most recently sent snapshot, retained until replication resumes.
    pub(crate) snapshot: Option<Arc<Snapshot>>,
    /// Whether the transport reported an incomplete transfer of `snapshot`. If so, the leader retries with
    /// the same snapshot rather than a newer one, so the transport can resume.
    pub(crate) is_snapshot_partial: bool,
    /// The index that a snapshot requested by the follower must cover, or 0 if it has never requested one.
    pub(crate) wanted_snapshot: LogIndex,
    /// The number of snapshots sent since the follower last received one or accepted appends.
    pub(crate) snapshot_attempts: u32,
    /// The last index of the most recently sent snapshot, even if `snapshot` was dropped.
    pub(crate) snapshot_index: LogIndex,
    /// The minimum number of ticks between the next snapshot and the one after it.
    pub(crate) snapshot_backoff: u32,
    pub(crate) next_snapshot_at: Tick,
    /// Whether the next append is waiting for a storage read.
    pub(crate) awaits_storage: bool,
    /// The highest commit index sent to the follower.
    pub(crate) commit_sent: LogIndex,
    /// Whether to check for a lost append.
    pub(crate) empty_append: EmptyAppend,
    /// Whether the follower has responded since the last quorum check.
    pub(crate) recent_active: bool,
    /// The latest heartbeat round that the follower acknowledged. Used to confirm reads (thesis §6.4).
    pub(crate) acknowledged_round: u64,
    /// The number of times the follower has lost entries under this leader: see [`Message::VerifyMatch`].
    ///
    /// [`Message::VerifyMatch`]: crate::Message::VerifyMatch
    pub(crate) losses: u32,
}

/// How a leader sends appends to one follower.
#[derive(Clone, Debug)]
pub(crate) enum ProgressState {
    /// The leader does not know how far the logs match, and sends one append at a time to find out.
    Probe {
        /// The last index of the in-flight probe. No other append is sent until the follower responds.
        sent: Option<LogIndex>,
    },
    /// The logs match up to `matched`. Appends are pipelined as long as the window has room.
    Replicate {
        /// The unacknowledged appends.
        inflight: Inflight,
    },
    /// The leader has compacted the entries that the follower needs, and has sent [`Progress::snapshot`]
    /// instead. No appends are sent meanwhile.
    Snapshot {
        /// When the snapshot was sent or the transport last reported progress.
        heard: Tick,
    },
}

/// The status of a snapshot transfer, as reported to the leader by the transport.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SnapshotStatus {
    /// The transfer has made progress since the last report. The leader keeps waiting.
    InProgress,
    /// The snapshot was fully delivered.
    Finish,
    /// The transfer failed. The leader will retry.
    Failure,
}

/// Loss detection state for unacknowledged appends.
///
/// A missing response can mean a lost append, a lost acknowledgment, or a follower that is still writing. To
/// tell these apart, the leader sends an empty append after the last entry it sent. A follower that has that
/// entry acknowledges it once durable; otherwise it rejects the append immediately. Entries are thus
/// retransmitted only if they were actually lost.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum EmptyAppend {
    /// No append is overdue.
    Unneeded,
    /// The append ending at this index was in flight when the last periodic heartbeat was sent. If the
    /// heartbeat response arrives first, an empty append becomes due.
    IfHeartbeatReturns(LogIndex),
    /// The heartbeat response arrived first. The next `Ready` sends an empty append.
    Due,
}

impl Progress {
    /// The progress of a follower that the leader knows nothing about. `next` is the leader's first guess.
    pub(crate) fn new(next: LogIndex) -> Self {
        Self {
            matched: LogIndex::ZERO,
            next,
            state: ProgressState::Probe { sent: None },
            snapshot: None,
            is_snapshot_partial: false,
            wanted_snapshot: LogIndex::ZERO,
            snapshot_attempts: 0,
            snapshot_index: LogIndex::ZERO,
            snapshot_backoff: 0,
            next_snapshot_at: Tick::default(),
            awaits_storage: false,
            commit_sent: LogIndex::ZERO,
            empty_append: EmptyAppend::Unneeded,
            recent_active: false,
            acknowledged_round: 0,
            losses: 0,
        }
    }

    /// Whether an append may be sent now.
    pub(crate) fn may_append(&self) -> bool {
        match &self.state {
            ProgressState::Probe { sent } => sent.is_none(),
            ProgressState::Replicate { inflight } => !inflight.is_full(),
            ProgressState::Snapshot { .. } => false,
        }
    }

    /// Whether an append should be sent now. `last` is the leader's last entry.
    pub(crate) fn wants_append(&self, last: LogIndex) -> bool {
        (self.next <= last || matches!(self.state, ProgressState::Probe { .. }))
            && self.may_append()
            && !self.awaits_storage
    }

    /// Whether the follower holds committed entries that it does not yet know are committed.
    pub(crate) fn wants_commit_notice(&self, committed: LogIndex) -> bool {
        self.commit_sent < committed.min(self.matched)
    }

    /// Records that an append up to `last` with `bytes` of entries was sent.
    pub(crate) fn on_append_sent(&mut self, last: LogIndex, bytes: usize) {
        debug_assert!(
            self.may_append(),
            "append ending at {last} sent while replication is paused: {:?}",
            self.state
        );
        // The response to this append reveals any loss, so no empty append is needed.
        self.empty_append = EmptyAppend::Unneeded;
        match &mut self.state {
            ProgressState::Probe { sent } => *sent = Some(last),
            ProgressState::Replicate { inflight } => {
                if last >= self.next {
                    inflight.push(last, bytes);
                    self.next = last.next();
                }
            }
            ProgressState::Snapshot { .. } => {}
        }
    }

    /// Handles an acknowledgment up to `matched`. Returns whether the match index advanced.
    pub(crate) fn on_accepted(&mut self, matched: LogIndex) -> bool {
        let has_advanced = matched > self.matched;
        self.matched = self.matched.max(matched);
        self.next = self.next.max(self.matched.next());
        if let ProgressState::Replicate { inflight } = &mut self.state {
            inflight.free_to(matched);
        }
        has_advanced
    }

    /// Whether an acknowledgment up to `matched` could be the response to the probe. If so, the follower has
    /// the entry preceding the probe.
    pub(crate) fn answers_probe(&self, matched: LogIndex) -> bool {
        matches!(self.state, ProgressState::Probe { .. }) && matched >= self.next.previous()
    }

    /// Handles a rejection from a follower that lacks the entry at `rejected`. `candidate` is the highest
    /// index at which the logs could match.
    pub(crate) fn on_rejected(&mut self, rejected: LogIndex, candidate: LogIndex) -> Rejection {
        let latest = self.next.previous();
        let is_answer = match &self.state {
            ProgressState::Replicate { .. } => rejected > self.matched || rejected == latest,
            // The rejection may be for the probe itself or for the empty append after it.
            ProgressState::Probe { sent } => rejected == latest || *sent == Some(rejected),
            ProgressState::Snapshot { .. } => false,
        };
        if !is_answer {
            // The rejection is probably stale. Send an empty append to make sure.
            if matches!(self.state, ProgressState::Replicate { .. }) {
                self.empty_append = EmptyAppend::Due;
            }
            return Rejection::Stale;
        }
        if rejected <= self.matched {
            return Rejection::Acknowledged;
        }
        // Never back up past `matched`, because the rejection may be stale.
        self.probe_from(candidate.min(rejected.previous()).max(self.matched).next());
        // `next` must decrease, or the leader would retransmit the same append forever.
        debug_assert!(
            self.next <= rejected,
            "follower lacks entry {rejected}, but the next index is {}",
            self.next
        );
        Rejection::Behind
    }

    /// Handles a follower's confirmation that it lost entries. `candidate` is the highest index at which the
    /// logs could match. Returns false if this loss was already handled.
    pub(crate) fn on_entries_lost(&mut self, losses: u32, candidate: LogIndex) -> bool {
        if losses != self.losses {
            return false;
        }
        self.losses = self.losses.wrapping_add(1);
        // Discard all of the follower's acknowledgments: its disk may now differ at any index.
        self.matched = LogIndex::ZERO;
        // A snapshot that is in progress replaces the follower's log anyway.
        if !matches!(self.state, ProgressState::Snapshot { .. }) {
            self.probe_from(candidate.next());
        }
        true
    }

    /// The last index of the oldest unacknowledged append.
    pub(crate) fn oldest_unanswered(&self) -> Option<LogIndex> {
        match &self.state {
            ProgressState::Probe { sent } => *sent,
            ProgressState::Replicate { inflight } => inflight.oldest(),
            ProgressState::Snapshot { .. } => None,
        }
    }

    /// Records the oldest unacknowledged append when a periodic heartbeat is due.
    pub(crate) fn on_heartbeat_due(&mut self) {
        // Keep an empty append that is due but unsent. There may be several ticks before the next `Ready`
        // sends it.
        if self.empty_append == EmptyAppend::Due {
            return;
        }
        self.empty_append =
            self.oldest_unanswered().map_or(EmptyAppend::Unneeded, EmptyAppend::IfHeartbeatReturns);
    }

    /// Handles a heartbeat response, which proves that the connection works. An append that has been
    /// unacknowledged since the last periodic heartbeat is now overdue.
    ///
    /// The leader sends at most one empty append per periodic heartbeat, not one per response. Reads can
    /// trigger many extra heartbeats, and a follower that is still writing responds to all of them.
    pub(crate) fn on_heartbeat_answered(&mut self) {
        if let EmptyAppend::IfHeartbeatReturns(append) = self.empty_append {
            let is_overdue = self.oldest_unanswered() == Some(append);
            self.empty_append = if is_overdue { EmptyAppend::Due } else { EmptyAppend::Unneeded };
        }
    }

    /// If an empty append is due, returns the index of the last entry sent. The empty append checks that this
    /// entry arrived.
    pub(crate) fn take_empty_append(&mut self) -> Option<LogIndex> {
        if self.empty_append != EmptyAppend::Due {
            return None;
        }
        self.empty_append = EmptyAppend::Unneeded;
        match &mut self.state {
            // The probe was itself empty, so just retransmit it.
            ProgressState::Probe { sent } if sent.is_none_or(|last| last < self.next) => {
                *sent = None;
                None
            }
            ProgressState::Probe { sent } => *sent,
            ProgressState::Replicate { .. } => Some(self.next.previous()),
            ProgressState::Snapshot { .. } => None,
        }
    }

    /// Enters probe mode at `next`: one append at a time until the follower accepts one.
    pub(crate) fn probe_from(&mut self, next: LogIndex) {
        self.next = next;
        self.empty_append = EmptyAppend::Unneeded;
        self.commit_sent = self.commit_sent.min(self.matched);
        self.state = ProgressState::Probe { sent: None };
    }

    /// Pauses replication until the follower responds to the next periodic heartbeat.
    pub(crate) fn wait(&mut self) {
        self.state = ProgressState::Probe { sent: Some(self.next.previous()) };
    }

    /// Pauses replication until storage can return the next entries.
    pub(crate) fn await_storage(&mut self) {
        self.awaits_storage = true;
        self.empty_append = EmptyAppend::Unneeded;
    }

    /// The last entry that the follower has, or will have when the snapshot has arrived. It still needs the
    /// leader's log after this entry.
    pub(crate) fn covered(&self) -> LogIndex {
        self.snapshot.as_ref().map_or(self.matched, |snapshot| snapshot.last.index.max(self.matched))
    }

    /// Drops an undelivered snapshot if the leader's log, which starts at `first`, has been compacted past
    /// it.
    pub(crate) fn forget_outdated_snapshot(&mut self, first: LogIndex) {
        if !matches!(self.state, ProgressState::Snapshot { .. }) {
            self.snapshot.take_if(|snapshot| snapshot.last.index.next() < first);
        }
    }

    /// Enters pipelined replication, once the logs are known to match up to `matched`.
    pub(crate) fn replicate(&mut self, window: Inflight) {
        self.snapshot = None;
        self.snapshot_attempts = 0;
        self.snapshot_backoff = 0;
        self.next = self.matched.next();
        debug_assert!(window.is_empty(), "new window already holds {} appends", window.len());
        self.state = ProgressState::Replicate { inflight: window };
    }

    /// Records that a snapshot was sent.
    pub(crate) fn on_snapshot_sent(&mut self, snapshot: Arc<Snapshot>, now: Tick) {
        let last = snapshot.last;
        let matched = self.matched;
        debug_assert!(
            last.index >= matched,
            "snapshot at {last} is behind the follower's match index {matched}"
        );
        self.snapshot = Some(snapshot);
        self.is_snapshot_partial = false;
        // Back off after a delivered snapshot too, because a slow follower may still be writing it.
        self.next_snapshot_at = now + self.snapshot_backoff;
        self.snapshot_backoff = (2 * self.snapshot_backoff + 1).min(127);
        // `next` is past the previous snapshot only if that arrived, and the follower did not ignore it.
        if self.next > self.snapshot_index {
            self.snapshot_attempts = 0;
        }
        self.snapshot_index = last.index;
        self.snapshot_attempts = self.snapshot_attempts.saturating_add(1);
        self.state = ProgressState::Snapshot { heard: now };
    }

    /// Called once per tick. Fails a snapshot transfer that has reported no progress for `snapshot_ticks`.
    pub(crate) fn tick_snapshot(&mut self, now: Tick, snapshot_ticks: u32) {
        if matches!(self.state, ProgressState::Snapshot { heard } if now >= heard + snapshot_ticks) {
            self.on_snapshot_status(SnapshotStatus::Failure, now);
        }
    }

    /// Handles a snapshot status report from the transport. Returns to probing if the transfer completed or
    /// failed.
    pub(crate) fn on_snapshot_status(&mut self, status: SnapshotStatus, now: Tick) {
        let ProgressState::Snapshot { heard } = &mut self.state else { return };
        let held = match status {
            SnapshotStatus::InProgress => {
                *heard = now;
                return;
            }
            SnapshotStatus::Finish => self.covered(),
            SnapshotStatus::Failure => self.matched,
        };
        self.probe_from(held.next());
        // Resume once the follower responds to the snapshot or to the next heartbeat.
        self.wait();
    }

    /// Checks the invariants, given the leader's last index and commit index.
    pub(crate) fn check(&self, last: LogIndex, committed: LogIndex) {
        let Self { matched, next, commit_sent, .. } = self;
        assert!(*matched <= last, "match index {matched} is beyond the leader's last index {last}");
        assert!(next > matched, "next index {next} is not after match index {matched}");
        assert!(*next <= last.next(), "next index is {next}, but the leader's log ends at {last}");
        assert!(
            *commit_sent <= committed,
            "sent commit index {commit_sent} is beyond the leader's commit index {committed}"
        );
        match &self.state {
            ProgressState::Probe { sent } => {
                let sent = sent.unwrap_or(*next);
                assert!(sent.next() >= *next, "probe ends at {sent}, leaving a gap before next index {next}");
            }
            ProgressState::Replicate { inflight } => {
                assert!(self.snapshot.is_none(), "snapshot is still retained in Replicate state");
                inflight.check(*matched, *next);
            }
            ProgressState::Snapshot { .. } => {
                assert!(self.snapshot.is_some(), "no snapshot is retained in Snapshot state");
                assert!(
                    self.empty_append == EmptyAppend::Unneeded,
                    "empty_append is {:?} in Snapshot state",
                    self.empty_append
                );
            }
        }
    }
}

/// The leader's interpretation of a rejected append.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Rejection {
    /// The rejection is stale and carries no information.
    Stale,
    /// The follower's log is shorter than the leader assumed, or diverges.
    Behind,
    /// The follower has also acknowledged the rejected entry. Either the rejection is stale or the follower
    /// lost the entry, so the leader must ask which.
    Acknowledged,
}

#[cfg(test)]
mod tests;
