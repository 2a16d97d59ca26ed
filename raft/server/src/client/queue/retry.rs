//! The retry policy for commands and reads: whether a failed attempt is retried, and when.
//!
//! A request is retried only after an attempt fails. A router gives up on a slow command if another server can take
//! it, but never on a slow read: a query that hangs would stall one server after another. The failed requests of a
//! handle share one backoff, which an election ends early.

use std::time::Duration;

use crate::{
    client::{error::CallError, route::Failure},
    connection::Attempt,
    env::Instant,
    node::RejectionReason,
    protocol::{LAST_FAILURE_LIFETIME, STORAGE_FULL_GRACE},
    util::backoff::{Backoff, BackoffRange},
};

/// Initial backoff during a possible leadership transfer, which takes only two fsyncs and a few messages.
const TRANSFER_BACKOFF: Duration = Duration::from_millis(2);

/// Maximum number of times that a confirmed leader may trigger a retry before the backoff expires. A server
/// may reject requests even though it knows a leader, so without this limit the client would retry in a tight
/// loop.
const EARLY_RETRIES_MAX: u8 = 3;

impl Failure {
    pub(super) fn is_retryable(&self) -> bool {
        match self {
            Self::Rejected(it) => it.reason.is_retryable() || it.reason == RejectionReason::StorageFull,
            Self::Permanent(_) => false,
            _ => true,
        }
    }

    /// Returns whether the failure may be specific to one command, so that the cluster may still accept others.
    pub(super) const fn may_concern_one(&self) -> bool {
        use RejectionReason::{TooLarge, UnknownCommand, VersionPending};
        matches!(self.rejection_reason(), Some(TooLarge { .. } | UnknownCommand | VersionPending))
            || matches!(self, Self::NotUnderstood | Self::Permanent(CallError::Forbidden { .. }))
    }

    /// Returns whether the attempt may have failed because the leader is changing.
    pub(super) const fn needs_new_leader(&self) -> bool {
        matches!(self, Self::NoResponse(_) | Self::NoLeader(_))
            || matches!(self.rejection_reason(), Some(RejectionReason::NoLeader))
            || self.may_be_transfer()
    }

    /// Returns whether the failure may be due to a leadership transfer.
    const fn may_be_transfer(&self) -> bool {
        use RejectionReason::{RejectedByLeader, TransferringLeadership};
        matches!(self.rejection_reason(), Some(TransferringLeadership | RejectedByLeader))
    }
}

/// The record of a command's or a read's failed attempts.
#[derive(Default)]
pub(super) struct Attempts {
    last: Option<FailedAttempt>,
    /// When the request was first rejected because of a full disk.
    storage_full_since: Option<Instant>,
}

struct FailedAttempt {
    failure: Failure,
    sent_at: Instant,
    failed_at: Instant,
}

impl Attempts {
    /// Records the failure of an attempt, or returns it if the request must not be retried.
    pub(super) fn retry(&mut self, failure: Failure, sent_at: Instant) -> Result<(), Failure> {
        let is_still_full = failure.rejection_reason() == Some(RejectionReason::StorageFull)
            && self.storage_full_since.get_or_insert_with(Instant::now).elapsed() >= STORAGE_FULL_GRACE;
        if is_still_full || !failure.is_retryable() {
            return Err(failure);
        }
        self.record(failure, sent_at);
        Ok(())
    }

    pub(super) fn record(&mut self, failure: Failure, sent_at: Instant) {
        self.last = Some(FailedAttempt { failure, sent_at, failed_at: Instant::now() });
    }

    pub(super) const fn next(&self) -> Attempt {
        match self.last {
            None | Some(FailedAttempt { failure: Failure::Unchanged, .. }) => Attempt::First,
            Some(_) => Attempt::Retry,
        }
    }

    pub(super) fn last_failure(&self) -> Option<&Failure> {
        Some(&self.last.as_ref()?.failure)
    }

    /// Returns the last failure, unless it is too old to explain a timeout.
    pub(super) fn recent_failure(&self) -> Option<&Failure> {
        let last = self.last.as_ref()?;
        if last.failed_at.elapsed() < LAST_FAILURE_LIFETIME { Some(&last.failure) } else { None }
    }

    /// Returns whether a retry could take longer than `time_left`, judging by the last attempt.
    pub(super) fn may_outlast(&self, time_left: Duration) -> bool {
        self.last
            .as_ref()
            .is_some_and(|last| last.failed_at - last.sent_at + BackoffRange::REQUEST.min > time_left)
    }
}

/// The backoff that all paused requests of a handle share.
#[derive(Default)]
pub(crate) struct SharedBackoff {
    delays: Backoff,
    /// When the backoff expires, or `None` if the handle is not backing off.
    pub(crate) end: Option<Instant>,
    awaits_leader: bool,
    /// See [`EARLY_RETRIES_MAX`].
    early_retries: u8,
}

impl SharedBackoff {
    /// Shortens the next backoff if the failure may be over soon.
    pub(super) fn on_failure(&mut self, attempt: Attempt, failure: &Failure) {
        if attempt == Attempt::First && self.end.is_none() && failure.may_be_transfer() {
            self.delays.restart_at(TRANSFER_BACKOFF);
        }
    }

    /// Starts a backoff, unless one is running.
    pub(super) fn start(&mut self) {
        self.end.get_or_insert_with(|| Instant::now() + self.delays.next());
    }

    /// Makes the next backoff as short as the first.
    pub(super) fn reset(&mut self) {
        self.delays.reset();
        self.early_retries = 0;
    }

    /// Ends the backoff if its time is up. Returns whether to retry.
    pub(super) fn expire(&mut self) -> bool {
        let has_expired = self.end.is_some_and(|end| end <= Instant::now());
        if has_expired {
            self.end = None;
            self.early_retries = 0;
        }
        has_expired
    }

    /// Returns `false` if the handle is already waiting for a leader or has used up its early retries.
    pub(super) const fn begin_leader_wait(&mut self) -> bool {
        if self.awaits_leader || self.early_retries >= EARLY_RETRIES_MAX {
            return false;
        }
        self.awaits_leader = true;
        true
    }

    pub(super) const fn end_leader_wait(&mut self, is_elected: bool) {
        self.awaits_leader = false;
        if is_elected {
            self.early_retries += 1;
        }
    }
}
