//! An open log: its writer behind a lock, and the lock on its directory.

use std::{
    io,
    ops::{Deref, DerefMut},
    sync::Arc,
};

use super::{LogWriter, confirmer::Confirmer};
use crate::{
    consensus::StorageError,
    env::{
        sync::{Mutex, MutexGuard},
        thread,
    },
    storage::{error::OpenError, shared::Shared},
};

/// The state of an open log.
pub(crate) struct OpenLog {
    pub(crate) shared: Arc<Shared>,
    confirmer: Option<Confirmer>,
    writer: Arc<Mutex<LogWriter>>,
    // This must be the last field, because fields are dropped in order. Another process may open the log as soon as the
    // lock is released.
    _lock: Box<dyn Send + Sync>,
}

impl OpenLog {
    pub(crate) fn new(writer: LogWriter, lock: Box<dyn Send + Sync>) -> Self {
        Self {
            shared: Arc::clone(&writer.shared),
            confirmer: None,
            writer: Arc::new(Mutex::new(writer)),
            _lock: lock,
        }
    }

    /// Starts the thread that confirms the last write when the log is idle.
    pub(crate) fn start_confirmer(&mut self) -> io::Result<()> {
        self.confirmer = Some(Confirmer::start(Arc::clone(&self.writer))?);
        Ok(())
    }

    /// Locks the writer of the log for the current thread.
    ///
    /// # Errors
    /// Returns an error if a write or a flush has failed before, for any group.
    pub(crate) fn writer(&self) -> Result<Writing<'_>, StorageError> {
        let writer = self.writer.lock();
        // This check must come after taking the lock, because a write of another group may have failed while this
        // thread was waiting.
        self.shared.check()?;
        Ok(Writing(writer))
    }
}

/// Exclusive access to the writer of the log. If a thread panics while it has access, the log fails, so that no other
/// thread continues from a half-finished write.
pub(crate) struct Writing<'a>(MutexGuard<'a, LogWriter>);

impl Deref for Writing<'_> {
    type Target = LogWriter;

    fn deref(&self) -> &LogWriter {
        &self.0
    }
}

impl DerefMut for Writing<'_> {
    fn deref_mut(&mut self) -> &mut LogWriter {
        &mut self.0
    }
}

impl Drop for Writing<'_> {
    fn drop(&mut self) {
        if thread::panicking() {
            let (path, source) =
                (self.0.shared.directory.clone(), io::Error::other("the thread has panicked"));
            self.0.shared.fail(OpenError::Io { action: "write the log in", path, source });
        }
    }
}
