//! Lets a node quiesce and wakes it up. The documentation of the module [`quiesce`](crate::runtime::quiesce) explains
//! why this is safe.
//!
//! A quiesced node gets no ticks. Its loop still takes a turn whenever something arrives. The node wakes up only if
//! that changes its state. For example, a query that its state machine can answer at once does not wake it.

use std::time::Duration;

use super::{MainLoop, effects::NodeEffects};
use crate::{
    consensus::{Envelope, LogIndex, Message, NodeId, StateRole, StorageWriter, Term},
    runtime::{
        clock::{Clock, Ticker},
        quiesce::{QuiesceSignal, SilenceAction},
    },
    transport::heartbeat::QuiesceNotice,
};

/// Whether a node is quiesced, and the information with which it decides that.
#[derive(Default)]
pub(super) struct QuiesceState {
    /// The term and the last index of the node when it quiesced. `None` while it is awake.
    quiesced_at: Option<(Term, LogIndex)>,
    /// Whether something has arrived since the last turn that must wake the node.
    must_wake: bool,
    /// Whether the failure detector has reported since the last turn that the leader is quiesced.
    may_quiesce: bool,
    /// The number of ticks since the last message or request.
    quiet_ticks: u64,
    /// The time when this follower last quiesced, and its count of ticks at that time. Cleared when it hears from
    /// its leader again.
    quiesced_since: Option<(Duration, u64)>,
}

impl QuiesceState {
    pub(super) const fn is_quiesced(&self) -> bool {
        self.quiesced_at.is_some()
    }

    /// Records that something has arrived for which the node must be awake.
    pub(super) fn request_wakeup(&mut self) {
        self.must_wake = true;
        self.quiet_ticks = 0;
    }

    /// Records a request from a client. Only when the request has been processed is it known whether the node must wake
    /// up for it.
    pub(super) fn on_request(&mut self) {
        self.quiet_ticks = 0;
    }

    /// Handles a call from the failure detector.
    pub(super) fn on_signal(&mut self, call: QuiesceSignal) {
        match call {
            QuiesceSignal::WakeUp => self.request_wakeup(),
            QuiesceSignal::MayQuiesce => self.may_quiesce = true,
        }
    }
}

impl MainLoop {
    /// Returns whether the node is quiesced. It then needs no ticks, and no turns until something arrives.
    pub(crate) fn is_quiesced(&self) -> bool {
        self.quiesce.is_quiesced()
    }

    /// Records a message that will be processed next.
    pub(super) fn record_message(&mut self, envelope: &Envelope) {
        let raw = self.driver.raw();
        if envelope.message.shows_leader() {
            // From now on, the leader's lease may rely on this node's answer. So ticks from before must not count any
            // more.
            self.quiesce.quiesced_since = None;
        }
        // Answers to heartbeats that this leader has sent before it quiesced do not wake it.
        let is_late_answer = matches!(envelope.message, Message::HeartbeatResponse { .. })
            && raw.role() == StateRole::Leader
            && envelope.term == raw.hard_state().term;
        if !is_late_answer {
            self.quiesce.request_wakeup();
        }
    }

    /// Wakes the node up or lets it quiesce at the end of a turn, if necessary. Returns whether this has changed.
    pub(super) fn update_quiescence(
        &mut self,
        is_tick: bool,
        effects: &mut NodeEffects<impl StorageWriter, impl Clock>,
    ) -> bool {
        let was_quiesced = self.is_quiesced();
        let must_wake = std::mem::take(&mut self.quiesce.must_wake);
        let may_quiesce = std::mem::take(&mut self.quiesce.may_quiesce);
        if let Some(position) = self.quiesce.quiesced_at {
            if !must_wake && !may_quiesce && self.driver.position() == position && self.can_stay_quiesced() {
                return false;
            }
            self.wake_up(effects);
        }
        self.quiesce.quiet_ticks += u64::from(is_tick);
        if self.driver.raw().role() == StateRole::Leader {
            if is_tick && self.quiesce.quiet_ticks > self.driver.election_ticks() {
                self.quiesce_as_leader(effects);
            }
        } else if may_quiesce {
            self.quiesce_as_follower(effects);
        } else if is_tick && (self.quiesce.quiesced_since.is_some() || self.driver.misses_its_leader()) {
            self.ask_for_leader(effects);
        }
        self.is_quiesced() != was_quiesced
    }

    fn can_quiesce(&self) -> bool {
        self.can_stay_quiesced() && self.driver.can_quiesce()
    }

    fn can_stay_quiesced(&self) -> bool {
        let keeps_guard = self.mailbox.shared.wants_guard() && self.driver.raw().role() == StateRole::Leader;
        !keeps_guard && !self.holds_notices() && self.driver.can_stay_quiesced()
    }

    fn quiesce_as_leader(&mut self, effects: &mut NodeEffects<impl StorageWriter, impl Clock>) {
        if !self.can_quiesce() {
            return;
        }
        let (driver, (term, last)) = (&self.driver, self.driver.position());
        let may_quiesce = effects.with_failure_detector(|group, detector| {
            // A learner that starts late knows only the initial members, so it may be unable to wake this leader.
            let mut silent =
                driver.raw().membership().learners.iter().filter(|node| driver.is_silent(**node));
            if silent.any(|learner| !detector.is_dead(group.server_of(*learner))) {
                return false;
            }
            let others = driver.raw().membership().members().filter(|node| *node != driver.raw().id());
            let members: Vec<_> =
                others.map(|node| (group.server_of(node), !driver.is_silent(node))).collect();
            detector.may_leader_quiesce(QuiesceNotice { group, term, last }, &members, driver.wake_after())
        });
        if may_quiesce == Some(true) {
            // Give up the lease, because a quiesced node does not count the time that is left of it.
            self.driver.expire_lease();
            debug_assert_eq!(
                last,
                self.driver.raw().status().last_index,
                "the whole log of a quiesced leader is committed"
            );
            self.quiesce.quiesced_at = Some((term, last));
        }
    }

    fn quiesce_as_follower(&mut self, effects: &mut NodeEffects<impl StorageWriter, impl Clock>) {
        let Some(leader) = self.driver.raw().leader().filter(|_| self.can_quiesce()) else { return };
        let (term, last) = self.driver.position();
        let may_quiesce = effects.with_failure_detector(|group, detector| {
            detector.may_follower_quiesce(group.server_of(leader), QuiesceNotice { group, term, last })
        });
        if may_quiesce == Some(true) {
            self.enter_quiescence(effects.now());
        }
    }

    fn enter_quiescence(&mut self, now: Duration) {
        debug_assert!(!self.is_quiesced(), "a node wakes up before it quiesces again");
        debug_assert!(self.driver.can_quiesce(), "a follower quiesces only when it is idle");
        self.quiesce.quiesced_at = Some(self.driver.position());
        self.quiesce.quiesced_since = Some((now, self.driver.counters.ticks));
    }

    /// Asks the failure detector what to do because nothing was heard from a leader. It may be quiesced or dead, or
    /// there may be none.
    fn ask_for_leader(&mut self, effects: &mut NodeEffects<impl StorageWriter, impl Clock>) {
        // A node that was just woken must not quiesce again because of an old report that its leader is quiesced.
        let may_quiesce = self.quiesce.quiesced_since.is_none() && self.can_quiesce();
        let (raw, at) = (self.driver.raw(), may_quiesce.then(|| self.driver.position()));
        let silence = effects.with_failure_detector(|group, detector| {
            let server = |node: NodeId| group.server_of(node);
            let others = raw.membership().members().filter(|node| *node != raw.id());
            detector.on_silence(group, raw.leader().map(server), at, others.map(server))
        });
        match silence {
            Some(SilenceAction::Quiesce) => self.enter_quiescence(effects.now()),
            Some(SilenceAction::LeaderIsDead) => self.catch_up(effects.now()),
            Some(SilenceAction::Wait) | None => {}
        }
    }

    /// Catches up on the ticks that the node has missed, because the leader's server has died. It gets no more
    /// than an election timeout. Otherwise the nodes of many groups would all start elections at the same time.
    fn catch_up(&mut self, now: Duration) {
        let Some((since, ticks)) = self.quiesce.quiesced_since.take() else { return };
        let passed = now.saturating_sub(since).as_nanos() / self.driver.options.tick.as_nanos().max(1);
        let counted = self.driver.counters.ticks - ticks;
        let missed = u64::try_from(passed).unwrap_or(u64::MAX).saturating_sub(counted);
        self.driver.catch_up(missed.min(self.driver.election_ticks()));
    }

    fn wake_up(&mut self, effects: &mut NodeEffects<impl StorageWriter, impl Clock>) {
        self.quiesce.quiesced_at = None;
        self.quiesce.quiet_ticks = 0;
        effects.with_failure_detector(|group, detector| detector.wake_up(group));
        self.ticker = Ticker::new(self.driver.options.tick, effects.now());
    }
}

#[cfg(test)]
mod tests;
