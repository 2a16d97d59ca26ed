//! Chooses the server that receives a client's requests for a group.
//!
//! Any replica can forward commands, but the leader responds fastest, so the client switches to the leader as
//! soon as it hears from it directly. All routers share one connection [pool](super::pool) and the addresses
//! they discover. A server without a replica [forwards](super::forwarder) requests, and is used only until a
//! server with a replica responds.
//!
//! While its current server is unresponsive, the router probes the others. The [`failover`](super::failover)
//! module interprets their responses.
//!
//! While a server is unresponsive or does not know the leader, the client also sends the others a
//! long-polling probe that returns only once there is a leader. The client thus learns of a new leader as
//! soon as it is elected, without waiting for the next probe or retry.
//!
//! # Locking
//! A connection may invoke a callback synchronously, so requests are never sent or completed under the lock.
//! [`RouterState`] records each event and returns the resulting work, which [`Router`] performs after
//! releasing the lock.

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
    node::RejectionReason,
    protocol::{GroupRequest, PONG_INTERVAL, Read, Request, Response, STALL_TIMEOUT, Topology},
    task::wake_after,
    util::oneshot,
};

/// How often an active router asks for the current leader and the cluster's member list.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);

/// A client that cannot reach the leader reroutes commands through another follower after this long without a
/// response.
const REROUTE_AFTER: Duration = Duration::from_secs(1);

/// Initial probe interval when a leader change is suspected. Doubles with each probe.
const PROBE_SOON: Duration = Duration::from_millis(20);

/// Sends the requests for one group to other servers.
pub(crate) struct Router {
    pool: Arc<ConnectionPool>,
    target: Arc<GroupRef>,
    preference: Preference,
    state: Mutex<RouterState>,
}

/// The servers known not to have executed a request, each with the reason.
type Skipped = Vec<(String, CallError)>;

/// A request and its routing state.
struct RoutedRequest {
    request: Request,
    attempt: Attempt,
    on_response: OnResponse,
    skipped: Skipped,
}

/// One transmission of a request. The connection's callback keeps this even if the request is rerouted.
struct Transmission {
    /// The key in [`RouterState::in_flight`].
    number: u64,
    connection: Arc<Connection>,
    /// The request ID on `connection`.
    id: u64,
    is_read: bool,
    sent_at: Instant,
}

/// The actions required by a [failover decision](super::failover).
struct FailoverWork {
    /// The requests to move off stalled servers.
    moved: Vec<InFlight>,
    next_probe: Option<NextProbe>,
}

impl Router {
    pub(crate) fn new(pool: &Arc<ConnectionPool>, to: &Arc<GroupRef>, preference: Preference) -> Arc<Self> {
        Arc::new(Self { pool: Arc::clone(pool), target: Arc::clone(to), preference, state: Mutex::default() })
    }

    /// Sends an arbitrary request to one of the group's servers. Does not block.
    pub(crate) fn send(self: &Arc<Self>, request: &Request, on_response: OnResponse) {
        self.start(request.clone(), Attempt::First, on_response);
    }

    /// Sends a request to the group, resolving the group ID first if necessary. Does not block.
    pub(crate) fn send_to_group(
        self: &Arc<Self>,
        request: GroupRequest,
        attempt: Attempt,
        on_response: OnResponse,
    ) {
        match self.target.resolution() {
            Resolution::Final(group) => self.start(request.to(group), attempt, on_response),
            Resolution::Provisional(group) => {
                let target = Arc::clone(&self.target);
                let on_response = move |outcome| on_response(target.check(group, outcome));
                self.start(request.to(group), attempt, Box::new(on_response));
            }
            Resolution::Unknown => self.look_up_and_send(request, attempt, on_response),
        }
    }

    fn look_up_and_send(self: &Arc<Self>, request: GroupRequest, attempt: Attempt, on_response: OnResponse) {
        let router = Arc::clone(self);
        let on_found = move |outcome| match outcome {
            Ok(Response::Group(group)) => {
                router.target.suggest(group);
                router.state.lock().probed_at = None;
                router.send_to_group(request, attempt, on_response);
            }
            // Only the lookup was sent, not the request itself, so do not report an unknown outcome.
            Err(CallError::Unknown(_)) => on_response(Err(CallError::unreachable())),
            outcome => on_response(outcome),
        };
        let find = Request::FindGroup { name: self.target.name.clone(), must_exist: false };
        self.start(find, attempt, Box::new(on_found));
    }

    /// Signals `on_leader` once a server responds as the leader and the router has switched to
    /// it. Also signals it once all servers have responded, because the leader may be unreachable
    /// from this client.
    pub(crate) fn await_leader(self: &Arc<Self>, on_leader: oneshot::Sender<()>) {
        self.state.lock().leader_waiters.push(on_leader);
        for address in &self.all_candidates() {
            self.probe(address, Probe::AwaitLeader, Attempt::Retry);
        }
    }

    /// Returns whether servers have responded, and none of them knows the group.
    pub(crate) fn is_group_unknown(&self) -> bool {
        let is_no_group = |problem: &ServerProblem| matches!(problem, ServerProblem::NoGroup);
        self.target.id().is_none() && self.state.lock().errors.problems().any(is_no_group)
    }

    /// Returns whether so many servers are down that the rest may not form a majority.
    pub(crate) fn lacks_majority(&self) -> bool {
        let state = self.state.lock();
        let errors = state.current_errors();
        let down = errors.problems().filter(|problem| matches!(problem, ServerProblem::Down(_))).count();
        2 * down >= state.replicas.len().max(1)
    }

    /// Returns whether no server is connected and at least one connection failed authentication.
    pub(crate) fn is_unauthenticated(&self) -> bool {
        let addresses = self.all_candidates();
        let connections: Vec<_> = addresses.iter().map(|address| self.pool.to(address)).collect();
        connections.iter().all(|connection| connection.liveness() == Liveness::Disconnected)
            && connections.iter().any(|connection| connection.last_error().is_credentials_error())
    }

    /// Describes the last known problem with each server.
    pub(crate) fn last_errors(&self) -> Arc<str> {
        self.state.lock().current_errors().to_string().into()
    }

    fn start(self: &Arc<Self>, request: Request, attempt: Attempt, on_response: OnResponse) {
        self.try_next_server(RoutedRequest { request, attempt, on_response, skipped: Vec::new() });
    }

    /// Sends a request to the best server not yet tried, or fails the request if none is left.
    fn try_next_server(self: &Arc<Self>, routed: RoutedRequest) {
        let request = routed.request.clone();
        let attempt = routed.attempt;

        let mut state = self.state.lock();
        let Some(connection) = self.choose(&mut state, &routed.skipped) else {
            drop(state);
            return (routed.on_response)(Err(error_of(&routed.skipped)));
        };
        let sent = state.add_in_flight(&connection, routed);
        let is_probe_due = state.begin_probe(sent.sent_at);
        let needs_timer = !state.has_timer;
        state.has_timer = true;
        drop(state);

        // Probe first, so that the client knows the other servers by the time the caller has its response.
        if is_probe_due {
            self.probe(&connection.address, Probe::AtOnce, attempt);
        }
        if needs_timer {
            self.start_stall_timer();
        }
        let router = Arc::clone(self);
        connection.send_with(
            sent.id,
            &request,
            attempt,
            Box::new(move |outcome| router.on_outcome(&sent, outcome)),
        );
    }

    /// Completes a request, or tries the next server if this one definitely did not execute it.
    fn on_outcome(self: &Arc<Self>, sent: &Transmission, outcome: RpcResult) {
        let Some(mut routed) = self.state.lock().on_outcome(sent, &outcome) else { return };
        if let Ok(Response::Rejected { redirect: Some(address), .. }) = &outcome {
            self.probe(address, Probe::AtOnce, Attempt::First);
        }
        match reason_to_skip(&outcome) {
            Some(reason) => {
                routed.skipped.push((sent.connection.address.clone(), reason));
                self.try_next_server(routed);
            }
            None => (routed.on_response)(outcome),
        }
    }

    /// Returns the connection to the current server or the best alternative, or `None` if all servers were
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
            // Prefer a connected server, because any other address may be unreachable from this client.
            let is_unproven =
                self.preference == Preference::Leader && connection.liveness() == Liveness::Disconnected;
            (state.errors.order_of(&connection.address), is_unproven)
        })?;
        if state.current.is_none() {
            state.switch_to(&connection);
        }
        Some(connection)
    }

    /// Returns all known server addresses in order of preference.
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

    fn all_candidates(&self) -> Vec<String> {
        self.candidates(&self.state.lock())
    }

    /// Probes the other servers if one does not respond. Returns whether to check again.
    fn check_stalls(self: &Arc<Self>) -> bool {
        let Some(stalled) = self.state.lock().on_stall_timer() else { return false };
        if !stalled.is_empty() {
            for address in self.all_candidates().iter().filter(|address| !stalled.contains_key(*address)) {
                self.probe(address, Probe::AtOnce, Attempt::Retry);
                self.probe(address, Probe::AwaitLeader, Attempt::Retry);
            }
        }
        true
    }

    /// Periodically [checks for stalls](Self::check_stalls) while requests are in flight.
    fn start_stall_timer(self: &Arc<Self>) {
        let router = Arc::downgrade(self);
        wake_after(PONG_INTERVAL, move || {
            let Some(router) = router.upgrade() else { return };
            if router.check_stalls() {
                router.start_stall_timer();
            }
        });
    }

    /// Asks a server for the group's topology, unless the same probe is already in flight.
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

    /// Handles the outcome of a probe. If `group` is `None`, the group ID was unknown and the probe asked
    /// about the main group.
    fn on_probe(
        self: &Arc<Self>,
        source: &Arc<Connection>,
        probe: Probe,
        group: Option<GroupId>,
        outcome: RpcResult,
    ) {
        let waiters = self.state.lock().end_probe(source, probe, &outcome);
        if let Ok(Response::Topology(mut topology)) = outcome {
            self.pool.learn(mem::take(&mut topology.members), topology.has_synced);
            let is_about_target = group == self.target.id();
            if !topology.has_synced || !is_about_target {
                self.state.lock().probed_at = None;
            }
            if is_about_target {
                self.fail_over(source, topology);
            }
        }
        for waiter in waiters {
            waiter.send(());
        }
    }

    /// Makes and executes a [failover decision](super::failover) based on the topology reported by `source`.
    fn fail_over(self: &Arc<Self>, source: &Arc<Connection>, topology: Topology) {
        let FailoverWork { moved, next_probe } =
            self.state.lock().fail_over(self.preference, source, topology);
        for request in moved {
            request.connection.cancel(request.id);
            (request.routed.on_response)(Err(CallError::UNDECIDED));
        }
        let (better, attempt) = match next_probe {
            Some(NextProbe::Leader(address)) => (vec![address], Attempt::First),
            Some(NextProbe::All) => (self.all_candidates(), Attempt::Retry),
            None => return,
        };
        for address in better.iter().filter(|address| **address != source.address) {
            self.probe(address, Probe::AtOnce, attempt);
        }
    }
}

/// Returns the error for a request that no server accepted. A cluster mismatch is fatal only if all servers
/// report it, because a server that is down may still belong to the right cluster. The client also gives up
/// if the state machine has failed on all responding servers.
fn error_of(skipped: &Skipped) -> CallError {
    let rank = |error: &&CallError| match error {
        CallError::Rejected(_) => 0,
        CallError::Unreachable(_) => 1,
        _ => 2,
    };
    skipped.iter().map(|(_, error)| error).min_by_key(rank).cloned().unwrap_or_else(CallError::unreachable)
}

/// A router's view of the servers, and its in-flight requests.
#[derive(Default)]
struct RouterState {
    current: Option<Current>,
    /// Number of times commands were rerouted to a non-leader since the last fast response.
    reroutes: u32,
    /// The server that commands were last rerouted away from. The router prefers even a server without a
    /// replica over this one.
    avoided: Option<String>,
    /// The addresses of the servers with a replica, from the latest probe.
    replicas: Vec<String>,
    errors: LastErrors,
    /// When the current server was last probed.
    probed_at: Option<Instant>,
    /// The shortened probe interval, used while a leader change is suspected.
    probe_after: Option<Duration>,
    /// In-flight probes and their target addresses.
    probing: BTreeSet<(Probe, String)>,
    /// Request queues that are backing off until a leader responds to a [`Probe::AwaitLeader`].
    leader_waiters: Vec<oneshot::Sender<()>>,
    /// In-flight requests, keyed by transmission number.
    in_flight: BTreeMap<u64, InFlight>,
    next_number: u64,
    /// Whether the timer that checks for stalls is running.
    has_timer: bool,
}

/// The server that receives new requests.
struct Current {
    connection: Arc<Connection>,
    /// `None` until the server responds to a probe.
    role: Option<ServerRole>,
    /// Time of the server's last response.
    responded_at: Option<Instant>,
    /// Start of the current streak in which every response was a read rejected as busy.
    busy_since: Option<Instant>,
}

impl Current {
    fn has_responded_within(&self, time: Duration) -> bool {
        self.responded_at.is_some_and(|responded_at| responded_at.elapsed() < time)
    }
}

/// Determines when a server responds to a topology probe.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Probe {
    AtOnce,
    /// See [`GroupRequest::AwaitLeader`].
    AwaitLeader,
}

/// A request awaiting a response.
struct InFlight {
    connection: Arc<Connection>,
    /// The request ID on `connection`.
    id: u64,
    is_command: bool,
    /// The time at which a fast server would have responded.
    expected_at: Instant,
    routed: RoutedRequest,
}

impl RouterState {
    fn add_in_flight(&mut self, connection: &Arc<Connection>, routed: RoutedRequest) -> Transmission {
        debug_assert!(
            routed.skipped.iter().all(|(tried, _)| *tried != connection.address),
            "each server must be tried at most once"
        );
        let request = routed.request.for_group();
        let is_command = matches!(request, Some(GroupRequest::Propose(_)));
        let is_read = matches!(request, Some(GroupRequest::Read { .. }));
        let is_watch = request.is_some_and(GroupRequest::is_watch);
        let now = Instant::now();
        let expected_at = if is_watch { now + Read::WATCH_TIMEOUT } else { now };
        let id = connection.next_id();
        let number = self.next_number;
        self.next_number += 1;
        self.in_flight.insert(
            number,
            InFlight { connection: Arc::clone(connection), id, is_command, expected_at, routed },
        );
        Transmission { number, connection: Arc::clone(connection), id, is_read, sent_at: now }
    }

    /// Records the outcome, and returns the request, or `None` if a failover has already moved it. A late
    /// response still counts as proof that the server works; otherwise the requests queued behind the late
    /// one would be moved over and over.
    fn on_outcome(&mut self, sent: &Transmission, outcome: &RpcResult) -> Option<RoutedRequest> {
        self.record(&sent.connection, outcome, sent.is_read, sent.sent_at.elapsed());
        Some(self.in_flight.remove(&sent.number)?.routed)
    }

    /// Returns the stalled servers. If no request is in flight, stops the timer and returns `None`.
    fn on_stall_timer(&mut self) -> Option<BTreeMap<String, Arc<Connection>>> {
        if self.in_flight.is_empty() {
            self.has_timer = false;
            return None;
        }
        // Ignore slow reads on a live server other than the current one. Probing would not help, because a
        // read is never moved off a live server, regardless of what other servers report.
        Some(self.stalled(|request| {
            request.is_command
                || self.is_current(&request.connection)
                || request.connection.liveness() != Liveness::Alive
        }))
    }

    /// Records the outcome of a probe. Returns the leader waiters to wake.
    fn end_probe(
        &mut self,
        source: &Connection,
        probe: Probe,
        outcome: &RpcResult,
    ) -> Vec<oneshot::Sender<()>> {
        self.probing.remove(&(probe, source.address.clone()));
        match outcome {
            Ok(_) => self.errors.on_reached(&source.address),
            Err(_) => self.errors.record(&source.address, ServerProblem::Down(source.last_error())),
        }
        let leads = matches!(outcome, Ok(Response::Topology(topology)) if topology.leads);
        let is_last = self.probing.iter().all(|(other, _)| *other != Probe::AwaitLeader);
        let ends_wait = probe == Probe::AwaitLeader && (leads || is_last);
        if ends_wait { mem::take(&mut self.leader_waiters) } else { Vec::new() }
    }

    /// Switches servers if the `topology` from `source` calls for it.
    fn fail_over(
        &mut self,
        preference: Preference,
        source: &Arc<Connection>,
        topology: Topology,
    ) -> FailoverWork {
        let stalled = self.stalled(|_| true);
        let liveness: Vec<_> =
            stalled.iter().map(|(address, connection)| (address.as_str(), connection.liveness())).collect();
        let observation = Observation {
            preference,
            source: &source.address,
            topology: &topology,
            current: self.observe_current(),
            avoided: self.avoided.as_deref(),
            stalled: &liveness,
        };
        let failover = observation.decide();

        if failover.switch == Some(Switch::Reroute) {
            self.reroutes += 1;
            self.avoided = self.current.as_ref().map(|slow| slow.connection.address.clone());
        }
        if failover.switch.is_some() {
            self.switch_to(source);
        }
        if let Some(current) = self.current_if(source) {
            current.role = Some(ServerRole::of(&topology));
        }
        self.replicas = topology.replicas;
        for address in &failover.lost {
            self.errors.record(address, ServerProblem::Down(stalled[address].last_error()));
        }
        let moved = self.take_in_flight(|request| {
            let address = &request.connection.address;
            failover.lost.contains(address) || (request.is_command && failover.slow.contains(address))
        });
        FailoverWork { moved, next_probe: failover.next_probe }
    }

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
        // The limit doubles with each reroute, because the commands themselves may be slow.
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

    /// Returns whether the current server is due for a probe, and if so schedules the next one.
    fn begin_probe(&mut self, now: Instant) -> bool {
        let interval = self.probe_after.unwrap_or(PROBE_INTERVAL);
        let is_due = self.probed_at.is_none_or(|probed_at| now >= probed_at + interval);
        if is_due {
            self.probed_at = Some(now);
            self.probe_after = if interval * 2 < PROBE_INTERVAL { Some(interval * 2) } else { None };
        }
        is_due
    }

    /// Records the outcome of a request and the time it `took`. Abandons the server if another one may do
    /// better.
    fn record(&mut self, source: &Arc<Connection>, outcome: &RpcResult, is_read: bool, took: Duration) {
        let rejection =
            if let Ok(Response::Rejected { reason, .. }) = outcome { Some(*reason) } else { None };
        let is_busy = rejection == Some(RejectionReason::Busy);
        let mut problem = match outcome {
            Ok(response) => ServerProblem::of(response),
            // This client rejected the request, as too large or because too many were queued, so there is
            // nothing to record about the server.
            Err(CallError::Rejected(_)) => return,
            Err(_) => Some(ServerProblem::Down(source.last_error())),
        };
        if let Some(current) = self.current_if(source) {
            let now = Instant::now();
            current.responded_at = Some(now);
            current.busy_since = if is_busy && is_read { current.busy_since.or(Some(now)) } else { None };
            if current.busy_since.is_some_and(|since| now >= since + STALL_TIMEOUT) {
                problem = Some(ServerProblem::Rejected("server is busy"));
            }
            if problem.is_some() || rejection == Some(RejectionReason::TransferringLeadership) {
                self.probe_after = Some(PROBE_SOON);
            }
            if problem.is_some() {
                self.current = None;
                self.probed_at = None;
            } else if took < REROUTE_AFTER {
                // Reset the reroute backoff only on a fast response. If all servers are slow, frequent
                // rerouting would pile up duplicate commands on each of them.
                self.reroutes = 0;
            }
        }
        match problem {
            Some(problem) => self.errors.record(&source.address, problem),
            // A busy rejection does not prove recovery: a server with a hung state machine sends it too.
            None if is_busy => {}
            None => self.errors.clear(&source.address),
        }
    }

    /// Returns the connections that have an overdue request matching `is_relevant`, keyed by address.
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

/// Returns an error if the server definitely did not execute the request, so that another server can be tried
/// immediately.
fn reason_to_skip(outcome: &RpcResult) -> Option<CallError> {
    match outcome {
        Err(error @ (CallError::Unreachable(_) | CallError::OtherCluster { .. })) => Some(error.clone()),
        Ok(
            Response::Rejected { reason: RejectionReason::Stopped, .. }
            | Response::NoReplica
            | Response::NoMember
            | Response::NoGroup,
        ) => Some(CallError::unreachable()),
        &Ok(Response::Rejected { reason: reason @ RejectionReason::StateMachineFailed { .. }, .. }) => {
            Some(CallError::rejected(reason))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Weak;

    use super::{super::cluster_pin::ClusterPin, *};
    use crate::{node::UnknownReason, tcp::TcpOptions};

    #[test]
    fn request_with_an_unknown_outcome_does_not_count_as_rejected() {
        assert!(reason_to_skip(&Err(CallError::unreachable())).is_some());
        assert_eq!(reason_to_skip(&Err(CallError::Unknown(UnknownReason::Undecided))), None);
    }

    #[test]
    fn busy_rejection_does_not_clear_server_error() {
        let pool =
            ConnectionPool::new(TcpOptions::default(), Weak::new(), ClusterPin::of_server(None), Vec::new);
        let server = pool.to("a:7000");
        let mut state = RouterState::default();
        let mut is_avoided_after = |response| {
            state.record(&server, &Ok(response), true, Duration::ZERO);
            state.errors.order_of(&server.address) > 0
        };
        assert!(is_avoided_after(Response::rejected(RejectionReason::ReadTimeout)));
        assert!(is_avoided_after(Response::rejected(RejectionReason::Busy)));
        assert!(!is_avoided_after(Response::Read { results: Vec::new(), index: 1 }));
    }
}
