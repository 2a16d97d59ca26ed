//! Decides, without I/O, what a [router](super::router) does when a server has responded to a probe.
//!
//! No timeout is both short enough for a quick failover, and long enough for a busy server. So the client
//! relies on the cluster's own decision. While its server does not respond, it **probes** the others: it asks
//! them for the leader.
//!
//! - If another server says that it leads, new requests go there. Unanswered commands are sent there too,
//!   which is safe, because they take effect only once. Unanswered reads stay where they are, because they
//!   may only be slow.
//! - The client may be unable to reach the leader, or to recognize it behind a proxy. So after a longer time,
//!   any other server that knows a leader takes the commands, and forwards them.
//! - If the old server has also stopped sending pongs, and is not the leader any more, the reads leave it
//!   too.
//!
//! The client switches only to the server that has responded. That may name a leader which is dead, or which
//! this client cannot reach.

use super::pool::Liveness;
use crate::protocol::Topology;

/// Which of the servers that can serve a group a router prefers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Preference {
    Leader,
    /// The first one that responds, in the order in which the program has given them.
    First,
}

/// What a server has said about its part in the group.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ServerRole {
    Leader,
    Follower,
    /// It has no replica, and forwards requests.
    Forwarder,
}

/// What a router knows when the server at `source` has responded with a `topology`.
pub(super) struct Observation<'a> {
    pub(super) preference: Preference,
    pub(super) source: &'a str,
    pub(super) topology: &'a Topology,
    /// The server to which new requests go.
    pub(super) current: Option<CurrentServer<'a>>,
    /// The server from which commands were last [rerouted](Switch::Reroute).
    pub(super) avoided: Option<&'a str>,
    /// The servers whose responses are overdue.
    pub(super) stalled: &'a [(&'a str, Liveness)],
}

#[derive(Clone, Copy)]
pub(super) struct CurrentServer<'a> {
    pub(super) address: &'a str,
    /// `None` until it has responded to a probe.
    pub(super) role: Option<ServerRole>,
    pub(super) liveness: Liveness,
    /// Whether commands have waited there for so long that another server should forward them.
    pub(super) has_stuck_commands: bool,
}

/// What the router does.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct Failover {
    /// Why new requests go to the source from now on, if they do.
    pub(super) switch: Option<Switch>,
    /// The stalled servers that all requests leave.
    pub(super) lost: Vec<String>,
    /// The stalled servers that only commands leave.
    pub(super) slow: Vec<String>,
    pub(super) next_probe: Option<NextProbe>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Switch {
    /// The source leads.
    Leader,
    /// The source does not lead, but may get commands to the leader sooner than the current server.
    Reroute,
    /// The source has a replica, and the current server is lost or has none.
    Replica,
}

/// Where the router looks for a better server than the source.
#[derive(PartialEq, Eq, Debug)]
pub(super) enum NextProbe {
    Leader(String),
    All,
}

impl ServerRole {
    pub(super) const fn of(topology: &Topology) -> Self {
        match topology {
            Topology { leads: true, .. } => Self::Leader,
            Topology { has_replica: true, .. } => Self::Follower,
            Topology { .. } => Self::Forwarder,
        }
    }
}

impl Observation<'_> {
    pub(super) fn decide(&self) -> Failover {
        let switch = self.switch();
        let takes_commands = matches!(switch, Some(Switch::Leader | Switch::Reroute));
        let mut failover = Failover { switch, lost: Vec::new(), slow: Vec::new(), next_probe: None };
        for &(address, liveness) in self.stalled {
            if self.is_lost(address, liveness) {
                failover.lost.push(address.to_owned());
            } else if takes_commands && address != self.source {
                failover.slow.push(address.to_owned());
            }
        }
        if switch.is_some() || self.current.is_some_and(|current| current.address == self.source) {
            failover.next_probe = match (ServerRole::of(self.topology), self.preference) {
                (ServerRole::Forwarder, _) => Some(NextProbe::All),
                (ServerRole::Follower, Preference::Leader) => {
                    self.topology.leader.clone().map(NextProbe::Leader)
                }
                (ServerRole::Follower | ServerRole::Leader, _) => None,
            };
        }
        failover
    }

    fn switch(&self) -> Option<Switch> {
        let prefers_leader = self.preference == Preference::Leader;
        if prefers_leader && self.topology.leads {
            return Some(Switch::Leader);
        }
        let current = self.current.filter(|current| current.address != self.source)?;
        if prefers_leader && current.has_stuck_commands && self.may_know_another_leader(current) {
            return Some(Switch::Reroute);
        }
        let saves_a_hop = current.role == Some(ServerRole::Forwarder)
            && self.topology.has_replica
            && self.avoided != Some(self.source);
        let is_stalled = self.stalled.iter().any(|(address, _)| *address == current.address);
        let is_lost = is_stalled && self.is_lost(current.address, current.liveness);
        if saves_a_hop || is_lost { Some(Switch::Replica) } else { None }
    }

    /// Returns whether the source may forward commands to another server than the `current` one.
    fn may_know_another_leader(&self, current: CurrentServer<'_>) -> bool {
        if self.topology.has_replica {
            return self.names_another_leader(current.address);
        }
        // The source knows no leader, but finds it when it forwards a command.
        current.role != Some(ServerRole::Leader) || current.liveness == Liveness::Disconnected
    }

    /// Returns whether all requests leave a stalled server. A leader that is only silent is left when the
    /// others have replaced it, or when its stream is closed.
    fn is_lost(&self, address: &str, liveness: Liveness) -> bool {
        if address == self.source || !self.topology.has_replica {
            return false;
        }
        match liveness {
            Liveness::Alive => false,
            Liveness::Silent => self.preference == Preference::First || self.names_another_leader(address),
            Liveness::Disconnected => true,
        }
    }

    fn names_another_leader(&self, address: &str) -> bool {
        self.topology.leader.as_ref().is_some_and(|leader| leader != address)
    }
}

#[cfg(test)]
mod tests;
