//! Reads that wait until the state has changed.
//!
//! Such a read first checks the state of a replica. If the state does not satisfy it, the read registers in
//! the replica's [`Watchers`]. This happens on the thread of the state machine, so that it cannot miss a
//! change. After the next batch of commands, the replica notifies all readers, and each of them checks the
//! state again.
//!
//! This is cheap even if the state changes all the time and has many readers. However many commands are
//! applied, a reader checks the state only once in a few milliseconds, and all readers together do so at most
//! fifty thousand times a second.

use std::time::Duration;

use crate::{
    env::{Instant, sync::Mutex},
    node::{Completion, Outcome, Ticket},
    task::{Sleep, sleep},
};

/// The time between two checks of a reader grows by this for each waiting reader. With ten thousand readers,
/// each of them checks the state five times a second.
const DELAY_PER_READER: Duration = Duration::from_micros(20);

/// The minimum time between two checks of the same reader.
const CHECK_INTERVAL: Duration = Duration::from_millis(5);

/// The minimum number of new readers after which those that have stopped waiting are removed.
const SWEEP_AFTER: usize = 64;

/// The readers that wait until a replica's state changes. If the replica ends, they are notified too.
#[derive(Default)]
pub(crate) struct Watchers {
    /// Each reader is completed with the delay before its next check, which grows with the number of readers.
    readers: Mutex<Readers>,
    /// The time at which the last of the notified readers has its turn.
    last_turn: Option<Instant>,
}

#[derive(Default)]
struct Readers {
    waiting: Vec<Completion<Duration>>,
    /// The number of new readers until those that have stopped waiting are removed.
    until_sweep: usize,
}

/// What a reader waits for between two checks.
pub(crate) struct NextChange {
    changed: Ticket<Duration>,
    interval: Sleep,
}

impl NextChange {
    /// Call this before a check, which must [register](Watchers::add) the completion.
    pub(crate) fn new() -> (Completion<Duration>, Self) {
        let (reader, changed) = Completion::ticket();
        (reader, Self { changed, interval: sleep(CHECK_INTERVAL) })
    }

    /// Waits until the state may have changed, and the next check is due.
    pub(crate) async fn wait(self) -> Outcome<()> {
        let delay = self.changed.await;
        self.interval.await;
        if let Outcome::Applied(delay) = &delay {
            sleep(*delay).await;
        }
        delay.map(drop)
    }
}

impl Watchers {
    /// Notifies all readers that the state may have changed.
    pub(super) fn notify(&mut self) {
        let waiting = &mut self.readers.get_mut().waiting;
        if waiting.is_empty() {
            return;
        }
        let readers = u32::try_from(waiting.len()).unwrap_or(u32::MAX);
        // These readers have their turn after those of earlier batches.
        let now = Instant::now();
        let turn = self.last_turn.map_or(now, |last| last.max(now)) + DELAY_PER_READER * readers;
        self.last_turn = Some(turn);
        // Notify all readers before waking any of them, so that a thread that serves many readers is woken
        // only once.
        let notify = |reader: Completion<Duration>| reader.fill(Outcome::Applied(turn - now));
        drop(waiting.drain(..).map(notify).collect::<Vec<_>>());
    }

    /// Registers a reader for the next change.
    pub(super) fn add(&self, reader: Completion<Duration>) {
        let mut readers = self.readers.lock();
        if readers.until_sweep == 0 {
            readers.waiting.retain(|reader| !reader.is_abandoned());
            // This way, the average cost of adding a reader does not grow with the number of readers.
            readers.until_sweep = SWEEP_AFTER.max(readers.waiting.len() / 4);
        }
        readers.until_sweep -= 1;
        readers.waiting.push(reader);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(watchers: &Watchers) -> Ticket<Duration> {
        let (reader, change) = Completion::ticket();
        watchers.add(reader);
        change
    }

    /// Under a steady load, each batch finds only a few of the readers waiting.
    #[test]
    fn readers_of_different_batches_share_the_rate() {
        let (mut watchers, begin) = (Watchers::default(), Instant::now());
        let notify = |_| {
            let change = add(&watchers);
            watchers.notify();
            change.wait(Duration::ZERO).unwrap().applied().unwrap()
        };
        let last = (0..10_000).map(notify).last().unwrap();
        assert!(begin.elapsed() + last >= 10_000 * DELAY_PER_READER, "{last:?}");
    }

    /// For example, clients repeat their request every two seconds while nothing changes.
    #[test]
    fn dropped_watchers_are_swept() {
        let watchers = Watchers::default();
        (0..100_000).for_each(|_| drop(add(&watchers)));
        assert!(watchers.readers.lock().waiting.len() <= SWEEP_AFTER);
    }
}
