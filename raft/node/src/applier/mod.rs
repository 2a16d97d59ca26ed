//! Executes jobs with the state machine: applies batches, answers queries, and begins snapshots.
//!
//! A command or a query may take long, and clients may send thousands at once. So the applier works in [time
//! slices](time_slice), and keeps the rest as its **backlog**. Entries and queries have a slice each, so that
//! neither can starve the other. A query may be answered later than its place among the jobs, because a newer
//! state is as correct.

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

use self::{
    activity::{Activity, Call},
    checkpoint::checkpoint_marker,
    syncer::Syncer,
    time_slice::TimeSlice,
};
use crate::{
    BoxError, RestoreError, StartError, StateError, StateMachine,
    consensus::{
        Entries, Entry, EntryId, EntryKind, LogIndex, Membership, SnapshotData, StorageError, WriteSnapshotFn,
    },
    env::{Instant, sync::Mutex},
    error::{Component, StopReason},
    export::Export,
    extension::Report,
    job_queue::JobQueue,
    request::{
        batch::Waiter,
        outcome::{Outcome, RejectionReason, UnknownReason},
        ticket::WakeUp,
    },
    snapshotter::{SnapshotPlan, SnapshotTask},
    status::failure::Failure,
    util::{panics::panic_message, resource_errors::wait_for_descriptor},
};

/// A job for the state machine.
pub(crate) enum ApplyJob {
    /// Apply committed entries, and pass the responses to the clients. Each waiter has the index of its first
    /// command.
    Apply { entries: Vec<Entries>, waiters: Vec<(LogIndex, Waiter)> },
    /// Answer a query. The entries that it must see were in earlier jobs.
    Answer(AnyQuery, Waiter),
    /// Answer a query for which the state is new enough already, without waiting for earlier jobs.
    AnswerFirst(AnyQuery, Waiter),
    /// Begin a copy of the current state, which contains the log up to `last`, for a client.
    Export { last: EntryId, membership: Box<Membership>, waiter: Waiter },
    /// Replace the state with a snapshot from the leader, which contains the log up to `last`.
    Restore { last: EntryId, data: SnapshotData },
    /// Begin a snapshot of the current state. For a checkpoint marker, an earlier `Sync` covers that state.
    BeginSnapshot(Box<SnapshotPlan>),
    /// Make the commits of a state machine that stores its state itself durable, if possible on another thread.
    Sync,
    /// Sync for the last time. Earlier jobs get one more time slice. The rest of their entries stays in the log.
    Stop,
}

/// A query. Only the applier needs its type.
pub(crate) type AnyQuery = Box<dyn Any + Send>;

/// What the applier has done in one run.
#[derive(Default)]
pub(crate) struct ApplyReport {
    /// The index of the last entry that the state machine contains, if it has changed.
    pub(crate) applied: Option<LogIndex>,
    /// The status of the state machine. It is set only together with `applied`.
    pub(crate) status: Report,
    /// Why the applier is halted, if it is.
    pub(crate) failure: Option<Arc<Failure>>,
    /// Whether a `Sync` has ended. If it runs on another thread, the [`Syncer`] reports that instead.
    pub(crate) has_synced: bool,
    pub(crate) entries: u64,
    pub(crate) batches: u64,
    pub(crate) restored: u64,
    /// The number of commands whose clients got a response.
    pub(crate) responses: usize,
    /// The number of queries and exports that were answered.
    pub(crate) answers: usize,
    /// The time spent on entries, and that in which the state was copied for the snapshot.
    pub(crate) apply_time: Duration,
    pub(crate) copy_time: Duration,
    pub(crate) snapshot_task: Option<SnapshotTask>,
}

/// The clients of the jobs that the applier has taken. They are shared, so that another thread can answer
/// them if the state machine hangs.
#[derive(Default)]
pub(crate) struct Waiters {
    /// In the order of the log, each with the index of its first command.
    pub(super) commands: VecDeque<(LogIndex, Waiter)>,
    pub(super) queries: VecDeque<(AnyQuery, Waiter)>,
    /// The client of the query or the export that the state machine is working on.
    pub(super) current: Option<Waiter>,
}

/// Owns the state machine, and executes the jobs of its node. It may be called on any thread.
pub(crate) struct Applier<S: StateMachine> {
    /// Without it, each sync blocks. It is dropped before the state machine, which its sync may use.
    pub(crate) syncer: Option<Syncer>,
    state_machine: S,
    pub(super) waiters: Arc<Mutex<Waiters>>,
    /// The entries for which there was no time yet.
    backlog: VecDeque<Entries>,
    /// Whether clients wait for any entry of the backlog.
    is_awaited: bool,
    /// The outcomes of the entries in the current batch for which clients may wait.
    outcomes: Vec<(LogIndex, Outcome<S::Response>)>,
    /// The index of the command that is being applied.
    applying: Option<LogIndex>,
    /// The last entry that the state machine contains. Entries up to here may still come after a start, and
    /// are skipped.
    pub(crate) applied_id: EntryId,
    /// The last entry of which the state machine knows. Most are told only of commands and snapshots.
    last_seen: LogIndex,
    /// Whether the state machine [stores its state itself](StateMachine::recover).
    pub(crate) is_durable: bool,
    /// See [`Options::epoch`](crate::Options::epoch).
    epoch: u64,
    pub(super) activity: Arc<Activity>,
    /// Whether entries were applied since the end of the last batch.
    is_in_batch: bool,
}

/// An [`Applier`] with a state machine of any type.
pub(crate) trait AnyApplier: Send {
    /// Executes the backlog, and then the jobs that are in `queue` now. Entries of adjacent jobs form one
    /// batch. Entries and queries get the time `slice` each.
    ///
    /// # Errors
    /// [`StopReason`] if the state machine could not be restored, does not know a command, or panicked. It
    /// must not be called again after that.
    fn run(&mut self, queue: &JobQueue<ApplyJob>, slice: Duration) -> Result<ApplyReport, StopReason>;

    /// Returns whether there is work left for another run.
    fn has_backlog(&self) -> bool;
}

impl<S: StateMachine> AnyApplier for Applier<S> {
    fn run(&mut self, queue: &JobQueue<ApplyJob>, slice: Duration) -> Result<ApplyReport, StopReason> {
        let end = catch_unwind(AssertUnwindSafe(|| self.run_slice(queue, slice)));
        self.activity.end();
        end.unwrap_or_else(|payload| match self.applying {
            Some(index) => {
                Err(StopReason::CommandPanicked { index, message: panic_message(&*payload).into() })
            }
            None => Err(StopReason::panicked(Component::StateMachine, &*payload)),
        })
    }

    fn has_backlog(&self) -> bool {
        !self.backlog.is_empty() || !self.waiters.lock().queries.is_empty()
    }
}

impl<S: StateMachine> Applier<S> {
    pub(crate) fn new(state_machine: S, epoch: u64) -> Self {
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
            is_durable: false,
            epoch,
            activity: Arc::default(),
            is_in_batch: false,
        }
    }

    /// Returns the state machine in its current state.
    #[cfg(test)]
    pub(crate) const fn state_machine(&self) -> &S {
        &self.state_machine
    }

    pub(crate) fn report(&mut self) -> Report {
        self.state_machine.extension().map(|extension| extension.report()).unwrap_or_default()
    }

    fn failure(&mut self) -> Option<&Arc<Failure>> {
        self.state_machine.extension()?.failure()
    }

    fn sync(&mut self) -> Result<(), StateError> {
        if self.is_durable { self.state_machine.sync().map_err(StateError::new) } else { Ok(()) }
    }

    /// Waits for the sync that runs on another thread, if one does. Fails if that has failed.
    fn wait_for_sync(&self) -> Result<(), StopReason> {
        self.syncer.as_ref().map_or(Ok(()), Syncer::wait)
    }

    /// Begins a sync on another thread. If that is not possible, syncs on this one.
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
        self.applied_id = last;
        self.last_seen = last.index;
        self.state_machine.end_batch().map_err(StateError::new)?;
        Ok(self.sync()?)
    }

    fn run_slice(&mut self, queue: &JobQueue<ApplyJob>, slice: Duration) -> Result<ApplyReport, StopReason> {
        let mut report = ApplyReport::default();
        while let Some((query, waiter)) = queue.with_jobs(take_urgent_query) {
            self.waiters.lock().queries.push_back((query, waiter));
        }
        let is_last = queue.with_jobs(|jobs| matches!(jobs.back(), Some(ApplyJob::Stop)));
        // Leave out jobs that arrive meanwhile. Otherwise the clients of the first jobs would wait for the
        // last one.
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
            // This calls the clients' callbacks, so it must not hold the lock.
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

    /// Executes a job. Entries and queries only become the backlog.
    fn execute(&mut self, job: ApplyJob, report: &mut ApplyReport) -> Result<(), StopReason> {
        debug_assert!(self.backlog.is_empty(), "a job begins when the earlier entries are applied");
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
            ApplyJob::Export { last, membership, waiter } => {
                self.waiters.lock().current = Some(waiter);
                self.begin(Call::Snapshot, report)?;
                let outcome = match self.failure().map(|failure| failure.index) {
                    Some(index) => Outcome::rejected(RejectionReason::StateMachineFailed { index }, None),
                    None => Outcome::Applied(Export {
                        last,
                        membership: *membership,
                        epoch: self.epoch.max(self.report().epoch),
                        write: self.copy(last, true)?,
                    }),
                };
                report.answers += 1;
                drop(self.complete_current([outcome]));
            }
            ApplyJob::Restore { last, data } => {
                self.begin(Call::Restore, report)?;
                self.wait_for_sync()?;
                // If the log has lost entries, the state may be newer than the snapshot. It must not go back.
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
                let write = self.begin_snapshot(&plan)?;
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

    /// Prepares for a call that must see only whole batches.
    fn begin(&mut self, call: Call, report: &mut ApplyReport) -> Result<(), StopReason> {
        self.end_batch(report)?;
        self.activity.begin(call);
        Ok(())
    }

    /// Tells the client of the current query or export its outcome, if there is one. Dropping the result wakes
    /// that client.
    fn complete_current<T: Send + 'static>(
        &self,
        outcomes: impl IntoIterator<Item = Outcome<T>>,
    ) -> Vec<WakeUp> {
        // Release the lock before the client gets its outcome, because a callback may take long.
        let waiter = self.waiters.lock().current.take();
        waiter.map_or_else(Vec::new, |waiter| waiter.complete(outcomes))
    }

    /// Begins a snapshot, and returns the function that writes it. For a state machine that stores its state
    /// itself, the log only needs a checkpoint marker.
    fn begin_snapshot(&mut self, plan: &SnapshotPlan) -> Result<WriteSnapshotFn, StopReason> {
        if self.failure().is_some() {
            // The driver did not know of the failure yet.
            return Ok(Box::new(|_| Err(io::Error::other("the state machine has failed"))));
        }
        if self.is_durable && plan.saver.is_some() {
            let sync = self.syncer.as_ref().and_then(|syncer| syncer.latest.clone());
            return Ok(checkpoint_marker(plan.last.index, self.last_seen, sync));
        }
        self.copy(plan.last, false)
    }

    /// Returns a copy of the current state, which contains the log up to `last`. If the state machine stores
    /// its state itself, it syncs first, so that its files contain the whole state.
    fn copy(&mut self, last: EntryId, is_export: bool) -> Result<WriteSnapshotFn, StopReason> {
        if last < self.applied_id {
            // The log has lost entries, and has not received them again yet.
            return Ok(Box::new(|_| Err(io::Error::other("the state is ahead of the log"))));
        }
        self.wait_for_sync()?;
        self.sync()?;
        if is_export && let Some(write) = self.state_machine.extension().and_then(|it| it.export()) {
            return Ok(write);
        }
        Ok(self.state_machine.snapshot())
    }

    /// Applies entries of the backlog until the slice is over.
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

    /// Applies an entry. The outcome is unknown if the state machine has passed over it, because it may apply
    /// it after a restart.
    fn apply_entry(&mut self, entry: &Entry) -> Result<Outcome<S::Response>, StopReason> {
        debug_assert!(self.applying < Some(entry.id.index), "entries are applied in the order of the log");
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
        // This also shows that a long batch makes progress.
        self.activity.on_applied(index);
        // No client waits for an entry without a response.
        Ok(response.map_or(Outcome::Unknown(UnknownReason::Undecided), Outcome::Applied))
    }

    fn call_apply(&mut self, entry: &Entry) -> Result<Option<S::Response>, BoxError> {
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

    /// Ends the batch, and then passes the responses to the clients.
    fn end_batch(&mut self, report: &mut ApplyReport) -> Result<(), StopReason> {
        if !self.is_in_batch {
            return Ok(());
        }
        self.is_in_batch = false;
        self.state_machine.end_batch().map_err(StateError::new)?;
        report.batches += 1;
        if let Some(index) = self.failure().map(|failure| failure.index) {
            // A failed commit also undoes commands whose `apply` has succeeded.
            for (_, outcome) in self.outcomes.iter_mut().filter(|(entry, _)| *entry >= index) {
                *outcome = Outcome::Unknown(UnknownReason::StateMachineFailed { index });
            }
        }
        let Some(&(last, _)) = self.outcomes.last() else { return Ok(()) };
        // Release the lock before the clients get their outcomes, because a callback may take long.
        let waiters = self.waiters.lock().take_commands(last);
        let mut outcomes = std::mem::take(&mut self.outcomes).into_iter();
        let mut wakes = Vec::new();
        for (first, waiter) in waiters {
            report.responses += waiter.count();
            let own = outcomes.by_ref().skip_while(|(index, _)| *index < first).map(|(_, outcome)| outcome);
            wakes.extend(waiter.complete(own));
        }
        // Fill all tickets before any thread is woken. Then a client that waits for many responses finds all
        // of them, and does not compete with this thread for the processor after each one.
        drop(wakes);
        Ok(())
    }

    /// Answers the waiting queries until the slice is over.
    fn answer(&mut self, slice: &mut TimeSlice, report: &mut ApplyReport) {
        let mut wakes = Vec::new();
        while !slice.is_over()
            && let Some(query) = self.next_query()
        {
            debug_assert!(!self.is_in_batch, "queries see only whole batches");
            self.activity.begin(Call::Query);
            let answer = query.downcast().ok().map(|query| self.state_machine.query(*query));
            report.answers += 1;
            wakes.extend(self.complete_current(answer.map(Outcome::Applied)));
            slice.end_call(&self.activity);
        }
        // As with responses, fill all tickets before any thread is woken.
        drop(wakes);
    }

    fn next_query(&self) -> Option<AnyQuery> {
        let mut waiters = self.waiters.lock();
        let (query, waiter) = waiters.queries.pop_front()?;
        waiters.current = Some(waiter);
        Some(query)
    }
}

/// Removes the oldest query that need not wait for earlier jobs.
fn take_urgent_query(jobs: &mut VecDeque<ApplyJob>) -> Option<(AnyQuery, Waiter)> {
    let position = jobs.iter().position(|job| matches!(job, ApplyJob::AnswerFirst(..)))?;
    let ApplyJob::AnswerFirst(query, waiter) = jobs.remove(position)? else { return None };
    Some((query, waiter))
}

impl Waiters {
    /// Takes the waiters of the commands up to `last`. If a batch goes on after that, its other commands
    /// stay.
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
