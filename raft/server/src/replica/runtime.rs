//! The log and the threads that all replicas on a server share.

use std::sync::Arc;

use crate::{
    env::sync::RwLock,
    log::DiskLog,
    node::{Host, typed::internals::SharedVerifier},
    util::latch::LatchGuard,
};

/// The service that owns the log and the node threads. It releases them at shutdown, so that the handles that
/// the application still holds do not keep the data directory locked.
pub(crate) struct Runtime(RwLock<Option<Resources>>);

/// What a replica needs to run.
#[derive(Clone)]
pub(crate) struct Resources {
    pub(crate) log: DiskLog,
    pub(crate) host: Host,
    /// Shutdown waits until all clones are dropped, because their owners may be using the data directory.
    pub(crate) in_use: Arc<LatchGuard>,
    pub(crate) _verifier: SharedVerifier,
}

impl Runtime {
    pub(crate) fn new(resources: Resources) -> Self {
        Self(RwLock::new(Some(resources)))
    }

    /// Returns the log, unless the runtime is closed.
    pub(crate) fn log(&self) -> Option<DiskLog> {
        Some(self.0.read().as_ref()?.log.clone())
    }

    /// Returns a guard that delays shutdown until it is dropped, unless the runtime is closed.
    pub(crate) fn use_directory(&self) -> Option<Arc<LatchGuard>> {
        Some(Arc::clone(&self.0.read().as_ref()?.in_use))
    }

    pub(super) fn resources(&self) -> Option<Resources> {
        self.0.read().clone()
    }

    pub(super) fn is_closed(&self) -> bool {
        self.0.read().is_none()
    }

    /// Releases the resources. No replica can start after this.
    pub(super) fn close(&self) {
        let resources = self.0.write().take();
        // Dropping them may close the log, which must not happen under the lock.
        drop(resources);
    }
}
