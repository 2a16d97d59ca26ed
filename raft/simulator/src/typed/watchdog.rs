//! Breaks the deadlock that occurs if a view holds a lock that the user's database needs.
//!
//! A simulation keeps views open while it calls the database on the same OS thread, so such a call would never
//! return. A second thread therefore watches the calls. If one blocks, that thread drops all views, and the
//! simulation ends with a report.

use std::{
    any::Any,
    mem,
    sync::{Arc, Weak},
    thread,
    time::Duration,
};

use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use quorate::state::DatabaseError;

/// Real time is counted in ticks, so that a suspended process does not look blocked.
const TICK: Duration = Duration::from_millis(100);

/// After how long a call counts as blocked. An fsync on a busy machine can take several seconds.
const TIMEOUT: Duration = Duration::from_secs(20);

const DROPPED: &str = "the simulator dropped all views, because a call blocked";

thread_local! {
    static WATCHDOG: Watchdog = Watchdog(Arc::new(Mutex::new(State { timeout: TIMEOUT, ..State::default() })));
}

type Slot = Mutex<Box<dyn Any + Send>>;

/// Watches the databases of one OS thread.
#[derive(Clone)]
pub(crate) struct Watchdog(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    timeout: Duration,
    has_thread: bool,
    /// The method that is running.
    method: Option<&'static str>,
    /// For how long that method has been running.
    elapsed: Duration,
    held: Vec<Weak<Slot>>,
    /// Describes the first call that blocked.
    report: Option<String>,
}

impl Watchdog {
    /// Returns the watchdog of this OS thread.
    pub(crate) fn current() -> Self {
        WATCHDOG.with(Self::clone)
    }

    /// Watches a call of `method` until the result is dropped.
    pub(super) fn watch(&self, method: &'static str) -> WatchedCall {
        let mut state = self.0.lock();
        state.method = Some(method);
        state.elapsed = Duration::ZERO;
        WatchedCall(self.clone())
    }

    /// Wraps a view or a snapshot, so that the watchdog can drop it. Fails after a call has blocked, because
    /// the next call would block again.
    pub(crate) fn hold(&self, value: impl Any + Send) -> Result<Held, DatabaseError> {
        let mut state = self.0.lock();
        if state.report.is_some() {
            return Err(DROPPED.into());
        }
        if !state.has_thread {
            let state = Arc::downgrade(&self.0);
            thread::Builder::new().spawn(move || run(&state))?;
        }
        state.has_thread = true;
        let slot: Arc<Slot> = Arc::new(Mutex::new(Box::new(value)));
        state.held.retain(|held| held.strong_count() > 0);
        state.held.push(Arc::downgrade(&slot));
        Ok(Held(slot))
    }

    /// Describes the call that has blocked, if any, and allows views again.
    pub(crate) fn take_report(&self) -> Option<String> {
        self.0.lock().report.take()
    }

    #[cfg(test)]
    pub(super) fn set_timeout(&self, timeout: Duration) {
        self.0.lock().timeout = timeout;
    }
}

/// Runs until the watched thread has exited.
fn run(state: &Weak<Mutex<State>>) {
    while let Some(state) = state.upgrade() {
        let blockers = state.lock().tick();
        for slot in blockers {
            // A slot is locked only while its value is being read.
            if let Some(mut value) = slot.try_lock() {
                *value = Box::new(Dropped);
            }
        }
        thread::sleep(TICK);
    }
}

impl State {
    /// Returns the values to drop.
    fn tick(&mut self) -> Vec<Arc<Slot>> {
        let Some(method) = self.method else { return Vec::new() };
        self.elapsed += TICK;
        if self.elapsed <= self.timeout {
            return Vec::new();
        }
        let held: Vec<_> = mem::take(&mut self.held).iter().filter_map(Weak::upgrade).collect();
        if !held.is_empty() && self.report.is_none() {
            self.report = Some(format!("`{method}` blocks for {:?} while one is open", self.timeout));
        }
        held
    }
}

/// A call into a database that has not returned yet.
pub(super) struct WatchedCall(Watchdog);

impl Drop for WatchedCall {
    fn drop(&mut self) {
        let Watchdog(state) = &self.0;
        state.lock().method = None;
    }
}

/// A view or a snapshot that the watchdog may drop.
pub(crate) struct Held(Arc<Slot>);

/// Replaces a value that the watchdog has dropped.
struct Dropped;

impl Held {
    /// Returns the value, which has another type if it was dropped.
    pub(super) fn as_any(&self) -> MappedMutexGuard<'_, dyn Any + Send> {
        MutexGuard::map(self.0.lock(), |value| &mut **value)
    }

    pub(crate) fn get<T: Any>(&self) -> Result<MappedMutexGuard<'_, T>, DatabaseError> {
        MutexGuard::try_map(self.0.lock(), |value| value.downcast_mut()).map_err(|_| DROPPED.into())
    }
}
