//! Commands in progress.

use std::{
    future::Future as _,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use super::{
    connection::Preference,
    pending::{Pending, Progress},
    route::GroupRoute,
};
use crate::{
    protocol::Reply,
    replica::ErasedMachine,
    runtime::{Refusal, RefusalReason, UnknownReason},
    sessions::{SessionError, SessionTicket},
    typed::CallError,
};

/// A command that its session repeats until there is a reply, and the function that converts its reply.
struct Write<T> {
    route: Arc<GroupRoute>,
    ticket: SessionTicket<ErasedMachine>,
    decode: fn(Reply) -> Result<T, CallError>,
}

pub(super) fn pending<T: 'static>(
    route: &Arc<GroupRoute>,
    ticket: SessionTicket<ErasedMachine>,
    decode: fn(Reply) -> Result<T, CallError>,
) -> Pending<T> {
    Pending::new(Write { route: Arc::clone(route), ticket, decode })
}

impl<T> Write<T> {
    fn finish(&self, end: Result<Reply, SessionError>) -> Result<T, CallError> {
        if matches!(end, Ok(_) | Err(SessionError::ResponseDiscarded)) {
            self.route.watermark.record_write();
        }
        let reply = end.map_err(|error| error_of(error, &self.route))?;
        match reply {
            Reply::Skipped => Err(CallError::Skipped),
            Reply::NotEncoded(reason) => Err(CallError::ReplyNotEncoded(reason.into())),
            Reply::User(_) | Reply::System(_) => (self.decode)(reply),
        }
    }
}

impl<T> Progress<T, CallError> for Write<T> {
    fn wait(&mut self, timeout: Duration) -> Result<T, CallError> {
        self.route.check_may_wait(true)?;
        let end = self.ticket.wait(timeout);
        self.finish(end)
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<T, CallError>> {
        Pin::new(&mut self.ticket).poll(context).map(|end| self.finish(end))
    }
}

/// Converts an error of a session into a [`CallError`].
fn error_of(error: SessionError, route: &GroupRoute) -> CallError {
    match error {
        SessionError::TimedOut => CallError::TimedOut,
        SessionError::Refused(refusal) => route.error_of(refusal, Preference::Leader),
        SessionError::RefusedInDoubt(Refusal {
            reason: RefusalReason::OtherCluster { expected, found },
            ..
        }) => CallError::Unknown(UnknownReason::OtherCluster { expected, found }),
        SessionError::RefusedInDoubt(Refusal {
            reason: RefusalReason::StateMachineFailed { index }, ..
        }) => CallError::Unknown(UnknownReason::StateMachineFailed { index }),
        SessionError::InDoubt | SessionError::RefusedInDoubt(_) => {
            CallError::Unknown(UnknownReason::Undecided)
        }
        SessionError::ResponseDiscarded => CallError::ReplyDiscarded,
        SessionError::Answered => CallError::AlreadyReturned,
        SessionError::NotUnderstood => CallError::TypeMismatch,
    }
}
