//! The threads of a node: one that can be joined with a timeout, and one that processes a queue of jobs.

use std::{io, iter, time::Duration};

use crate::{
    env::{
        Instant,
        channel::{Receiver, RecvTimeoutError, Sender, unbounded},
        thread,
    },
    util::latch::{Ended, LatchGuard},
};

/// A thread of a node.
pub(crate) struct Thread {
    handle: thread::JoinHandle<()>,
    end: Ended,
}

impl Thread {
    pub(crate) fn spawn(name: String, body: Box<dyn FnOnce() + Send>) -> io::Result<Self> {
        let (alive, end) = LatchGuard::new();
        let body = move || {
            let _alive = alive;
            body();
        };
        Ok(Self { handle: thread::Builder::new().name(name).spawn(body)?, end })
    }

    pub(crate) fn id(&self) -> thread::ThreadId {
        self.handle.thread().id()
    }

    /// Waits until the thread has ended, at most for `timeout`. Returns whether it has.
    pub(crate) fn join(self, timeout: Duration) -> bool {
        if !self.end.wait(timeout) {
            return false;
        }
        // The thread has already reported a panic through its `Reporter`.
        let _ended = self.handle.join();
        true
    }
}

/// A thread that processes jobs in the order in which they were sent.
pub(crate) struct Worker<J> {
    thread: Thread,
    jobs: Sender<J>,
    /// The receiving end of the thread's queue.
    queue: Receiver<J>,
}

/// What a [`Worker`] does. Its thread ends when a method returns `false`.
pub(crate) trait Work<J>: Send + 'static {
    /// Processes all jobs that were queued.
    fn run(&mut self, jobs: &mut dyn Iterator<Item = J>) -> bool;

    /// Returns whether [`run`](Self::run) has left work for its next call.
    fn has_backlog(&self) -> bool {
        false
    }

    /// Returns when [`flush`](Self::flush) is due, or `None` if there is nothing to flush.
    fn flush_at(&self) -> Option<Instant> {
        None
    }

    /// Completes work that was put off. It is called when it is due, and when the queue was closed.
    fn flush(&mut self) -> bool {
        true
    }
}

#[cfg(test)]
impl<J, F: FnMut(&mut dyn Iterator<Item = J>) -> bool + Send + 'static> Work<J> for F {
    fn run(&mut self, jobs: &mut dyn Iterator<Item = J>) -> bool {
        self(jobs)
    }
}

/// A worker that accepts no more jobs.
pub(crate) struct ClosedWorker<J> {
    thread: Thread,
    queue: Receiver<J>,
}

impl<J: Send + 'static> Worker<J> {
    /// Starts a thread that passes all queued jobs to `work`, again and again.
    pub(crate) fn spawn(name: String, mut work: impl Work<J>) -> io::Result<Self> {
        let (jobs, queue) = unbounded();
        let taken = Receiver::clone(&queue);
        let body = move || while Self::step(&mut work, &taken) {};
        Ok(Self { thread: Thread::spawn(name, Box::new(body))?, jobs, queue })
    }

    /// Waits for jobs or for the time to flush. Returns whether the thread continues.
    fn step(work: &mut impl Work<J>, queue: &Receiver<J>) -> bool {
        let until_flush = work.flush_at().map(|due| due - Instant::now());
        if work.has_backlog() && until_flush != Some(Duration::ZERO) {
            return work.run(&mut queue.try_iter().take(queue.len()));
        }
        let first = match until_flush {
            None => queue.recv().map_err(|_| RecvTimeoutError::Disconnected),
            // A queue that is never empty must not delay the flush.
            Some(Duration::ZERO) => Err(RecvTimeoutError::Timeout),
            Some(left) => queue.recv_timeout(left),
        };
        match first {
            Ok(first) => {
                // Leave out jobs that arrive during the batch. Otherwise the batch might never end, and the clients of
                // its first jobs would wait for its last one.
                let others = queue.len();
                work.run(&mut iter::once(first).chain(queue.try_iter().take(others)))
            }
            Err(RecvTimeoutError::Timeout) => work.flush(),
            Err(RecvTimeoutError::Disconnected) => {
                work.flush();
                false
            }
        }
    }

    pub(crate) fn thread_id(&self) -> thread::ThreadId {
        self.thread.id()
    }

    pub(crate) fn send(&self, jobs: impl Iterator<Item = J>) {
        for job in jobs {
            // This cannot fail, because `self` holds a receiver too.
            let _queued = self.jobs.send(job);
        }
    }

    /// Closes the queue. The thread processes the jobs that are in it, and then ends.
    pub(crate) fn close(self) -> ClosedWorker<J> {
        ClosedWorker { thread: self.thread, queue: self.queue }
    }
}

impl<J> ClosedWorker<J> {
    /// Waits until the thread has ended, at most for `timeout`, and returns whether it has. After a timeout, the queued
    /// jobs are dropped, and the thread ends when it has finished its present batch.
    pub(crate) fn join(self, timeout: Duration) -> bool {
        let has_ended = self.thread.join(timeout);
        self.queue.try_iter().for_each(drop);
        has_ended
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::env::channel::bounded;

    const TIMEOUT: Duration = Duration::from_secs(60);

    #[test]
    fn jobs_are_worked_off_in_order_all_that_are_queued_at_a_time() {
        let (told, batches) = unbounded();
        let (begin, may_begin) = bounded::<()>(0);
        let work = move |jobs: &mut dyn Iterator<Item = u32>| {
            may_begin.recv().unwrap();
            told.send(jobs.collect::<Vec<_>>()).unwrap();
            true
        };
        let worker = Worker::spawn("test".to_owned(), work).unwrap();
        worker.send([1].into_iter());
        begin.send(()).unwrap();
        assert_eq!(batches.recv(), Ok(vec![1]));
        worker.send(2..5);
        begin.send(()).unwrap();
        drop(begin);
        assert_eq!(batches.recv().map(|batch| batch[0]), Ok(2));
        drop(worker);
    }

    #[test]
    fn what_is_queued_is_done_before_the_end() {
        let (told, done) = unbounded();
        let work = move |jobs: &mut dyn Iterator<Item = u32>| {
            jobs.map(|job| told.send(job)).all(|sent| sent.is_ok())
        };
        let worker = Worker::spawn("test".to_owned(), work).unwrap();
        worker.send(0..1000);
        assert!(worker.close().join(TIMEOUT));
        assert!(done.try_iter().eq(0..1000));
    }

    #[test]
    fn who_hangs_is_left_alone_and_the_rest_is_dropped() {
        let (begun, has_begun) = bounded::<()>(1);
        let (end, may_end) = bounded::<()>(0);
        let work = move |jobs: &mut dyn Iterator<Item = Sender<()>>| {
            let _job = jobs.next();
            begun.send(()).unwrap();
            may_end.recv().is_ok()
        };
        let worker = Worker::spawn("test".to_owned(), work).unwrap();
        let (job, is_dropped) = bounded(0);
        worker.send([bounded(0).0].into_iter());
        has_begun.recv().unwrap();
        worker.send([job].into_iter());
        assert!(!worker.close().join(Duration::ZERO));
        assert!(is_dropped.recv().is_err(), "the job was dropped");
        drop(end);
    }
}
