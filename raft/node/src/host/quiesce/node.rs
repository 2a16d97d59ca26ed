//! Lets a node quiesce and wakes it up. The documentation of the [parent module](super) explains why this is
//! safe.
//!
//! A quiesced node gets no ticks. Its loop still runs it whenever an event arrives, but the node wakes up
//! only if the event changes its state. For example, a query that its state machine can answer at once does
//! not wake it.

use std::time::Duration;

use super::{QuiesceSignal, SilenceAction, registry::Registration};
use crate::{
    consensus::{Envelope, LogIndex, Message, NodeId, RawNode, StateRole, Term},
    driver::Driver,
    transport::heartbeat::QuiesceNotice,
};

/// A node's quiescence state and the inputs that determine it.
#[derive(Default)]
pub(crate) struct Quiescence {
    /// The node's registration with the server's failure detector. Without one, it never quiesces. Dropping
    /// it wakes the followers that rely on this node.
    registration: Option<Registration>,
    /// The node's term and last index when it quiesced. `None` while it is awake.
    quiesced_at: Option<(Term, LogIndex)>,
    /// Whether something has arrived since the last update that must wake the node.
    must_wake: bool,
    /// Whether the failure detector has reported since the last update that the leader is quiesced.
    may_quiesce: bool,
    /// The number of ticks since the last message or request.
    quiet_ticks: u64,
    /// The time and tick count at which this follower last quiesced. Cleared when it hears from its leader
    /// again.
    quiesced_since: Option<(Duration, u64)>,
}

impl Quiescence {
    pub(crate) fn new(registration: Option<Registration>) -> Self {
        Self { registration, ..Self::default() }
    }

    pub(crate) const fn is_quiesced(&self) -> bool {
        self.quiesced_at.is_some()
    }

    /// Records a client request. Whether the node must wake up is known only after the request is processed.
    pub(crate) fn on_request(&mut self) {
        self.quiet_ticks = 0;
    }

    /// Handles a signal from the failure detector.
    pub(crate) fn on_signal(&mut self, signal: QuiesceSignal) {
        match signal {
            QuiesceSignal::WakeUp => {
                self.must_wake = true;
                self.quiet_ticks = 0;
            }
            QuiesceSignal::MayQuiesce => self.may_quiesce = true,
        }
    }

    /// Records a message that will be processed next.
    pub(crate) fn on_message(&mut self, envelope: &Envelope, raw: &RawNode) {
        if envelope.message.is_from_leader() {
            // The leader's lease may now rely on this node's response. Replaying earlier missed ticks would
            // let this node vote before that lease expires, so forget them.
            self.quiesced_since = None;
        }
        // Responses to heartbeats that this leader sent before quiescing do not wake it.
        let is_late_answer = matches!(envelope.message, Message::HeartbeatResponse { .. })
            && raw.role() == StateRole::Leader
            && envelope.term == raw.hard_state().term;
        if !is_late_answer {
            self.on_signal(QuiesceSignal::WakeUp);
        }
    }

    /// Wakes or quiesces the node after its `Ready`, and returns whether its state changed. `is_needed` keeps
    /// the node awake for reasons unknown to its driver.
    pub(crate) fn update(
        &mut self,
        driver: &mut Driver,
        is_tick: bool,
        now: Duration,
        is_needed: bool,
    ) -> bool {
        let must_wake = std::mem::take(&mut self.must_wake);
        let may_quiesce = std::mem::take(&mut self.may_quiesce);
        let Some(registration) = &self.registration else { return false };
        let raw = &driver.raw;
        let was_quiesced = self.is_quiesced();
        // Use the commit index as the last index, because the whole log of an idle node is committed.
        let term = raw.hard_state().term;
        let last = raw.hard_state().commit;
        let is_idle = || !is_needed && driver.is_idle();
        if let Some(position) = self.quiesced_at {
            if !must_wake && !may_quiesce && position == (term, last) && is_idle() {
                return false;
            }
            self.quiesced_at = None;
            self.quiet_ticks = 0;
            registration.ask(|group, detector| detector.wake_up(group));
        }
        self.quiet_ticks += u64::from(is_tick);
        // Stay awake during queries and syncs. A leader whose state machine hangs in a query needs ticks to
        // transfer leadership. Commits made during a sync need another sync, which a quiesced node would
        // never start.
        let is_idle = || is_idle() && !driver.is_applier_busy();
        let action = if raw.role() == StateRole::Leader {
            let is_due = is_tick && self.quiet_ticks > driver.election_ticks() && is_idle();
            (is_due && may_leader_quiesce(registration, driver, term, last)).then_some(SilenceAction::Quiesce)
        } else if may_quiesce {
            let may_follow = |leader: &NodeId| {
                registration.ask(|group, detector| {
                    detector
                        .may_follower_quiesce(group.server_of(*leader), QuiesceNotice { group, term, last })
                })
            };
            raw.leader()
                .is_some_and(|leader| is_idle() && may_follow(&leader))
                .then_some(SilenceAction::Quiesce)
        } else if is_tick && (self.quiesced_since.is_some() || driver.misses_its_leader()) {
            // A node that was just woken must not quiesce again because of a stale quiesce notice.
            let at = (self.quiesced_since.is_none() && is_idle()).then_some((term, last));
            // The leader may be quiesced or dead, or there may be none. The failure detector knows which.
            Some(registration.ask(|group, detector| {
                let server = |node: NodeId| group.server_of(node);
                let others = raw.membership().members().filter(|node| *node != raw.id());
                detector.on_silence(group, raw.leader().map(server), at, others.map(server))
            }))
        } else {
            None
        };
        match action {
            Some(SilenceAction::Quiesce) => self.quiesce(driver, now),
            Some(SilenceAction::LeaderIsDead) => self.catch_up(driver, now),
            Some(SilenceAction::Wait) | None => {}
        }
        self.is_quiesced() != was_quiesced
    }

    fn quiesce(&mut self, driver: &mut Driver, now: Duration) {
        let hard_state = driver.raw.hard_state();
        debug_assert_eq!(
            hard_state.commit,
            driver.raw.status().last_index,
            "the whole log must be committed"
        );
        self.quiesced_at = Some((hard_state.term, hard_state.commit));
        if driver.raw.role() == StateRole::Leader {
            // Give up the lease, because a quiesced node gets no ticks to count it down.
            driver.raw.expire_lease();
        } else {
            self.quiesced_since = Some((now, driver.ticks()));
        }
        driver.sync_state();
    }

    /// Replays the ticks that the node missed, after the leader's server has died. The replay is capped at
    /// one election timeout, so that many groups do not all start elections at the same time.
    fn catch_up(&mut self, driver: &mut Driver, now: Duration) {
        let Some((since, ticks)) = self.quiesced_since.take() else { return };
        let passed = now.saturating_sub(since).as_nanos() / driver.options().tick.as_nanos().max(1);
        let missed = u64::try_from(passed).unwrap_or(u64::MAX).saturating_sub(driver.ticks() - ticks);
        for _ in 0..missed.min(driver.election_ticks()) {
            // Stop replaying once the node starts an election, so that its peers have time to respond.
            if driver.raw.role() == StateRole::Follower {
                driver.raw.tick();
            }
        }
    }
}

/// Asks the failure detector whether an idle leader may quiesce. If so, its followers are notified.
fn may_leader_quiesce(registration: &Registration, driver: &Driver, term: Term, last: LogIndex) -> bool {
    let raw = &driver.raw;
    let is_silent = |node| driver.is_silent(node);
    registration.ask(|group, detector| {
        // Stay awake while a learner is silent, unless its server is dead. A learner that starts late knows
        // only the initial members, so it may be unable to wake this leader.
        let mut silent = raw.membership().learners.iter().filter(|node| is_silent(**node));
        if silent.any(|learner| !detector.is_dead(group.server_of(*learner))) {
            return false;
        }
        let others = raw.membership().members().filter(|node| *node != raw.id());
        let members: Vec<_> = others.map(|node| (group.server_of(node), !is_silent(node))).collect();
        detector.may_leader_quiesce(QuiesceNotice { group, term, last }, &members, driver.wake_after())
    })
}

#[cfg(test)]
mod tests;
