//! The thread pool that runs a host's state machines, so that a slow call cannot trigger an election. Two kinds of
//! tasks bypass the pool. A state machine that declares that it [does not block](StateMachine::may_block) applies its
//! commands on the main loop. For any other state machine, the loop's thread may run a task that it expects to be quick,
//! while a [standby thread](crate::host::relay) is ready to take over the loop.
//!
//! Tasks are scheduled round-robin, one time slice each. Concurrency is limited to about the number of CPUs,
//! to avoid starving the main loops. A task whose current or previous run took longer than [`SLOW`] does not
//! count toward the limit, so it cannot hold up other groups.

use std::{
    collections::VecDeque,
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use crate::{
    StateMachine,
    applier::{AnyApplier, Applier, ApplyJob, ApplyReport, Waiters, activity::Activity},
    env::{
        Instant,
        sync::{Condvar, Mutex, unlocked},
        thread,
        thread_role::{THREAD_ROLE, ThreadRole},
    },
    group::GroupId,
    job_queue::{JobQueue, Next},
    metrics::node::NodeMetrics,
    report::Reporter,
    util::{latch::LatchGuard, panics::call},
};

/// Length of a time slice. Each run gets one slice for entries and one for queries.
const SLICE: Duration = Duration::from_millis(10);
/// A run that takes this long is assumed to be in a slow or hung state machine call.
const SLOW: Duration = Duration::from_millis(25);
/// For a shorter run, another thread would gain less than its wakeup costs.
const QUICK: Duration = Duration::from_micros(200);
/// Minimum concurrency limit, even with fewer CPUs, because some tasks block on disk I/O.
const RUNNING_MIN: usize = 4;
const THREADS_MAX: usize = 512;
/// How long an idle thread waits for a task before exiting.
const KEEP_ALIVE: Duration = Duration::from_secs(5);

/// One node's state machine and job queue.
pub(crate) struct ApplyTask {
    pub(crate) queue: JobQueue<ApplyJob>,
    waiters: Arc<Mutex<Waiters>>,
    /// `None` once the task has stopped. The guard is dropped last, because a caller waiting on it may reopen
    /// the state machine.
    applier: Mutex<Option<(Box<dyn AnyApplier>, LatchGuard)>>,
    activity: Arc<Activity>,
    report: Reporter<ApplyReport>,
    metrics: Arc<NodeMetrics>,
    group: GroupId,
    /// Whether the last run was [slow](SLOW).
    was_slow: AtomicBool,
    /// Whether the last run was [quick](QUICK).
    was_quick: AtomicBool,
    /// Whether commands may be applied on the main loop.
    is_inline: AtomicBool,
}

/// Schedules tasks on the applier threads. Once the pool is dropped, the threads exit after the last task.
pub(crate) struct ApplierPool(Arc<Pool>);

struct Pool {
    name: String,
    running_max: usize,
    state: Mutex<State>,
    has_work: Condvar,
}

#[derive(Default)]
struct State {
    waiting: VecDeque<Arc<ApplyTask>>,
    /// Start time of each running task, or `None` if the task is known to be slow.
    running: Vec<Option<Instant>>,
    threads: usize,
    /// Number of idle threads that will recheck the task queue after [`SLOW`].
    polling: usize,
    /// Whether a thread was woken or spawned and has not checked the task queue yet.
    is_waking: bool,
    is_closed: bool,
}

impl ApplyTask {
    pub(crate) fn new<S: StateMachine>(
        applier: Applier<S>,
        report: Reporter<ApplyReport>,
        metrics: Arc<NodeMetrics>,
        group: GroupId,
        alive: LatchGuard,
    ) -> Arc<Self> {
        let waiters = Arc::clone(&applier.waiters);
        let activity = Arc::clone(&applier.activity);
        let is_inline = AtomicBool::new(!applier.state_machine.may_block());
        let applier: Box<dyn AnyApplier> = Box::new(applier);
        Arc::new(Self {
            queue: JobQueue::new(),
            waiters,
            applier: Mutex::new(Some((applier, alive))),
            activity,
            report,
            metrics,
            group,
            was_slow: AtomicBool::new(false),
            was_quick: AtomicBool::new(false),
            is_inline,
        })
    }

    /// Drops all queued and future jobs, and tells all clients that the node has stopped.
    pub(crate) fn give_up(&self) {
        let jobs = self.queue.abandon();
        let waiters = std::mem::take(&mut *self.waiters.lock());
        // Drop outside the locks, because dropping runs client callbacks.
        drop((jobs, waiters));
    }

    /// Takes the waiters for all commands and for queries that have not started. The commands will still be
    /// applied.
    pub(crate) fn take_waiters(&self) -> Waiters {
        let mut commands = std::mem::take(&mut self.waiters.lock().commands);
        let mut queries = std::mem::take(&mut self.waiters.lock().queries);
        self.queue.with_jobs(|jobs| {
            // Queries are dropped only after the lock is released, because dropping one may run client code.
            for job in std::mem::take(jobs) {
                match job {
                    ApplyJob::Apply { entries, waiters } => {
                        commands.extend(waiters);
                        jobs.push_back(ApplyJob::Apply { entries, waiters: Vec::new() });
                    }
                    ApplyJob::Answer(query, waiter) | ApplyJob::AnswerFirst(query, waiter) => {
                        queries.push_back((query, waiter));
                    }
                    ApplyJob::Export { waiter, .. } => queries.push_back((Box::new(()), waiter)),
                    ApplyJob::Restore { .. }
                    | ApplyJob::BeginSnapshot(_)
                    | ApplyJob::Sync
                    | ApplyJob::Stop => {
                        jobs.push_back(job);
                    }
                }
            }
        });
        Waiters { commands, queries, current: None }
    }

    /// Whether the main loop may execute the queued jobs. Anything but applying commands may be slow, including
    /// dropping the state machine once the queue is empty.
    fn may_run_inline(&self) -> bool {
        let is_apply = |job: &ApplyJob| matches!(job, ApplyJob::Apply { .. });
        self.is_inline.load(Ordering::Relaxed)
            && self.queue.with_jobs(|jobs| !jobs.is_empty() && jobs.iter().all(is_apply))
    }

    /// Whether the next run will probably be quick, although it may block.
    pub(crate) fn is_quick(&self) -> bool {
        let is_routine = |job: &ApplyJob| {
            matches!(job, ApplyJob::Apply { .. } | ApplyJob::Answer(..) | ApplyJob::AnswerFirst(..))
        };
        self.was_quick.load(Ordering::Relaxed)
            && !self.may_run_inline()
            && self.queue.with_jobs(|jobs| !jobs.is_empty() && jobs.iter().all(is_routine))
    }

    /// Runs the applier on a thread that has [left its loop](crate::host::relay). Returns whether the first run was quick.
    pub(crate) fn run_until_idle(&self) -> bool {
        THREAD_ROLE.set(self.activity.role());
        let mut has_work = self.run();
        let was_quick = self.was_quick.load(Ordering::Relaxed);
        // Work remains only if the time slice is over or the loop has added jobs, so the standby has taken over.
        while has_work {
            has_work = self.run();
        }
        THREAD_ROLE.set(ThreadRole::Loop);
        was_quick
    }

    /// Runs the applier for one time slice and reports the result. Returns whether work remains.
    pub(crate) fn run(&self) -> bool {
        let mut applier = self.applier.lock();
        let begin = Instant::now();
        match applier.as_mut().map(|(applier, _)| applier.run(&self.queue, SLICE)) {
            Some(Ok(mut report)) => {
                let took = begin.elapsed();
                self.was_quick.store(took.saturating_sub(report.wake_time) < QUICK, Ordering::Relaxed);
                if report.batches > 0 {
                    self.metrics.applies.record(took, report.entries);
                }
                if took >= SLOW && ThreadRole::is_loop() {
                    self.is_inline.store(false, Ordering::Relaxed);
                    report.slow_on_loop = Some(took);
                }
                if self.group.is_named() {
                    self.metrics.group_entries.fetch_add(report.entries, Ordering::Relaxed);
                }
                (self.report)(Ok(report));
            }
            Some(Err(reason)) => {
                (self.report)(Err(reason));
                self.give_up();
            }
            None => self.give_up(),
        }
        self.was_slow.store(begin.elapsed() >= SLOW, Ordering::Relaxed);
        let next = self.queue.end_run(applier.as_ref().is_some_and(|(applier, _)| applier.has_backlog()));
        if next == Next::End {
            // This thread also serves other nodes, so it must survive a state machine that panics on drop.
            // Only the panic hook reports such a panic; the node does not log it.
            call(drop, applier.take());
        }
        next == Next::Again
    }
}

impl ApplierPool {
    /// Starts the pool with one thread. It always keeps at least one, so tasks still run if spawning more
    /// threads fails.
    pub(crate) fn start(name: String) -> io::Result<Self> {
        let running_max = thread::available_parallelism().map_or(0, usize::from).max(RUNNING_MIN);
        let pool = Arc::new(Pool { name, running_max, state: Mutex::default(), has_work: Condvar::new() });
        pool.spawn(&mut pool.state.lock())?;
        Ok(Self(pool))
    }

    /// Runs the tasks. The calling main loop spends about one time slice on those that may run inline, and leaves
    /// all remaining work to the pool.
    pub(crate) fn schedule(&self, mut tasks: Vec<Arc<ApplyTask>>) {
        let inline: Vec<_> = tasks.extract_if(.., |task| task.may_run_inline()).collect();
        self.enqueue(tasks);
        if inline.is_empty() {
            return;
        }
        let begin = Instant::now();
        let mut unfinished = Vec::new();
        for task in inline {
            let has_time = begin.elapsed() < SLICE;
            if !has_time || task.run() {
                unfinished.push(task);
            }
        }
        self.enqueue(unfinished);
    }

    fn enqueue(&self, tasks: Vec<Arc<ApplyTask>>) {
        if !tasks.is_empty() {
            let mut state = self.0.state.lock();
            state.waiting.extend(tasks);
            self.0.wake_thread(&mut state);
        }
    }
}

impl Drop for ApplierPool {
    fn drop(&mut self) {
        self.0.state.lock().is_closed = true;
        self.0.has_work.notify_all();
    }
}

impl Pool {
    fn has_room(&self, state: &State) -> bool {
        if state.running.len() < self.running_max {
            return true;
        }
        let quick_tasks = state.running.iter().flatten().filter(|begin| begin.elapsed() < SLOW);
        quick_tasks.count() < self.running_max
    }

    /// Ensures that an idle thread will check the task queue. Waiting tasks cannot rely on a busy thread,
    /// because any running task may turn out to be slow.
    fn wake_thread(self: &Arc<Self>, state: &mut State) {
        if state.waiting.is_empty() || state.is_waking || (state.polling > 0 && !self.has_room(state)) {
            return;
        }
        if state.threads > state.running.len() {
            state.is_waking = true;
            self.has_work.notify_one();
        } else if state.threads < THREADS_MAX {
            // If spawning fails, the queued tasks wait for a busy thread to become free.
            state.is_waking = self.spawn(state).is_ok();
        }
    }

    fn spawn(self: &Arc<Self>, state: &mut State) -> io::Result<()> {
        let pool = Arc::clone(self);
        thread::spawn(self.name.clone(), move || pool.work())?;
        state.threads += 1;
        Ok(())
    }

    fn work(self: &Arc<Self>) {
        let mut state = self.state.lock();
        let mut has_timed_out = false;
        loop {
            state.is_waking = false;
            while self.has_room(&state)
                && let Some(task) = state.waiting.pop_front()
            {
                let begin = if task.was_slow.load(Ordering::Relaxed) { None } else { Some(Instant::now()) };
                state.running.push(begin);
                self.wake_thread(&mut state);
                let unfinished = unlocked(&mut state, || {
                    THREAD_ROLE.set(task.activity.role());
                    // A finished task is dropped here, outside the lock.
                    if task.run() { Some(task) } else { None }
                });
                if let Some(task) = unfinished {
                    state.waiting.push_back(task);
                }
                let own = state.running.iter().position(|other| *other == begin);
                if let Some(own) = own {
                    state.running.swap_remove(own);
                }
                has_timed_out = false;
            }
            let is_spare = state.threads > 1;
            if !state.waiting.is_empty() {
                state.polling += 1;
                self.has_work.wait_for(&mut state, SLOW);
                state.polling -= 1;
            } else if state.is_closed || (has_timed_out && is_spare) {
                state.threads -= 1;
                return;
            } else {
                let timeout = if is_spare { KEEP_ALIVE } else { Duration::MAX };
                has_timed_out = self.has_work.wait_for(&mut state, timeout);
            }
        }
    }
}
