//! The client's side of a session.

use std::{fmt, sync::Arc, time::Duration};

use bytes::Bytes;

use super::{
    Sessions,
    attempts::{Attempts, Repeatable},
    command::{SessionCommand, SessionId, SessionOptions},
    error::SessionError,
    response::{SessionResponse, StoredResponse},
    route::Route,
    shared::{CloseBarrier, Shared},
    ticket::SessionTicket,
};
use crate::{
    runtime::{Handle, RefusalReason, Ticket},
    state_machine::StateMachine,
};

/// Sends commands to the cluster, and makes sure that each of them is applied once, even if it has to be sent several
/// times.
///
/// The first command opens the session in the cluster. If the cluster has ended the session, the next command opens
/// another one. So it does not matter how much time passes between two commands.
///
/// Clones share the session, and may be used by many threads. Commands that are sent at the same time may be applied in
/// any order. If the order matters, wait for the first command before you send the second one. See [the
/// module](super) for an example.
///
/// When all clones were dropped and all commands have ended, the session is closed in the background. To wait for that,
/// call [`close`](Self::close).
pub struct Session<S: StateMachine<Response: StoredResponse>> {
    shared: Arc<Shared<S::Response>>,
}

impl<S: StateMachine<Response: StoredResponse>> Session<S> {
    /// Creates a session that sends its commands through a node. This does not wait, because the session is opened by
    /// its first command.
    #[must_use]
    pub fn new(handle: Handle<Sessions<S>>, options: SessionOptions) -> Self {
        Self::over(Arc::new(handle), options)
    }

    /// Creates a session like [`new`](Self::new), with another route to the cluster.
    pub(crate) fn over(route: Arc<dyn Route<S::Response>>, options: SessionOptions) -> Self {
        Self { shared: Arc::new(Shared::new(route, options)) }
    }

    /// Makes `barrier` wait until this session is closed.
    pub(crate) fn set_barrier(&self, barrier: &CloseBarrier) {
        self.shared.set_barrier(barrier.token());
    }

    /// Creates a session like [`new`](Self::new), but opens it now, and waits for that at most for `timeout`. Use this
    /// if the program should find out at its start whether the cluster answers.
    ///
    /// # Errors
    /// [`SessionError`] if there was no answer. The session may have been opened nevertheless. Then it ends after its
    /// timeout.
    pub fn open(
        handle: Handle<Sessions<S>>,
        options: SessionOptions,
        timeout: Duration,
    ) -> Result<Self, SessionError> {
        let session = Self::new(handle, options);
        let response = IdempotentCommand::begin(&session.shared, session.shared.opening()).wait(timeout)?;
        let SessionResponse::Opened(id) = response else { return Err(SessionError::NotUnderstood) };
        session.shared.note_opened(id);
        Ok(session)
    }

    /// Returns the id of the session in the cluster, or `None` if no session is open.
    #[must_use]
    pub fn id(&self) -> Option<SessionId> {
        self.shared.open_session()
    }

    /// Sends a command without waiting. It is sent again if necessary, as long as the returned [ticket](SessionTicket)
    /// exists. If the [window](SessionOptions::window) is full, the command waits in this process until there is room.
    ///
    /// If you drop the ticket, the command is not sent again. It is then applied once or not at all.
    pub fn propose(&self, command: impl Into<Bytes>) -> SessionTicket<S> {
        SessionTicket::propose(&self.shared, command.into())
    }

    /// Sends a command, and waits for the response at most for `timeout`.
    ///
    /// # Errors
    /// [`SessionError`] says whether the command may have been applied. It is not sent again after an error. To be able
    /// to continue waiting, use [`propose`](Self::propose).
    pub fn call(&self, command: impl Into<Bytes>, timeout: Duration) -> Result<S::Response, SessionError> {
        self.propose(command).wait(timeout)
    }

    /// Closes the session in the cluster, so that the nodes need not keep it until its timeout. Waits for the answer at
    /// most for `timeout`. A later command opens another session.
    ///
    /// If a command has not been answered yet, it may fail as [in doubt](SessionError::InDoubt).
    ///
    /// # Errors
    /// [`SessionError`] if there was no answer. The session then ends after its timeout at the latest.
    pub fn close(&self, timeout: Duration) -> Result<(), SessionError> {
        let Some(session) = self.id() else { return Ok(()) };
        let response =
            IdempotentCommand::begin(&self.shared, SessionCommand::Close(session)).wait(timeout)?;
        if !matches!(response, SessionResponse::Closed) {
            return Err(SessionError::NotUnderstood);
        }
        self.shared.note_ended(session);
        Ok(())
    }

    /// Sends commands through another node of the same cluster from now on. Use this when the node has stopped, or [is
    /// not the leader](crate::runtime::RefusalReason::NotLeader). It also applies to existing tickets.
    pub fn redirect(&self, handle: Handle<Sessions<S>>) {
        self.shared.redirect(Arc::new(handle));
    }
}

/// A command that needs no sequence number, because it can be repeated without one.
struct IdempotentCommand<R> {
    shared: Arc<Shared<R>>,
    command: SessionCommand,
}

impl<R: StoredResponse> IdempotentCommand<R> {
    fn begin(shared: &Arc<Shared<R>>, command: SessionCommand) -> Attempts<R, Self> {
        Attempts::begin(Self { shared: Arc::clone(shared), command }, shared.seed())
    }
}

impl<R: StoredResponse> Repeatable<R> for IdempotentCommand<R> {
    fn propose(&self) -> Ticket<SessionResponse<R>> {
        self.shared.send(&self.command)
    }

    fn await_leader(&self) -> Option<Ticket<()>> {
        self.shared.await_leader()
    }

    fn is_retryable(&self, reason: RefusalReason) -> bool {
        self.shared.is_retryable(reason)
    }
}

impl<S: StateMachine<Response: StoredResponse>> Clone for Session<S> {
    fn clone(&self) -> Self {
        self.shared.add_handle();
        Self { shared: Arc::clone(&self.shared) }
    }
}

impl<S: StateMachine<Response: StoredResponse>> Drop for Session<S> {
    fn drop(&mut self) {
        self.shared.remove_handle();
    }
}

impl<S: StateMachine<Response: StoredResponse>> fmt::Debug for Session<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let outstanding = self.shared.outstanding();
        f.debug_struct("Session").field("id", &self.id()).field("outstanding", &outstanding).finish()
    }
}
