//! The handle through which programs use a replicated type.

use std::{
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    sync::Arc,
    time::Duration,
};

use super::{
    Replicated,
    encoding::{EncodingError, encode},
    state_machine::{Query, Stored, Typed},
};
use crate::{
    StateMachine,
    env::Instant,
    env::{sync::Mutex, thread, unix_millis},
    runtime::{Consistency, Handle, Outcome, Refusal, RefusalReason, Ticket, UnknownReason},
    sessions::SessionError,
    util::backoff::Backoff,
};

/// The default timeout. It is long enough to elect a leader, and for a busy node to apply the command.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The first and the longest pause before a call proposes a command again that was refused for a temporary reason.
const FIRST_PAUSE: Duration = Duration::from_millis(10);
const LAST_PAUSE: Duration = Duration::from_secs(1);

/// A handle to a running node with a [`Replicated`] state, for typed commands and reads. [`Handle::typed`] creates it.
pub struct TypedHandle<R: Replicated> {
    handle: Handle<Typed<R>>,
    timeout: Duration,
    consistency: Consistency,
}

/// The error of a call or a read.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CallError {
    /// The command was refused, and will never take effect. Or the read was refused.
    #[error(transparent)]
    NotAccepted(#[from] Refusal),
    /// A [`Client`](crate::Client) could not reach any server that accepts the request, so nothing was done.
    /// The text says what is wrong with each server.
    #[error(
        "the cluster does not answer, and nothing was done ({0}): check that more than half of its servers are running"
    )]
    Unreachable(Arc<str>),
    /// It is unknown whether the command has taken effect. To be able to try again without applying a command twice,
    /// use [keys](crate::guide::clients#keys-of-requests) or [sessions](crate::sessions).
    #[error("it is unknown whether the command has taken effect: {0}")]
    Unknown(UnknownReason),
    /// The timeout has passed without a result. The command may have taken effect, or may still do so. To be able to
    /// try again without applying a command twice, use [keys](crate::guide::clients#keys-of-requests) or
    /// [sessions](crate::sessions).
    #[error("the timeout has passed without a result: the command may have taken effect, or may still do so")]
    TimedOut,
    /// No server that answers knows a [group](crate::Client::group) with this name. Nothing was done.
    #[error("there is no group {0}: check the name, and that the programs of the servers start this group")]
    NoGroup(Arc<str>),
    /// The command [cannot be encoded](super#which-types), and was not proposed. Or the result of a read cannot be
    /// decoded.
    #[error(transparent)]
    Encoding(#[from] EncodingError),
    /// The command has taken effect, but the server could not [encode](super#which-types) its reply, or the reply
    /// is too large for a message. The text says why.
    #[error("the command was applied, so do not send it again, but its reply cannot be sent: {0}")]
    ReplyNotEncoded(Arc<str>),
    /// The command has taken effect, and was sent again because its reply had not arrived. But the servers have
    /// discarded the reply, to stay within [their limit](crate::guide::limits#sessions).
    #[error("{}", SessionError::ResponseDiscarded)]
    ReplyDiscarded,
    /// [`Replicated::query`] does not answer this command, for example because it changes the state. Nothing was done.
    #[error("`Replicated::query` does not answer this command: use `call`, or answer the command there")]
    NotReadOnly,
    /// The server could not answer the read. The text says why.
    #[error("{0}")]
    ReadFailed(Arc<str>),
    /// The state has failed at the command, and an operator has [skipped](crate::client::Admin::skip) it. It has
    /// not taken effect, and never will.
    #[error(
        "the state machine has failed at this command, and an operator has skipped it: do not send it again"
    )]
    Skipped,
    /// The servers do not know the command, or their reply has another type than this program expects. The command may
    /// have taken effect.
    #[error(
        "this program and the servers use different types of commands or replies: run versions with the same types"
    )]
    TypeMismatch,
    /// The awaited change of the state has not happened before the timeout. Wait again, or for longer.
    #[error(
        "the state has not changed as expected before the timeout: wait again, or for longer (`with_timeout`)"
    )]
    WaitTimedOut,
    /// The state's own thread has begun to wait for its group, for example in the closure of a read, or a main loop has in a
    /// callback. Only that thread could answer.
    #[error(
        "a closure or a method of a state cannot wait for its own group: return first, and make the call afterwards"
    )]
    WouldDeadlock {
        /// Whether a command was sent before, with [`call_async`](crate::Group::call_async). It goes on.
        was_sent: bool,
    },
    /// This [`Pending`](crate::Pending) has already returned its result.
    #[error("the result was already returned: wait for each request only until it has one")]
    AlreadyReturned,
}

quorate_consensus::debug_as_display!(CallError);

impl CallError {
    /// Returns whether the command may have taken effect, or may still do so.
    #[must_use]
    pub const fn may_have_taken_effect(&self) -> bool {
        match self {
            Self::WouldDeadlock { was_sent } => *was_sent,
            Self::Unknown(_)
            | Self::TimedOut
            | Self::TypeMismatch
            | Self::ReplyNotEncoded(_)
            | Self::ReplyDiscarded
            | Self::AlreadyReturned => true,
            Self::NotAccepted(_)
            | Self::Unreachable(_)
            | Self::NoGroup(_)
            | Self::Encoding(_)
            | Self::NotReadOnly
            | Self::ReadFailed(_)
            | Self::Skipped
            | Self::WaitTimedOut => false,
        }
    }
}

impl<S: StateMachine> Handle<S> {
    /// Fails if the node needs this thread to answer.
    pub(crate) fn check_may_wait(&self, was_sent: bool) -> Result<(), CallError> {
        if self.would_deadlock() { Err(CallError::WouldDeadlock { was_sent }) } else { Ok(()) }
    }
}

impl<R: Replicated> Handle<Typed<R>> {
    /// Returns a handle to the same node for typed commands and reads.
    #[must_use]
    pub fn typed(&self) -> TypedHandle<R> {
        TypedHandle { handle: self.clone(), timeout: TIMEOUT, consistency: Consistency::Linearizable }
    }
}

impl<R: Replicated> TypedHandle<R> {
    /// How long [`call`](Self::call) and [`read`](Self::read) wait at most. Default: 10 seconds.
    #[must_use]
    pub fn with_timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Returns a handle whose reads have this consistency. Default: [`Consistency::Linearizable`].
    #[must_use]
    pub fn with_consistency(&self, consistency: Consistency) -> Self {
        Self { consistency, ..self.clone() }
    }

    /// Returns the node's untyped handle, which has all other methods.
    #[must_use]
    pub fn handle(&self) -> &Handle<Typed<R>> {
        &self.handle
    }

    /// Proposes a command, waits until it is applied, and returns the reply.
    ///
    /// If the command is refused for a temporary reason, for example because there is no leader yet, it is proposed
    /// again until the timeout.
    ///
    /// # Errors
    /// [`CallError`] says whether the command may have taken effect.
    pub fn call(&self, command: &R::Command) -> Result<R::Reply, CallError> {
        self.handle.check_may_wait(false)?;
        let command = encode(command)?;
        let begin = Instant::now();
        let mut backoff = Backoff::new(FIRST_PAUSE, LAST_PAUSE, unix_millis());
        loop {
            let remaining = || self.timeout.saturating_sub(begin.elapsed());
            let end = self.handle.propose(command.clone()).wait(remaining());
            let refusal = match end.map_err(|_| CallError::TimedOut).and_then(result_of) {
                Ok(Stored(reply)) => return Ok(reply),
                Err(CallError::NotAccepted(refusal)) => refusal,
                Err(error) => return Err(error),
            };
            let pause = backoff.next();
            if !refusal.reason.is_retryable() || pause >= remaining() {
                return Err(refusal.into());
            }
            thread::sleep(pause);
        }
    }

    /// Proposes a command once, and returns a ticket for the reply without waiting.
    ///
    /// A command that cannot be encoded is refused with [`UnknownCommand`](RefusalReason::UnknownCommand).
    pub fn propose(&self, command: &R::Command) -> Ticket<Stored<R::Reply>> {
        match encode(command) {
            Ok(command) => self.handle.propose(command),
            Err(_) => Ticket::refused(RefusalReason::UnknownCommand),
        }
    }

    /// Calls `read` with the state, and returns its result. By default, the read is linearizable: `read` sees the effect of every
    /// command that was answered before this call, on any node.
    ///
    /// `read` runs on the state machine's thread, and no commands are applied meanwhile. So it should only copy data
    /// out of the state, and leave slow work to the caller. If it panics, the panic continues in the thread that has
    /// called this method, and the node keeps running.
    ///
    /// # Errors
    /// [`CallError`] if no leader has confirmed before the timeout that the state is current, or if the node does not
    /// accept queries.
    pub fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&R) -> T + Send + 'static,
    ) -> Result<T, CallError> {
        self.handle.check_may_wait(false)?;
        let (begin, read) = (Instant::now(), Arc::new(Mutex::new(Some(read))));
        let result = Arc::new(Mutex::new(None));
        loop {
            let (read, slot) = (Arc::clone(&read), Arc::clone(&result));
            let query = Query::new(move |state: &R| {
                let read = read.lock().take();
                *slot.lock() = read.map(|read| catch_unwind(AssertUnwindSafe(|| read(state))));
            });
            let remaining = || self.timeout.saturating_sub(begin.elapsed());
            let end = self.handle.query_at(query, self.consistency).wait(remaining());
            match end.map_err(|_| CallError::TimedOut).and_then(result_of) {
                // The node has a timeout of its own, which may be shorter. The closure has not run.
                Err(CallError::NotAccepted(Refusal { reason: RefusalReason::ReadTimeout, .. }))
                    if !remaining().is_zero() => {}
                end => {
                    end?;
                    let result = result.lock().take().ok_or(CallError::TimedOut)?;
                    return Ok(result.unwrap_or_else(|panic| resume_unwind(panic)));
                }
            }
        }
    }
}

/// Turns the outcome of a command or a query into a result.
fn result_of<T>(outcome: Outcome<T>) -> Result<T, CallError> {
    match outcome {
        Outcome::Applied(result) => Ok(result),
        Outcome::NotAccepted(refusal) => Err(refusal.into()),
        Outcome::Unknown(reason) => Err(CallError::Unknown(reason)),
    }
}

impl<R: Replicated> Clone for TypedHandle<R> {
    fn clone(&self) -> Self {
        Self { handle: self.handle.clone(), ..*self }
    }
}
