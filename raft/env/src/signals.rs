//! Catches the signals that request a graceful shutdown.

use std::io;

use crate::{platform::SignalListener, simulated};

/// Catches SIGTERM and SIGINT, or Ctrl-C on Windows, until it is dropped. Does nothing in a simulation.
pub struct Signals(Option<SignalListener>);

impl Signals {
    pub fn catch() -> io::Result<Self> {
        if simulated().is_some() {
            return Ok(Self(None));
        }
        Ok(Self(Some(SignalListener::new()?)))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wait_returns_on_signal_or_cancellation() {
        let mut signals = Signals::catch().unwrap();
        #[cfg(unix)]
        {
            signal_hook::low_level::raise(signal_hook::consts::SIGINT).unwrap();
            assert!(signals.wait());
        }
        std::thread::spawn(signals.canceller());
        assert!(!signals.wait());
    }
}
