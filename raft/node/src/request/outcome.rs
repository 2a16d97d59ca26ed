//! The outcome of a command or a query, as the client sees it.

use serde::{Deserialize, Serialize};
use std::fmt;

use crate::consensus::{
    ConfChangeError, LogIndex, NodeId, ProposeError, Term, TransferError, TransferOutcome,
};

/// The outcome of a command or a query. Each request gets exactly one, even if the node fails.
#[derive(Clone, PartialEq, Eq, Debug)]
#[must_use = "a command may have been refused"]
pub enum Outcome<T> {
    /// The command was applied on this node, and this is the state machine's response. For a query, this is
    /// the answer.
    Applied(T),
    /// The request has not taken effect and never will. It is safe to try again.
    Rejected(Rejection),
    /// The command may have taken effect, may still take effect, or may never do so. If the client tries
    /// again, the command may be applied twice, unless it is made so that this does no harm.
    Unknown(UnknownReason),
}

/// An [`Outcome`] without a response.
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// See [`Outcome::Rejected`]. It is safe to try again.
    #[error(transparent)]
    Rejected(Rejection),
    /// See [`Outcome::Unknown`]. The command may have taken effect.
    #[error(transparent)]
    Unknown(UnknownReason),
}

/// Why a request was refused, and which node to ask instead.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Rejection {
    /// The reason.
    pub reason: RejectionReason,
    /// The leader, as far as this node knows.
    pub leader: Option<NodeId>,
}

quorate_consensus::debug_with_message!(RequestError: Rejected, Unknown);
quorate_consensus::debug_with_message!(Rejection);
quorate_consensus::debug_with_message! {
    RejectionReason: NoLeader, NotLeader, TooLarge, UnknownCommand, Busy, StorageFull, TransferringLeadership,
    Overwritten, RejectedByLeader, ReadTimeout, Stopped, VersionPending, StateMachineFailed, NotLeaderInTerm,
    ConfChange, Membership, Transfer, NotTransferred, SnapshotFailed
}

/// The reason why a request was refused.
// Servers send the position of a variant, so the order must stay.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum RejectionReason {
    /// No leader is known. Try again after an election timeout.
    #[error("no leader is known: try again after an election timeout")]
    NoLeader,
    /// Another node is the leader, and this one does not forward commands to it
    /// ([`Config::forward_proposals`](crate::consensus::Config::forward_proposals)). Changes of the
    /// membership and transfers of leadership are never forwarded.
    #[error("another node is the leader: ask there")]
    NotLeader,
    /// The command is larger than [`Config::max_entry_bytes`](crate::consensus::Config::max_entry_bytes). On
    /// a follower, commands that are proposed together count as one.
    #[error("the command has {size} bytes, more than the {max} that max_entry_bytes allows")]
    TooLarge {
        /// Its size as a log entry, in bytes.
        size: usize,
        /// The maximum size.
        max: usize,
    },
    /// This version of the state machine does not know the command
    /// ([`StateMachine::check`](crate::StateMachine::check)). A `Client` returns this only after its
    /// timeout, because the servers may be updated meanwhile.
    #[error("the server does not know this command or query; upgrade all servers to the client's version")]
    UnknownCommand,
    /// Too many requests are waiting already. Send fewer.
    #[error("too many requests are waiting already: send fewer")]
    Busy,
    /// The leader's disk is full, or its process has no file descriptors left. Until that changes, every
    /// command is refused. Queries are still answered.
    #[error("the leader's disk is full, or its process has no free file descriptor: its log says which")]
    StorageFull,
    /// The leader is transferring its leadership. Try again in a moment.
    #[error("leadership is being transferred: try again in a moment")]
    TransferringLeadership,
    /// The entry of another leader was committed at the command's index in the log.
    #[error("another leader's entry has replaced it in the log: try again")]
    Overwritten,
    /// This node forwarded the command, and the leader refused it or was replaced. The leader may be busy, or
    /// run a version that does not know a command of the batch.
    #[error(
        "the leader refused it, or was replaced: try again; if that fails too, send fewer commands, or \
         update the leader if it runs an older version"
    )]
    RejectedByLeader,
    /// No leader has confirmed in time that the answer is current
    /// ([`Options::request_timeout`](crate::Options::request_timeout)). Only queries are refused with
    /// this reason.
    #[error(
        "no leader confirmed the read in time: check that a majority of the voters is running, and that no \
         state machine is stuck"
    )]
    ReadTimeout,
    /// The node has stopped. [`Handle::stop_reason`](crate::Handle::stop_reason) returns the reason.
    #[error("this node has stopped: ask another")]
    Stopped,
    /// The command belongs to a newer version of the state, which the cluster does not use yet
    /// ([`Replicated::introduced_in`](crate::Replicated::introduced_in)).
    #[error(
        "not all servers support the command yet: update the program on all of them (see `quorate status`, \
         and the warnings of the leader)"
    )]
    VersionPending,
    /// The replica no longer applies commands, because its state has failed.
    #[error("the state machine has failed at index {index} of the log: see `quorate status`")]
    StateMachineFailed {
        /// The index of the log entry at which it has failed.
        index: LogIndex,
    },
    // The others do not occur between servers and their clients.
    /// This node is not the leader of the term that was given with the command
    /// ([`Handle::propose_in_term`](crate::Handle::propose_in_term)).
    #[error("this node does not lead term {term}: read the state again, and propose a new command")]
    #[serde(skip)]
    NotLeaderInTerm {
        /// The term that was given.
        term: Term,
    },
    /// This change of membership is not possible, or not possible at the moment.
    #[error("{0}")]
    #[serde(skip)]
    ConfChange(ConfChangeError),
    /// The operation on the membership ended without reaching its goal.
    #[error("{0}")]
    #[serde(skip)]
    Membership(MembershipError),
    /// This transfer of leadership is not possible.
    #[error("{0}")]
    #[serde(skip)]
    Transfer(TransferError),
    /// The transfer of leadership has failed. The target may still win an election later.
    #[error("leadership was not transferred: {0}")]
    #[serde(skip)]
    NotTransferred(TransferOutcome),
    /// The [snapshot](crate::Handle::snapshot) was not made.
    #[error("no snapshot was made: unless the node has just joined, its status and its log say why")]
    #[serde(skip)]
    SnapshotFailed,
}

/// The reason why it is not known whether a command took effect.
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum UnknownReason {
    /// The command was in the log when its leader stepped down or stopped making progress, and its outcome
    /// was not decided in time ([`Options::request_timeout`](crate::Options::request_timeout)).
    #[error("the outcome was not decided in time: the command may be applied or not")]
    Undecided,
    /// This node has received a snapshot from the leader instead of the entry at the command's index. So it
    /// does not know which entry was committed there.
    #[error("a snapshot has replaced its part of the log: the command was applied or not")]
    CoveredBySnapshot,
    /// This node lost its leadership before the operation on the membership had finished. The new leader does
    /// not continue the operation, but a change that is already in the log may still be committed. Look at
    /// the membership, and ask again if necessary.
    #[error("this node lost its leadership meanwhile: check the membership, and ask the new leader")]
    LeadershipLost,
    /// Only the first of the commands that were [proposed together](crate::Handle::propose_all) were applied.
    /// The others never will be.
    #[error("only {applied} of the commands were applied, and the others never will be")]
    PartlyApplied {
        /// The number of commands that were applied.
        applied: usize,
    },
    /// This node forwarded the command to the leader, and got no answer.
    #[error("the leader did not answer in time: the command may be applied or not")]
    ForwardUnanswered,
    /// The node stopped while the command was in its log.
    #[error("the node stopped while the command was in its log: it may be applied or not")]
    Stopped,
    /// The command is committed, but the state has failed at this command or at an earlier one. The
    /// command takes effect when the group continues, unless it is skipped.
    #[error("{}", RejectionReason::StateMachineFailed { index: *index })]
    StateMachineFailed {
        /// The index of the log entry at which the state has failed.
        index: LogIndex,
    },
}

quorate_consensus::debug_with_message! {
    UnknownReason: Undecided, CoveredBySnapshot, LeadershipLost, PartlyApplied, ForwardUnanswered, Stopped,
    StateMachineFailed
}

impl<T> Outcome<T> {
    /// Returns the response or the answer, if there is one.
    pub fn applied(self) -> Option<T> {
        self.into_result().ok()
    }

    /// Returns the response or the answer, for the operator `?`: `ticket.wait(timeout)?.into_result()?`.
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

    /// Applies `change` to the response, if there is one.
    pub fn map<U>(self, change: impl FnOnce(T) -> U) -> Outcome<U> {
        match self {
            Self::Applied(response) => Outcome::Applied(change(response)),
            Self::Rejected(rejection) => Outcome::Rejected(rejection),
            Self::Unknown(reason) => Outcome::Unknown(reason),
        }
    }

    /// Returns the outcome of a request that was refused.
    pub const fn rejected(reason: RejectionReason, leader: Option<NodeId>) -> Self {
        Self::Rejected(Rejection { reason, leader })
    }
}

#[expect(clippy::wildcard_enum_match_arm, reason = "the errors of the core are not exhaustive")]
impl Rejection {
    /// Converts the error of a proposal. `leader` is the leader that the node knows.
    pub(crate) const fn of_proposal(error: ProposeError, leader: Option<NodeId>) -> Self {
        let reason = match error {
            ProposeError::NoLeader => RejectionReason::NoLeader,
            ProposeError::NotLeader { .. } => RejectionReason::NotLeader,
            ProposeError::NotLeaderInTerm { term } => RejectionReason::NotLeaderInTerm { term },
            ProposeError::TooLarge { size, max } => RejectionReason::TooLarge { size, max },
            ProposeError::Busy { .. } => RejectionReason::Busy,
            ProposeError::StorageFull => RejectionReason::StorageFull,
            ProposeError::TransferringLeadership { .. } => RejectionReason::TransferringLeadership,
            // The core has the same version as this crate, so there are no other variants.
            _ => RejectionReason::RejectedByLeader,
        };
        Self { reason, leader }
    }

    /// Converts the error of a change of membership. `leader` is the leader that the node knows.
    pub(crate) const fn of_conf_change(error: ConfChangeError, leader: Option<NodeId>) -> Self {
        let reason = match error {
            ConfChangeError::NotLeader { leader: None } => RejectionReason::NoLeader,
            ConfChangeError::NotLeader { leader: Some(_) } => RejectionReason::NotLeader,
            ConfChangeError::TransferringLeadership { .. } => RejectionReason::TransferringLeadership,
            _ => RejectionReason::ConfChange(error),
        };
        Self { reason, leader }
    }

    /// Converts the error of a transfer of leadership. `leader` is the leader that the node knows.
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
    /// Returns whether the same node may accept the same command or query a little later.
    pub fn is_retryable(self) -> bool {
        match self {
            Self::NoLeader
            | Self::Busy
            | Self::TransferringLeadership
            | Self::Overwritten
            | Self::RejectedByLeader
            | Self::VersionPending
            | Self::ReadTimeout => true,
            // For these, the user has to do something first: ask another node, make room on a disk, or change
            // the command.
            Self::NotLeader
            | Self::NotLeaderInTerm { .. }
            | Self::StorageFull
            | Self::TooLarge { .. }
            | Self::UnknownCommand
            | Self::Stopped

            | Self::StateMachineFailed { .. }

            // Neither commands nor queries are refused with these reasons.
            | Self::ConfChange(_)
            | Self::Membership(_)
            | Self::Transfer(_)
            | Self::SnapshotFailed
            | Self::NotTransferred(_) => false,
        }
    }
}

impl std::error::Error for Rejection {}

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "refused: {}", self.reason)?;
        match self.leader {
            Some(leader) => write!(f, " ({leader} leads)"),
            None => Ok(()),
        }
    }
}

/// Why an operation on the membership has failed.
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum MembershipError {
    /// Another change came between the planning of this one and its proposal.
    #[error("the membership has changed meanwhile: look at it, and try again")]
    Outdated,
    /// A new voter was added as a learner, and did not catch up in time. It stays a learner. The same
    /// operation can be started again, and then continues from there.
    #[error("{node} did not catch up in time: check that it is running, then try again")]
    NotCaughtUp {
        /// The node in question.
        node: NodeId,
    },
}

quorate_consensus::debug_with_message!(MembershipError: Outdated, NotCaughtUp);
