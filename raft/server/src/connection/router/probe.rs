//! A **probe** asks a server for the group's topology, and [`failover`](super::failover) interprets the response.
//!
//! The router probes its current server periodically, and all servers while a request is overdue or a watch waits on a
//! server that has lost its leader.
//!
//! A [long poll](ProbeKind::LongPoll) is a probe that the server answers only once it knows a leader. The client
//! thus learns of a new leader as soon as it is elected, without waiting for the next probe or retry.

use std::{sync::Arc, time::Duration};

use crate::{
    connection::Connection,
    env::Instant,
    group::GroupId,
    protocol::{Request, rpc},
};

/// How often an active router asks for the current leader and the cluster's member list.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);

/// Initial probe interval when a leader change is suspected. Doubles with each probe.
const PROBE_INTERVAL_MIN: Duration = Duration::from_millis(20);

/// A probe of the server behind `connection`.
pub(super) struct Probe {
    pub(super) kind: ProbeKind,
    pub(super) connection: Arc<Connection>,
    /// `None` if the group's ID was unknown. The probe then asks about the main group.
    pub(super) group: Option<GroupId>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ProbeKind {
    /// The server responds immediately: `GroupRequest::Topology`.
    Immediate,
    /// The server responds once it knows a leader: `GroupRequest::AwaitLeader`.
    LongPoll,
    /// Like `Immediate`, but only shows that the server has received the earlier requests. It causes no failover.
    Receipt,
}

impl Probe {
    pub(super) fn request(&self) -> Request {
        let group = self.group.unwrap_or(GroupId::MAIN);
        match self.kind {
            ProbeKind::Immediate | ProbeKind::Receipt => rpc::GetTopology(group).into(),
            ProbeKind::LongPoll => rpc::AwaitLeader(group).into(),
        }
    }
}

/// Decides when the current server is probed. A probe is sent only along with a request, so an idle router
/// sends none.
pub(super) struct ProbeSchedule {
    last_probe: Instant,
    interval: Duration,
    /// Whether the next probe is due regardless of the interval.
    is_urgent: bool,
}

impl ProbeSchedule {
    pub(super) fn new() -> Self {
        Self { last_probe: Instant::now(), interval: PROBE_INTERVAL, is_urgent: true }
    }

    /// Sends a probe with the next request.
    pub(super) const fn probe_now(&mut self) {
        self.is_urgent = true;
    }

    /// Probes often for a while, because the leader may be changing.
    pub(super) const fn probe_often(&mut self) {
        self.interval = PROBE_INTERVAL_MIN;
    }

    pub(super) fn is_due(&self, now: Instant) -> bool {
        self.is_urgent || now >= self.last_probe + self.interval
    }

    pub(super) fn on_probe(&mut self, now: Instant) {
        self.last_probe = now;
        self.interval = PROBE_INTERVAL.min(self.interval * 2);
        self.is_urgent = false;
    }
}
