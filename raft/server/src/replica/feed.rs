//! Publishes the calls that a replica makes to the application's state machine to subscribers in this process.
//!
//! 1. The state machine's [`Recorder`] collects the [`Event`]s of a batch, if the group has a subscriber.
//! 2. Once the batch is committed and readable, the slot's [`Publisher`] appends it to one queue, a linked list.
//! 3. Each [`Subscriber`] follows the list at its own pace. It takes a shared lock only to wait at the tail.
//!
//! Only subscribers own the list's [`Node`]s, so a batch is freed when the last one moves past it or is dropped. The
//! publisher never waits for a subscriber: it moves one that lags too far to the tail, with a gap.
//!
//! A subscriber is registered on the state machine thread, between two batches and together with a read of the
//! state. Its first event is therefore the first one that the read has not seen. Its feed ends only once the state
//! machine is gone, or else with a gap.
//!
//! Locks are taken in the order publisher, subscriber, node. Wakers are application code, so they run under none.

use std::{
    collections::BTreeMap,
    mem,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, Waker},
    time::Duration,
};

use super::{CloseReason, STOP_TIMEOUT};
use crate::{
    consensus::LogIndex,
    env::sync::Mutex,
    sessions::Reply,
    task::{Sleep, sleep},
    util::panics::call,
};

/// Maximum size of the events that a subscriber has not received yet, and of those of one batch.
const BUFFER_BYTES_MAX: usize = 32 << 20;

/// Bytes charged for each event in addition to its command and reply. Covers its allocations and its queue slot.
const EVENT_OVERHEAD_BYTES: usize = 256;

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
    batch: Batch,
}

impl Recorder {
    /// Creates the recorder of a starting replica. Subscribers of an earlier replica get a gap.
    pub(super) fn new(publisher: Arc<Publisher>) -> Self {
        publisher.state.lock().has_recorder = true;
        let mut recorder = Self { publisher, batch: Batch::default() };
        recorder.record(|| Event::Gap);
        recorder.publish();
        recorder
    }

    /// Adds an event to the batch. Calls `event` only if the group has a subscriber.
    pub(super) fn record(&mut self, event: impl FnOnce() -> Event) {
        if self.publisher.has_subscribers.load(Ordering::Relaxed) {
            self.batch.push(event());
        }
    }

    /// Replaces the reply to the command at `index`, which the database has rejected.
    pub(super) fn replace_reply(&mut self, index: LogIndex, reply: &Reply) {
        let Some(Event::Applied { index: last, command, .. }) = self.batch.events.last().map(Arc::as_ref)
        else {
            return;
        };
        if *last == index {
            let event = Event::Applied { index, command: command.clone(), reply: reply.clone() };
            self.batch.pop();
            self.batch.push(event);
        }
    }

    /// Replaces the events of the batch with a gap.
    pub(super) fn discard(&mut self) {
        self.batch = Batch::default();
        self.record(|| Event::Gap);
    }

    /// Publishes the batch, which must be committed and readable.
    pub(super) fn publish(&mut self) {
        if self.batch.events.is_empty() {
            return;
        }
        let mut state = self.publisher.state.lock();
        let waiters = state.append(mem::take(&mut self.batch));
        if state.tail.strong_count() == 0 {
            state.subscribers.clear();
            self.publisher.has_subscribers.store(false, Ordering::Relaxed);
        }
        drop(state);
        drop(waiters);
    }

    /// Starts or restarts a subscriber's feed after the entry `applied`.
    pub(super) fn subscribe(&self, subscriber: &Arc<Subscriber>, applied: LogIndex) {
        debug_assert!(self.batch.events.is_empty(), "a feed must start between two batches");
        self.publisher.state.lock().subscribe(subscriber, applied);
        self.publisher.has_subscribers.store(true, Ordering::Relaxed);
    }
}

impl Drop for Recorder {
    fn drop(&mut self) {
        // An error has interrupted this batch, so it may not be committed.
        if !self.batch.events.is_empty() {
            self.discard();
            self.publish();
        }
        let mut state = self.publisher.state.lock();
        state.has_recorder = false;
        let end = match state.pending_end.take() {
            Some(pending) => pending.end,
            // The slot has not asked for this stop, so it will not start another replica.
            None if self.publisher.is_replica_expected.load(Ordering::SeqCst) => FeedEnd::ReplicaFailed,
            None => return,
        };
        let waiters = state.finish(end);
        drop(state);
        drop(waiters);
    }
}

/// The subscribers of a group on this server. Outlives the group's replicas.
#[derive(Default)]
pub(super) struct Publisher {
    /// Changed only on the state machine thread between batches, so that no batch is recorded in part.
    has_subscribers: AtomicBool,
    /// Whether the slot has a running replica that it has not told to stop.
    is_replica_expected: AtomicBool,
    state: Mutex<PublisherState>,
}

#[derive(Default)]
struct PublisherState {
    /// The node that gets the next batch. Alive while any subscriber's position leads to it.
    tail: Weak<Node>,
    /// The last entry that all subscribers have seen or will find in the queue.
    covered: LogIndex,
    /// The subscribers, by the [offset](Position::offset) at which they were last checked and by a unique number. A
    /// prompt subscriber is thus checked only once per [`BUFFER_BYTES_MAX`].
    subscribers: BTreeMap<(u64, u64), Weak<Subscriber>>,
    registrations: u64,
    /// The number of `subscribers` at which the dropped ones are removed.
    sweep_at: usize,
    /// Whether a state machine exists, which may publish further events.
    has_recorder: bool,
    pending_end: Option<PendingEnd>,
}

/// The end of the feeds, while it waits for the state machine to stop.
struct PendingEnd {
    end: FeedEnd,
    /// Gives up on a hung state machine. After a fatal error, no thread waits for the replica and would notice.
    _timer: Sleep,
}

impl Publisher {
    /// Sets whether the end of the state machine means that its replica has failed.
    pub(super) fn expect_replica(&self, is_expected: bool) {
        self.is_replica_expected.store(is_expected, Ordering::SeqCst);
    }

    /// Ends all feeds once the state machine has stopped. If it [is hung](STOP_TIMEOUT), they end with a gap.
    pub(super) fn end(self: &Arc<Self>, end: FeedEnd, is_hung: bool) -> WakeUps {
        let mut state = self.state.lock();
        if !state.has_recorder {
            return state.finish(end);
        }
        state.pending_end.get_or_insert_with(|| PendingEnd { end, _timer: self.start_timer() }).end = end;
        if is_hung { state.give_up() } else { WakeUps::default() }
    }

    fn start_timer(self: &Arc<Self>) -> Sleep {
        let publisher = Arc::downgrade(self);
        sleep(STOP_TIMEOUT).on_done_unless_dropped(move || {
            if let Some(publisher) = publisher.upgrade() {
                let waiters = publisher.state.lock().give_up();
                drop(waiters);
            }
        })
    }
}

impl PublisherState {
    fn subscribe(&mut self, subscriber: &Arc<Subscriber>, applied: LogIndex) {
        let node = if let Some(tail) = self.tail.upgrade() {
            self.covered = self.covered.min(applied);
            tail
        } else {
            self.covered = applied;
            self.subscribers.clear();
            Arc::default()
        };
        self.tail = Arc::downgrade(&node);
        // An idle group publishes nothing, so its dropped subscribers would otherwise accumulate.
        if self.subscribers.len() >= self.sweep_at {
            self.subscribers.retain(|_, subscriber| subscriber.strong_count() > 0);
            self.sweep_at = 2 * self.subscribers.len();
        }
        self.registrations += 1;
        self.subscribers.insert((node.offset, self.registrations), Arc::downgrade(subscriber));
        *subscriber.0.lock() = Cursor { position: Position::at(node), seen: applied, ..Cursor::default() };
    }

    fn append(&mut self, mut batch: Batch) -> WakeUps {
        let Some(tail) = self.tail.upgrade() else { return WakeUps::default() };
        // A restarted replica applies its log again, which must not count as its subscribers' lag.
        batch.remove_through(self.covered);
        if batch.events.is_empty() {
            return WakeUps::default();
        }
        if let Some(last) = batch.events.iter().rev().find_map(|event| event.index()) {
            self.covered = last;
        }
        let offset = tail.offset + batch.bytes as u64;
        self.skip_lagging(offset.saturating_sub(BUFFER_BYTES_MAX as u64), &tail);
        let next = Arc::new(Node { offset, link: OnceLock::new(), waiters: Mutex::default() });
        self.tail = Arc::downgrade(&next);
        tail.set(Link::Batch { events: batch.events, next })
    }

    /// Moves the subscribers that are before `offset_min` to the `tail`. A gap replaces their whole backlog: they
    /// must read the state again anyway, and so learn that without first working through stale events.
    fn skip_lagging(&mut self, offset_min: u64, tail: &Arc<Node>) {
        while let Some(first) = self.subscribers.first_entry()
            && let (checked_at, number) = *first.key()
            && checked_at < offset_min
        {
            let Some(subscriber) = first.remove().upgrade() else { continue };
            let mut cursor = subscriber.0.lock();
            if cursor.position.offset < offset_min {
                cursor.position = Position::at(Arc::clone(tail));
                cursor.has_gap = true;
            }
            self.subscribers.insert((cursor.position.offset, number), Arc::downgrade(&subscriber));
        }
    }

    /// Ends all feeds, after the events in the queue. Later subscribers start a new queue.
    fn finish(&mut self, end: FeedEnd) -> WakeUps {
        self.subscribers.clear();
        let tail = mem::take(&mut self.tail).upgrade();
        tail.map_or_else(WakeUps::default, |tail| tail.set(Link::End(end)))
    }

    /// Ends all feeds with a gap, because the state machine may still apply commands.
    fn give_up(&mut self) -> WakeUps {
        let Some(PendingEnd { end, .. }) = self.pending_end else { return WakeUps::default() };
        let mut waiters = self.append(Batch::gap());
        waiters.0.append(&mut self.finish(end).0);
        waiters
    }
}

/// The events of one batch of entries, up to [`BUFFER_BYTES_MAX`].
#[derive(Default)]
struct Batch {
    /// Shared individually, so that a subscriber that decodes an event keeps no part of the queue alive.
    events: Vec<Arc<Event>>,
    bytes: usize,
}

impl Batch {
    fn gap() -> Self {
        Self { events: vec![Arc::new(Event::Gap)], bytes: Event::Gap.size() }
    }

    /// Appends an event. If it does not fit, a gap replaces the earlier ones.
    fn push(&mut self, event: Event) {
        let size = event.size();
        if self.bytes + size > BUFFER_BYTES_MAX {
            *self = Self::gap();
        }
        if self.bytes + size <= BUFFER_BYTES_MAX {
            self.bytes += size;
            self.events.push(Arc::new(event));
        }
    }

    fn pop(&mut self) {
        if let Some(event) = self.events.pop() {
            self.bytes -= event.size();
        }
    }

    /// Removes the events of the entries up to `last`.
    fn remove_through(&mut self, last: LogIndex) {
        for event in self.events.extract_if(.., |event| event.index().is_some_and(|index| index <= last)) {
            self.bytes -= event.size();
        }
    }
}

/// A node of the queue.
#[derive(Default)]
struct Node {
    /// The total size of the events before this node.
    offset: u64,
    /// Empty while this node is the tail.
    link: OnceLock<Link>,
    /// The subscribers that wait for `link`.
    waiters: Mutex<Vec<Weak<Subscriber>>>,
}

enum Link {
    Batch { events: Vec<Arc<Event>>, next: Arc<Node> },
    End(FeedEnd),
}

impl Node {
    fn set(&self, link: Link) -> WakeUps {
        let was_tail = self.link.set(link).is_ok();
        debug_assert!(was_tail, "only the tail can be linked");
        WakeUps(mem::take(&mut *self.waiters.lock()))
    }

    /// Registers a subscriber for a wakeup. Returns `false` if this node is no longer the tail.
    fn add_waiter(&self, subscriber: &Arc<Subscriber>) -> bool {
        let mut waiters = self.waiters.lock();
        if self.link.get().is_some() {
            return false;
        }
        // An idle group wakes nobody, so its dropped subscribers would otherwise accumulate.
        if waiters.len() == waiters.capacity() {
            waiters.retain(|waiter| waiter.strong_count() > 0);
            let live = waiters.len();
            waiters.reserve(live);
        }
        waiters.push(Arc::downgrade(subscriber));
        true
    }
}

impl Drop for Node {
    /// Frees the following nodes in a loop, because recursion would overflow the stack.
    fn drop(&mut self) {
        let mut link = self.link.take();
        while let Some(Link::Batch { next, .. }) = link {
            link = Arc::into_inner(next).and_then(|mut next| next.link.take());
        }
    }
}

/// Wakes subscribers when dropped.
#[derive(Default)]
#[must_use = "drop this after releasing all locks"]
pub(super) struct WakeUps(Vec<Weak<Subscriber>>);

impl Drop for WakeUps {
    fn drop(&mut self) {
        for subscriber in self.0.iter().filter_map(Weak::upgrade) {
            let waker = subscriber.0.lock().waker.take();
            if let Some(waker) = waker {
                call(Waker::wake, waker);
            }
        }
    }
}

/// The receiving end of a feed. Dropping it unsubscribes.
#[derive(Default)]
pub(crate) struct Subscriber(Mutex<Cursor>);

#[derive(Default)]
struct Cursor {
    position: Position,
    /// Whether to report a gap before the event at `position`.
    has_gap: bool,
    /// The last entry that the subscriber's read or a received event covers.
    seen: LogIndex,
    /// The value of `seen` at the last gap. A replay follows a gap, and its events up to this entry are skipped.
    seen_before_gap: LogIndex,
    /// Set only while the subscriber is among a node's waiters, or is being woken.
    waker: Option<Waker>,
}

/// The place of an event in the queue.
#[derive(Default)]
struct Position {
    node: Arc<Node>,
    /// The number of earlier events in the node's batch.
    received: usize,
    /// The total size of all earlier events.
    offset: u64,
}

impl Subscriber {
    /// Returns the next event. After the last one, returns why the feed has ended.
    pub(crate) fn poll(self: &Arc<Self>, context: &Context<'_>) -> Poll<Result<Arc<Event>, FeedEnd>> {
        let waker = context.waker().clone();
        let mut cursor = self.0.lock();
        loop {
            if let Poll::Ready(result) = cursor.next() {
                return Poll::Ready(result);
            }
            if cursor.waker.is_some() || cursor.position.node.add_waiter(self) {
                break;
            }
        }
        let replaced = cursor.waker.replace(waker);
        drop(cursor);
        drop(replaced);
        Poll::Pending
    }
}

impl Cursor {
    /// Returns the next event that is not a replay. Consecutive gaps are reported as one.
    fn next(&mut self) -> Poll<Result<Arc<Event>, FeedEnd>> {
        loop {
            if self.has_gap {
                self.seen_before_gap = self.seen;
            }
            let event = match self.position.peek() {
                Poll::Ready(Ok(event)) => event,
                _ if self.has_gap => break,
                Poll::Ready(Err(end)) => return Poll::Ready(Err(end)),
                Poll::Pending => return Poll::Pending,
            };
            match event.index() {
                None => self.has_gap = true,
                Some(index) if index <= self.seen_before_gap => {}
                Some(_) if self.has_gap => break,
                Some(index) => {
                    let event = Arc::clone(event);
                    self.seen = index;
                    self.position.advance();
                    return Poll::Ready(Ok(event));
                }
            }
            self.position.advance();
        }
        self.has_gap = false;
        Poll::Ready(Ok(Arc::new(Event::Gap)))
    }
}

impl Position {
    fn at(node: Arc<Node>) -> Self {
        Self { offset: node.offset, node, received: 0 }
    }

    fn peek(&self) -> Poll<Result<&Arc<Event>, FeedEnd>> {
        match self.node.link.get() {
            Some(Link::Batch { events, .. }) => Poll::Ready(Ok(&events[self.received])),
            Some(Link::End(end)) => Poll::Ready(Err(*end)),
            None => Poll::Pending,
        }
    }

    /// Moves past the event. Leaves a batch as soon as its last event is received, so that it can be freed.
    fn advance(&mut self) {
        let Some(Link::Batch { events, next }) = self.node.link.get() else { return };
        self.offset += events[self.received].size() as u64;
        self.received += 1;
        if self.received == events.len() {
            *self = Self::at(Arc::clone(next));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::ops::RangeInclusive;

    use super::*;

    /// The size of a command of which exactly 32 fit into the limit.
    const LARGE: usize = BUFFER_BYTES_MAX / 32 - EVENT_OVERHEAD_BYTES;

    fn applied(index: u64, bytes: usize) -> Event {
        Event::Applied { index: LogIndex(index), command: vec![0; bytes].into(), reply: Reply::Skipped }
    }

    fn subscribe(recorder: &Recorder) -> Arc<Subscriber> {
        let subscriber = Arc::default();
        recorder.subscribe(&subscriber, LogIndex::ZERO);
        subscriber
    }

    fn publish(recorder: &mut Recorder, indexes: RangeInclusive<u64>, bytes: usize) {
        for index in indexes {
            recorder.record(|| applied(index, bytes));
            recorder.publish();
        }
    }

    fn poll(subscriber: &Arc<Subscriber>) -> Poll<Result<Arc<Event>, FeedEnd>> {
        subscriber.poll(&Context::from_waker(Waker::noop()))
    }

    fn receive(subscriber: &Arc<Subscriber>) -> Arc<Event> {
        let Poll::Ready(Ok(event)) = poll(subscriber) else { panic!("the subscriber has no event") };
        event
    }

    /// Returns the indexes of the buffered events, and `None` for a gap.
    fn drain(subscriber: &Arc<Subscriber>) -> Vec<Option<u64>> {
        let mut indexes = Vec::new();
        while let Poll::Ready(Ok(event)) = poll(subscriber) {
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
    fn idle_subscribers_share_one_queue() {
        let mut recorder = Recorder::new(Arc::default());
        let subscribers = [(); 1_000].map(|()| subscribe(&recorder));
        publish(&mut recorder, 1..=1, 0);
        // One reference is the queue's, and the other was just received.
        assert_eq!(Arc::strong_count(&receive(&subscribers[0])), 2);
    }

    #[test]
    fn event_is_freed_once_all_subscribers_have_received_it_or_are_dropped() {
        let mut recorder = Recorder::new(Arc::default());
        let [first, second, third] = [(); 3].map(|()| subscribe(&recorder));
        publish(&mut recorder, 1..=2, 0);
        let events = [(); 2].map(|()| Arc::downgrade(&receive(&first)));
        let are_alive = || events.each_ref().map(|event| event.strong_count() > 0);
        receive(&second);
        assert_eq!(are_alive(), [true, true]);
        drop(third);
        assert_eq!(are_alive(), [false, true]);
        receive(&second);
        assert_eq!(are_alive(), [false, false]);
    }

    #[test]
    fn only_a_subscriber_beyond_the_limit_gets_a_gap() {
        let mut recorder = Recorder::new(Arc::default());
        let [lagging, at_limit] = [(); 2].map(|()| subscribe(&recorder));
        recorder.record(|| applied(1, LARGE));
        publish(&mut recorder, 2..=32, LARGE);
        let first = Arc::downgrade(&receive(&at_limit));
        publish(&mut recorder, 33..=33, LARGE);
        assert_eq!(drain(&at_limit), (2..=33).map(Some).collect::<Vec<_>>());
        assert_eq!(first.strong_count(), 0);
        assert_eq!(drain(&lagging), [None, Some(33)]);
    }

    #[test]
    fn replay_does_not_count_as_lag() {
        let publisher = Arc::default();
        let mut recorder = Recorder::new(Arc::clone(&publisher));
        let subscriber = Arc::default();
        recorder.subscribe(&subscriber, LogIndex(40));
        publish(&mut recorder, 41..=41, 0);
        drop(recorder);
        publish(&mut Recorder::new(publisher), 1..=42, LARGE);
        assert_eq!(drain(&subscriber), [Some(41), None, Some(42)]);
    }

    #[test]
    fn replay_reaches_only_a_subscriber_that_has_not_seen_it() {
        let publisher = Arc::default();
        let mut recorder = Recorder::new(Arc::clone(&publisher));
        let [prompt, idle] = [(); 2].map(|()| subscribe(&recorder));
        publish(&mut recorder, 1..=3, 0);
        drain(&prompt);
        drop(recorder);
        let mut recorder = Recorder::new(publisher);
        publish(&mut recorder, 1..=1, 0);
        let new = Arc::default();
        recorder.subscribe(&new, LogIndex(1));
        publish(&mut recorder, 2..=3, 0);
        recorder.record(|| Event::TimeAdvanced { index: LogIndex(4), passed: Duration::ZERO });
        publish(&mut recorder, 4..=4, 0);
        assert_eq!(drain(&prompt), [None, Some(4), Some(4)]);
        assert_eq!(drain(&idle), [Some(1), Some(2), Some(3), None, Some(4), Some(4)]);
        assert_eq!(drain(&new), [Some(2), Some(3), Some(4), Some(4)]);
    }

    #[test]
    fn interrupted_batch_is_a_gap_before_the_end() {
        let mut recorder = Recorder::new(Arc::default());
        recorder.publisher.expect_replica(true);
        let subscriber = subscribe(&recorder);
        publish(&mut recorder, 1..=1, 0);
        recorder.record(|| applied(2, 0));
        drop(recorder);
        assert_eq!(drain(&subscriber), [Some(1), None]);
        assert!(matches!(poll(&subscriber), Poll::Ready(Err(FeedEnd::ReplicaFailed))));
    }

    #[test]
    fn subscriber_of_a_closed_slot_ends_with_the_state_machine() {
        let mut recorder = Recorder::new(Arc::default());
        drop(recorder.publisher.end(FeedEnd::Closed(CloseReason::Stopped), false));
        let subscriber = subscribe(&recorder);
        publish(&mut recorder, 1..=1, 0);
        drop(recorder);
        assert_eq!(drain(&subscriber), [Some(1)]);
        assert!(matches!(poll(&subscriber), Poll::Ready(Err(FeedEnd::Closed(CloseReason::Stopped)))));
    }
}
