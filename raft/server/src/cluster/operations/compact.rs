//! Frees the disk space of this server's logs now, instead of at the next automatic snapshot.

use super::Operations;
use crate::{
    admin::{AdminError, BlockedOn, RejectionCause, rejected},
    consensus::LogIndex,
    log::internals::LogRepair as _,
    node::{Outcome, internals::HandleExt as _},
    replica::Replica,
    services::{OPERATION_TIMEOUT, RESPONSE_TIMEOUT},
    sessions::SessionCommand,
    task::{block_on, join_all, timeout},
};

/// The number of replicas that take a snapshot at the same time. Each needs a copy of its state.
const CONCURRENT_GROUPS: usize = 8;

/// How often a no-op entry is proposed before the group counts as unavailable.
const PROPOSALS: usize = 2;

impl Operations {
    /// Makes each replica take two snapshots. The log keeps the snapshot before the current one, and frees a
    /// segment only with a write after the one that made it obsolete.
    pub(super) fn compact(&self, blocked_on: &BlockedOn) -> Result<(), AdminError> {
        let mut replicas: Vec<_> =
            self.replicas.all().into_iter().map(|it| (it, Ok(LogIndex::ZERO))).collect();
        for _ in 0..2 {
            for chunk in replicas.chunks_mut(CONCURRENT_GROUPS) {
                blocked_on.set(format!("{} is taking a snapshot", self.metadata.describe(chunk[0].0.group)));
                block_on(join_all(chunk.iter_mut().map(async |(replica, snapshot)| {
                    if let Ok(previous) = *snapshot {
                        *snapshot = take_snapshot(replica, previous).await;
                    }
                })));
            }
        }
        let log = self.runtime.log().ok_or(AdminError::Aborted)?;
        log.await_removals().map_err(|_| AdminError::Aborted)?;
        self.watchdog.measure_disk(&log);
        let mut failures = replicas.iter().filter_map(|(replica, it)| Some((replica.group, it.err()?)));
        let Some((group, reason)) = failures.next() else { return Ok(()) };
        let more =
            Some(failures.count()).filter(|more| *more > 0).map(|more| format!(" (and {more} more groups)"));
        let group = self.metadata.describe(group);
        let problem = format!("{group} {reason}{}", more.unwrap_or_default());
        rejected(RejectionCause::Unhealthy, self.name_full_disk(problem))
    }
}

/// Takes a snapshot that is newer than `previous`, and drops all entries that it covers. Returns its index.
async fn take_snapshot(replica: &Replica, previous: LogIndex) -> Result<LogIndex, &'static str> {
    if replica.failed_at().is_some() {
        return Err("has a failed state machine");
    }
    // A new snapshot needs a new entry.
    for _ in 0..PROPOSALS {
        let noop = timeout(RESPONSE_TIMEOUT, replica.submit(SessionCommand::AdvanceTime.encode())).await;
        if noop.is_some_and(|outcome| outcome.applied().is_some()) {
            let last = replica.node.last_applied().max(previous.next());
            let stored = timeout(OPERATION_TIMEOUT, replica.node.discard_log(last)).await;
            return stored.and_then(Outcome::applied).ok_or("cannot take a snapshot; see the server's log");
        }
    }
    Err("cannot commit and apply a new entry; see `quorate status`")
}
