//! The route on which the commands of a session reach the cluster.

use bytes::Bytes;

use super::{
    Sessions,
    response::{SessionResponse, StoredResponse},
};
use crate::{
    runtime::{Handle, RefusalReason, Ticket},
    state_machine::StateMachine,
};

/// A route to the cluster: through a node in this process, or over a connection to another process.
pub(crate) trait Route<R>: Send + Sync {
    /// Proposes the bytes of a [`SessionCommand`](super::SessionCommand). Does not wait.
    ///
    /// The session relies on the outcome to decide whether it may send the command again in another session. So the
    /// outcome must be [`Unknown`](crate::Outcome::Unknown) if the command may be applied. It may be
    /// [`NotAccepted`](crate::Outcome::NotAccepted) only if the command will certainly not be applied.
    fn propose(&self, command: Bytes) -> Ticket<SessionResponse<R>>;

    /// Returns a ticket that is applied as soon as a quorum has confirmed a leader, if the route can tell that.
    fn await_leader(&self) -> Option<Ticket<()>> {
        None
    }

    /// Returns whether the same command may be accepted later, after it was refused for this reason.
    fn is_retryable(&self, reason: RefusalReason) -> bool {
        reason.is_retryable()
    }
}

impl<S: StateMachine<Response: StoredResponse>> Route<S::Response> for Handle<Sessions<S>> {
    fn propose(&self, command: Bytes) -> Ticket<SessionResponse<S::Response>> {
        Self::propose(self, command)
    }
}
