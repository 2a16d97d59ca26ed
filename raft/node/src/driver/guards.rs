//! Decides when this node holds a leadership guard, and for how long.
//!
//! The module [`leadership`](crate::leadership) explains why no two nodes hold a guard at the same time.
//! Points 1 and 2 of that explanation are implemented here.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use super::context::Context;
use crate::{
    consensus::{LogIndex, RawNode, ReadId, StateRole, Term, Verification},
    leadership::{FencingToken, guard::SharedGuard},
};

/// Decides when this node holds a guard.
pub(crate) struct GuardIssuer {
    /// The epoch of the fencing tokens. It never decreases.
    epoch: u64,
    /// The duration of a guard, from the time when the leader asks its followers whether it still is the
    /// leader: ¾ of an election timeout.
    lasts: Duration,
    /// The number of ticks for which a new leader waits before it asks for the first time, so that the guards
    /// of earlier leaders have expired. This is an election timeout.
    timeout: u64,
    /// `None` while this node is not the leader, or if the program uses no guards. Boxed, because that is
    /// usual.
    leading: Option<Box<Leading>>,
    guard: Option<Arc<SharedGuard>>,
}

/// The current leadership of this node.
struct Leading {
    term: Term,
    /// The tick in which this node noticed that it is the leader.
    since: u64,
    /// The questions to the followers that are not answered yet, each with the time before it was sent.
    asked: VecDeque<(ReadId, Duration)>,
    /// The first guard begins when the state machine has applied this entry, which was committed when the
    /// followers first answered. The epoch is part of the state, and earlier leaders may have changed it.
    must_apply: Option<LogIndex>,
}

impl GuardIssuer {
    /// `epoch` is the epoch of the state machine at the start.
    pub(crate) fn new(context: &Context, epoch: u64) -> Self {
        let options = &context.options;
        let election_ticks = u32::try_from(context.election_ticks).unwrap_or(u32::MAX);
        Self {
            epoch: options.epoch.max(epoch),
            lasts: options.tick.saturating_mul(election_ticks) / 4 * 3,
            timeout: context.election_ticks,
            leading: None,
            guard: None,
        }
    }

    /// Updates the epoch from the state machine. If it has become greater, the next answer of the followers
    /// begins a guard with a greater token.
    pub(crate) fn learn_epoch(&mut self, epoch: u64) {
        self.epoch = self.epoch.max(epoch);
    }

    /// Handles the followers' answer to the question whether this node is still the leader, or a timeout. The
    /// state machine contains all entries up to `applied`, and the log is committed up to `committed`.
    /// Returns whether a guard has begun.
    pub(crate) fn on_verification(
        &mut self,
        answer: Verification,
        applied: LogIndex,
        committed: LogIndex,
    ) -> bool {
        let Some(leading) = &mut self.leading else { return false };
        let Some(position) = leading.asked.iter().position(|(id, _)| *id == answer.id) else { return false };
        let Some((_, asked_at)) = leading.asked.remove(position) else { return false };
        if !answer.is_confirmed {
            return false;
        }
        let must_apply = *leading.must_apply.get_or_insert(committed);
        if applied < must_apply {
            return false;
        }
        let token = FencingToken { epoch: self.epoch, term: leading.term };
        let until = asked_at.saturating_add(self.lasts);
        if self.guard.as_ref().is_some_and(|guard| guard.token() == token && guard.renew(until)) {
            return false;
        }
        if let Some(before) = self.guard.replace(Arc::new(SharedGuard::new(token, until))) {
            debug_assert!(before.token() <= token, "fencing tokens never decrease");
            before.end();
        }
        true
    }

    /// Ends the guard, because this node is not the leader any more, or leads another term.
    pub(crate) fn end(&mut self) {
        self.leading = None;
        if let Some(guard) = self.guard.take() {
            guard.end();
        }
    }

    /// If this node is the leader, asks the followers with the next heartbeats whether it still is. If a
    /// program uses leadership guards, call this before each tick, with the number of ticks so far and the
    /// time before the tick.
    pub(crate) fn renew(&mut self, raw: &mut RawNode, ticks: u64, now: Duration) {
        if raw.role() != StateRole::Leader {
            self.leading = None;
            return;
        }
        let term = raw.hard_state().term;
        let leading = match &mut self.leading {
            Some(leading) if leading.term == term => leading,
            earlier => earlier.insert(Box::new(Leading {
                term,
                since: ticks,
                asked: VecDeque::new(),
                must_apply: None,
            })),
        };
        // The first tick may have come directly after the election. So one more tick than `timeout` must
        // pass.
        let has_waited = ticks > leading.since + self.timeout;
        // If this fails, too many reads are waiting. The next tick tries again.
        if has_waited && let Ok(id) = raw.verify_leader() {
            leading.asked.push_back((id, now));
        }
    }

    /// Returns the latest leadership guard of this node. It may have expired.
    pub(crate) const fn guard(&self) -> Option<&Arc<SharedGuard>> {
        self.guard.as_ref()
    }
}
