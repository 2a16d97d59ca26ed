//! Reads of programs that do not run a server.

use std::{
    future::Future,
    marker::PhantomData,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;

use super::{
    call::error_of,
    group_line::Ask,
    protocol::{Answer, GroupRequest},
    seen::{ReadConsistency, Seen},
};
use crate::{
    env::unix_millis,
    runtime::{Clock as _, Completion, Outcome, RefusalReason, SystemClock, Ticket},
    sessions::{Attempts, Repeatable, SessionError, SessionResponse},
    typed::{self, CallError, State},
};

/// The reply to a [read-only command](crate::Replicated::look). [`Client::query`](super::Client::query) returns it.
///
/// A thread can [wait](Self::wait) for it, or a task can await it as a future, with any executor. Both repeat the
/// request if necessary. The future has no timeout. If you need one, use that of your executor.
#[must_use = "the request is repeated only while this is polled or waited for"]
pub struct Look<R: State> {
    attempts: Attempts<Answer, Question>,
    /// Whether a server has answered that nothing has changed yet.
    has_waited: bool,
    state: PhantomData<fn() -> R>,
}

/// A read-only request, which can be repeated without harm.
#[derive(Clone)]
pub(super) struct Question {
    line: Arc<dyn Ask>,
    request: Request,
    /// What the client has seen of the state.
    seen: Arc<Seen>,
}

#[derive(Clone)]
enum Request {
    Current(GroupRequest),
    /// A read-only command. How current the state must be depends on what the client has seen when it sends the
    /// request.
    At {
        command: Bytes,
        consistency: ReadConsistency,
    },
}

impl<R: State> Look<R> {
    pub(super) fn new(line: Arc<dyn Ask>, request: GroupRequest, seen: Arc<Seen>) -> Self {
        Self::of(Question { line, request: Request::Current(request), seen })
    }

    pub(super) fn at(
        line: Arc<dyn Ask>,
        command: Bytes,
        consistency: ReadConsistency,
        seen: Arc<Seen>,
    ) -> Self {
        Self::of(Question { line, request: Request::At { command, consistency }, seen })
    }

    /// Waits for a reply that differs from `reply`. Both are encoded.
    pub(super) fn when_changed(
        line: &Arc<dyn Ask>,
        command: Bytes,
        reply: Bytes,
        timeout: Duration,
        seen: Arc<Seen>,
    ) -> Self {
        // Have the server answer before the timeout. The answer shows that the servers are working, and that only the
        // change is missing.
        let patience_ms = u64::try_from(timeout.as_millis() / 2).unwrap_or(u64::MAX);
        Self::new(
            line.for_waiting(),
            GroupRequest::LookWhenChanged { command, seen: reply, patience_ms },
            seen,
        )
    }

    fn of(question: Question) -> Self {
        Self { attempts: question.ask(), has_waited: false, state: PhantomData }
    }

    /// Waits for the reply, at most for `timeout`. After an error you can call this again.
    ///
    /// # Errors
    /// [`CallError`], which is [`NotReadOnly`](CallError::NotReadOnly) if the command would change the state.
    pub fn wait(&mut self, timeout: Duration) -> Result<R::Reply, CallError> {
        let clock = SystemClock::new();
        loop {
            let end = self.attempts.wait(timeout.saturating_sub(clock.now()));
            if !self.goes_on(&end) {
                return self.reply(end);
            }
        }
    }

    /// Repeats the request if nothing has changed yet, and returns whether it has done so. The new request may go to
    /// another server, because the first one may be cut off from the others.
    fn goes_on(&mut self, end: &Result<SessionResponse<Answer>, SessionError>) -> bool {
        let goes_on = matches!(end, Ok(SessionResponse::Applied(Answer::UnderWay)));
        if goes_on {
            self.has_waited = true;
            self.attempts = self.attempts.command().clone().ask();
        }
        goes_on
    }

    fn reply(&self, end: Result<SessionResponse<Answer>, SessionError>) -> Result<R::Reply, CallError> {
        if self.has_waited && end == Err(SessionError::TimedOut) {
            return Err(CallError::NotYet);
        }
        match self.attempts.command().answer(end)? {
            Answer::Seen(Some(reply)) | Answer::SeenAt { reply: Some(reply), .. } => {
                Ok(typed::decode(&reply)?)
            }
            Answer::Seen(None) | Answer::SeenAt { reply: None, .. } => Err(CallError::NotReadOnly),
            _ => Err(CallError::Misunderstood),
        }
    }
}

impl<R: State> Future for Look<R> {
    type Output = Result<R::Reply, CallError>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let look = self.get_mut();
        loop {
            let end = ready!(look.attempts.poll(context));
            if !look.goes_on(&end) {
                return Poll::Ready(look.reply(end));
            }
        }
    }
}

/// Fetches the whole encoded state.
pub(super) fn fetch_state(
    line: Arc<dyn Ask>,
    seen: Arc<Seen>,
    timeout: Duration,
) -> Result<Answer, CallError> {
    let mut attempts = Question { line, request: Request::Current(GroupRequest::State), seen }.ask();
    let end = attempts.wait(timeout);
    attempts.command().answer(end)
}

impl Question {
    fn ask(self) -> Attempts<Answer, Self> {
        Attempts::begin(self, unix_millis())
    }

    /// Returns the final answer of the servers.
    fn answer(&self, end: Result<SessionResponse<Answer>, SessionError>) -> Result<Answer, CallError> {
        match end {
            Ok(SessionResponse::Applied(Answer::Impossible(reason))) => {
                Err(CallError::ReadFailed(reason.into()))
            }
            Ok(SessionResponse::Applied(answer)) => Ok(answer),
            Ok(_) => Err(CallError::Misunderstood),
            // A read has no effect, so its outcome is never unknown.
            Err(SessionError::TimedOut) => Err(CallError::Unreachable(self.line.trouble())),
            Err(error) => Err(error_of(error, Some(&*self.line))),
        }
    }
}

impl Repeatable<Answer> for Question {
    fn propose(&self) -> Ticket<SessionResponse<Answer>> {
        let ((completion, ticket), seen) = (Completion::ticket(), Arc::clone(&self.seen));
        let (request, view) = match &self.request {
            Request::Current(request) => (request.clone(), None),
            Request::At { command, consistency } => {
                let view = seen.begin(*consistency, self.line.generation());
                (GroupRequest::LookAt { command: command.clone(), at_least: view.at_least }, Some(view))
            }
        };
        Arc::clone(&self.line).ask(&request).on_done(move |outcome| {
            match view {
                Some(view) => seen.end(&view, &outcome),
                None => seen.note(&outcome),
            }
            completion.complete(match outcome {
                Outcome::Applied(Answer::Refused { reason, .. }) => {
                    Outcome::NotAccepted(reason.of_cluster().into())
                }
                Outcome::Applied(Answer::NoMember | Answer::Removed | Answer::Unknown | Answer::NoGroup) => {
                    Outcome::refused(RefusalReason::NoLeader, None)
                }
                Outcome::Applied(Answer::GroupRemoved) => Outcome::refused(RefusalReason::GroupRemoved, None),
                Outcome::Applied(answer) => Outcome::Applied(SessionResponse::Applied(answer)),
                Outcome::NotAccepted(refusal) => Outcome::NotAccepted(refusal),
                // The answer was lost. This is safe, because a read has no effect.
                Outcome::Unknown(_) => Outcome::refused(RefusalReason::Unreachable, None),
            });
        });
        ticket
    }
}
