//! Reads the events of a log, and acknowledges them.

use std::{fmt, pin::Pin, task::Poll, time::Duration};

use quorate::{
    CallError, Consistency, GroupApi, Pending,
    state::{State, decode_command},
};
use serde::{Serialize, de::DeserializeOwned};

use crate::{
    EventError, EventSource, LogError, Position,
    fragments::Fragments,
    protocol::{Command, EncodedEvent, Page, Query, Read},
    wait::{Blocking, Request, Sleeping, Wait, finish, poll_once, run_blocking},
};

/// Each acknowledgement is a Raft log entry, so a consumer sends one per interval unless the log is filling up.
const ACKNOWLEDGE_INTERVAL: Duration = Duration::from_secs(1);

/// Half of the default message size limit.
const READ_BYTES_MAX: usize = 8 << 20;

/// If a read of this size fails, the cause is not the message size limit.
const READ_BYTES_MIN: usize = 2 << 10;

/// Reads the events of a log in order, without gaps. [`EventSource::consumer`] creates it.
///
/// The log keeps each event until the consumer has acknowledged it, even while the consumer is not running. Run only
/// one consumer per name, and [remove](crate::EventCommand::remove) a name that is no longer used.
pub struct Consumer<G, S: State, E> {
    group: G,
    source: EventSource<S, E>,
    name: String,
    start: Start,
    /// The last event that was read.
    position: Position,
    /// The size limit of the next read.
    max_bytes: usize,
    registration: Option<Request<S::Reply>>,
    watch: Option<Request<S::Answer>>,
    fragments: Fragments,
    progress: Progress<S::Reply>,
}

/// How the log learns where a consumer starts.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Start {
    /// The consumer has stored its position, and has yet to register at it.
    Unregistered,
    /// The consumer has registered at its stored position.
    Registered,
    /// The consumer stores nothing, and starts at its acknowledged position.
    Acknowledged,
}

/// What a consumer has processed and acknowledged.
struct Progress<R> {
    processed: Position,
    /// Whether an acknowledgement of `processed` is yet to be sent.
    is_unacknowledged: bool,
    /// The weight that was processed since the last acknowledgement.
    weight: u64,
    /// The log's limit, as of the last page.
    limit: u64,
    sent_at: Duration,
    /// The last acknowledgement, which the group's handle retries while this is kept.
    in_flight: Option<Pending<R>>,
}

pub(crate) struct Record<E> {
    pub(crate) position: Position,
    pub(crate) weight: u64,
    pub(crate) event: E,
}

impl<S: State<Answer: PartialEq>, E: Serialize + DeserializeOwned> EventSource<S, E> {
    /// Returns a consumer of the events after `position`. Its first poll registers it under `name`.
    ///
    /// Pass the position that you have stored, the one that a [`load`](Self::load) ended at, or [`Position::START`].
    pub fn consumer<G: GroupApi<S>>(
        &self,
        group: &G,
        name: &str,
        position: Position,
    ) -> Consumer<G::Owned, S, E> {
        self.consumer_from(group, name, position, Start::Unregistered)
    }

    pub(crate) fn consumer_from<G: GroupApi<S>>(
        &self,
        group: &G,
        name: &str,
        position: Position,
        start: Start,
    ) -> Consumer<G::Owned, S, E> {
        Consumer {
            // A stale replica would report a valid position as discarded.
            group: group.with_consistency(Consistency::Linearizable),
            source: *self,
            name: name.to_owned(),
            start,
            position,
            max_bytes: READ_BYTES_MAX,
            registration: None,
            watch: None,
            fragments: Fragments::default(),
            progress: Progress {
                processed: position,
                is_unacknowledged: false,
                weight: 0,
                limit: u64::MAX,
                sent_at: group.now(),
                in_flight: None,
            },
        }
    }
}

impl<G: GroupApi<S>, S: State<Answer: PartialEq>, E: Serialize + DeserializeOwned> Consumer<G, S, E> {
    /// Waits for the next events, and returns up to 4,096 of them. Returns none if no event arrives within `timeout`.
    ///
    /// **Polling again declares that the previous events are processed**, so the log may free them. First store their
    /// effects and the last position in one durable transaction. The consumer acknowledges them within a second, even
    /// if no more events arrive, and at once after a quarter of the log's limit.
    ///
    /// # Errors
    /// [`EventError`]. A request that gets no answer is reported once it is five seconds old, whatever the timeout.
    pub fn poll(&mut self, timeout: Duration) -> Result<Vec<(Position, E)>, EventError> {
        run_blocking(self.poll_with(&mut Blocking, timeout, None))
    }

    /// Like [`poll`](Self::poll), for async code. Pass your runtime's sleep function, such as `tokio::time::sleep`.
    /// Dropping the future loses no event.
    ///
    /// # Errors
    /// [`EventError`].
    pub async fn poll_async<Timer: Future>(
        &mut self,
        timeout: Duration,
        sleep: impl FnMut(Duration) -> Timer,
    ) -> Result<Vec<(Position, E)>, EventError> {
        self.poll_with(&mut Sleeping(sleep), timeout, None).await
    }

    /// Returns the position of the last event that was returned, or else the one at which the consumer started.
    #[must_use]
    pub const fn position(&self) -> Position {
        self.position
    }

    pub(crate) async fn poll_with(
        &mut self,
        wait: &mut impl Wait,
        timeout: Duration,
        through: Option<u64>,
    ) -> Result<Vec<(Position, E)>, EventError> {
        let mut events = Vec::new();
        for Record { position, weight, event } in self.read(wait, timeout, through).await? {
            // Only the next poll sends the acknowledgement.
            self.on_processed(position, weight);
            events.push((position, event));
        }
        Ok(events)
    }

    /// Reads the next events up to the number `through`, without counting them as processed.
    pub(crate) async fn read(
        &mut self,
        wait: &mut impl Wait,
        timeout: Duration,
        through: Option<u64>,
    ) -> Result<Vec<Record<E>>, EventError> {
        if !self.register(wait, timeout).await? {
            return Ok(Vec::new());
        }
        self.acknowledge_if_due();
        loop {
            match self.watch(wait, timeout, through).await {
                Ok(Some(answer)) => {
                    if let Some(events) = self.unpack(answer)? {
                        return self.decode(events);
                    }
                }
                // The servers may have a lower message size limit than the default.
                Err(CallError::ReadFailed(_)) if self.max_bytes > READ_BYTES_MIN => self.max_bytes /= 4,
                no_answer => {
                    // A failure may have had another cause, so try the full size once the consumer is idle or gives up.
                    if self.watch.is_none() {
                        self.max_bytes = READ_BYTES_MAX;
                    }
                    no_answer?;
                    return Ok(Vec::new());
                }
            }
        }
    }

    /// Registers a consumer that has read nothing at another position.
    pub(crate) fn restart_at(&mut self, position: Position, timeout: Duration) -> Result<(), CallError> {
        self.position = position;
        self.start = Start::Unregistered;
        self.registration = None;
        let is_registered = run_blocking(self.register(&mut Blocking, timeout))?;
        if is_registered { Ok(()) } else { Err(CallError::TimedOut) }
    }

    /// Returns whether the consumer may read.
    async fn register(&mut self, wait: &mut impl Wait, timeout: Duration) -> Result<bool, CallError> {
        if self.start != Start::Unregistered {
            return Ok(true);
        }
        if self.registration.is_none() {
            let resume = Command::Resume { consumer: self.name.clone(), position: self.position };
            let pending = self.group.call_async(self.source.command(resume));
            self.registration = Some(Request { pending, sent_at: self.group.now() });
        }
        if finish(&mut self.registration, &self.group, wait, timeout).await?.is_none() {
            return Ok(false);
        }
        self.start = Start::Registered;
        Ok(true)
    }

    /// Waits for a page that is not empty, and acknowledges if that becomes due meanwhile.
    async fn watch(
        &mut self,
        wait: &mut impl Wait,
        mut timeout: Duration,
        through: Option<u64>,
    ) -> Result<Option<S::Answer>, CallError> {
        while let Some(until_due) = self.progress.time_until_due(self.group.now())
            && until_due < timeout
        {
            self.begin_watch(through);
            if let Some(answer) = finish(&mut self.watch, &self.group, wait, until_due).await? {
                return Ok(Some(answer));
            }
            self.acknowledge();
            timeout -= until_due;
        }
        self.begin_watch(through);
        finish(&mut self.watch, &self.group, wait, timeout).await
    }

    fn begin_watch(&mut self, through: Option<u64>) {
        if self.watch.is_some() {
            return;
        }
        let read = Query::Read(Read {
            consumer: self.name.clone(),
            after: self.position,
            skips_acknowledged: self.start == Start::Acknowledged,
            through,
            offset: self.fragments.len(),
            max_bytes: self.max_bytes,
        });
        let pending = self.group.watch_async(self.source.query(read), &self.source.answer(Page::Empty));
        self.watch = Some(Request { pending, sent_at: self.group.now() });
    }

    /// Returns the events in an answer, or `None` if the first one needs another fragment.
    fn unpack(&mut self, answer: S::Answer) -> Result<Option<Vec<EncodedEvent>>, EventError> {
        let page = self.source.page(answer);
        let lacks_log = matches!(page, Err(EventError::Log(LogError::NoLog | LogError::NoEpoch)));
        if lacks_log && self.start == Start::Registered {
            // The registration may have had no effect.
            self.start = Start::Unregistered;
        }
        match page? {
            Page::Events { events, limit } => {
                self.progress.limit = limit;
                self.fragments = Fragments::default();
                Ok(Some(events))
            }
            Page::Fragment { event: (position, weight, fragment), size, checksum, limit } => {
                self.progress.limit = limit;
                let whole = self.fragments.add(&fragment, size, checksum);
                Ok(whole.map(|bytes| vec![(position, weight, bytes)]))
            }
            Page::Empty | Page::Status { .. } | Page::Failed(_) => Err(EventError::WrongAnswer),
        }
    }

    /// Decodes the events before the first unknown one, and moves past them.
    fn decode(&mut self, events: Vec<EncodedEvent>) -> Result<Vec<Record<E>>, EventError> {
        let mut records = Vec::with_capacity(events.len());
        for (position, weight, bytes) in events {
            // Unlike `decode`, this rejects unknown fields, without which the consumer's results could be wrong.
            match decode_command(&bytes) {
                Ok(event) => records.push(Record { position, weight, event }),
                Err(error) if records.is_empty() => return Err(EventError::UnknownEvent { position, error }),
                Err(_) => break,
            }
            self.position = position;
        }
        Ok(records)
    }

    pub(crate) const fn on_processed(&mut self, position: Position, weight: u64) {
        self.progress.processed = position;
        self.progress.is_unacknowledged = true;
        self.progress.weight = self.progress.weight.saturating_add(weight);
    }

    pub(crate) fn acknowledge_if_due(&mut self) {
        let is_overdue = self.group.now().saturating_sub(self.progress.sent_at) >= ACKNOWLEDGE_INTERVAL;
        if is_overdue || self.progress.weight >= self.progress.limit / 4 {
            self.acknowledge();
        }
    }

    /// Sends an acknowledgement if one is needed, and does not wait for it.
    pub(crate) fn acknowledge(&mut self) {
        let progress = &mut self.progress;
        if progress.needs_acknowledgement() {
            let command = Command::Acknowledge { consumer: self.name.clone(), position: progress.processed };
            progress.in_flight = Some(self.group.call_async(self.source.command(command)));
            progress.is_unacknowledged = false;
            progress.weight = 0;
            progress.sent_at = self.group.now();
        }
    }

    /// Acknowledges, and waits until that has succeeded or failed.
    pub(crate) fn close(mut self, timeout: Duration) {
        self.acknowledge();
        if let Some(call) = &mut self.progress.in_flight {
            let _may_fail = call.wait(timeout);
        }
    }
}

impl<R> Progress<R> {
    /// Returns when to send the next acknowledgement, or to check on the last one. Returns `None` once all is settled.
    fn time_until_due(&mut self, now: Duration) -> Option<Duration> {
        if self.needs_acknowledgement() {
            Some((self.sent_at + ACKNOWLEDGE_INTERVAL).saturating_sub(now))
        } else if self.in_flight.is_some() {
            Some(ACKNOWLEDGE_INTERVAL)
        } else {
            None
        }
    }

    fn needs_acknowledgement(&mut self) -> bool {
        if let Some(call) = &mut self.in_flight
            && let Poll::Ready(result) = poll_once(Pin::new(call))
        {
            self.in_flight = None;
            // A full log gets no new event that would lead to another acknowledgement.
            self.is_unacknowledged |= result.is_err();
        }
        self.is_unacknowledged
    }
}

impl<G, S: State, E> fmt::Debug for Consumer<G, S, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Consumer")
            .field("name", &self.name)
            .field("position", &self.position)
            .finish_non_exhaustive()
    }
}
