//! Runs jobs on the storage, persisting several `Ready`s with one fsync (group commit).
//!
//! Running out of space is not an error. Writes are then queued here, in order, until space is available.
//! They are not reported as durable, so no entry is acknowledged prematurely. Snapshot installation bypasses
//! the queue: it involves only data that is already durable, and it lets the storage free space by deleting
//! old entries.

pub(crate) mod thread;

use std::{
    io,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
};

use crate::{
    consensus::{Entries, LogIndex, Ready, Snapshot, StorageError, StorageWriter},
    error::{Component, StopReason},
};

/// A job for the storage.
#[derive(Debug)]
pub(crate) enum WriteJob {
    /// Write the contents of a `Ready`: its snapshot, its entries and its hard state. Of the other fields,
    /// only the number and `must_sync` are set.
    Write(Box<Ready>),
    /// Install a snapshot that was saved before, and compact the log: see
    /// [`StorageWriter::compact`](crate::consensus::StorageWriter::compact).
    Compact {
        /// Boxed to keep queues of ordinary write jobs small.
        snapshot: Box<Snapshot>,
        /// The number of entries to retain in the log even though the snapshot covers them.
        keep: u64,
        /// See [`StorageWriter::retain_kept_entries`](crate::consensus::StorageWriter::retain_kept_entries).
        retention_bytes: u64,
    },
    /// The storage was [full](StorageError::Full). Retry the queued writes.
    ReclaimSpace,
}

impl WriteJob {
    /// Returns the size of the entries that this job writes.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Write(ready) => ready.entries.iter().map(Entries::bytes).sum(),
            Self::Compact { .. } | Self::ReclaimSpace => 0,
        }
    }
}

/// The work that the writer completed since its last report.
#[derive(Debug, Default)]
pub(crate) struct WriteReport {
    /// The number of the last `Ready` written. It and all earlier ones are durable.
    pub(crate) number: u64,
    pub(crate) readys: u64,
    pub(crate) entries: u64,
    pub(crate) syncs: u64,
    /// The result of a snapshot installation, if any. On success, holds the snapshot's last index.
    pub(crate) compacted: Option<Result<LogIndex, StorageError>>,
    /// The underlying error, if the storage is full.
    pub(crate) out_of_space: Option<Arc<io::Error>>,
}

/// A [`Writer`] with its storage type erased.
pub(crate) trait AnyWriter: Send {
    /// Passes `jobs` to the storage in order. A thread that writes for several nodes stages all their jobs
    /// before the first [`sync`](Self::sync), because they may share one log. If the storage fails, `sync`
    /// returns the error.
    fn stage(&mut self, jobs: Vec<WriteJob>);

    /// Makes all staged writes durable with a single fsync (group commit), and reports all work since the
    /// last call.
    ///
    /// If the storage is full, the report says so, and covers only what was written. The other jobs are kept
    /// until a later call.
    ///
    /// # Errors
    /// [`StopReason`] if the storage failed or panicked. It is then unknown what is durable, so the storage
    /// is never used again: all further calls return the same error.
    fn sync(&mut self) -> Result<WriteReport, StopReason>;
}

/// Owns a node's storage and executes its write jobs. May be called on any thread.
pub(crate) struct Writer<W: StorageWriter> {
    storage: W,
    /// Jobs waiting for free space, oldest first.
    waiting: Vec<WriteJob>,
    /// Writes that were staged and are not durable yet.
    staged: Staged,
    /// Whether the next sync has something to do.
    wants_sync: bool,
    /// The work since the last report.
    report: WriteReport,
    /// The underlying error, if the storage is full. Write attempts on full storage may be expensive, so they
    /// are retried only on [`WriteJob::ReclaimSpace`] or after a compaction.
    out_of_space: Option<Arc<io::Error>>,
    failure: Option<StopReason>,
}

/// The writes that the next sync makes durable.
#[derive(Default)]
struct Staged {
    number: u64,
    readys: u64,
    entries: u64,
    must_sync: bool,
}

impl<W: StorageWriter> AnyWriter for Writer<W> {
    fn stage(&mut self, jobs: Vec<WriteJob>) {
        let _returned_by_sync = self.guard(|writer| writer.execute(jobs.into_iter()));
    }

    fn sync(&mut self) -> Result<WriteReport, StopReason> {
        self.guard(|writer| {
            if writer.wants_sync {
                writer.wants_sync = false;
                writer.make_durable()?;
            }
            writer.report.out_of_space = match &writer.out_of_space {
                Some(out_of_space) => Some(out_of_space.clone()),
                None => full_reason(writer.storage.check_space())?,
            };
            Ok(std::mem::take(&mut writer.report))
        })
    }
}

impl<W: StorageWriter> Writer<W> {
    pub(crate) fn new(storage: W) -> Self {
        Self {
            storage,
            waiting: Vec::new(),
            staged: Staged::default(),
            wants_sync: false,
            report: WriteReport::default(),
            out_of_space: None,
            failure: None,
        }
    }

    /// Runs `work`, catching storage panics. After a failure, all later calls return the same error.
    fn guard<T>(&mut self, work: impl FnOnce(&mut Self) -> Result<T, StopReason>) -> Result<T, StopReason> {
        if let Some(reason) = &self.failure {
            return Err(reason.clone());
        }
        let result = catch_unwind(AssertUnwindSafe(|| work(self)))
            .unwrap_or_else(|payload| Err(StopReason::panicked(Component::Storage, &*payload)));
        self.failure = result.as_ref().err().cloned();
        result
    }

    fn execute(&mut self, jobs: impl Iterator<Item = WriteJob>) -> Result<(), StopReason> {
        if self.out_of_space.is_none() {
            return self.write_all(jobs);
        }
        let should_retry = self.defer_jobs(jobs)?;
        if should_retry {
            self.storage.reclaim_space();
            let waiting = std::mem::take(&mut self.waiting);
            self.write_all(waiting.into_iter())?;
        }
        Ok(())
    }

    /// Stages jobs until the storage is full, and keeps the rest for later.
    fn write_all(&mut self, mut jobs: impl Iterator<Item = WriteJob>) -> Result<(), StopReason> {
        debug_assert!(self.waiting.is_empty(), "a write must not overtake one that is waiting for space");
        self.out_of_space = None;
        self.wants_sync = true;
        while let Some(job) = jobs.next() {
            self.write(job)?;
            if self.out_of_space.is_some() {
                self.defer_jobs(jobs)?;
                break;
            }
        }
        Ok(())
    }

    fn write(&mut self, job: WriteJob) -> Result<(), StopReason> {
        debug_assert!(self.out_of_space.is_none(), "nothing may be staged while the storage is full");
        match job {
            WriteJob::Write(ready) => {
                self.out_of_space = full_reason(self.storage.stage(&ready))?;
                if self.out_of_space.is_some() {
                    self.waiting.push(WriteJob::Write(ready));
                } else {
                    self.staged.add(&ready);
                }
            }
            WriteJob::Compact { snapshot, keep, retention_bytes } => {
                // The entries that the snapshot contains must be durable before the log is compacted.
                self.make_durable()?;
                self.compact(*snapshot, keep, retention_bytes)?;
            }
            WriteJob::ReclaimSpace => self.storage.reclaim_space(),
        }
        Ok(())
    }

    /// Queues writes until space is available. Returns whether the storage should try to reclaim space now.
    fn defer_jobs(&mut self, jobs: impl Iterator<Item = WriteJob>) -> Result<bool, StopReason> {
        let mut should_retry = false;
        for job in jobs {
            match job {
                WriteJob::Write(_) => self.waiting.push(job),
                WriteJob::Compact { snapshot, keep, retention_bytes } => {
                    let has_compacted = self.compact(*snapshot, keep, retention_bytes)?;
                    should_retry = should_retry || has_compacted;
                }
                WriteJob::ReclaimSpace => should_retry = true,
            }
        }
        Ok(should_retry)
    }

    /// Installs a snapshot and returns whether it succeeded.
    fn compact(&mut self, snapshot: Snapshot, keep: u64, retention_bytes: u64) -> Result<bool, StopReason> {
        let last = snapshot.last.index;
        self.storage.retain_kept_entries(retention_bytes);
        match self.storage.compact(snapshot, keep) {
            Err(error) if error.is_fatal() => Err(error.into()),
            compacted => {
                let has_succeeded = compacted.is_ok();
                self.report.compacted = Some(compacted.map(|()| last));
                Ok(has_succeeded)
            }
        }
    }

    /// Makes the staged writes durable, unless the storage is full.
    fn make_durable(&mut self) -> Result<(), StopReason> {
        if self.staged.must_sync {
            if let Some(out_of_space) = full_reason(self.storage.sync())? {
                self.out_of_space = Some(out_of_space);
                return Ok(());
            }
            self.report.syncs += 1;
        }
        let written = std::mem::take(&mut self.staged);
        self.report.number = self.report.number.max(written.number);
        self.report.readys += written.readys;
        self.report.entries += written.entries;
        Ok(())
    }
}

/// Returns the underlying error if the storage is full. All other errors stop the node.
fn full_reason(result: Result<(), StorageError>) -> Result<Option<Arc<io::Error>>, StopReason> {
    match result {
        Ok(()) => Ok(None),
        Err(StorageError::Full(error)) => Ok(Some(Arc::new(error))),
        Err(error) => Err(error.into()),
    }
}

impl Staged {
    fn add(&mut self, ready: &Ready) {
        debug_assert!(ready.number == 0 || ready.number > self.number, "Readys must be staged in order");
        self.number = self.number.max(ready.number);
        self.readys += 1;
        self.entries += ready.entries.iter().map(|run| run.len() as u64).sum::<u64>();
        self.must_sync |= ready.must_sync;
    }
}

#[cfg(test)]
mod tests;
