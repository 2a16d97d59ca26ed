//! Tracks the reads and watches in a [queue](super::queue).
//!
//! Reads have no side effects, so they are retried until a replica serves them. A read is retried only after
//! an attempt fails, never because it is slow: a query that hangs would otherwise stall one server after
//! another.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    mem,
    sync::Arc,
    time::Duration,
};

use super::{
    connection::{Attempt, Preference},
    read::{Answer, Reader},
};
use crate::{
    client::CallError,
    env::Instant,
    node::Consistency,
    protocol::{BATCH_BYTES, Read, ReadResult, batch_len, is_batch_due},
    util::oneshot::{self, WakeUp},
};

/// Maximum time a query is held back for batching. The limit is needed because earlier batches may never
/// complete.
const BATCH_DELAY_MAX: Duration = Duration::from_millis(20);

/// Maximum server memory that one queue's watches may use. Further watches are queued. The server stops
/// reading from a connection that uses 16 MiB, so this leaves room for commands and queries.
const WATCH_BYTES_MAX: usize = 12 << 20;

/// The per-request memory overhead that a server counts on top of the request size.
const WATCH_OVERHEAD: usize = 2 << 10;

/// Maximum number of in-flight reads, applied separately to batched reads and to each [`Lane`]. Without a
/// limit, a burst would time out in the server's queue and be retried over and over.
const WINDOW: usize = 1_024;

#[derive(Default)]
pub(super) struct ReadTable {
    next_number: u64,
    /// All outstanding reads, keyed by number. The lists below may still contain the numbers of dropped
    /// reads.
    slots: BTreeMap<u64, QueuedRead>,
    /// The [`Mode::Batched`] reads that are ready to send.
    batched: VecDeque<u64>,
    /// The [`Mode::Watch`] reads that are ready to send.
    watches: VecDeque<u64>,
    /// The reads with [`Mode::Alone`]. Slow background reads have their own lane so that they do not delay
    /// other reads.
    foreground: Lane,
    background: Lane,
    /// The reads that are ready to send and will wait for a change on the local replica. They can take
    /// seconds, so no window limits them.
    local_waits: VecDeque<u64>,
    paused: BTreeSet<u64>,
    batched_in_flight: usize,
    /// Number of in-flight batched reads that hold back the next batch. Reset to 0 once the next batch has
    /// been held back for too long.
    awaited: usize,
    /// Deadline for sending the batched reads even if no batch is due.
    pub(super) batch_deadline: Option<Instant>,
    /// Memory used by in-flight watches, counted against [`WATCH_BYTES_MAX`].
    watch_bytes: usize,
}

/// Unbatched reads that share a [`WINDOW`].
#[derive(Default)]
struct Lane {
    ready: VecDeque<u64>,
    in_flight: BTreeSet<u64>,
}

impl Lane {
    fn take_next(&mut self, slots: &BTreeMap<u64, QueuedRead>) -> Option<ReadBatch> {
        if self.in_flight.len() >= WINDOW {
            return None;
        }
        let batch = take_next(&mut self.ready, slots)?;
        self.in_flight.insert(batch.first_number());
        Some(batch)
    }
}

/// A read in the queue.
pub(super) struct QueuedRead {
    reader: Arc<Reader>,
    caller: oneshot::Sender<Result<Answer, CallError>>,
    consistency: Consistency,
    mode: Mode,
    attempt: Attempt,
}

/// How the next attempt of a read is sent.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    /// Sent in one request with other queries.
    Batched,
    Alone,
    /// Sent individually as a long poll: the remote server responds when the answer changes, or after two
    /// seconds. A watch starts as a plain query, so that its caller can tell an unchanged answer from no
    /// response.
    Watch,
}

/// A non-empty set of reads with the same options, sent in one request.
pub(super) struct ReadBatch {
    /// The reads and their numbers.
    pub(super) readers: Vec<(u64, Arc<Reader>)>,
    pub(super) consistency: Consistency,
    pub(super) mode: Mode,
    pub(super) attempt: Attempt,
}

/// The outcome of one read attempt.
pub(super) enum ReadOutcome {
    Answered(Answer),
    /// Another attempt may succeed.
    Retry(CallError),
    Failed(CallError),
}

/// A read that was removed from the queue. Its result may hold an application value, which must not be
/// dropped while the queue is locked.
pub(super) struct EndedRead {
    /// `None` if the caller dropped the read.
    slot: Option<QueuedRead>,
    result: Result<Answer, CallError>,
}

impl EndedRead {
    /// Passes the result to the caller. Returns the caller to wake.
    pub(super) fn fill(self) -> Option<WakeUp> {
        Some(self.slot?.caller.send_deferred(self.result))
    }
}

impl ReadBatch {
    pub(super) fn first(&self) -> &Arc<Reader> {
        &self.readers[0].1
    }

    fn first_number(&self) -> u64 {
        self.readers[0].0
    }

    pub(super) fn prefers_leader(&self) -> bool {
        self.first().preference == Preference::Leader
    }

    /// Returns the reads to send to a remote server.
    pub(super) fn reads(&self) -> Vec<Read> {
        let read_of = |(_, reader): &(u64, Arc<Reader>)| match &*reader.read.lock() {
            Read::Watch { query, .. } if self.mode != Mode::Watch => Read::Query(query.clone()),
            read => read.clone(),
        };
        self.readers.iter().map(read_of).collect()
    }

    fn watch_bytes(&self) -> usize {
        self.first().read.lock().size() + WATCH_OVERHEAD
    }
}

impl ReadTable {
    pub(super) fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    pub(super) fn has_paused(&self) -> bool {
        !self.paused.is_empty()
    }

    /// Adds a read. Returns its number, and the receiver for its result.
    pub(super) fn push(
        &mut self,
        reader: Arc<Reader>,
        mode: Mode,
        consistency: Consistency,
    ) -> (u64, oneshot::Receiver<Result<Answer, CallError>>) {
        let (caller, result) = oneshot::channel();
        let number = self.next_number;
        self.next_number += 1;
        let slot = QueuedRead { reader, caller, consistency, mode, attempt: Attempt::First };
        self.slots.insert(number, slot);
        self.make_ready(number);
        (number, result)
    }

    /// Removes a read that its caller dropped.
    pub(super) fn remove(&mut self, number: u64) -> Option<QueuedRead> {
        self.paused.remove(&number);
        self.slots.remove(&number)
    }

    /// Frees the window slot of an unbatched read. A dropped read keeps its slot until its attempt completes,
    /// so that the window also limits abandoned reads.
    pub(super) fn release(&mut self, number: u64) {
        self.foreground.in_flight.remove(&number);
        self.background.in_flight.remove(&number);
    }

    /// Makes the paused reads ready, oldest first.
    pub(super) fn resume(&mut self) {
        for number in mem::take(&mut self.paused) {
            self.make_ready(number);
        }
    }

    fn make_ready(&mut self, number: u64) {
        let Some(slot) = self.slots.get(&number) else { return };
        let ready = match slot.mode {
            Mode::Batched => &mut self.batched,
            Mode::Watch => &mut self.watches,
            Mode::Alone if slot.reader.may_wait_locally() => &mut self.local_waits,
            Mode::Alone if slot.reader.options.in_background => &mut self.background.ready,
            Mode::Alone => &mut self.foreground.ready,
        };
        ready.push_back(number);
    }

    /// Returns the reads for the next request, if one is due.
    pub(super) fn take_batch(&mut self) -> Option<ReadBatch> {
        let alone = take_next(&mut self.local_waits, &self.slots)
            .or_else(|| self.foreground.take_next(&self.slots))
            .or_else(|| self.background.take_next(&self.slots));
        if alone.is_some() {
            return alone;
        }
        if self.watch_bytes < WATCH_BYTES_MAX
            && let Some(batch) = take_next(&mut self.watches, &self.slots)
        {
            self.watch_bytes += batch.watch_bytes();
            return Some(batch);
        }
        if !self.is_batch_due() {
            return None;
        }
        let mut slots = self.batched.iter().map_while(|number| self.slots.get(number)).peekable();
        let consistency = slots.peek().map(|first| first.consistency);
        let together = slots.take_while(|slot| Some(slot.consistency) == consistency);
        let count = batch_len(together.map(|slot| slot.reader.read.lock().size()), BATCH_BYTES);
        let mut batch = take_next(&mut self.batched, &self.slots)?;
        for number in self.batched.drain(..count.saturating_sub(1)) {
            let slot = self.slots.get(&number)?;
            batch.readers.push((number, Arc::clone(&slot.reader)));
            batch.attempt = batch.attempt.min(slot.attempt);
        }
        self.batched_in_flight += batch.readers.len();
        self.awaited += batch.readers.len();
        Some(batch)
    }

    /// Returns whether to send the batched reads now. If they are held back for batching, sets their
    /// deadline.
    fn is_batch_due(&mut self) -> bool {
        if self.batched.is_empty() || self.batched_in_flight >= WINDOW {
            self.batch_deadline = None;
            return false;
        }
        let bytes = self.slots.get(&self.batched[0]).map_or(0, |slot| slot.reader.read.lock().size());
        if !is_batch_due(self.batched.len(), bytes, self.awaited) {
            let now = Instant::now();
            if now < *self.batch_deadline.get_or_insert(now + BATCH_DELAY_MAX) {
                return false;
            }
            // The in-flight batches are slow or hung, so later reads must not wait for them either.
            self.awaited = 0;
        }
        self.batch_deadline = None;
        true
    }

    /// Handles the outcomes for a prefix of a batch. Returns the completed reads.
    pub(super) fn on_outcomes(&mut self, batch: &ReadBatch, outcomes: Vec<ReadOutcome>) -> Vec<EndedRead> {
        match batch.mode {
            Mode::Batched => {
                self.batched_in_flight -= batch.readers.len();
                self.awaited = self.awaited.saturating_sub(batch.readers.len());
            }
            Mode::Watch => self.watch_bytes -= batch.watch_bytes(),
            Mode::Alone => self.release(batch.first_number()),
        }
        let mut outcomes = outcomes.into_iter();
        batch
            .readers
            .iter()
            .filter_map(|(number, reader)| self.on_outcome(*number, reader, outcomes.next()))
            .collect()
    }

    /// Handles the outcome of one read, and returns the read if it has completed. `outcome` is `None` if the
    /// read was not executed because its batch hit a time or size limit.
    fn on_outcome(
        &mut self,
        number: u64,
        reader: &Reader,
        outcome: Option<ReadOutcome>,
    ) -> Option<EndedRead> {
        let mode = match outcome {
            // The batch hit a limit, so its reads are expensive and batching gains nothing. In another batch,
            // most would be left over again, costing a round trip each.
            None => Mode::Alone,
            Some(ReadOutcome::Answered(Answer::Encoded(result))) if reader.is_unchanged(&result) => {
                reader.record_unchanged();
                let slot = self.slots.get_mut(&number)?;
                slot.consistency = reader.later_consistency();
                // Keep the mode after `Unchanged`: the read already waits for the change, as a read on the
                // local replica does in any mode. After a plain query, switch to a long poll.
                if result == ReadResult::Unchanged { slot.mode } else { Mode::Watch }
            }
            Some(ReadOutcome::Retry(error)) => {
                reader.record(error);
                let slot = self.slots.get_mut(&number)?;
                slot.attempt = Attempt::Retry;
                if slot.mode == Mode::Watch {
                    // Retry as a plain query: a long poll would leave the stale error in place until it
                    // returns.
                    slot.mode = reader.mode;
                }
                self.paused.insert(number);
                return None;
            }
            Some(ReadOutcome::Answered(answer)) => {
                return Some(EndedRead { slot: self.slots.remove(&number), result: Ok(answer) });
            }
            Some(ReadOutcome::Failed(error)) => {
                return Some(EndedRead { slot: self.slots.remove(&number), result: Err(error) });
            }
        };
        self.slots.get_mut(&number)?.mode = mode;
        self.make_ready(number);
        None
    }
}

/// Starts a batch with the first `ready` read that was not dropped.
fn take_next(ready: &mut VecDeque<u64>, slots: &BTreeMap<u64, QueuedRead>) -> Option<ReadBatch> {
    while let Some(number) = ready.pop_front() {
        if let Some(&QueuedRead { ref reader, consistency, mode, attempt, .. }) = slots.get(&number) {
            return Some(ReadBatch {
                readers: vec![(number, Arc::clone(reader))],
                consistency,
                mode,
                attempt,
            });
        }
    }
    None
}
