//! An open log: its writer behind a lock, the lock on its directory, and its background thread.

use std::{
    io,
    ops::{Deref, DerefMut},
    sync::Arc,
    time::Duration,
};

use super::{LogWriter, background::TaskQueue};
use crate::{
    consensus::StorageError,
    env::{
        channel::RecvTimeoutError,
        sync::{Mutex, MutexGuard},
        thread::{self, JoinHandle},
    },
    error::OpenError,
    shared::Shared,
};

/// The last write of an idle log is confirmed after one or two of these intervals.
const CONFIRM_INTERVAL: Duration = Duration::from_millis(250);

/// The state of an open log.
pub(crate) struct OpenLog {
    pub(crate) shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
    writer: Arc<Mutex<LogWriter>>,
    // This must be the last field, because fields are dropped in order. Another process may open the log as
    // soon as the lock is released.
    _lock: Box<dyn Send + Sync>,
}

impl OpenLog {
    pub(crate) fn new(writer: LogWriter, lock: Box<dyn Send + Sync>) -> Self {
        Self {
            shared: Arc::clone(&writer.shared),
            thread: None,
            writer: Arc::new(Mutex::new(writer)),
            _lock: lock,
        }
    }

    pub(crate) fn start_thread(&mut self) -> io::Result<()> {
        let tasks = self.writer.lock().background.delegate();
        let writer = Arc::clone(&self.writer);
        self.thread = Some(thread::spawn("log-background", move || maintain(&tasks, &writer))?);
        Ok(())
    }

    /// Locks the writer of the log for the current thread.
    ///
    /// # Errors
    /// Fails if an earlier write or fsync failed for any group.
    pub(crate) fn writer(&self) -> Result<WriterGuard<'_>, StorageError> {
        let writer = self.writer.lock();
        // Check after taking the lock, because another group's write may have failed while this thread was
        // waiting.
        self.shared.check()?;
        Ok(WriterGuard(writer))
    }
}

impl Drop for OpenLog {
    fn drop(&mut self) {
        self.writer.lock().background.close();
        // A panic was already reported when it happened, and the log does not depend on this thread.
        let _panicked = self.thread.take().map(JoinHandle::join);
    }
}

/// Runs background tasks, and confirms the last write when the log is idle. Until a write is followed by
/// another, recovery cannot tell whether its entries were corrupted or the write was torn.
fn maintain(tasks: &TaskQueue, writer: &Mutex<LogWriter>) {
    let mut before = None;
    while let next @ (Ok(()) | Err(RecvTimeoutError::Timeout)) = tasks.execute_next(CONFIRM_INTERVAL) {
        // Do not wait for the lock. A writer can hold it while it waits for a spare file from this thread,
        // which would deadlock.
        let Some(mut writer) = next.err().and_then(|_| writer.try_lock()).map(WriterGuard) else { continue };
        let end = Some((writer.staged.segment().sequence(), writer.staged.end()));
        if std::mem::replace(&mut before, end) == end && !writer.shared.has_failed() {
            // An error marks the log as failed, so the next caller will see it.
            let _failed = writer.confirm();
        }
    }
}

/// Exclusive access to the log writer. A panic while holding the guard fails the log, so that no other thread
/// continues from a half-finished write.
pub(crate) struct WriterGuard<'a>(MutexGuard<'a, LogWriter>);

impl Deref for WriterGuard<'_> {
    type Target = LogWriter;

    fn deref(&self) -> &LogWriter {
        &self.0
    }
}

impl DerefMut for WriterGuard<'_> {
    fn deref_mut(&mut self) -> &mut LogWriter {
        &mut self.0
    }
}

impl Drop for WriterGuard<'_> {
    fn drop(&mut self) {
        if thread::panicking() {
            let path = self.0.shared.directory.clone();
            let cause = io::Error::other("a thread panicked while holding the writer lock");
            self.0.shared.fail(OpenError::Io { action: "write the log in", path, cause });
        }
    }
}
