//! Lets other threads observe a state machine's progress, even while it blocks the applier thread.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use crate::{consensus::LogIndex, env::thread_role::ThreadRole};

/// Number of low bits of `Activity::calls` that encode the call kind.
const KIND_BITS: u32 = 3;

/// An applier's progress. Each counter has only one writer at a time.
#[derive(Default)]
pub(crate) struct Activity {
    /// High bits: the number of calls so far. Low bits: the current [`Call`] plus 1, or 0 when idle.
    calls: AtomicU64,
    last_applied: AtomicU64,
    /// Incremented when a background sync starts and when it completes, so it is odd during a sync.
    syncs: AtomicU64,
    /// Set by the main loop when the node is waiting for the applier to stop.
    pub(crate) is_stopping: AtomicBool,
}

/// A method of the [state machine](crate::StateMachine).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Call {
    /// Applying a command.
    Apply,
    /// Answering a query.
    Query,
    /// Starting a snapshot.
    Snapshot,
    /// Restoring from a snapshot.
    Restore,
    /// Making the state durable.
    Sync,
}

impl Activity {
    /// Returns the role of a thread while it runs this applier.
    pub(crate) fn role(&self) -> ThreadRole {
        ThreadRole::Applier(std::ptr::from_ref(self).addr())
    }

    pub(super) fn begin(&self, call: Call) {
        let count = (self.calls.load(Ordering::Relaxed) >> KIND_BITS) + 1;
        self.calls.store(count << KIND_BITS | (call as u64 + 1), Ordering::Relaxed);
    }

    pub(super) fn end(&self) {
        let count = self.calls.load(Ordering::Relaxed) >> KIND_BITS;
        self.calls.store(count << KIND_BITS, Ordering::Relaxed);
    }

    /// Runs `sync` and marks it as in progress. Called on a background thread, not by the applier.
    pub(super) fn during_sync<T>(&self, sync: impl FnOnce() -> T) -> T {
        self.syncs.fetch_add(1, Ordering::Relaxed);
        let result = sync();
        self.syncs.fetch_add(1, Ordering::Relaxed);
        result
    }

    /// Returns the sequence number of the background sync in progress, if any.
    pub(crate) fn current_sync(&self) -> Option<u64> {
        let count = self.syncs.load(Ordering::Relaxed);
        if count.is_multiple_of(2) { None } else { Some(count) }
    }

    /// Records that the state machine has applied the log up to `index`.
    pub(crate) fn on_applied(&self, index: LogIndex) {
        self.last_applied.store(self.last_applied().max(index).0, Ordering::Relaxed);
    }

    /// Returns the current call, and a number that grows whenever the state machine makes progress.
    pub(crate) fn current(&self) -> Option<(Call, u64)> {
        let bits = self.calls.load(Ordering::Relaxed);
        let all = [Call::Apply, Call::Query, Call::Snapshot, Call::Restore, Call::Sync];
        let count = bits >> KIND_BITS;
        let kind = bits % (1 << KIND_BITS);
        let call = all.into_iter().find(|call| *call as u64 + 1 == kind)?;
        Some((call, count.wrapping_add(self.last_applied().0)))
    }

    /// Returns the applied index, which is updated before clients receive their responses.
    pub(crate) fn last_applied(&self) -> LogIndex {
        LogIndex(self.last_applied.load(Ordering::Relaxed))
    }
}

impl Call {
    /// Returns the method name, for use in log and error messages.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Apply => "apply",
            Self::Query => "query",
            Self::Snapshot => "snapshot",
            Self::Restore => "restore",
            Self::Sync => "sync",
        }
    }
}
