//! Worker threads that run periodic tasks until the server stops.

use std::{io, time::Duration};

use crate::{
    env::thread,
    util::latch::{Latch, LatchGuard},
};

/// A set of threads that are stopped together. They also exit when the set is dropped.
#[derive(Default)]
pub(crate) struct Workers {
    running: Vec<LatchGuard>,
    ends: Vec<Latch>,
}

impl Workers {
    /// Spawns a thread that calls `step` repeatedly: first after `pause`, then after the delay that each call
    /// returns.
    pub(crate) fn repeat(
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

    /// Stops the threads and waits for them to exit, because a running step keeps the log open. A step may be
    /// stuck on a hung disk, so the wait is limited to `timeout` per thread.
    pub(crate) fn stop(&mut self, timeout: Duration) {
        self.running.clear();
        for end in self.ends.drain(..) {
            end.wait(timeout);
        }
    }
}
