//! A command that is in progress, with the types of the user.

use std::{
    future::Future,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;

use super::{
    group_line::Ask,
    machine::{Replica, ReplicaResponse},
    protocol::{Answer, GroupRequest},
    seen::Seen,
};
use crate::{
    runtime::{Completion, Outcome, Refusal, RefusalReason, Ticket, UnknownReason},
    sessions::{Route, SessionError, SessionRefusal, SessionResponse, SessionTicket, StoredResponse},
    typed::{CallError, State, Stored},
};

/// The reply to a command that is in progress.
///
/// While a `Call` exists, its command is repeated if necessary, and it still takes effect only once. The reply is stored
/// here when it arrives, so you can collect replies in any order, late, or never. After an error that says that the
/// command has not taken effect, it is sent again only if you wait again.
///
/// A thread can [wait](Self::wait) for it, or a task can await it as a future, with any executor. The future has no
/// timeout. If you need one, use that of your executor.
///
/// Dropping a `Call` abandons the command, which then takes effect either once or not at all. It is never sent if it
/// still waits behind 1,024 others.
#[must_use = "the command is repeated only while this exists"]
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
        SessionError::RefusedInDoubt(Refusal {
            reason: RefusalReason::OtherCluster { expected, found },
            ..
        }) => CallError::Unknown(UnknownReason::OtherCluster { expected, found }),
        SessionError::InDoubt | SessionError::RefusedInDoubt(_) => {
            CallError::Unknown(UnknownReason::Undecided)
        }
        SessionError::TooManyKeys | SessionError::KeyTooLong => CallError::Key(error),
        SessionError::Answered | SessionError::NotUnderstood => CallError::Misunderstood,
    }
}

/// Sends the commands of a session to the cluster.
pub(super) struct ToCluster {
    pub(super) line: Arc<dyn Ask>,
    /// What the client has seen of the state.
    pub(super) seen: Arc<Seen>,
}

impl<R: StoredResponse> Route<R> for ToCluster {
    fn propose(&self, command: Bytes) -> Ticket<SessionResponse<R>> {
        let (mut completion, ticket) = Completion::ticket();
        let asked = Arc::clone(&self.line).ask(&GroupRequest::Command(command));
        let seen = Arc::clone(&self.seen);
        // The command may have been applied even if the user's type panics while the response is decoded.
        completion.mark_in_doubt();
        asked.on_done(move |outcome| {
            seen.note(&outcome);
            completion.complete(outcome.and_then(judge));
        });
        ticket
    }
}

/// Converts the answer to a command into its outcome.
pub(super) fn judge<R: StoredResponse>(answer: Answer) -> Outcome<SessionResponse<R>> {
    match answer {
        Answer::Applied(response) => match response.into_session() {
            Ok(response) => Outcome::Applied(response),
            // The command was applied, but this program has another type for replies. Asking again would not help.
            Err(_) => Outcome::Applied(SessionResponse::Refused(SessionRefusal::NotUnderstood)),
        },
        Answer::Refused { reason, .. } => Outcome::NotAccepted(reason.of_cluster().into()),
        Answer::NoMember | Answer::Removed | Answer::NoGroup => {
            Outcome::refused(RefusalReason::NoLeader, None)
        }
        Answer::GroupRemoved => Outcome::refused(RefusalReason::GroupRemoved, None),
        Answer::NotUnderstood => Outcome::refused(RefusalReason::UnknownCommand, None),
        // The command was applied, but the reply is too large for a message.
        Answer::Impossible(_) => Outcome::Applied(SessionResponse::Refused(SessionRefusal::NotUnderstood)),
        _ => Outcome::Unknown(UnknownReason::Undecided),
    }
}
