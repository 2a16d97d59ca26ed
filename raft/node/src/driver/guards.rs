//! Decides when this node holds a leadership guard, and for how long.
//!
//! The [`leadership`](crate::leadership) module explains why no two nodes hold a guard at the same time. This
//! module implements points 1 and 2 of that argument.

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
    /// How long a guard stays valid, measured from when the leader asks its followers to confirm its
    /// leadership: ¾ of an election timeout.
    lasts: Duration,
    /// The election timeout in ticks. A new leader waits this long before its first leadership check, so that
    /// earlier leaders' guards have expired.
    timeout: u64,
    /// `None` unless this node is the leader and the application uses guards. Boxed because `None` is the
    /// common case.
    leading: Option<Box<Leading>>,
    guard: Option<Arc<SharedGuard>>,
}

/// Guard state for this node's current term as the leader.
struct Leading {
    term: Term,
    /// The tick in which this node noticed that it is the leader.
    since: u64,
    /// Leadership checks in flight, each with a timestamp taken before it was sent.
    asked: VecDeque<(ReadId, Duration)>,
    /// The commit index at the first successful leadership check. No guard is issued until it is applied,
    /// because the epoch is part of the replicated state and earlier leaders may have changed it.
    must_apply: Option<LogIndex>,
}

impl GuardIssuer {
    /// `epoch` is the node's epoch at startup.
    pub(crate) fn new(context: &Context, epoch: u64) -> Self {
        let options = &context.options;
        let election_ticks = u32::try_from(context.election_ticks).unwrap_or(u32::MAX);
        Self {
            epoch,
            lasts: options.tick.saturating_mul(election_ticks) / 4 * 3,
            timeout: context.election_ticks,
            leading: None,
            guard: None,
        }
    }

    /// Updates the epoch from the state machine. If it increased, the next successful leadership check issues
    /// a guard with a higher token.
    pub(crate) fn learn_epoch(&mut self, epoch: u64) {
        self.epoch = self.epoch.max(epoch);
    }

    /// Handles the result or timeout of a leadership check, given the current applied index and commit index.
    /// Returns whether a new guard was issued.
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
            debug_assert!(before.token() <= token, "fencing tokens must not decrease");
            before.end();
        }
        true
    }

    /// Revokes the guard because this node lost leadership or now leads in a different term.
    pub(crate) fn end(&mut self) {
        self.leading = None;
        if let Some(guard) = self.guard.take() {
            guard.end();
        }
    }

    /// On the leader, starts a leadership check with the next heartbeats. If the application uses leadership
    /// guards, call this before each tick, with the number of ticks so far and the time before the tick.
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
        // The first tick may have come immediately after the election, so wait one tick longer than
        // `timeout`.
        let has_waited = ticks > leading.since + self.timeout;
        // `verify_leader` fails if too many reads are pending. The next tick retries.
        if has_waited && let Ok(id) = raw.verify_leader() {
            leading.asked.push_back((id, now));
        }
    }

    /// Returns the latest leadership guard of this node. It may have expired.
    pub(crate) const fn guard(&self) -> Option<&Arc<SharedGuard>> {
        self.guard.as_ref()
    }
}
