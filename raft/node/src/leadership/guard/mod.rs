//! The leadership guard, which indicates whether this node may currently act as the leader.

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

/// Indicates whether this node may still act as the leader. While a guard is held, no other node in the
/// cluster holds one.
///
/// The guard expires when the node loses leadership or cannot reach a majority for a while. It never becomes
/// valid again: a node that regains leadership gets a new guard. Clones refer to the same guard.
///
/// # Common mistakes
/// **Checking once, then working for an hour.** Leadership can be lost at any time, so work in short steps
/// and check the guard before each one:
///
/// ```
/// # use quorate_node::leadership::LeadershipGuard;
/// # fn example(guard: &LeadershipGuard, files: &[&str], delete: impl Fn(&str)) {
/// for file in files {
///     if !guard.is_held() {
///         return; // another node takes over
///     }
///     delete(file);
/// }
/// # }
/// ```
///
/// **Relying on the guard alone.** A thread can be suspended right after `is_held` returns `true`, and resume
/// when another node is the leader. Only the resource being written to can prevent harm then. Send the
/// [token](Self::token) with each write, and have the resource reject tokens lower than the highest it has
/// seen. See the `workers` example.
///
/// The [module documentation](crate::leadership) explains why guards do not overlap, and the clock
/// assumptions involved.
#[derive(Clone)]
pub struct LeadershipGuard {
    pub(crate) shared: Arc<SharedGuard>,
    pub(crate) clock: SystemClock,
}

impl LeadershipGuard {
    /// Returns whether this node may currently act as the leader. Once `false`, the result stays `false`.
    ///
    /// The check only compares the clock with the guard's expiry time, so it is very cheap, and correct even
    /// if the node's own threads are suspended.
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.shared.is_held_at(self.clock.now())
    }

    /// Returns the fencing token to send with every write to a resource that only the leader may use.
    #[must_use]
    pub fn token(&self) -> FencingToken {
        self.shared.token
    }

    /// Returns the time until the guard expires, unless a majority reconfirms the leader.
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

    /// Returns whether the guard is held at time `now` on the node's clock.
    #[must_use]
    pub(crate) fn is_held_at(&self, now: Duration) -> bool {
        let now = nanoseconds(now);
        // The first caller to find the guard expired also revokes it. Otherwise a late follower response
        // could renew a guard that was already reported as expired.
        let end = |until| (now >= until).then_some(ENDED);
        self.until.try_update(Ordering::Relaxed, Ordering::Relaxed, end).is_err()
    }

    /// Extends the guard. Returns `false` if it has already ended.
    pub(crate) fn renew(&self, until: Duration) -> bool {
        let until = nanoseconds(until);
        let prolong = |before: u64| (before != ENDED).then_some(until.max(before));
        self.until.try_update(Ordering::Relaxed, Ordering::Relaxed, prolong).is_ok()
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
