//! Executes jobs with the state machine: applies batches, answers queries, and begins snapshots.
//!
//! A command or a query may take long, and clients may send thousands at once. So the applier works in [time
//! slices](time_slice), and keeps the rest as its **backlog**. Entries and queries have a slice each, so that neither can
//! starve the other. A query may be answered later than its place among the jobs, because a newer state is as correct.

pub(crate) mod activity;
mod clients;
pub(crate) mod supervisor;
mod time_slice;

use std::{
    any::Any,
    collections::VecDeque,
    io,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

pub(crate) use self::clients::Clients;
use self::{activity::Activity, supervisor::Supervisor, time_slice::TimeSlice};
use super::{
    jobs::{ApplyJob, ApplyReport, CommittedEntries, Questions, TypedQuestions},
    requests::exports::{Export, ExportPlan},
    snapshot::{
        SnapshotPlan, SnapshotTask,
        checkpoint::{self, checkpoint_marker},
    },
};
use crate::{
    consensus::{EntryId, LogIndex, SnapshotData, SnapshotWriter, StorageError},
    runtime::{
        clock::{Clock as _, SystemClock},
        driver::call_times::TimedCall,
        error::{Part, StopReason},
        request::{
            outcome::{Outcome, RefusalReason},
            ticket::WakeUp,
        },
    },
    state_machine::{StateError, StateMachine},
    util::resource_errors::wait_out,
};

/// Owns the state machine, and executes the [`Driver`](super::Driver)'s jobs for it. It may be called on any thread.
pub(crate) struct Applier<S: StateMachine> {
    state_machine: S,
    clients: Arc<Clients>,
    /// The responses of the current batch to commands for which clients wait.
    responses: Vec<S::Response>,
    /// The queries that can be answered now. Their clients are in [`Clients::answers`], in the same order.
    questions: VecDeque<Questions>,
    /// See [`ApplyReport::behind`].
    behind: Duration,
    /// The index of the command that is being applied.
    applying: Option<LogIndex>,
    /// The last entry that the state machine contains. Entries up to here may still come after a start or a rebuild,
    /// and are skipped.
    contains: EntryId,
    /// How much of that is safe, if the state machine stores its state itself.
    durability: Durability,
    /// The index of the last entry that was applied. It is updated before the clients get their answers.
    reached: Arc<AtomicU64>,
    pub(super) activity: Arc<Activity>,
    /// Whether entries were applied since the end of the last batch.
    is_in_batch: bool,
    failure: Option<StopReason>,
    supervisor: Option<Box<dyn Supervisor<S>>>,
}

/// How far the latest changes have come on their way to the disk.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Durability {
    Applied,
    Committed,
    Synced,
}

/// An [`Applier`] with a state machine of any type.
pub(crate) trait AnyApplier: Send {
    /// Executes the backlog, and then `jobs`. Entries and queries get the time `slice` each.
    fn run(
        &mut self,
        jobs: &mut dyn Iterator<Item = ApplyJob>,
        slice: Duration,
    ) -> Result<ApplyReport, StopReason>;

    /// Returns whether there is work left for another run.
    fn has_backlog(&self) -> bool;

    fn clients(&self) -> Arc<Clients>;

    /// Returns whether there are commits for [`ApplyJob::Sync`] to make durable.
    fn needs_sync(&self) -> bool;
}

impl<S: StateMachine> Applier<S> {
    pub(crate) fn new(state_machine: S) -> Self {
        Self {
            state_machine,
            clients: Arc::default(),
            responses: Vec::new(),
            questions: VecDeque::new(),
            behind: Duration::ZERO,
            applying: None,
            contains: EntryId::default(),
            durability: Durability::Synced,
            reached: Arc::default(),
            activity: Arc::default(),
            is_in_batch: false,
            failure: None,
            supervisor: None,
        }
    }

    /// Sets the last entry that the state machine already contains.
    pub(crate) fn containing(self, last: EntryId) -> Self {
        // The previous process may have ended between a commit and its sync.
        let durability = if last.index > LogIndex::ZERO { Durability::Committed } else { Durability::Synced };
        Self { contains: last, durability, ..self }
    }

    /// Keeps the index of the last applied entry in `reached` from now on.
    pub(crate) fn telling(self, reached: Arc<AtomicU64>) -> Self {
        reached.fetch_max(self.contains.index.0, Ordering::Relaxed);
        Self { reached, ..self }
    }

    /// Returns the state machine in its current state.
    #[must_use]
    pub(crate) fn state_machine(&self) -> &S {
        &self.state_machine
    }

    pub(crate) fn clients(&self) -> Arc<Clients> {
        Arc::clone(&self.clients)
    }

    #[cfg(test)]
    pub(crate) fn run(
        &mut self,
        jobs: impl IntoIterator<Item = ApplyJob>,
    ) -> Result<ApplyReport, StopReason> {
        self.run_for(&mut jobs.into_iter(), Duration::MAX)
    }

    /// Executes `jobs`, in the order in which the driver created them. Entries of adjacent jobs form one batch.
    ///
    /// # Errors
    /// [`StopReason`] if the state machine could not be restored, does not know a command, or panicked. It is never
    /// called again after that: all further calls return the same error. The clients of these jobs get an unknown
    /// outcome.
    fn run_for(
        &mut self,
        jobs: &mut dyn Iterator<Item = ApplyJob>,
        slice: Duration,
    ) -> Result<ApplyReport, StopReason> {
        if let Some(reason) = &self.failure {
            return Err(reason.clone());
        }
        let mut report = ApplyReport::default();
        let end = catch_unwind(AssertUnwindSafe(|| {
            let mut for_queries = TimeSlice::new(slice);
            self.answer(&mut for_queries, &mut report);
            let mut for_entries = TimeSlice::new(slice);
            while !for_entries.is_over()
                && let Some(job) = self.clients.take_backlog().or_else(|| jobs.next())
            {
                self.execute(job, &mut for_entries, &mut report)?;
                self.answer(&mut for_queries, &mut report);
            }
            self.clients.postpone(jobs);
            self.behind =
                if self.clients.has_backlog() { self.behind + for_entries.used() } else { Duration::ZERO };
            report.behind = self.behind;
            self.end_batch(&mut report)?;
            report.epoch = self.state_machine.epoch();
            report.failure = self.halt().cloned();
            if report.applied.is_some() && report.failure.is_none() {
                (report.next_deadline, report.session_usage) =
                    (self.state_machine.next_deadline(), self.state_machine.session_usage());
            }
            Ok(())
        }));
        self.activity.end();
        let panicked = |payload: Box<dyn Any + Send>| match self.applying {
            Some(index) => StopReason::command_panicked(index, &*payload),
            None => StopReason::panicked(Part::StateMachine, &*payload),
        };
        match end.unwrap_or_else(|payload| Err(panicked(payload))) {
            Ok(()) => Ok(report),
            Err(reason) => {
                self.clients.give_up();
                self.failure = Some(reason.clone());
                Err(reason)
            }
        }
    }

    fn execute(
        &mut self,
        job: ApplyJob,
        slice: &mut TimeSlice,
        report: &mut ApplyReport,
    ) -> Result<(), StopReason> {
        if !matches!(job, ApplyJob::Apply(_)) {
            self.end_batch(report)?;
        }
        debug_assert!(
            self.is_in_batch || self.responses.is_empty(),
            "the responses of a batch are sent at its end"
        );
        let call = match &job {
            // The time for applying is the total time without that of the other jobs. So the usual case, in which there
            // are only entries to apply, needs no clock here.
            ApplyJob::Apply(_) | ApplyJob::Answer(_) | ApplyJob::Sync => None,
            ApplyJob::Restore { .. } | ApplyJob::Rebuild(_) => Some(TimedCall::Restore),
            ApplyJob::BeginSnapshot(_) | ApplyJob::Export(_) => Some(TimedCall::Snapshot),
        };
        let untimed = if matches!(job, ApplyJob::Sync) { TimedCall::Write } else { TimedCall::Apply };
        self.activity.begin(call.unwrap_or(untimed));
        let timed = call.map(|call| (call, SystemClock::new()));
        match job {
            ApplyJob::Apply(batch) => self.apply(batch, slice, report)?,
            ApplyJob::Answer(queries) => {
                let mut clients = self.clients.answers.lock();
                for (questions, client) in queries {
                    self.questions.push_back(questions);
                    clients.push_back(client);
                }
            }
            ApplyJob::Restore { last, data } => {
                // If the log has lost entries, the state may be newer than the snapshot. It must not go back.
                if last >= self.contains {
                    self.restore(last, &data, report)?;
                }
                report.applied = Some(last.index);
            }
            ApplyJob::Rebuild(job) => {
                self.restore(job.snapshot.last, &job.snapshot.data, report)?;
                job.completion.complete(Outcome::Applied(Ok(())));
            }
            ApplyJob::Sync => self.sync()?,
            ApplyJob::BeginSnapshot(plan) => {
                let write = self.begin_snapshot(&plan)?;
                report.snapshot_task = Some(Box::new(SnapshotTask::new(plan, write)));
            }
            ApplyJob::Export(ExportPlan { last, membership, completion }) => {
                if let Some(failure) = self.halt() {
                    let reason = RefusalReason::StateMachineFailed { index: failure.index };
                    completion.complete(Outcome::refused(reason, None));
                    return Ok(());
                }
                *self.clients.export.lock() = Some(completion);
                let export = Export { last, membership, write: self.copy_with(last, S::export)? };
                let completion = self.clients.export.lock().take();
                if let Some(completion) = completion {
                    completion.complete(Outcome::Applied(export));
                }
            }
        }
        if let Some((call, clock)) = timed {
            report.times.add(call, clock.now());
            slice.end_call();
        }
        Ok(())
    }

    /// Replaces the state with that of a snapshot, which contains the log up to `last`.
    fn restore(
        &mut self,
        last: EntryId,
        data: &SnapshotData,
        report: &mut ApplyReport,
    ) -> Result<(), StopReason> {
        let mut contents = wait_out(|| data.open()).map_err(StorageError::Io)?;
        self.state_machine.restore(&mut *contents)?;
        (self.contains, self.durability) = (last, Durability::Applied);
        self.on_loaded(last.index);
        self.sync()?;
        self.reached.fetch_max(last.index.0, Ordering::Relaxed);
        report.restored += 1;
        Ok(())
    }

    /// If the state machine stores its state itself, has it commit what was applied.
    fn commit(&mut self) -> Result<(), StateError> {
        if self.durability == Durability::Applied && self.state_machine.is_durable() && self.halt().is_none()
        {
            checkpoint::commit(&mut self.state_machine, self.contains)?.require_done()?;
            self.durability = Durability::Committed;
        }
        Ok(())
    }

    /// If the state machine stores its state itself, has it make everything durable that was applied.
    fn sync(&mut self) -> Result<(), StateError> {
        self.commit()?;
        if self.durability == Durability::Committed && self.halt().is_none() {
            self.state_machine.sync()?;
            self.durability = Durability::Synced;
        }
        Ok(())
    }

    /// Begins a snapshot, and returns the function that writes it. For a state machine that stores its state itself,
    /// the log only needs a checkpoint marker.
    fn begin_snapshot(&mut self, plan: &SnapshotPlan) -> Result<SnapshotWriter, StopReason> {
        if self.halt().is_some() {
            // The driver did not know of the failure yet.
            return Ok(Box::new(|_| Err(io::Error::other("the state machine has failed"))));
        }
        if self.state_machine.is_durable() && !plan.is_copy() {
            self.sync()?;
            // If the log has lost entries, the state may be ahead of `plan.last`, and so is the data for the checkpoint
            // marker.
            let is_ahead = plan.last < self.contains;
            let rest: SnapshotWriter =
                if is_ahead { Box::new(|_| Ok(())) } else { self.state_machine.checkpoint_marker() };
            return Ok(checkpoint_marker(rest));
        }
        self.copy(plan.last)
    }

    /// Returns a copy of the current state, which contains the log up to `last`. If the state machine stores its state
    /// itself, it syncs first, so that its files contain the whole state.
    ///
    /// # Errors
    /// [`StopReason`] if the state machine could not sync. It must not be used after that.
    pub(crate) fn copy(&mut self, last: EntryId) -> Result<SnapshotWriter, StopReason> {
        self.copy_with(last, S::snapshot)
    }

    fn copy_with(
        &mut self,
        last: EntryId,
        begin: fn(&S) -> SnapshotWriter,
    ) -> Result<SnapshotWriter, StopReason> {
        if last < self.contains {
            // The log has lost entries, and has not received them again yet.
            return Ok(Box::new(|_| Err(io::Error::other("the state is ahead of the log"))));
        }
        self.sync()?;
        Ok(begin(&self.state_machine))
    }

    /// Applies entries until the slice is over. The others become the first job of the backlog.
    fn apply(
        &mut self,
        mut batch: CommittedEntries,
        slice: &mut TimeSlice,
        report: &mut ApplyReport,
    ) -> Result<(), StopReason> {
        self.is_in_batch = true;
        report.responses += batch.pass_over(self.contains.index);
        self.clients.responses.lock().extend(std::mem::take(&mut batch.clients));
        let awaited = batch.awaited.iter().flat_map(|range| range.start.0..range.end.0);
        let mut awaited = awaited.map(LogIndex).peekable();
        for entry in batch.runs.iter().flat_map(|run| run.iter()) {
            if entry.id > self.contains {
                let response = self.apply_entry(entry)?;
                if awaited.next_if_eq(&entry.id.index).is_some() {
                    match response {
                        Some(response) => self.responses.push(response),
                        None => self.leave_unanswered(report),
                    }
                }
            }
            report.applied = Some(entry.id.index);
            report.entries += 1;
            slice.end_call();
            if slice.is_over() {
                self.clients.postpone_entries(&batch, entry.id.index, self.responses.len());
                break;
            }
        }
        self.applying = None;
        report.applied.map_or(Ok(()), |last| self.end_entries(last))
    }

    /// Ends the batch, and then passes the responses to the clients.
    fn end_batch(&mut self, report: &mut ApplyReport) -> Result<(), StopReason> {
        if !std::mem::take(&mut self.is_in_batch) {
            return Ok(());
        }
        if self.halt().is_none() {
            self.state_machine.end_batch();
        }
        // Reads of a state on disk see only what is committed, so commit before any client is answered.
        self.commit()?;
        report.batches += 1;
        report.responses += self.responses.len();
        // Release the lock before the clients are told, because a callback may take long.
        let mut clients = std::mem::take(&mut *self.clients.responses.lock());
        let (now, mut responses) = (SystemClock::new(), self.responses.drain(..));
        let wakes = clients.drain(..).map(|client| client.expecting().respond(&mut responses, &now));
        // Fill all tickets before any thread is woken. Then a client that waits for many responses finds all of them,
        // and does not compete with this thread for the processor after each one.
        drop(wakes.filter(WakeUp::is_due).collect::<Vec<_>>());
        self.clients.recycle(clients);
        Ok(())
    }

    /// Answers the waiting queries until the slice is over.
    fn answer(&mut self, slice: &mut TimeSlice, report: &mut ApplyReport) {
        if self.questions.is_empty() || slice.is_over() {
            return;
        }
        debug_assert!(!self.is_in_batch, "queries see only whole batches");
        self.activity.begin(TimedCall::Query);
        let (clock, mut answers, mut wakes) = (SystemClock::new(), Vec::new(), Vec::new());
        while !slice.is_over()
            && let Some(questions) = self.questions.pop_front()
        {
            match questions.into_typed() {
                Some(TypedQuestions::One(query)) => answers.push(self.state_machine.query(query)),
                Some(TypedQuestions::Many(queries)) => {
                    answers.extend(queries.into_iter().map(|query| self.state_machine.query(query)));
                }
                None => debug_assert!(false, "the queries are of another type than the state machine's"),
            }
            report.answers += answers.len();
            let mut answers = answers.drain(..);
            let client = self.clients.answers.lock().pop_front();
            if let Some(client) = client {
                debug_assert_eq!(client.count(), answers.len(), "a client gets one answer for each query");
                let wake = client.expecting().respond(&mut answers, &SystemClock::new());
                wakes.extend(Some(wake).filter(WakeUp::is_due));
            }
            slice.end_call();
        }
        report.times.add(TimedCall::Query, clock.now());
        if self.questions.is_empty() {
            self.questions = VecDeque::new();
        }
        // As with responses, fill all tickets before any thread is woken.
        drop(wakes);
    }
}

impl<S: StateMachine> AnyApplier for Applier<S> {
    fn run(
        &mut self,
        jobs: &mut dyn Iterator<Item = ApplyJob>,
        slice: Duration,
    ) -> Result<ApplyReport, StopReason> {
        self.run_for(jobs, slice)
    }

    fn has_backlog(&self) -> bool {
        self.failure.is_none() && (!self.questions.is_empty() || self.clients.has_backlog())
    }

    fn clients(&self) -> Arc<Clients> {
        self.clients()
    }

    fn needs_sync(&self) -> bool {
        self.durability == Durability::Committed && self.failure.is_none()
    }
}

#[cfg(test)]
mod tests;
