//! Copies of the whole state for clients.
//!
//! A copy must contain every command that was acknowledged before the client asked for the copy. So the node first asks
//! for a read index, as for queries (thesis §6.4). When the applier has been given all entries up to it, the state
//! machine begins the copy. The client's own thread then writes it.

use std::fmt;

use crate::{
    consensus::{EntryId, LogIndex, Membership, NodeId, Read, ReadId, ReadOutcome, SnapshotWriter},
    runtime::{
        driver::{Driver, jobs::ApplyJob},
        request::{
            completion::Completion,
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
    /// Writes the state in the format that [`StateMachine::restore`](crate::StateMachine::restore) reads. This may take long, because the node goes
    /// on applying commands. The old state stays in memory until this has finished or is dropped.
    pub write: SnapshotWriter,
}

impl fmt::Debug for Export {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { last, membership, .. } = self;
        f.debug_struct("Export").field("last", last).field("membership", membership).finish_non_exhaustive()
    }
}

/// A request for the state machine to begin a copy.
pub struct ExportPlan {
    pub(crate) last: EntryId,
    pub(crate) membership: Membership,
    pub(crate) completion: Completion<Export>,
}

/// The clients whose copy has not begun yet.
#[derive(Default)]
pub(crate) struct Exports(Vec<Waiting>);

struct Waiting {
    completion: Completion<Export>,
    stage: Stage,
    /// The last tick in which the client still waits for the copy.
    deadline: u64,
}

#[derive(PartialEq, Eq)]
enum Stage {
    /// No read index was asked for yet because there was no leader, or the answer was lost.
    Unasked,
    Asked(ReadId),
    /// The copy must contain everything up to this entry.
    Known(LogIndex),
}

impl Exports {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Handles the outcome of a read.
    pub(crate) fn on_read(&mut self, read: Read) {
        for waiting in self.0.iter_mut().filter(|waiting| waiting.stage == Stage::Asked(read.id)) {
            waiting.stage = match read.outcome {
                ReadOutcome::At(index) => Stage::Known(index),
                ReadOutcome::Lost => Stage::Unasked,
            };
        }
    }

    fn refuse_late(&mut self, now: u64, leader: Option<NodeId>) {
        for late in self.0.extract_if(.., |waiting| waiting.deadline < now) {
            late.completion.complete(Outcome::refused(RefusalReason::ReadTimeout, leader));
        }
    }

    /// Drops all requests because the node stops. Dropping a [`Completion`] tells its client.
    pub(crate) fn end_all(&mut self) {
        self.0.clear();
    }
}

impl Driver {
    /// Has the state copied for a client, including every command that was acknowledged before this call.
    pub fn export(&mut self, completion: Completion<Export>) {
        if self.exports.0.len() >= self.options.max_pending_requests {
            self.counters.requests_refused += 1;
            return completion.complete(Outcome::refused(RefusalReason::Busy, self.raw.leader()));
        }
        let deadline = self.counters.ticks + u64::from(self.options.read_timeout_ticks);
        self.exports.0.push(Waiting { completion, stage: Stage::Unasked, deadline });
        self.ask_for_exports();
    }

    /// Refuses requests that have timed out, and asks for a read index again where there was no answer.
    pub(crate) fn tick_exports(&mut self) {
        self.exports.refuse_late(self.counters.ticks, self.raw.leader());
        self.ask_for_exports();
    }

    fn ask_for_exports(&mut self) {
        let mut unasked =
            self.exports.0.iter_mut().filter(|waiting| waiting.stage == Stage::Unasked).peekable();
        if unasked.peek().is_some()
            && let Ok(id) = self.raw.read_index()
        {
            unasked.for_each(|waiting| waiting.stage = Stage::Asked(id));
        }
    }

    /// Has the state machine begin the copies whose read index it has reached.
    pub(crate) fn schedule_exports(&mut self) {
        let last = self.handed_out;
        // While a snapshot from the leader is being written, its membership is already active, but the state machine
        // does not have its state yet. Such a copy would be inconsistent.
        if self.exports.is_empty() || self.compaction.awaits_restore(last.index) {
            return;
        }
        let is_due =
            |waiting: &mut Waiting| matches!(waiting.stage, Stage::Known(index) if index <= last.index);
        for Waiting { completion, .. } in self.exports.0.extract_if(.., is_due) {
            let membership = self.raw.status().membership;
            self.apply_jobs.push(ApplyJob::Export(ExportPlan { last, membership, completion }));
        }
    }
}
