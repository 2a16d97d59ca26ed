//! Tests when workers are restarted, and when a supervisor gives up.

use std::{cell::RefCell, rc::Rc, time::Duration};

use crate::supervisor::{Supervisor, Worker};

const SECOND: Duration = Duration::from_secs(1);

/// A worker that records its starts, runs one step per second, and fails during the given seconds.
struct Recorder(&'static str, Vec<u64>, Rc<RefCell<Vec<String>>>);

impl Worker for Recorder {
    fn start(&mut self) {
        self.2.borrow_mut().push(format!("{} starts", self.0));
    }

    fn step(&mut self, now: Duration) -> Result<Duration, String> {
        if self.1.contains(&now.as_secs()) {
            return Err(format!("{} fails", self.0));
        }
        Ok(now + SECOND)
    }
}

/// Runs the supervisor for `seconds` or until it gives up. Returns the recorded events and the elapsed time.
fn run(mut supervisor: Supervisor, notes: &RefCell<Vec<String>>, seconds: u64) -> (Vec<String>, Duration) {
    supervisor.start();
    notes.borrow_mut().clear();
    let mut now = Duration::ZERO;
    while now < SECOND * u32::try_from(seconds).unwrap() {
        match supervisor.step(now) {
            Ok(due) => now = due,
            Err(reason) => {
                notes.borrow_mut().push(reason);
                break;
            }
        }
    }
    (notes.take(), now)
}

#[test]
fn failed_worker_restarts_alone_or_with_siblings() {
    let notes = Rc::default();
    let workers = || -> Vec<Box<dyn Worker>> {
        vec![
            Box::new(Recorder("a", vec![], Rc::clone(&notes))),
            Box::new(Recorder("b", vec![3], Rc::clone(&notes))),
        ]
    };
    // Worker b fails at 3.0 s, 3.2 s and 3.6 s. The next backoff ends after 4 s, when it no longer fails.
    assert_eq!(run(Supervisor::one_by_one(workers()), &notes, 10).0, ["b starts"; 3]);
    let all = run(Supervisor::together(workers()), &notes, 10).0;
    assert_eq!(all, ["a starts", "b starts", "a starts", "b starts", "a starts", "b starts"]);
}

#[test]
fn parent_supervisor_restarts_failed_branch() {
    let notes = Rc::default();
    let failing = Recorder("a", (0..1_000).collect(), Rc::clone(&notes));
    let branch = Supervisor::one_by_one(vec![Box::new(failing)]);
    let (happened, _) = run(Supervisor::one_by_one(vec![Box::new(branch)]), &notes, 1_000);
    // The worker's supervisor restarts it five times and then fails. The parent supervisor restarts that
    // branch five times.
    assert_eq!(happened.len(), 5 * 6 + 5 + 1, "{happened:?}");
    assert_eq!(happened.last().unwrap(), "a fails");
}

#[test]
fn failures_are_forgotten_after_a_minute() {
    let notes = Rc::default();
    let failing = Recorder("a", (1..100).map(|count| count * 30).collect(), Rc::clone(&notes));
    let (happened, lasted) = run(Supervisor::one_by_one(vec![Box::new(failing)]), &notes, 300);
    assert!(lasted >= SECOND * 300, "the supervisor gave up: {happened:?}");
}
