//! Threads that repeat a step until the server stops.

use std::{io, time::Duration};

use crate::{
    env::thread,
    util::latch::{Latch, LatchGuard},
};

/// Threads that are stopped together. They also end when this is dropped.
#[derive(Default)]
pub(crate) struct Workers {
    running: Vec<LatchGuard>,
    ends: Vec<Latch>,
}

impl Workers {
    /// Starts a thread that calls `step` after `pause`, and again after each pause that `step` returns.
    pub(super) fn repeat(
        &mut self,
        name: &str,
        mut pause: Duration,
        mut step: impl FnMut() -> Duration + Send + 'static,
    ) -> io::Result<()> {
        let (running, stopped) = LatchGuard::new();
        let (alive, end) = LatchGuard::new();
        thread::spawn(name, move || {
            while !stopped.wait(pause) {
                pause = step();
            }
            drop((step, alive));
        })?;
        self.running.push(running);
        self.ends.push(end);
        Ok(())
    }

    /// Ends the threads, and waits for them, because a step keeps the log open. A step may hang with the
    /// disk, so this waits at most `timeout` for each thread.
    pub(crate) fn stop(&mut self, timeout: Duration) {
        self.running.clear();
        for end in self.ends.drain(..) {
            end.wait(timeout);
        }
    }
}
