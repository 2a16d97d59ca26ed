//! Terminates the threads of killed processes to free their stacks and everything they own.
//!
//! Test threads unwind, dropping their servers and clients. Library threads then shut down as they do in
//! production. They are unwound only if they fail to stop, because unwinding skips the shutdown code that
//! breaks reference cycles, and so leaks memory.
//!
//! A killed process's threads run before all others, and their timeouts elapse on a private timeline without
//! advancing the simulation's time. To other processes, the exit therefore appears instantaneous.

use super::{
    kernel::{Kernel, Nanos},
    threads::{Key, MAIN, Owner, Slot},
};

/// How far a killed process's private timeline may advance before its timers stop firing. A server that is
/// still running at that point must be owned by another process, and cannot stop until that owner drops it.
const TIME_MAX: Nanos = 3_000_000_000;
/// The number of scheduling turns that a killed process gets before its library threads are unwound too.
const TURNS_TO_STOP: u32 = 20_000;
/// The number of scheduling turns that a killed process gets before its remaining threads are leaked.
const TURNS_MAX: u32 = 100_000;

/// The shutdown progress of a killed process.
#[derive(Default)]
pub(super) struct Exit {
    /// How far the process's private timeline is ahead of the true time.
    pub(super) time_ahead: Nanos,
    /// How many times the process's threads have been scheduled since it was killed.
    turns: u32,
}

impl Kernel {
    /// Returns whether a thread has to unwind instead of continuing.
    pub(super) fn must_unwind(&self, slot: Slot) -> bool {
        let thread = &self.threads.all[slot];
        let process = &self.processes[thread.process];
        process.is_killed && (thread.owner == Owner::Test || process.exit.turns >= TURNS_TO_STOP)
    }

    /// Makes all threads of a killed process runnable, even if paused or blocked, and wakes the threads that
    /// are joining them.
    pub(super) fn interrupt_threads(&mut self, process: usize) {
        let all = &self.threads.all;
        let ready = self.threads.ready.extract_if(.., |slot| all[*slot].process == process);
        let paused = self.processes[process].paused_threads.drain(..);
        self.threads.killed_ready.extend(ready.chain(paused));
        for slot in 0..self.threads.all.len() {
            let thread = &self.threads.all[slot];
            if thread.id != 0 && thread.process == process {
                self.wake(Key::Exit(thread.id), usize::MAX);
                self.unblock(slot, false);
            }
        }
    }

    /// Unwinds all threads that remain at the end of the run.
    pub(super) fn unwind_all(&mut self) {
        for slot in (0..self.threads.all.len()).filter(|slot| *slot != MAIN) {
            if self.threads.all[slot].id != 0 {
                let exit = &mut self.processes[self.threads.all[slot].process].exit;
                exit.turns = exit.turns.max(TURNS_TO_STOP);
                self.unblock(slot, false);
            }
        }
    }

    /// Returns the next runnable thread of a killed process. Fires the timers of killed processes until a
    /// thread becomes runnable.
    pub(super) fn next_killed(&mut self) -> Option<Slot> {
        loop {
            let Some(slot) = self.threads.killed_ready.pop_front() else {
                let (at, _, slot) = self.threads.killed_timers.pop_first()?;
                self.fire_timer_of_killed(at, slot);
                continue;
            };
            let process = self.threads.all[slot].process;
            let exit = &mut self.processes[process].exit;
            exit.turns += 1;
            match exit.turns {
                TURNS_TO_STOP => self.interrupt_threads(process),
                TURNS_MAX.. => continue,
                _ => {}
            }
            return Some(slot);
        }
    }

    /// Wakes a killed process's thread and advances the process's private timeline past `at`. A timer beyond
    /// [`TIME_MAX`] is dropped, unless one of the process's threads is still unwinding.
    fn fire_timer_of_killed(&mut self, at: Nanos, slot: Slot) {
        let process = self.threads.all[slot].process;
        let ahead = at.saturating_sub(self.now);
        let is_in_process =
            |id: &u64| self.threads.find(*id).is_some_and(|slot| self.threads.all[slot].process == process);
        if ahead <= TIME_MAX || self.threads.unwinding.iter().any(is_in_process) {
            let time_ahead = &mut self.processes[process].exit.time_ahead;
            *time_ahead = (*time_ahead).max(ahead) + 1;
            self.unblock(slot, true);
        }
    }
}
