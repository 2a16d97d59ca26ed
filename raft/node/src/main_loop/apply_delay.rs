//! Briefly delays applying entries on a follower, because the next append usually commits more.
//!
//! Under steady load, each append carries the commit of the previous one. Waking the applier each time would take CPU time from
//! the next command, although no client on this node is waiting.

use std::time::Duration;

use crate::{applier::ApplyJob, consensus::StateRole, driver::Driver};

const DELAY: Duration = Duration::from_millis(2);

/// Decides when a node's jobs go to the applier.
#[derive(Default)]
pub(crate) struct ApplyDelay {
    /// When the jobs that are held back must go, or `None` if there are none.
    due: Option<Duration>,
}

impl ApplyDelay {
    /// Returns whether the driver's jobs stay where they are for now. Any other job, such as a query, releases the entries
    /// before it.
    pub(super) fn holds_back(&mut self, driver: &Driver, now: Duration) -> bool {
        let jobs = &driver.dispatch.jobs;
        let is_unawaited =
            |job: &ApplyJob| matches!(job, ApplyJob::Apply { waiters, .. } if waiters.is_empty());
        let may_wait = driver.raw.role() == StateRole::Follower
            && driver.dispatch.expects_more
            && !jobs.is_empty()
            && jobs.iter().all(is_unawaited)
            && !driver.awaits_applier();
        let due = self.due.unwrap_or(now + DELAY);
        self.due = if may_wait && now < due { Some(due) } else { None };
        self.due.is_some()
    }

    /// Returns when the jobs must go, if any are held back.
    pub(super) const fn due(&self) -> Option<Duration> {
        self.due
    }
}
