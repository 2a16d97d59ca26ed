//! Tests channels with real threads. The model tests compile `channel.rs` again, so it has no test module.

use std::{fs, hint, sync::Arc, thread, time::Duration};

use crate::channel::{RecvTimeoutError, unbounded};

/// Returns this thread's number of involuntary context switches, which includes yields.
fn involuntary_switches() -> u32 {
    let status = fs::read_to_string("/proc/thread-self/status").unwrap();
    let count = status.lines().find_map(|line| line.strip_prefix("nonvoluntary_ctxt_switches:"));
    count.unwrap().trim().parse().unwrap()
}

#[test]
fn receiver_parks_without_yielding_on_a_busy_host() {
    const WAITS: u32 = 100;
    let running = Arc::new(());
    for _ in 0..2 * thread::available_parallelism().unwrap().get() {
        let running = Arc::downgrade(&running);
        thread::spawn(move || {
            while running.strong_count() > 0 {
                hint::spin_loop();
            }
        });
    }
    let (_sender, receiver) = unbounded::<()>();
    let before = involuntary_switches();
    for _ in 0..WAITS {
        assert_eq!(receiver.recv_timeout(Duration::from_millis(1)), Err(RecvTimeoutError::Timeout));
    }
    let switches = involuntary_switches() - before;
    assert!(switches < WAITS / 2, "{switches} involuntary context switches in {WAITS} waits");
}
