//! The side effects of a node's main loop: it sends messages, writes, applies commands, and has snapshots made.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    time::Duration,
};

use super::{
    executors::{ApplyExecutor, WriteExecutor},
    stall_detector::StallDetector,
};
use crate::{
    consensus::{Envelope, StorageWriter},
    group::GroupId,
    runtime::{
        clock::Clock,
        driver::{
            Driver,
            applier::Clients,
            call_times::TimedCall,
            snapshot::{SnapshotMade, SnapshotTask, cancellation::Cancellation},
        },
        error::{Part, StopReason},
        main_loop::mailbox::{Control, LoopSender},
        metrics::NodeMetrics,
        quiesce::{FailureDetector, registry::Registration},
    },
    transport::Transport,
    util::blocking_pool::{BlockingPool, TaskHandle},
};

/// A tick has the length of this number of time slices of a state machine that runs in line.
const SLICES_PER_TICK: u32 = 5;

/// The transport, the storage and the state machine of a [`Node`](crate::runtime::Node).
pub(crate) struct NodeEffects<W: StorageWriter, C> {
    pub(crate) transport: Box<dyn Transport>,
    pub(crate) writer: WriteExecutor<W>,
    pub(crate) applier: ApplyExecutor,
    /// The time that the state machine has taken in this run of the loop. `None` if it must not be called in this run.
    pub(crate) apply_time: Option<Duration>,
    /// The clients of the jobs that the applier has taken.
    pub(crate) clients: Arc<Clients>,
    /// The channel to the loop, for the thread that makes a snapshot.
    pub(crate) to_control: LoopSender<Control>,
    pub(crate) clock: C,
    pub(crate) metrics: Arc<NodeMetrics>,
    pub(crate) stall_detector: StallDetector,
    /// The threads that make snapshots.
    pub(crate) snapshots: Arc<BlockingPool>,
    /// The latest snapshot that was begun.
    pub(crate) snapshot: Option<(TaskHandle, Cancellation)>,
    /// The node's registration with the server's failure detector, if the node may quiesce.
    pub(crate) registration: Option<Registration<LoopSender<Control>>>,
}

impl<W: StorageWriter, C: Clock> NodeEffects<W, C> {
    pub(crate) fn now(&self) -> Duration {
        self.clock.now()
    }

    /// Sends all `messages`, and leaves the vector empty.
    pub(crate) fn send(&mut self, messages: &mut Vec<Envelope>) -> Result<(), StopReason> {
        // Catch a panic here, so that the reason for stopping names the transport and not the library.
        catch_unwind(AssertUnwindSafe(|| self.transport.send(messages)))
            .map_err(|payload| StopReason::panicked(Part::Transport, &*payload))
    }

    /// Executes the driver's jobs, or passes them to other threads, which report to the mailbox. Jobs that are executed at
    /// once are reported to the driver, which may put more messages into `outbox`.
    pub(crate) fn execute(
        &mut self,
        driver: &mut Driver,
        outbox: &mut Vec<Envelope>,
    ) -> Result<(), StopReason> {
        self.write(driver, outbox)?;
        self.apply(driver)
    }

    /// Calls `ask` with the server's failure detector. Returns `None` if the node never quiesces.
    pub(crate) fn with_failure_detector<T>(
        &mut self,
        ask: impl FnOnce(GroupId, &mut FailureDetector) -> T,
    ) -> Option<T> {
        self.registration.as_ref().map(|registration| registration.ask(ask))
    }

    /// Has another thread make the snapshot. The driver begins only one at a time, so the previous one has ended.
    pub(crate) fn make_snapshot(&mut self, task: SnapshotTask) {
        let (to_control, cancellation) = (self.to_control.clone(), task.cancellation());
        let make = move || {
            // If this fails, the node has stopped and needs no snapshot.
            let _stopped = to_control.send(Control::SnapshotMade(Box::new(task.run())));
        };
        match self.snapshots.run(Box::new(make)) {
            Ok(given_out) => self.snapshot = Some((given_out, cancellation)),
            Err(error) => {
                let made = SnapshotMade::failed(error.to_string());
                let _stopped = self.to_control.send(Control::SnapshotMade(Box::new(made)));
            }
        }
    }

    /// Returns whether the node has its own threads, so that the caller must wait until they have ended.
    pub(crate) fn has_threads(&self) -> bool {
        let Self { writer, applier, snapshot, .. } = self;
        matches!(writer, WriteExecutor::Thread(_))
            || matches!(applier, ApplyExecutor::Thread(_))
            || snapshot.is_some()
    }

    fn write(&mut self, driver: &mut Driver, outbox: &mut Vec<Envelope>) -> Result<(), StopReason> {
        let jobs = driver.take_write_jobs();
        if jobs.len() == 0 {
            return Ok(());
        }
        match &mut self.writer {
            WriteExecutor::InLine(writer) => {
                let report = self.metrics.write(writer, jobs)?;
                self.stall_detector.times.add(TimedCall::Write, report.took);
                driver.on_written(report, outbox);
            }
            WriteExecutor::Thread(write_queue) => write_queue.send(jobs),
        }
        Ok(())
    }

    /// Returns whether the state machine has work for which the loop must run again.
    pub(crate) fn has_backlog(&self) -> bool {
        matches!(&self.applier, ApplyExecutor::InLine(applier) if applier.has_backlog())
    }

    fn apply(&mut self, driver: &mut Driver) -> Result<(), StopReason> {
        let slice = driver.options.tick / SLICES_PER_TICK;
        let jobs = driver.take_apply_jobs();
        if jobs.len() == 0 && !self.has_backlog() {
            return Ok(());
        }
        match (&mut self.applier, self.apply_time.as_mut().filter(|time| **time <= slice)) {
            (ApplyExecutor::InLine(applier), Some(time)) => {
                let report = self.metrics.apply(&mut **applier, jobs, slice)?;
                *time += report.times.sum();
                self.stall_detector.times.extend(&report.times);
                driver.on_applied(report);
            }
            (ApplyExecutor::InLine(_), None) => self.clients.postpone(jobs),
            (ApplyExecutor::Thread(worker), _) => worker.send(jobs),
        }
        Ok(())
    }
}
