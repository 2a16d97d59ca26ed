//! The leadership guard, which tells whether this node may act as the leader at the moment.

pub(crate) mod fencing_token;

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use crate::{
    clock::{Clock, SystemClock},
    leadership::FencingToken,
};

/// Tells whether this node may still act as the leader. While a guard is held, no other node of the cluster
/// holds one.
///
/// The guard ends when the node loses its leadership, or cannot reach a majority for a while. It never
/// becomes valid again: if the node becomes the leader again, it gets another guard. Clones refer to the same
/// guard.
///
/// # Common mistakes
/// **Checking once, then working for an hour.** Leadership can end at any time. So work in short steps, and
/// check the guard before each of them:
///
/// ```
/// # use quorate_node::leadership::LeadershipGuard;
/// # fn example(guard: &LeadershipGuard, files: &[&str], delete: impl Fn(&str)) {
/// for file in files {
///     if !guard.is_held() {
///         return; // another node goes on from here
///     }
///     delete(file);
/// }
/// # }
/// ```
///
/// **Relying on the guard alone.** A thread can be suspended directly after `is_held` has returned `true`,
/// and continue when another node is the leader. Then only the resource that it writes to can prevent harm.
/// Send the [token](Self::token) with each write, and have the resource refuse a token that is smaller than
/// the greatest one it has seen. The example `workers` shows this.
///
/// The [module](crate::leadership) explains why guards do not overlap, and what that requires of the clocks.
#[derive(Clone)]
pub struct LeadershipGuard {
    pub(crate) shared: Arc<SharedGuard>,
    pub(crate) clock: SystemClock,
}

impl LeadershipGuard {
    /// Returns whether this node may act as the leader at this moment. After `false`, the answer stays
    /// `false`.
    ///
    /// This only compares the clock with the time at which the guard expires. So it is very cheap, and the
    /// answer is right even if the node's own threads are suspended.
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.shared.is_held_at(self.clock.now())
    }

    /// Returns the number to send with every write to a resource that only the leader may use.
    #[must_use]
    pub fn token(&self) -> FencingToken {
        self.shared.token
    }

    /// Returns how long the guard is still held if no majority confirms the leader again.
    pub(crate) fn time_left(&self) -> Duration {
        let until = Duration::from_nanos(self.shared.until.load(Ordering::Relaxed));
        until.saturating_sub(self.clock.now())
    }
}

impl fmt::Debug for LeadershipGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LeadershipGuard")
            .field("token", &self.token())
            .field("is_held", &self.is_held())
            .finish()
    }
}

/// The state of a guard, shared by its clones and the node that renews it.
#[derive(Debug)]
pub(crate) struct SharedGuard {
    token: FencingToken,
    /// The time at which the guard expires, in nanoseconds of the node's clock. [`ENDED`] if it has ended.
    until: AtomicU64,
}

const ENDED: u64 = 0;

impl SharedGuard {
    pub(crate) fn new(token: FencingToken, until: Duration) -> Self {
        Self { token, until: AtomicU64::new(nanoseconds(until)) }
    }

    /// See [`LeadershipGuard::token`].
    #[must_use]
    pub(crate) fn token(&self) -> FencingToken {
        self.token
    }

    /// Returns whether the guard is held at the time `now` of the node's clock.
    #[must_use]
    pub(crate) fn is_held_at(&self, now: Duration) -> bool {
        let now = nanoseconds(now);
        // The first caller that finds the guard expired also ends it. Otherwise a late answer of the
        // followers could renew a guard after its user was told that it has ended.
        let end = |until| (now >= until).then_some(ENDED);
        self.until.fetch_update(Ordering::Relaxed, Ordering::Relaxed, end).is_err()
    }

    /// Extends the guard. Returns `false` if it has already ended.
    pub(crate) fn renew(&self, until: Duration) -> bool {
        let until = nanoseconds(until);
        let prolong = |before: u64| (before != ENDED).then_some(until.max(before));
        self.until.fetch_update(Ordering::Relaxed, Ordering::Relaxed, prolong).is_ok()
    }

    pub(crate) fn end(&self) {
        self.until.store(ENDED, Ordering::Relaxed);
    }
}

fn nanoseconds(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn guard_until(until: Duration) -> SharedGuard {
        SharedGuard::new(FencingToken::from((0, 1)), until)
    }

    #[test]
    fn guard_is_held_until_its_deadline_and_can_be_renewed() {
        let guard = guard_until(SECOND * 10);
        assert!(guard.is_held_at(SECOND * 9));
        assert!(guard.renew(SECOND * 12));
        assert!(guard.is_held_at(SECOND * 11));
        assert!(!guard.is_held_at(SECOND * 12));
    }

    #[test]
    fn expired_guard_cannot_be_renewed() {
        let guard = guard_until(SECOND);
        assert!(!guard.is_held_at(SECOND));
        assert!(!guard.renew(SECOND * 5));
        assert!(!guard.is_held_at(SECOND * 2));
    }

    #[test]
    fn ended_guard_is_released_at_once_and_cannot_be_renewed() {
        let guard = guard_until(SECOND * 10);
        guard.end();
        assert!(!guard.is_held_at(SECOND));
        assert!(!guard.renew(SECOND * 20));
    }

    #[test]
    fn late_renewal_does_not_shorten_the_guard() {
        let guard = guard_until(SECOND * 10);
        assert!(guard.renew(SECOND * 5));
        assert!(guard.is_held_at(SECOND * 9));
    }
}
