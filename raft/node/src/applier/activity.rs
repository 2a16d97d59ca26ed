//! Shows other threads what a state machine is doing, even while it blocks its own.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use crate::{consensus::LogIndex, env::thread_role::ThreadRole};

/// The number of bits for the kind of the call.
const KIND_BITS: u32 = 3;

/// The progress of an applier. Each counter is changed by one thread at a time.
#[derive(Default)]
pub(crate) struct Activity {
    /// The number of calls so far, followed by the kind of the current one plus 1, or by 0 if there is none.
    calls: AtomicU64,
    last_applied: AtomicU64,
    /// Counts the beginnings and the ends of syncs on another thread. So it is odd during one.
    syncs: AtomicU64,
    /// Whether the node waits for the end of the applier. The main loop sets this.
    pub(crate) is_stopping: AtomicBool,
}

/// A method of the [state machine](crate::StateMachine).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Call {
    /// It applies a command.
    Apply,
    /// It answers a query.
    Query,
    /// It begins a snapshot.
    Snapshot,
    /// It reads a snapshot.
    Restore,
    /// It makes its state durable.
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

    /// Runs a sync on another thread than the applier's.
    pub(super) fn during_sync<T>(&self, sync: impl FnOnce() -> T) -> T {
        self.syncs.fetch_add(1, Ordering::Relaxed);
        let result = sync();
        self.syncs.fetch_add(1, Ordering::Relaxed);
        result
    }

    /// Returns the number of the sync that runs on another thread, if one does.
    pub(crate) fn current_sync(&self) -> Option<u64> {
        let count = self.syncs.load(Ordering::Relaxed);
        if count.is_multiple_of(2) { None } else { Some(count) }
    }

    /// Records that the state machine contains the log up to `index`.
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

    /// Returns the index of the last entry that was applied. It is updated before the clients get their
    /// answers.
    pub(crate) fn last_applied(&self) -> LogIndex {
        LogIndex(self.last_applied.load(Ordering::Relaxed))
    }
}

impl Call {
    /// Returns the name of the method, for messages.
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
