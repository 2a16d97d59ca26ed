//! Runs a main loop on one thread, adds a [standby](crate::host::relay) once the loop is busy, and decides when to leave it.

use std::{io, sync::Arc};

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

/// A main loop with its workers. A thread that leaves the loop leaves them too, so that it keeps none alive if it hangs.
pub(super) struct RunningLoop {
    main_loop: MainLoop<SystemClock>,
    writer: WriterThread,
    appliers: Arc<ApplierPool>,
    relay: Arc<Relay<Box<Self>>>,
    /// The name for the standby, until it is started. `None` from the start if the loop never gets one.
    standby_name: Option<String>,
    /// When the loop last had a quick task.
    last_task: Option<Instant>,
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
        let relay = Arc::new(Relay::new());
        let standby_name = if uses_relay { Some(name.clone()) } else { None };
        let running = Box::new(Self { main_loop, writer, appliers, relay, standby_name, last_task: None });
        thread::spawn(name, move || running.run())?;
        Ok(())
    }

    fn run(mut self: Box<Self>) {
        THREAD_ROLE.set(ThreadRole::Loop);
        let relay = Arc::clone(&self.relay);
        while let Some(task) = self.main_loop.run(&self.writer, &self.appliers) {
            let Some(due) = self.may_leave_until() else {
                self.appliers.schedule(vec![task]);
                continue;
            };
            let Some(running) = relay.leave(self, due, move || task.run_until_idle()) else { return };
            self = running;
        }
    }

    /// Returns when the loop needs a thread again, or `None` if the pool should run the loop's quick task.
    fn may_leave_until(&mut self) -> Option<Instant> {
        let now = Instant::now();
        let previous_task = self.last_task.replace(now)?;
        // After a longer gap, the standby's alarm is off. Setting it would cost two wakeups, and save only one.
        let is_busy = now - previous_task < AWAY_MAX;
        let spare_time = self.main_loop.time_to_wait().min(AWAY_MAX);
        if !is_busy || spare_time.is_zero() {
            return None;
        }
        if let Some(name) = self.standby_name.take() {
            let relay = Arc::clone(&self.relay);
            // If the process cannot start another thread, the pool keeps running all tasks.
            let _standby = thread::spawn(name, move || relay.stand_by().map(Self::run));
        }
        if self.relay.may_leave() { Some(now + spare_time) } else { None }
    }
}

impl Drop for RunningLoop {
    fn drop(&mut self) {
        self.relay.close();
    }
}
