//! Runs a main loop on a thread. Once the loop is busy, this module starts a [standby thread](crate::host::relay). It
//! then decides for each quick state machine task whether the loop's own thread runs it, or the applier pool.

use std::{io, sync::Arc, time::Duration};

use crate::{
    applier::pool::ApplierPool,
    clock::SystemClock,
    env::{
        Instant, thread,
        thread_role::{THREAD_ROLE, ThreadRole},
    },
    host::relay::{AWAY_MAX, Relay},
    main_loop::MainLoop,
    writer::thread::WriterThread,
};

/// A loop is **busy** while its quick tasks are less than this apart. The standby wakes up every 1 or 2 ms, so with longer
/// gaps it would cost more wakeups than it saves.
const BUSY_GAP: Duration = Duration::from_micros(500);
/// How many tasks a busy loop runs before it starts its standby, so that a short burst starts no thread.
const STANDBY_AFTER_TASKS: u64 = 16;

/// A main loop with its workers. A thread that leaves the loop leaves them too, so that it keeps none alive if it hangs.
pub(super) struct RunningLoop {
    main_loop: MainLoop<SystemClock>,
    writer: WriterThread,
    appliers: Arc<ApplierPool>,
    relay: Arc<Relay<Box<Self>>>,
    uses_relay: bool,
    thread_name: String,
    /// When the loop last had a quick task.
    last_task: Option<Instant>,
    /// The number of quick tasks that found the loop busy.
    busy_tasks: u64,
}

impl RunningLoop {
    /// Runs `main_loop` on a new thread. Unless it `uses_relay`, it leaves all tasks that may block to the `appliers`.
    pub(super) fn spawn(
        name: String,
        main_loop: MainLoop<SystemClock>,
        writer: WriterThread,
        appliers: Arc<ApplierPool>,
        uses_relay: bool,
    ) -> io::Result<()> {
        let running = Box::new(Self {
            main_loop,
            writer,
            appliers,
            relay: Arc::new(Relay::new()),
            uses_relay,
            thread_name: name.clone(),
            last_task: None,
            busy_tasks: 0,
        });
        thread::spawn(name, move || running.run())?;
        Ok(())
    }

    fn run(mut self: Box<Self>) {
        THREAD_ROLE.set(ThreadRole::Loop);
        let relay = Arc::clone(&self.relay);
        while let Some(task) = self.main_loop.run(&self.writer, &self.appliers) {
            let Some(due) = self.due_back() else {
                self.appliers.schedule(vec![task]);
                continue;
            };
            let Some(running) = relay.leave(self, due, move || task.run_until_idle()) else { return };
            self = running;
        }
    }

    /// Decides who runs the loop's quick task. Returns when the loop needs a thread again if this one leaves it for the task, or
    /// `None` if the pool should run it.
    fn due_back(&mut self) -> Option<Instant> {
        if !self.uses_relay {
            return None;
        }
        let now = Instant::now();
        let previous_task = self.last_task.replace(now)?;
        let spare_time = self.main_loop.time_to_wait().min(AWAY_MAX);
        if now - previous_task >= BUSY_GAP || spare_time.is_zero() {
            return None;
        }
        self.busy_tasks += 1;
        if self.busy_tasks == STANDBY_AFTER_TASKS {
            let relay = Arc::clone(&self.relay);
            // If the process cannot start another thread, the pool keeps running all tasks.
            let _standby = thread::spawn(&self.thread_name, move || relay.stand_by().map(Self::run));
        }
        if self.relay.may_leave() { Some(now + spare_time) } else { None }
    }
}

impl Drop for RunningLoop {
    fn drop(&mut self) {
        self.relay.close();
    }
}
