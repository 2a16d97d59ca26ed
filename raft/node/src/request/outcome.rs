//! The outcome of a command or a query, as the client sees it.

use serde::{Deserialize, Serialize};
use std::fmt;

use crate::consensus::{
    ConfChangeError, LogIndex, NodeId, ProposeError, Term, TransferError, TransferOutcome,
};

/// The outcome of a command or a query. Each request gets exactly one, even if the node fails.
#[derive(Clone, PartialEq, Eq, Debug)]
#[must_use = "the command may have been rejected"]
pub enum Outcome<T> {
    /// The command was applied on this node, and this is the state machine's reply. For a query, this is
    /// the answer.
    Applied(T),
    /// The request did not take effect and never will. It is safe to retry.
    Rejected(Rejection),
    /// The command may have taken effect, may still take effect, or may never do so. A retry may apply it
    /// twice, so retry only idempotent commands.
    Unknown(UnknownReason),
}

/// An [`Outcome`] without a reply.
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// See [`Outcome::Rejected`]. It is safe to retry.
    #[error(transparent)]
    Rejected(Rejection),
    /// See [`Outcome::Unknown`]. The command may have taken effect.
    #[error(transparent)]
    Unknown(UnknownReason),
}

/// Why a request was rejected, and which node to try instead.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Rejection {
    /// Why the request was rejected.
    pub reason: RejectionReason,
    /// The leader, as far as this node knows.
    pub leader: Option<NodeId>,
}

quorate_consensus::debug_with_message!(RequestError: Rejected, Unknown);
quorate_consensus::debug_with_message!(Rejection);
quorate_consensus::debug_with_message! {
    RejectionReason: NoLeader, NotLeader, TooLarge, UnknownCommand, Busy, StorageFull, TransferringLeadership,
    Overwritten, RejectedByLeader, ReadTimeout, Stopped, VersionPending, StateMachineFailed, NotLeaderInTerm,
    ConfChange, Membership, Transfer, NotTransferred, SnapshotFailed, QueryPanicked
}

/// The reason why a request was rejected.
// Variants are serialized by position, so their order must not change.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum RejectionReason {
    /// No leader is known. Retry after an election timeout.
    #[error("no leader is known; retry after an election timeout")]
    NoLeader,
    /// Another node is the leader, and this node does not forward commands to it
    /// ([`Config::forward_proposals`](crate::consensus::Config::forward_proposals)). Membership changes and
    /// leadership transfers are never forwarded.
    #[error("another node is the leader; retry there")]
    NotLeader,
    /// The command exceeds a size limit.
    #[error("{}", .limit.describe(*.size, *.max))]
    TooLarge {
        /// The command's size as a log entry or as a message, in bytes.
        size: usize,
        /// The value of the limit.
        max: usize,
        /// The limit that the command exceeds.
        limit: SizeLimit,
    },
    /// This version of the state machine does not recognize the command
    /// ([`StateMachine::check`](crate::StateMachine::check)). A `Client` returns this only after its timeout,
    /// because the servers may be upgraded in the meantime.
    #[error(
        "the server does not recognize this command or query (its log says why); upgrade all servers to the client's \
         version"
    )]
    UnknownCommand,
    /// Too many requests are pending. Reduce the request rate.
    #[error("too many pending requests; reduce the request rate")]
    Busy,
    /// The leader's disk is full, or its process is out of file descriptors. All commands are rejected until
    /// this is resolved. Queries are still answered.
    #[error("the leader's disk is full, or it is out of file descriptors; check the leader's logs")]
    StorageFull,
    /// A leadership transfer is in progress. Retry shortly.
    #[error("leadership transfer in progress; retry shortly")]
    TransferringLeadership,
    /// Another leader's entry was committed at the command's log index.
    #[error("the command was overwritten by another leader's log entry; it is safe to retry")]
    Overwritten,
    /// This node forwarded the command, but the leader rejected it or was replaced. The leader may be
    /// overloaded, or may run a version that does not recognize a command in the batch.
    #[error(
        "the leader did not accept the forwarded command (it may be overloaded, deposed or running an \
         older version); retry with backoff"
    )]
    RejectedByLeader,
    /// No leader confirmed the read in time ([`Options::request_timeout`](crate::Options::request_timeout)).
    /// Only queries are rejected for this reason.
    #[error("no leader confirmed the read in time; check for a lost majority or a stuck state machine")]
    ReadTimeout,
    /// The node has stopped. [`Handle::stop_reason`](crate::Handle::stop_reason) returns the reason.
    #[error("this node has stopped; retry on another node")]
    Stopped,
    /// The command requires a newer state machine version that the cluster has not switched to yet
    /// (`Replicated::introduced_in`).
    #[error(
        "not all servers support the command yet; upgrade the application on all servers (see `quorate \
         status` and the leader's warnings)"
    )]
    VersionPending,
    /// The replica no longer applies commands because its state machine failed.
    #[error("the state machine failed at log index {index}; see `quorate status`")]
    StateMachineFailed {
        /// The log index at which the state machine failed.
        index: LogIndex,
    },
    // The remaining variants are never sent from servers to clients.
    /// This node is not the leader in the term passed to
    /// [`Handle::propose_in_term`](crate::Handle::propose_in_term).
    #[error(
        "this node is not the leader in term {term}; read the state again before proposing a new command"
    )]
    #[serde(skip)]
    NotLeaderInTerm {
        /// The requested term.
        term: Term,
    },
    /// The membership change is invalid or not currently possible.
    #[error("{0}")]
    #[serde(skip)]
    ConfChange(ConfChangeError),
    /// The membership operation did not reach its target membership.
    #[error("{0}")]
    #[serde(skip)]
    Membership(MembershipError),
    /// The leadership transfer is not possible.
    #[error("{0}")]
    #[serde(skip)]
    Transfer(TransferError),
    /// The leadership transfer failed. The target may still win an election later.
    #[error("leadership transfer failed: {0}")]
    #[serde(skip)]
    NotTransferred(TransferOutcome),
    /// The requested [snapshot](crate::Handle::snapshot) could not be created. This is expected on a node that
    /// has only just joined.
    #[error("cannot create a snapshot; check the node's status and logs for the cause")]
    #[serde(skip)]
    SnapshotFailed,
    /// `Replicated::query` panicked. The node keeps running.
    #[error("the state machine panicked while answering the query; see the panic message")]
    #[serde(skip)]
    QueryPanicked,
}

/// The reason why a command's outcome is unknown.
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum UnknownReason {
    /// The command was in the log when its leader stepped down or stopped making progress, and its outcome
    /// was not decided in time ([`Options::request_timeout`](crate::Options::request_timeout)).
    #[error("timed out waiting for the outcome; the command may or may not take effect")]
    Undecided,
    /// This node received a snapshot from the leader that covers the command's index, so it does not know
    /// which entry was committed there.
    #[error("a snapshot replaced the command's log entry; the command may or may not have been applied")]
    CoveredBySnapshot,
    /// This node lost leadership before the membership operation completed. The new leader does not resume
    /// the operation, but a change that is already in the log may still be committed. Check the membership
    /// and retry if necessary.
    #[error(
        "this node lost leadership during the membership change; retry on the new leader if the change did \
         not take effect"
    )]
    LeadershipLost,
    /// Only a prefix of the commands that were [proposed together](crate::Handle::propose_all) was applied.
    /// The rest never will be.
    #[error("only {applied} of the commands were applied, and the others never will be")]
    PartlyApplied {
        /// The number of commands that were applied.
        applied: usize,
    },
    /// This node forwarded the command to the leader but got no response.
    #[error("the leader did not respond in time; the command may or may not take effect")]
    ForwardUnanswered,
    /// The node stopped while the command was in its log.
    #[error("the node stopped while the command was in its log; the command may or may not take effect")]
    Stopped,
    /// The command is committed, but the state machine failed at this command or an earlier one. The command
    /// takes effect when the group resumes, unless it is skipped.
    #[error("{}", RejectionReason::StateMachineFailed { index: *index })]
    StateMachineFailed {
        /// The log index at which the state machine failed.
        index: LogIndex,
    },
    /// The request was still pending when [`Ticket::wait_result`](crate::Ticket::wait_result) returned.
    #[error("the request is still pending; a command may still take effect, but a query is safe to retry")]
    StillPending,
}

quorate_consensus::debug_with_message! {
    UnknownReason: Undecided, CoveredBySnapshot, LeadershipLost, PartlyApplied, ForwardUnanswered, Stopped,
    StateMachineFailed, StillPending
}

impl<T> Outcome<T> {
    /// Returns the reply or the answer, if there is one.
    pub fn applied(self) -> Option<T> {
        self.into_result().ok()
    }

    /// Converts the outcome into a `Result`, for use with `?`: `ticket.await.into_result()?`.
    ///
    /// # Errors
    /// [`RequestError`] says whether the request may have taken effect.
    pub fn into_result(self) -> Result<T, RequestError> {
        match self {
            Self::Applied(response) => Ok(response),
            Self::Rejected(rejection) => Err(RequestError::Rejected(rejection)),
            Self::Unknown(reason) => Err(RequestError::Unknown(reason)),
        }
    }

    /// Applies `change` to the reply, if there is one.
    pub fn map<U>(self, change: impl FnOnce(T) -> U) -> Outcome<U> {
        match self {
            Self::Applied(response) => Outcome::Applied(change(response)),
            Self::Rejected(rejection) => Outcome::Rejected(rejection),
            Self::Unknown(reason) => Outcome::Unknown(reason),
        }
    }

    /// Creates the outcome of a rejected request.
    pub const fn rejected(reason: RejectionReason, leader: Option<NodeId>) -> Self {
        Self::Rejected(Rejection { reason, leader })
    }
}

#[expect(clippy::wildcard_enum_match_arm, reason = "the core's errors are non-exhaustive")]
impl Rejection {
    /// Converts a proposal error. `leader` is the current leader, if known.
    pub(crate) const fn of_proposal(error: ProposeError, leader: Option<NodeId>) -> Self {
        let reason = match error {
            ProposeError::NoLeader => RejectionReason::NoLeader,
            ProposeError::NotLeader { .. } => RejectionReason::NotLeader,
            ProposeError::NotLeaderInTerm { term } => RejectionReason::NotLeaderInTerm { term },
            ProposeError::TooLarge { size, max } => {
                RejectionReason::TooLarge { size, max, limit: SizeLimit::Entry }
            }
            ProposeError::Busy { .. } => RejectionReason::Busy,
            ProposeError::StorageFull => RejectionReason::StorageFull,
            ProposeError::TransferringLeadership { .. } => RejectionReason::TransferringLeadership,
            // The core has the same version as this crate, so there are no other variants.
            _ => RejectionReason::RejectedByLeader,
        };
        Self { reason, leader }
    }

    /// Converts a membership change error. `leader` is the current leader, if known.
    pub(crate) const fn of_conf_change(error: ConfChangeError, leader: Option<NodeId>) -> Self {
        let reason = match error {
            ConfChangeError::NotLeader { leader: None } => RejectionReason::NoLeader,
            ConfChangeError::NotLeader { leader: Some(_) } => RejectionReason::NotLeader,
            ConfChangeError::TransferringLeadership { .. } => RejectionReason::TransferringLeadership,
            _ => RejectionReason::ConfChange(error),
        };
        Self { reason, leader }
    }

    /// Converts a leadership transfer error. `leader` is the current leader, if known.
    pub(crate) const fn of_transfer(error: TransferError, leader: Option<NodeId>) -> Self {
        let reason = match error {
            TransferError::NotLeader { leader: None } => RejectionReason::NoLeader,
            TransferError::NotLeader { leader: Some(_) } => RejectionReason::NotLeader,
            _ => RejectionReason::Transfer(error),
        };
        Self { reason, leader }
    }
}

impl RejectionReason {
    /// Returns whether retrying the same command or query on the same node may succeed shortly.
    pub fn is_retryable(self) -> bool {
        match self {
            Self::NoLeader
            | Self::Busy
            | Self::TransferringLeadership
            | Self::Overwritten
            | Self::RejectedByLeader
            | Self::VersionPending
            | Self::ReadTimeout => true,
            // These reasons need action first: try another node, free disk space, or change the command.
            Self::NotLeader
            | Self::NotLeaderInTerm { .. }
            | Self::StorageFull
            | Self::TooLarge { .. }
            | Self::UnknownCommand
            | Self::QueryPanicked
            | Self::Stopped
            | Self::StateMachineFailed { .. }

            // Commands and queries are never rejected for these reasons.
            | Self::ConfChange(_)
            | Self::Membership(_)
            | Self::Transfer(_)
            | Self::SnapshotFailed
            | Self::NotTransferred(_) => false,
        }
    }
}

/// The limit that a [too large](RejectionReason::TooLarge) command exceeds.
// Variants are serialized by position, so their order must not change.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum SizeLimit {
    /// [`Config::max_entry_bytes`](crate::consensus::Config::max_entry_bytes). On a follower, the limit
    /// applies to the total size of commands that are proposed together.
    Entry,
    /// The server's `tcp.max_message_bytes`. The request was not sent, so the sender does not learn the
    /// group's entry limit, which is always lower.
    Message,
}

impl SizeLimit {
    fn describe(self, size: usize, max: usize) -> String {
        match self {
            Self::Entry => format!("the command is {size} bytes, but max_entry_bytes is {max}"),
            Self::Message => format!(
                "the request is {size} bytes, but the server's tcp.max_message_bytes is {max}; keep commands \
                 below raft.max_entry_bytes, which is lower (8 MiB by default)"
            ),
        }
    }
}

impl std::error::Error for Rejection {}

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.reason)?;
        match self.leader {
            Some(leader) => write!(f, " (leader: {leader})"),
            None => Ok(()),
        }
    }
}

/// Why a membership operation failed.
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum MembershipError {
    /// The membership changed after this change was planned but before it was proposed.
    #[error("the membership changed concurrently; retry with the current membership")]
    Outdated,
    /// A new voter was added as a learner but did not catch up in time, so it remains a learner. Retrying the
    /// operation resumes from there.
    #[error("{node} did not catch up in time; check that it is running before retrying")]
    NotCaughtUp {
        /// The node that did not catch up.
        node: NodeId,
    },
}

quorate_consensus::debug_with_message!(MembershipError: Outdated, NotCaughtUp);
