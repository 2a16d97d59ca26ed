//! Admission control: decides which requests a server reads, when they start, and which replies it keeps.
//!
//! **Scheduling.** Requests of one [kind](RequestKind) from one connection to one group form a **lane**, and
//! start in FIFO order. All connections' lanes to that group share a [`Window`], which limits the commands or
//! reads in flight on the replica. A lane must leave headroom in the window equal to a quarter of its own
//! usage, so busy lanes converge on equal shares and a new lane finds room (the dynamic threshold of
//! Choudhury and Hahne, 1998). A lane with nothing in flight may always start one request. A greedy client's
//! backlog therefore stays in its lane, and a light client waits for at most one window plus one request from
//! each other connection.
//!
//! **Memory.** Each connection has an [`Account`] that tracks the size of its requests and unsent replies,
//! and a shared counter tracks the total. No requests are read while the total exceeds half the limit, which
//! leaves room for replies. Above the limit, reads are rejected as busy. A command that is already in the log
//! cannot be rejected, so its reply is dropped and the client fetches the copy cached in its session. The
//! checks ignore the size of the new message, so that even a message larger than the limit can get through.
//! Each connection also gets [`GUARANTEED_BYTES`] outside the limit, so one with only small messages never
//! waits for memory.
//!
//! Busy connections reuse memory as soon as they free it, so the total may never drop below half the limit.
//! Connections that hold no more than their guarantee therefore take turns, in FIFO order, to read one
//! large request regardless of the total. A turn lasts until that request completes, which keeps the total bounded.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use super::window::Window;
use crate::{
    env::{Instant, sync::Mutex},
    group::GroupId,
    metrics::{Encoder, MetricSource},
    protocol::STALL_TIMEOUT,
};

/// The per-connection allowance that does not count toward the total.
const GUARANTEED_BYTES: usize = 16 << 10;

/// The server stops reading from a connection that holds more bytes than this. Above twice this amount, the
/// connection's read requests are rejected.
const CONNECTION_BYTES_MAX: usize = 16 << 20;

/// A reply of up to this size is not charged, because the window limits the number of replies.
const SMALL_REPLY_BYTES: usize = 256;

/// The maximum window size for reads.
const READS_MAX: usize = 2_048;

/// A lane is dropped after being idle for this long.
const LANE_IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// A request that has been queued for this long indicates overload.
const OVERLOAD_DELAY: Duration = Duration::from_secs(5);

/// Admission state shared by all of a server's connections.
#[derive(Default)]
pub(crate) struct AdmissionControl {
    max_bytes: usize,
    /// The maximum window size for commands.
    pub(super) max_commands: usize,
    /// The maximum window size for reads, and separately for watch checks.
    max_reads: usize,
    bytes: Arc<AtomicUsize>,
    /// The connections that wait for memory, oldest first. The first may exceed the limit.
    turns: Mutex<VecDeque<Weak<()>>>,
    /// Each window is kept alive by its lanes and requests.
    windows: Mutex<BTreeMap<LaneId, Weak<Window>>>,
    /// The number of times each [`Throttle`] was applied.
    throttles: [AtomicU64; 3],
    pub(super) forbidden: AtomicU64,
}

/// The actions, other than queuing, that a server takes against a connection that exceeds its limits.
#[derive(Clone, Copy)]
pub(super) enum Throttle {
    Rejected,
    ReplyDropped,
    Disconnected,
}

/// Tracks the bytes that a connection holds, or the commands or reads that a lane has in flight.
pub(super) struct Account {
    held: Mutex<usize>,
    /// The shared total across accounts, excluding each account's `free` allowance.
    total: Arc<AtomicUsize>,
    free: usize,
    /// Set when a reply does not fit, and cleared when a later read finds room.
    has_lost_reply: AtomicBool,
}

/// An amount charged to an account, released on drop.
pub(super) struct Charge {
    account: Arc<Account>,
    amount: usize,
    /// Set if the request was admitted above the limit. The next connection's turn starts when it completes.
    turn: Option<Turn>,
}

/// A place in [`AdmissionControl::turns`], which is given up on drop.
pub(super) struct Turn(Arc<()>);

/// The kinds of requests that do not complete immediately.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum RequestKind {
    /// A peer or admin request.
    Control,
    /// A group name or leader lookup.
    Lookup,
    Command,
    Read,
    /// A single check of a watch. Between checks, the watch is not in any lane.
    Watch,
    /// A watch forwarded to another server.
    ForwardedWatch,
}

/// Identifies a lane within a connection.
pub(super) type LaneId = (GroupId, RequestKind);

/// One connection's lanes, which queue requests of type `T`.
pub(super) struct Lanes<T> {
    lanes: BTreeMap<LaneId, Lane<T>>,
    /// The lanes with queued requests, in round-robin order.
    backlogged: VecDeque<LaneId>,
    control: Arc<AdmissionControl>,
    /// The time of the last tick, which is precise enough for the timeouts of lanes.
    now: Instant,
}

struct Lane<T> {
    queue: VecDeque<Waiting<T>>,
    /// The number of expired requests at the front of `queue`.
    expired: usize,
    in_flight: Arc<Account>,
    window: Arc<Window>,
    /// When the lane last had a request.
    used_at: Instant,
}

struct Waiting<T> {
    request: T,
    /// The number of commands or reads in the request.
    count: usize,
    bytes: Arc<Charge>,
    queued_at: Instant,
}

/// A request's window slot and memory charge. The permit is held for as long as a replica or another server
/// is processing the request, even if the connection closes.
pub(crate) struct Permit {
    _place: Charge,
    pub(super) window: Arc<Window>,
    /// Whether the lane had nothing in flight when this request started.
    pub(super) is_first: bool,
    /// Whether this request, or one ahead of it, was queued for [`STALL_TIMEOUT`]. Expired reads are rejected,
    /// because the caller may have given up. The whole lane expires together, so that the client retries the
    /// remaining reads in order.
    pub(super) is_expired: bool,
    pub(super) request: Arc<Charge>,
    replies: Mutex<Charge>,
    /// Resolves the race between starting a read (`true`) and canceling it (`false`).
    has_begun: OnceLock<bool>,
    pub(super) control: Arc<AdmissionControl>,
}

impl AdmissionControl {
    /// The arguments are the [`ServerConfig`](crate::server::ServerConfig) options of the same names.
    pub(crate) fn new(
        max_client_bytes: usize,
        max_client_commands: usize,
        max_pending_requests: usize,
    ) -> Arc<Self> {
        // If the windows could fill a node's queues, the node would reject requests from light clients.
        let max_commands = max_client_commands.min(max_pending_requests / 2).max(1);
        let max_reads = READS_MAX.min(max_pending_requests / 4).max(1);
        Arc::new(Self { max_bytes: max_client_bytes, max_commands, max_reads, ..Self::default() })
    }

    /// Creates the memory account for a new connection.
    pub(super) fn account(&self) -> Arc<Account> {
        Account::new(Arc::clone(&self.bytes), GUARANTEED_BYTES)
    }

    /// Returns the charge for a request of this size, if it may be read now. `turn` keeps the connection's
    /// place between calls.
    pub(super) fn admit(
        &self,
        account: &Arc<Account>,
        bytes: usize,
        turn: &mut Option<Turn>,
    ) -> Option<Charge> {
        let held = account.held();
        if held + bytes <= GUARANTEED_BYTES || (held <= CONNECTION_BYTES_MAX && self.excess() == 0) {
            *turn = None;
            return Some(account.charge(bytes));
        }
        // A small request needs no turn, because it fits once the connection's earlier requests complete.
        if account.uses_total() || bytes <= GUARANTEED_BYTES {
            *turn = None;
            return None;
        }
        let own = turn.get_or_insert_with(|| self.new_turn());
        if !self.is_next(own) {
            return None;
        }
        let mut charge = account.charge(bytes);
        charge.turn = turn.take();
        Some(charge)
    }

    fn new_turn(&self) -> Turn {
        let turn = Arc::new(());
        self.turns.lock().push_back(Arc::downgrade(&turn));
        Turn(turn)
    }

    fn is_next(&self, turn: &Turn) -> bool {
        let turns = self.turns.lock();
        let first = turns.iter().find(|other| other.strong_count() > 0);
        first.is_some_and(|first| first.as_ptr() == Arc::as_ptr(&turn.0))
    }

    /// Returns how many bytes must be freed before further requests are read.
    pub(super) fn excess(&self) -> usize {
        self.bytes.load(Ordering::Relaxed).saturating_sub(self.max_bytes / 2)
    }

    pub(super) fn count(&self, throttle: Throttle) {
        self.throttles[throttle as usize].fetch_add(1, Ordering::Relaxed);
    }

    /// Removes windows that no lane uses, and turns that were given up.
    pub(super) fn sweep(&self) {
        self.turns.lock().retain(|turn| turn.strong_count() > 0);
        self.windows.lock().retain(|_, window| window.strong_count() > 0);
    }

    fn new_lane<T>(&self, id: LaneId, now: Instant) -> Lane<T> {
        let mut windows = self.windows.lock();
        let window = windows.get(&id).and_then(Weak::upgrade).unwrap_or_default();
        windows.insert(id, Arc::downgrade(&window));
        let in_flight = Account::new(Arc::clone(&window.in_flight), 0);
        Lane { queue: VecDeque::new(), expired: 0, in_flight, window, used_at: now }
    }
}

impl MetricSource for AdmissionControl {
    fn collect(&self, out: &mut Encoder<'_>) {
        let help = "Memory held by client connections, beyond the first 16 KiB of each";
        out.gauge("quorate_client_bytes", help, self.bytes.load(Ordering::Relaxed) as u64);
        out.gauge(
            "quorate_client_budget_bytes",
            "Limit on the memory held by client connections",
            self.max_bytes as u64,
        );
        let help = "Throttling actions taken against clients that exceeded their limits";
        let names = ["rejected", "reply_dropped", "disconnected"].into_iter();
        let counts = names.zip(self.throttles.iter().map(|count| count.load(Ordering::Relaxed)));
        out.counters("quorate_client_throttles", help, "action", counts);
        let help = "Requests rejected because the caller's role does not permit them";
        out.counter("quorate_client_requests_forbidden", help, self.forbidden.load(Ordering::Relaxed));
    }
}

impl Account {
    fn new(total: Arc<AtomicUsize>, free: usize) -> Arc<Self> {
        Arc::new(Self { held: Mutex::new(0), total, free, has_lost_reply: AtomicBool::new(false) })
    }

    pub(super) fn held(&self) -> usize {
        *self.held.lock()
    }

    /// Returns whether the account exceeds its guaranteed allowance.
    pub(super) fn uses_total(&self) -> bool {
        self.held() > self.free
    }

    pub(super) fn charge(self: &Arc<Self>, amount: usize) -> Charge {
        let mut charge = Charge { account: Arc::clone(self), amount: 0, turn: None };
        charge.set(amount);
        charge
    }
}

impl Charge {
    pub(super) const fn amount(&self) -> usize {
        self.amount
    }

    pub(super) fn set(&mut self, amount: usize) {
        if amount == self.amount {
            return;
        }
        let Account { held, total, free, .. } = &*self.account;
        let mut held = held.lock();
        let before = held.saturating_sub(*free);
        *held = *held - self.amount + amount;
        // Adding a negative difference wraps around, which subtracts it.
        total.fetch_add(held.saturating_sub(*free).wrapping_sub(before), Ordering::Relaxed);
        self.amount = amount;
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.set(0);
    }
}

impl<T> Lane<T> {
    /// Returns whether the lane's first request [has expired](Permit::is_expired).
    fn is_expired(&self, now: Instant) -> bool {
        self.expired > 0 || self.queue.front().is_some_and(|first| now >= first.queued_at + STALL_TIMEOUT)
    }
}

impl<T> Lanes<T> {
    pub(super) fn new(control: Arc<AdmissionControl>) -> Self {
        Self { lanes: BTreeMap::new(), backlogged: VecDeque::new(), control, now: Instant::now() }
    }

    /// Adds a request with `count` commands or reads to the end of its lane.
    pub(super) fn push(&mut self, id: LaneId, count: usize, request: T, bytes: Arc<Charge>) {
        let lane = self.lanes.entry(id).or_insert_with(|| self.control.new_lane(id, self.now));
        if lane.queue.is_empty() {
            self.backlogged.push_back(id);
        }
        lane.used_at = self.now;
        lane.queue.push_back(Waiting { request, count, bytes, queued_at: self.now });
    }

    /// Dequeues the next request that may start. After returning `None`, it keeps doing so until one of this
    /// connection's requests completes or expires.
    pub(super) fn begin(&mut self) -> Option<(T, Arc<Permit>)> {
        let turn = self.backlogged.iter().position(|id| self.may_begin(*id))?;
        self.backlogged.rotate_left(turn);
        let id = self.backlogged.pop_front()?;
        let lane = self.lanes.get_mut(&id)?;
        let is_expired = lane.is_expired(self.now);
        let Waiting { request, count, bytes, .. } = lane.queue.pop_front()?;
        if is_expired {
            lane.expired = lane.expired.checked_sub(1).unwrap_or(lane.queue.len());
        }
        if !lane.queue.is_empty() {
            self.backlogged.push_back(id);
        }
        let permit = Permit {
            is_first: lane.in_flight.held() == 0,
            is_expired,
            _place: lane.in_flight.charge(count),
            window: Arc::clone(&lane.window),
            replies: Mutex::new(bytes.account.charge(0)),
            request: bytes,
            has_begun: OnceLock::new(),
            control: Arc::clone(&self.control),
        };
        Some((request, Arc::new(permit)))
    }

    fn may_begin(&self, id @ (_, kind): LaneId) -> bool {
        let Some(lane @ Lane { queue, in_flight, window, .. }) = self.lanes.get(&id) else { return false };
        let own = in_flight.held();
        let count = queue.front().map_or(0, |next| next.count);
        let max = match kind {
            RequestKind::Control => return own < 1_024,
            RequestKind::Lookup => return own < 64,
            RequestKind::ForwardedWatch => return own < 4_096,
            RequestKind::Command => self.control.max_commands,
            // An expired read will just be rejected, so it must not wait for a slot. A hung read never
            // releases its slot.
            RequestKind::Read | RequestKind::Watch if lane.is_expired(self.now) => return true,
            RequestKind::Read | RequestKind::Watch => self.control.max_reads,
        };
        own == 0 || count + own / 4 <= window.room(max)
    }

    pub(super) fn tick(&mut self, now: Instant) {
        self.now = now;
        self.lanes.retain(|_, lane| {
            if lane.queue.is_empty() && lane.in_flight.held() == 0 {
                lane.queue.shrink_to_fit();
            } else {
                lane.used_at = self.now;
            }
            self.now < lane.used_at + LANE_IDLE_TIMEOUT
        });
    }

    /// Returns whether any lane has queued requests.
    pub(super) fn has_backlog(&self) -> bool {
        !self.backlogged.is_empty()
    }

    /// Returns whether any request has been queued for at least [`OVERLOAD_DELAY`].
    pub(super) fn is_overloaded(&self) -> bool {
        let mut firsts = self.backlogged.iter().filter_map(|id| self.lanes.get(id)?.queue.front());
        firsts.any(|first| self.now >= first.queued_at + OVERLOAD_DELAY)
    }
}

impl Permit {
    /// Returns whether a read may run: it has not been canceled, and its connection has room for more
    /// replies.
    pub(super) fn begin_read(&self) -> bool {
        if !*self.has_begun.get_or_init(|| true) {
            return false;
        }
        let account = &self.request.account;
        let others = account.held() - self.request.amount;
        if self.has_room() {
            account.has_lost_reply.store(false, Ordering::Relaxed);
            return others <= 2 * CONNECTION_BYTES_MAX;
        }
        // Once one reply has not fit, reject further reads: their replies would probably be computed and then
        // discarded too.
        others <= GUARANTEED_BYTES && !account.has_lost_reply.load(Ordering::Relaxed)
    }

    /// Cancels a read unless it has already started. Returns whether it is canceled.
    pub(super) fn cancel(&self) -> bool {
        !*self.has_begun.get_or_init(|| false)
    }

    /// Charges a reply of this size. Returns `false` if it does not fit, and must be dropped.
    pub(super) fn charge_reply(&self, bytes: usize) -> bool {
        if bytes <= SMALL_REPLY_BYTES {
            return true;
        }
        let fits = self.has_room() || self.request.account.held() + bytes <= GUARANTEED_BYTES;
        if fits {
            let mut replies = self.replies.lock();
            let before = replies.amount;
            replies.set(before + bytes);
        } else {
            self.request.account.has_lost_reply.store(true, Ordering::Relaxed);
        }
        fits
    }

    /// Returns whether memory use is within the limit. This request's own size is excluded, because a request
    /// larger than the limit could otherwise never be served.
    fn has_room(&self) -> bool {
        self.control.bytes.load(Ordering::Relaxed).saturating_sub(self.request.amount)
            <= self.control.max_bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const COMMANDS: LaneId = (GroupId(1), RequestKind::Command);

    /// Queues `batches` batches of four commands, and returns the permits of those that start.
    fn send(lanes: &mut Lanes<()>, batches: usize) -> Vec<Arc<Permit>> {
        let bytes = Arc::new(lanes.control.account().charge(0));
        (0..batches).for_each(|_| lanes.push(COMMANDS, 4, (), Arc::clone(&bytes)));
        std::iter::from_fn(|| Some(lanes.begin()?.1)).collect()
    }

    #[test]
    fn busy_lanes_end_up_with_equal_shares_of_the_window() {
        let control = AdmissionControl::new(0, 32 * 360, usize::MAX);
        let mut lanes = [(); 2].map(|()| Lanes::new(Arc::clone(&control)));
        let mut permits = lanes.each_mut().map(|lanes| send(lanes, 1_000));
        assert_eq!(permits.each_ref().map(Vec::len), [72, 14]);
        for turn in [0, 1].repeat(200) {
            permits[turn].pop();
            permits[turn].extend(send(&mut lanes[turn], 0));
        }
        assert!(permits.iter().all(|permits| (37..=43).contains(&permits.len())));
    }

    #[test]
    fn commands_of_closed_connections_still_count_against_the_window() {
        let control = AdmissionControl::new(0, 2_048, usize::MAX);
        let permits = [(); 5].map(|()| send(&mut Lanes::new(Arc::clone(&control)), 100));
        assert_eq!(permits.each_ref().map(Vec::len), [13, 2, 1, 1, 1]);
    }

    #[test]
    fn queued_reads_expire_with_head_of_lane() {
        const READS: LaneId = (GroupId(1), RequestKind::Read);
        let mut lanes = Lanes::new(AdmissionControl::new(0, 1, usize::MAX));
        let bytes = Arc::new(lanes.control.account().charge(0));
        let push = |lanes: &mut Lanes<()>| lanes.push(READS, 1, (), Arc::clone(&bytes));
        let is_expired = |lanes: &mut Lanes<()>| lanes.begin().unwrap().1.is_expired;
        push(&mut lanes);
        lanes.tick(lanes.now + STALL_TIMEOUT);
        push(&mut lanes);
        assert!(is_expired(&mut lanes));
        push(&mut lanes);
        assert_eq!([is_expired(&mut lanes), is_expired(&mut lanes)], [true, false]);
    }

    #[test]
    fn admission_stops_at_half_limit_except_for_small_requests() {
        let control = AdmissionControl::new(2 << 20, 1, usize::MAX);
        let greedy = control.account();
        let admit = |account, bytes| control.admit(account, bytes, &mut None);
        let charges: Vec<_> = std::iter::from_fn(|| admit(&greedy, 100 << 10)).collect();
        assert_eq!(charges.len(), 11);
        let (first, modest) = (control.account(), control.account());
        let above_limit = admit(&first, 100 << 10);
        assert_eq!([1 << 10, 100 << 10].map(|bytes| admit(&modest, bytes).is_some()), [true, false]);
        drop((charges, above_limit));
        assert_eq!(control.bytes.load(Ordering::Relaxed), 0);
    }

    /// For example, watches are reissued as soon as they return, so their memory is never seen to be free.
    #[test]
    fn waiting_connections_take_turns_while_memory_stays_in_use() {
        let control = AdmissionControl::new(2 << 20, 1, usize::MAX);
        let _watches = control.account().charge(2 << 20);
        let accounts = [(); 3].map(|()| control.account());
        let mut turns = [None, None, None];
        let mut admit = |number: usize| control.admit(&accounts[number], 100 << 10, &mut turns[number]);

        let first = admit(0).unwrap();
        assert!(admit(1).is_none() && admit(2).is_none());
        drop(first);
        assert!(admit(0).is_none() && admit(2).is_none(), "connection 1 has waited longer");
        drop(admit(1).unwrap());
        assert!(admit(0).is_none());
        drop(admit(2).unwrap());
        assert!(admit(0).is_some());
    }

    /// A watch would hold the turn for seconds.
    #[test]
    fn small_request_does_not_take_a_turn() {
        let control = AdmissionControl::new(2 << 20, 1, usize::MAX);
        let _others = control.account().charge(2 << 20);
        let watcher = control.account();
        let _watches = watcher.charge(GUARANTEED_BYTES);
        let mut turn = None;
        assert!(control.admit(&watcher, 2 << 10, &mut turn).is_none());
        assert!(control.admit(&control.account(), 100 << 10, &mut None).is_some());
    }
}
