//! The jobs that the [`Driver`](super::Driver) gives to the writer and to the applier, and their reports.

use std::{any::Any, ops::Range, sync::Arc, time::Duration};

use super::{
    requests::{exports::ExportPlan, queries::Asked},
    snapshot::{SnapshotPlan, SnapshotTask, rebuild::RebuildJob},
};
use crate::{
    consensus::{Entries, Entry, EntryId, LogIndex, Ready, Snapshot, SnapshotData, StorageError},
    runtime::{
        driver::call_times::CallTimes,
        request::{
            completion::ReplySender,
            outcome::{Outcome, UnknownReason},
        },
        status::failure::Failure,
    },
    state_machine::SessionUsage,
};

/// A job for the storage, from [`Driver::take_write_jobs`](super::Driver::take_write_jobs) to
/// the [`Writer`](super::writer::Writer).
#[derive(Debug)]
pub(crate) enum WriteJob {
    /// Write the contents of a `Ready`: its snapshot, its entries and its hard state. The other fields were taken out,
    /// except for the number and `must_sync`.
    Write(Box<Ready>),
    /// Install a snapshot that was saved before, and compact the log: see
    /// [`StorageWriter::compact`](crate::StorageWriter::compact).
    Compact {
        /// The snapshot. Boxed, so that queues of the usual writes take little memory.
        snapshot: Box<Snapshot>,
        /// The number of entries that stay in the log although the snapshot contains them.
        keep: u64,
        /// See [`StorageWriter::retain_kept_entries`](crate::StorageWriter::retain_kept_entries).
        retention_bytes: u64,
    },
    /// Storage was [full](StorageError::Full). Try the waiting writes again.
    ReclaimSpace,
}

impl WriteJob {
    /// Returns the size of the entries that this job writes.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Write(ready) => ready.entries.iter().map(Entries::bytes).sum(),
            Self::Compact { .. } | Self::ReclaimSpace => 0,
        }
    }
}

/// The writer's report, from the [`Writer`](super::writer::Writer) to
/// [`Driver::on_written`](super::Driver::on_written).
#[derive(Debug, Default)]
pub(crate) struct WriteReport {
    /// The number of the last `Ready` that was written. This one and all before it are durable.
    pub(crate) number: u64,
    pub(crate) readys: u64,
    pub(crate) entries: u64,
    pub(crate) syncs: u64,
    /// The result of installing a snapshot, if there was one: the last index that it contains.
    pub(crate) compacted: Option<Result<LogIndex, StorageError>>,
    /// If the storage is full, the reason.
    pub(crate) shortage: Option<String>,
    /// The time that the storage took.
    pub(crate) took: Duration,
}

/// A job for the state machine, from [`Driver::take_apply_jobs`](super::Driver::take_apply_jobs) to
/// the [`Applier`](super::applier::Applier).
pub(crate) enum ApplyJob {
    /// Apply committed entries, and pass the responses to the clients.
    Apply(CommittedEntries),
    /// Answer queries. Jobs are executed in order, and the entries that these queries must see were in earlier jobs.
    Answer(Asked),
    /// Replace the state with a snapshot from the leader.
    Restore {
        /// The last entry that the snapshot contains.
        last: EntryId,
        /// The state.
        data: SnapshotData,
    },
    /// Replace a wrong state with a copy from another node. The copy contains some of the entries in later jobs.
    Rebuild(Box<RebuildJob>),
    /// Begin a snapshot of the current state.
    BeginSnapshot(SnapshotPlan),
    /// Begin a copy of the current state for a client.
    Export(ExportPlan),
    /// Make the commits of a state machine that stores its state itself durable. The driver does not create this job.
    /// The applier's thread does, so that the loop of an idle node need not wake up.
    Sync,
}

/// The queries that a client has made together. Only the applier needs their type.
pub(crate) struct Questions(Box<dyn Any + Send>);

/// The queries that a client has made together.
pub(crate) enum TypedQuestions<Q> {
    One(Q),
    /// Several queries, which are answered in this order.
    Many(Vec<Q>),
}

impl Questions {
    /// Creates a single query. `Q` must be the type of the state machine's queries.
    pub(crate) fn one<Q: Send + 'static>(query: Q) -> Self {
        Self(Box::new(TypedQuestions::One(query)))
    }

    /// Creates several queries, which are answered in this order.
    pub(crate) fn many<Q: Send + 'static>(queries: Vec<Q>) -> Self {
        Self(Box::new(TypedQuestions::Many(queries)))
    }

    /// Returns the queries, or `None` if they are of another type.
    pub(super) fn into_typed<Q: 'static>(self) -> Option<TypedQuestions<Q>> {
        self.0.downcast().ok().map(|questions| *questions)
    }
}

/// Committed entries, and the clients that wait for them.
pub(crate) struct CommittedEntries {
    /// The entries, in the order of the log.
    pub(crate) runs: Vec<Entries>,
    /// The indexes of the commands for which clients wait. Adjacent ones are joined to one range.
    pub(crate) awaited: Vec<Range<LogIndex>>,
    /// The clients that wait for these commands, in the same order. Each waits for as many commands as it has requests.
    pub(crate) clients: Vec<ReplySender>,
}

impl CommittedEntries {
    /// No entries yet.
    pub(crate) const EMPTY: Self = Self { runs: Vec::new(), awaited: Vec::new(), clients: Vec::new() };

    /// Adds a client that waits for `entries`. They must come after those that were added before.
    pub(crate) fn add_client(&mut self, entries: &[Entry], client: ReplySender) {
        let (Some(first), Some(last)) = (entries.first(), entries.last()) else { return };
        debug_assert_eq!(client.count(), entries.len(), "a client waits for one response for each entry");
        let end = last.id.index.next();
        match self.awaited.last_mut().filter(|before| before.end == first.id.index) {
            Some(before) => before.end = end,
            None => self.awaited.push(first.id.index..end),
        }
        self.clients.push(client);
    }

    /// Returns the entries after `index`, without their clients. `None` if there are none.
    pub(crate) fn after(&self, index: LogIndex) -> Option<Self> {
        let rest_of = |run: &Entries| {
            let (first, last) = (run.first_id()?.index, run.last_id()?.index);
            (last > index).then(|| run.slice(first.max(index.next()), last))
        };
        let runs: Vec<_> = self.runs.iter().filter_map(rest_of).collect();
        let awaited = self.awaited.iter().map(|range| range.start.max(index.next())..range.end);
        let awaited = awaited.filter(|range| !range.is_empty()).collect();
        (!runs.is_empty()).then_some(Self { runs, awaited, clients: Vec::new() })
    }

    /// Gives an unknown outcome to the clients of the commands up to `last`, which the state machine contains without
    /// having applied them. Returns the number of these commands.
    pub(crate) fn pass_over(&mut self, last: LogIndex) -> usize {
        let mut passed = 0;
        for range in self.awaited.iter_mut().take_while(|range| range.start <= last) {
            let start = range.end.min(last.next());
            passed += usize::try_from(start.0 - range.start.0).unwrap_or_default();
            range.start = start;
        }
        let mut rest = passed;
        if passed > 0 {
            self.clients.retain_mut(|client| {
                let count = rest.min(client.count());
                rest -= count;
                client.split_front(count).fail(Outcome::Unknown(UnknownReason::PassedBySnapshot));
                client.count() > 0
            });
        }
        passed
    }
}

/// The applier's report, from the [`Applier`](super::applier::Applier) to
/// [`Driver::on_applied`](super::Driver::on_applied).
#[derive(Default)]
pub(crate) struct ApplyReport {
    /// The index of the last entry that the state machine contains, if it has changed.
    pub(crate) applied: Option<LogIndex>,
    /// See [`StateMachine::epoch`](crate::StateMachine::epoch).
    pub(crate) epoch: u64,
    /// See [`StateMachine::next_deadline`](crate::StateMachine::next_deadline). Like the next field, it is set only together with `applied`.
    pub(crate) next_deadline: Option<Duration>,
    /// See [`StateMachine::session_usage`](crate::StateMachine::session_usage).
    pub(crate) session_usage: Option<SessionUsage>,
    /// Why the applier is halted, if it is.
    pub(crate) failure: Option<Arc<Failure>>,
    pub(crate) entries: u64,
    pub(crate) batches: u64,
    pub(crate) restored: u64,
    /// The number of commands whose clients got a response.
    pub(crate) responses: usize,
    /// The number of queries that were answered.
    pub(crate) answers: usize,
    pub(crate) snapshot_task: Option<Box<SnapshotTask>>,
    pub(crate) times: CallTimes,
    /// How long the applier has applied entries without reaching the end of its backlog. Zero if it has none.
    pub(crate) behind: Duration,
}
