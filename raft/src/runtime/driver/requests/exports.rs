//! Copies of the whole state for clients.
//!
//! A copy must contain every command that was acknowledged before the client asked for the copy. So the node first asks
//! for a read index, as for queries (thesis §6.4). When the applier has been given all entries up to it, the state
//! machine begins the copy. The client's own thread then writes it.

use std::{fmt, io};

use super::queries::Queries;
use crate::{
    consensus::{EntryId, Membership, Snapshot, SnapshotWriter},
    runtime::{
        driver::{Driver, jobs::ApplyJob},
        request::{
            completion::Completion,
            consistency::Consistency,
            outcome::{Outcome, RefusalReason},
        },
    },
};

/// A copy of a node's state at one entry of the log, from [`Handle::export`](crate::runtime::Handle::export).
pub struct Export {
    /// The last entry that the state contains.
    pub last: EntryId,
    /// The membership of the cluster as of that entry.
    pub membership: Membership,
    /// Writes the state in the format that [`StateMachine::restore`](crate::StateMachine::restore) reads. This may take
    /// long, because the node goes on applying commands. The old state stays in memory until this has finished or is
    /// dropped.
    pub write: SnapshotWriter,
}

impl Export {
    /// Returns the state in a stored snapshot.
    pub(crate) fn of(Snapshot { last, membership, data }: Snapshot) -> Self {
        Self {
            last,
            membership,
            write: Box::new(move |output| io::copy(&mut data.open()?, output).map(drop)),
        }
    }
}

impl fmt::Debug for Export {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { last, membership, .. } = self;
        f.debug_struct("Export").field("last", last).field("membership", membership).finish_non_exhaustive()
    }
}

/// A request for the state machine to begin a copy.
pub(crate) struct ExportPlan {
    pub(crate) last: EntryId,
    pub(crate) membership: Membership,
    pub(crate) completion: Completion<Export>,
}

impl Driver {
    pub(crate) fn waiting_exports(&self) -> usize {
        self.exports.as_ref().map_or(0, |exports| exports.len())
    }

    /// Has the state copied for a client, including every command that was acknowledged before this call.
    pub(crate) fn export(&mut self, completion: Completion<Export>) {
        self.export_with(Consistency::Linearizable, completion);
    }

    pub(crate) fn export_with(&mut self, consistency: Consistency, completion: Completion<Export>) {
        if let Some(failure) = &self.failure {
            let reason = RefusalReason::StateMachineFailed { index: failure.index };
            return completion.complete(Outcome::refused(reason, self.raw.leader()));
        }
        if self.waiting_exports() >= self.options.max_pending_requests {
            self.counters.requests_refused += 1;
            return completion.complete(Outcome::refused(RefusalReason::Busy, self.raw.leader()));
        }
        let deadline = self.counters.ticks + self.options.request_timeout_ticks(self.election_ticks());
        let exports = self.exports.get_or_insert_with(|| Box::new(Queries::new()));
        exports.add((), consistency, completion.into(), deadline);
        self.schedule_exports();
    }

    /// Has the state machine begin the copies whose read index it has reached.
    pub(crate) fn schedule_exports(&mut self) {
        let last = self.handed_out;
        // While a snapshot from the leader is being written, its membership is already active, but the state machine
        // does not have its state yet. Such a copy would be inconsistent.
        if self.waiting_exports() == 0 || self.compaction.awaits_restore(last.index) {
            return;
        }
        let Some(exports) = &mut self.exports else { return };
        for ((), client) in exports.take_answerable(last.index) {
            let completion = client.expecting();
            let membership = self.raw.status().membership;
            self.apply_jobs.push(ApplyJob::Export(ExportPlan { last, membership, completion }));
        }
    }
}
