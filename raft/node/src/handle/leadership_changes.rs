//! Lets threads wait for this node to gain or lose leadership.

use std::{fmt, ops::ControlFlow, sync::Arc, time::Duration};

use crate::{
    clock::{Clock as _, SystemClock},
    env::thread_role::ThreadRole,
    host::shared::Shared,
    leadership::{LeadershipChange, LeadershipGuard, guard::SharedGuard},
};

/// An iterator that reports when this node gains or loses leadership. Created by [`Handle::leadership`].
///
/// [`next`](Iterator::next) blocks until the next change, and returns `None` once the node has stopped.
/// `Started` and `Ended` always alternate. An application that polls rarely may miss both events of one
/// leadership period, but never just one of the two.
///
/// A leader that briefly cannot reach a majority loses its guard. If no other leader is elected in the
/// meantime, it gets a new guard with the same token.
///
/// ```
/// # use quorate_node::{Handle, StateMachine, leadership::LeadershipChange};
/// # fn example<S: StateMachine>(handle: &Handle<S>) {
/// for change in handle.leadership() {
///     match change {
///         LeadershipChange::Started(guard) => println!("start the scheduler with token {}", guard.token()),
///         LeadershipChange::Ended(token) => println!("stop the scheduler with token {token}"),
///     }
/// }
/// # }
/// ```
///
/// A thread receives `Ended` only when it polls for the next change. If the same thread does the leader's
/// work, it must check the [guard](LeadershipGuard) between steps to notice the loss of leadership in time.
///
/// On a main loop, for example in a [callback](crate::Ticket::on_done), `next` returns `None` instead of blocking.
///
/// [`Handle::leadership`]: crate::Handle::leadership
pub struct LeadershipChanges {
    node: Arc<Shared>,
    /// The guard reported as `Started` but not yet as `Ended`. Ensures that the two events alternate.
    held: Option<Arc<SharedGuard>>,
}

impl fmt::Debug for LeadershipChanges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LeadershipChanges").finish_non_exhaustive()
    }
}

impl LeadershipChanges {
    pub(crate) fn new(node: &Arc<Shared>) -> Self {
        node.want_guard();
        Self { node: Arc::clone(node), held: None }
    }

    /// Returns the next change if there is one already. Does not block.
    pub fn try_next(&mut self) -> Option<LeadershipChange> {
        next_change(&mut self.held, self.node.guard(), self.node.clock, self.node.clock.now())
    }

    /// Returns whether there will be no more changes.
    pub fn has_ended(&self) -> bool {
        self.held.is_none() && self.node.stop_reason().is_some()
    }
}

impl Iterator for LeadershipChanges {
    type Item = LeadershipChange;

    fn next(&mut self) -> Option<LeadershipChange> {
        let node = Arc::clone(&self.node);
        node.notifier.wait_for(|| {
            if let Some(change) = self.try_next() {
                return ControlFlow::Break(Some(change));
            }
            match &self.held {
                _ if ThreadRole::is_loop() => ControlFlow::Break(None),
                // Guard expiry triggers no notification, so wait no longer than the guard's remaining time.
                Some(held) => {
                    let guard = LeadershipGuard { shared: Arc::clone(held), clock: self.node.clock };
                    ControlFlow::Continue(guard.time_left())
                }
                None if node.stop_reason().is_some() => ControlFlow::Break(None),
                None => ControlFlow::Continue(Duration::MAX),
            }
        })
    }
}

/// Returns `Ended` if the `held` guard has expired, or `Started` if none is held and `latest` is valid.
fn next_change(
    held: &mut Option<Arc<SharedGuard>>,
    latest: Option<Arc<SharedGuard>>,
    clock: SystemClock,
    now: Duration,
) -> Option<LeadershipChange> {
    if held.is_some() {
        return held
            .take_if(|guard| !guard.is_held_at(now))
            .map(|ended| LeadershipChange::Ended(ended.token()));
    }
    *held = latest.filter(|guard| guard.is_held_at(now));
    held.clone().map(|shared| LeadershipChange::Started(LeadershipGuard { shared, clock }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::leadership::FencingToken;

    const SECOND: Duration = Duration::from_secs(1);

    fn guard(term: u64, until: Duration) -> Arc<SharedGuard> {
        Arc::new(SharedGuard::new(FencingToken::from((0, term)), until))
    }

    fn told(held: &mut Option<Arc<SharedGuard>>, latest: &Arc<SharedGuard>, now: Duration) -> String {
        match next_change(held, Some(Arc::clone(latest)), SystemClock::new(), now) {
            Some(LeadershipChange::Started(guard)) => format!("started {}", guard.token()),
            Some(LeadershipChange::Ended(token)) => format!("ended {token}"),
            None => "nothing".to_owned(),
        }
    }

    #[test]
    fn slow_subscriber_sees_the_end_of_a_leadership_before_the_next_start() {
        let (first, missed, latest) = (guard(1, SECOND), guard(5, SECOND * 3), guard(8, SECOND * 9));
        let mut held = None;
        assert_eq!(told(&mut held, &first, Duration::ZERO), "started 0-1");
        missed.end();
        assert_eq!(told(&mut held, &latest, SECOND * 4), "ended 0-1");
        assert_eq!(told(&mut held, &latest, SECOND * 4), "started 0-8");
        assert_eq!(told(&mut held, &latest, SECOND * 4), "nothing");
    }

    #[test]
    fn two_leaderships_with_the_same_token_are_reported_separately() {
        let (first, second) = (guard(1, SECOND), guard(1, SECOND * 5));
        let mut held = None;
        assert_eq!(told(&mut held, &first, Duration::ZERO), "started 0-1");
        assert_eq!(told(&mut held, &second, SECOND * 2), "ended 0-1");
        assert_eq!(told(&mut held, &second, SECOND * 2), "started 0-1");
    }

    #[test]
    fn expired_guard_is_not_reported_as_started() {
        assert_eq!(told(&mut None, &guard(1, SECOND), SECOND), "nothing");
    }
}
