//! Tests threads, locks, clocks and failure detection.

use std::{
    collections::BTreeSet,
    panic::catch_unwind,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
};

use quorate_env::{thread, unix_millis};
use quorate_simulated_os::os::{
    self, Config, Failure, Instant, Os,
    channel::{RecvTimeoutError, bounded},
    sleep, spawn,
    sync::{Condvar, Mutex, RwLock},
};

use crate::{SECOND, check, machine};

fn failure(main: impl FnOnce(Os)) -> Failure {
    let outcome = os::run(Config::new(1), main);
    assert_eq!(outcome.leaked_threads, [""; 0]);
    outcome.result.unwrap_err()
}

#[test]
fn seed_determines_thread_schedule() {
    let order = |seed| {
        let order = Arc::new(Mutex::new(Vec::new()));
        let outcome = os::run(Config::new(seed), |_| {
            for number in 0..3 {
                let order = Arc::clone(&order);
                spawn("thread", move || order.lock().push(number));
            }
            sleep(SECOND);
            order.lock().clone()
        });
        outcome.result.unwrap()
    };
    assert!((0..20).all(|seed| order(seed) == order(seed)));
    assert_eq!((0..60).map(order).collect::<BTreeSet<_>>().len(), 6);
}

#[test]
fn reader_waits_behind_a_waiting_writer() {
    check(|_| {
        let lock = Arc::new(RwLock::new(0));
        let first = Arc::clone(&lock);
        spawn("reader", move || {
            let _held = first.read();
            sleep(3 * SECOND);
        });
        sleep(SECOND);
        let second = Arc::clone(&lock);
        spawn("writer", move || *second.write() = 1);
        sleep(SECOND);
        assert_eq!(*lock.read(), 1);
    });
}

#[test]
fn locks_exclude_other_threads_while_their_holder_is_blocked() {
    check(|_| {
        let shared = Arc::new((Mutex::new(0), Condvar::new(), RwLock::new(0)));
        for _ in 0..4 {
            let shared = Arc::clone(&shared);
            spawn("adder", move || {
                let mut count = shared.0.lock();
                shared.1.notify_all();
                sleep(SECOND);
                *count += 1;
                drop(count);
                let mut other = shared.2.write();
                sleep(2 * SECOND);
                *other += 1;
            });
        }
        let mut count = shared.0.lock();
        assert!(!shared.1.wait_while_for(&mut count, |count| *count < 4, 60 * SECOND));
        assert!(shared.1.wait_for(&mut count, SECOND));
        assert!(*shared.2.read() > 1);
    });
}

#[test]
fn channels_block_and_report_disconnection() {
    check(|_| {
        let (sender, receiver) = bounded(1);
        assert_eq!(receiver.recv_timeout(SECOND), Err(RecvTimeoutError::Timeout));
        spawn("sender", move || {
            (0..5).for_each(|number| sender.send(number).unwrap());
            sleep(SECOND);
        });
        assert!(receiver.iter().eq(0..5));
    });
}

#[test]
fn each_machine_has_its_own_clocks() {
    check(|os| {
        let fast = machine(&os, 1);
        fast.set_clock_rate(250_000);
        fast.set_wall_clock_offset(-60_000);
        let (begin, wall_clock) = (Instant::now(), unix_millis());
        let sleeper = fast.start_process("sleeper").spawn("main", || {
            let (begin, wall_clock) = (Instant::now(), unix_millis());
            sleep(100 * SECOND);
            (begin.elapsed().as_secs(), wall_clock)
        });
        assert_eq!(sleeper.join(), Some((100, wall_clock - 60_000)));
        assert_eq!(begin.elapsed().as_secs(), 80);
    });
}

#[test]
fn paused_process_does_not_run() {
    check(|os| {
        let process = machine(&os, 1).start_process("paused");
        let task = process.spawn("main", || sleep(SECOND));
        sleep(SECOND / 2);
        process.pause();
        let task = task.join_timeout(10 * SECOND).unwrap_err();
        process.resume();
        assert_eq!(task.join_timeout(SECOND / 100).ok(), Some(Some(())));
    });
}

/// Blocks in its destructor, and then counts.
struct SlowToDrop(Arc<AtomicU32>);

impl Drop for SlowToDrop {
    fn drop(&mut self) {
        sleep(60 * SECOND);
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

#[test]
fn killed_process_unwinds_instantly() {
    check(|os| {
        let (process, dropped) = (machine(&os, 1).start_process("killed"), Arc::new(AtomicU32::new(0)));
        let start = || {
            let value = SlowToDrop(Arc::clone(&dropped));
            process.spawn("catches", move || {
                let _value = value;
                let _caught = catch_unwind(|| sleep(10 * SECOND)).is_err();
                sleep(10 * SECOND);
                panic!("the process was killed");
            })
        };
        let tasks = [start(), start(), start()];
        sleep(SECOND);
        process.kill();
        sleep(SECOND / 1000);
        assert_eq!(dropped.load(Ordering::Relaxed), 3);
        assert!(tasks.into_iter().all(|task| task.join().is_none()));
    });
}

#[test]
fn panicking_is_tracked_per_thread() {
    check(|os| {
        let process = machine(&os, 1).start_process("panics");
        process.allow_panics();
        let task = process.spawn("main", || {
            let _value = SlowToDrop(Arc::default());
            panic!("on purpose");
        });
        sleep(SECOND);
        assert!(std::thread::panicking() && !thread::panicking());
        assert!(task.join().is_none());
    });
}

#[test]
fn caught_panic_fails_the_run() {
    let failure = failure(|os| {
        machine(&os, 1).start_process("server").spawn("worker", || catch_unwind(|| panic!("oh no")).is_err());
        sleep(SECOND);
    });
    let text = failure.to_string();
    assert!(text.starts_with("thread m1/server/worker panicked: oh no, at "), "{text}");
}

#[test]
fn deadlocks_livelocks_and_endless_runs_are_reported() {
    let deadlock = failure(|_| {
        let (_sender, receiver) = bounded::<()>(1);
        spawn("receiver", move || receiver.recv()).join();
    });
    assert_eq!(
        deadlock,
        Failure::Deadlock { threads: vec!["test/test/main".into(), "test/test/receiver".into()] }
    );
    let spin = || {
        let begin = Instant::now();
        while begin.elapsed() < SECOND {}
    };
    assert_eq!(
        failure(|_| _ = spawn("spins", spin).join()),
        Failure::Livelock { thread: "test/test/spins".into() }
    );
    let busy = failure(|_| std::iter::repeat_with(|| spawn("brief", || ()).join()).for_each(drop));
    assert!(matches!(busy, Failure::Livelock { .. }), "{busy}");
    assert_eq!(failure(|_| sleep(3601 * SECOND)), Failure::TimeLimit { threads: Vec::new() });
}
