//! Decides when the requests of a connection begin, so that it gets no more than its share of a group.
//!
//! The requests of one [kind](RequestKind) to one group form a **lane**. They begin in the order in which they have
//! arrived, and the lanes take turns. A request begins when two conditions hold:
//!
//! - Fewer requests of its lane are in flight than its **window** allows. As in TCP, the window narrows when a request meets
//!   congestion, and widens otherwise. So the queue of a greedy client stays here, and not in the replica, where it would
//!   delay all clients.
//! - The [budget](super::budget) has room for its reply. The size is not known yet, so the lane expects that of its recent
//!   replies.
//!
//! Both are estimates, and a client can change its requests at any time. So the [`Turn`] of a request checks again on the
//! thread that produces the reply. There a read is **deferred** to its lane if the lane has used up its time, or if the
//! reply does not fit. A command cannot be deferred once it is in the log, so only its reply is dropped.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    task::Waker,
    time::Duration,
};

use super::budget::{Account, Budgets, Charge, Measure, Reservation};
use crate::{
    env::{Instant, sync::Mutex},
    group::GroupId,
};

/// A read is deferred if other reads of its lane have taken this time since it began. So however many reads a connection
/// has in the queue of a replica, the reads of other connections wait for little more than this.
const QUANTUM: Duration = Duration::from_millis(5);

/// A read that has waited in its lane for this number of ticks (5 s) is refused as busy. Its client may have given up.
const QUEUE_TICKS: u64 = 20;

/// A lane that was not used for this number of ticks (10 s) is forgotten, with its window.
const IDLE_TICKS: u64 = 40;

/// A reply of up to this size is not charged, because the charge of its request covers it.
const SMALL_REPLY_BYTES: usize = 256;

/// The kinds of requests that take a while.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum RequestKind {
    /// A request of a server or an operator. Its window never narrows, and it never waits for room for its reply.
    Control,
    /// The lookup of a group's name.
    Lookup,
    Command,
    Query,
    /// A read of a whole state.
    State,
    /// One check of a watch. Between its checks, a watch is in no lane.
    Watch,
    /// A watch that another server serves.
    ForwardedWatch,
}

pub(super) type LaneId = (RequestKind, GroupId);

/// The lanes of one connection, with their waiting requests of the type `T`.
pub(super) struct Lanes<T> {
    lanes: BTreeMap<LaneId, Lane<T>>,
    /// The lanes in which requests wait. The first one has the next turn.
    backlogged: VecDeque<LaneId>,
    replies: Arc<Account>,
    budgets: Arc<Budgets>,
    ticks: u64,
}

struct Lane<T> {
    /// Each request with its charge, and with the tick in which it was queued.
    queue: VecDeque<(T, Arc<Charge>, u64)>,
    in_flight: usize,
    window: usize,
    /// Whether the request that has ended last has met congestion.
    is_congested: bool,
    /// The tick in which a request has last ended.
    used_at: u64,
    reservation: Reservation,
    meter: Arc<Meter>,
}

/// What the requests of a lane have cost. The threads that produce the replies update it.
struct Meter {
    /// The total time of its reads, in nanoseconds.
    read_time: AtomicU64,
    /// The expected size of a reply.
    reply_bytes: AtomicUsize,
    budgets: Arc<Budgets>,
}

/// A request that is in flight.
pub(crate) struct Turn {
    pub(super) lane: LaneId,
    /// The request stays charged while a replica or another server has it, even if its connection is closed.
    pub(super) request: Arc<Charge>,
    reply: Mutex<Charge>,
    meter: Arc<Meter>,
    /// The [`Meter::read_time`] at the beginning of this turn.
    read_time: u64,
    /// Decides the race between a read that begins (`true`) and its cancellation.
    has_begun: OnceLock<bool>,
    is_congested: AtomicBool,
}

impl RequestKind {
    /// Returns the first and the widest window of a lane. That for commands begins narrow, because they cannot be deferred.
    const fn windows(self) -> (usize, usize) {
        match self {
            Self::Control => (1_024, 1_024),
            Self::Lookup => (64, 64),
            Self::Command => (2, 1_024),
            Self::Query | Self::Watch => (256, 256),
            Self::State => (1, 1),
            Self::ForwardedWatch => (4_096, 4_096),
        }
    }

    pub(super) const fn is_read(self) -> bool {
        !matches!(self, Self::Control | Self::Command)
    }

    pub(super) const fn is_watch(self) -> bool {
        matches!(self, Self::Watch | Self::ForwardedWatch)
    }
}

impl<T> Lanes<T> {
    pub(super) fn new(replies: Arc<Account>, budgets: Arc<Budgets>) -> Self {
        Self { lanes: BTreeMap::new(), backlogged: VecDeque::new(), replies, budgets, ticks: 0 }
    }

    /// Adds a request to the end of its lane.
    pub(super) fn push(&mut self, id: LaneId, request: T, charge: Arc<Charge>) {
        let lane = self.lanes.entry(id).or_insert_with(|| {
            let budgets = Arc::clone(&self.budgets);
            Lane {
                queue: VecDeque::new(),
                in_flight: 0,
                window: id.0.windows().0,
                is_congested: false,
                used_at: self.ticks,
                reservation: Reservation::default(),
                meter: Arc::new(Meter { read_time: 0.into(), reply_bytes: 0.into(), budgets }),
            }
        });
        if lane.queue.is_empty() {
            self.backlogged.push_back(id);
        }
        lane.queue.push_back((request, charge, self.ticks));
    }

    /// Takes the next request that may begin. `waker` is called when the budget has room for one that may not.
    pub(super) fn begin(&mut self, waker: &Waker) -> Option<(T, Arc<Turn>)> {
        for _ in 0..self.backlogged.len() {
            let id = self.backlogged.pop_front()?;
            let lane = self.lanes.get_mut(&id)?;
            let next = lane.begin(id, &self.replies, waker);
            if !lane.queue.is_empty() {
                self.backlogged.push_back(id);
            }
            if next.is_some() {
                return next;
            }
        }
        None
    }

    /// Ends a turn, and adapts the window of its lane.
    pub(super) fn end(&mut self, turn: &Turn) {
        let Some(lane) = self.lanes.get_mut(&turn.lane) else { return };
        lane.is_congested = turn.is_congested.load(Ordering::Relaxed);
        if lane.is_congested {
            lane.window = (lane.window - 1).max(1);
        } else if 2 * (lane.in_flight + lane.queue.len()) > lane.window {
            // A window that is not used does not widen. Otherwise a few cheap requests would admit a burst of expensive ones.
            lane.window = (lane.window + 1).min(turn.lane.0.windows().1);
        }
        (lane.in_flight, lane.used_at) = (lane.in_flight - 1, self.ticks);
    }

    /// Lets a tick pass. Returns the reads that have waited for too long.
    pub(super) fn tick(&mut self) -> Vec<T> {
        self.ticks += 1;
        let (now, mut expired) = (self.ticks, Vec::new());
        self.lanes.retain(|(kind, _), lane| {
            while kind.is_read() && lane.is_overdue(now) {
                expired.extend(lane.queue.pop_front().map(|(request, ..)| request));
                self.budgets.count(Measure::Refused);
            }
            if lane.queue.is_empty() {
                (lane.queue, lane.reservation) = Default::default();
            }
            !lane.queue.is_empty() || lane.in_flight > 0 || now < lane.used_at + IDLE_TICKS
        });
        self.backlogged.retain(|id| self.lanes.get(id).is_some_and(|lane| !lane.queue.is_empty()));
        expired
    }

    /// Returns whether congestion has held a request back for so long that the next tick would refuse it if it were a read.
    pub(super) fn is_overloaded(&self) -> bool {
        self.lanes.values().any(|lane| lane.is_congested && lane.is_overdue(self.ticks + 1))
    }
}

impl<T> Lane<T> {
    fn begin(&mut self, id: LaneId, replies: &Arc<Account>, waker: &Waker) -> Option<(T, Arc<Turn>)> {
        if self.in_flight >= self.window {
            return None;
        }
        let reply = self.reservation.poll(replies, self.meter.reply_bytes.load(Ordering::Relaxed), waker)?;
        let (request, charge, _) = self.queue.pop_front()?;
        self.in_flight += 1;
        let turn = Turn {
            lane: id,
            request: charge,
            reply: Mutex::new(reply),
            meter: Arc::clone(&self.meter),
            read_time: self.meter.read_time.load(Ordering::Relaxed),
            has_begun: OnceLock::new(),
            is_congested: AtomicBool::new(false),
        };
        Some((request, Arc::new(turn)))
    }

    fn is_overdue(&self, now: u64) -> bool {
        self.queue.front().is_some_and(|(.., queued_at)| now >= queued_at + QUEUE_TICKS)
    }
}

impl Turn {
    /// Runs a read, unless it is cancelled or must be deferred.
    pub(super) fn read<R>(&self, read: impl FnOnce() -> R) -> Option<R> {
        let Meter { read_time, reply_bytes, .. } = &*self.meter;
        let others = Duration::from_nanos(read_time.load(Ordering::Relaxed).wrapping_sub(self.read_time));
        let may_run = *self.has_begun.get_or_init(|| true)
            && others < QUANTUM
            && self.reply.lock().try_grow(reply_bytes.load(Ordering::Relaxed));
        may_run.then(|| {
            let (begin, result) = (Instant::now(), read());
            read_time
                .fetch_add(u64::try_from(begin.elapsed().as_nanos()).unwrap_or_default(), Ordering::Relaxed);
            result
        })
    }

    /// Cancels a read unless it has begun. Returns whether it is cancelled.
    pub(super) fn cancel(&self) -> bool {
        !*self.has_begun.get_or_init(|| false)
    }

    /// Charges a reply of this size. Returns `false` if it does not fit, and must be dropped.
    pub(super) fn charge_reply(&self, bytes: usize) -> bool {
        let charged = |bytes: usize| if bytes > SMALL_REPLY_BYTES { bytes } else { 0 };
        let before = self.meter.reply_bytes.load(Ordering::Relaxed);
        self.meter.reply_bytes.store(charged(bytes.max(before / 2)), Ordering::Relaxed);
        self.reply.lock().try_grow(charged(bytes))
    }

    /// Narrows the window of the lane when this turn ends.
    pub(super) fn on_congestion(&self) {
        self.is_congested.store(true, Ordering::Relaxed);
    }

    /// Records that the request gets no reply in this turn, because its lane has had its share.
    pub(super) fn on_throttled(&self, measure: Measure) {
        self.meter.budgets.count(measure);
        self.on_congestion();
    }
}
