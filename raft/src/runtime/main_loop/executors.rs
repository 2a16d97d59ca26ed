//! Decides where the driver's jobs are executed: in line, or on a thread outside the loop.

use std::{io, iter, sync::Arc, time::Duration};

use super::{
    threads::{ClosedWorker, Work, Worker},
    writer_thread::{ClosedWriteQueue, WriteQueueSender, WriterThread},
};
use crate::{
    consensus::{NodeId, StorageWriter},
    env::{Instant, thread::ThreadId},
    runtime::{
        driver::{applier::AnyApplier, jobs::ApplyJob, writer::Writer},
        main_loop::{
            apply_reports::ApplyReports,
            mailbox::{Control, LoopSender, Senders},
            reporter::Reporter,
        },
        metrics::NodeMetrics,
        options::{ApplyOn, Options},
    },
};

/// The place where write jobs are executed.
pub(crate) enum WriteExecutor<W: StorageWriter> {
    /// The loop itself carries them out, before it continues.
    InLine(Box<Writer<W>>),
    /// The writer thread, which writes for all nodes of the host and reports to the loop.
    Thread(WriteQueueSender),
}

/// The place where the state machine's jobs are executed.
pub(crate) enum ApplyExecutor {
    /// The loop itself carries them out, before it continues.
    InLine(Box<dyn AnyApplier>),
    /// A separate thread, which reports to the loop.
    Thread(Worker<ApplyJob>),
}

impl<W: StorageWriter + 'static> WriteExecutor<W> {
    /// Uses the writer thread only if the storage waits for a device. Otherwise, waking the thread would take longer
    /// than the write itself.
    pub(crate) fn start(
        writer: Writer<W>,
        thread: &WriterThread,
        metrics: Arc<NodeMetrics>,
        to_loop: LoopSender<Control>,
    ) -> io::Result<Self> {
        if !writer.waits_for_device() {
            return Ok(Self::InLine(Box::new(writer)));
        }
        Ok(Self::Thread(thread.add(writer, metrics, to_loop)?))
    }

    /// Closes the port to new jobs. Returns the thread's remaining work, if there is a thread, so that the caller can
    /// wait for it.
    pub(crate) fn close(self) -> Option<ClosedWriteQueue> {
        match self {
            Self::InLine(_) => None,
            Self::Thread(write_queue) => Some(write_queue.close()),
        }
    }
}

/// The work of the applier's own thread. Besides executing the driver's jobs, it syncs a state that is stored on disk.
struct ApplierThread {
    applier: Box<dyn AnyApplier>,
    metrics: Arc<NodeMetrics>,
    reports: Arc<ApplyReports>,
    reporter: Reporter,
    /// The length of the time slices. They are long, because no loop waits for this thread, and each ends a batch.
    slice: Duration,
    /// The time after a commit at which the state is made durable.
    sync_after: Duration,
    /// `None` while there is nothing to sync, so that the thread of an idle node sleeps.
    sync_at: Option<Instant>,
}

impl ApplierThread {
    fn schedule_sync(&mut self) {
        let due = || self.sync_at.or_else(|| Instant::now().checked_add(self.sync_after));
        self.sync_at = self.applier.needs_sync().then(due).flatten();
    }
}

impl Work<ApplyJob> for ApplierThread {
    fn run(&mut self, jobs: &mut dyn Iterator<Item = ApplyJob>) -> bool {
        let result = self.metrics.apply(&mut *self.applier, jobs, self.slice);
        self.schedule_sync();
        match result {
            Ok(report) => !self.reports.put(report) || self.reporter.tell(Control::Applied),
            Err(reason) => self.reporter.fail(reason),
        }
    }

    fn has_backlog(&self) -> bool {
        self.applier.has_backlog()
    }

    fn flush_at(&self) -> Option<Instant> {
        self.sync_at
    }

    fn flush(&mut self) -> bool {
        self.sync_at = None;
        if !self.applier.needs_sync() {
            return true;
        }
        if self.has_backlog() {
            return self.run(&mut iter::once(ApplyJob::Sync));
        }
        // Report only failures, because a report would wake a quiesced main loop.
        let synced = self.applier.run(&mut iter::once(ApplyJob::Sync), self.slice);
        synced.map_or_else(|reason| self.reporter.fail(reason), |_| true)
    }
}

impl ApplyExecutor {
    pub(crate) fn start(
        applier: Box<dyn AnyApplier>,
        apply_on: ApplyOn,
        options: &Options,
        node: NodeId,
        senders: &Senders,
    ) -> io::Result<Self> {
        if apply_on != ApplyOn::OwnThread {
            return Ok(Self::InLine(applier));
        }
        let (metrics, reports) = (Arc::clone(&senders.shared.metrics), Arc::clone(&senders.applied));
        let reporter = Reporter::new(senders.control.clone());
        let (slice, sync_after) = (options.tick, options.overrides.sync_state_after);
        let mut work =
            ApplierThread { applier, metrics, reports, reporter, slice, sync_after, sync_at: None };
        work.schedule_sync();
        Ok(Self::Thread(Worker::spawn(format!("quorate-{node}-applier"), work)?))
    }

    pub(crate) fn thread_id(&self) -> Option<ThreadId> {
        match self {
            Self::InLine(_) => None,
            Self::Thread(worker) => Some(worker.thread_id()),
        }
    }

    /// Closes the port to new jobs. Returns the thread's remaining work, if there is a thread, so that the caller can
    /// wait for it.
    pub(crate) fn close(self) -> Option<ClosedWorker<ApplyJob>> {
        match self {
            Self::InLine(_) => None,
            Self::Thread(worker) => Some(worker.close()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::{
        error::{Part, StopReason},
        main_loop::channel::channel,
        scheduler::LoopWaker,
    };

    #[test]
    fn i3_a_thread_that_dies_of_our_own_mistake_is_heard_of() {
        let (to_loop, mut control) = channel();
        let reporter = Reporter::new(LoopSender::new(to_loop, &LoopWaker::NOOP));
        let work = move |jobs: &mut dyn Iterator<Item = u32>| {
            assert_eq!(jobs.next(), Some(0), "that was the mistake");
            reporter.tell(Control::Applied)
        };
        let worker = Worker::spawn("test".to_owned(), work).unwrap();
        worker.send(0..2);
        assert!(worker.close().join(Duration::from_secs(60)));
        let last = iter::from_fn(|| control.take()).last();
        assert!(matches!(last, Some(Control::Failed(StopReason::Panicked { part: Part::Core, .. }))));
    }
}
