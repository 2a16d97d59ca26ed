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
//! Both are estimates, and a client can change its requests at any time. So the [`Permit`] of a request checks again on the
//! thread that produces the reply. There a read is **deferred** to its lane if the lane has used up its time, or if the
//! reply does not fit. A command cannot be deferred once it is in the log, so only its reply is dropped.
//!
//! The cost of a command is unknown until it is applied, and depends on its arguments. So a window that cheap commands have
//! widened may fill with expensive ones, for which all clients of the group then wait. Only a limit on the number of commands
//! bounds this wait. It also bounds the throughput, so it is narrow only while other connections use the group.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    task::Waker,
    time::Duration,
};

use super::{
    admission::{AdmissionControl, Registration, Throttle},
    budget::{Account, Charge, Reservation},
};
use crate::{
    env::{Instant, sync::Mutex},
    group::GroupId,
};

/// A read is deferred if other reads of its lane have taken this time since it began. So however many reads a connection
/// has in the queue of a replica, the reads of other connections wait for little more than this.
const QUANTUM: Duration = Duration::from_millis(5);

/// While other connections have lanes to a group, a window for commands is at most the widest one divided by this.
const CONTENDED_DIVISOR: usize = 4;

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

/// Identifies a lane of a connection. The lanes of a group are sorted next to each other.
pub(super) type LaneId = (GroupId, RequestKind);

/// The lanes of one connection, with their waiting requests of the type `T`.
pub(super) struct Lanes<T> {
    lanes: BTreeMap<LaneId, Lane<T>>,
    /// The lanes in which requests wait. The first one has the next turn.
    backlogged: VecDeque<LaneId>,
    replies: Arc<Account>,
    control: Arc<AdmissionControl>,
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
    usage: Arc<Usage>,
    _registration: Registration,
}

/// What the requests of a lane have cost. The threads that produce the replies update it.
struct Usage {
    /// The total time of its reads, in nanoseconds.
    read_time: AtomicU64,
    /// The expected size of a reply.
    reply_bytes: AtomicUsize,
    control: Arc<AdmissionControl>,
}

/// The place of a request in the window of its lane, and its charges.
pub(crate) struct Permit {
    pub(super) lane: LaneId,
    /// The request stays charged while a replica or another server has it, even if its connection is closed.
    pub(super) request: Arc<Charge>,
    reply: Mutex<Charge>,
    usage: Arc<Usage>,
    /// The [`Usage::read_time`] when the request began.
    read_time: u64,
    /// Decides the race between a read that begins (`true`) and its cancellation.
    has_begun: OnceLock<bool>,
    is_congested: AtomicBool,
}

impl RequestKind {
    /// Returns the first and the widest window of a lane. That for commands begins narrow, because they cannot be deferred.
    fn windows(self, max_commands: usize) -> (usize, usize) {
        match self {
            Self::Control => (1_024, 1_024),
            Self::Lookup => (64, 64),
            Self::Command => (max_commands.min(2), max_commands),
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
    pub(super) fn new(replies: Arc<Account>, control: Arc<AdmissionControl>) -> Self {
        Self { lanes: BTreeMap::new(), backlogged: VecDeque::new(), replies, control, ticks: 0 }
    }

    /// Adds a request to the end of its lane.
    pub(super) fn push(&mut self, id: LaneId, request: T, charge: Arc<Charge>) {
        let (group, kind) = id;
        let lane = self.lanes.entry(id).or_insert_with(|| {
            let control = Arc::clone(&self.control);
            Lane {
                queue: VecDeque::new(),
                in_flight: 0,
                window: kind.windows(control.max_commands).0,
                is_congested: false,
                used_at: self.ticks,
                reservation: Reservation::default(),
                _registration: control.register_lane(group),
                usage: Arc::new(Usage { read_time: 0.into(), reply_bytes: 0.into(), control }),
            }
        });
        if lane.queue.is_empty() {
            self.backlogged.push_back(id);
        }
        lane.queue.push_back((request, charge, self.ticks));
    }

    /// Takes the next request that may begin. `waker` is called when the budget has room for one that may not.
    pub(super) fn begin(&mut self, waker: &Waker) -> Option<(T, Arc<Permit>)> {
        for _ in 0..self.backlogged.len() {
            let id = self.backlogged.pop_front()?;
            let limit = self.contended_window(id);
            let lane = self.lanes.get_mut(&id)?;
            lane.window = lane.window.min(limit.unwrap_or(usize::MAX));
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

    /// Returns the limit for a lane of commands if it has reached that, and another connection uses its group.
    fn contended_window(&self, id @ (group, kind): LaneId) -> Option<usize> {
        let limit = self.control.max_commands.div_ceil(CONTENDED_DIVISOR);
        if kind != RequestKind::Command || self.lanes.get(&id)?.in_flight < limit {
            return None;
        }
        let own = self.lanes.range((group, RequestKind::Control)..).take_while(|(id, _)| id.0 == group);
        (self.control.lanes_to(group) > own.count()).then_some(limit)
    }

    /// Ends a request that was in flight, and adapts the window of its lane.
    pub(super) fn end(&mut self, permit: &Permit) {
        let Some(lane) = self.lanes.get_mut(&permit.lane) else { return };
        lane.is_congested = permit.is_congested.load(Ordering::Relaxed);
        if lane.is_congested {
            lane.window = (lane.window - 1).max(1);
        } else if 2 * (lane.in_flight + lane.queue.len()) > lane.window {
            // A window that is not used does not widen. Otherwise a few cheap requests would admit a burst of expensive ones.
            let (_, widest) = permit.lane.1.windows(self.control.max_commands);
            lane.window = (lane.window + 1).min(widest);
        }
        (lane.in_flight, lane.used_at) = (lane.in_flight - 1, self.ticks);
    }

    /// Lets a tick pass. Returns the reads that have waited for too long.
    pub(super) fn tick(&mut self) -> Vec<T> {
        self.ticks += 1;
        let (now, mut expired) = (self.ticks, Vec::new());
        self.lanes.retain(|(_, kind), lane| {
            while kind.is_read() && lane.is_overdue(now) {
                expired.extend(lane.queue.pop_front().map(|(request, ..)| request));
                self.control.count(Throttle::Refused);
            }
            if lane.queue.is_empty() {
                (lane.queue, lane.reservation) = Default::default();
            }
            !lane.queue.is_empty() || lane.in_flight > 0 || now < lane.used_at + IDLE_TICKS
        });
        self.backlogged.retain(|id| self.lanes.get(id).is_some_and(|lane| !lane.queue.is_empty()));
        expired
    }

    pub(super) fn has_backlog(&self) -> bool {
        !self.backlogged.is_empty()
    }

    /// Returns whether congestion has held a request back for so long that the next tick would refuse it if it were a read.
    pub(super) fn is_overloaded(&self) -> bool {
        self.lanes.values().any(|lane| lane.is_congested && lane.is_overdue(self.ticks + 1))
    }
}

impl<T> Lane<T> {
    fn begin(&mut self, id: LaneId, replies: &Arc<Account>, waker: &Waker) -> Option<(T, Arc<Permit>)> {
        if self.in_flight >= self.window {
            return None;
        }
        let reply = self.reservation.poll(replies, self.usage.reply_bytes.load(Ordering::Relaxed), waker)?;
        let (request, charge, _) = self.queue.pop_front()?;
        self.in_flight += 1;
        let permit = Permit {
            lane: id,
            request: charge,
            reply: Mutex::new(reply),
            usage: Arc::clone(&self.usage),
            read_time: self.usage.read_time.load(Ordering::Relaxed),
            has_begun: OnceLock::new(),
            is_congested: AtomicBool::new(false),
        };
        Some((request, Arc::new(permit)))
    }

    fn is_overdue(&self, now: u64) -> bool {
        self.queue.front().is_some_and(|(.., queued_at)| now >= queued_at + QUEUE_TICKS)
    }
}

impl Permit {
    /// Runs a read, unless it is cancelled or must be deferred.
    pub(super) fn read<R>(&self, read: impl FnOnce() -> R) -> Option<R> {
        let Usage { read_time, reply_bytes, .. } = &*self.usage;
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
        let before = self.usage.reply_bytes.load(Ordering::Relaxed);
        self.usage.reply_bytes.store(charged(bytes.max(before / 2)), Ordering::Relaxed);
        self.reply.lock().try_grow(charged(bytes))
    }

    /// Narrows the window of the lane when this request ends.
    pub(super) fn on_congestion(&self) {
        self.is_congested.store(true, Ordering::Relaxed);
    }

    /// Records that the request gets no reply with this permit, because its lane has had its share.
    pub(super) fn on_throttled(&self, throttle: Throttle) {
        self.usage.control.count(throttle);
        self.on_congestion();
    }
}

#[cfg(test)]
mod tests {
    use std::iter;

    use super::*;

    /// Queues 1,024 requests, and returns how many of them begin at once. Then serves all of them.
    fn burst(lanes: &mut Lanes<()>, id: LaneId) -> usize {
        let charge = Arc::new(lanes.replies.charge());
        (0..1_024).for_each(|_| lanes.push(id, (), Arc::clone(&charge)));
        let round = || {
            let in_flight: Vec<_> = iter::from_fn(|| lanes.begin(Waker::noop())).collect();
            in_flight.iter().for_each(|((), permit)| lanes.end(permit));
            Some(in_flight.len()).filter(|count| *count > 0)
        };
        Vec::from_iter(iter::from_fn(round))[0]
    }

    #[test]
    fn the_window_for_commands_is_narrow_only_while_another_connection_uses_the_group() {
        let control = AdmissionControl::new(1 << 20, 256);
        let [mut own, mut other] =
            [(); 2].map(|()| Lanes::new(control.replies.account(), Arc::clone(&control)));
        let (commands, queries) = ((GroupId(1), RequestKind::Command), (GroupId(1), RequestKind::Query));
        burst(&mut own, queries);
        burst(&mut other, (GroupId(2), RequestKind::Command));
        assert_eq!([(); 2].map(|()| burst(&mut own, commands)), [2, 256]);
        burst(&mut other, queries);
        assert_eq!([burst(&mut own, commands), burst(&mut own, queries)], [64, 256]);
        (0..IDLE_TICKS).for_each(|_| drop(other.tick()));
        burst(&mut own, commands);
        assert_eq!(burst(&mut own, commands), 256);
        drop(own);
        assert_eq!(control.lanes_to(GroupId(1)), 0);
    }
}
