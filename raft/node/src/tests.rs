//! Shared test fixtures: a state machine, clients, and functions that execute jobs synchronously.

use std::{
    io::{self, Read},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;

use crate::{
    BoxError, Extension, Options, StartError, StopReason, Ticket, UnknownCommand,
    applier::{AnyApplier as _, Applier, ApplyJob, ApplyReport},
    consensus::{Entry, EntryId, StorageWriter, WriteSnapshotFn},
    internals::{Completion, Report, Setup},
    job_queue::JobQueue,
    request::batch::Waiter,
    state_machine::StateMachine,
    writer::{AnyWriter as _, WriteJob, WriteReport, Writer},
};

/// A state machine that stores one line per command, and reports the command `newer` as unknown. Its snapshot
/// is the newline-terminated lines.
#[derive(Default)]
pub(super) struct Journal {
    pub(super) lines: Vec<String>,
}

impl StateMachine for Journal {
    /// The number of lines, including the new one.
    type Reply = usize;
    type Query = ();
    type Answer = Vec<String>;

    fn apply(&mut self, _id: EntryId, command: &Bytes) -> Result<usize, BoxError> {
        self.lines.push(String::from_utf8_lossy(command).into_owned());
        Ok(self.lines.len())
    }

    fn check(command: &Bytes) -> Result<(), UnknownCommand> {
        if &**command == b"newer" { Err(UnknownCommand::new("needs a newer version")) } else { Ok(()) }
    }

    fn query(&self, (): ()) -> Vec<String> {
        self.lines.clone()
    }

    fn snapshot(&self) -> WriteSnapshotFn {
        let lines = self.lines.clone();
        Box::new(move |output| lines.iter().try_for_each(|line| writeln!(output, "{line}")))
    }

    fn restore(&mut self, _last: EntryId, snapshot: &mut dyn Read) -> Result<(), BoxError> {
        self.lines = io::read_to_string(snapshot)?.lines().map(str::to_owned).collect();
        Ok(())
    }
}

/// Wraps a state machine to mimic a server's replica: counts batches, and starts epoch 5 on the command
/// `epoch 5`.
#[derive(Default)]
pub(super) struct Extended<S> {
    pub(super) inner: S,
    pub(super) batches: Arc<AtomicUsize>,
    epoch: u64,
}

impl<S: StateMachine> StateMachine for Extended<S> {
    type Reply = S::Reply;
    type Query = S::Query;
    type Answer = S::Answer;

    fn check(command: &Bytes) -> Result<(), UnknownCommand> {
        S::check(command)
    }

    fn apply(&mut self, id: EntryId, command: &Bytes) -> Result<S::Reply, BoxError> {
        self.epoch = if command == "epoch 5" { 5 } else { self.epoch };
        self.inner.apply(id, command)
    }

    fn query(&self, query: S::Query) -> S::Answer {
        self.inner.query(query)
    }

    fn snapshot(&self) -> WriteSnapshotFn {
        self.inner.snapshot()
    }

    fn restore(&mut self, last: EntryId, snapshot: &mut dyn Read) -> Result<(), BoxError> {
        self.inner.restore(last, snapshot)
    }

    fn end_batch(&mut self) -> Result<(), BoxError> {
        self.batches.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    fn extension(&mut self) -> Option<&mut dyn Extension> {
        Some(self)
    }
}

impl<S> Extension for Extended<S> {
    fn setup(&mut self, _options: &Options, _logger: &slog::Logger) -> Result<Setup, StartError> {
        Ok(Setup::default())
    }

    fn intercept(&mut self, _entry: &Entry) -> Result<bool, BoxError> {
        Ok(false)
    }

    fn report(&self) -> Report {
        Report { epoch: self.epoch, ..Report::default() }
    }
}

/// Returns the waiter and ticket for a single request.
pub(super) fn one<T: Send + 'static>() -> (Waiter, Ticket<T>) {
    let (completion, ticket) = Completion::ticket();
    (Waiter::new(1, |outcomes| completion.fill(outcomes.only())), ticket)
}

/// Returns the waiter and ticket for a batch of `count` requests.
pub(super) fn many<T: Send + 'static>(count: usize) -> (Waiter, Ticket<Vec<T>>) {
    let (completion, ticket) = Completion::ticket();
    (Waiter::new(count, |outcomes| completion.fill(outcomes.all())), ticket)
}

pub(super) fn queue_of<J>(jobs: impl IntoIterator<Item = J>) -> JobQueue<J> {
    let queue = JobQueue::new();
    let _is_due = queue.push(&mut jobs.into_iter().collect());
    queue
}

impl<S: StateMachine> Applier<S> {
    /// Executes all `jobs`.
    pub(crate) fn run_all(
        &mut self,
        jobs: impl IntoIterator<Item = ApplyJob>,
    ) -> Result<ApplyReport, StopReason> {
        self.run(&queue_of(jobs), Duration::MAX)
    }
}

impl<W: StorageWriter> Writer<W> {
    /// Executes all `jobs`, and makes them durable.
    pub(crate) fn run(
        &mut self,
        jobs: impl IntoIterator<Item = WriteJob>,
    ) -> Result<WriteReport, StopReason> {
        self.stage(jobs.into_iter().collect());
        self.sync()
    }
}
