//! The thread table, which tracks what each thread is waiting for and picks the next one to run.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::Duration,
};

use quorate_env::{Descriptor, Local};

use super::{
    Failure,
    kernel::{Kernel, Nanos, Timer, nanos},
};
use super::{clock::Clock, event_queue::EventId};

/// A thread's index in the thread table. Slots are reused after their threads exit.
pub(super) type Slot = usize;
pub(super) type Body = Box<dyn FnOnce() + Send>;

/// The main thread, which runs on the native stack.
pub(super) const MAIN: Slot = 0;

/// The simulated time charged each time a thread runs. Without it, a loop that polls the clock could run
/// forever.
const TURN: Nanos = 1000;
/// The run fails with a livelock if the ready queue stays non-empty for more than this many consecutive
/// scheduling turns.
const BUSY_TURNS_MAX: u32 = 1_000_000;
/// The number of low bits in a thread ID that hold the slot. The other bits are a sequence number.
const SLOT_BITS: u32 = 24;

/// What a blocked thread waits for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Key {
    /// A condition variable or a channel.
    Address(usize),
    /// A lock. All locks share this key, so the thread retries the acquisition whenever another thread has
    /// run.
    Lock,
    Unpark(u64),
    Exit(u64),
    Readable(Descriptor),
    Writable(Descriptor),
}

/// The code that spawned a thread. Determines how the thread [exits](super::exit) when its process is killed.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Owner {
    #[default]
    Test,
    Library,
}

#[derive(Default)]
pub(super) struct Thread {
    /// The thread ID, or 0 if the slot is free.
    pub(super) id: u64,
    name: String,
    pub(super) process: usize,
    pub(super) owner: Owner,
    /// The thread's closure, which is taken when the thread starts.
    pub(super) body: Option<Body>,
    pub(super) locals: Vec<(usize, Local)>,
    pub(super) is_unparked: bool,
    pub(super) has_timed_out: bool,
    blocked: Option<Blocked>,
}

#[derive(Clone, Copy)]
struct Blocked {
    key: Option<Key>,
    deadline: Option<Nanos>,
    /// The timer for `deadline`. Killed processes use `killed_timers` instead.
    timer: Option<EventId>,
    sequence: u64,
}

#[derive(Default)]
pub(super) struct Threads {
    pub(super) all: Vec<Thread>,
    pub(super) current: Slot,
    free: Vec<Slot>,
    pub(super) ready: Vec<Slot>,
    /// The blocked threads by key and sequence number, so that each key's waiters are in FIFO order.
    waiting: BTreeMap<(Key, u64), Slot>,
    lock_waiters: usize,
    /// The runnable threads of killed processes. They are scheduled before all other threads.
    pub(super) killed_ready: VecDeque<Slot>,
    /// The deadline, sequence number and slot of each timeout in a killed process.
    pub(super) killed_timers: BTreeSet<(Nanos, u64, Slot)>,
    /// The ids of the threads that may be unwinding.
    pub(super) unwinding: Vec<u64>,
    busy_turns: u32,
    /// How many times the running thread has read the clock in this turn.
    pub(super) clock_reads: u32,
}

impl Threads {
    /// Returns a thread's slot, or `None` if the thread has exited.
    pub(super) fn find(&self, id: u64) -> Option<Slot> {
        let slot = Slot::try_from(id & ((1 << SLOT_BITS) - 1)).ok()?;
        let thread = self.all.get(slot)?;
        if thread.id == id { Some(slot) } else { None }
    }

    pub(super) fn running(&mut self) -> &mut Thread {
        &mut self.all[self.current]
    }
}

impl Kernel {
    pub(super) fn thread_name(&self, slot: Slot) -> String {
        let thread = &self.threads.all[slot];
        format!("{}/{}", self.processes[thread.process].name, thread.name)
    }

    pub(super) fn thread_names(&self, include: impl Fn(Slot) -> bool) -> Vec<String> {
        let slots =
            (0..self.threads.all.len()).filter(|slot| self.threads.all[*slot].id != 0 && include(*slot));
        slots.map(|slot| self.thread_name(slot)).collect()
    }

    pub(super) fn is_killed(&self, slot: Slot) -> bool {
        self.processes[self.threads.all[slot].process].is_killed
    }

    /// Adds a thread and returns its ID. `body` is `None` for the main thread, which is already running.
    pub(super) fn add_thread(&mut self, process: usize, name: &str, owner: Owner, body: Option<Body>) -> u64 {
        let slot = self.threads.free.pop().unwrap_or_else(|| {
            self.threads.all.push(Thread::default());
            self.threads.all.len() - 1
        });
        let id = (self.next_sequence() << SLOT_BITS) | slot as u64;
        let has_body = body.is_some();
        self.threads.all[slot] =
            Thread { id, name: name.to_owned(), process, owner, body, ..Thread::default() };
        if has_body {
            self.make_ready(slot);
        }
        id
    }

    /// Removes the running thread.
    pub(super) fn remove_thread(&mut self) {
        let id = std::mem::take(&mut self.threads.running().id);
        self.threads.unwinding.retain(|other| *other != id);
        self.threads.free.push(self.threads.current);
        self.wake(Key::Exit(id), usize::MAX);
        self.wake_lock_waiters();
    }

    pub(super) fn make_ready(&mut self, slot: Slot) {
        if self.is_killed(slot) {
            self.threads.killed_ready.push_back(slot);
        } else {
            self.threads.ready.push(slot);
        }
    }

    /// Marks the running thread as blocked.
    pub(super) fn block(&mut self, key: Option<Key>, deadline: Option<Nanos>) {
        let slot = self.threads.current;
        let sequence = self.next_sequence();
        if let Some(key) = key {
            self.threads.waiting.insert((key, sequence), slot);
            if key == Key::Lock {
                self.threads.lock_waiters += 1;
            }
        }
        let mut timer = None;
        if let Some(at) = deadline {
            if self.is_killed(slot) {
                self.threads.killed_timers.insert((at, sequence, slot));
            } else {
                timer = Some(self.timers.add(Duration::from_nanos(at), Timer::Wake(slot)));
            }
        }
        self.threads.running().blocked = Some(Blocked { key, deadline, timer, sequence });
    }

    /// Applies `change` to a machine's clock, and reschedules its threads' timeouts to match.
    pub(super) fn change_clock(&mut self, machine: usize, change: impl FnOnce(&mut Clock, Duration)) {
        let now = Duration::from_nanos(self.now);
        let clock = &mut self.machines[machine].clock;
        let before = clock.clone();
        change(clock, now);
        for (slot, thread) in self.threads.all.iter_mut().enumerate() {
            if self.processes[thread.process].machine == machine
                && let Some(Blocked { deadline: Some(deadline), timer: Some(timer), .. }) =
                    &mut thread.blocked
            {
                // The timeout must still expire at the same clock reading.
                let deadline_on_clock = before.shows(Duration::from_nanos(*deadline));
                let remaining = deadline_on_clock.saturating_sub(clock.shows(now));
                *deadline = nanos(clock.until_counted(remaining).map_or(Duration::MAX, |wait| now + wait));
                self.timers.cancel(*timer);
                *timer = self.timers.add(Duration::from_nanos(*deadline), Timer::Wake(slot));
            }
        }
    }

    pub(super) fn unblock(&mut self, slot: Slot, has_timed_out: bool) {
        let Some(Blocked { key, deadline, timer, sequence }) = self.threads.all[slot].blocked.take() else {
            return;
        };
        if let Some(key) = key {
            self.threads.waiting.remove(&(key, sequence));
            if key == Key::Lock {
                self.threads.lock_waiters -= 1;
            }
        }
        // A timer that has fired is already gone from its queue.
        if !has_timed_out && let Some(at) = deadline {
            if let Some(timer) = timer {
                self.timers.cancel(timer);
            } else {
                self.threads.killed_timers.remove(&(at, sequence, slot));
            }
        }
        self.threads.all[slot].has_timed_out = has_timed_out;
        self.make_ready(slot);
    }

    /// Wakes up to `count` threads waiting for `key`, in FIFO order.
    pub(super) fn wake(&mut self, key: Key, count: usize) {
        for _ in 0..count {
            match self.threads.waiting.range((key, 0)..).next() {
                Some((&(found, _), &slot)) if found == key => self.unblock(slot, false),
                _ => break,
            }
        }
    }

    pub(super) fn wake_lock_waiters(&mut self) {
        self.wake(Key::Lock, self.threads.lock_waiters);
    }

    /// Chooses the next thread to run, advancing time until one is runnable. Returns `None` if all
    /// processes are killed and none of their threads can run.
    pub(super) fn schedule(&mut self) -> Option<Slot> {
        loop {
            if let Some(slot) = self.next_killed().or_else(|| self.next_ready()) {
                self.threads.current = slot;
                self.threads.clock_reads = 0;
                return Some(slot);
            }
            if self.is_killed(MAIN) {
                return None;
            }
            self.threads.busy_turns = 0;
            match self.timers.next_time() {
                Some(at) => self.advance_to(nanos(at)),
                None => {
                    self.fail(Failure::Deadlock { threads: self.thread_names(|slot| !self.is_killed(slot)) });
                }
            }
        }
    }

    /// Picks a random runnable thread of a live process. Threads of paused processes are set aside.
    fn next_ready(&mut self) -> Option<Slot> {
        while !self.threads.ready.is_empty() {
            self.advance_to(self.now + TURN);
            self.threads.busy_turns += 1;
            if self.threads.busy_turns > BUSY_TURNS_MAX {
                self.fail(Failure::Livelock { thread: self.thread_name(self.threads.current) });
            }
            if self.failure.is_some() {
                return self.next_killed();
            }
            let chosen = self.random.index(self.threads.ready.len());
            let slot = self.threads.ready.swap_remove(chosen);
            let process = &mut self.processes[self.threads.all[slot].process];
            if process.is_paused {
                process.paused_threads.push(slot);
                continue;
            }
            self.add_to_digest(self.now ^ self.threads.all[slot].id.rotate_left(32));
            return Some(slot);
        }
        None
    }

    /// Advances the true time and fires all due timers. Fails the run if `time` exceeds the time limit.
    fn advance_to(&mut self, time: Nanos) {
        if time > nanos(self.config.time_limit) {
            let has_no_timeout =
                |slot: Slot| self.threads.all[slot].blocked.is_some_and(|blocked| blocked.deadline.is_none());
            return self.fail(Failure::TimeLimit { threads: self.thread_names(has_no_timeout) });
        }
        self.now = self.now.max(time);
        while let Some((_, timer)) = self.timers.take(Duration::from_nanos(self.now)) {
            match timer {
                Timer::Wake(slot) => self.unblock(slot, true),
                Timer::Deliver(sender) => self.deliver(sender),
            }
        }
    }
}
