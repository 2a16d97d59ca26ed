//! In-progress cluster operations and their errors.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use crate::{
    client::{Pending, Waitable},
    env::{sync::Mutex, thread, thread_role::ThreadRole},
    protocol::RejectionCause,
    task::block_on_timeout,
    util::oneshot,
};

/// A handle to an in-progress cluster operation. Dropping it does not cancel the operation.
///
/// Once the operation completes, any majority of the remaining members can make progress on its own, both in
/// the metadata group and in every group that the operation changed. You can then shut down the removed
/// servers.
pub type Operation = Pending<(), AdminError>;

/// An error from an [`Admin`](super::Admin) method or operation.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum AdminError {
    /// The cluster rejected the request or could not complete it.
    #[error("{message}")]
    Rejected {
        /// The machine-readable cause.
        cause: RejectionCause,
        /// The human-readable reason and remedy.
        message: String,
    },
    /// The operation did not complete within the timeout and is still in progress. The string describes what
    /// it is waiting for.
    #[error("the operation is still in progress: {0}")]
    InProgress(String),
    /// The operation failed because no leader executed it in time, or because the server executing it
    /// stopped. It may have been partially applied, and is safe to retry.
    #[error(
        "the operation did not complete; retry once this server and a majority of the cluster are running \
         and have free disk space"
    )]
    Aborted,
    /// No server is reachable, or none of the reachable servers knows a leader. The string lists each
    /// server's error. The operation may already have started and may still be running.
    #[error("no server is available: {0}")]
    Unreachable(String),
    /// The servers and this client do not accept each other's secret or certificate
    /// (`docs/guide/security.md`), or only one side has credentials.
    #[error("authentication (`secret_file` or `tls`) failed: {0}")]
    Unauthenticated(String),
    /// The status did not satisfy the [`wait_until`](super::Admin::wait_until) predicate in time. Contains
    /// the problems from the last status.
    #[error("the cluster did not reach the expected state in time; problems: {0:?}")]
    TimedOut(Vec<String>),
}

quorate_consensus::debug_with_message! {
    AdminError: Rejected, InProgress, Aborted, Unreachable, Unauthenticated, TimedOut
}

pub(crate) fn rejected<T>(cause: RejectionCause, message: impl Into<String>) -> Result<T, AdminError> {
    Err(AdminError::Rejected { cause, message: message.into() })
}

/// Describes what an operation is currently waiting for. Reported in [`AdminError::InProgress`].
pub(crate) struct BlockedOn(Mutex<String>);

impl BlockedOn {
    pub(crate) fn set(&self, text: impl Into<String>) {
        *self.0.lock() = text.into();
    }

    pub(crate) fn get(&self) -> String {
        self.0.lock().clone()
    }
}

/// Runs an operation on its own thread. `first` is the initial [`BlockedOn`] message.
pub(crate) fn spawn(
    first: &str,
    execute: impl FnOnce(&BlockedOn) -> Result<(), AdminError> + Send + 'static,
) -> Operation {
    let (sender, result) = oneshot::channel();
    let blocked_on = Arc::new(BlockedOn(Mutex::new(first.to_owned())));
    let shared = Arc::clone(&blocked_on);
    let run = move || sender.send(execute(&shared));
    // If the thread cannot be spawned, the sender is dropped, which fails the operation.
    let _started = thread::spawn("quorate-operation", run);
    Pending::new(Running { result, blocked_on, end: None })
}

struct Running {
    result: oneshot::Receiver<Result<(), AdminError>>,
    blocked_on: Arc<BlockedOn>,
    end: Option<Result<(), AdminError>>,
}

impl Waitable<(), AdminError> for Running {
    fn wait(&mut self, timeout: Duration) -> Result<(), AdminError> {
        let may_wait = !ThreadRole::is_any();
        let timeout = if may_wait { timeout } else { Duration::ZERO };
        block_on_timeout(std::future::poll_fn(|context| self.poll(context)), timeout).unwrap_or_else(|| {
            let own_thread =
                "cannot wait for it inside a closure or state machine method; return first, then wait";
            Err(AdminError::InProgress(if may_wait { self.blocked_on.get() } else { own_thread.to_owned() }))
        })
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<(), AdminError>> {
        if let Some(end) = &self.end {
            return Poll::Ready(end.clone());
        }
        // A missing result means that the thread failed to spawn or panicked.
        let end = ready!(Pin::new(&mut self.result).poll(context));
        Poll::Ready(self.end.insert(end.unwrap_or(Err(AdminError::Aborted))).clone())
    }
}
