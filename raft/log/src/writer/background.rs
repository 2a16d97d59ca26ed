//! Background work that must not delay commits: preallocating the next segment and removing obsolete files.
//!
//! When the current segment is half full, the background worker ensures that a spare file is ready to succeed
//! it. A full disk is thus detected while the current segment still has room. The worker does not start
//! earlier, because zero-filling a new file is expensive and an old segment may become available for
//! recycling in the meantime.

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use slog::debug;

use crate::{
    consensus::EntryId,
    env::{
        channel::{Receiver, RecvTimeoutError, Sender, unbounded},
        sync::{Condvar, Mutex},
    },
    error::{IoContext, OpenError},
    format::file_names::FileName,
    group::GroupId,
    health::{Kind, raise},
    options::DiskOptions,
    segment::{Segment, SpareFile},
    shared::Shared,
    snapshot,
};

/// Keeps a spare file ready and removes old files, either on a background thread or inline.
pub(crate) struct BackgroundWorker {
    runner: Arc<TaskRunner>,
    /// The queue of the background thread, or `None` if there is no thread.
    tasks: Option<Sender<Task>>,
}

type Task = Box<dyn FnOnce(&TaskRunner) + Send>;

struct TaskRunner {
    shared: Arc<Shared>,
    segment_bytes: u64,
    spares: Mutex<Spares>,
    changed: Condvar,
    /// Set when the log is closing, to abort any preallocation in progress.
    is_closing: AtomicBool,
}

#[derive(Default)]
struct Spares {
    ready: VecDeque<SpareFile>,
    in_progress: bool,
    /// The resource exhaustion error from the last preallocation attempt. Reset once a spare file is ready.
    failure: Option<Arc<OpenError>>,
    /// Whether `failure` has been reported to a caller.
    is_failure_reported: bool,
    /// The number in the name of the next spare file.
    next_number: u64,
}

impl BackgroundWorker {
    /// Creates the background worker. `ready` holds the spare files found when the log was opened, and
    /// `next_number` is the next unused spare number.
    pub(crate) fn new(
        shared: Arc<Shared>,
        segment_bytes: u64,
        ready: VecDeque<SpareFile>,
        next_number: u64,
    ) -> Self {
        let spares = Mutex::new(Spares { ready, next_number, ..Spares::default() });
        let changed = Condvar::new();
        let is_closing = AtomicBool::new(false);
        shared.check_free_space(segment_bytes);
        Self {
            runner: Arc::new(TaskRunner { shared, segment_bytes, spares, changed, is_closing }),
            tasks: None,
        }
    }

    /// Sends all future tasks to the returned queue instead of running them inline.
    pub(super) fn delegate(&mut self) -> TaskQueue {
        let (sender, tasks) = unbounded();
        self.tasks = Some(sender);
        TaskQueue { tasks, worker: WorkerGuard(Arc::clone(&self.runner)) }
    }

    /// Tells the background thread to exit once it has removed the obsolete files.
    pub(super) fn close(&mut self) {
        self.runner.is_closing.store(true, Ordering::Relaxed);
        self.tasks = None;
    }

    /// Requests a spare file once the current segment is half full. If preallocation fails, the log continues
    /// in the current segment and the request can be retried.
    pub(crate) fn request_spare(&self) {
        {
            let mut spares = self.runner.spares.lock();
            if spares.in_progress || !spares.ready.is_empty() {
                return;
            }
            spares.in_progress = true;
        }
        self.submit(Box::new(TaskRunner::prepare_spare));
    }

    /// Returns a spare file of at least `size` bytes. Waits for a preallocation in progress, or creates a
    /// file if there is none.
    ///
    /// # Errors
    /// Returns [`OpenError::Io`] if the disk is full. In that case, the log has not changed.
    pub(crate) fn take_spare(&self, size: u64) -> Result<SpareFile, OpenError> {
        let mut spares = self.runner.spares.lock();
        if size <= self.runner.segment_bytes {
            while spares.ready.is_empty() && spares.in_progress {
                self.runner.changed.wait(&mut spares);
            }
            while let Some(spare) = spares.ready.pop_front() {
                // Discard a truncated spare file: as a segment, it would prevent the log from being reopened.
                if spare.file.size().is_ok_and(|size| size != spare.size) {
                    drop(self.runner.shared.files.remove(&spare.path));
                    continue;
                }
                spares.failure = None;
                return Ok(spare);
            }
        }
        let number = spares.take_number();
        drop(spares);
        let spare = self.runner.prepare(number, size.max(self.runner.segment_bytes))?;
        self.runner.spares.lock().failure = None;
        Ok(spare)
    }

    /// Puts an unused spare file back in the pool.
    pub(crate) fn give_back(&self, spare: SpareFile) {
        self.runner.spares.lock().ready.push_front(spare);
    }

    /// Returns the last preallocation error, if no spare file is ready.
    pub(crate) fn failure(&self) -> Option<Arc<OpenError>> {
        let spares = self.runner.spares.lock();
        if spares.ready.is_empty() { spares.failure.clone() } else { None }
    }

    /// Like [`failure`](Self::failure), but retries the preallocation before reporting an error for the first
    /// time, because in an idle log the error may be stale.
    pub(crate) fn confirm_failure(&self) -> Option<Arc<OpenError>> {
        let mut spares = self.runner.spares.lock();
        let has_failed = spares.failure.is_some() && spares.ready.is_empty();
        let was_reported = std::mem::replace(&mut spares.is_failure_reported, has_failed);
        let tries_again = has_failed && !was_reported && !std::mem::replace(&mut spares.in_progress, true);
        drop(spares);
        if tries_again {
            self.runner.execute(Box::new(TaskRunner::prepare_spare));
        }
        self.failure()
    }

    /// Returns the size of the spare files that are ready.
    pub(crate) fn spare_bytes(&self) -> u64 {
        self.runner.spares.lock().ready.iter().map(|spare| spare.size).sum()
    }

    pub(crate) fn segment_bytes(&self) -> u64 {
        self.runner.segment_bytes
    }

    /// Recycles or removes obsolete segments.
    pub(crate) fn retire(&self, segments: Vec<Arc<Segment>>) {
        if !segments.is_empty() {
            self.submit(Box::new(|runner| {
                for segment in segments {
                    runner.retire(segment);
                }
            }));
        }
    }

    /// Removes a group's obsolete snapshots.
    pub(crate) fn remove_snapshots(&self, group: GroupId, snapshots: Vec<EntryId>) {
        if !snapshots.is_empty() {
            self.submit(Box::new(move |runner| snapshot::remove(&runner.shared, group, &snapshots)));
        }
    }

    /// Returns a channel that closes once all earlier tasks are done.
    pub(crate) fn barrier(&self) -> Receiver<()> {
        let (sender, done) = unbounded();
        self.submit(Box::new(move |_| drop(sender)));
        done
    }

    fn submit(&self, task: Task) {
        match &self.tasks {
            None => self.runner.execute(task),
            Some(tasks) => {
                if tasks.send(task).is_err() {
                    // The background thread panicked. From now on, segments are created inline on demand and
                    // old ones are not removed.
                    self.runner.spares.lock().in_progress = false;
                }
            }
        }
    }
}

/// The background thread's task queue.
pub(super) struct TaskQueue {
    // Dropped before `worker`, so that no task is accepted after `in_progress` is cleared.
    tasks: Receiver<Task>,
    worker: WorkerGuard,
}

impl TaskQueue {
    /// Waits for the next task, and executes it.
    pub(super) fn execute_next(&self, timeout: Duration) -> Result<(), RecvTimeoutError> {
        self.tasks.recv_timeout(timeout).map(|task| self.worker.0.execute(task))
    }
}

/// Clears `in_progress` when the background thread exits or panics, so that no thread waits for it forever.
struct WorkerGuard(Arc<TaskRunner>);

impl Drop for WorkerGuard {
    fn drop(&mut self) {
        self.0.spares.lock().in_progress = false;
        self.0.changed.notify_all();
    }
}

/// Returns the maximum number of spare files. Only one is preallocated at a time; any others are recycled
/// segments.
///
/// With small segments, one snapshot may free several at once, and keeping them avoids zero-filling new
/// files. Together, they take no more space than two default-size segments.
pub(crate) fn spares_max(segment_bytes: u64) -> usize {
    usize::try_from((2 * DiskOptions::SEGMENT_BYTES_DEFAULT / segment_bytes).clamp(2, 8)).unwrap_or(2)
}

impl Spares {
    fn take_number(&mut self) -> u64 {
        self.next_number += 1;
        self.next_number - 1
    }
}

impl TaskRunner {
    fn execute(&self, task: Task) {
        task(self);
        self.shared.check_free_space(self.segment_bytes);
    }

    fn prepare_spare(&self) {
        let number = self.spares.lock().take_number();
        let prepared = self.prepare(number, self.segment_bytes);
        let mut spares = self.spares.lock();
        spares.in_progress = false;
        spares.failure = None;
        match prepared {
            Ok(spare) => spares.ready.push_back(spare),
            Err(error) => {
                debug!(self.shared.logger, "cannot prepare the next segment: {error}");
                spares.failure = error.is_exhausted().then(|| Arc::new(error));
            }
        }
        self.changed.notify_all();
    }

    fn prepare(&self, number: u64, size: u64) -> Result<SpareFile, OpenError> {
        let files = &*self.shared.files;
        let directory = &*self.shared.directory;
        let prepared = SpareFile::new(files, directory, number, size, &self.is_closing);
        let error = prepared.as_ref().err();
        match error.filter(|error| !error.is_exhausted() && !self.is_closing.load(Ordering::Relaxed)) {
            Some(error) => raise!(
                self.shared.conditions,
                Kind::SegmentAllocationFailed,
                "cannot preallocate the next log segment, so this server may stop when the current one is \
                 full: {error}"
            ),
            None => drop(self.shared.conditions.clear(Kind::SegmentAllocationFailed)),
        }
        prepared
    }

    /// Recycles an old segment as a spare file, or removes it. On failure, the file remains until the log is
    /// reopened.
    fn retire(&self, segment: Arc<Segment>) {
        let sequence = segment.sequence();
        let has_room = self.spares.lock().ready.len() < spares_max(self.segment_bytes);
        // Recycle the file only if no reader still holds the segment, because readers must not see the new
        // contents.
        let retired = match Arc::try_unwrap(segment) {
            Ok(segment) if has_room && segment.header.size == self.segment_bytes => self.reuse(segment),
            Ok(segment) => self.remove(&segment),
            Err(held) => self.remove(&held),
        };
        match retired {
            Ok(()) => debug!(self.shared.logger, "freed obsolete segment {sequence}"),
            Err(error) => self.shared.record_leftover(&error),
        }
    }

    fn reuse(&self, segment: Segment) -> Result<(), OpenError> {
        let files = &*self.shared.files;
        let directory = &*self.shared.directory;
        // Rename the file before changing it. A file with the name of a segment must never contain anything
        // else.
        let number = self.spares.lock().take_number();
        let path = FileName::Spare(number).path(directory);
        files.rename(&segment.path, &path).context("rename", &segment.path)?;
        self.shared.sync_directory()?;
        let mut spares = self.spares.lock();
        spares.ready.push_back(SpareFile { path, file: segment.file, size: segment.header.size });
        self.changed.notify_all();
        Ok(())
    }

    fn remove(&self, segment: &Segment) -> Result<(), OpenError> {
        self.shared.files.remove(&segment.path).context("remove", &segment.path)?;
        self.shared.sync_directory()
    }
}
