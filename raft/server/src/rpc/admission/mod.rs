//! Admission control: decides which requests a server reads, when they start, and which replies it keeps.
//!
//! 1. A request is read once the [`memory`] budget has room for it.
//! 2. It waits in one of its connection's [`lanes`].
//! 3. It starts once its group's [`window`] has room, and holds a [`Permit`](lanes::Permit) until it completes.

pub(super) mod lanes;
pub(super) mod memory;
mod window;

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering},
    },
};

use self::{memory::MemoryBudget, window::Window};
use crate::{
    env::sync::Mutex,
    group::GroupId,
    metrics::{Encoder, MetricSource},
};

/// The maximum window size for reads.
const READS_MAX: usize = 2_048;

/// Admission state shared by all of a server's connections.
#[derive(Default)]
pub(crate) struct AdmissionControl {
    pub(crate) memory: MemoryBudget,
    /// The maximum window size for commands.
    pub(crate) max_commands: usize,
    /// The maximum window size for reads, and separately for watch checks.
    max_reads: usize,
    /// Each window is kept alive by its lanes and requests.
    windows: Mutex<BTreeMap<LaneId, Weak<Window>>>,
    /// The number of times each [`Throttle`] was applied.
    throttles: [AtomicU64; 3],
    pub(crate) forbidden: AtomicU64,
}

/// The actions, other than queuing, that a server takes against a connection that exceeds its limits.
#[derive(Clone, Copy)]
pub(crate) enum Throttle {
    Rejected,
    ReplyDropped,
    Disconnected,
}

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
pub(crate) type LaneId = (GroupId, RequestKind);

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
        Arc::new(Self {
            memory: MemoryBudget::new(max_client_bytes),
            max_commands,
            max_reads,
            ..Self::default()
        })
    }

    pub(crate) fn count(&self, throttle: Throttle) {
        self.throttles[throttle as usize].fetch_add(1, Ordering::Relaxed);
    }

    /// Removes windows that no lane uses, and turns that were given up.
    pub(crate) fn sweep(&self) {
        self.memory.sweep();
        self.windows.lock().retain(|_, window| window.strong_count() > 0);
    }

    /// Returns the window that the lanes with this ID share.
    fn window(&self, id: LaneId) -> Arc<Window> {
        let mut windows = self.windows.lock();
        let window = windows.get(&id).and_then(Weak::upgrade).unwrap_or_default();
        windows.insert(id, Arc::downgrade(&window));
        window
    }
}

impl MetricSource for AdmissionControl {
    fn collect(&self, out: &mut Encoder<'_>) {
        let help = "Memory held by client connections, beyond the first 16 KiB of each";
        out.gauge("quorate_client_bytes", help, self.memory.used() as u64);
        out.gauge(
            "quorate_client_budget_bytes",
            "Limit on the memory held by client connections",
            self.memory.max_bytes as u64,
        );
        let help = "Throttling actions taken against clients that exceeded their limits";
        let names = ["rejected", "reply_dropped", "disconnected"].into_iter();
        let counts = names.zip(self.throttles.iter().map(|count| count.load(Ordering::Relaxed)));
        out.counters("quorate_client_throttles", help, "action", counts);
        let help = "Requests rejected because the caller's role does not permit them";
        out.counter("quorate_client_requests_forbidden", help, self.forbidden.load(Ordering::Relaxed));
    }
}
