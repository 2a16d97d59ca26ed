//! The thread table, which tracks what each thread is waiting for and picks the next one to run.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::Duration,
};

use quorate::internals::env::{Descriptor, Local};

use super::{
    Failure,
    kernel::{Kernel, Nanos, Timer, nanos},
};
use super::{clock::Clock, event_queue::EventId};

/// The position of a thread in the table. It is used again after the thread has ended.
pub(super) type Slot = usize;
pub(super) type Body = Box<dyn FnOnce() + Send>;

/// The first thread, which runs on the real stack.
pub(super) const MAIN: Slot = 0;

/// The simulated time charged each time a thread runs. Without it, a loop that polls the clock could run
/// forever.
const TURN: Nanos = 1000;
/// After this many turns without a moment in which all threads were blocked, the run counts as a livelock.
const BUSY_TURNS_MAX: u32 = 1_000_000;
/// The low bits of a thread's id are its slot.
const SLOT_BITS: u32 = 24;

/// What a blocked thread waits for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Key {
    /// A condition variable or a channel.
    Address(usize),
    /// Any lock, which the thread checks again whenever another thread has run.
    Lock,
    Unpark(u64),
    Exit(u64),
    Readable(Descriptor),
    Writable(Descriptor),
}

/// Who has started a thread. This decides how it ends when its process is killed.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Owner {
    #[default]
    Test,
    Library,
}

#[derive(Default)]
pub(super) struct Thread {
    /// 0 if the slot is free.
    pub(super) id: u64,
    name: String,
    pub(super) process: usize,
    pub(super) owner: Owner,
    /// What the thread will run, until it starts.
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
    /// The timer for the deadline, unless the process is killed.
    timer: Option<EventId>,
    sequence: u64,
}

#[derive(Default)]
pub(super) struct Threads {
    pub(super) all: Vec<Thread>,
    pub(super) current: Slot,
    free: Vec<Slot>,
    pub(super) ready: Vec<Slot>,
    waiting: BTreeMap<(Key, u64), Slot>,
    lock_waiters: usize,
    /// The threads of killed processes that can run, and the timeouts of the others. They go before all other
    /// threads.
    pub(super) killed_ready: VecDeque<Slot>,
    pub(super) killed_timers: BTreeSet<(Nanos, u64, Slot)>,
    /// The ids of the threads that may be unwinding.
    pub(super) unwinding: Vec<u64>,
    busy_turns: u32,
    /// How often the running thread has read the clock in this turn.
    pub(super) clock_reads: u32,
}

impl Threads {
    /// Returns the slot of a thread, unless it has ended.
    pub(super) fn find(&self, id: u64) -> Option<Slot> {
        let slot = Slot::try_from(id & ((1 << SLOT_BITS) - 1)).ok()?;
        (self.all.get(slot)?.id == id).then_some(slot)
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

    /// Adds a thread, and returns its id. Without a body, it is the thread that is already running.
    pub(super) fn add_thread(&mut self, process: usize, name: &str, owner: Owner, body: Option<Body>) -> u64 {
        let slot = self.threads.free.pop().unwrap_or_else(|| {
            self.threads.all.push(Thread::default());
            self.threads.all.len() - 1
        });
        let (id, starts) = (self.next_sequence() << SLOT_BITS | slot as u64, body.is_some());
        self.threads.all[slot] =
            Thread { id, name: name.to_owned(), process, owner, body, ..Thread::default() };
        if starts {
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
        let (slot, sequence) = (self.threads.current, self.next_sequence());
        if let Some(key) = key {
            self.threads.waiting.insert((key, sequence), slot);
            self.threads.lock_waiters += usize::from(key == Key::Lock);
        }
        let mut timer = None;
        match deadline {
            Some(at) if self.is_killed(slot) => _ = self.threads.killed_timers.insert((at, sequence, slot)),
            Some(at) => timer = Some(self.timers.add(Duration::from_nanos(at), Timer::Wake(slot))),
            None => {}
        }
        self.threads.running().blocked = Some(Blocked { key, deadline, timer, sequence });
    }

    /// Changes the clock of a machine, and moves the timeouts of its threads accordingly.
    pub(super) fn change_clock(&mut self, machine: usize, change: impl FnOnce(&mut Clock, Duration)) {
        let (now, clock) = (Duration::from_nanos(self.now), &mut self.machines[machine].clock);
        let before = clock.clone();
        change(clock, now);
        for (slot, thread) in self.threads.all.iter_mut().enumerate() {
            if self.processes[thread.process].machine == machine
                && let Some(Blocked { deadline: Some(deadline), timer: Some(timer), .. }) =
                    &mut thread.blocked
            {
                let rest = before.shows(Duration::from_nanos(*deadline)).saturating_sub(clock.shows(now));
                *deadline = nanos(clock.until_counted(rest).map_or(Duration::MAX, |rest| now + rest));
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
            self.threads.lock_waiters -= usize::from(key == Key::Lock);
        }
        match (timer, deadline.filter(|_| !has_timed_out)) {
            (Some(timer), Some(_)) => self.timers.cancel(timer),
            (None, Some(at)) => _ = self.threads.killed_timers.remove(&(at, sequence, slot)),
            (_, None) => {}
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

    /// Chooses the thread that runs next, and lets time pass until there is one. Returns `None` if all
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

    fn advance_to(&mut self, time: Nanos) {
        if time > nanos(self.config.time_limit) {
            let has_no_timeout =
                |slot: Slot| self.threads.all[slot].blocked.is_some_and(|on| on.deadline.is_none());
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
