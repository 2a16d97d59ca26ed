//! Closes the session of a client that was dropped.

use std::{
    sync::{Arc, Weak},
    task::{Wake, Waker},
    time::Duration,
};

use crate::{
    env::channel::{Receiver, Sender, bounded},
    runtime::{Outcome, ThreadRole},
    sessions::{Route, SessionCommand, SessionId},
    task::wake_after,
};

/// The number of attempts, and the pause between them. Together they outlast an election. If all of them fail, the
/// session ends after its timeout.
const ATTEMPTS: u32 = 10;
const PAUSE: Duration = Duration::from_millis(500);

/// How long dropping a [`CloseBarrier`] waits for a cluster that does not answer.
const TIMEOUT: Duration = Duration::from_secs(1);

/// When this is dropped, it waits until the first attempts to close its sessions have ended. Without it, a process that
/// exits right after its last call would leave its sessions open.
pub(crate) struct CloseBarrier {
    /// Each attempt holds a reference. Nothing is ever sent.
    token: Option<Arc<Sender<()>>>,
    ended: Receiver<()>,
}

/// Lets a session delay a [`CloseBarrier`], if that still exists.
pub(in crate::sessions) type BarrierToken = Weak<Sender<()>>;

impl CloseBarrier {
    pub(crate) fn new() -> Self {
        let (token, ended) = bounded(1);
        Self { token: Some(Arc::new(token)), ended }
    }

    pub(in crate::sessions) fn token(&self) -> BarrierToken {
        self.token.as_ref().map(Arc::downgrade).unwrap_or_default()
    }
}

impl Drop for CloseBarrier {
    fn drop(&mut self) {
        self.token = None;
        // A closure of the user may own a client, and be dropped by a thread of its node.
        if !ThreadRole::is_any() {
            let _disconnected = self.ended.recv_timeout(TIMEOUT);
        }
    }
}

/// Closes a session in the background. Does not wait.
pub(super) fn close<R: Send + 'static>(route: Arc<dyn Route<R>>, session: SessionId, barrier: &BarrierToken) {
    Attempt { route, session, remaining: ATTEMPTS - 1 }.send(barrier.upgrade());
}

struct Attempt<R> {
    route: Arc<dyn Route<R>>,
    session: SessionId,
    /// The number of attempts after this one.
    remaining: u32,
}

impl<R: Send + 'static> Attempt<R> {
    fn send(&self, token: Option<Arc<Sender<()>>>) {
        let (route, session, remaining) = (Arc::clone(&self.route), self.session, self.remaining);
        self.route.propose(SessionCommand::Close(session).encode()).on_done(move |outcome| {
            let should_retry = match outcome {
                Outcome::Applied(_) => false,
                Outcome::NotAccepted(refusal) => route.is_retryable(refusal.reason),
                Outcome::Unknown(_) => true,
            };
            if should_retry && let Some(remaining) = remaining.checked_sub(1) {
                wake_after(PAUSE, Waker::from(Arc::new(Self { route, session, remaining })));
            }
            drop(token);
        });
    }
}

impl<R: Send + 'static> Wake for Attempt<R> {
    fn wake(self: Arc<Self>) {
        self.send(None);
    }
}
