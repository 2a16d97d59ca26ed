//! Decides when the requests of a connection start.
//!
//! Requests of one [kind](RequestKind) from one connection to one group form a **lane**, and
//! start in FIFO order. All connections' lanes to that group share a [`Window`], which limits the commands or
//! reads in flight on the replica. A lane must leave headroom in the window equal to a quarter of its own
//! usage, so busy lanes converge on equal shares and a new lane finds room (the dynamic threshold of
//! Choudhury and Hahne, 1998). A lane with nothing in flight may always start one request. A greedy client's
//! backlog therefore stays in its lane, and a light client waits for at most one window plus one request from
//! each other connection.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, OnceLock, atomic::Ordering},
    time::Duration,
};

use super::{
    AdmissionControl, LaneId, RequestKind,
    memory::{Account, CONNECTION_BYTES_MAX, Charge, GUARANTEED_BYTES},
    window::Window,
};
use crate::{
    env::{Instant, sync::Mutex},
    protocol::STALL_TIMEOUT,
};

/// A reply of up to this size is not charged, because the window limits the number of replies.
const SMALL_REPLY_BYTES: usize = 256;

/// A lane is dropped after being idle for this long.
const LANE_IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// A request that has been queued for this long indicates overload.
const OVERLOAD_DELAY: Duration = Duration::from_secs(5);

/// One connection's lanes, which queue requests of type `T`.
pub(crate) struct Lanes<T> {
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

impl<T> Lane<T> {
    fn new(window: Arc<Window>, now: Instant) -> Self {
        let in_flight = Account::new(Arc::clone(&window.in_flight), 0);
        Self { queue: VecDeque::new(), expired: 0, in_flight, window, used_at: now }
    }

    /// Returns whether the lane's first request [has expired](Permit::is_expired).
    fn is_expired(&self, now: Instant) -> bool {
        self.expired > 0 || self.queue.front().is_some_and(|first| now >= first.queued_at + STALL_TIMEOUT)
    }
}

impl<T> Lanes<T> {
    pub(crate) fn new(control: Arc<AdmissionControl>) -> Self {
        Self { lanes: BTreeMap::new(), backlogged: VecDeque::new(), control, now: Instant::now() }
    }

    /// Adds a request with `count` commands or reads to the end of its lane.
    pub(crate) fn push(&mut self, id: LaneId, count: usize, request: T, bytes: Arc<Charge>) {
        let lane = self.lanes.entry(id).or_insert_with(|| Lane::new(self.control.window(id), self.now));
        if lane.queue.is_empty() {
            self.backlogged.push_back(id);
        }
        lane.used_at = self.now;
        lane.queue.push_back(Waiting { request, count, bytes, queued_at: self.now });
    }

    /// Dequeues the next request that may start. After returning `None`, it keeps doing so until one of this
    /// connection's requests completes or expires.
    pub(crate) fn begin(&mut self) -> Option<(T, Arc<Permit>)> {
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

    pub(crate) fn tick(&mut self, now: Instant) {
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
    pub(crate) fn has_backlog(&self) -> bool {
        !self.backlogged.is_empty()
    }

    /// Returns whether any request has been queued for at least [`OVERLOAD_DELAY`].
    pub(crate) fn is_overloaded(&self) -> bool {
        let mut firsts = self.backlogged.iter().filter_map(|id| self.lanes.get(id)?.queue.front());
        firsts.any(|first| self.now >= first.queued_at + OVERLOAD_DELAY)
    }
}

/// A request's window slot and memory charge. The permit is held for as long as a replica or another server
/// is processing the request, even if the connection closes.
pub(crate) struct Permit {
    _place: Charge,
    pub(crate) window: Arc<Window>,
    /// Whether the lane had nothing in flight when this request started.
    pub(crate) is_first: bool,
    /// Whether this request, or one ahead of it, was queued for [`STALL_TIMEOUT`]. Expired reads are rejected,
    /// because the caller may have given up. The whole lane expires together, so that the client retries the
    /// remaining reads in order.
    pub(crate) is_expired: bool,
    pub(crate) request: Arc<Charge>,
    replies: Mutex<Charge>,
    /// Resolves the race between starting a read (`true`) and canceling it (`false`).
    has_begun: OnceLock<bool>,
    pub(crate) control: Arc<AdmissionControl>,
}

impl Permit {
    /// Returns whether a read may run: it has not been canceled, and its connection has room for more
    /// replies.
    pub(crate) fn begin_read(&self) -> bool {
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
    pub(crate) fn cancel(&self) -> bool {
        !*self.has_begun.get_or_init(|| false)
    }

    /// Charges a reply of this size. Returns `false` if it does not fit, and must be dropped.
    pub(crate) fn charge_reply(&self, bytes: usize) -> bool {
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
        self.control.memory.used().saturating_sub(self.request.amount) <= self.control.memory.max_bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::group::GroupId;

    const COMMANDS: LaneId = (GroupId(1), RequestKind::Command);

    /// Queues `batches` batches of four commands, and returns the permits of those that start.
    fn send(lanes: &mut Lanes<()>, batches: usize) -> Vec<Arc<Permit>> {
        let bytes = Arc::new(lanes.control.memory.account().charge(0));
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
        let bytes = Arc::new(lanes.control.memory.account().charge(0));
        let push = |lanes: &mut Lanes<()>| lanes.push(READS, 1, (), Arc::clone(&bytes));
        let is_expired = |lanes: &mut Lanes<()>| lanes.begin().unwrap().1.is_expired;
        push(&mut lanes);
        lanes.tick(lanes.now + STALL_TIMEOUT);
        push(&mut lanes);
        assert!(is_expired(&mut lanes));
        push(&mut lanes);
        assert_eq!([is_expired(&mut lanes), is_expired(&mut lanes)], [true, false]);
    }
}
