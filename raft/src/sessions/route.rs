//! The route on which the commands of a session reach the cluster.

use std::{future::Future, pin::Pin, time::Duration};

use bytes::Bytes;

use super::{
    Sessions,
    pause::Pause,
    response::{SessionResponse, StoredResponse},
};
use crate::{
    env::random_u64,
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

    /// Returns whether the same command may be accepted later, after it was refused for this reason.
    fn is_retryable(&self, reason: RefusalReason) -> bool {
        reason.is_retryable()
    }

    /// Returns a new random number.
    fn random(&self) -> u64 {
        random_u64()
    }

    /// Returns the future that a task awaits between two attempts.
    fn pause(&self, length: Duration) -> Pausing {
        Box::pin(Pause::new(length))
    }
}

/// A future that completes when a pause has ended.
pub(crate) type Pausing = Pin<Box<dyn Future<Output = ()> + Send>>;

impl<S: StateMachine<Response: StoredResponse>> Route<S::Response> for Handle<Sessions<S>> {
    fn propose(&self, command: Bytes) -> Ticket<SessionResponse<S::Response>> {
        Self::propose(self, command)
    }
}
