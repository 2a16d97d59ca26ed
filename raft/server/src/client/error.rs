//! The error of a call or a read.

use std::sync::Arc;

use crate::{
    node::{Outcome, Rejection, RejectionReason, UnknownReason},
    sessions::SessionRejection,
    state::EncodingError,
    tcp::Role,
    util::invalid_address,
};

/// The error of a call or a read.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CallError {
    /// The command was refused, and will never take effect. Or the read was refused.
    #[error(transparent)]
    Rejected(#[from] Rejection),
    /// A [`Client`](crate::Client) could not reach any server that accepts the request, so nothing was done.
    /// The text says what is wrong with each server.
    #[error(
        "the cluster does not answer, and nothing was done ({0}): check that more than half of its servers \
         are running"
    )]
    Unreachable(Arc<str>),
    /// The [`Client`](crate::Client) was given this address, which is not of the form `host:port`. Nothing was done.
    #[error("{}", invalid_address(.0))]
    InvalidAddress(Arc<str>),
    /// The servers and this program do not accept each other's secret or certificate
    /// (`docs/guide/security.md`), or only one side has any. Nothing was done. The text says what is wrong
    /// with each server.
    #[error(
        "this program cannot authenticate itself or the servers, and nothing was done ({0}): check its \
         `secret_file` or `tls`"
    )]
    Unauthenticated(Arc<str>),
    /// It is unknown whether the command has taken effect. To be able to try again without applying a command
    /// twice, use keys (`docs/guide/clients.md`).
    #[error("it is unknown whether the command has taken effect: {0}")]
    Unknown(UnknownReason),
    /// The timeout of a command has passed without a result. It may have taken effect, or may still do so. To
    /// be able to try again without applying a command twice, use keys (`docs/guide/clients.md`).
    #[error("the timeout has passed without a result: the command may have taken effect, or may still do so")]
    TimedOut,
    /// The timeout of a read has passed without an answer, and not because servers are down. The text says
    /// what the client has seen of each server.
    #[error(
        "the read has got no answer before the timeout ({0}): wait longer (`with_timeout`), or look for the \
         cause with `quorate status`"
    )]
    ReadTimedOut(Arc<str>),
    /// No server that answers knows a [group](crate::Client::group) with this name. Nothing was done.
    #[error("there is no group {0}: check the name, and that the programs of the servers start this group")]
    NoGroup(Arc<str>),
    /// The [group](crate::Group) was removed, together with its state. Nothing was done.
    #[error("the group was removed, with its state: start it again to have a new one")]
    GroupRemoved,
    /// All servers that the client knows belong to another cluster, which was not restored from the client's.
    /// Nothing was sent to them.
    #[error(
        "the servers belong to cluster {found:016x}, and this program to cluster {expected:016x}: correct \
         the addresses, or create a new client if the cluster was replaced on purpose{}",
        if *was_sent { ". The command may have taken effect in this program's cluster" } else { "" }
    )]
    OtherCluster {
        /// The id of the client's cluster.
        expected: u64,
        /// The id of the servers' cluster.
        found: u64,
        /// Whether the command was sent to the client's cluster before, and got no answer.
        was_sent: bool,
    },
    /// The secret or the certificate of this program has too weak a [role](crate::tcp::Role) for
    /// the request. Nothing was done.
    #[error("this request needs the role `{}`: connect with {}", needs.name(), needs.credential())]
    Forbidden {
        /// The weakest role that may send the request.
        needs: Role,
    },
    /// The command [cannot be encoded](super#which-types), and was not proposed. Or the result of a read
    /// cannot be decoded.
    #[error(transparent)]
    Encoding(#[from] EncodingError),
    /// The command has taken effect, but the server could not [encode](super#which-types) its reply, or the
    /// reply is too large for a message. The text says why.
    #[error("the command was applied, so do not send it again, but its reply cannot be sent: {0}")]
    ReplyNotEncoded(Arc<str>),
    /// The command has taken effect, and was sent again because its reply had not arrived. But the servers
    /// have discarded the reply, to stay within their limit (`docs/guide/limits.md`).
    #[error("{}", SessionRejection::ResponseDiscarded)]
    ReplyDiscarded,
    /// The closure needs a replica in this process, and there is none. This applies to
    /// [`wait_until`](crate::LocalGroup::wait_until), and to [`read`](crate::Group::read) with an on-disk state
    /// machine.
    #[error("cannot run this closure without a replica of the group in this process; use `query` or `watch`")]
    NoLocalReplica,
    /// The server could not answer the read. The text says why.
    #[error("{0}")]
    ReadFailed(Arc<str>),
    /// The state has failed at the command, and an operator has [skipped](crate::admin::GroupAdmin::skip) it.
    /// It has not taken effect, and never will.
    #[error(
        "the state machine has failed at this command, and an operator has skipped it: do not send it again"
    )]
    Skipped,
    /// The servers do not know the command, or their reply has another type than this program expects. The
    /// command may have taken effect.
    #[error(
        "this program and the servers use different types of commands or replies: run versions with the same \
         types"
    )]
    TypeMismatch,
    /// The awaited change of the state has not happened before the timeout. Wait again, or for longer.
    #[error(
        "the state has not changed as expected before the timeout: wait again, or for longer (`with_timeout`)"
    )]
    WaitTimedOut,
    /// The state's own thread has begun to wait for its group, for example in the closure of a read, or a
    /// main loop has in a callback. Only that thread could answer.
    #[error(
        "a closure or a method of a state cannot wait for its own group: return first, and make the call \
         afterwards"
    )]
    WouldDeadlock {
        /// Whether a command was sent before, with [`call_async`](crate::Group::call_async). It goes on.
        was_sent: bool,
    },
    /// This [`Pending`](crate::Pending) has already returned its result.
    #[error("the result was already returned: wait for each request only until it has one")]
    AlreadyReturned,
}

quorate_consensus::debug_with_message! {
    CallError: Rejected, Unreachable, InvalidAddress, Unauthenticated, Unknown, TimedOut, ReadTimedOut,
    NoGroup, GroupRemoved, OtherCluster, Forbidden, Encoding, ReplyNotEncoded, ReplyDiscarded, NoLocalReplica,
    ReadFailed, Skipped, TypeMismatch, WaitTimedOut, WouldDeadlock, AlreadyReturned
}

impl CallError {
    /// Returns the value of an outcome, or its error.
    pub(crate) fn check<T>(outcome: Outcome<T>) -> Result<T, Self> {
        match outcome {
            Outcome::Applied(response) => Ok(response),
            Outcome::Rejected(rejection) => Err(rejection.into()),
            Outcome::Unknown(reason) => Err(Self::Unknown(reason)),
        }
    }

    /// A request was sent to another server, and its response will not arrive.
    pub(crate) const UNANSWERED: Self = Self::Unknown(UnknownReason::ForwardUnanswered);
    pub(crate) const STOPPED: Self = Self::rejected(RejectionReason::Stopped);
    pub(crate) const UNDECIDED: Self = Self::Unknown(UnknownReason::Undecided);

    pub(crate) const fn rejected(reason: RejectionReason) -> Self {
        Self::Rejected(Rejection { reason, leader: None })
    }

    pub(crate) fn unreachable() -> Self {
        Self::Unreachable("no server can be reached".into())
    }

    /// Returns the reason if a node has refused the request.
    pub(crate) const fn rejection_reason(&self) -> Option<RejectionReason> {
        if let Self::Rejected(rejection) = self { Some(rejection.reason) } else { None }
    }

    /// Returns whether the command may have taken effect, or may still do so.
    #[must_use]
    pub const fn may_have_taken_effect(&self) -> bool {
        match self {
            Self::WouldDeadlock { was_sent } | Self::OtherCluster { was_sent, .. } => *was_sent,
            Self::Unknown(_)
            | Self::TimedOut
            | Self::TypeMismatch
            | Self::ReplyNotEncoded(_)
            | Self::ReplyDiscarded
            | Self::AlreadyReturned => true,
            Self::Rejected(_)
            | Self::Unreachable(_)
            | Self::Unauthenticated(_)
            | Self::InvalidAddress(_)
            | Self::NoGroup(_)
            | Self::GroupRemoved
            | Self::Forbidden { .. }
            | Self::Encoding(_)
            | Self::NoLocalReplica
            | Self::ReadFailed(_)
            | Self::ReadTimedOut(_)
            | Self::Skipped
            | Self::WaitTimedOut => false,
        }
    }
}
