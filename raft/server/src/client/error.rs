//! The error type for calls and reads.

use std::sync::Arc;

use crate::{
    node::{Rejection, RejectionReason, UnknownReason},
    sessions::SessionRejection,
    state::EncodingError,
    tcp::{Role, internals::ConnectError},
    util::invalid_address,
};

/// An error returned by a call or a read.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CallError {
    /// The command or read was rejected. A rejected command will never take effect.
    #[error(transparent)]
    Rejected(#[from] Rejection),
    /// A [`Client`](crate::Client) could not reach any server that accepts the request, so the request was
    /// not executed. The string describes the problem with each server.
    #[error(
        "cluster is unreachable, so the request was not executed ({0}); check that a majority of its \
         servers are running"
    )]
    Unreachable(Arc<str>),
    /// The [`Client`](crate::Client) was given an address that is not of the form `host:port`. The request
    /// was not executed.
    #[error("{}", invalid_address(.0))]
    InvalidAddress(Arc<str>),
    /// The client and the servers do not accept each other's secret or certificate
    /// (`docs/guide/security.md`), or only one side has credentials. The request was not executed. The string
    /// describes the problem with each server.
    ///
    /// A client that has never authenticated fails as soon as every address has refused it. Otherwise it retries until
    /// the timeout, because the credentials may be in rotation.
    #[error(
        "authentication failed, so the request was not executed ({0}); check the client's `secret_file` or \
         `tls`"
    )]
    Unauthenticated(Arc<str>),
    /// The command may or may not have taken effect. Use idempotency keys to retry safely
    /// (`docs/guide/clients.md`).
    #[error("the command may or may not have taken effect: {0}")]
    Unknown(UnknownReason),
    /// The command timed out. It may have taken effect, or may still do so. Use idempotency keys to retry
    /// safely (`docs/guide/clients.md`).
    #[error("command timed out; it may have taken effect, or may still do so")]
    TimedOut,
    /// A read timed out for a reason other than servers being down. The string describes what the client
    /// observed for each server.
    #[error("read timed out ({0}); run `quorate status` to find the cause")]
    ReadTimedOut(Arc<str>),
    /// None of the responding servers knows a [group](crate::Client::group) with this name. The request was
    /// not executed.
    #[error("group {0} not found; check that the servers start a group with this name")]
    NoGroup(Arc<str>),
    /// The [group](crate::Group) and its state were removed. The request was not executed.
    #[error("the group was removed along with its state; start it again to create a new one")]
    GroupRemoved,
    /// All known servers belong to a different cluster, which may have been [restored](crate::recovery) from the
    /// client's. The request was not executed. A client never changes clusters, so only a new client can use
    /// these servers (`docs/guide/clients.md`).
    #[error("{}", ConnectError::OtherCluster { expected: *expected, found: *found })]
    OtherCluster {
        /// The client's cluster ID.
        expected: u64,
        /// The servers' cluster ID.
        found: u64,
    },
    /// The client has no [cluster ID](crate::client::ClientBuilder::cluster_id), and its addresses belong to several
    /// single-server clusters. The request was not executed.
    #[error("{}", ConnectError::AmbiguousCluster { found: *found, other: *other })]
    AmbiguousCluster {
        /// The ID of one cluster.
        found: u64,
        /// The ID of another.
        other: u64,
    },
    /// The [role](crate::tcp::Role) granted by the client's secret or certificate does not permit the
    /// request. The request was not executed.
    #[error("this request needs the role `{}`; connect with {}", needs.name(), needs.credential())]
    Forbidden {
        /// The least privileged role that may send the request.
        needs: Role,
    },
    /// The command or query [could not be encoded](crate::node::typed#which-types), and was not sent.
    #[error(transparent)]
    Encoding(#[from] EncodingError),
    /// The command took effect, but its reply could not be [encoded](crate::node::typed#which-types) or
    /// exceeds the message size limit. The string gives the reason.
    #[error("the command was applied and must not be retried, but its reply cannot be sent: {0}")]
    ReplyNotEncoded(Arc<str>),
    /// The command took effect, but its reply does not match this client's reply type. The servers probably run
    /// another version of the application (`docs/guide/upgrades.md`).
    #[error("the command was applied and must not be retried, but its reply {}", not_decoded(.0))]
    ReplyNotDecoded(EncodingError),
    /// The result of a read does not match this client's answer or state type. The servers probably run another
    /// version of the application (`docs/guide/upgrades.md`).
    #[error("the answer {}", not_decoded(.0))]
    AnswerNotDecoded(EncodingError),
    /// The command took effect and was retried because its reply did not arrive, but the servers had already
    /// discarded the reply to stay within their limit (`docs/guide/limits.md`).
    #[error("{}", SessionRejection::ResponseDiscarded)]
    ReplyDiscarded,
    /// The closure needs a replica in this process, and there is none. This applies to
    /// [`wait_until`](crate::LocalGroup::wait_until), to [`subscribe`](crate::LocalGroup::subscribe), and to
    /// [`read`](crate::Group::read) with an on-disk state machine.
    #[error("cannot run this closure without a replica of the group in this process; use `query` or `watch`")]
    NoLocalReplica,
    /// The server could not serve the read. The string gives the reason.
    #[error("{0}")]
    ReadFailed(Arc<str>),
    /// The state machine failed on the command, and an operator [skipped](crate::admin::GroupAdmin::skip) it.
    /// The command did not take effect and never will.
    #[error("an operator skipped this command because the state machine failed on it; do not retry it")]
    Skipped,
    /// The servers do not recognize the command, or sent a kind of response that the client does not expect.
    /// The command may have taken effect.
    #[error("the client and the servers use different command types; run versions with matching types")]
    TypeMismatch,
    /// The awaited state change did not happen before the timeout. Retry, or increase the timeout.
    #[error("timed out waiting for the state to change; retry to keep waiting")]
    WaitTimedOut,
    /// The call would block the only thread that can complete it. That is either the group's state machine
    /// thread (for example, when called from a read closure) or a main loop (when called from a callback).
    #[error(
        "a read closure or state machine method cannot wait for its own group; make the call after it \
         returns"
    )]
    WouldDeadlock {
        /// Whether a command had already been sent with [`call_async`](crate::Group::call_async). That
        /// command remains in flight.
        was_sent: bool,
    },
    /// This [`Pending`](crate::Pending) has already returned its result.
    #[error("cannot wait for a request that has already returned its result")]
    AlreadyReturned,
}

quorate_consensus::debug_with_message! {
    CallError: Rejected, Unreachable, InvalidAddress, Unauthenticated, Unknown, TimedOut, ReadTimedOut,
    NoGroup, GroupRemoved, OtherCluster, AmbiguousCluster, Forbidden, Encoding, ReplyNotEncoded, ReplyNotDecoded,
    AnswerNotDecoded, ReplyDiscarded, NoLocalReplica, ReadFailed, Skipped, TypeMismatch, WaitTimedOut, WouldDeadlock,
    AlreadyReturned
}

/// Returns the end of the message for a reply or an answer that cannot be decoded.
fn not_decoded(error: &EncodingError) -> String {
    let reason =
        if let EncodingError::TypeMismatch(reason) = error { reason.to_string() } else { error.to_string() };
    format!(
        "cannot be decoded ({reason}), probably because of version skew; run the same application version on \
         this client as on the servers"
    )
}

impl CallError {
    pub(crate) const STOPPED: Self = Self::rejected(RejectionReason::Stopped);
    pub(crate) const UNDECIDED: Self = Self::Unknown(UnknownReason::Undecided);

    pub(crate) const fn rejected(reason: RejectionReason) -> Self {
        Self::Rejected(Rejection { reason, leader: None })
    }

    /// Returns whether the command may have taken effect, or may still do so.
    #[must_use]
    pub const fn may_have_taken_effect(&self) -> bool {
        match self {
            Self::WouldDeadlock { was_sent } => *was_sent,
            Self::Unknown(_)
            | Self::TimedOut
            | Self::TypeMismatch
            | Self::ReplyNotEncoded(_)
            | Self::ReplyNotDecoded(_)
            | Self::ReplyDiscarded
            | Self::AlreadyReturned => true,
            Self::Rejected(_)
            | Self::Unreachable(_)
            | Self::Unauthenticated(_)
            | Self::InvalidAddress(_)
            | Self::NoGroup(_)
            | Self::GroupRemoved
            | Self::OtherCluster { .. }
            | Self::AmbiguousCluster { .. }
            | Self::Forbidden { .. }
            | Self::Encoding(_)
            | Self::AnswerNotDecoded(_)
            | Self::NoLocalReplica
            | Self::ReadFailed(_)
            | Self::ReadTimedOut(_)
            | Self::Skipped
            | Self::WaitTimedOut => false,
        }
    }
}
