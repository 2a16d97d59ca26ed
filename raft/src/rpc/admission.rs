//! The limits that all connections of a server share, and the counters of what it has done to enforce them.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use super::budget::Budget;
use crate::{
    env::sync::Mutex,
    group::GroupId,
    metrics::{MetricSource, Page},
};

/// What the I/O threads of a server need to decide whether a request may begin.
pub(crate) struct AdmissionControl {
    pub(super) requests: Arc<Budget>,
    pub(super) replies: Arc<Budget>,
    /// The widest window of a [lane](super::lanes) for commands.
    pub(super) max_commands: usize,
    /// The number of lanes to each group, of all connections.
    lanes: Mutex<BTreeMap<GroupId, usize>>,
    /// How often each [`Throttle`] was applied.
    throttles: [AtomicU64; 4],
    forbidden: AtomicU64,
}

/// What a server does to a connection that asks for more than its share.
#[derive(Clone, Copy)]
pub(super) enum Throttle {
    /// A read was put back into its queue.
    Deferred,
    /// A read has waited for too long, and was refused as busy.
    Refused,
    /// The reply to a command was dropped. Its client fetches the one that the session has stored.
    ReplyDropped,
    /// A slow connection was closed, because others needed its memory.
    Disconnected,
}

/// Counts a lane to a group until this is dropped.
pub(super) struct Registration {
    control: Arc<AdmissionControl>,
    group: GroupId,
}

impl AdmissionControl {
    /// The arguments are the options of [`ServerConfig`](crate::server::ServerConfig) with these names.
    pub(crate) fn new(max_client_bytes: usize, max_client_commands: usize) -> Arc<Self> {
        Arc::new(Self {
            requests: Budget::new(max_client_bytes / 2),
            replies: Budget::new(max_client_bytes / 2),
            max_commands: max_client_commands.max(1),
            lanes: Mutex::default(),
            throttles: Default::default(),
            forbidden: AtomicU64::new(0),
        })
    }

    pub(super) fn register_lane(self: &Arc<Self>, group: GroupId) -> Registration {
        *self.lanes.lock().entry(group).or_default() += 1;
        Registration { control: Arc::clone(self), group }
    }

    pub(super) fn lanes_to(&self, group: GroupId) -> usize {
        self.lanes.lock().get(&group).copied().unwrap_or_default()
    }

    pub(super) fn count(&self, throttle: Throttle) {
        self.throttles[throttle as usize].fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn count_forbidden(&self) {
        self.forbidden.fetch_add(1, Ordering::Relaxed);
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let mut lanes = self.control.lanes.lock();
        if let Some(count @ 2..) = lanes.remove(&self.group) {
            lanes.insert(self.group, count - 1);
        }
    }
}

impl MetricSource for Arc<AdmissionControl> {
    fn describe(&self, page: &mut Page<'_>) {
        let budgets = [("requests", &self.requests), ("replies", &self.replies)];
        let help = "The memory that the connections of clients hold, beyond 16 KiB each";
        let used = budgets.map(|(name, budget)| (name, budget.used() as u64));
        page.gauges("quorate_client_bytes", help, "budget", used);
        let help = "The budgets for that memory";
        let limits = budgets.map(|(name, budget)| (name, budget.max as u64));
        page.gauges("quorate_client_budget_bytes", help, "budget", limits);
        let help = "What the server has done to clients that asked for more than their share";
        let names = ["deferred", "refused", "reply_dropped", "disconnected"].into_iter();
        let counts = names.zip(self.throttles.iter().map(|count| count.load(Ordering::Relaxed)));
        page.counters("quorate_client_throttles", help, "action", counts);
        let help = "Requests that were refused, because the role of their caller does not allow them";
        page.counter("quorate_client_requests_forbidden", help, self.forbidden.load(Ordering::Relaxed));
    }
}
