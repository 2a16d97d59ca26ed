//! Gives an epoch to a log that was created after its group's last `begin_epoch`.

use std::time::Duration;

use quorate::{
    CallError, Consistency, GroupApi as _, LocalGroup, consensus::StateRole, node::RejectionReason,
    state::State,
};

use crate::{
    EventError, EventSource, LogError, Position,
    protocol::{Command, Page, Query},
};

/// How long one attempt waits for the log, and the backoff after an attempt.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

impl<S: State<Answer: PartialEq>, E> EventSource<S, E> {
    /// Waits until the state has a log, and [begins an epoch](quorate::Group::begin_epoch) if the log has none. A log
    /// that `begin_version` creates needs this, because the group's epoch began before it.
    ///
    /// Run this on a thread of every server at every start, because a restored backup may be older than the log. Only
    /// the leader acts. The call returns once the log has an epoch.
    ///
    /// # Errors
    /// [`LogError::NoEpoch`] on the leader if the state machine does not pass the new epoch to the log, or
    /// [`EventError::Call`] if the server stops first. Other failed requests are retried.
    pub fn adopt(&self, group: &LocalGroup<S>) -> Result<(), EventError> {
        // Waiting for a leadership guard would keep the group from quiescing for good.
        loop {
            match self.try_adopt(group) {
                Ok(true) => return Ok(()),
                Err(EventError::Call(CallError::WaitTimedOut)) => {}
                Err(error) if !is_outage(&error) => return Err(error),
                Ok(false) | Err(_) => group.sleep(RETRY_INTERVAL),
            }
        }
    }

    /// Returns `false` if the log needs an epoch, but another server leads.
    pub(crate) fn try_adopt(&self, group: &LocalGroup<S>) -> Result<bool, EventError> {
        if self.has_epoch(group)? {
            return Ok(true);
        }
        if group.status().is_none_or(|status| status.core.role != StateRole::Leader) {
            return Ok(false);
        }
        // A new group passes its first epoch to the state machine before its first command. This one changes nothing.
        group.call(
            self.command(Command::Acknowledge { consumer: String::new(), position: Position::START }),
        )?;
        if self.has_epoch(group)? {
            return Ok(true);
        }
        group.begin_epoch(0)?;
        if self.has_epoch(group)? { Ok(true) } else { Err(LogError::NoEpoch.into()) }
    }

    /// Waits until the state has a log, and returns whether that has an epoch.
    fn has_epoch(&self, group: &LocalGroup<S>) -> Result<bool, EventError> {
        let group = group.with_timeout(RETRY_INTERVAL).with_consistency(Consistency::Linearizable);
        let no_log = self.answer(Page::Failed(LogError::NoLog));
        match self.page(group.watch(self.query(Query::Status), &no_log)?) {
            Ok(Page::Status { has_epoch, .. }) => Ok(has_epoch),
            Ok(_) => Err(EventError::WrongAnswer),
            Err(EventError::Log(LogError::NoEpoch)) => Ok(false),
            Err(error) => Err(error),
        }
    }
}

fn is_outage(error: &EventError) -> bool {
    let EventError::Call(cause) = error else { return false };
    let is_stopped =
        matches!(cause, CallError::Rejected(rejection) if rejection.reason == RejectionReason::Stopped);
    error.is_retryable() && !is_stopped
}
