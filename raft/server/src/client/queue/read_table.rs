//! Tracks the reads and watches in a [queue](super).
//!
//! Reads have no side effects, so they are retried until a replica serves them. A watch is also repeated for as long
//! as its attempts find no change.
//!
//! Spare room in a batch is filled with reads that a [FIFO](super::fifo) still holds behind one of the batch's. Such a
//! read ends if it is answered along with all those before it. Otherwise, it stays held as if it had not been sent.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    mem,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;

use super::{
    fifo::{Ended, FifoTable, Released},
    retry::Attempts,
};
use crate::{
    client::route::{Answer, Failure, FifoId, Mode, ReadBatch, ReadRequest, Route},
    consensus::LogIndex,
    env::Instant,
    node::Consistency,
    protocol::{BATCH_BYTES, BATCH_MAX, Read, ReadResult, batch_len, is_batch_due},
    task::InlineTask,
    util::oneshot::{self, WakeUp},
};

/// Maximum time a query is held back for batching. The limit is needed because earlier batches may never
/// complete.
const BATCH_DELAY_MAX: Duration = Duration::from_millis(20);

/// Bounds for the time between the attempts of a watch whose answer changes only in its encoding. That can
/// happen in every response, so the watch would otherwise be a busy loop. The maximum also limits how late such a
/// watch sees a real change.
const REWATCH_INTERVAL_MIN: Duration = Duration::from_millis(10);
const REWATCH_INTERVAL_MAX: Duration = Duration::from_millis(200);

/// Maximum server memory that one queue's long polls may use. Further ones are queued. The server stops
/// reading from a connection that uses 16 MiB, so this leaves room for commands and queries.
const LONG_POLL_BYTES_MAX: usize = 12 << 20;

/// The per-request memory overhead that a server counts on top of the request size.
const LONG_POLL_OVERHEAD: usize = 2 << 10;

/// Maximum number of in-flight reads, applied separately to batched reads and to each [`Lane`]. Without a
/// limit, a burst would time out in the server's queue and be retried over and over.
const WINDOW: usize = 1_024;

pub(crate) type ReadReceiver = oneshot::Receiver<Result<Answer, Failure>>;

#[derive(Default)]
pub(crate) struct ReadTable {
    /// All outstanding reads, keyed by number. The lists below may still contain the numbers of dropped
    /// reads.
    slots: BTreeMap<u64, QueuedRead>,
    /// The reads that are ready to send, by [`Mode`]. Slow background reads have their own lane so that they do not
    /// delay other reads.
    batched: VecDeque<u64>,
    foreground: Lane,
    background: Lane,
    long_polls: VecDeque<u64>,
    unlimited: VecDeque<u64>,
    /// The reads that wait for the backoff to end.
    paused: BTreeSet<u64>,
    /// The watches that wait for their [interval](REWATCH_INTERVAL_MAX) to end.
    delayed: BTreeSet<(Instant, u64)>,
    batched_in_flight: usize,
    /// Number of in-flight batched reads that hold back the next batch. Reset to 0 once the next batch has
    /// been held back for too long.
    awaited: usize,
    /// Deadline for sending the batched reads even if no batch is due.
    batch_deadline: Option<Instant>,
    /// Memory used by in-flight long polls, counted against [`LONG_POLL_BYTES_MAX`].
    long_poll_bytes: usize,
    /// The reads that have ended since their [FIFOs](super::fifo) were last told.
    pub(super) ended: Vec<Ended>,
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
        self.in_flight.insert(batch.reads[0].0);
        Some(batch)
    }
}

/// A read in the queue.
pub(crate) struct QueuedRead {
    request: Arc<ReadRequest>,
    caller: oneshot::Sender<Result<Answer, Failure>>,
    mode: Mode,
    attempts: Attempts,
    /// The attempt in flight, if it can be canceled.
    pub(super) task: Option<Arc<InlineTask>>,
    /// Whether a replica has found no change since the caller's last timeout.
    was_unchanged: bool,
    /// When a watch last continued from a new encoding, and the least time until it does so again.
    rewatch: Option<(Instant, Duration)>,
}

/// The outcome of one read in a batch. A read that continues has the [`Mode`] of its next attempt.
pub(super) enum ReadOutcome {
    Answered(Answer),
    Failed(Failure, Mode),
    /// The read has not seen the change that it waits for.
    Unchanged(Mode),
    /// The answer to a watch has changed only in its encoding, which this holds.
    Reencoded(Bytes, Mode),
    /// The batch hit a time or size limit before this read.
    NotExecuted(Mode),
    /// The attempt was a [barrier](ReadBatch::is_barrier), and saw this index.
    PassedBarrier(LogIndex),
}

impl ReadOutcome {
    /// Interprets the result of a read that was sent in `mode`. This runs application code, so the queue must not be
    /// locked.
    pub(super) fn of(
        read: &ReadRequest,
        mode: Mode,
        result: Option<Result<Answer, Failure>>,
        route: &dyn Route,
    ) -> Self {
        let waiting = || if route.mode(read) == Mode::Unlimited { Mode::Unlimited } else { Mode::LongPoll };
        // A read that a batch had no room for is expensive. In another batch, it would probably be left over again,
        // at the cost of a round trip.
        let unbatched = || match route.mode(read) {
            Mode::Batched => Mode::Alone,
            mode => mode,
        };
        match result {
            Some(Ok(Answer::Encoded(ReadResult::Unchanged))) if read.waits => Self::Unchanged(waiting()),
            Some(Ok(Answer::Encoded(ReadResult::Value(value)))) => match &read.decode_change {
                None => Self::Answered(Answer::Encoded(ReadResult::Value(value))),
                Some(_) if read.read.has_seen(&value) => Self::Unchanged(waiting()),
                Some(decode) => {
                    decode(&value).map_or_else(|| Self::Reencoded(value, waiting()), Self::Answered)
                }
            },
            Some(Ok(answer)) => Self::Answered(answer),
            Some(Err(failure)) if mode == Mode::Alone => Self::Failed(failure, unbatched()),
            // Do not retry as a long poll, which would leave the stale failure in place until it returns.
            Some(Err(failure)) => Self::Failed(failure, route.mode(read)),
            None => Self::NotExecuted(unbatched()),
        }
    }
}

/// A read that was removed from the queue. Its result may hold an application value, which must not be
/// dropped while the queue is locked.
pub(super) struct EndedRead {
    /// `None` if the caller dropped the read.
    slot: Option<QueuedRead>,
    result: Result<Answer, Failure>,
}

impl EndedRead {
    /// Passes the result to the caller. Returns the caller to wake.
    pub(super) fn fill(self) -> Option<WakeUp> {
        Some(self.slot?.caller.send_deferred(self.result))
    }
}

impl QueuedRead {
    /// Handles the caller's timeout. Returns the failure that explains it, if any.
    pub(crate) fn on_timeout(&mut self) -> Option<Failure> {
        // A timeout may expire in the middle of a short failover. Like a command, a watch must fail only if the
        // cluster was unavailable for the whole timeout.
        if mem::take(&mut self.was_unchanged) {
            return Some(Failure::Unchanged);
        }
        self.attempts.recent_failure().cloned()
    }

    /// Returns the read's recent failure, if the whole group is to blame.
    pub(super) fn outage(&self) -> Option<Failure> {
        self.attempts.recent_failure().filter(|failure| failure.is_outage()).cloned()
    }

    /// Prepares the attempt that follows one that found no change.
    fn recheck(&mut self) -> &mut ReadRequest {
        let request = Arc::make_mut(&mut self.request);
        request.is_recheck = true;
        request.min_index = None;
        // The next attempt may reach a different server, which must not return an older state.
        if !request.options.needs_leader() {
            request.options.consistency = Consistency::Sequential;
        }
        request
    }

    /// Makes a watch wait for a change from `encoded`. Returns when to send it.
    fn rewatch(&mut self, encoded: Bytes) -> Instant {
        if let Read::Watch { seen, .. } = &mut self.recheck().read {
            *seen = encoded;
        }
        let now = Instant::now();
        let (last, interval) = self.rewatch.unwrap_or((now, Duration::ZERO));
        let send_at = now.max(last + interval);
        self.rewatch = Some((send_at, (2 * interval).clamp(REWATCH_INTERVAL_MIN, REWATCH_INTERVAL_MAX)));
        send_at
    }
}

impl ReadTable {
    pub(super) fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    pub(super) fn has_paused(&self) -> bool {
        !self.paused.is_empty()
    }

    /// Adds a read. One that has a FIFO is held until it is [released](Self::release).
    pub(super) fn push(&mut self, number: u64, request: Arc<ReadRequest>, mode: Mode) -> ReadReceiver {
        let (caller, result) = oneshot::channel();
        let is_held = request.fifo.is_some();
        let attempts = Attempts::default();
        let slot =
            QueuedRead { request, caller, mode, attempts, task: None, was_unchanged: false, rewatch: None };
        self.slots.insert(number, slot);
        if !is_held {
            self.make_ready(number);
        }
        result
    }

    /// Makes a held read ready.
    pub(super) fn release(&mut self, read: &Released) {
        self.prepare_held(read);
        self.make_ready(read.number);
    }

    /// Prepares a held read for sending. One that [is confirmed](Released::is_confirmed) needs no round trip between
    /// the servers.
    fn prepare_held(&mut self, read: &Released) -> Option<&QueuedRead> {
        let slot = self.slots.get_mut(&read.number)?;
        if read.is_confirmed && slot.request.options.consistency == Consistency::Linearizable {
            Arc::make_mut(&mut slot.request).options.consistency = Consistency::Sequential;
        }
        Some(slot)
    }

    /// Removes a read that its caller dropped. The caller must cancel its task. An attempt that cannot be canceled
    /// keeps its window slot until it completes, so that the window also limits abandoned reads.
    pub(super) fn remove(&mut self, number: u64) -> Option<QueuedRead> {
        self.paused.remove(&number);
        let slot = self.end(number, false)?;
        if slot.task.is_some() {
            self.free_slot(number);
        }
        Some(slot)
    }

    fn end(&mut self, number: u64, is_answered: bool) -> Option<QueuedRead> {
        let slot = self.slots.remove(&number)?;
        if let Some(fifo) = slot.request.fifo {
            let saw_latest = is_answered && slot.request.options.consistency == Consistency::Linearizable;
            self.ended.push(Ended { fifo, number, saw_latest });
        }
        Some(slot)
    }

    /// Frees the window slot of an unbatched read.
    fn free_slot(&mut self, number: u64) {
        self.foreground.in_flight.remove(&number);
        self.background.in_flight.remove(&number);
    }

    pub(super) fn on_sent(&mut self, number: u64, task: Option<Arc<InlineTask>>) {
        if let Some(slot) = self.slots.get_mut(&number) {
            slot.task = task;
        }
    }

    /// Records that a replica has not seen the change that a read waits for.
    pub(super) fn on_unchanged(&mut self, number: u64) {
        if let Some(slot) = self.slots.get_mut(&number) {
            slot.attempts.record(Failure::Unchanged, Instant::now());
            slot.was_unchanged = true;
        }
    }

    pub(crate) fn get_mut(&mut self, number: u64) -> Option<&mut QueuedRead> {
        self.slots.get_mut(&number)
    }

    /// Makes the paused reads ready, oldest first.
    pub(super) fn resume(&mut self) {
        for number in mem::take(&mut self.paused) {
            self.make_ready(number);
        }
    }

    /// Returns the next time at which a read may become due without any other event.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.delayed.first().map(|(time, _)| *time).into_iter().chain(self.batch_deadline).min()
    }

    fn make_ready(&mut self, number: u64) {
        let Some(slot) = self.slots.get(&number) else { return };
        let ready = match slot.mode {
            Mode::Batched => &mut self.batched,
            Mode::Alone if slot.request.options.in_background => &mut self.background.ready,
            Mode::Alone => &mut self.foreground.ready,
            Mode::LongPoll => &mut self.long_polls,
            Mode::Unlimited => &mut self.unlimited,
        };
        ready.push_back(number);
    }

    /// Returns the reads for the next request, if one is due.
    pub(super) fn take_batch(&mut self, fifos: &mut FifoTable) -> Option<ReadBatch> {
        while let Some(&(time, number)) = self.delayed.first()
            && time <= Instant::now()
        {
            self.delayed.pop_first();
            self.make_ready(number);
        }
        let alone = take_next(&mut self.unlimited, &self.slots)
            .or_else(|| self.foreground.take_next(&self.slots))
            .or_else(|| self.background.take_next(&self.slots));
        if alone.is_some() {
            return alone;
        }
        if self.long_poll_bytes < LONG_POLL_BYTES_MAX
            && let Some(batch) = take_next(&mut self.long_polls, &self.slots)
        {
            self.long_poll_bytes += long_poll_bytes(&batch);
            return Some(batch);
        }
        if !self.is_batch_due() {
            return None;
        }
        let mut slots = self.batched.iter().map_while(|number| self.slots.get(number)).peekable();
        let options = slots.peek().map(|first| first.request.options);
        let together = slots.take_while(|slot| Some(slot.request.options) == options);
        let count = batch_len(together.map(|slot| slot.request.read.size()), BATCH_BYTES);
        let mut batch = take_next(&mut self.batched, &self.slots)?;
        for number in self.batched.drain(..count.saturating_sub(1)) {
            let slot = self.slots.get(&number)?;
            batch.reads.push((number, Arc::clone(&slot.request)));
            batch.attempt = batch.attempt.min(slot.attempts.next());
        }
        // Held reads are not awaited, so that they delay no other handle.
        self.awaited += batch.reads.len();
        self.add_held(&mut batch, fifos);
        self.batched_in_flight += batch.reads.len();
        Some(batch)
    }

    /// Fills the spare capacity of `batch` with the held reads that are next in its FIFOs.
    fn add_held(&mut self, batch: &mut ReadBatch, fifos: &mut FifoTable) {
        let mut bytes: usize = batch.reads.iter().map(|(_, request)| request.read.size()).sum();
        for position in 0..batch.reads.len() {
            let first = &batch.reads[position].1;
            let Some(fifo) = fifo_of(first) else { continue };
            // The cost of a query says nothing about other variants.
            let variant = first.variant;
            for held in fifos.begin_read_ahead(fifo).take(BATCH_MAX - batch.reads.len()) {
                let Some(QueuedRead { request, mode: Mode::Batched, .. }) = self.prepare_held(&held) else {
                    break;
                };
                bytes += request.read.size();
                if request.options != batch.options || request.variant != variant || bytes > BATCH_BYTES {
                    break;
                }
                batch.reads.push((held.number, Arc::clone(request)));
                batch.held += 1;
            }
        }
    }

    /// Returns whether to send the batched reads now. If they are held back for batching, sets their
    /// deadline.
    fn is_batch_due(&mut self) -> bool {
        if self.batched.is_empty() || self.batched_in_flight >= WINDOW {
            self.batch_deadline = None;
            return false;
        }
        let bytes = self.slots.get(&self.batched[0]).map_or(0, |slot| slot.request.read.size());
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

    /// Handles the outcome of each read in a batch. Returns the completed reads.
    pub(super) fn on_outcomes(
        &mut self,
        batch: &ReadBatch,
        outcomes: Vec<ReadOutcome>,
        fifos: &mut FifoTable,
    ) -> Vec<EndedRead> {
        let released = batch.reads.len() - batch.held;
        match batch.mode {
            Mode::Batched => {
                self.batched_in_flight -= batch.reads.len();
                self.awaited = self.awaited.saturating_sub(released);
            }
            Mode::Alone => self.free_slot(batch.reads[0].0),
            Mode::LongPoll => self.long_poll_bytes -= long_poll_bytes(batch),
            Mode::Unlimited => {}
        }
        let mut ended = Vec::with_capacity(outcomes.len());
        // For each FIFO whose released read was answered, whether all its held ones were too so far.
        let mut runs = BTreeMap::<FifoId, bool>::new();
        for (position, ((number, request), outcome)) in batch.reads.iter().zip(outcomes).enumerate() {
            let is_answered = matches!(outcome, ReadOutcome::Answered(_));
            if position >= released {
                let Some(is_complete) = request.fifo.and_then(|fifo| runs.get_mut(&fifo)) else { continue };
                *is_complete &= is_answered;
                if !*is_complete {
                    continue;
                }
            } else if let Some(fifo) = fifo_of(request)
                && is_answered
                && self.slots.contains_key(number)
            {
                // Had the caller dropped this read, the next one would have an attempt of its own by now.
                runs.insert(fifo, true);
            }
            ended.extend(self.on_outcome(*number, outcome, batch.sent_at));
        }
        for (fifo, is_complete) in runs {
            fifos.end_read_ahead(fifo, batch.sent_at.elapsed(), is_complete);
        }
        ended
    }

    /// Handles the outcome of one read, and returns the read if it has completed.
    fn on_outcome(&mut self, number: u64, outcome: ReadOutcome, sent_at: Instant) -> Option<EndedRead> {
        match outcome {
            ReadOutcome::Answered(answer) => {
                return Some(EndedRead { slot: self.end(number, true), result: Ok(answer) });
            }
            ReadOutcome::Failed(failure, mode) => {
                self.continue_as(number, mode)?;
                let ended = self.on_failure(number, failure, sent_at);
                if ended.is_none() {
                    self.paused.insert(number);
                }
                return ended;
            }
            ReadOutcome::Unchanged(mode) => {
                self.continue_as(number, mode)?.recheck();
                self.on_unchanged(number);
                self.make_ready(number);
            }
            ReadOutcome::Reencoded(encoded, mode) => {
                let send_at = self.continue_as(number, mode)?.rewatch(encoded);
                self.on_unchanged(number);
                self.delayed.insert((send_at, number));
            }
            ReadOutcome::NotExecuted(mode) => {
                self.continue_as(number, mode)?;
                self.make_ready(number);
            }
            ReadOutcome::PassedBarrier(index) => {
                let request = Arc::make_mut(&mut self.slots.get_mut(&number)?.request);
                let min_index = request.min_index.take().unwrap_or(index);
                request.options.consistency = Consistency::AtLeast(min_index.max(index));
                self.make_ready(number);
            }
        }
        None
    }

    /// Records a failed attempt, and returns the read if it must not be retried.
    pub(super) fn on_failure(
        &mut self,
        number: u64,
        failure: Failure,
        sent_at: Instant,
    ) -> Option<EndedRead> {
        let failure = self.slots.get_mut(&number)?.attempts.retry(failure, sent_at).err()?;
        Some(EndedRead { slot: self.end(number, false), result: Err(failure) })
    }

    /// Sets the mode of a read's next attempt. Returns `None` if the caller has dropped the read.
    fn continue_as(&mut self, number: u64, mode: Mode) -> Option<&mut QueuedRead> {
        let slot = self.slots.get_mut(&number)?;
        slot.mode = mode;
        slot.task = None;
        Some(slot)
    }
}

/// Returns the FIFO in which a read holds back later requests.
fn fifo_of(request: &ReadRequest) -> Option<FifoId> {
    if request.waits { None } else { request.fifo }
}

fn long_poll_bytes(batch: &ReadBatch) -> usize {
    batch.first().read.size() + LONG_POLL_OVERHEAD
}

/// Starts a batch with the first `ready` read that was not dropped.
fn take_next(ready: &mut VecDeque<u64>, slots: &BTreeMap<u64, QueuedRead>) -> Option<ReadBatch> {
    while let Some(number) = ready.pop_front() {
        if let Some(slot) = slots.get(&number) {
            return Some(ReadBatch {
                reads: vec![(number, Arc::clone(&slot.request))],
                held: 0,
                options: slot.request.options,
                mode: slot.mode,
                attempt: slot.attempts.next(),
                sent_at: Instant::now(),
                on_waiting: None,
                is_barrier: false,
            });
        }
    }
    None
}

#[cfg(test)]
mod tests;
