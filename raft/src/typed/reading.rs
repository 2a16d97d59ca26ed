//! The result of a read that has not finished yet.

use std::{
    future::Future,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use super::{
    handle::{CallError, result_of},
    state_machine::Query,
};
use crate::{
    env::{sync::Mutex, thread},
    runtime::{Consistency, Handle, Outcome, Ticket},
    state_machine::StateMachine,
};

/// The result of a read that has not finished yet.
///
/// A thread can [wait](Self::wait) for it. A task can await it as a future, on any executor.
#[must_use = "only this tells what was seen"]
pub struct Reading<T> {
    ticket: Ticket<()>,
    seen: ReadResult<T>,
}

/// What the closure has returned, or its panic. Empty until then.
pub(crate) type ReadResult<T> = Arc<Mutex<Option<thread::Result<T>>>>;

impl<T: Send + 'static> Reading<T> {
    /// Sends the query to a node. Its state machine may wrap the replicated type in other state machines.
    pub(crate) fn begin<R: 'static, S: StateMachine<Query: From<Query<R>>, Answer = ()>>(
        handle: &Handle<S>,
        consistency: Consistency,
        look: impl FnOnce(&R) -> T + Send + 'static,
    ) -> Self {
        let seen = ReadResult::default();
        let slot = Arc::clone(&seen);
        let query = Query::new(move |state: &R| {
            let result = catch_unwind(AssertUnwindSafe(|| look(state)));
            *slot.lock() = Some(result);
        });
        Self { ticket: handle.query_at(query.into(), consistency), seen }
    }
}

impl<T> Reading<T> {
    /// Creates a `Reading` whose result comes from another source. The result must be in `seen` before `ticket`
    /// completes.
    pub(crate) fn of(ticket: Ticket<()>, seen: ReadResult<T>) -> Self {
        Self { ticket, seen }
    }

    /// Waits for the result, at most for `timeout`. If the closure that read the state has panicked, the panic
    /// continues here.
    ///
    /// # Errors
    /// [`CallError`] if no leader has confirmed before the timeout that the state is current, or if the node does not
    /// accept queries.
    pub fn wait(self, timeout: Duration) -> Result<T, CallError> {
        let outcome = self.ticket.wait(timeout).map_err(|_| CallError::TimedOut)?;
        result(outcome, &self.seen)
    }
}

fn result<T>(outcome: Outcome<()>, seen: &ReadResult<T>) -> Result<T, CallError> {
    result_of(outcome)?;
    let result = seen.lock().take().ok_or(CallError::TimedOut)?;
    Ok(result.unwrap_or_else(|panic| resume_unwind(panic)))
}

impl<T> Future for Reading<T> {
    type Output = Result<T, CallError>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let reading = self.get_mut();
        Pin::new(&mut reading.ticket).poll(context).map(|outcome| result(outcome, &reading.seen))
    }
}

/// `Reading` never pins any of its fields.
impl<T> Unpin for Reading<T> {}
