//! The signals with which an operator or a supervisor asks a process to end.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use parking_lot::Mutex;
use signal_hook::{
    consts::{SIGINT, SIGTERM},
    flag, iterator,
};

use crate::env::simulated;

/// The number of [`Signals`] that exist, and a flag that is set while there are none.
///
/// A signal handler cannot be removed. So it ends the process itself while the flag is set.
static CATCHERS: Mutex<(usize, Option<Arc<AtomicBool>>)> = Mutex::new((0, None));

/// Catches SIGTERM and SIGINT for as long as it exists. `None` in a simulation.
pub(crate) struct Signals(Option<iterator::Signals>);

impl Signals {
    pub(crate) fn catch() -> io::Result<Self> {
        if simulated().is_some() {
            return Ok(Self(None));
        }
        let (count, is_uncaught) = &mut *CATCHERS.lock();
        if is_uncaught.is_none() {
            let condition = is_uncaught.insert(Arc::new(AtomicBool::new(true)));
            for signal in [SIGTERM, SIGINT] {
                flag::register_conditional_default(signal, Arc::clone(condition))?;
            }
        }
        let signals = iterator::Signals::new([SIGTERM, SIGINT])?;
        *count += 1;
        if let Some(flag) = is_uncaught {
            flag.store(false, Ordering::SeqCst);
        }
        Ok(Self(Some(signals)))
    }

    /// Waits for a signal. Returns `false` if the wait was cancelled, and at once in a simulation.
    pub(crate) fn wait(&mut self) -> bool {
        self.0.as_mut().is_some_and(|signals| signals.forever().next().is_some())
    }

    /// Returns a function with which another thread cancels [`wait`](Self::wait).
    pub(crate) fn canceller(&self) -> impl FnOnce() + Send + use<> {
        let handle = self.0.as_ref().map(iterator::Signals::handle);
        move || {
            if let Some(handle) = handle {
                handle.close();
            }
        }
    }
}

impl Drop for Signals {
    fn drop(&mut self) {
        if self.0.is_some() {
            let (count, is_uncaught) = &mut *CATCHERS.lock();
            *count -= 1;
            if let Some(flag) = is_uncaught {
                flag.store(*count == 0, Ordering::SeqCst);
            }
        }
    }
}
