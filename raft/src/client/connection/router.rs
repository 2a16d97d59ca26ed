//! Chooses the server to which a client sends the requests for a group.
//!
//! Every replica can forward commands, but the leader responds fastest, so the client switches to the leader
//! as soon as that has responded itself. The routers of all groups share one [pool](super::pool) of
//! connections, and the addresses that any of them has learned. A server without a replica
//! [forwards](super::forwarder) requests, and is left as soon as one with a replica has responded.
//!
//! The router probes the other servers while its own does not respond, and [another file](super::failover)
//! decides what their responses mean.
//!
//! While a server does not respond or knows no leader, the client also sends a probe that the others answer
//! only when there is a leader. So it learns of a new one when that is elected, and not with its next probe
//! or attempt.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    sync::Arc,
    time::Duration,
};

use super::{
    failover::{CurrentServer, NextProbe, Observation, Preference, ServerRole, Switch},
    group_ref::{GroupRef, Resolution},
    last_errors::{LastErrors, ServerProblem},
    pool::{Attempt, Connection, ConnectionPool, Liveness},
    stream::{OnResponse, RpcResult},
};
use crate::{
    client::CallError,
    env::{Instant, sync::Mutex},
    group::GroupId,
    node::{Completion, Outcome, RefusalReason, Ticket},
    protocol::{GroupRequest, PONG_INTERVAL, Read, Request, Response, STALL_TIMEOUT, Topology},
    task::wake_after,
};

/// The interval at which a router that is in use asks for the leader and the members of the cluster.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);

/// If a client cannot reach the leader, it sends commands to another follower after this time without a
/// response.
const REROUTE_AFTER: Duration = Duration::from_secs(1);

/// The time until the next probe after a sign that the leader changes. It doubles with each probe.
const PROBE_SOON: Duration = Duration::from_millis(20);

/// Sends the requests for one group to other servers.
pub(crate) struct Router {
    pool: Arc<ConnectionPool>,
    target: Arc<GroupRef>,
    preference: Preference,
    state: Mutex<RouterState>,
}

/// The servers that have certainly not executed a request, each with the reason.
type Skipped = Vec<(String, CallError)>;

impl Router {
    pub(crate) fn new(pool: &Arc<ConnectionPool>, to: &Arc<GroupRef>, preference: Preference) -> Arc<Self> {
        Arc::new(Self { pool: Arc::clone(pool), target: Arc::clone(to), preference, state: Mutex::default() })
    }

    /// Sends any request to a server of the group. Does not wait.
    pub(crate) fn send(self: &Arc<Self>, request: &Request, on_response: OnResponse) {
        self.attempt(request, Attempt::First, on_response, Vec::new());
    }

    /// Sends a request to the group, after looking up its id if necessary. Does not wait.
    pub(crate) fn send_to_group(
        self: &Arc<Self>,
        request: GroupRequest,
        attempt: Attempt,
        on_response: OnResponse,
    ) {
        match self.target.resolution() {
            Resolution::Final(group) => {
                return self.attempt(&request.to(group), attempt, on_response, Vec::new());
            }
            Resolution::Provisional(group) => {
                let target = Arc::clone(&self.target);
                let on_response = move |outcome| on_response(target.check(group, outcome));
                return self.attempt(&request.to(group), attempt, Box::new(on_response), Vec::new());
            }
            Resolution::Unknown => {}
        }
        let router = Arc::clone(self);
        let on_found = move |outcome| match outcome {
            Ok(Response::Group(group)) => {
                router.target.suggest(group);
                router.state.lock().probed_at = None;
                router.send_to_group(request, attempt, on_response);
            }
            // The request itself was not sent yet.
            Err(CallError::Unknown(_)) => on_response(Err(CallError::unreachable())),
            outcome => on_response(outcome),
        };
        let find = Request::FindGroup { name: self.target.name.clone(), must_exist: false };
        self.attempt(&find, attempt, Box::new(on_found), Vec::new());
    }

    /// Returns a ticket that is applied when a server has responded as the leader, and the router has
    /// switched to it. Or when all servers have responded, because this client may not reach the leader.
    pub(crate) fn await_leader(self: &Arc<Self>) -> Ticket<()> {
        let (completion, ticket) = Completion::ticket();
        let mut state = self.state.lock();
        state.leader_waiters.push(completion);
        let candidates = self.candidates(&state);
        drop(state);
        for address in &candidates {
            self.probe(address, Probe::AwaitLeader, Attempt::Retry);
        }
        ticket
    }

    /// Returns whether servers have responded, and none of them knows the group.
    pub(crate) fn is_group_unknown(&self) -> bool {
        let is_no_group = |problem: &ServerProblem| matches!(problem, ServerProblem::NoGroup);
        self.target.id().is_none() && self.state.lock().errors.problems().any(is_no_group)
    }

    /// Returns whether so many servers are down that the others may be no majority.
    pub(crate) fn lacks_majority(&self) -> bool {
        let state = self.state.lock();
        let errors = state.current_errors();
        let down = errors.problems().filter(|problem| matches!(problem, ServerProblem::Down(_))).count();
        2 * down >= state.replicas.len().max(1)
    }

    /// Returns whether no server is connected, and one has failed because of a secret or a certificate.
    pub(crate) fn is_unauthenticated(&self) -> bool {
        let addresses = self.candidates(&self.state.lock());
        let connections: Vec<_> = addresses.iter().map(|address| self.pool.to(address)).collect();
        connections.iter().all(|connection| connection.liveness() == Liveness::Disconnected)
            && connections.iter().any(|connection| connection.last_error().is_of_credentials())
    }

    /// Describes why the servers do not respond, as far as this is known.
    pub(crate) fn last_errors(&self) -> Arc<str> {
        self.state.lock().current_errors().to_string().into()
    }

    /// Sends a request to a server that has not been `skipped`. Goes on to the next one if that certainly
    /// cannot serve it.
    fn attempt(
        self: &Arc<Self>,
        request: &Request,
        attempt: Attempt,
        on_response: OnResponse,
        mut skipped: Skipped,
    ) {
        let mut state = self.state.lock();
        let Some(connection) = self.choose(&mut state, &skipped) else {
            drop(state);
            return on_response(Err(error_of(&skipped)));
        };
        debug_assert!(
            skipped.iter().all(|(tried, _)| *tried != connection.address),
            "each server is tried once"
        );
        let number = state.next_number;
        let now = Instant::now();
        state.next_number += 1;
        let is_command = matches!(request.for_group(), Some(GroupRequest::Propose(_)));
        let is_read = matches!(request.for_group(), Some(GroupRequest::Read { .. }));
        let is_watch = request.for_group().is_some_and(GroupRequest::is_watch);
        let expected_at = if is_watch { now + Read::WATCH_TIMEOUT } else { now };
        let id = connection.next_id();
        let in_flight =
            InFlight { connection: Arc::clone(&connection), id, is_command, expected_at, on_response };
        state.in_flight.insert(number, in_flight);
        let starts_timer = !state.has_timer;
        state.has_timer = true;
        let probes = state.begin_probe(now);
        drop(state);
        // Probe first, so that the client knows the other servers by the time the caller has its response.
        if probes {
            self.probe(&connection.address, Probe::AtOnce, attempt);
        }
        if starts_timer {
            self.start_stall_timer();
        }
        let router = Arc::clone(self);
        let source = Arc::clone(&connection);
        let again = request.clone();
        let on_outcome = move |outcome: RpcResult| {
            let mut state = router.state.lock();
            // The request may have been moved to another server meanwhile. Its response still shows that this
            // one works. Otherwise later requests, which wait behind it, would be moved too, again and again.
            state.record(&source, &outcome, is_read, now.elapsed());
            let Some(InFlight { on_response, .. }) = state.in_flight.remove(&number) else { return };
            drop(state);
            if let Ok(Response::Refused { redirect: Some(address), .. }) = &outcome {
                router.probe(address, Probe::AtOnce, Attempt::First);
            }
            let Some(reason) = reason_to_skip(&outcome) else { return on_response(outcome) };
            skipped.push((source.address.clone(), reason));
            router.attempt(&again, attempt, on_response, skipped);
        };
        connection.send_with(id, request, attempt, Box::new(on_outcome));
    }

    /// Returns the connection to the current server, or to the best other one. `None` if all of them were
    /// `skipped`.
    fn choose(&self, state: &mut RouterState, skipped: &Skipped) -> Option<Arc<Connection>> {
        let is_untried = |address: &String| skipped.iter().all(|(tried, _)| tried != address);
        if let Some(current) =
            state.current.as_ref().filter(|current| is_untried(&current.connection.address))
        {
            return Some(Arc::clone(&current.connection));
        }
        let untried = self.candidates(state).into_iter().filter(is_untried);
        let connection = untried.map(|address| self.pool.to(&address)).min_by_key(|connection| {
            // An address that was never tried may be one that this client cannot reach.
            let is_unproven =
                self.preference == Preference::Leader && connection.liveness() == Liveness::Disconnected;
            (state.errors.order_of(&connection.address), is_unproven)
        })?;
        if state.current.is_none() {
            state.switch_to(&connection);
        }
        Some(connection)
    }

    /// Returns the addresses of all servers that are known, in the order of preference.
    fn candidates(&self, state: &RouterState) -> Vec<String> {
        let replicas = state.replicas.clone();
        let members = self.pool.members();
        let seeds = self.pool.seeds();
        let lists = match self.preference {
            Preference::Leader => [replicas, members, seeds],
            Preference::First => [seeds, replicas, members],
        };
        let mut seen = BTreeSet::new();
        lists.into_iter().flatten().filter(|address| seen.insert(address.clone())).collect()
    }

    /// Probes the other servers if one does not respond. Returns whether to check again.
    fn check_stalls(self: &Arc<Self>) -> bool {
        let mut state = self.state.lock();
        state.has_timer = !state.in_flight.is_empty();
        let has_timer = state.has_timer;
        // A slow read stays with a server that is alive, whatever the others say.
        let stalled = state.stalled(|request| {
            request.is_command
                || state.is_current(&request.connection)
                || request.connection.liveness() != Liveness::Alive
        });
        let mut others = if stalled.is_empty() { Vec::new() } else { self.candidates(&state) };
        drop(state);
        others.retain(|address| !stalled.contains_key(address));
        for address in &others {
            self.probe(address, Probe::AtOnce, Attempt::Retry);
            self.probe(address, Probe::AwaitLeader, Attempt::Retry);
        }
        has_timer
    }

    /// [Checks](Self::check_stalls) this router at intervals, while it has requests in flight.
    fn start_stall_timer(self: &Arc<Self>) {
        let router = Arc::downgrade(self);
        let started = Instant::now();
        wake_after(PONG_INTERVAL, move || {
            let Some(router) = router.upgrade() else { return };
            if started.elapsed() < PONG_INTERVAL {
                // The system cannot start the timer's thread. The next request tries again.
                router.state.lock().has_timer = false;
            } else if router.check_stalls() {
                router.start_stall_timer();
            }
        });
    }

    /// Asks a server where the group runs, unless it has not responded to the last such request yet.
    fn probe(self: &Arc<Self>, address: &str, probe: Probe, attempt: Attempt) {
        if !self.state.lock().probing.insert((probe, address.to_owned())) {
            return;
        }
        let router = Arc::clone(self);
        let connection = self.pool.to(address);
        let source = Arc::clone(&connection);
        let group = self.target.id();
        let on_outcome = move |outcome| router.on_probe(&source, probe, group, outcome);
        let request = match probe {
            Probe::AtOnce => GroupRequest::Topology,
            Probe::AwaitLeader => GroupRequest::AwaitLeader,
        };
        let request = request.to(group.unwrap_or(GroupId::MAIN));
        connection.send_with(connection.next_id(), &request, attempt, Box::new(on_outcome));
    }

    /// Handles the outcome of a probe, which has asked about the main group if the id of the `group` was
    /// unknown.
    fn on_probe(
        self: &Arc<Self>,
        source: &Arc<Connection>,
        probe: Probe,
        group: Option<GroupId>,
        outcome: RpcResult,
    ) {
        let mut state = self.state.lock();
        state.probing.remove(&(probe, source.address.clone()));
        match outcome {
            Ok(_) => state.errors.on_reached(&source.address),
            Err(_) => state.errors.record(&source.address, ServerProblem::Down(source.last_error())),
        }
        let topology = if let Ok(Response::Topology(topology)) = outcome { Some(topology) } else { None };
        let leads = topology.as_ref().is_some_and(|topology| topology.leads);
        let is_last = state.probing.iter().all(|(other, _)| *other != Probe::AwaitLeader);
        let ends_wait = probe == Probe::AwaitLeader && (leads || is_last);
        let woken = if ends_wait { mem::take(&mut state.leader_waiters) } else { Vec::new() };
        drop(state);
        if let Some(mut topology) = topology {
            self.pool.learn(mem::take(&mut topology.members), topology.has_synced);
            let is_about_target = group == self.target.id();
            if !topology.has_synced || !is_about_target {
                self.state.lock().probed_at = None;
            }
            if is_about_target {
                self.fail_over(source, topology);
            }
        }
        for waiter in woken {
            waiter.complete(Outcome::Applied(()));
        }
    }

    /// Executes the [decision](super::failover) that follows from what `source` has said about the group.
    fn fail_over(self: &Arc<Self>, source: &Arc<Connection>, topology: Topology) {
        let mut state = self.state.lock();
        let stalled = state.stalled(|_| true);
        let liveness: Vec<_> =
            stalled.iter().map(|(address, connection)| (address.as_str(), connection.liveness())).collect();
        let observation = Observation {
            preference: self.preference,
            source: &source.address,
            topology: &topology,
            current: state.observe_current(),
            avoided: state.avoided.as_deref(),
            stalled: &liveness,
        };
        let failover = observation.decide();

        if failover.switch == Some(Switch::Reroute) {
            state.reroutes += 1;
            state.avoided = state.current.as_ref().map(|slow| slow.connection.address.clone());
        }
        if failover.switch.is_some() {
            state.switch_to(source);
        }
        if let Some(current) = state.current_if(source) {
            current.role = Some(ServerRole::of(&topology));
        }
        state.replicas = topology.replicas;
        for address in &failover.lost {
            state.errors.record(address, ServerProblem::Down(stalled[address].last_error()));
        }
        let moved = state.take_in_flight(|request| {
            let address = &request.connection.address;
            failover.lost.contains(address) || (request.is_command && failover.slow.contains(address))
        });
        let (better, attempt) = match failover.next_probe {
            Some(NextProbe::Leader(address)) => (vec![address], Attempt::First),
            Some(NextProbe::All) => (self.candidates(&state), Attempt::Retry),
            None => (Vec::new(), Attempt::Retry),
        };
        drop(state);

        for request in moved {
            request.connection.cancel(request.id);
            (request.on_response)(Err(CallError::UNDECIDED));
        }
        for address in better.iter().filter(|address| **address != source.address) {
            self.probe(address, Probe::AtOnce, attempt);
        }
    }
}

/// Returns why no server could be reached. The client gives up only if all of them belong to other clusters,
/// because a server that is down may come back with its own. It also gives up if the state has failed on all
/// servers that answer.
fn error_of(skipped: &Skipped) -> CallError {
    let rank = |error: &&CallError| match error {
        CallError::Refused(_) => 0,
        CallError::Unreachable(_) => 1,
        _ => 2,
    };
    skipped.iter().map(|(_, error)| error).min_by_key(rank).cloned().unwrap_or_else(CallError::unreachable)
}

/// What a router knows about the servers, and the requests to which they have not responded yet.
#[derive(Default)]
struct RouterState {
    current: Option<Current>,
    /// How often commands were moved to a server that does not lead, since the last quick response.
    reroutes: u32,
    /// The server from which commands were last moved away. A server that forwards them is better than that
    /// one.
    avoided: Option<String>,
    /// The addresses of the servers with a replica, from the latest probe.
    replicas: Vec<String>,
    errors: LastErrors,
    /// When the current server was last probed.
    probed_at: Option<Instant>,
    /// The time until the next probe, while it is shorter than usual because the leader may be changing.
    probe_after: Option<Duration>,
    /// The servers that have not responded to a probe yet.
    probing: BTreeSet<(Probe, String)>,
    /// The queues that pause until a leader has responded to a [`Probe::AwaitLeader`].
    leader_waiters: Vec<Completion<()>>,
    /// The requests that are in flight, by their numbers.
    in_flight: BTreeMap<u64, InFlight>,
    next_number: u64,
    /// Whether the timer that checks for stalls is running.
    has_timer: bool,
}

/// The server to which new requests go.
struct Current {
    connection: Arc<Connection>,
    /// `None` until it has responded to a probe.
    role: Option<ServerRole>,
    /// When it last responded to a request.
    responded_at: Option<Instant>,
    /// Since when all its responses have been refusals of reads as busy.
    busy_since: Option<Instant>,
}

impl Current {
    fn has_responded_within(&self, time: Duration) -> bool {
        self.responded_at.is_some_and(|responded_at| responded_at.elapsed() < time)
    }
}

/// When a server responds to the question where a group runs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Probe {
    AtOnce,
    /// See [`GroupRequest::AwaitLeader`].
    AwaitLeader,
}

/// A request to which a server has not responded yet.
struct InFlight {
    connection: Arc<Connection>,
    /// Its id on that connection.
    id: u64,
    is_command: bool,
    /// When the response could have arrived, if the server were fast.
    expected_at: Instant,
    on_response: OnResponse,
}

impl RouterState {
    fn is_current(&self, connection: &Arc<Connection>) -> bool {
        self.current.as_ref().is_some_and(|current| Arc::ptr_eq(&current.connection, connection))
    }

    /// Returns the current server, if this is its connection.
    fn current_if(&mut self, connection: &Arc<Connection>) -> Option<&mut Current> {
        self.current.as_mut().filter(|current| Arc::ptr_eq(&current.connection, connection))
    }

    fn switch_to(&mut self, connection: &Arc<Connection>) {
        if !self.is_current(connection) {
            let connection = Arc::clone(connection);
            self.current = Some(Current { connection, role: None, responded_at: None, busy_since: None });
        }
    }

    fn observe_current(&self) -> Option<CurrentServer<'_>> {
        let current = self.current.as_ref()?;
        // The time doubles with each attempt, because the commands themselves may be slow.
        let limit = REROUTE_AFTER * (1 << self.reroutes.min(6));
        let is_stuck = |request: &InFlight| {
            request.is_command
                && self.is_current(&request.connection)
                && request.expected_at.elapsed() >= limit
        };
        Some(CurrentServer {
            address: &current.connection.address,
            role: current.role,
            liveness: current.connection.liveness(),
            has_stuck_commands: !current.has_responded_within(limit) && self.in_flight.values().any(is_stuck),
        })
    }

    /// Returns whether the current server is probed now.
    fn begin_probe(&mut self, now: Instant) -> bool {
        let interval = self.probe_after.unwrap_or(PROBE_INTERVAL);
        let is_due = self.probed_at.is_none_or(|probed_at| now >= probed_at + interval);
        if is_due {
            self.probed_at = Some(now);
            self.probe_after = if interval * 2 < PROBE_INTERVAL { Some(interval * 2) } else { None };
        }
        is_due
    }

    /// Records whether and how a server has responded to a request that `took` this time.
    /// Leaves it if another one may do better.
    fn record(&mut self, source: &Arc<Connection>, outcome: &RpcResult, is_read: bool, took: Duration) {
        let refusal = if let Ok(Response::Refused { reason, .. }) = outcome { Some(*reason) } else { None };
        let is_busy = refusal == Some(RefusalReason::Busy);
        let mut problem = match outcome {
            Ok(response) => ServerProblem::of(response),
            // The request was too large, or there were too many requests.
            Err(CallError::Refused(_)) => return,
            Err(_) => Some(ServerProblem::Down(source.last_error())),
        };
        if let Some(current) = self.current_if(source) {
            let now = Instant::now();
            current.responded_at = Some(now);
            current.busy_since = if is_busy && is_read { current.busy_since.or(Some(now)) } else { None };
            if current.busy_since.is_some_and(|since| now >= since + STALL_TIMEOUT) {
                problem = Some(ServerProblem::Refused("it is busy"));
            }
            if problem.is_some() || refusal == Some(RefusalReason::TransferringLeadership) {
                self.probe_after = Some(PROBE_SOON);
            }
            if problem.is_some() {
                self.current = None;
                self.probed_at = None;
            } else if took < REROUTE_AFTER {
                // If all servers are slow, the client must stay patient, or it would leave a backlog of
                // copies on each.
                self.reroutes = 0;
            }
        }
        match problem {
            Some(problem) => self.errors.record(&source.address, problem),
            // A server whose state machine hangs can still refuse requests as busy.
            None if is_busy => {}
            None => self.errors.clear(&source.address),
        }
    }

    /// Returns the connections on which the response to one of these requests is overdue, by their addresses.
    fn stalled(&self, is_relevant: impl Fn(&InFlight) -> bool) -> BTreeMap<String, Arc<Connection>> {
        let now = Instant::now();
        let is_busy =
            self.current.as_ref().is_some_and(|current| current.has_responded_within(PONG_INTERVAL));
        let mut stalled = BTreeMap::new();
        for request @ InFlight { connection, expected_at, .. } in self.in_flight.values() {
            let is_overdue = now >= *expected_at + PONG_INTERVAL && !(is_busy && self.is_current(connection));
            if is_overdue && !stalled.contains_key(&connection.address) && is_relevant(request) {
                stalled.insert(connection.address.clone(), Arc::clone(connection));
            }
        }
        stalled
    }

    /// Returns the last errors, together with the servers whose responses are overdue.
    fn current_errors(&self) -> LastErrors {
        let mut errors = self.errors.clone();
        for (address, connection) in self.stalled(|_| true) {
            let problem = match connection.liveness() {
                Liveness::Alive => ServerProblem::Slow,
                Liveness::Silent | Liveness::Disconnected => ServerProblem::Down(connection.last_error()),
            };
            errors.record(&address, problem);
        }
        errors
    }

    fn take_in_flight(&mut self, is_taken: impl Fn(&InFlight) -> bool) -> Vec<InFlight> {
        let taken = self.in_flight.iter().filter(|(_, request)| is_taken(request));
        let numbers: Vec<_> = taken.map(|(number, _)| *number).collect();
        numbers.iter().filter_map(|number| self.in_flight.remove(number)).collect()
    }
}

/// Returns an error if the server has certainly not executed the request, and another one can be tried at
/// once.
fn reason_to_skip(outcome: &RpcResult) -> Option<CallError> {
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

#[cfg(test)]
mod tests {
    use std::sync::Weak;

    use super::{super::cluster_pin::ClusterPin, *};
    use crate::tcp::TcpOptions;

    #[test]
    fn a_refusal_as_busy_does_not_show_that_a_server_works_again() {
        let pool =
            ConnectionPool::new(TcpOptions::default(), Weak::new(), ClusterPin::of_server(None), Vec::new);
        let server = pool.to("a:7000");
        let mut state = RouterState::default();
        let mut is_avoided_after = |response| {
            state.record(&server, &Ok(response), true, Duration::ZERO);
            state.errors.order_of(&server.address) > 0
        };
        assert!(is_avoided_after(Response::refused(RefusalReason::ReadTimeout)));
        assert!(is_avoided_after(Response::refused(RefusalReason::Busy)));
        assert!(!is_avoided_after(Response::Read { results: Vec::new(), index: 1 }));
    }
}
