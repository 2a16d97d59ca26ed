//! Runs jobs on the state machine: applies batches, answers queries and starts snapshots.
//!
//! Commands and queries can be slow, and clients may send thousands at once, so the applier works in [time
//! slices](time_slice) and keeps the remaining work as its **backlog**. Entries and queries get a slice each,
//! so that neither can starve the other. A query may run after jobs that were queued behind it, because
//! reading a newer state is equally correct.

pub(crate) mod activity;
pub(crate) mod checkpoint;
pub(crate) mod pool;
pub(crate) mod syncer;
mod time_slice;

use std::{
    any::Any,
    collections::VecDeque,
    io,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;

use self::{
    activity::{Activity, Call},
    checkpoint::checkpoint_marker,
    syncer::Syncer,
    time_slice::TimeSlice,
};
use crate::{
    BoxError, Options, RestoreError, StartError, StateError, StateMachine,
    consensus::{
        Entries, Entry, EntryId, EntryKind, LogIndex, Membership, SnapshotData, StorageError, WriteSnapshotFn,
    },
    env::{Instant, sync::Mutex},
    epoch_header,
    error::{Component, StopReason},
    export::Export,
    job_queue::JobQueue,
    request::{
        batch::Waiter,
        outcome::{Outcome, RejectionReason, UnknownReason},
    },
    snapshotter::{SnapshotPlan, SnapshotTask},
    state_machine::extension::{EncodingBudget, Report},
    status::failure::Failure,
    util::{
        checked_write::checked_write, oneshot::WakeUp, panics::panic_message,
        resource_errors::wait_for_descriptor,
    },
};

/// A job for the state machine.
pub(crate) enum ApplyJob {
    /// Apply committed entries and respond to their clients. Each waiter is paired with the index of its
    /// first command.
    Apply { entries: Vec<Entries>, waiters: Vec<(LogIndex, Waiter)> },
    /// Answer a query. Earlier jobs contain the entries that it must observe.
    Answer(AnyQuery, Waiter),
    /// Answer a query ahead of earlier jobs, because the state is already fresh enough for it.
    AnswerFirst(AnyQuery, Waiter),
    /// Start exporting the current state, which covers the log up to `last`, to a client.
    Export { last: EntryId, membership: Box<Membership>, budget: EncodingBudget, waiter: Waiter },
    /// Replace the state with a snapshot, usually the leader's, that covers the log up to `last`.
    Restore { last: EntryId, data: SnapshotData },
    /// Start a snapshot of the current state. If the snapshot is a checkpoint marker, an earlier `Sync` job
    /// makes that state durable.
    BeginSnapshot(Box<SnapshotPlan>),
    /// Make an on-disk state machine's commits durable, in the background if possible.
    Sync,
    /// Run the final sync. Earlier jobs get one more time slice, and their unapplied entries remain in the
    /// log.
    Stop,
}

/// A type-erased query. Only the applier needs the concrete type.
pub(crate) type AnyQuery = Box<dyn Any + Send>;

/// The results of one applier run.
#[derive(Default)]
pub(crate) struct ApplyReport {
    /// The new applied index, if it changed.
    pub(crate) applied: Option<LogIndex>,
    /// The state machine's status. Set only when `applied` is.
    pub(crate) status: Report,
    /// The failure that halted the applier, if any.
    pub(crate) failure: Option<Arc<Failure>>,
    /// Whether a `Sync` job completed. Background syncs are reported by the [`Syncer`] instead.
    pub(crate) has_synced: bool,
    pub(crate) entries: u64,
    pub(crate) batches: u64,
    pub(crate) restored: u64,
    /// The number of commands whose clients got a response.
    pub(crate) responses: usize,
    /// The number of queries and exports that were answered.
    pub(crate) answers: usize,
    /// Time spent applying entries. `copy_time` is the time spent copying the state for a snapshot.
    pub(crate) apply_time: Duration,
    pub(crate) copy_time: Duration,
    /// Time spent waking clients, which may preempt the applier.
    pub(crate) wake_time: Duration,
    pub(crate) snapshot_task: Option<SnapshotTask>,
    /// The duration of this run, if it was so slow that the state machine must leave the main loop.
    pub(crate) slow_on_loop: Option<Duration>,
}

impl ApplyReport {
    /// Returns whether the run only applied entries and answered queries.
    pub(crate) fn is_routine(&self, near_deadline: Duration) -> bool {
        self.failure.is_none()
            && self.status.time_until_deadline.is_none_or(|time| time > near_deadline)
            && !self.has_synced
            && self.restored == 0
            && self.snapshot_task.is_none()
            && self.slow_on_loop.is_none()
    }
}

/// The clients waiting for jobs that the applier has dequeued. Shared so that another thread can respond to
/// them if the state machine hangs.
#[derive(Default)]
pub(crate) struct Waiters {
    /// Waiters in log order, each with the index of its first command.
    pub(super) commands: VecDeque<(LogIndex, Waiter)>,
    pub(super) queries: VecDeque<(AnyQuery, Waiter)>,
    /// The client waiting for the query or export in progress.
    pub(super) current: Option<Waiter>,
}

/// Owns a node's state machine and executes its jobs. May be called on any thread.
pub(crate) struct Applier<S: StateMachine> {
    /// Runs background syncs. If `None`, syncs block the applier. This field is dropped before the state
    /// machine, which a running sync may still use.
    pub(crate) syncer: Option<Syncer>,
    state_machine: S,
    pub(super) waiters: Arc<Mutex<Waiters>>,
    /// Entries that did not fit into earlier time slices.
    backlog: VecDeque<Entries>,
    /// Whether a client is waiting for any entry in the backlog.
    is_awaited: bool,
    /// Outcomes in the current batch that clients may be waiting for.
    outcomes: Vec<(LogIndex, Outcome<S::Reply>)>,
    /// The index of the command that is being applied.
    applying: Option<LogIndex>,
    /// The last applied entry. After a restart, entries up to this one may be delivered again and are
    /// skipped.
    pub(crate) applied_id: EntryId,
    /// The last entry passed to the state machine. Most state machines see only commands and snapshots.
    last_seen: LogIndex,
    /// The snapshot that a new node [has restored](Self::restore_initial_state), until its first one begins.
    initial_snapshot: Option<Bytes>,
    /// Whether this is an [on-disk state machine](StateMachine::recover).
    pub(crate) is_durable: bool,
    /// See [`Options::epoch`](crate::Options::epoch).
    epoch: u64,
    /// The epoch in the [header](epoch_header) of the last snapshot, which later snapshots carry forward.
    imported_epoch: u64,
    /// Whether snapshots start with that header. A `Server`'s epoch is part of its state instead.
    uses_epoch_header: bool,
    pub(super) activity: Arc<Activity>,
    /// Whether entries were applied since the end of the last batch.
    is_in_batch: bool,
    /// Whether a run has failed. The state machine is not called again.
    has_failed: bool,
}

/// An [`Applier`] with its state machine type erased.
pub(crate) trait AnyApplier: Send {
    /// Executes the backlog, then the jobs currently in `queue`. Entries from consecutive jobs form one
    /// batch. Entries and queries each get a time budget of `slice`.
    ///
    /// # Errors
    /// Returns a [`StopReason`] if the state machine cannot be restored, does not recognize a command,
    /// returns an error, or panics. Later runs do nothing.
    fn run(&mut self, queue: &JobQueue<ApplyJob>, slice: Duration) -> Result<ApplyReport, StopReason>;

    /// Returns whether there is work left for another run.
    fn has_backlog(&self) -> bool;
}

impl<S: StateMachine> AnyApplier for Applier<S> {
    fn run(&mut self, queue: &JobQueue<ApplyJob>, slice: Duration) -> Result<ApplyReport, StopReason> {
        if self.has_failed {
            return Ok(ApplyReport::default());
        }
        let end = catch_unwind(AssertUnwindSafe(|| self.run_slice(queue, slice)));
        self.activity.end();
        self.has_failed = !matches!(end, Ok(Ok(_)));
        end.unwrap_or_else(|payload| match self.applying {
            Some(index) => {
                Err(StopReason::CommandPanicked { index, message: panic_message(&*payload).into() })
            }
            None => Err(StopReason::panicked(Component::StateMachine, &*payload)),
        })
    }

    fn has_backlog(&self) -> bool {
        !self.has_failed && (!self.backlog.is_empty() || !self.waiters.lock().queries.is_empty())
    }
}

impl<S: StateMachine> Applier<S> {
    pub(crate) fn new(state_machine: S, options: &Options) -> Self {
        Self {
            syncer: None,
            state_machine,
            waiters: Arc::default(),
            backlog: VecDeque::new(),
            is_awaited: false,
            outcomes: Vec::new(),
            applying: None,
            applied_id: EntryId::ZERO,
            last_seen: LogIndex::ZERO,
            initial_snapshot: None,
            is_durable: false,
            epoch: options.epoch,
            imported_epoch: 0,
            uses_epoch_header: !options.overrides.is_managed,
            activity: Arc::default(),
            is_in_batch: false,
            has_failed: false,
        }
    }

    #[cfg(test)]
    pub(crate) const fn state_machine(&self) -> &S {
        &self.state_machine
    }

    /// Returns the state machine's report, with the highest epoch that this node knows.
    pub(crate) fn report(&mut self) -> Report {
        let report = self.state_machine.extension().map(|extension| extension.report()).unwrap_or_default();
        let epoch = report.epoch.max(self.epoch).max(self.imported_epoch);
        Report { epoch, ..report }
    }

    /// Removes the header from a snapshot's data, if there is one, and adopts its epoch.
    fn take_epoch_header(&mut self, data: &mut SnapshotData) -> Result<(), StorageError> {
        if self.uses_epoch_header {
            let epoch = Component::Storage.call(|| wait_for_descriptor(|| epoch_header::take(data)))?;
            self.imported_epoch = self.imported_epoch.max(epoch.unwrap_or_default());
        }
        Ok(())
    }

    fn failure(&mut self) -> Option<&Arc<Failure>> {
        self.state_machine.extension()?.failure()
    }

    fn sync(&mut self) -> Result<(), StateError> {
        if self.is_durable { self.state_machine.sync().map_err(StateError::new) } else { Ok(()) }
    }

    /// Waits for the background sync, if any, and returns its result.
    fn wait_for_sync(&self) -> Result<(), StopReason> {
        self.syncer.as_ref().map_or(Ok(()), Syncer::wait)
    }

    /// Starts a background sync, falling back to a blocking sync on this thread.
    fn begin_sync(&mut self, report: &mut ApplyReport) -> Result<(), StopReason> {
        self.wait_for_sync()?;
        if let Some(syncer) = &mut self.syncer
            && let Some(sync) = self.state_machine.begin_sync().map_err(StateError::new)?
            && syncer.begin(sync, Arc::clone(&self.activity)).is_ok()
        {
            return Ok(());
        }
        self.sync()?;
        report.has_synced = true;
        Ok(())
    }

    fn restore(&mut self, last: EntryId, data: &SnapshotData) -> Result<(), StartError> {
        let open = || wait_for_descriptor(|| data.open());
        let mut contents = Component::Storage.call(open).map_err(StorageError::Io)?;
        self.state_machine.restore(last, &mut *contents).map_err(RestoreError::new)?;
        self.initial_snapshot = None;
        self.applied_id = last;
        self.last_seen = last.index;
        self.state_machine.end_batch().map_err(StateError::new)?;
        Ok(self.sync()?)
    }

    /// Replaces the state of a new node with what a restart will restore from its initial snapshot. If no snapshot of
    /// the state succeeds, the node reports that when it takes its first, and a restart begins with the same state.
    pub(crate) fn restore_initial_state(&mut self) -> Result<(), StartError> {
        let mut bytes = Vec::new();
        let write = AssertUnwindSafe(|| self.state_machine.snapshot()(&mut bytes));
        if matches!(catch_unwind(write), Ok(Ok(()))) {
            let bytes = Bytes::from(bytes);
            self.restore(EntryId::ZERO, &bytes.clone().into())?;
            self.initial_snapshot = Some(bytes);
        }
        Ok(())
    }

    fn run_slice(&mut self, queue: &JobQueue<ApplyJob>, slice: Duration) -> Result<ApplyReport, StopReason> {
        let mut report = ApplyReport::default();
        while let Some((query, waiter)) = queue.with_jobs(take_urgent_query) {
            self.waiters.lock().queries.push_back((query, waiter));
        }
        let is_last = queue.with_jobs(|jobs| matches!(jobs.back(), Some(ApplyJob::Stop)));
        // Leave newly arriving jobs for the next run, so that they do not delay the responses to earlier
        // ones.
        let mut due = queue.with_jobs(|jobs| jobs.len());
        let mut for_queries = TimeSlice::new(slice);
        self.answer(&mut for_queries, &mut report);
        let mut for_entries = TimeSlice::new(slice);
        self.apply(&mut for_entries, &mut report)?;
        while due > 0
            && !for_entries.is_over()
            && let Some(job) = queue.with_jobs(VecDeque::pop_front)
        {
            due -= 1;
            self.execute(job, &mut report)?;
            self.answer(&mut for_queries, &mut report);
            self.apply(&mut for_entries, &mut report)?;
        }
        self.end_batch(&mut report)?;
        if is_last {
            self.backlog.clear();
            let waiters = std::mem::take(&mut *self.waiters.lock());
            // Dropping waiters runs client callbacks, so the lock must not be held.
            drop(waiters);
            if let Some(stop) = queue.abandon().pop_back() {
                self.execute(stop, &mut report)?;
            }
        }
        report.failure = self.failure().cloned();
        if report.applied.is_some() {
            report.status = self.report();
        }
        Ok(report)
    }

    /// Executes a job. Entries and queries are only added to the backlog.
    fn execute(&mut self, job: ApplyJob, report: &mut ApplyReport) -> Result<(), StopReason> {
        debug_assert!(self.backlog.is_empty(), "earlier entries must be applied before a job starts");
        match job {
            ApplyJob::Apply { entries, waiters } => {
                self.is_awaited = !waiters.is_empty();
                self.waiters.lock().commands.extend(waiters);
                self.backlog.extend(entries);
            }
            ApplyJob::Answer(query, waiter) | ApplyJob::AnswerFirst(query, waiter) => {
                self.waiters.lock().queries.push_back((query, waiter));
                self.end_batch(report)?;
            }
            ApplyJob::Export { last, membership, budget, waiter } => {
                self.waiters.lock().current = Some(waiter);
                self.begin(Call::Snapshot, report)?;
                let outcome = match self.failure().map(|failure| failure.index) {
                    Some(index) => Outcome::rejected(RejectionReason::StateMachineFailed { index }, None),
                    None => Outcome::Applied(Export {
                        last,
                        membership: *membership,
                        epoch: self.report().epoch,
                        write: self.copy(last, Some(&budget))?,
                    }),
                };
                report.answers += 1;
                drop(self.complete_current([outcome]));
            }
            ApplyJob::Restore { last, mut data } => {
                self.begin(Call::Restore, report)?;
                self.wait_for_sync()?;
                self.take_epoch_header(&mut data)?;
                // If the log lost entries, the state may be newer than the snapshot and must not be rolled
                // back.
                if last >= self.applied_id {
                    self.restore(last, &data)?;
                    self.activity.on_applied(last.index);
                    report.restored += 1;
                }
                report.applied = Some(last.index);
            }
            ApplyJob::BeginSnapshot(plan) => {
                self.begin(Call::Snapshot, report)?;
                let begin = Instant::now();
                let mut write = self.begin_snapshot(&plan)?;
                if self.uses_epoch_header {
                    write = epoch_header::prepend(self.imported_epoch, write);
                }
                report.copy_time = begin.elapsed();
                report.snapshot_task = Some(SnapshotTask { plan: *plan, write });
            }
            ApplyJob::Sync => {
                self.begin(Call::Sync, report)?;
                self.begin_sync(report)?;
            }
            ApplyJob::Stop => {
                self.begin(Call::Sync, report)?;
                self.wait_for_sync()?;
                self.sync()?;
            }
        }
        Ok(())
    }

    /// Prepares for a state machine call that must not observe a partial batch.
    fn begin(&mut self, call: Call, report: &mut ApplyReport) -> Result<(), StopReason> {
        self.end_batch(report)?;
        self.activity.begin(call);
        Ok(())
    }

    /// Delivers the outcome, if any, of the current query or export. Dropping the result wakes the client.
    fn complete_current<T: Send + 'static>(
        &self,
        outcomes: impl IntoIterator<Item = Outcome<T>>,
    ) -> Vec<WakeUp> {
        // Release the lock before delivering the outcome, because the client's callback may be slow.
        let waiter = self.waiters.lock().current.take();
        waiter.map_or_else(Vec::new, |waiter| waiter.complete(outcomes))
    }

    /// Starts a snapshot and returns the function that writes it. For an on-disk state machine, the log needs
    /// only a checkpoint marker.
    fn begin_snapshot(&mut self, plan: &SnapshotPlan) -> Result<WriteSnapshotFn, StopReason> {
        if self.failure().is_some() {
            // The driver requested the snapshot before it learned of the failure.
            return Ok(Box::new(|_| Err(io::Error::other("the state machine has failed"))));
        }
        if let Some(bytes) = self.initial_snapshot.take()
            && self.last_seen == LogIndex::ZERO
        {
            return Ok(Box::new(move |output| output.write_all(&bytes)));
        }
        if self.is_durable && plan.saver.is_some() {
            let sync = self.syncer.as_ref().and_then(|syncer| syncer.latest.clone());
            return Ok(checkpoint_marker(plan.last.index, self.last_seen, sync));
        }
        self.copy(plan.last, None)
    }

    /// Returns a copy of the current state, which covers the log up to `last`. An on-disk state machine is
    /// synced first, so that its files contain the complete state. `export` is `None` for a snapshot.
    fn copy(
        &mut self,
        last: EntryId,
        export: Option<&EncodingBudget>,
    ) -> Result<WriteSnapshotFn, StopReason> {
        if last < self.applied_id {
            // The log lost entries that the leader has not retransmitted yet.
            return Ok(Box::new(|_| Err(io::Error::other("the state machine is ahead of the log"))));
        }
        self.wait_for_sync()?;
        self.sync()?;
        let export = export.and_then(|budget| self.state_machine.extension()?.export(budget));
        let write = export.unwrap_or_else(|| self.state_machine.snapshot());
        Ok(Box::new(move |output| checked_write(output, &write)))
    }

    /// Applies entries from the backlog until the time slice expires.
    fn apply(&mut self, slice: &mut TimeSlice, report: &mut ApplyReport) -> Result<(), StopReason> {
        if self.backlog.is_empty() {
            return Ok(());
        }
        self.is_in_batch = true;
        self.activity.begin(Call::Apply);
        let begin = Instant::now();
        while !slice.is_over()
            && let Some(entries) = self.backlog.pop_front()
        {
            for entry in &entries {
                let outcome = if entry.id > self.applied_id {
                    self.apply_entry(entry)?
                } else {
                    Outcome::Unknown(UnknownReason::CoveredBySnapshot)
                };
                if self.is_awaited {
                    self.outcomes.push((entry.id.index, outcome));
                }
                report.applied = Some(entry.id.index);
                report.entries += 1;
                slice.end_call(&self.activity);
                if slice.is_over() {
                    if let Some(last) = entries.last_id()
                        && last != entry.id
                    {
                        self.backlog.push_front(entries.slice(entry.id.index.next(), last.index));
                    }
                    break;
                }
            }
        }
        self.applying = None;
        report.apply_time += begin.elapsed();
        Ok(())
    }

    /// Applies an entry. If the state machine skips it, the outcome is unknown, because the entry may still
    /// be applied after a restart.
    fn apply_entry(&mut self, entry: &Entry) -> Result<Outcome<S::Reply>, StopReason> {
        debug_assert!(self.applying < Some(entry.id.index), "entries must be applied in log order");
        let index = entry.id.index;
        self.applying = Some(index);
        let result = if self.failure().is_none() { self.call_apply(entry) } else { Ok(None) };
        // The state machine may have halted before this entry, or because of it.
        if let Some(failure) = self.failure() {
            return Ok(Outcome::Unknown(UnknownReason::StateMachineFailed { index: failure.index }));
        }
        let response = result.map_err(|error| match error.downcast() {
            Ok(error) => StopReason::UnknownCommand { index, error: Arc::new(*error) },
            Err(error) => StateError::new(error).into(),
        })?;
        self.applied_id = entry.id;
        // Updating the index per entry also shows that a long batch is making progress.
        self.activity.on_applied(index);
        // No client waits for an entry without a response, so `Undecided` is only a placeholder.
        Ok(response.map_or(Outcome::Unknown(UnknownReason::Undecided), Outcome::Applied))
    }

    fn call_apply(&mut self, entry: &Entry) -> Result<Option<S::Reply>, BoxError> {
        let is_intercepted = match self.state_machine.extension() {
            Some(extension) => extension.intercept(entry)?,
            None => false,
        };
        if !is_intercepted && entry.kind() != EntryKind::Normal {
            return Ok(None);
        }
        self.last_seen = entry.id.index;
        if is_intercepted { Ok(None) } else { self.state_machine.apply(entry.id, entry.data()).map(Some) }
    }

    /// Finishes the batch, then delivers the responses to the clients.
    fn end_batch(&mut self, report: &mut ApplyReport) -> Result<(), StopReason> {
        if !self.is_in_batch {
            return Ok(());
        }
        self.is_in_batch = false;
        self.state_machine.end_batch().map_err(StateError::new)?;
        report.batches += 1;
        if let Some(index) = self.failure().map(|failure| failure.index) {
            // A failed transaction also rolls back commands whose `apply` succeeded.
            for (_, outcome) in self.outcomes.iter_mut().filter(|(entry, _)| *entry >= index) {
                *outcome = Outcome::Unknown(UnknownReason::StateMachineFailed { index });
            }
        }
        let Some(&(last, _)) = self.outcomes.last() else { return Ok(()) };
        // Release the lock before delivering the outcomes, because client callbacks may be slow.
        let waiters = self.waiters.lock().take_commands(last);
        let mut outcomes = std::mem::take(&mut self.outcomes).into_iter();
        let mut wakes = Vec::new();
        for (first, waiter) in waiters {
            report.responses += waiter.count();
            let own = outcomes.by_ref().skip_while(|(index, _)| *index < first).map(|(_, outcome)| outcome);
            wakes.extend(waiter.complete(own));
        }
        wake_clients(wakes, report);
        Ok(())
    }

    /// Answers pending queries until the time slice expires.
    fn answer(&mut self, slice: &mut TimeSlice, report: &mut ApplyReport) {
        let mut wakes = Vec::new();
        while !slice.is_over()
            && let Some(query) = self.next_query()
        {
            debug_assert!(!self.is_in_batch, "queries must not observe a partial batch");
            self.activity.begin(Call::Query);
            let answer = query.downcast().ok().map(|query| self.state_machine.query(*query));
            report.answers += 1;
            wakes.extend(self.complete_current(answer.map(Outcome::Applied)));
            slice.end_call(&self.activity);
        }
        wake_clients(wakes, report);
    }

    fn next_query(&self) -> Option<AnyQuery> {
        let mut waiters = self.waiters.lock();
        let (query, waiter) = waiters.queries.pop_front()?;
        waiters.current = Some(waiter);
        Some(query)
    }
}

/// Wakes the clients of completed tickets. Call this once all are complete. A client that waits for many responses then finds
/// them all at once, instead of competing with this thread for the CPU after each one.
fn wake_clients(wakes: Vec<WakeUp>, report: &mut ApplyReport) {
    if !wakes.is_empty() {
        let begin = Instant::now();
        drop(wakes);
        report.wake_time += begin.elapsed();
    }
}

/// Removes the oldest query that need not wait for earlier jobs.
fn take_urgent_query(jobs: &mut VecDeque<ApplyJob>) -> Option<(AnyQuery, Waiter)> {
    let position = jobs.iter().position(|job| matches!(job, ApplyJob::AnswerFirst(..)))?;
    let ApplyJob::AnswerFirst(query, waiter) = jobs.remove(position)? else { return None };
    Some((query, waiter))
}

impl Waiters {
    /// Takes the waiters for commands up to `last`, splitting a batch that extends beyond it.
    fn take_commands(&mut self, last: LogIndex) -> Vec<(LogIndex, Waiter)> {
        let count = self.commands.partition_point(|(first, _)| *first <= last);
        let mut taken: Vec<_> = self.commands.drain(..count).collect();
        if let Some((first, waiter)) = taken.last_mut() {
            let applied = usize::try_from(last.next().0 - first.0).unwrap_or(usize::MAX);
            if applied < waiter.count() {
                let front = waiter.split_front(applied);
                let rest = std::mem::replace(waiter, front);
                self.commands.push_front((last.next(), rest));
            }
        }
        taken
    }
}

#[cfg(test)]
mod tests;
