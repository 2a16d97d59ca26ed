//! The ticket of a session's command, and the task that repeats the command while nobody waits for it.

use std::{
    fmt,
    future::Future,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    task::{Context, Poll, Wake, Waker},
    time::Duration,
};

use bytes::Bytes;

use super::{
    attempts::{Attempts, Repeatable},
    error::SessionError,
    response::{SessionResponse, StoredResponse},
    shared::Shared,
};
use crate::{
    env::sync::Mutex,
    runtime::{RefusalReason, Ticket},
    state_machine::StateMachine,
};

/// The response to a command of a session, which may not have arrived yet.
///
/// While the ticket exists, the session sends the command again if an attempt was not answered, or was refused for a
/// temporary reason. When the response arrives, the ticket stores it, and the command's place in the
/// [window](super::SessionOptions::window) is free. So you can collect responses in any order, late, or never.
///
/// A thread can [wait](Self::wait) for the response. A task can await it as a future, on any executor. The future has
/// no timeout of its own, so use the one of your executor.
///
/// If you drop the ticket, the command is not sent again, so it is applied once or not at all. A command that still
/// waits for room in the window is never sent.
#[must_use = "the command is proposed again only while its ticket exists"]
pub struct SessionTicket<S: StateMachine<Response: StoredResponse>> {
    task: Arc<RetryTask<S::Response>>,
}

/// Polls the attempts of one command. It needs no executor, because the thread that wakes it also polls it.
struct RetryTask<R> {
    state: Mutex<TaskState<R>>,
    /// The number of wakeups that were not handled yet. The thread that raises it from 0 polls until it is 0 again.
    wakeups: AtomicUsize,
    /// Whether the ticket was dropped.
    is_cancelled: AtomicBool,
}

struct TaskState<R> {
    /// `None` while a thread waits for the ticket and makes the attempts itself, and after the ticket was dropped.
    attempts: Option<Attempts<R, Outstanding<R>>>,
    phase: Phase<R>,
    /// The task of the user that awaits the ticket.
    waker: Option<Waker>,
}

enum Phase<R> {
    /// The command is in flight, or will be sent again.
    Running,
    /// The attempts have ended with this result, which the user has not seen yet.
    Ended(Result<R, SessionError>),
    /// The user has seen a refusal. The command is sent again only if the user waits again.
    Suspended,
    /// The user has seen the final result, and gets this error from now on.
    Closed(SessionError),
}

/// A command of a session, with its sequence number.
struct Outstanding<R> {
    session: Arc<Shared<R>>,
    sequence: u64,
    command: Bytes,
}

impl<S: StateMachine<Response: StoredResponse>> SessionTicket<S> {
    /// Sends `command` for the first time.
    pub(super) fn propose(session: &Arc<Shared<S::Response>>, command: Bytes) -> Self {
        let command =
            Outstanding { session: Arc::clone(session), sequence: session.take_sequence(), command };
        let attempts = Some(Attempts::begin(command, session.seed()));
        let state = Mutex::new(TaskState { attempts, phase: Phase::Running, waker: None });
        let task = Arc::new(RetryTask { state, wakeups: AtomicUsize::new(0), is_cancelled: false.into() });
        task.wake_by_ref();
        Self { task }
    }

    /// Returns the sequence number of the command in its [`Session`](super::Session), for logs.
    #[must_use]
    pub fn sequence(&self) -> u64 {
        self.task.state.lock().attempts.as_ref().map_or(0, |attempts| attempts.command().sequence)
    }

    /// Waits for the response, at most for `timeout`. A ticket returns its response only once.
    ///
    /// # Errors
    /// [`SessionError`] says why there is no response. After [`TimedOut`](SessionError::TimedOut),
    /// [`Refused`](SessionError::Refused) and [`RefusedInDoubt`](SessionError::RefusedInDoubt), you can call this
    /// again, and the command is still applied at most once. After the last two, it is sent again only if you do.
    pub fn wait(&mut self, timeout: Duration) -> Result<S::Response, SessionError> {
        let mut state = self.task.state.lock();
        if let Some(result) = state.take_result() {
            return result;
        }
        let Some(mut attempts) = state.attempts.take() else { return Err(SessionError::InDoubt) };
        drop(state);

        let result = response_in(attempts.wait(timeout));
        let session = attempts.command().note_end(&result);
        let mut state = self.task.state.lock();
        (state.attempts, state.phase) = (Some(attempts), Phase::after(&result));
        drop(state);
        if matches!(result, Err(SessionError::TimedOut)) {
            self.task.wake_by_ref();
        }
        session.send_queued();
        result
    }

    /// Returns whether the command may take effect although you have not received its response. This is the case while
    /// it is sent, and if the outcome of an earlier attempt is unknown.
    #[must_use]
    pub fn is_in_doubt(&self) -> bool {
        let state = self.task.state.lock();
        matches!(state.phase, Phase::Running | Phase::Ended(Ok(_)))
            || state.attempts.as_ref().is_none_or(Attempts::is_in_doubt)
    }
}

impl<S: StateMachine<Response: StoredResponse>> Future for SessionTicket<S> {
    type Output = Result<S::Response, SessionError>;

    /// Polls for the response. After a refusal, it can be polled again, which makes another attempt.
    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let mut state = self.task.state.lock();
        let was_suspended = matches!(state.phase, Phase::Suspended);
        if let Some(result) = state.take_result() {
            return Poll::Ready(result);
        }
        state.waker = Some(context.waker().clone());
        drop(state);
        if was_suspended {
            self.task.wake_by_ref();
        }
        Poll::Pending
    }
}

impl<S: StateMachine<Response: StoredResponse>> Drop for SessionTicket<S> {
    fn drop(&mut self) {
        self.task.is_cancelled.store(true, Ordering::SeqCst);
        self.task.wake_by_ref();
    }
}

impl<R: StoredResponse> Wake for RetryTask<R> {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self.wakeups.fetch_add(1, Ordering::SeqCst) > 0 {
            return;
        }
        loop {
            let handled = self.wakeups.load(Ordering::SeqCst);
            self.poll();
            if self.wakeups.fetch_sub(handled, Ordering::SeqCst) == handled {
                return;
            }
        }
    }
}

impl<R: StoredResponse> RetryTask<R> {
    /// Continues the attempts. The session and the user are notified without the lock, because they may call back.
    fn poll(self: &Arc<Self>) {
        let mut state = self.state.lock();
        if self.is_cancelled.load(Ordering::SeqCst) {
            let Some(attempts) = state.attempts.take() else { return };
            drop(state);
            let (Outstanding { session, sequence, .. }, attempt) = attempts.into_parts();
            return session.abandon(sequence, attempt);
        }
        let TaskState { attempts: Some(attempts), phase: Phase::Running, .. } = &mut *state else { return };
        let waker = Waker::from(Arc::clone(self));
        let Poll::Ready(end) = attempts.poll(&mut Context::from_waker(&waker)) else { return };
        let result = response_in(end);
        let session = attempts.command().note_end(&result);
        state.phase = Phase::Ended(result);
        let user = state.waker.take();
        drop(state);
        session.send_queued();
        user.into_iter().for_each(Waker::wake);
    }
}

impl<R: StoredResponse> TaskState<R> {
    /// Returns the result for the user, if there is one. Otherwise, makes sure that the attempts go on.
    fn take_result(&mut self) -> Option<Result<R, SessionError>> {
        let result = match std::mem::replace(&mut self.phase, Phase::Running) {
            Phase::Running => return None,
            Phase::Suspended if self.resume() => return None,
            Phase::Suspended => Err(SessionError::InDoubt),
            Phase::Ended(result) => result,
            Phase::Closed(error) => Err(error),
        };
        self.phase = Phase::after(&result);
        Some(result)
    }

    /// Prepares to send a refused command again. Returns whether that is safe.
    fn resume(&mut self) -> bool {
        let Some(attempts) = &mut self.attempts else { return false };
        let Outstanding { session, sequence, .. } = attempts.command();
        if session.resume(*sequence) {
            return true;
        }
        // The window has moved past the command, so the nodes no longer know whether they have applied it.
        if attempts.is_in_doubt() {
            return false;
        }
        attempts.command_mut().sequence = session.take_sequence();
        true
    }
}

impl<R> Phase<R> {
    /// Returns the phase after the user has seen `result`.
    fn after(result: &Result<R, SessionError>) -> Self {
        match result {
            Ok(_) => Self::Closed(SessionError::Answered),
            Err(SessionError::TimedOut) => Self::Running,
            Err(SessionError::Refused(_) | SessionError::RefusedInDoubt(_)) => Self::Suspended,
            Err(error) => Self::Closed(*error),
        }
    }
}

fn response_in<R>(end: Result<SessionResponse<R>, SessionError>) -> Result<R, SessionError> {
    let SessionResponse::Applied(response) = end? else { return Err(SessionError::NotUnderstood) };
    Ok(response)
}

impl<R: StoredResponse> Outstanding<R> {
    /// Tells the session how the attempts have ended. Returns the session, whose window may have moved.
    fn note_end(&self, result: &Result<R, SessionError>) -> Arc<Shared<R>> {
        match Phase::after(result) {
            Phase::Running => {}
            Phase::Suspended => self.session.suspend(self.sequence),
            Phase::Ended(_) | Phase::Closed(_) => self.session.release(self.sequence),
        }
        Arc::clone(&self.session)
    }
}

impl<R: StoredResponse> Repeatable<R> for Outstanding<R> {
    fn propose(&self) -> Ticket<SessionResponse<R>> {
        self.session.propose(self.sequence, &self.command)
    }

    fn leave_session(&self) {
        self.session.leave_session(self.sequence);
    }

    fn await_leader(&self) -> Option<Ticket<()>> {
        self.session.await_leader()
    }

    fn is_retryable(&self, reason: RefusalReason) -> bool {
        self.session.is_retryable(reason)
    }
}

impl<S: StateMachine<Response: StoredResponse>> fmt::Debug for SessionTicket<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut ticket = f.debug_struct("SessionTicket");
        ticket.field("sequence", &self.sequence()).field("is_in_doubt", &self.is_in_doubt()).finish()
    }
}
