//! Worker threads hand main loops over to each other. No call may be lost, and no thread may sleep while there is work.

use std::time::Duration;

use loom::sync::{Arc, atomic::AtomicUsize};

use crate::{
    env::sync::Ordering,
    run,
    runtime::scheduler::run_queue::{Queue, RunState},
};

/// Loops that only count their calls, and the queue in which they wait.
struct Process {
    queue: Queue<usize>,
    loops: Vec<Loop>,
    /// How many calls there are in total.
    expected: usize,
    taken: AtomicUsize,
}

#[derive(Default)]
struct Loop {
    calls: RunState,
    mailbox: AtomicUsize,
}

impl Process {
    fn new(loops: usize, expected: usize) -> Arc<Self> {
        let loops = (0..loops).map(|_| Loop::default()).collect();
        Arc::new(Self { queue: Queue::new(), loops, expected, taken: AtomicUsize::new(0) })
    }

    /// Sends a call to a loop, from a thread that runs none.
    fn send(&self, to: usize) {
        self.loops[to].mailbox.fetch_add(1, Ordering::Relaxed);
        if self.loops[to].calls.call() {
            self.queue.push(to);
        }
    }

    /// Runs a loop. Returns whether another call has arrived in the meantime, so that it must run again.
    fn run(&self, number: usize) -> bool {
        let Loop { calls, mailbox } = &self.loops[number];
        if !calls.begin() {
            return false;
        }
        let taken = mailbox.swap(0, Ordering::Relaxed);
        let before = self.taken.fetch_add(taken, Ordering::Relaxed);
        let is_wanted = calls.end();
        if taken > 0 && before + taken == self.expected {
            // The queue is not closed before. If no worker was woken for a call, it sleeps forever, and the test finds
            // this.
            self.queue.close();
        }
        is_wanted
    }

    /// Does the work of a worker thread, until all calls were handled.
    fn work(&self) {
        loop {
            let mut next = self.queue.pop_or_look();
            if next.is_none() && !self.queue.has_some() {
                // The worker has found another task, and comes back later.
                self.queue.stop_looking();
                next = self.queue.pop_or_look();
            }
            match next.or_else(|| self.queue.pop(Duration::MAX).unwrap()) {
                Some(number) if self.run(number) => self.queue.push_for_own(number),
                Some(_) => {}
                None => break,
            }
            if self.queue.has_some() {
                self.queue.share();
            }
        }
    }

    /// Does the same as a client that runs the loop itself, and once more if necessary. The rest is left to the
    /// workers.
    fn send_and_run(&self, to: usize) {
        self.loops[to].mailbox.fetch_add(1, Ordering::Relaxed);
        if !self.loops[to].calls.call() {
            return;
        }
        if self.run(to) && self.run(to) {
            self.queue.push(to);
        }
    }
}

/// Tries every order of these threads, with at most this many voluntary thread switches.
fn explore(changes: usize, loops: usize, threads: &[fn(&Process)], expected: usize) {
    let threads = threads.to_vec();
    crate::explore(changes, move || {
        let process = Process::new(loops, expected);
        run(&process, &threads);
        assert_eq!(process.taken.load(Ordering::Relaxed), expected);
    });
}

#[test]
fn a_worker_takes_up_all_that_comes_for_one_loop() {
    explore(3, 1, &[Process::work, |process| process.send(0), |process| process.send(0)], 2);
}

#[test]
fn two_workers_take_up_all_that_comes_for_two_loops() {
    let send = |process: &Process| {
        process.send(0);
        process.send(1);
    };
    explore(2, 2, &[Process::work, Process::work, send], 2);
}

/// For example, many messages have arrived with one read.
#[test]
fn loops_that_are_called_together_are_taken_up_with_one_wake_up() {
    let send_together = |process: &Process| {
        let is_called = |to: &usize| {
            process.loops[*to].mailbox.fetch_add(1, Ordering::Relaxed);
            process.loops[*to].calls.call()
        };
        process.queue.push_all([0, 1].into_iter().filter(is_called).collect());
    };
    explore(2, 2, &[Process::work, Process::work, send_together], 2);
}

#[test]
fn a_client_that_runs_a_loop_leaves_nothing_lying() {
    let send_twice = |process: &Process| {
        process.send(0);
        process.send(0);
    };
    explore(3, 1, &[Process::work, |process| process.send_and_run(0), send_twice], 3);
}

/// For example, a worker was about to sleep, and then runs a loop that had postponed something.
#[test]
fn a_worker_that_finds_other_work_leaves_the_loops_to_the_others() {
    let find_other_work = |process: &Process| match process.queue.pop_or_look() {
        Some(number) if process.run(number) => process.queue.push(number),
        Some(_) => {}
        None => process.queue.stop_looking(),
    };
    explore(3, 1, &[Process::work, find_other_work, |process| process.send(0)], 1);
}

/// For example, a worker has waited for a while, and then runs a loop that had postponed something.
#[test]
fn a_loop_runs_even_if_a_worker_that_waited_for_it_has_timed_out() {
    let time_out = |process: &Process| match process.queue.pop_or_look() {
        Some(number) if process.run(number) => process.queue.push(number),
        Some(_) => {}
        None => match process.queue.pop(Duration::ZERO) {
            Ok(Some(number)) if process.run(number) => process.queue.push(number),
            Ok(_) => {}
            Err(_) => process.queue.stop_looking(),
        },
    };
    explore(3, 1, &[Process::work, time_out, |process| process.send(0)], 1);
}
