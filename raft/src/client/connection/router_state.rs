//! What a [router](super::router) knows about the servers, and the requests to which they have not responded yet.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use super::{
    last_errors::LastErrors,
    pool::Connection,
    stream::{CHECK_INTERVAL, OnResponse, RpcResult},
};
use crate::{
    env::Instant,
    protocol::Response,
    runtime::{Completion, RefusalReason},
    typed::CallError,
};

/// If a client cannot reach the leader, it sends commands to another follower after this time without a response.
const REROUTE_AFTER: Duration = Duration::from_secs(1);

/// The time until the next probe after a sign that the leader changes. It doubles with each probe.
const PROBE_SOON: Duration = Duration::from_millis(20);

/// The error of a server that cannot look up the group.
pub(super) const NO_GROUP: &str = "it knows no group with this name";

#[derive(Default)]
pub(super) struct RouterState {
    /// The connection to the server that is currently used.
    pub(super) current: Option<Arc<Connection>>,
    /// When that server last responded to a request.
    responded_at: Option<Instant>,
    /// Whether that server has said that it has no replica.
    pub(super) is_forwarded: bool,
    /// Whether it has said that it leads.
    pub(super) is_leader: bool,
    /// How often commands were moved to a server that does not lead, since the last quick response.
    pub(super) reroutes: u32,
    /// The server from which commands were last moved away. A server that forwards them is better than that one.
    pub(super) avoided: Option<String>,
    /// The addresses of the servers with a replica, from the latest probe.
    pub(super) replicas: Vec<String>,
    pub(super) errors: LastErrors,
    /// When the current server was last probed.
    pub(super) probed_at: Option<Instant>,
    /// The time until the next probe, while it is shorter than usual because the leader may be changing.
    pub(super) probe_after: Option<Duration>,
    /// The servers that have not responded to a probe yet.
    pub(super) probing: BTreeSet<(Probe, String)>,
    /// The commands that pause until a leader has responded to a [`Probe::AwaitLeader`].
    pub(super) leader_waiters: Vec<Completion<()>>,
    /// The requests that are in flight, by their numbers.
    pub(super) in_flight: BTreeMap<u64, InFlight>,
    pub(super) next_number: u64,
    /// Whether the timer that checks for stalls is running.
    pub(super) has_timer: bool,
}

/// When a server responds to the question where a group runs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Probe {
    AtOnce,
    /// See [`GroupRequest::AwaitLeader`].
    AwaitLeader,
}

/// A request to which a server has not responded yet.
pub(super) struct InFlight {
    pub(super) connection: Arc<Connection>,
    pub(super) is_command: bool,
    /// When the response could have arrived, if the server were fast.
    pub(super) expected_at: Instant,
    pub(super) on_response: OnResponse,
}

impl RouterState {
    pub(super) fn is_current(&self, connection: &Arc<Connection>) -> bool {
        self.current.as_ref().is_some_and(|current| Arc::ptr_eq(current, connection))
    }

    /// Returns whether commands have waited so long on a server that may not be the `leader` that `other` should forward them.
    /// The time doubles with each attempt, because the commands themselves may be slow.
    pub(super) fn should_reroute(&self, other: &Arc<Connection>, leader: &str) -> bool {
        let limit = REROUTE_AFTER * (1 << self.reroutes.min(6));
        let is_stuck = |request: &InFlight| {
            request.is_command
                && self.is_current(&request.connection)
                && request.expected_at.elapsed() >= limit
        };
        self.current.as_ref().is_some_and(|current| !Arc::ptr_eq(current, other) && current.address != leader)
            && self.responded_at.is_none_or(|responded_at| responded_at.elapsed() >= limit)
            && self.in_flight.values().any(is_stuck)
    }

    pub(super) fn switch_to(&mut self, connection: Option<&Arc<Connection>>) {
        if connection.is_none_or(|connection| !self.is_current(connection)) {
            (self.current, self.responded_at) = (connection.cloned(), None);
            (self.is_forwarded, self.is_leader) = (false, false);
        }
    }

    /// Records whether and how a server has responded to a request that `took` this time.
    /// Leaves it if another one may do better.
    pub(super) fn record(&mut self, source: &Arc<Connection>, outcome: &RpcResult, took: Duration) {
        let error = match outcome {
            Ok(response) => error_in(response).map(str::to_owned),
            // The request was too large, or there were too many requests.
            Err(CallError::NotAccepted(_)) => return,
            Err(_) => Some(source.last_error().to_string()),
        };
        let is_current = self.is_current(source);
        let is_transferring =
            matches!(outcome, Ok(Response::Refused { reason: RefusalReason::TransferringLeadership, .. }));
        if is_current && (error.is_some() || is_transferring) {
            self.probe_after = Some(PROBE_SOON);
        }
        match error {
            Some(error) => {
                self.errors.record(&source.address, error);
                if is_current {
                    self.switch_to(None);
                    self.probed_at = None;
                }
            }
            None => {
                self.errors.clear(&source.address);
                if is_current {
                    self.responded_at = Some(Instant::now());
                    // If all servers are slow, the client must stay patient, or it would leave a backlog of copies on each.
                    self.reroutes = if took < REROUTE_AFTER { 0 } else { self.reroutes };
                }
            }
        }
    }

    /// Returns the connections on which responses are overdue.
    pub(super) fn stalled(&self) -> Vec<Arc<Connection>> {
        let (now, mut stalled) = (Instant::now(), Vec::new());
        let is_busy = self.responded_at.is_some_and(|responded_at| now < responded_at + CHECK_INTERVAL);
        for InFlight { connection, expected_at, .. } in self.in_flight.values() {
            let is_overdue =
                now >= *expected_at + CHECK_INTERVAL && !(is_busy && self.is_current(connection));
            if is_overdue && stalled.iter().all(|other| !Arc::ptr_eq(other, connection)) {
                stalled.push(Arc::clone(connection));
            }
        }
        stalled
    }

    pub(super) fn take_in_flight(&mut self, is_taken: impl Fn(&InFlight) -> bool) -> Vec<InFlight> {
        let taken = self.in_flight.iter().filter(|(_, request)| is_taken(request));
        let numbers: Vec<_> = taken.map(|(number, _)| *number).collect();
        numbers.iter().filter_map(|number| self.in_flight.remove(number)).collect()
    }
}

/// Returns what is wrong with a server that gives this response.
fn error_in(response: &Response) -> Option<&'static str> {
    Some(match response {
        Response::Refused { reason: RefusalReason::NoLeader, .. } => "it knows no leader",
        Response::Refused { reason: RefusalReason::NotLeader, .. } => "it is not the leader",
        Response::NoReplica => "it runs no replica of the group",
        Response::Refused { reason: RefusalReason::ReadTimeout, .. } => {
            "it knows no leader, or its state machine is busy"
        }
        Response::Refused { reason: RefusalReason::Stopped, .. } => "it has stopped",
        Response::Refused { reason: RefusalReason::StateMachineFailed { .. }, .. } => {
            "its state machine has failed"
        }
        Response::Unknown => "it could not reach a majority of the servers",
        Response::NoMember => "it does not belong to a cluster yet",
        Response::NoGroup => NO_GROUP,
        _ => return None,
    })
}

/// Returns an error if the server has certainly not executed the request, and another one can be tried at once.
pub(super) fn reason_to_skip(outcome: &RpcResult) -> Option<CallError> {
    match outcome {
        Err(error @ (CallError::Unreachable(_) | CallError::OtherCluster { .. })) => Some(error.clone()),
        Ok(
            Response::Refused { reason: RefusalReason::Stopped, .. }
            | Response::NoReplica
            | Response::NoMember
            | Response::NoGroup,
        ) => Some(CallError::unreachable()),
        &Ok(Response::Refused { reason: reason @ RefusalReason::StateMachineFailed { .. }, .. }) => {
            Some(CallError::refused(reason))
        }
        _ => None,
    }
}
