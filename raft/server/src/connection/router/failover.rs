//! I/O-free failover logic: decides how a [router](super) reacts to a probe response.
//!
//! No timeout is both short enough for fast failover and long enough for a busy server, so the client relies
//! on the cluster's own leader election. While its current server is unresponsive, the client **probes** the
//! others by asking them who the leader is.
//!
//! - If another server reports that it is the leader, new requests go there. The router abandons the
//!   in-flight commands, so that their queue retries them there. That is safe because they are deduplicated.
//!   In-flight reads are not moved, because they may just be slow.
//! - The client may be unable to reach the leader, or its proxy may be congested. After a longer delay,
//!   commands therefore move to any other server that knows a leader, and that server forwards them.
//! - Commands do not move between the addresses of a leader that is known to have received them. They try a follower
//!   once, because it may apply them sooner.
//! - If the old server has also stopped sending pongs and is no longer the leader, reads are moved as well.
//!
//! A server that is partitioned from the majority still responds, and serves watches that need no leader, but they see
//! no change. If it reports no leader, the client asks it to wait for one, which outlasts an ordinary election. If
//! that fails too, the client moves to any server that reports a leader.
//!
//! The client switches only to the server that responded, not to the leader that this server reports. That
//! leader may be dead or unreachable from this client.

use crate::{connection::pool::Liveness, protocol::Topology};

/// A router's policy for choosing among the servers that can serve a group.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Preference {
    Leader,
    /// The first server that responds, in the order configured by the application.
    First,
}

/// A server's self-reported role in the group.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ServerRole {
    Leader,
    Follower,
    /// The server has no replica and forwards requests.
    Forwarder,
}

/// What a server has last reported about its replica's leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum LeaderContact {
    /// The server has not reported that it lacks a leader.
    Assumed,
    /// The server knows no leader, as during any election.
    Missing,
    /// The server has waited for a leader, and still knows none.
    Lost,
}

/// Input to a failover decision: the router's state when the server at `source` responds with `topology`.
pub(super) struct Observation<'a> {
    pub(super) preference: Preference,
    pub(super) source: &'a str,
    pub(super) topology: &'a Topology,
    /// Whether the server was asked to wait for a leader. A leader whose state machine is busy then poses as a follower.
    pub(super) has_waited: bool,
    /// The server that receives new requests.
    pub(super) current: Option<CurrentServer<'a>>,
    /// The server from which commands were last [rerouted](Switch::Reroute).
    pub(super) avoided: Option<&'a str>,
    /// Whether commands were rerouted since the last fast response.
    pub(super) has_rerouted: bool,
    /// The servers whose responses are overdue.
    pub(super) stalled: &'a [(&'a str, Liveness)],
}

#[derive(Clone, Copy)]
pub(super) struct CurrentServer<'a> {
    pub(super) address: &'a str,
    /// `None` until the server responds to a probe.
    pub(super) role: Option<ServerRole>,
    /// The server's advertised address, if a [receipt](super::probe::ProbeKind::Receipt) shows that it leads and has the
    /// stalled requests. Behind a proxy, this differs from `address`.
    pub(super) leads_as: Option<&'a str>,
    pub(super) liveness: Liveness,
    /// Whether commands have been pending on this server long enough to reroute them through another one.
    pub(super) has_stuck_commands: bool,
    /// Whether this server has [lost](LeaderContact::Lost) its leader, and watches are waiting for changes there.
    pub(super) has_stuck_watches: bool,
}

/// The result of a failover decision.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct Failover {
    /// The reason to send new requests to the probed server, or `None` to keep the current one.
    pub(super) switch: Option<Switch>,
    /// Stalled servers whose commands and reads must all be retried elsewhere.
    pub(super) lost: Vec<String>,
    /// Stalled servers whose commands must be retried elsewhere. Their reads are not moved.
    pub(super) slow: Vec<String>,
    pub(super) next_probe: Option<NextProbe>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Switch {
    /// The probed server is the leader.
    Leader,
    /// The probed server is not the leader, but may get commands to the leader sooner than the current
    /// server.
    Reroute,
    /// The probed server has a replica, and the current server is down or has none.
    Replica,
    /// The probed server knows a leader, and the current server's watches are stuck without one.
    Majority,
}

/// The servers to probe next in search of a better one.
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

impl LeaderContact {
    /// Interprets a probe response. `has_waited` says whether the server was asked to wait for a leader.
    pub(super) fn update(&mut self, topology: &Topology, has_waited: bool) {
        if !topology.has_replica || topology.leads || topology.leader.is_some() {
            *self = Self::Assumed;
        } else if has_waited {
            *self = Self::Lost;
        } else if *self == Self::Assumed {
            *self = Self::Missing;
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
            let has_stuck_watches = switch.is_none() && self.current.is_some_and(|it| it.has_stuck_watches);
            failover.next_probe = match (ServerRole::of(self.topology), self.preference) {
                _ if has_stuck_watches => Some(NextProbe::All),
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
        let may_be_leader = self.topology.leads || self.has_waited;
        if self.confirms_current_leader() && (may_be_leader || self.has_rerouted) {
            return None;
        }
        if prefers_leader && self.topology.leads {
            return Some(Switch::Leader);
        }
        let current = self.current.filter(|current| current.address != self.source)?;
        if prefers_leader && current.has_stuck_commands && self.may_know_another_leader(current) {
            return Some(Switch::Reroute);
        }
        if current.has_stuck_watches && self.names_another_leader(current.address) {
            return Some(Switch::Majority);
        }
        let saves_a_hop = current.role == Some(ServerRole::Forwarder)
            && self.topology.has_replica
            && self.avoided != Some(self.source);
        let is_stalled = self.stalled.iter().any(|(address, _)| *address == current.address);
        let is_lost = is_stalled && self.is_lost(current.address, current.liveness);
        if saves_a_hop || is_lost { Some(Switch::Replica) } else { None }
    }

    /// Returns whether another address names the leader that already has the stalled requests. A switch would then add a
    /// copy of each command to the log.
    fn confirms_current_leader(&self) -> bool {
        let Some(CurrentServer { address, leads_as: Some(leader), .. }) = self.current else { return false };
        address != self.source && self.topology.leader.as_deref() == Some(leader)
    }

    /// Returns whether the probed server might forward commands to a server other than `current`.
    fn may_know_another_leader(&self, current: CurrentServer<'_>) -> bool {
        if self.topology.has_replica {
            return self.names_another_leader(current.address);
        }
        // A server without a replica does not know the leader, but looks it up when it forwards a command.
        current.role != Some(ServerRole::Leader) || current.liveness == Liveness::Disconnected
    }

    /// Returns whether to move all requests off a stalled server. A leader that is merely silent is abandoned
    /// only once it has been replaced or its stream is closed. A silent proxy is abandoned at once, because the leader
    /// behind it may be healthy.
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
