//! The thread that writes for all nodes of a host, and the queues of its jobs.
//!
//! Each node has a **write queue**, which contains its write jobs and its storage. A write queue with jobs is in the
//! thread's list once. The thread works in rounds. It takes all write queues in the thread's list, and has each storage
//! [stage](crate::StorageWriter::stage) its jobs. Then it has each storage [sync](crate::StorageWriter::sync), and
//! reports the result to the node. If the storages are parts of one log, the first sync makes the writes of all of them
//! durable, and the others have nothing left to do.
//!
//! A snapshot from a leader may be large, and must be copied first. Another thread does that, so that only this node
//! has to wait for it.

use std::{
    collections::VecDeque,
    io,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    time::Duration,
};

use crate::{
    consensus::StorageWriter,
    env::{
        channel::{Receiver, Sender, unbounded},
        sync::Mutex,
        thread,
    },
    runtime::{
        clock::SystemClock,
        driver::{jobs::WriteJob, writer::Writer},
        main_loop::{
            mailbox::{Control, LoopSender},
            reporter::Reporter,
        },
        metrics::NodeMetrics,
    },
    util::{
        blocking_pool::BlockingPool,
        deferred::DeferScope,
        latch::{Ended, LatchGuard},
    },
};

/// The maximum size of the entries, in bytes, that one node may write in a round, so that the other nodes do not have
/// to wait too long. A single larger job is allowed.
const ROUND_BYTES: usize = 1 << 20;

/// The thread that writes for the nodes of a host. It is started for the first node that needs it, and ends with the
/// host and the last of these nodes.
pub(crate) struct WriterThread {
    name: String,
    queue: Mutex<Option<Sender<Arc<dyn WriteQueue>>>>,
    /// The threads for jobs that take long.
    pool: Arc<BlockingPool>,
}

/// The jobs of one node, as the writer thread sees them.
trait WriteQueue: Send + Sync {
    fn waiting(&self) -> &Mutex<Waiting>;

    /// Returns the thread's list, to which the write queue is added when it has jobs.
    fn queue(&self) -> &Sender<Arc<dyn WriteQueue>>;

    /// Has the storage stage the waiting jobs.
    fn stage(&self);

    /// Makes the staged jobs durable, and reports that to the node. Returns whether the write queue has more jobs, and
    /// must be part of the next round too.
    fn sync(&self) -> bool;
}

/// The node's end of its write queue.
pub(crate) struct WriteQueueSender {
    write_queue: Arc<dyn WriteQueue>,
    end: Ended,
}

/// A write queue that accepts no more jobs.
pub(crate) struct ClosedWriteQueue {
    write_queue: Arc<dyn WriteQueue>,
    end: Ended,
}

struct NodeWriteQueue<W: StorageWriter> {
    waiting: Mutex<Waiting>,
    queue: Sender<Arc<dyn WriteQueue>>,
    /// The writer thread takes this out while it uses it. `None` after the end.
    state: Mutex<Option<Box<WriterState<W>>>>,
}

#[derive(Default)]
struct Waiting {
    jobs: VecDeque<WriteJob>,
    /// Whether the write queue is in the thread's list, or is already part of the current or the next round.
    is_queued: bool,
    is_closed: bool,
}

/// Everything that is needed to execute the jobs of one node.
struct WriterState<W: StorageWriter> {
    writer: Writer<W>,
    /// Started when the current round began for this node.
    clock: SystemClock,
    reporter: Reporter,
    metrics: Arc<NodeMetrics>,
    /// This must be dropped last. A caller that waits for the end may open the storage again after that.
    _alive: LatchGuard,
}

impl WriterThread {
    /// `pool` are the threads for jobs that take long.
    pub(crate) fn new(name: String, pool: Arc<BlockingPool>) -> Self {
        Self { name, queue: Mutex::new(None), pool }
    }

    /// Adds a node, for which the thread writes with `writer`.
    ///
    /// # Errors
    /// Returns an error if the operating system cannot start a thread.
    pub(crate) fn add<W: StorageWriter + 'static>(
        &self,
        writer: Writer<W>,
        metrics: Arc<NodeMetrics>,
        to_loop: LoopSender<Control>,
    ) -> io::Result<WriteQueueSender> {
        let queue = self.queue()?;
        let (alive, end) = LatchGuard::new();
        let (clock, reporter) = (SystemClock::new(), Reporter::new(to_loop));
        let state = WriterState { writer, clock, reporter, metrics, _alive: alive };
        let write_queue =
            NodeWriteQueue { waiting: Mutex::default(), queue, state: Mutex::new(Some(Box::new(state))) };
        Ok(WriteQueueSender { write_queue: Arc::new(write_queue), end })
    }

    /// Returns the sending end of the thread's list. Starts the thread if it is not running yet.
    fn queue(&self) -> io::Result<Sender<Arc<dyn WriteQueue>>> {
        let mut queue = self.queue.lock();
        if let Some(queue) = &*queue {
            return Ok(queue.clone());
        }
        let (sender, receiver) = unbounded();
        let pool = Arc::clone(&self.pool);
        thread::Builder::new().name(self.name.clone()).spawn(move || write_for_all(&receiver, &pool))?;
        Ok(queue.insert(sender).clone())
    }
}

/// The body of the writer thread.
fn write_for_all(queue: &Receiver<Arc<dyn WriteQueue>>, pool: &Arc<BlockingPool>) {
    let (mut round, steps) = (Vec::<Arc<dyn WriteQueue>>::new(), DeferScope::new());
    loop {
        if round.is_empty() {
            let Ok(first) = queue.recv() else { return };
            round.push(first);
        }
        // Lanes that are added from now on wait for the next round. Otherwise the first node might wait for the last
        // one.
        round.extend(queue.try_iter().take(queue.len()));
        round.retain(|write_queue| {
            !write_queue.waiting().lock().takes_long() || !stage_elsewhere(write_queue, pool)
        });
        // A panic here is a bug in this library. The `Reporter` tells the node, and the other nodes continue.
        for write_queue in &round {
            let _told = catch_unwind(AssertUnwindSafe(|| write_queue.stage()));
        }
        round.retain(|write_queue| {
            steps.begin(true);
            let has_more = catch_unwind(AssertUnwindSafe(|| write_queue.sync())).unwrap_or(false);
            steps.end(true);
            has_more
        });
        steps.execute();
    }
}

/// Has another thread stage the jobs of this write queue, which then adds the write queue to the thread's list again.
/// Returns `false` if no thread could be started.
fn stage_elsewhere(write_queue: &Arc<dyn WriteQueue>, pool: &Arc<BlockingPool>) -> bool {
    let write_queue = Arc::clone(write_queue);
    let stage = move || {
        let _told = catch_unwind(AssertUnwindSafe(|| write_queue.stage()));
        // This cannot fail, because the writer thread runs for as long as there is a sender.
        let _queued = write_queue.queue().send(Arc::clone(&write_queue));
    };
    pool.run(Box::new(stage)).is_ok()
}

impl WriteQueueSender {
    pub(crate) fn send(&self, jobs: impl Iterator<Item = WriteJob>) {
        self.change(|waiting| waiting.jobs.extend(jobs));
    }

    /// Closes the write queue to new jobs. The waiting jobs are executed, and then the storage is dropped.
    pub(crate) fn close(self) -> ClosedWriteQueue {
        self.change(|waiting| waiting.is_closed = true);
        ClosedWriteQueue { write_queue: self.write_queue, end: self.end }
    }

    /// Changes the waiting jobs, and adds the write queue to the thread's list.
    fn change(&self, change: impl FnOnce(&mut Waiting)) {
        let mut waiting = self.write_queue.waiting().lock();
        change(&mut waiting);
        let is_queued = std::mem::replace(&mut waiting.is_queued, true);
        drop(waiting);
        if !is_queued {
            // This cannot fail, because the writer thread runs for as long as there is a sender.
            let _queued = self.write_queue.queue().send(Arc::clone(&self.write_queue));
        }
    }
}

impl ClosedWriteQueue {
    /// Waits until all jobs are executed and the storage is dropped, at most for `timeout`. Returns whether this has
    /// happened. After a timeout, the waiting jobs are dropped. The storage is dropped when it has finished its current
    /// job.
    pub(crate) fn join(self, timeout: Duration) -> bool {
        let has_ended = self.end.wait(timeout);
        let jobs = std::mem::take(&mut self.write_queue.waiting().lock().jobs);
        // Drop these after the lock is released.
        drop(jobs);
        has_ended
    }
}

impl<W: StorageWriter> WriteQueue for NodeWriteQueue<W> {
    fn waiting(&self) -> &Mutex<Waiting> {
        &self.waiting
    }

    fn queue(&self) -> &Sender<Arc<dyn WriteQueue>> {
        &self.queue
    }

    fn stage(&self) {
        let jobs = self.waiting.lock().take_jobs();
        let Some(mut state) = self.take_state() else { return };
        state.clock = SystemClock::new();
        // If this fails, `sync` returns the error.
        let _told_later = state.writer.stage(jobs);
        self.put_back(state);
    }

    fn sync(&self) -> bool {
        if let Some(mut state) = self.take_state()
            && state.sync()
        {
            self.put_back(state);
        }
        let mut waiting = self.waiting.lock();
        let has_more = !waiting.jobs.is_empty();
        waiting.is_queued = has_more;
        let is_over = waiting.is_closed && !has_more;
        drop(waiting);
        if is_over {
            drop(self.take_state());
        }
        has_more
    }
}

impl<W: StorageWriter> NodeWriteQueue<W> {
    fn take_state(&self) -> Option<Box<WriterState<W>>> {
        self.state.lock().take()
    }

    fn put_back(&self, state: Box<WriterState<W>>) {
        *self.state.lock() = Some(state);
    }
}

impl<W: StorageWriter> WriterState<W> {
    /// Makes the staged jobs durable and reports that. Returns whether the storage can still be used.
    fn sync(&mut self) -> bool {
        let Self { writer, clock, reporter, metrics, .. } = self;
        match metrics.sync(writer, clock) {
            Ok(report) => reporter.tell(Control::Written(report)),
            Err(reason) => reporter.fail(reason),
        }
    }
}

impl Waiting {
    /// Returns whether there is a snapshot that must be copied.
    fn takes_long(&self) -> bool {
        self.jobs.iter().any(|job| matches!(job, WriteJob::Write(ready) if ready.snapshot.is_some()))
    }

    /// Takes the jobs that one node may have executed in one round.
    fn take_jobs(&mut self) -> VecDeque<WriteJob> {
        let mut bytes = 0;
        let exceeds = |job: &WriteJob| {
            let is_behind = bytes > 0;
            bytes += job.bytes();
            is_behind && bytes > ROUND_BYTES
        };
        match self.jobs.iter().position(exceeds) {
            Some(rest) => {
                let rest = self.jobs.split_off(rest);
                std::mem::replace(&mut self.jobs, rest)
            }
            None => std::mem::take(&mut self.jobs),
        }
    }
}

#[cfg(test)]
mod tests;
