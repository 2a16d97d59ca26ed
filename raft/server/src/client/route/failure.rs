//! Why an attempt failed, and which [`CallError`] that becomes.
//!
//! A [route](super) makes a [`Failure`] where the attempt fails. The [queue](crate::client::queue) decides
//! whether the caller ever sees it.

use crate::{
    client::error::CallError,
    connection::{Diagnosis, Outage},
    node::{Rejection, RejectionReason, UnknownReason},
    protocol::{ErrorResponse, RpcError},
    tcp::internals::ConnectError,
};

/// The reason that one attempt of a request failed. Only the first two variants
/// [may have taken effect](Self::may_have_taken_effect).
#[derive(Clone, Debug)]
pub(crate) enum Failure {
    /// The request was sent, but its response will not arrive.
    NoResponse(Diagnosis),
    /// The replica cannot tell the outcome, or the client gave up on a stalled server.
    Undecided(Diagnosis),
    /// No server accepted the request.
    Unreachable(Diagnosis),
    /// Another server could not reach a leader.
    NoLeader(Diagnosis),
    Rejected(Rejection),
    /// Another server's application does not recognize the request. Unlike this process, it may yet be upgraded.
    NotUnderstood,
    /// The server runs an earlier release, and does not accept this kind of request.
    Unsupported,
    /// The local replica has stopped, but the group continues: the replica is restarting, or moving elsewhere.
    ReplicaStopped,
    /// The read needs the local replica, which a skip, a repair or a rebuild may be restarting.
    ReplicaNotRunning,
    /// The attempt went well, but the change that the read waits for has not happened.
    Unchanged,
    /// No retry can succeed until the application or an operator acts.
    Permanent(CallError),
}

impl Failure {
    /// Converts one server's error, bearing in mind that another server may still serve the request.
    pub(super) fn of_rpc(error: RpcError, diagnose: impl FnOnce() -> Diagnosis) -> Self {
        use RejectionReason::{NoLeader, NotLeader, ReadTimeout, UnknownCommand};
        match error {
            RpcError::NoResponse => Self::NoResponse(diagnose()),
            RpcError::Abandoned | RpcError::Undecodable(_) => Self::Undecided(diagnose()),
            RpcError::Unavailable | RpcError::NoAddress => Self::Unreachable(diagnose()),
            RpcError::OverLimit(reason) => Self::Rejected(Rejection { reason, leader: None }),
            RpcError::Unreachable(error) => match *error {
                ConnectError::OtherCluster { expected, found } => {
                    Self::Permanent(CallError::OtherCluster { expected, found })
                }
                ConnectError::AmbiguousCluster { found, other } => {
                    Self::Permanent(CallError::AmbiguousCluster { found, other })
                }
                // A router reports this only if every server has refused the client.
                _ if error.is_credentials_error() => {
                    Self::Permanent(CallError::Unauthenticated(diagnose().servers))
                }
                _ => Self::Unreachable(diagnose()),
            },
            RpcError::Server(response) => match response {
                ErrorResponse::Rejected { reason: NoLeader | NotLeader | ReadTimeout, .. } => {
                    Self::NoLeader(diagnose())
                }
                ErrorResponse::Rejected { reason: UnknownCommand, .. } => Self::NotUnderstood,
                ErrorResponse::NotUnderstood => Self::Unsupported,
                ErrorResponse::Rejected { reason, .. } => Self::Rejected(Rejection { reason, leader: None }),
                ErrorResponse::GroupRemoved => Self::Permanent(CallError::GroupRemoved),
                ErrorResponse::Forbidden(needs) => Self::Permanent(CallError::Forbidden { needs }),
                _ => Self::Undecided(diagnose()),
            },
        }
    }

    /// Returns whether the attempt's commands may have been applied, or may still be.
    pub(crate) const fn may_have_taken_effect(&self) -> bool {
        matches!(self, Self::NoResponse(_) | Self::Undecided(_))
    }

    /// Returns whether any other request to the group would have failed too.
    pub(crate) const fn is_outage(&self) -> bool {
        self.may_have_taken_effect()
            || matches!(self, Self::Unreachable(_) | Self::NoLeader(_))
            || matches!(self.rejection_reason(), Some(RejectionReason::NoLeader))
    }

    /// Returns the failure of a command that was not sent, because of this failure of an earlier request.
    pub(crate) fn before_sending(self) -> Self {
        match self {
            Self::NoResponse(diagnosis) | Self::Undecided(diagnosis) => Self::Unreachable(diagnosis),
            failure => failure,
        }
    }

    /// Returns the reason if a replica rejected the request.
    pub(crate) const fn rejection_reason(&self) -> Option<RejectionReason> {
        if let Self::Rejected(rejection) = self { Some(rejection.reason) } else { None }
    }

    /// Returns the error for a request that ends with this failure, if no earlier attempt may have taken effect.
    pub(crate) fn into_error(self) -> CallError {
        match self {
            Self::NoResponse(_) | Self::Undecided(_) => CallError::UNDECIDED,
            Self::Unreachable(diagnosis) | Self::NoLeader(diagnosis) => unavailable(diagnosis),
            Self::Rejected(rejection) => CallError::Rejected(rejection),
            Self::NotUnderstood | Self::Unsupported => CallError::rejected(RejectionReason::UnknownCommand),
            Self::ReplicaStopped => CallError::STOPPED,
            Self::ReplicaNotRunning => CallError::ReadTimedOut("this server's replica is not running".into()),
            Self::Unchanged => CallError::WaitTimedOut,
            Self::Permanent(error) => error,
        }
    }

    /// Returns the error for a command that ends with this failure, after an attempt that may have taken effect.
    pub(crate) const fn error_in_doubt(&self) -> CallError {
        match self.rejection_reason() {
            Some(RejectionReason::StateMachineFailed { index }) => {
                CallError::Unknown(UnknownReason::StateMachineFailed { index })
            }
            _ => CallError::UNDECIDED,
        }
    }
}

/// Returns the error for a read that timed out. `last` is the failure of its last attempt, if that was recent, and
/// `now` also covers the attempt in flight. Reads have no side effects, so the outcome is never unknown.
pub(crate) fn read_timeout_error(last: Option<Failure>, now: Diagnosis) -> CallError {
    use Failure::{NoLeader, NoResponse, Rejected, Undecided, Unreachable};
    match last {
        Some(NoResponse(_) | Undecided(_) | Unreachable(_) | NoLeader(_)) if now.outage.is_some() => {
            unavailable(now)
        }
        Some(NoResponse(_) | Undecided(_) | Unreachable(_) | NoLeader(_))
        | Some(Rejected(Rejection { reason: RejectionReason::ReadTimeout, leader: Some(_) }))
        | None => CallError::ReadTimedOut(now.servers),
        Some(failure) => failure.into_error(),
    }
}

fn unavailable(diagnosis: Diagnosis) -> CallError {
    match diagnosis.outage {
        Some(Outage::NoGroup(name)) => CallError::NoGroup(name),
        Some(Outage::Unauthenticated) => CallError::Unauthenticated(diagnosis.servers),
        Some(Outage::NoMajority) | None => CallError::Unreachable(diagnosis.servers),
    }
}
