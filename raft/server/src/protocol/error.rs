//! The ways in which a request to one server can fail.

use std::sync::Arc;

use super::{RejectionCause, Response};
use crate::{
    metadata::ServerId,
    node::RejectionReason,
    tcp::{Role, internals::ConnectError},
};

/// Why an RPC failed.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum RpcError {
    /// The connection attempt failed, so the request was not sent.
    #[error("{0}")]
    Unreachable(Arc<ConnectError>),
    #[error("no known address for this server")]
    NoAddress,
    /// The connection closed before the request was sent, or no server accepted the request.
    #[error("server did not respond")]
    Unavailable,
    /// The request is too large, or too many are queued, so it was not sent.
    #[error("{0}")]
    OverLimit(RejectionReason),
    /// The request was sent, but the connection broke or the time ran out.
    #[error("server did not respond")]
    NoResponse,
    /// The request was sent, but the client gave up on the server or on the group.
    #[error("server did not respond")]
    Abandoned,
    /// The server's response does not fit the request.
    #[error("{0}; use the same release on client and server")]
    Undecodable(String),
    #[error(transparent)]
    Server(#[from] ErrorResponse),
}

/// A server's error result for a request. Each variant converts to the [`Response`] variant of the same name.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum ErrorResponse {
    #[error("{reason}")]
    Rejected { reason: RejectionReason, redirect: Option<String> },
    #[error("could not reach a majority of the servers")]
    Unknown,
    #[error("{0}")]
    Failed(String),
    #[error("server runs an incompatible release; use the same release on client and server")]
    NotUnderstood,
    #[error("server does not belong to a cluster yet")]
    NoMember,
    #[error("no such group")]
    NoGroup,
    #[error("{0}")]
    InProgress(String),
    #[error("server runs no replica of the group")]
    NoReplica,
    #[error("server runs no replica of the group")]
    GroupRemoved,
    #[error("this request needs the role `{}`; connect with {}", .0.name(), .0.credential())]
    Forbidden(Role),
    #[error("this server was removed from the cluster")]
    Removed,
    #[error("this server's address belongs to {0}")]
    AddressTaken(ServerId),
    #[error("{1}")]
    OperationRejected(RejectionCause, String),
}

impl RpcError {
    /// Returns the reason if a server rejected the request.
    pub(crate) const fn rejection_reason(&self) -> Option<RejectionReason> {
        if let Self::Server(ErrorResponse::Rejected { reason, .. }) = self { Some(*reason) } else { None }
    }

    /// Returns whether either side rejected the other's secret or certificate.
    pub(crate) fn is_credentials_error(&self) -> bool {
        matches!(self, Self::Unreachable(error) if error.is_credentials_error())
    }

    /// Returns the server's cluster ID, if the RPC failed because it is not the expected one.
    pub(crate) fn other_cluster(&self) -> Option<u64> {
        let Self::Unreachable(error) = self else { return None };
        if let ConnectError::OtherCluster { found, .. } = **error { Some(found) } else { None }
    }
}

impl From<RejectionReason> for ErrorResponse {
    fn from(reason: RejectionReason) -> Self {
        Self::Rejected { reason, redirect: None }
    }
}

impl From<ErrorResponse> for Response {
    fn from(error: ErrorResponse) -> Self {
        match error {
            ErrorResponse::Rejected { reason, redirect } => Self::Rejected { reason, redirect },
            ErrorResponse::Unknown => Self::Unknown,
            ErrorResponse::Failed(reason) => Self::Failed(reason),
            ErrorResponse::NotUnderstood => Self::NotUnderstood,
            ErrorResponse::NoMember => Self::NoMember,
            ErrorResponse::NoGroup => Self::NoGroup,
            ErrorResponse::InProgress(text) => Self::InProgress(text),
            ErrorResponse::NoReplica => Self::NoReplica,
            ErrorResponse::GroupRemoved => Self::GroupRemoved,
            ErrorResponse::Forbidden(needs) => Self::Forbidden(needs),
            ErrorResponse::Removed => Self::Removed,
            ErrorResponse::AddressTaken(by) => Self::AddressTaken(by),
            ErrorResponse::OperationRejected(cause, message) => Self::OperationRejected(cause, message),
        }
    }
}

impl Response {
    /// Separates errors from replies.
    pub(crate) fn into_result(self) -> Result<Self, RpcError> {
        Err(RpcError::Server(match self {
            Self::Applied(_)
            | Self::Read(_)
            | Self::Topology(_)
            | Self::Done
            | Self::Group(_)
            | Self::Members(_)
            | Self::Partial(_)
            | Self::Value(_)
            | Self::Chunk(_)
            | Self::Entries(_) => return Ok(self),
            Self::Rejected { reason, redirect } => ErrorResponse::Rejected { reason, redirect },
            Self::Unknown => ErrorResponse::Unknown,
            Self::Failed(reason) => ErrorResponse::Failed(reason),
            Self::NotUnderstood => ErrorResponse::NotUnderstood,
            Self::NoMember => ErrorResponse::NoMember,
            Self::NoGroup => ErrorResponse::NoGroup,
            Self::InProgress(text) => ErrorResponse::InProgress(text),
            Self::NoReplica => ErrorResponse::NoReplica,
            Self::GroupRemoved => ErrorResponse::GroupRemoved,
            Self::Forbidden(needs) => ErrorResponse::Forbidden(needs),
            Self::Removed => ErrorResponse::Removed,
            Self::AddressTaken(by) => ErrorResponse::AddressTaken(by),
            Self::OperationRejected(cause, message) => ErrorResponse::OperationRejected(cause, message),
        }))
    }
}
