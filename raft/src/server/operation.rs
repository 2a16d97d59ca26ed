//! An operation on the cluster that is in progress, and the reasons why it fails.

use std::{
    future::Future,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use crate::{
    env::thread,
    runtime::{Completion, Outcome, Ticket},
};

/// An operation on the cluster that is in progress.
///
/// A thread can [wait](Self::wait) for it, or a task can await it as a future, with any executor. Dropping it does not
/// cancel the operation.
#[must_use = "an operation can fail, and only its result tells"]
pub struct Operation(Progress);

enum Progress {
    UnderWay(Ticket<Result<(), OperationError>>),
    Ended(Result<(), OperationError>),
}

/// The reasons why an operation has not finished successfully.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum OperationError {
    /// The operation is not possible. The text says why.
    #[error("{0}")]
    Refused(String),
    /// The operation has not finished within the timeout. It is still in progress.
    #[error(
        "the operation is still in progress: wait again, and check that a majority of the servers is running"
    )]
    UnderWay,
    /// The operation has failed because no leader has carried it out in time. Parts of it may have been done. It is
    /// safe to repeat it.
    #[error(
        "no leader has carried out the operation: check that a majority of the servers is running, then try again"
    )]
    GivenUp,
    /// No server that knows a leader can be reached. Only an [`Admin`](super::Admin) returns this.
    #[error("no server can answer: {0}")]
    Unreachable(String),
}

impl Operation {
    /// Begins an operation on its own thread.
    pub(super) fn begin(carry_out: impl FnOnce() -> Result<(), OperationError> + Send + 'static) -> Self {
        let (completion, ticket) = Completion::ticket();
        let run = move || completion.complete(Outcome::Applied(carry_out()));
        // If the thread cannot be started, the completion is dropped, and then the operation fails.
        let _begun = thread::Builder::new().name("quorate-operation".to_owned()).spawn(run);
        Self(Progress::UnderWay(ticket))
    }

    /// Waits until the operation has finished, at most for `timeout`. After that, any majority of the remaining members
    /// can work without the others, and you can switch off the servers that were removed.
    ///
    /// # Errors
    /// [`OperationError`]. After [`UnderWay`](OperationError::UnderWay) you can call this again.
    pub fn wait(&mut self, timeout: Duration) -> Result<(), OperationError> {
        // This value stays only if waiting for the ticket panics.
        let end = match std::mem::replace(&mut self.0, Progress::Ended(Err(OperationError::GivenUp))) {
            Progress::UnderWay(ticket) => match ticket.wait(timeout) {
                Ok(outcome) => end_of(outcome),
                Err(pending) => {
                    self.0 = Progress::UnderWay(pending.ticket);
                    return Err(OperationError::UnderWay);
                }
            },
            Progress::Ended(end) => end,
        };
        self.0 = Progress::Ended(end.clone());
        end
    }
}

impl Future for Operation {
    type Output = Result<(), OperationError>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let operation = self.get_mut();
        if let Progress::UnderWay(ticket) = &mut operation.0 {
            match Pin::new(ticket).poll(context) {
                Poll::Ready(outcome) => operation.0 = Progress::Ended(end_of(outcome)),
                Poll::Pending => return Poll::Pending,
            }
        }
        match &operation.0 {
            Progress::Ended(end) => Poll::Ready(end.clone()),
            Progress::UnderWay(_) => Poll::Pending,
        }
    }
}

/// Returns the result of an operation. If there is no outcome, its thread could not be started, or has panicked.
fn end_of(outcome: Outcome<Result<(), OperationError>>) -> Result<(), OperationError> {
    outcome.applied().unwrap_or(Err(OperationError::GivenUp))
}

pub(super) fn refused<T>(reason: impl Into<String>) -> Result<T, OperationError> {
    Err(OperationError::Refused(reason.into()))
}
