//! Pauses a follower again and again, as a garbage collector or a throttled container would.

use std::{
    io,
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::Duration,
};

use rustix::process::{Pid, Signal, kill_process};

/// How long the process is paused each time, and how long it then runs.
const PERIOD: Duration = Duration::from_millis(10);

/// Calls `measure` while `process` is paused half of the time.
pub(super) fn while_pausing<T>(process: Pid, measure: impl FnOnce() -> T) -> io::Result<T> {
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        let pauses = scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                for signal in [Signal::STOP, Signal::CONT] {
                    kill_process(process, signal)?;
                    thread::sleep(PERIOD);
                }
            }
            io::Result::Ok(())
        });
        let measured = measure();
        is_done.store(true, Ordering::Relaxed);
        pauses.join().map_err(|_| io::Error::other("the thread that pauses the follower panicked"))??;
        Ok(measured)
    })
}
