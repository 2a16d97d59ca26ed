//! Catches the signals that request a graceful shutdown.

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
    flag,
};

use crate::{platform::SignalListener, simulated};

const SHUTDOWN_SIGNALS: [i32; 2] = [SIGTERM, SIGINT];

static LISTENERS: Mutex<Listeners> = Mutex::new(Listeners { count: 0, should_exit: None });

/// Tracks the [`Signals`] instances in this process.
struct Listeners {
    count: usize,
    /// A signal handler cannot be uninstalled, so it terminates the process itself while this flag is set.
    /// `None` until the handler is installed.
    should_exit: Option<Arc<AtomicBool>>,
}

impl Listeners {
    fn update_flag(&self) {
        if let Some(should_exit) = &self.should_exit {
            should_exit.store(self.count == 0, Ordering::SeqCst);
        }
    }
}

/// Catches SIGTERM and SIGINT (Ctrl-C) until it is dropped. Does nothing in a simulation.
pub struct Signals(Option<SignalListener>);

impl Signals {
    pub fn catch() -> io::Result<Self> {
        if simulated().is_some() {
            return Ok(Self(None));
        }
        let mut listeners = LISTENERS.lock();
        if listeners.should_exit.is_none() {
            let should_exit = listeners.should_exit.insert(Arc::new(AtomicBool::new(true)));
            for signal in SHUTDOWN_SIGNALS {
                flag::register_conditional_default(signal, Arc::clone(should_exit))?;
            }
        }
        let listener = SignalListener::new(&SHUTDOWN_SIGNALS)?;
        listeners.count += 1;
        listeners.update_flag();
        Ok(Self(Some(listener)))
    }

    /// Waits for a signal. Returns `false` if the wait was canceled, or immediately in a simulation.
    pub fn wait(&mut self) -> bool {
        self.0.as_mut().is_some_and(SignalListener::wait)
    }

    /// Returns a function that cancels [`wait`](Self::wait) from another thread.
    pub fn canceller(&self) -> impl FnOnce() + Send + use<> {
        let cancel = self.0.as_ref().map(SignalListener::canceller);
        move || {
            if let Some(cancel) = cancel {
                cancel();
            }
        }
    }
}

impl Drop for Signals {
    fn drop(&mut self) {
        if self.0.is_some() {
            let mut listeners = LISTENERS.lock();
            listeners.count -= 1;
            listeners.update_flag();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wait_returns_on_signal_or_cancellation() {
        let mut signals = Signals::catch().unwrap();
        signal_hook::low_level::raise(SIGINT).unwrap();
        assert!(signals.wait());

        std::thread::spawn(signals.canceller());
        assert!(!signals.wait());
    }
}
