//! The errors of sessions.

use crate::runtime::Refusal;

/// The errors of sessions.
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SessionError {
    /// The timeout has passed without a response. The command may have been applied, or may still be.
    #[error(
        "the timeout has passed without a response, and the command may have been applied: wait again, or check the state"
    )]
    TimedOut,
    /// The cluster has ended the session before the client got a response. **It is no longer possible to find out
    /// whether the command was applied.** It was not applied twice.
    #[error("the session has ended, and the command may have been applied before: check the state")]
    InDoubt,
    /// This ticket has already returned the response.
    #[error("this ticket has already returned its response")]
    Answered,
    /// The command was refused and not applied. It is sent again only if you wait for this ticket again.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The node refuses the command now, but an earlier attempt may have been applied. Wait again when the reason has
    /// passed, or after a call of [`Session::redirect`](super::Session::redirect).
    #[error("{0}; an earlier attempt may have been applied")]
    RefusedInDoubt(Refusal),
    /// The command **was applied**, but its response was lost on the way. The nodes no longer have it, because they must
    /// stay within [their limit](super#limits).
    #[error("{}", super::SessionRefusal::ResponseDiscarded)]
    ResponseDiscarded,
    /// The nodes do not know this kind of command.
    #[error("the nodes do not know this kind of command: run the same version of this library everywhere")]
    NotUnderstood,
}

quorate_consensus::debug_as_display!(SessionError);
