//! Lets a node fall asleep and wakes it up. The documentation of the module [`watch`](crate::runtime::quiesce) explains
//! why this is safe.
//!
//! A sleeping node gets no ticks. Its loop still takes a turn whenever something arrives. The node wakes up only if
//! that changes its state. For example, a query that its state machine can answer at once does not wake it.

use std::time::Duration;

use super::{Effects, MainLoop};
use crate::{
    consensus::{Envelope, LogIndex, Message, NodeId, RoleKind, Term},
    runtime::{
        clock::Ticker,
        quiesce::{QuiesceSignal, SilenceAction},
    },
    transport::heartbeat::QuiesceNotice,
};

/// Whether a node is asleep, and the information with which it decides that.
#[derive(Default)]
pub(super) struct Rest {
    /// The term and the last index of the node when it fell asleep. `None` while it is awake.
    asleep_at: Option<(Term, LogIndex)>,
    /// Whether something has arrived since the last turn that must wake the node.
    is_disturbed: bool,
    /// Whether the watch has reported since the last turn that the leader is asleep.
    may_sleep: bool,
    /// The number of ticks since the last message or request.
    quiet_ticks: u64,
    /// The time when this follower last fell asleep, and its count of ticks at that time. Cleared when it hears from
    /// its leader again.
    slept_since: Option<(Duration, u64)>,
}

impl Rest {
    pub(super) const fn is_quiesced(&self) -> bool {
        self.asleep_at.is_some()
    }

    /// Notes that something has arrived for which the node must be awake.
    pub(super) fn disturb(&mut self) {
        self.is_disturbed = true;
        self.quiet_ticks = 0;
    }

    /// Notes a request from a client. Only when the request has been processed is it known whether the node must wake
    /// up for it.
    pub(super) fn on_request(&mut self) {
        self.quiet_ticks = 0;
    }

    /// Handles a call from the watch.
    pub(super) fn on_call(&mut self, call: QuiesceSignal) {
        match call {
            QuiesceSignal::WakeUp => self.disturb(),
            QuiesceSignal::MayQuiesce => self.may_sleep = true,
        }
    }
}

impl MainLoop {
    /// Returns whether the node is asleep. It then needs no ticks, and no turns until something arrives.
    pub fn is_quiesced(&self) -> bool {
        self.rest.is_quiesced()
    }

    /// Notes a message that will be processed next.
    pub(super) fn note_message(&mut self, envelope: &Envelope) {
        let raw = self.driver.raw();
        if envelope.message.shows_leader() {
            // From now on, the leader's lease may rely on this node's answer. So ticks from before must not count any
            // more.
            self.rest.slept_since = None;
        }
        // Answers to heartbeats that this leader has sent before it fell asleep do not wake it.
        let is_late_answer = matches!(envelope.message, Message::HeartbeatResponse { .. })
            && raw.role() == RoleKind::Leader
            && envelope.term == raw.hard_state().term;
        if !is_late_answer {
            self.rest.disturb();
        }
    }

    /// Wakes the node up or lets it fall asleep at the end of a turn, if necessary. Returns whether this has changed.
    pub(super) fn rest<E: Effects>(&mut self, is_tick: bool, effects: &mut E) -> bool {
        let was_asleep = self.is_quiesced();
        let is_disturbed = std::mem::take(&mut self.rest.is_disturbed);
        let may_sleep = std::mem::take(&mut self.rest.may_sleep);
        if let Some(stand) = self.rest.asleep_at {
            if !is_disturbed && !may_sleep && self.driver.stand() == stand && self.may_rest() {
                return false;
            }
            self.wake_up(effects);
        }
        self.rest.quiet_ticks += u64::from(is_tick);
        if self.driver.raw().role() == RoleKind::Leader {
            if is_tick && self.rest.quiet_ticks > self.driver.election_ticks() {
                self.sleep_as_leader(effects);
            }
        } else if may_sleep {
            self.sleep_as_follower(effects);
        } else if is_tick && (self.rest.slept_since.is_some() || self.driver.misses_its_leader()) {
            self.ask_for_leader(effects);
        }
        self.is_quiesced() != was_asleep
    }

    fn may_rest(&self) -> bool {
        let keeps_guard = self.mailbox.shared.wants_guard() && self.driver.raw().role() == RoleKind::Leader;
        !keeps_guard && !self.holds_notices() && self.driver.can_quiesce()
    }

    fn sleep_as_leader<E: Effects>(&mut self, effects: &mut E) {
        if !self.may_rest() {
            return;
        }
        let (driver, (term, last)) = (&self.driver, self.driver.stand());
        let may_sleep = effects.with_failure_detector(|group, watch| {
            let others = driver.raw().membership().members().filter(|node| *node != driver.raw().id());
            let members: Vec<_> =
                others.map(|node| (group.server_of(node), !driver.is_silent(node))).collect();
            watch.may_leader_quiesce(QuiesceNotice { group, term, last }, &members, driver.wake_after())
        });
        if may_sleep == Some(true) {
            // Give up the lease, because a sleeping node does not count the time that is left of it.
            self.driver.expire_lease();
            self.rest.asleep_at = Some((term, last));
        }
    }

    fn sleep_as_follower<E: Effects>(&mut self, effects: &mut E) {
        let Some(leader) = self.driver.raw().leader().filter(|_| self.may_rest()) else { return };
        let (term, last) = self.driver.stand();
        let may_sleep = effects.with_failure_detector(|group, watch| {
            watch.may_follower_quiesce(group.server_of(leader), QuiesceNotice { group, term, last })
        });
        if may_sleep == Some(true) {
            self.fall_asleep_as_follower(effects.now());
        }
    }

    fn fall_asleep_as_follower(&mut self, now: Duration) {
        self.rest.asleep_at = Some(self.driver.stand());
        self.rest.slept_since = Some((now, self.driver.counters.ticks));
    }

    /// Asks the watch what to do because nothing was heard from a leader. It may be asleep or dead, or there may be
    /// none.
    fn ask_for_leader<E: Effects>(&mut self, effects: &mut E) {
        // A node that was just woken must not fall asleep again because of an old report that its leader is asleep.
        let may_sleep = self.rest.slept_since.is_none() && self.may_rest();
        let (raw, at) = (self.driver.raw(), may_sleep.then(|| self.driver.stand()));
        let silence = effects.with_failure_detector(|group, watch| {
            let server = |node: NodeId| group.server_of(node);
            let others = raw.membership().members().filter(|node| *node != raw.id());
            watch.on_silence(group, raw.leader().map(server), at, others.map(server))
        });
        match silence {
            Some(SilenceAction::Sleep) => self.fall_asleep_as_follower(effects.now()),
            Some(SilenceAction::LeaderIsDead) => self.catch_up(effects.now()),
            Some(SilenceAction::Wait) | None => {}
        }
    }

    /// Catches up on the ticks that the node has slept through, because the leader's server has died. It gets no more
    /// than an election timeout. Otherwise the nodes of many groups would all start elections at the same time.
    fn catch_up(&mut self, now: Duration) {
        let Some((since, ticks)) = self.rest.slept_since.take() else { return };
        let passed = now.saturating_sub(since).as_nanos() / self.driver.options.tick.as_nanos().max(1);
        let counted = self.driver.counters.ticks - ticks;
        let missed = u64::try_from(passed).unwrap_or(u64::MAX).saturating_sub(counted);
        self.driver.catch_up(missed.min(self.driver.election_ticks()));
    }

    fn wake_up<E: Effects>(&mut self, effects: &mut E) {
        self.rest.asleep_at = None;
        self.rest.quiet_ticks = 0;
        effects.with_failure_detector(|group, watch| watch.wake_up(group));
        self.ticker = Ticker::new(self.driver.options.tick, effects.now());
    }
}

#[cfg(test)]
mod tests;
