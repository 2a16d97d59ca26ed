//! Shares the time of the workers fairly among the state machines of a host.
//!
//! A loop calls its state machine for one time slice in a run. That is not enough if a thousand groups are busy: each loop
//! would wait for a thousand slices, and its heartbeats with it. So when the state machines keep the workers busy, loops
//! need a [`Permit`] to call theirs, and get one in the order in which they have asked. They still process messages and
//! ticks without one. There are only a few permits, so no loop waits for more than a few slices.

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use crate::{
    env::sync::Mutex,
    runtime::{Completion, Outcome, Ticket, scheduler::LoopWaker},
};

/// The number of loops that may wait for a worker with a permit.
const PERMITS: usize = 8;

/// Shorter work is not counted, so that many groups with cheap commands need no permits.
const NEGLIGIBLE: Duration = Duration::from_micros(250);

/// The loops that wait until they may call their state machines.
#[derive(Default)]
pub(crate) struct ApplyQueue {
    /// The time that state machines have taken since the queue was last empty, in microseconds.
    busy: AtomicU64,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    waiting: VecDeque<(Completion<Permit>, LoopWaker)>,
    permits: usize,
}

/// Allows a loop to call its state machine for one slice. The loop drops it before it begins, so that a state machine that
/// hangs keeps no permit from the others.
pub(crate) struct Permit(Arc<ApplyQueue>);

impl ApplyQueue {
    /// Returns whether a loop with ticks of this length needs a permit.
    pub(crate) fn is_contended(&self, tick: Duration) -> bool {
        Duration::from_micros(self.busy.load(Ordering::Relaxed)) >= tick
    }

    /// Records the time that a state machine has taken in one run of its loop.
    pub(crate) fn record(&self, took: Duration) {
        if took > NEGLIGIBLE {
            self.busy.fetch_add(u64::try_from(took.as_micros()).unwrap_or_default(), Ordering::Relaxed);
        }
    }

    /// Asks for a permit. `waker` is called when the ticket has it.
    pub(crate) fn request(self: &Arc<Self>, waker: LoopWaker) -> Ticket<Permit> {
        let (completion, ticket) = Completion::ticket();
        self.state.lock().waiting.push_back((completion, waker));
        self.grant();
        ticket
    }

    /// Gives the free permits to the loops that have waited longest.
    fn grant(self: &Arc<Self>) {
        loop {
            let mut state = self.state.lock();
            let next = if state.permits < PERMITS { state.waiting.pop_front() } else { None };
            let Some((completion, waker)) = next else {
                if state.permits == 0 {
                    self.busy.store(0, Ordering::Relaxed);
                }
                return;
            };
            // The node may have stopped.
            let is_wanted = !completion.is_abandoned();
            state.permits += usize::from(is_wanted);
            drop(state);
            if is_wanted {
                completion.complete(Outcome::Applied(Permit(Arc::clone(self))));
                waker.call();
            }
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.0.state.lock().permits -= 1;
        self.0.grant();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_few_loops_have_permits_and_the_others_get_them_in_order() {
        let (queue, tick) = (Arc::<ApplyQueue>::default(), Duration::from_millis(50));
        (0..1_000).for_each(|_| queue.record(NEGLIGIBLE));
        assert!(!queue.is_contended(tick));
        queue.record(tick);
        let mut tickets: VecDeque<_> = (0..3 * PERMITS).map(|_| queue.request(LoopWaker::NOOP)).collect();
        while !tickets.is_empty() {
            assert!(queue.is_contended(tick));
            assert!(tickets.iter().enumerate().all(|(place, ticket)| ticket.is_done() == (place < PERMITS)));
            tickets.pop_front();
        }
        assert!(!queue.is_contended(tick));
    }
}
