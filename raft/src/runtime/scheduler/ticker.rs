//! The clock for all main loops: it calls each loop when its next tick is due, and so also detects workers that are
//! stuck.
//!
//! Loops of quiesced nodes are removed from its list, so that thousands of them cost nothing. They are added again when
//! their nodes wake up.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use super::Runnable;
use crate::{
    env::sync::{AtomicBool, Condvar, Mutex, Ordering},
    runtime::clock::{Clock, SystemClock, next_tick_at},
};

/// Whether a loop is called in its ticks.
#[derive(Default)]
pub(crate) struct Ticks {
    /// The loop needs no ticks, because its node is quiesced.
    are_unwanted: AtomicBool,
    /// The loop was removed from the list because of that. Changes only while the list is locked.
    are_off: AtomicBool,
}

impl Ticks {
    /// Records whether the loop needs ticks. Only the thread that runs the loop may call this. Returns whether the loop
    /// needs them again, and must be [resumed](TickScheduler::resume).
    pub(crate) fn want(&self, are_wanted: bool) -> bool {
        self.are_unwanted.swap(!are_wanted, Ordering::AcqRel) && are_wanted
    }
}

/// All loops that need ticks, grouped by the length of their ticks.
#[derive(Default)]
pub(crate) struct TickScheduler {
    state: Mutex<State>,
    notifier: Condvar,
}

#[derive(Default)]
struct State {
    groups: Vec<Group>,
    is_closed: bool,
}

/// Loops with ticks of the same length. Their ticks are due at the same time, so an idle process is woken only once for
/// all of them.
struct Group {
    tick: Duration,
    next: Duration,
    loops: Vec<Weak<dyn Runnable>>,
}

impl TickScheduler {
    /// Adds a loop that is called at each multiple of `tick`, for as long as it exists.
    pub(crate) fn add(&self, tick: Duration, runnable: &Arc<dyn Runnable>, now: Duration) {
        let mut state = self.state.lock();
        let runnable = Arc::downgrade(runnable);
        match state.groups.iter_mut().find(|group| group.tick == tick) {
            Some(group) => group.loops.push(runnable),
            None => state.groups.push(Group { tick, next: next_tick_at(tick, now), loops: vec![runnable] }),
        }
        self.notifier.notify_one();
    }

    /// Adds this loop again, if it has been removed from the list.
    pub(crate) fn resume(&self, tick: Duration, runnable: &Arc<dyn Runnable>, now: Duration) {
        let was_off = {
            let _state = self.state.lock();
            runnable.ticks().are_off.swap(false, Ordering::AcqRel)
        };
        if was_off {
            self.add(tick, runnable, now);
        }
    }

    /// Waits for the next tick, and returns the loops that must be called. If all nodes are quiesced, this returns an
    /// empty list in each tick, so that the caller still notices stuck workers. Returns `None` after
    /// [`close`](Self::close).
    pub(crate) fn wait(&self, clock: &SystemClock) -> Option<Vec<Arc<dyn Runnable>>> {
        let mut state = self.state.lock();
        loop {
            if state.is_closed {
                return None;
            }
            let now = clock.now();
            if state.groups.iter().any(|group| group.next <= now) {
                return Some(state.take_due(now));
            }
            match state.groups.iter().map(|group| group.next).min() {
                Some(next) => drop(self.notifier.wait_for(&mut state, next.saturating_sub(now))),
                None => self.notifier.wait(&mut state),
            }
        }
    }

    pub(crate) fn close(&self) {
        self.state.lock().is_closed = true;
        self.notifier.notify_one();
    }
}

impl State {
    fn take_due(&mut self, now: Duration) -> Vec<Arc<dyn Runnable>> {
        let mut due = Vec::new();
        for group in self.groups.iter_mut().filter(|group| group.next <= now) {
            group.next = next_tick_at(group.tick, now);
            group.loops.retain(|weak| {
                let Some(runnable) = weak.upgrade() else { return false };
                let ticks = runnable.ticks();
                let are_unwanted = ticks.are_unwanted.load(Ordering::Acquire);
                if are_unwanted {
                    ticks.are_off.store(true, Ordering::Release);
                } else {
                    due.push(runnable);
                }
                !are_unwanted
            });
        }
        due
    }
}
