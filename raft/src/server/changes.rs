//! Reads that wait until the state has changed.
//!
//! Such a read first checks the state of a replica. If the state does not satisfy it, the read registers in the
//! replica's [`Changes`]. This happens on the thread of the state machine, so that it cannot miss a change. After the
//! next batch of commands, the replica notifies all readers, and each of them checks the state again.
//!
//! This is cheap even if the state changes all the time and has many readers. However many commands are applied, a
//! reader checks the state only once in a few milliseconds, and all readers together do so at most fifty thousand times
//! a second.

use std::{
    any::Any,
    iter,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    time::Duration,
};

use super::{
    machine::Machine,
    surroundings::{Surroundings, until},
};
use crate::{
    env::sync::Mutex,
    runtime::{Completion, Consistency, Handle, Outcome, RefusalReason, SystemClock, Ticket},
    typed::{Query, State},
};

/// The minimum time between two checks of the same reader.
const GAP: Duration = Duration::from_millis(5);

/// The gap grows by this for each waiting reader. With ten thousand readers, each of them checks the state five times a
/// second.
const GAP_OF_EACH: Duration = Duration::from_micros(20);

/// The maximum number of readers that wait for changes of one replica.
const READERS_MAX: usize = 10_000;

/// The minimum number of new readers after which those that have stopped waiting are removed.
const SWEEP_AFTER: usize = 64;

/// The readers that wait until a replica's state changes. If the replica ends, they are notified too.
pub struct Changes {
    /// Each reader is told how much longer than [`GAP`] it must wait before its next check.
    readers: Mutex<Readers>,
}

struct Readers {
    waiting: Vec<Completion<Duration>>,
    /// The number of new readers until those that have stopped waiting are removed.
    until_sweep: usize,
}

/// A query for a replica.
pub enum ReplicaQuery<V> {
    /// Reads the state.
    Look(Query<V>),
    /// Reads the state, and can register for its next change.
    Wait(LookOrWait<V>),
}

type LookOrWait<V> = Box<dyn FnOnce(&V, &Changes) + Send>;

/// The value that a read has returned, or its panic.
pub(super) type Found<T> = Result<T, Box<dyn Any + Send>>;

impl<V> From<Query<V>> for ReplicaQuery<V> {
    fn from(query: Query<V>) -> Self {
        Self::Look(query)
    }
}

impl Changes {
    pub(super) fn new() -> Self {
        Self { readers: Mutex::new(Readers { waiting: Vec::new(), until_sweep: SWEEP_AFTER }) }
    }

    /// Notifies all readers that the state may have changed.
    pub(super) fn tell(&mut self) {
        let waiting = &mut self.readers.get_mut().waiting;
        if waiting.is_empty() {
            return;
        }
        let readers = u32::try_from(waiting.len()).unwrap_or(u32::MAX);
        let (more, now) = (GAP_OF_EACH.saturating_mul(readers), SystemClock::new());
        // Notify all readers before waking any of them, so that a thread that serves many readers is woken only once.
        let tell = |reader: Completion<Duration>| reader.respond(&mut iter::once(more), &now);
        drop(waiting.drain(..).map(tell).collect::<Vec<_>>());
    }

    /// Registers a reader for the next change. If too many readers are waiting, the reader is refused.
    fn add(&self, reader: Completion<Duration>) {
        let mut readers = self.readers.lock();
        if readers.until_sweep == 0 {
            readers.waiting.retain(|reader| !reader.is_abandoned());
            // This way, the average cost of adding a reader does not grow with the number of readers.
            readers.until_sweep = SWEEP_AFTER.max(readers.waiting.len() / 4);
        }
        readers.until_sweep -= 1;
        if readers.waiting.len() < READERS_MAX {
            return readers.waiting.push(reader);
        }
        drop(readers);
        reader.complete(Outcome::refused(RefusalReason::Busy, None));
    }
}

/// Reads a replica's state until `look` returns `Some`. The first read is linearizable, and the read is repeated
/// whenever the state has changed. Returns `None` if `look` has found nothing within `patience`. Calls `on_current` if
/// the first read has found nothing.
pub(super) async fn find<R: State, T: Send + 'static>(
    handle: &Handle<Machine<R>>,
    look: &Arc<impl Fn(&R::View) -> Option<T> + Send + Sync + 'static>,
    surroundings: &dyn Surroundings,
    patience: Duration,
    on_current: impl Fn(),
) -> Outcome<Option<Found<T>>> {
    let mut end = surroundings.pause(patience);
    // Later reads need not ask the leader. The state of a replica never goes back, so they see at least what the first
    // read has seen.
    let mut consistency = Consistency::Linearizable;
    loop {
        let gap = surroundings.pause(GAP);
        let (found, change) = match look_once(handle, consistency, look).await {
            Outcome::Applied(seen) => seen,
            Outcome::NotAccepted(refusal) => return Outcome::NotAccepted(refusal),
            Outcome::Unknown(reason) => return Outcome::Unknown(reason),
        };
        if found.is_some() {
            return Outcome::Applied(found);
        }
        if consistency == Consistency::Linearizable {
            on_current();
            consistency = Consistency::Local;
        }
        let rest = async {
            let more = change.await;
            gap.await;
            if let Outcome::Applied(more) = &more {
                surroundings.pause(*more).await;
            }
            more
        };
        match until(&mut end, rest).await {
            Some(Outcome::Applied(_)) => {}
            Some(refused) => return refused.map(|_| None),
            None => return Outcome::Applied(None),
        }
    }
}

/// Returns what `look` finds now. If it finds nothing, the returned ticket tells of the next change.
async fn look_once<R: State, T: Send + 'static>(
    handle: &Handle<Machine<R>>,
    consistency: Consistency,
    look: &Arc<impl Fn(&R::View) -> Option<T> + Send + Sync + 'static>,
) -> Outcome<(Option<Found<T>>, Ticket<Duration>)> {
    let (reader, change) = Completion::ticket();
    let (look, found) = (Arc::clone(look), Arc::<Mutex<Option<Found<T>>>>::default());
    let seen = Arc::clone(&found);
    let query = ReplicaQuery::Wait(Box::new(move |state, changes| {
        match catch_unwind(AssertUnwindSafe(|| look(state))).transpose() {
            Some(result) => *seen.lock() = Some(result),
            None => changes.add(reader),
        }
    }));
    handle.query_at(query, consistency).await.map(|()| (found.lock().take(), change))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(changes: &Changes) -> Ticket<Duration> {
        let (reader, change) = Completion::ticket();
        changes.add(reader);
        change
    }

    #[test]
    fn too_many_readers_are_refused_and_those_who_have_gone_make_room() {
        let mut changes = Changes::new();
        let waiting: Vec<_> = (0..READERS_MAX).map(|_| add(&changes)).collect();
        assert_eq!(add(&changes).try_take(), Some(Outcome::refused(RefusalReason::Busy, None)));

        drop(waiting);
        let mut later: Vec<_> = (0..READERS_MAX).map(|_| add(&changes)).collect();
        assert!(later.pop().is_some_and(|mut last| last.try_take().is_none()), "there is room again");
        changes.tell();
        let told = later.iter_mut().filter_map(Ticket::try_take).filter_map(Outcome::applied).count();
        assert!(told > READERS_MAX / 2, "{told}");
    }

    /// For example, clients repeat their request every two seconds while nothing changes.
    #[test]
    fn readers_who_have_gone_take_little_memory() {
        let changes = Changes::new();
        (0..10 * READERS_MAX).for_each(|_| drop(add(&changes)));
        assert!(changes.readers.lock().waiting.len() <= SWEEP_AFTER);
    }
}
