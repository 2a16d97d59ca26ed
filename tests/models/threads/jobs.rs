//! The main loop queues jobs that any worker thread may run. No job is stranded, jobs run in order, and the
//! end of the queue is signaled once, after the last job.

use std::sync::Mutex;

use loom::{sync::Arc, thread};

use crate::{
    explore, run,
    runtime::job_queue::{JobQueue, Next},
};

/// Runs a scheduled queue on a worker thread. Records each job, and the end of the queue as `None`.
fn work(queue: &JobQueue<u32>, done: &Mutex<Vec<Option<u32>>>) {
    loop {
        let job = queue.with_jobs(std::collections::VecDeque::pop_front);
        thread::yield_now();
        done.lock().unwrap().extend(job.map(Some));
        match queue.end_run(false) {
            Next::Again => {}
            Next::Idle => return,
            Next::End => return done.lock().unwrap().push(None),
        }
    }
}

#[test]
fn no_job_is_executed_after_one_that_was_abandoned() {
    explore(3, || {
        let shared = Arc::new((JobQueue::new(), Mutex::new(Vec::new())));
        let produce = |(queue, done): &(JobQueue<u32>, _)| {
            let is_scheduled = [1, 2].map(|job| queue.push(&mut vec![job]));
            if is_scheduled.contains(&true) {
                work(queue, done);
            }
        };
        run(&shared, &[produce, |(queue, _)| drop(queue.abandon())]);
        assert_ne!(*shared.1.lock().unwrap(), [Some(2)]);
    });
}

#[test]
fn jobs_run_in_order_before_queue_closes() {
    explore(3, || {
        let shared = Arc::new((JobQueue::new(), Mutex::new(Vec::new())));
        let schedule = |is_due: bool| {
            let shared = Arc::clone(&shared);
            is_due.then(|| thread::spawn(move || work(&shared.0, &shared.1)))
        };
        let queue = &shared.0;
        let threads =
            [schedule(queue.push(&mut vec![1])), schedule(queue.push(&mut vec![2])), schedule(queue.close())];
        threads.into_iter().flatten().for_each(|thread| thread.join().unwrap());
        assert_eq!(*shared.1.lock().unwrap(), [Some(1), Some(2), None]);
    });
}
