//! A command that is in progress, with the types of the user.

use std::{
    future::Future,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use super::{
    line::Ask,
    machine::{Replica, ReplicaResponse},
};
use crate::{
    runtime::{RefusalReason, UnknownReason},
    sessions::{SessionError, SessionTicket},
    typed::{CallError, State, Stored},
};

/// The reply to a command that is in progress.
///
/// A thread can [wait](Self::wait) for it, or a task can await it as a future, with any executor. Both repeat the
/// command if necessary, and it still takes effect only once. The future has no timeout. If you need one, use that of
/// your executor.
///
/// Dropping a `Call` abandons the command, which then takes effect either once or not at all.
#[must_use = "the command is repeated only while this is polled or waited for"]
pub struct Call<R: State> {
    ticket: SessionTicket<Replica<R>>,
    /// The connection to the cluster, if this process does not run a server.
    line: Option<Arc<dyn Ask>>,
}

impl<R: State> Call<R> {
    pub(super) fn new(ticket: SessionTicket<Replica<R>>, line: Option<Arc<dyn Ask>>) -> Self {
        Self { ticket, line }
    }

    /// Waits for the reply, at most for `timeout`. Returns the reply only once.
    ///
    /// # Errors
    /// [`CallError`], which tells whether it is possible that the command has taken effect. You can call this again,
    /// unless the error says that this does not help.
    pub fn wait(&mut self, timeout: Duration) -> Result<R::Reply, CallError> {
        reply_of(self.ticket.wait(timeout), self.line.as_deref())
    }
}

impl<R: State> Future for Call<R> {
    type Output = Result<R::Reply, CallError>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let call = self.get_mut();
        Pin::new(&mut call.ticket).poll(context).map(|end| reply_of(end, call.line.as_deref()))
    }
}

/// Returns the reply in a response, or the reason why there is none.
pub(super) fn reply_of<T>(
    end: Result<ReplicaResponse<T>, SessionError>,
    line: Option<&dyn Ask>,
) -> Result<T, CallError> {
    match end {
        Ok(ReplicaResponse::Reply(Stored(reply))) => Ok(reply),
        Ok(ReplicaResponse::Skipped) => Err(CallError::Skipped),
        Ok(ReplicaResponse::NotEncoded(reason)) => Err(CallError::ReplyNotEncoded(reason)),
        Ok(ReplicaResponse::Change(_) | ReplicaResponse::Groups(_)) => Err(CallError::Misunderstood),
        Err(error) => Err(error_of(error, line)),
    }
}

/// Converts an error of a session into a [`CallError`].
pub(super) fn error_of(error: SessionError, line: Option<&dyn Ask>) -> CallError {
    match error {
        SessionError::TimedOut => CallError::TimedOut,
        SessionError::Refused(refusal) => match (line, refusal.reason) {
            (Some(line), RefusalReason::Unreachable | RefusalReason::NoLeader) => {
                CallError::Unreachable(line.trouble())
            }
            _ => refusal.into(),
        },
        SessionError::InDoubt | SessionError::RefusedInDoubt(_) => {
            CallError::Unknown(UnknownReason::Undecided)
        }
        SessionError::TooManyKeys | SessionError::KeyTooLong => CallError::Key(error),
        SessionError::Answered | SessionError::NotUnderstood => CallError::Misunderstood,
    }
}
