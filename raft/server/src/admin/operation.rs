//! An operation on the cluster that is in progress, and its errors.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use crate::{
    client::{Pending, Waitable},
    env::{sync::Mutex, thread, thread_role::ThreadRole},
    node::{Completion, Outcome, Ticket},
    protocol::RejectionCause,
    task::block_on_timeout,
};

/// An operation on the cluster that is in progress. Dropping it does not cancel the operation.
///
/// When it has finished, any majority of the remaining members can work without the others, on the metadata
/// and in every group that the operation has changed. You can then switch off the servers that were removed.
pub type Operation = Pending<(), AdminError>;

/// Why a method or an operation of an [`Admin`](super::Admin) has not succeeded.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum AdminError {
    /// The cluster has refused it, or could not complete it.
    #[error("{message}")]
    Rejected {
        /// The kind of the reason, for a program.
        cause: RejectionCause,
        /// The reason and what to do, for an operator.
        message: String,
    },
    /// The operation has not finished within the timeout. It is still in progress. The text says what it
    /// waits for.
    #[error("the operation is still in progress: {0}")]
    InProgress(String),
    /// The operation has failed because no leader has executed it in time, or because the server that
    /// executed it has stopped. Parts of it may have been done. It is safe to repeat it.
    #[error(
        "the operation was not finished: check that this server and a majority of the servers are running, \
         then try again"
    )]
    Aborted,
    /// No server can be reached, or none that knows a leader. The text says what is wrong with each. An
    /// operation may have begun before, and may continue.
    #[error("no server can answer: {0}")]
    Unreachable(String),
    /// The servers and this program do not accept each other's secret or certificate
    /// (`docs/guide/security.md`), or only one side has any.
    #[error("this program cannot authenticate itself or the servers ({0}): check its `secret_file` or `tls`")]
    Unauthenticated(String),
    /// The status has not met the [awaited](super::Admin::wait_until) condition. These were its last
    /// problems.
    #[error("the cluster has not reached the awaited state in time; its problems are {0:?}")]
    TimedOut(Vec<String>),
}

quorate_consensus::debug_with_message! {
    AdminError: Rejected, InProgress, Aborted, Unreachable, Unauthenticated, TimedOut
}

pub(crate) fn rejected<T>(cause: RejectionCause, message: impl Into<String>) -> Result<T, AdminError> {
    Err(AdminError::Rejected { cause, message: message.into() })
}

/// What an operation waits for at the moment, for [`AdminError::InProgress`].
pub(crate) struct BlockedOn(Mutex<String>);

impl BlockedOn {
    pub(crate) fn set(&self, text: impl Into<String>) {
        *self.0.lock() = text.into();
    }

    pub(crate) fn get(&self) -> String {
        self.0.lock().clone()
    }
}

/// Runs an operation on its own thread. `first` is what it waits for until it tells something else.
pub(crate) fn spawn(
    first: &str,
    execute: impl FnOnce(&BlockedOn) -> Result<(), AdminError> + Send + 'static,
) -> Operation {
    let (completion, ticket) = Completion::ticket();

    let blocked_on = Arc::new(BlockedOn(Mutex::new(first.to_owned())));
    let shared = Arc::clone(&blocked_on);
    let run = move || completion.complete(Outcome::Applied(execute(&shared)));
    // If the thread cannot be started, the completion is dropped, and then the operation fails.
    let _started = thread::spawn("quorate-operation", run);
    Pending::new(Running { ticket, blocked_on, end: None })
}

struct Running {
    ticket: Ticket<Result<(), AdminError>>,
    blocked_on: Arc<BlockedOn>,
    end: Option<Result<(), AdminError>>,
}

impl Waitable<(), AdminError> for Running {
    fn wait(&mut self, timeout: Duration) -> Result<(), AdminError> {
        let may_wait = !ThreadRole::is_any();
        let timeout = if may_wait { timeout } else { Duration::ZERO };
        block_on_timeout(std::future::poll_fn(|context| self.poll(context)), timeout).unwrap_or_else(|| {
            let own_thread =
                "a closure or a method of a state cannot wait for it: return first, and wait afterwards";
            Err(AdminError::InProgress(if may_wait { self.blocked_on.get() } else { own_thread.to_owned() }))
        })
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<(), AdminError>> {
        if let Some(end) = &self.end {
            return Poll::Ready(end.clone());
        }
        // If there is no result, the thread could not be started, or has panicked.
        let end = ready!(Pin::new(&mut self.ticket).poll(context)).applied();
        Poll::Ready(self.end.insert(end.unwrap_or(Err(AdminError::Aborted))).clone())
    }
}
