//! What a leader knows about each follower's log, and what it has sent to it (Figure 2, `nextIndex`,
//! `matchIndex`).

mod inflight;
mod tracker;

pub(crate) use inflight::Inflight;
pub(super) use tracker::ProgressTracker;

use alloc::sync::Arc;

use super::{
    storage::Snapshot,
    types::{LogIndex, Tick},
};

/// A follower, as its leader sees it.
#[derive(Clone, Debug)]
pub(crate) struct Progress {
    /// Up to this index, the follower's log is equal to the leader's, and durable.
    pub(crate) matched: LogIndex,
    /// The first entry of the next append.
    pub(crate) next: LogIndex,
    /// How the leader sends appends to this follower at the moment.
    pub(crate) state: ProgressState,
    /// The snapshot that was sent last, until appends continue after it.
    pub(crate) snapshot: Option<Arc<Snapshot>>,
    /// Whether the transport has reported that this snapshot has not arrived completely. The leader then
    /// sends the same one again, and not a newer one, so that the transport can send only the missing part.
    pub(crate) is_snapshot_partial: bool,
    /// The entry that a snapshot must contain, if the follower has ever asked for one.
    pub(crate) wanted_snapshot: LogIndex,
    /// How often a snapshot was sent since the follower has last accepted appends, and when the next may be.
    pub(crate) snapshot_attempts: u32,
    pub(crate) next_snapshot_at: Tick,
    /// Whether the storage could not return the entries of the next append yet.
    pub(crate) awaits_storage: bool,
    /// The highest commit index that the follower was told.
    pub(crate) commit_sent: LogIndex,
    /// Whether the leader has to find out what became of an append that is not answered.
    pub(crate) empty_append: EmptyAppend,
    /// Whether the follower has answered since the last check for a quorum.
    pub(crate) recent_active: bool,
    /// The latest round of heartbeats that the follower has answered, for reads (thesis §6.4).
    pub(crate) acknowledged_round: u64,
    /// How often the follower has lost entries while this node leads: see [`Message::VerifyMatch`].
    ///
    /// [`Message::VerifyMatch`]: crate::Message::VerifyMatch
    pub(crate) losses: u32,
}

/// How a leader sends appends to one follower.
#[derive(Clone, Debug)]
pub(crate) enum ProgressState {
    /// The leader does not know up to where the logs are equal. It sends one append at a time to find out.
    Probe {
        /// The last entry of the append that was sent. The next append has to wait for its answer.
        sent: Option<LogIndex>,
    },
    /// The logs are equal up to `matched`. Appends are sent without waiting for answers, as long as the
    /// window has room.
    Replicate {
        /// The appends that are not answered yet.
        inflight: Inflight,
    },
    /// The leader has compacted the entries that the follower needs, and has sent [`Progress::snapshot`]
    /// instead. No appends are sent meanwhile.
    Snapshot {
        /// When the snapshot was sent, or the transport last reported that it is arriving.
        heard: Tick,
    },
}

/// The progress of a snapshot for a follower, as the transport reports it to the leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SnapshotStatus {
    /// More of it has arrived since the last report. The leader goes on waiting.
    InProgress,
    /// All of it has arrived.
    Finish,
    /// It could not be delivered. The leader offers it again.
    Failure,
}

/// Whether the leader has to find out what became of an append that a follower has not answered.
///
/// If there is no answer, the append may be lost, or the acknowledgement, or the follower may still be
/// writing. To find out, the leader sends an append without entries after the last entry that it has sent. If
/// the follower has that entry, it acknowledges it when it is durable. If not, it rejects the append at once.
/// So entries are sent again only if they were really lost.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum EmptyAppend {
    /// No append is overdue.
    Unneeded,
    /// The append up to this entry was not answered when the last regular heartbeat was sent. If the
    /// heartbeat is answered first, the leader asks.
    IfHeartbeatReturns(LogIndex),
    /// The heartbeat was answered first. The leader asks with the next `Ready`.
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

    /// Whether the follower has entries that are committed without its knowledge.
    pub(crate) fn wants_commit_notice(&self, committed: LogIndex) -> bool {
        self.commit_sent < committed.min(self.matched)
    }

    /// Records that an append up to `last` with `bytes` of entries was sent.
    pub(crate) fn on_append_sent(&mut self, last: LogIndex, bytes: usize) {
        debug_assert!(self.may_append(), "an append up to {last} is sent, and has to wait: {:?}", self.state);
        // The answer to this append tells what the leader wanted to find out.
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

    /// The follower has acknowledged everything up to `matched`. Returns whether this is more than before.
    pub(crate) fn on_accepted(&mut self, matched: LogIndex) -> bool {
        let has_advanced = matched > self.matched;
        self.matched = self.matched.max(matched);
        self.next = self.next.max(self.matched.next());
        if let ProgressState::Replicate { inflight } = &mut self.state {
            inflight.free_to(matched);
        }
        has_advanced
    }

    /// Whether an acknowledgement up to `matched` can be the answer to the probe. If so, the follower has the
    /// entry before the probe.
    pub(crate) fn answers_probe(&self, matched: LogIndex) -> bool {
        matches!(self.state, ProgressState::Probe { .. }) && matched >= self.next.previous()
    }

    /// The follower has rejected an append because it does not have the entry at `rejected`. The logs can be
    /// equal up to `candidate` at most.
    pub(crate) fn on_rejected(&mut self, rejected: LogIndex, candidate: LogIndex) -> Rejection {
        let latest = self.next.previous();
        let is_answer = match &self.state {
            ProgressState::Replicate { .. } => rejected > self.matched || rejected == latest,
            // It answers the probe itself, or the empty append after it.
            ProgressState::Probe { sent } => rejected == latest || *sent == Some(rejected),
            ProgressState::Snapshot { .. } => false,
        };
        if !is_answer {
            // The rejection is probably late. If it is not, the answer to an empty append will show that.
            if matches!(self.state, ProgressState::Replicate { .. }) {
                self.empty_append = EmptyAppend::Due;
            }
            return Rejection::Stale;
        }
        if rejected <= self.matched {
            return Rejection::Acknowledged;
        }
        // The leader does not go back before `matched`, because the rejection may be late.
        self.probe_from(candidate.min(rejected.previous()).max(self.matched).next());
        // Otherwise the leader would send the same append again, for ever.
        debug_assert!(
            self.next <= rejected,
            "entry {rejected} is missing, and the next append begins at {}",
            self.next
        );
        Rejection::Behind
    }

    /// The follower has confirmed that it has lost entries. The logs can be equal up to `candidate` at most.
    /// Returns whether this is news, and not another report of a loss that was handled already.
    pub(crate) fn on_entries_lost(&mut self, losses: u32, candidate: LogIndex) -> bool {
        if losses != self.losses {
            return false;
        }
        self.losses = self.losses.wrapping_add(1);
        // None of its acknowledgements counts any longer, because its disk may now have other entries at any
        // index.
        self.matched = LogIndex::ZERO;
        // A snapshot that is in progress replaces the follower's log anyway.
        if !matches!(self.state, ProgressState::Snapshot { .. }) {
            self.probe_from(candidate.next());
        }
        true
    }

    /// The last entry of the oldest append that is not answered.
    pub(crate) fn oldest_unanswered(&self) -> Option<LogIndex> {
        match &self.state {
            ProgressState::Probe { sent } => *sent,
            ProgressState::Replicate { inflight } => inflight.oldest(),
            ProgressState::Snapshot { .. } => None,
        }
    }

    /// A regular heartbeat is due. Notes which append is not answered at this moment.
    pub(crate) fn on_heartbeat_due(&mut self) {
        // There may be several ticks before the next `Ready`.
        if self.empty_append == EmptyAppend::Due {
            return;
        }
        self.empty_append =
            self.oldest_unanswered().map_or(EmptyAppend::Unneeded, EmptyAppend::IfHeartbeatReturns);
    }

    /// The follower has answered a heartbeat, so the connection works. If an append was not answered when the
    /// last regular heartbeat was due, and still is not, it is overdue.
    ///
    /// The leader asks once for each regular heartbeat, and not for each answer. With many reads there are
    /// many more heartbeats, and a follower that is still writing answers all of them.
    pub(crate) fn on_heartbeat_answered(&mut self) {
        if let EmptyAppend::IfHeartbeatReturns(append) = self.empty_append {
            let is_overdue = self.oldest_unanswered() == Some(append);
            self.empty_append = if is_overdue { EmptyAppend::Due } else { EmptyAppend::Unneeded };
        }
    }

    /// Returns the last entry that was sent, if the leader has to ask now whether the follower has it.
    pub(crate) fn take_empty_append(&mut self) -> Option<LogIndex> {
        if self.empty_append != EmptyAppend::Due {
            return None;
        }
        self.empty_append = EmptyAppend::Unneeded;
        match &mut self.state {
            // The probe had no entries, so another probe asks the same.
            ProgressState::Probe { sent } if sent.is_none_or(|last| last < self.next) => {
                *sent = None;
                None
            }
            ProgressState::Probe { sent } => *sent,
            ProgressState::Replicate { .. } => Some(self.next.previous()),
            ProgressState::Snapshot { .. } => None,
        }
    }

    /// Sends one append at a time from `next` on, until the follower accepts one.
    pub(crate) fn probe_from(&mut self, next: LogIndex) {
        self.next = next;
        self.empty_append = EmptyAppend::Unneeded;
        self.commit_sent = self.commit_sent.min(self.matched);
        self.state = ProgressState::Probe { sent: None };
    }

    /// Sends nothing until the follower has answered the next regular heartbeat.
    pub(crate) fn wait(&mut self) {
        self.state = ProgressState::Probe { sent: Some(self.next.previous()) };
    }

    /// Sends nothing until the storage has the next entries.
    pub(crate) fn await_storage(&mut self) {
        self.awaits_storage = true;
        self.empty_append = EmptyAppend::Unneeded;
    }

    /// The last entry that the follower has, or will have when the snapshot has arrived. It still needs the
    /// leader's log after this entry.
    pub(crate) fn covered(&self) -> LogIndex {
        self.snapshot.as_ref().map_or(self.matched, |snapshot| snapshot.last.index.max(self.matched))
    }

    /// Drops a snapshot that was lost if the leader's log, which begins at `first`, does not continue after
    /// it any more.
    pub(crate) fn forget_outdated_snapshot(&mut self, first: LogIndex) {
        if !matches!(self.state, ProgressState::Snapshot { .. }) {
            self.snapshot.take_if(|snapshot| snapshot.last.index.next() < first);
        }
    }

    /// The logs are equal up to `matched`. From now on, appends need not wait for the answers to earlier
    /// ones.
    pub(crate) fn replicate(&mut self, window: Inflight) {
        self.snapshot = None;
        self.snapshot_attempts = 0;
        self.next = self.matched.next();
        debug_assert!(window.is_empty(), "{} appends are under way before the first one", window.len());
        self.state = ProgressState::Replicate { inflight: window };
    }

    /// Records that a snapshot was sent.
    pub(crate) fn on_snapshot_sent(&mut self, snapshot: Arc<Snapshot>, now: Tick) {
        let last = snapshot.last;
        let matched = self.matched;
        debug_assert!(
            last.index >= matched,
            "the follower has {matched}, and is sent the snapshot of {last}"
        );
        self.snapshot = Some(snapshot);
        self.is_snapshot_partial = false;
        // The least time from one attempt to the next doubles, from none up to 127 ticks.
        self.next_snapshot_at = now + ((1 << self.snapshot_attempts.min(7)) - 1);
        self.snapshot_attempts = self.snapshot_attempts.saturating_add(1);
        self.state = ProgressState::Snapshot { heard: now };
    }

    /// Called once for each tick. If the transport has reported nothing about a snapshot for too long, it
    /// counts as lost.
    pub(crate) fn tick_snapshot(&mut self, now: Tick, snapshot_ticks: u32) {
        if matches!(self.state, ProgressState::Snapshot { heard } if now >= heard + snapshot_ticks) {
            self.on_snapshot_status(SnapshotStatus::Failure, now);
        }
    }

    /// The transport has reported the progress of the snapshot. If it has arrived or is lost, the leader asks
    /// the follower which entry it needs next.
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
        // The leader continues when the follower has answered the snapshot itself, or the next heartbeat.
        self.wait();
    }

    /// Checks what is true of a follower at any time. `last` is the leader's last entry, and `committed` its
    /// commit index.
    pub(crate) fn check(&self, last: LogIndex, committed: LogIndex) {
        let Self { matched, next, commit_sent, .. } = self;
        assert!(
            *matched <= last,
            "the follower matches up to {matched}, beyond the leader's last entry {last}"
        );
        assert!(
            next > matched,
            "the next append begins at {next}, and the follower has everything up to {matched}"
        );
        assert!(
            *next <= last.next(),
            "the next append begins at {next}, and the leader's log ends at {last}"
        );
        assert!(
            *commit_sent <= committed,
            "the follower was told that {commit_sent} is committed, and only {committed} is"
        );
        match &self.state {
            ProgressState::Probe { sent } => {
                let sent = sent.unwrap_or(*next);
                assert!(
                    sent.next() >= *next,
                    "the probe ends at {sent}, long before the next append at {next}"
                );
            }
            ProgressState::Replicate { inflight } => {
                assert!(
                    self.snapshot.is_none(),
                    "appends are sent, and a snapshot is kept in case it was lost"
                );
                inflight.check(*matched, *next);
            }
            ProgressState::Snapshot { .. } => {
                assert!(
                    self.snapshot.is_some(),
                    "a snapshot is under way, and the leader cannot send it again"
                );
                assert!(
                    self.empty_append == EmptyAppend::Unneeded,
                    "{:?}, and no append is sent during a snapshot",
                    self.empty_append
                );
            }
        }
    }
}

/// What a leader learns from a rejected append.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Rejection {
    /// Nothing, because the rejection is late.
    Stale,
    /// The follower's log ends earlier than the leader had assumed, or has other entries.
    Behind,
    /// The follower has acknowledged the same entry. Either the rejection is older than that acknowledgement,
    /// or the follower has lost the entry. The rejection does not show which, so the leader has to ask.
    Acknowledged,
}

#[cfg(test)]
mod tests;
