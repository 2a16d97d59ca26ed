//! The two ends of a request: the client's [`Ticket`], and the [`Completion`] through which the node resolves
//! it.

use std::{
    fmt,
    future::Future,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use super::outcome::{Outcome, RejectionReason, RequestError, UnknownReason};
use crate::{
    env::thread_role::ThreadRole,
    util::oneshot::{self, WakeUp},
};

/// The future outcome of a command or a query.
///
/// The client can wait for it, poll it, await it as a future, or set a callback. Dropping the ticket does not
/// cancel the command.
///
/// When a batch of commands is applied, all its tickets are completed before any thread is woken. A thread
/// with many commands in flight should therefore wait for the oldest one, then [take](Self::try_take) all
/// outcomes that have arrived.
#[must_use = "the command may be rejected, which only the ticket reports"]
pub struct Ticket<T> {
    receiver: oneshot::Receiver<Outcome<T>>,
    /// The thread role of the applier that handles the request, if known. Used to detect deadlocks in `wait`.
    applier: ThreadRole,
}

/// The error returned when a request has no outcome yet. Contains the ticket, so that the caller can wait
/// again.
#[derive(thiserror::Error)]
#[error("the request is still pending, so its outcome is unknown; wait on the ticket again")]
pub struct StillPending<T> {
    /// The pending ticket.
    pub ticket: Ticket<T>,
}

quorate_consensus::debug_with_message!(StillPending<T>);

/// Tells a client the outcome of its request.
///
/// Every client gets an outcome. If a completion is dropped, for example because a thread panicked, its
/// client is told that the node has stopped.
pub struct Completion<T> {
    /// `None` once the outcome is delivered.
    sender: Option<oneshot::Sender<Outcome<T>>>,
    /// Whether the request may take effect.
    is_in_doubt: bool,
}

impl<T> Ticket<T> {
    /// Returns a ticket for a request that was rejected before it reached a node.
    pub fn rejected(reason: RejectionReason) -> Self {
        let (completion, ticket) = Completion::ticket();
        completion.complete(Outcome::rejected(reason, None));
        ticket
    }

    /// Waits up to `timeout` for the reply or the answer.
    ///
    /// # Errors
    /// [`RequestError`] says whether the request may have taken effect. Where [`wait`](Self::wait) would fail, as on
    /// timeout, the error is [`Unknown`](RequestError::Unknown), because the command may still be applied.
    pub fn wait_result(self, timeout: Duration) -> Result<T, RequestError> {
        self.wait(timeout).unwrap_or(Outcome::Unknown(UnknownReason::StillPending)).into_result()
    }

    /// Waits up to `timeout` for the outcome. Unlike [`wait_result`](Self::wait_result), this lets you wait again.
    ///
    /// # Errors
    /// Returns [`StillPending`] on timeout. The command may still be applied later. The error is returned
    /// immediately if the outcome was already [taken](Self::try_take), or if waiting would deadlock: inside
    /// one of the node's state machine methods or inside a [callback](Self::on_done).
    pub fn wait(mut self, timeout: Duration) -> Result<Outcome<T>, StillPending<T>> {
        let timeout = if self.applier.needs_this_thread() { Duration::ZERO } else { timeout };
        match self.receiver.recv_timeout(timeout) {
            Poll::Ready(Some(outcome)) => Ok(outcome),
            Poll::Ready(None) | Poll::Pending => Err(StillPending { ticket: self }),
        }
    }

    /// Takes the outcome if it has arrived. It can be taken only once.
    pub fn try_take(&mut self) -> Option<Outcome<T>> {
        match self.receiver.try_recv() {
            Poll::Ready(outcome) => outcome,
            Poll::Pending => None,
        }
    }

    /// Calls `callback` with the outcome. If the outcome has already arrived, the callback runs immediately
    /// on this thread. Otherwise it runs later on one of the node's threads, so it must be short and must not
    /// block. It is never called if the outcome was already [taken](Self::try_take).
    pub fn on_done(self, callback: impl FnOnce(Outcome<T>) + Send + 'static) {
        self.receiver.on_done(|outcome| {
            if let Some(outcome) = outcome {
                callback(outcome);
            }
        });
    }
}

impl<T> Future for Ticket<T> {
    type Output = Outcome<T>;

    /// Once the outcome has been taken, the future stays pending forever.
    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Outcome<T>> {
        match Pin::new(&mut self.receiver).poll(context) {
            Poll::Ready(Some(outcome)) => Poll::Ready(outcome),
            Poll::Ready(None) | Poll::Pending => Poll::Pending,
        }
    }
}

impl<T> Completion<T> {
    /// Creates a completion and its ticket.
    pub fn ticket() -> (Self, Ticket<T>) {
        Self::ticket_of(ThreadRole::None)
    }

    /// Like [`ticket`](Self::ticket), but records the thread role of the node's applier, so that the ticket
    /// can detect a wait that would deadlock.
    pub(crate) fn ticket_of(applier: ThreadRole) -> (Self, Ticket<T>) {
        let (sender, receiver) = oneshot::channel();
        (Self { sender: Some(sender), is_in_doubt: false }, Ticket { receiver, applier })
    }

    /// Returns whether the ticket has been dropped.
    pub fn is_abandoned(&self) -> bool {
        self.sender.as_ref().is_none_or(oneshot::Sender::is_abandoned)
    }

    /// Records that the request may take effect from now on. If the completion is dropped after this, the
    /// outcome is unknown.
    pub fn mark_in_doubt(&mut self) {
        self.is_in_doubt = true;
    }

    /// Tells the client the outcome.
    pub fn complete(self, outcome: Outcome<T>) {
        drop(self.fill(outcome));
    }

    /// Like [`complete`](Self::complete), but a waiting client is woken only when the returned `WakeUp` is
    /// dropped.
    pub(crate) fn fill(mut self, outcome: Outcome<T>) -> WakeUp {
        self.sender.take().map_or(WakeUp::NOOP, |sender| sender.send_deferred(outcome))
    }
}

impl<T> Drop for Completion<T> {
    fn drop(&mut self) {
        if let Some(sender) = self.sender.take() {
            sender.send(stopped(self.is_in_doubt));
        }
    }
}

/// Returns the outcome of a request whose node has stopped.
pub(super) const fn stopped<T>(is_in_doubt: bool) -> Outcome<T> {
    if is_in_doubt {
        Outcome::Unknown(UnknownReason::Stopped)
    } else {
        Outcome::rejected(RejectionReason::Stopped, None)
    }
}

impl<T> fmt::Debug for Ticket<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Ticket").field("is_done", &self.receiver.is_done()).finish()
    }
}
