//! Checks that a request fails only in the cases that the user guide allows.

use std::time::Duration;

use quorate::{client::CallError, node::RejectionReason};

use super::caller::{Before, Caller};
use crate::{
    counts::Count,
    servers::handle::Request,
    violation::{BrokenGuarantee, ensure},
};

const WHOLE_TIMEOUT: &str = "no premature timeouts";

/// A request may fail this long before its timeout, because too little time remains to back off and retry.
const TIMEOUT_SLACK: Duration = Duration::from_millis(20);

impl Caller {
    pub(super) fn check_error(
        &self,
        request: &Request,
        before: &Before,
        error: &CallError,
    ) -> Result<(), BrokenGuarantee> {
        // A command that definitely had no effect is not retried if the timeout could expire during the
        // retry.
        let is_read = !matches!(request, Request::Call(_));
        let is_premature = match error {
            CallError::TimedOut | CallError::ReadTimedOut(_) | CallError::WaitTimedOut => true,
            CallError::Unreachable(_) => is_read,
            CallError::OtherCluster { .. } => self.has_own_server(before),
            CallError::Rejected(rejection) => {
                is_read
                    && matches!(rejection.reason, RejectionReason::NoLeader | RejectionReason::ReadTimeout)
            }
            _ => false,
        };
        let is_unfit = match error {
            CallError::TimedOut | CallError::Unknown(_) => is_read,
            CallError::NoLocalReplica => self.has_own_replica(),
            _ => false,
        };
        ensure(!is_unfit, "validity of errors", || {
            format!("a read failed with an unexpected error: {error}")
        })?;
        let took = before.instant.elapsed();
        ensure(!is_premature || took + TIMEOUT_SLACK >= self.timeout, WHOLE_TIMEOUT, || {
            format!("failed after {took:?} despite a timeout of {:?}: {error}", self.timeout)
        })
    }

    /// Returns whether the caller's process is known to have a replica of the group, possibly a restarting
    /// one.
    fn has_own_replica(&self) -> bool {
        let is_member = |host| !self.context.lock().removals.contains(&host);
        self.group == 0 && self.client.is_none() && self.id.host.is_some_and(is_member)
    }

    /// Returns whether at least one of the client's addresses is known never to have hosted a foreign server.
    fn has_own_server(&self, before: &Before) -> bool {
        let shared = self.context.lock();
        // Foreign servers start only after the cluster settles. Until then, initial members may belong to
        // different clusters.
        let foreign = shared.counts.of(Count::ForeignServers);
        before.cluster == shared.cluster
            && shared.predecessors.is_empty()
            && (1..self.given as u64).contains(&foreign)
    }
}
