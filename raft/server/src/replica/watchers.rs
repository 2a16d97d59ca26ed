//! Reads that wait until the state has changed.
//!
//! A waiting read first checks the replica's state. If its condition is not met, it registers with the
//! replica's [`Watchers`]. This happens on the state machine thread, so that no change is missed. After the
//! next batch of commands, the replica notifies all readers, and each rechecks the state.
//!
//! Waiting is cheap even with constant changes and many readers. No matter how many commands are applied,
//! each reader checks at most once every few milliseconds, and all readers together at most 50,000 times per
//! second.

use std::time::Duration;

use crate::{
    env::{Instant, sync::Mutex},
    node::RejectionReason,
    task::{Sleep, sleep},
    util::oneshot,
};

/// Each waiting reader adds this much to the interval between checks. With 10,000 readers, each checks the
/// state five times per second.
const DELAY_PER_READER: Duration = Duration::from_micros(20);

/// Minimum interval between checks by the same reader.
const CHECK_INTERVAL: Duration = Duration::from_millis(5);

/// Minimum number of registrations between sweeps for abandoned readers.
const SWEEP_AFTER: usize = 64;

/// The readers waiting for a replica's state to change. They are also notified when the replica stops.
#[derive(Default)]
pub(crate) struct Watchers {
    /// The waiting readers. Each is notified with the delay before its next check. That delay grows with the
    /// number of readers.
    readers: Mutex<Readers>,
    /// When the most recently notified readers are scheduled to recheck.
    last_turn: Option<Instant>,
}

#[derive(Default)]
struct Readers {
    waiting: Vec<oneshot::Sender<Duration>>,
    /// Registrations remaining until the next sweep for abandoned readers.
    until_sweep: usize,
}

/// A pending change notification, which a reader awaits between checks.
pub(super) struct NextChange {
    changed: oneshot::Receiver<Duration>,
    interval: Sleep,
}

impl NextChange {
    /// Creates a notification and its sender. Call this before checking the state, and
    /// [register](Watchers::add) the sender as part of that check.
    pub(super) fn new() -> (oneshot::Sender<Duration>, Self) {
        let (reader, changed) = oneshot::channel();
        (reader, Self { changed, interval: sleep(CHECK_INTERVAL) })
    }

    /// Waits until the state may have changed, and the next check is due. Fails if the replica stops.
    pub(super) async fn wait(self) -> Result<(), RejectionReason> {
        let delay = self.changed.await;
        self.interval.await;
        sleep(delay.ok_or(RejectionReason::Stopped)?).await;
        Ok(())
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
        // Schedule these readers after those notified by earlier batches.
        let now = Instant::now();
        let turn = self.last_turn.map_or(now, |last| last.max(now)) + DELAY_PER_READER * readers;
        self.last_turn = Some(turn);
        // Notify all readers before waking any of them, so that a thread that serves many readers is woken
        // only once.
        let notify = |reader: oneshot::Sender<Duration>| reader.send_deferred(turn - now);
        drop(waiting.drain(..).map(notify).collect::<Vec<_>>());
    }

    /// Registers a reader for the next change.
    pub(super) fn add(&self, reader: oneshot::Sender<Duration>) {
        let mut readers = self.readers.lock();
        if readers.until_sweep == 0 {
            readers.waiting.retain(|reader| !reader.is_abandoned());
            // Keeps the amortized cost of adding a reader constant.
            readers.until_sweep = SWEEP_AFTER.max(readers.waiting.len() / 4);
        }
        readers.until_sweep -= 1;
        readers.waiting.push(reader);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::task::block_on;

    fn add(watchers: &Watchers) -> oneshot::Receiver<Duration> {
        let (reader, change) = oneshot::channel();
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
            block_on(change).unwrap()
        };
        let last = (0..10_000).map(notify).last().unwrap();
        assert!(begin.elapsed() + last >= 10_000 * DELAY_PER_READER, "{last:?}");
    }

    /// Abandoned readers accumulate, for example, when clients retry every two seconds while nothing changes.
    #[test]
    fn dropped_watchers_are_swept() {
        let watchers = Watchers::default();
        (0..100_000).for_each(|_| drop(add(&watchers)));
        assert!(watchers.readers.lock().waiting.len() <= SWEEP_AFTER);
    }
}
