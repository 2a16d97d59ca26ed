//! The caller's side of a command. The [queue](crate::client::queue) sends and retries the command in a
//! session, and the caller's thread decodes the reply.

use std::{
    future::poll_fn,
    mem,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker, ready},
    time::Duration,
};

use super::pending::Waitable;
use crate::{
    client::{
        error::CallError,
        queue::{
            CommandReceiver, RequestQueue,
            command::{Command, CommandResult},
        },
        route::FifoId,
    },
    protocol::Reply,
    task::block_on_timeout,
};

/// Sends commands with at-most-once semantics. The session is closed once this is dropped and all of its
/// commands have completed.
pub(super) struct Session {
    pub(super) queue: Arc<RequestQueue>,
}

/// A command whose reply the caller has not collected yet. Dropping this stops retries.
pub(super) struct Call<T> {
    queue: Arc<RequestQueue>,
    number: u64,
    handle: FifoId,
    stage: Stage,
    decode: fn(Reply) -> Result<T, CallError>,
}

enum Stage {
    Queued(CommandReceiver),
    /// The caller has seen this error. Waiting again retries the command, if that keeps it in order.
    Rejected(CallError, Command),
    /// The caller has seen the result, and gets this error from now on.
    Ended(CallError),
}

impl Session {
    /// Sends a command and retries it until there is a reply. Does not block.
    pub(super) fn call<T>(&self, command: Command, decode: fn(Reply) -> Result<T, CallError>) -> Call<T> {
        let handle = command.submitter.id;
        let (number, result) = self.queue.push_command(command);
        Call { queue: Arc::clone(&self.queue), number, handle, stage: Stage::Queued(result), decode }
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.queue.update(|state| state.session.is_dropped = true);
    }
}

impl<T> Call<T> {
    fn try_result(&mut self) -> Poll<Result<T, CallError>> {
        self.poll(&mut Context::from_waker(Waker::noop()))
    }

    fn finish(&mut self, result: Result<Reply, CallError>) -> Result<T, CallError> {
        self.stage = Stage::Ended(result.as_ref().err().cloned().unwrap_or(CallError::AlreadyReturned));
        match result? {
            Reply::Skipped => Err(CallError::Skipped),
            Reply::NotEncoded(reason) => Err(CallError::ReplyNotEncoded(reason.into())),
            reply @ (Reply::User(_) | Reply::Epoch(_)) => (self.decode)(reply),
        }
    }
}

impl<T> Waitable<T, CallError> for Call<T> {
    /// If every attempt within `timeout` was rejected, removes the command from the queue and returns the rejection.
    fn wait(&mut self, timeout: Duration) -> Result<T, CallError> {
        self.queue.check_may_wait(true)?;
        if let Poll::Ready(result) = self.try_result() {
            return result;
        }
        self.queue.update(|state| state.session.on_wait(self.number, timeout));
        block_on_timeout(poll_fn(|context| self.poll(context)), timeout).unwrap_or_else(|| {
            self.queue.on_command_timeout(self.number, self.handle);
            let Poll::Ready(result) = self.try_result() else { return Err(CallError::TimedOut) };
            result
        })
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<T, CallError>> {
        let end = match &mut self.stage {
            Stage::Queued(result) => ready!(Pin::new(result).poll(context)),
            Stage::Ended(error) => return Poll::Ready(Err(error.clone())),
            Stage::Rejected(error, _) => {
                let ended = Stage::Ended(error.clone());
                if let Stage::Rejected(_, command) = mem::replace(&mut self.stage, ended)
                    && let Some(retry) = self.queue.retry_command(command)
                {
                    self.stage = Stage::Queued(retry);
                }
                return self.poll(context);
            }
        };
        Poll::Ready(match end.unwrap_or(CommandResult::Final(Err(CallError::UNDECIDED))) {
            CommandResult::Final(result) => self.finish(result),
            CommandResult::Rejected(failure, command) => {
                let error =
                    if command.in_doubt.is_some() { failure.error_in_doubt() } else { failure.into_error() };
                self.stage = Stage::Rejected(error.clone(), command);
                Err(error)
            }
        })
    }
}

impl<T> Drop for Call<T> {
    fn drop(&mut self) {
        if let Stage::Queued(_) = self.stage {
            self.queue.update(|state| state.session.cancel(self.number));
        }
    }
}

#[cfg(test)]
mod tests;
