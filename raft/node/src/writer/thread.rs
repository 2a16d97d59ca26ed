//! The thread that writes for all nodes of a host.
//!
//! The thread works in rounds. It first has the storage of every node with pending jobs
//! [stage](crate::consensus::StorageWriter::stage) them, then has each storage
//! [sync](crate::consensus::StorageWriter::sync), and reports the results. If the nodes share one log, the
//! first fsync makes all their writes durable, and the remaining syncs are no-ops.
//!
//! A snapshot from a leader may be large and must be copied first. The copy runs on another thread, so that
//! only the receiving node has to wait for it.

use std::{io, sync::Arc};

use crate::{
    env::{
        Instant,
        channel::{Receiver, Sender, unbounded},
        sync::Mutex,
        thread,
    },
    job_queue::{JobQueue, Next},
    metrics::node::NodeMetrics,
    report::Reporter,
    util::{blocking_pool::BlockingPool, latch::LatchGuard, panics::call},
    writer::{AnyWriter, WriteJob, WriteReport},
};

/// Maximum bytes of entries that one node may write per round, so that it cannot hold up the others for long.
/// A single larger job is allowed.
const ROUND_BYTES: usize = 1 << 20;

/// Schedules tasks on the writer thread, which exits once the last clone and the last task are dropped.
#[derive(Clone)]
pub(crate) struct WriterThread(Sender<Vec<Arc<WriteTask>>>);

/// One node's storage and job queue.
pub(crate) struct WriteTask {
    pub(crate) queue: JobQueue<WriteJob>,
    /// `None` once the task has stopped. The guard is dropped last, because a caller waiting on it may reopen
    /// the storage.
    writer: Mutex<Option<(Box<dyn AnyWriter>, LatchGuard)>>,
    report: Reporter<WriteReport>,
    thread: WriterThread,
}

impl WriterThread {
    /// Starts the writer thread. Slow jobs are offloaded to `pool`.
    pub(crate) fn start(
        name: String,
        pool: Arc<BlockingPool>,
        metrics: Arc<NodeMetrics>,
    ) -> io::Result<Self> {
        let (sender, tasks) = unbounded();
        thread::spawn(name, move || run(&tasks, &pool, &metrics))?;
        Ok(Self(sender))
    }

    /// Creates a node's write task.
    pub(crate) fn task(
        &self,
        writer: Box<dyn AnyWriter>,
        report: Reporter<WriteReport>,
        alive: LatchGuard,
    ) -> Arc<WriteTask> {
        let writer = Mutex::new(Some((writer, alive)));
        Arc::new(WriteTask { queue: JobQueue::new(), writer, report, thread: self.clone() })
    }

    /// Adds tasks to the next round.
    pub(crate) fn schedule(&self, tasks: Vec<Arc<WriteTask>>) {
        if !tasks.is_empty() {
            // This cannot fail, because the thread runs for as long as there is a sender.
            let _queued = self.0.send(tasks);
        }
    }
}

fn run(tasks: &Receiver<Vec<Arc<WriteTask>>>, pool: &Arc<BlockingPool>, metrics: &NodeMetrics) {
    while let Ok(mut waiting) = tasks.recv() {
        // Tasks that arrive from now on wait for the next round, so that they cannot delay the first node
        // indefinitely.
        waiting.extend(tasks.try_iter().take(tasks.len()).flatten());
        let begin = Instant::now();
        let mut round = Vec::with_capacity(waiting.len());
        for task in waiting {
            let has_snapshot = task.queue.with_jobs(|jobs| jobs.iter().any(is_snapshot));
            if has_snapshot && task.stage_on(pool).is_ok() {
                continue;
            }
            task.stage(has_snapshot);
            round.push(task);
        }
        for task in round {
            task.sync(begin, metrics);
        }
    }
}

/// Returns whether a job has a snapshot that must be copied.
fn is_snapshot(job: &WriteJob) -> bool {
    matches!(job, WriteJob::Write(ready) if ready.snapshot.is_some())
}

impl WriteTask {
    /// Stages the jobs on a pool thread, which then reschedules the task.
    fn stage_on(self: &Arc<Self>, pool: &Arc<BlockingPool>) -> io::Result<()> {
        let task = Arc::clone(self);
        let stage = move || {
            task.stage(true);
            task.thread.schedule(vec![Arc::clone(&task)]);
        };
        pool.run(Box::new(stage)).map(drop)
    }

    /// Stages as many jobs as one node may write in a round.
    fn stage(&self, may_take_long: bool) {
        let jobs = self.queue.with_jobs(|waiting| {
            let mut jobs = Vec::new();
            let mut bytes = 0;
            while let Some(next) = waiting.front() {
                let fits = bytes == 0 || bytes + next.bytes() <= ROUND_BYTES;
                if !fits || (is_snapshot(next) && !may_take_long) {
                    break;
                }
                bytes += next.bytes();
                jobs.extend(waiting.pop_front());
            }
            jobs
        });
        if let Some((writer, _)) = &mut *self.writer.lock() {
            writer.stage(jobs);
        }
    }

    /// Makes the staged jobs durable and reports the result. `begin` is the round's start time.
    fn sync(self: Arc<Self>, begin: Instant, metrics: &NodeMetrics) {
        let synced = self.writer.lock().as_mut().map(|(writer, _)| writer.sync());
        if let Some(result) = synced {
            if let Ok(report) = &result
                && report.syncs > 0
            {
                metrics.writes.record(begin.elapsed(), report.entries);
            }
            (self.report)(result);
        }
        match self.queue.end_run(false) {
            Next::Again => self.thread.schedule(vec![Arc::clone(&self)]),
            Next::Idle => {}
            // This thread also writes for other nodes, so it must survive a storage that panics on drop.
            Next::End => call(drop, self.writer.lock().take()),
        }
    }
}

#[cfg(test)]
mod tests;
