//! A thread pool for long-running work: creating snapshots and background reads.

use std::{collections::BTreeMap, io, sync::Arc, time::Duration};

use crate::{
    sync::{IdleThreads, Mutex, unlocked},
    thread,
};

/// An elastic pool adds a thread if no queued task has started for this long.
const STALL_TIME: Duration = Duration::from_millis(250);

/// A small pool whose threads exist only while there is work. A thread per task would not scale to thousands
/// of nodes.
#[derive(Default)]
pub struct BlockingPool {
    /// The name given to the pool's threads.
    name: String,
    max_threads: usize,
    /// Whether the pool may exceed `max_threads` while all threads are busy with slow tasks.
    is_elastic: bool,
    /// How long an idle thread waits for a task before exiting.
    keep_alive: Duration,
    state: Mutex<State>,
    has_task: IdleThreads,
}

#[derive(Default)]
struct State {
    /// Queued tasks by sequence number, oldest first.
    waiting: BTreeMap<u64, Task>,
    threads: usize,
    /// The number of threads currently running a task.
    busy: usize,
    /// Whether an extra thread is [on standby](BlockingPool::stand_by).
    has_standby: bool,
    /// The total number of tasks submitted.
    count: u64,
}

type Task = Box<dyn FnOnce() + Send>;

impl BlockingPool {
    pub fn new(name: String, max_threads: usize) -> Arc<Self> {
        Self::with_keep_alive(name, max_threads, Duration::ZERO)
    }

    /// Creates a pool for frequent tasks. Idle threads exit after `keep_alive`.
    pub fn with_keep_alive(name: String, max_threads: usize, keep_alive: Duration) -> Arc<Self> {
        Arc::new(Self { name, max_threads, keep_alive, ..Self::default() })
    }

    /// Creates a pool that grows beyond `max_threads` when slow tasks would otherwise block queued ones.
    pub fn elastic(name: String, max_threads: usize) -> Arc<Self> {
        Arc::new(Self { name, max_threads, is_elastic: true, ..Self::default() })
    }

    /// Returns the number of running and queued tasks.
    pub fn tasks(&self) -> usize {
        let state = self.state.lock();
        state.busy + state.waiting.len()
    }

    /// Returns the number of completed or canceled tasks, or `None` if no task is running.
    pub fn progress(&self) -> Option<u64> {
        let state = self.state.lock();
        let unfinished = state.busy + state.waiting.len();
        if state.busy == 0 { None } else { Some(state.count - unfinished as u64) }
    }

    /// Submits a task and returns its sequence number. The task is queued if all threads are busy.
    ///
    /// # Errors
    /// Returns an error if the operating system cannot start a thread. The task is then not run.
    pub fn run(self: &Arc<Self>, task: Task) -> io::Result<u64> {
        let mut state = self.state.lock();
        // A spawn failure is harmless as long as an existing thread can pick up the task.
        if state.threads <= state.busy + state.waiting.len()
            && let Err(error) = self.add_thread(&mut state)
            && state.threads == 0
        {
            return Err(error);
        }
        state.count += 1;
        let number = state.count;
        state.waiting.insert(number, task);
        drop(state);
        self.has_task.notify_one();
        Ok(number)
    }

    /// Cancels a task unless it has already started.
    pub fn cancel(&self, number: u64) {
        let cancelled = self.state.lock().waiting.remove(&number);
        // Drop the task outside the lock.
        drop(cancelled);
    }

    /// Spawns a worker for a task that no idle thread can take, subject to the thread limit.
    fn add_thread(self: &Arc<Self>, state: &mut State) -> io::Result<()> {
        let pool = Arc::clone(self);
        if state.threads < self.max_threads {
            thread::spawn(self.name.clone(), move || pool.work())?;
            state.threads += 1;
        } else if self.is_elastic && !state.has_standby {
            thread::spawn(self.name.clone(), move || pool.stand_by())?;
            state.has_standby = true;
        }
        Ok(())
    }

    /// Waits while the other threads keep dequeuing tasks, then becomes a worker itself.
    fn stand_by(self: &Arc<Self>) {
        let mut state = self.state.lock();
        while let Some(&oldest) = state.waiting.keys().next() {
            unlocked(&mut state, || thread::sleep(STALL_TIME));
            if state.waiting.contains_key(&oldest) {
                break;
            }
        }
        state.has_standby = false;
        state.threads += 1;
        if state.waiting.len() > 1 {
            let _started = self.add_thread(&mut state);
        }
        drop(state);
        self.work();
    }

    fn work(&self) {
        let mut state = self.state.lock();
        loop {
            self.has_task.wait_while_for(&mut state, |state| state.waiting.is_empty(), self.keep_alive);
            let Some((_, task)) = state.waiting.pop_first() else {
                state.threads -= 1;
                return;
            };
            state.busy += 1;
            drop(state);
            // Tasks catch panics in application code themselves, so this only catches panics in the library.
            let _panic = std::panic::catch_unwind(std::panic::AssertUnwindSafe(task));
            state = self.state.lock();
            state.busy -= 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use crossbeam_channel::bounded;

    use super::*;

    #[test]
    fn all_tasks_run_on_a_bounded_number_of_threads_that_exit_when_idle() {
        let pool = BlockingPool::new("test".to_owned(), 2);
        let [running, most, done] = [0; 3].map(|_| Arc::new(AtomicUsize::new(0)));
        let task = |number: usize| {
            let [running, most, done] = [&running, &most, &done].map(Arc::clone);
            pool.run(Box::new(move || {
                most.fetch_max(running.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
                thread::sleep(Duration::from_micros(100));
                running.fetch_sub(1, Ordering::SeqCst);
                done.fetch_add(1, Ordering::SeqCst);
                assert!(!number.is_multiple_of(10), "deliberate panic, which must not affect other tasks");
            }))
        };
        (0..100).for_each(|number| _ = task(number).unwrap());
        while pool.state.lock().threads > 0 {
            std::thread::yield_now();
        }
        assert_eq!(done.load(Ordering::SeqCst), 100);
        assert!(most.load(Ordering::SeqCst) <= 2);
    }

    #[test]
    fn cancelled_task_that_has_not_started_is_dropped_at_once() {
        let pool = BlockingPool::new("test".to_owned(), 1);
        let (go_on, may_go_on) = bounded::<()>(0);
        pool.run(Box::new(move || assert!(may_go_on.recv().is_err()))).unwrap();
        let held = Arc::new(());
        let own = Arc::clone(&held);
        pool.cancel(pool.run(Box::new(move || drop(own))).unwrap());
        assert_eq!((Arc::strong_count(&held), pool.tasks()), (1, 1));
        drop(go_on);
    }
}
