//! Publishes the calls that a replica makes to the application's state machine to subscribers in this process.
//!
//! 1. The state machine's [`Recorder`] collects the [`Event`]s of a batch, if the group has a subscriber.
//! 2. Once the batch is committed and readable, the recorder passes them to the slot's [`Publisher`].
//! 3. The publisher appends them to the bounded buffer of each [`Subscriber`], and never waits for one.
//!
//! A subscriber is registered on the state machine thread, between two batches and together with a read of the
//! state. Its first event is therefore the first one that the read has not seen.
//!
//! The publisher's lock is taken before a subscriber's. Wakers are application code, so they run under neither.

use std::{
    collections::VecDeque,
    mem,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, Waker},
    time::Duration,
};

use super::CloseReason;
use crate::{consensus::LogIndex, env::sync::Mutex, sessions::Reply, util::panics::call};

/// Maximum size of the events that a subscriber has not received yet, and of those of one batch.
const BUFFER_BYTES_MAX: usize = 32 << 20;

/// Bytes charged for each event in addition to its command and reply. Covers its allocations and its buffer slot.
const EVENT_OVERHEAD_BYTES: usize = 256;

/// The number of slots that a drained buffer keeps.
const IDLE_CAPACITY: usize = 256;

/// A call to the application's state machine, or a gap in the sequence of calls.
pub(crate) enum Event {
    /// `command` is a copy, because a slice of the entry would keep the entry's whole read buffer alive.
    Applied {
        index: LogIndex,
        command: Box<[u8]>,
        reply: Reply,
    },
    TimeAdvanced {
        index: LogIndex,
        passed: Duration,
    },
    VersionBegan {
        index: LogIndex,
        version: u32,
    },
    EpochBegan {
        index: LogIndex,
        epoch: u64,
    },
    Gap,
}

impl Event {
    const fn index(&self) -> Option<LogIndex> {
        match self {
            Self::Applied { index, .. }
            | Self::TimeAdvanced { index, .. }
            | Self::VersionBegan { index, .. }
            | Self::EpochBegan { index, .. } => Some(*index),
            Self::Gap => None,
        }
    }

    /// Returns the bytes that the event counts against [`BUFFER_BYTES_MAX`].
    fn size(&self) -> usize {
        let Self::Applied { command, reply, .. } = self else { return EVENT_OVERHEAD_BYTES };
        EVENT_OVERHEAD_BYTES + command.len() + reply.size()
    }
}

/// Why a subscriber gets no further events.
#[derive(Clone, Copy)]
pub(crate) enum FeedEnd {
    Closed(CloseReason),
    /// The replica has left this server.
    NoReplica,
    /// The replica has stopped on its own or cannot start, and the server does not restart it.
    ReplicaFailed,
}

/// Collects the events of the batch that a state machine is applying.
pub(super) struct Recorder {
    publisher: Arc<Publisher>,
    batch: Buffer,
}

impl Recorder {
    /// Creates the recorder of a starting replica. Subscribers of an earlier replica get a gap.
    pub(super) fn new(publisher: Arc<Publisher>) -> Self {
        let mut recorder = Self { publisher, batch: Buffer::default() };
        recorder.record(|| Event::Gap);
        recorder.publish();
        recorder
    }

    /// Adds an event to the batch. Calls `event` only if the group has a subscriber.
    pub(super) fn record(&mut self, event: impl FnOnce() -> Event) {
        if self.publisher.has_subscribers.load(Ordering::Relaxed) {
            self.batch.push(Arc::new(event()));
        }
    }

    /// Replaces the reply to the command at `index`, which the database has rejected.
    pub(super) fn replace_reply(&mut self, index: LogIndex, reply: &Reply) {
        let Some(Event::Applied { index: last, command, .. }) = self.batch.events.back().map(Arc::as_ref)
        else {
            return;
        };
        if *last == index {
            let event = Event::Applied { index, command: command.clone(), reply: reply.clone() };
            self.batch.pop_back();
            self.batch.push(Arc::new(event));
        }
    }

    /// Replaces the events of the batch with a gap.
    pub(super) fn discard(&mut self) {
        self.batch = Buffer::default();
        self.record(|| Event::Gap);
    }

    /// Publishes the batch, which must be committed and readable.
    pub(super) fn publish(&mut self) {
        if !self.batch.events.is_empty() {
            drop(self.publisher.publish(&mem::take(&mut self.batch)));
        }
    }

    /// Starts or restarts a subscriber's feed after the entry `applied`.
    pub(super) fn subscribe(&self, subscriber: &Arc<Subscriber>, applied: LogIndex) {
        debug_assert!(self.batch.events.is_empty(), "a feed must start between two batches");
        self.publisher.subscribe(subscriber, applied);
    }
}

impl Drop for Recorder {
    fn drop(&mut self) {
        // The slot has not asked for this stop, so it will not start another replica.
        if self.publisher.is_replica_expected.load(Ordering::SeqCst) {
            drop(self.publisher.end(FeedEnd::ReplicaFailed));
        }
    }
}

/// The subscribers of a group on this server. Outlives the group's replicas.
#[derive(Default)]
pub(super) struct Publisher {
    /// Set only on the state machine thread between batches, so that no batch is recorded in part.
    has_subscribers: AtomicBool,
    /// Whether the slot has a running replica that it has not told to stop.
    is_replica_expected: AtomicBool,
    state: Mutex<PublisherState>,
}

#[derive(Default)]
struct PublisherState {
    subscribers: Vec<Weak<Subscriber>>,
    /// Set once the slot is closed. Its replica may still answer reads, and so register subscribers.
    closed: Option<CloseReason>,
}

impl Publisher {
    /// Sets whether the end of the state machine means that its replica has failed.
    pub(super) fn expect_replica(&self, is_expected: bool) {
        self.is_replica_expected.store(is_expected, Ordering::SeqCst);
    }

    /// Ends all feeds, after the events that they have buffered. [`FeedEnd::Closed`] also ends future feeds.
    pub(super) fn end(&self, end: FeedEnd) -> WakeUps {
        let mut state = self.state.lock();
        if let FeedEnd::Closed(reason) = end {
            state.closed.get_or_insert(reason);
        }
        self.has_subscribers.store(false, Ordering::Relaxed);
        let mut wakers = Vec::new();
        for subscriber in mem::take(&mut state.subscribers).iter().filter_map(Weak::upgrade) {
            let mut inbox = subscriber.0.lock();
            inbox.end = Some(end);
            wakers.extend(inbox.waker.take());
        }
        WakeUps(wakers)
    }

    fn subscribe(&self, subscriber: &Arc<Subscriber>, applied: LogIndex) {
        let mut state = self.state.lock();
        let mut inbox = subscriber.0.lock();
        let is_registered = inbox.seen.is_some() && inbox.end.is_none();
        *inbox = Inbox { seen: Some(applied), end: state.closed.map(FeedEnd::Closed), ..Inbox::default() };
        if is_registered || state.closed.is_some() {
            return;
        }
        // An idle group publishes nothing, so its dropped subscribers would otherwise accumulate.
        if state.subscribers.len() == state.subscribers.capacity() {
            state.subscribers.retain(|subscriber| subscriber.strong_count() > 0);
        }
        state.subscribers.push(Arc::downgrade(subscriber));
        self.has_subscribers.store(true, Ordering::Relaxed);
    }

    fn publish(&self, batch: &Buffer) -> WakeUps {
        let mut state = self.state.lock();
        let mut wakers = Vec::new();
        state.subscribers.retain(|subscriber| {
            let Some(subscriber) = subscriber.upgrade() else { return false };
            wakers.extend(subscriber.0.lock().deliver(batch));
            true
        });
        if state.subscribers.is_empty() {
            state.subscribers = Vec::new();
            self.has_subscribers.store(false, Ordering::Relaxed);
        }
        WakeUps(wakers)
    }
}

/// Wakes subscribers when dropped.
#[must_use = "drop this after releasing all locks"]
pub(super) struct WakeUps(Vec<Waker>);

impl Drop for WakeUps {
    fn drop(&mut self) {
        for waker in self.0.drain(..) {
            call(Waker::wake, waker);
        }
    }
}

/// The receiving end of a feed. Dropping it unsubscribes.
#[derive(Default)]
pub(crate) struct Subscriber(Mutex<Inbox>);

#[derive(Default)]
struct Inbox {
    buffer: Buffer,
    /// The last entry that the subscriber's read or a delivered event covers. `None` until it is registered.
    seen: Option<LogIndex>,
    end: Option<FeedEnd>,
    waker: Option<Waker>,
}

impl Subscriber {
    /// Returns the next event. After the last one, returns why the feed has ended.
    pub(crate) fn poll(&self, context: &Context<'_>) -> Poll<Result<Arc<Event>, FeedEnd>> {
        let waker = context.waker().clone();
        let mut inbox = self.0.lock();
        if let Some(event) = inbox.buffer.pop_front() {
            return Poll::Ready(Ok(event));
        }
        if let Some(end) = inbox.end {
            return Poll::Ready(Err(end));
        }
        inbox.buffer.events.shrink_to(IDLE_CAPACITY);
        let replaced = inbox.waker.replace(waker);
        drop(inbox);
        drop(replaced);
        Poll::Pending
    }
}

impl Inbox {
    /// Buffers the events of a batch. Returns the subscriber's waker if it has something to receive.
    fn deliver(&mut self, batch: &Buffer) -> Option<Waker> {
        // An entry can have several events, so compare all of them with the position before the batch.
        let seen_before = self.seen;
        for event in &batch.events {
            let index = event.index();
            // A restarted replica applies its log again.
            let is_replayed = index.is_some() && index <= seen_before;
            if !is_replayed {
                self.buffer.push(Arc::clone(event));
                self.seen = self.seen.max(index);
            }
        }
        if self.buffer.events.is_empty() { None } else { self.waker.take() }
    }
}

/// A queue of events that holds at most [`BUFFER_BYTES_MAX`].
#[derive(Default)]
struct Buffer {
    events: VecDeque<Arc<Event>>,
    bytes: usize,
}

impl Buffer {
    /// Appends an event. If it does not fit, a gap replaces the queued events: the subscriber must read the
    /// state again anyway, and so learns that without first working through a stale backlog.
    fn push(&mut self, event: Arc<Event>) {
        if matches!(*event, Event::Gap) && self.events.back().is_some_and(|last| matches!(**last, Event::Gap))
        {
            return;
        }
        if self.bytes + event.size() > BUFFER_BYTES_MAX {
            *self = Self { events: VecDeque::from([Arc::new(Event::Gap)]), bytes: Event::Gap.size() };
        }
        if self.bytes + event.size() <= BUFFER_BYTES_MAX {
            self.bytes += event.size();
            self.events.push_back(event);
        }
    }

    fn pop_front(&mut self) -> Option<Arc<Event>> {
        let event = self.events.pop_front()?;
        self.bytes -= event.size();
        Some(event)
    }

    fn pop_back(&mut self) {
        if let Some(event) = self.events.pop_back() {
            self.bytes -= event.size();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn applied(index: u64, bytes: usize) -> Event {
        Event::Applied { index: LogIndex(index), command: vec![0; bytes].into(), reply: Reply::Skipped }
    }

    fn subscribe(recorder: &Recorder) -> Arc<Subscriber> {
        let subscriber = Arc::default();
        recorder.subscribe(&subscriber, LogIndex::ZERO);
        subscriber
    }

    /// Returns the indexes of the buffered events, and `None` for a gap.
    fn drain(subscriber: &Subscriber) -> Vec<Option<u64>> {
        let mut indexes = Vec::new();
        while let Poll::Ready(Ok(event)) = subscriber.poll(&Context::from_waker(Waker::noop())) {
            indexes.push(event.index().map(|index| index.0));
        }
        indexes
    }

    #[test]
    fn empty_events_count_against_the_limit() {
        let mut recorder = Recorder::new(Arc::default());
        let subscriber = subscribe(&recorder);
        let fitting = (BUFFER_BYTES_MAX / EVENT_OVERHEAD_BYTES) as u64;
        for index in 1..=fitting + 1 {
            recorder.record(|| applied(index, 0));
            recorder.publish();
        }
        assert_eq!(drain(&subscriber), [None, Some(fitting + 1)]);
    }

    #[test]
    fn event_above_the_limit_becomes_a_gap() {
        let mut recorder = Recorder::new(Arc::default());
        let subscriber = subscribe(&recorder);
        recorder.record(|| applied(1, BUFFER_BYTES_MAX));
        recorder.record(|| applied(2, 0));
        recorder.publish();
        assert_eq!(drain(&subscriber), [None, Some(2)]);
    }

    #[test]
    fn dropped_subscribers_are_swept_and_end_the_recording() {
        let mut recorder = Recorder::new(Arc::default());
        for _ in 0..1_000 {
            drop(subscribe(&recorder));
        }
        assert!(recorder.publisher.state.lock().subscribers.len() <= 4);
        recorder.record(|| applied(1, 0));
        recorder.publish();
        recorder.record(|| panic!("the group has no subscriber"));
    }

    #[test]
    fn subscriber_of_a_closed_slot_ends_at_once() {
        let recorder = Recorder::new(Arc::default());
        drop(recorder.publisher.end(FeedEnd::Closed(CloseReason::Stopped)));
        let polled = subscribe(&recorder).poll(&Context::from_waker(Waker::noop()));
        assert!(matches!(polled, Poll::Ready(Err(FeedEnd::Closed(CloseReason::Stopped)))));
    }
}
