//! A router's decisions: which server gets a request, when to probe, and when to give up on a server.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    sync::Arc,
    time::Duration,
};

use super::{
    failover::{CurrentServer, LeaderContact, NextProbe, Observation, Preference, ServerRole, Switch},
    group_ref::GroupRef,
    last_errors::{Diagnosis, LastErrors, Outage, ServerProblem},
    probe::{Probe, ProbeKind, ProbeSchedule},
};
use crate::{
    connection::{
        ClusterPin,
        pool::{Attempt, Connection, ConnectionPool, Liveness},
        stream::{OnResponse, RpcResult},
    },
    env::Instant,
    node::RejectionReason,
    protocol::{
        ErrorResponse, GroupRequest, PONG_INTERVAL, REROUTE_AFTER, Request, RpcError, STALL_TIMEOUT,
        Topology, WATCH_TIMEOUT,
    },
    tcp::internals::ConnectError,
    util::oneshot,
};

/// Work that must be done after releasing the lock.
pub(super) enum Action {
    Send(Transmission, Request, Attempt),
    Probe(Probe, Attempt),
    StartStallTimer,
    /// Passes the result to the caller.
    Complete(OnResponse, RpcResult),
    /// Gives up on a request to a stalled server, so that the caller retries it elsewhere.
    Abandon(InFlight),
    WakeLeaderWaiter(oneshot::Sender<()>),
}

/// The servers known not to have executed a request, each with the reason.
type Tried = Vec<(String, RpcError)>;

/// A request and its routing state.
pub(super) struct RoutedRequest {
    pub(super) request: Request,
    pub(super) attempt: Attempt,
    pub(super) on_response: OnResponse,
    pub(super) tried: Tried,
}

/// One transmission of a request. The connection's callback keeps this even if the request is rerouted.
pub(super) struct Transmission {
    /// The key in [`RouterState::in_flight`].
    number: u64,
    pub(super) connection: Arc<Connection>,
    /// The request ID on `connection`.
    pub(super) id: u64,
    is_read: bool,
    sent_at: Instant,
}

/// A router's view of the servers, and its in-flight requests.
pub(super) struct RouterState {
    pool: Arc<ConnectionPool>,
    target: Arc<GroupRef>,
    preference: Preference,
    current: Option<Current>,
    /// Number of times commands were rerouted to a non-leader since the last fast response.
    reroutes: u32,
    /// The server that commands were last rerouted away from. The router prefers even a server without a
    /// replica over this one.
    avoided: Option<String>,
    /// The addresses of the servers with a replica, from the latest probe.
    replicas: Vec<String>,
    pub(super) errors: LastErrors,
    pub(super) schedule: ProbeSchedule,
    /// In-flight probes and their target addresses.
    probing: BTreeSet<(ProbeKind, String)>,
    /// Request queues that are backing off until a leader responds to a long poll.
    leader_waiters: Vec<oneshot::Sender<()>>,
    /// In-flight requests, keyed by transmission number.
    in_flight: BTreeMap<u64, InFlight>,
    next_number: u64,
    /// Commands with a lower number were in flight when another command was lost. They return to their session
    /// instead of trying the next server, where they would arrive [out of order](crate::sessions#order).
    behind_lost_command: u64,
    /// Whether the timer that checks for stalls is running.
    has_timer: bool,
    /// The decisions made for the current event.
    pub(super) actions: Vec<Action>,
}

/// The server that receives new requests.
struct Current {
    connection: Arc<Connection>,
    /// `None` until the server responds to a probe.
    role: Option<ServerRole>,
    /// See [`CurrentServer::leads_as`].
    leads_as: Option<String>,
    leader_contact: LeaderContact,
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

/// A request awaiting a response.
pub(super) struct InFlight {
    pub(super) connection: Arc<Connection>,
    /// The request ID on `connection`.
    pub(super) id: u64,
    is_command: bool,
    is_watch: bool,
    /// The time at which a fast server would have responded.
    expected_at: Instant,
    pub(super) routed: RoutedRequest,
}

impl RouterState {
    pub(super) fn new(pool: &Arc<ConnectionPool>, target: &Arc<GroupRef>, preference: Preference) -> Self {
        Self {
            pool: Arc::clone(pool),
            target: Arc::clone(target),
            preference,
            current: None,
            reroutes: 0,
            avoided: None,
            replicas: Vec::new(),
            errors: LastErrors::default(),
            schedule: ProbeSchedule::new(),
            probing: BTreeSet::new(),
            leader_waiters: Vec::new(),
            in_flight: BTreeMap::new(),
            next_number: 0,
            behind_lost_command: 0,
            has_timer: false,
            actions: Vec::new(),
        }
    }

    /// Sends a request to the best server not yet tried, or fails the request if none is left.
    pub(super) fn send(&mut self, routed: RoutedRequest) {
        let Some(connection) = self.choose(&routed.tried) else {
            let error = error_of(&routed.tried, self.pool.pin());
            self.actions.push(Action::Complete(routed.on_response, Err(error)));
            return;
        };
        let request = routed.request.clone();
        let attempt = routed.attempt;
        let sent = self.add_in_flight(&connection, routed);
        // Probe first, so that the client knows the other servers by the time the caller has its response.
        if self.schedule.is_due(sent.sent_at) {
            self.schedule.on_probe(sent.sent_at);
            self.probe(&connection.address, ProbeKind::Immediate, attempt);
        }
        if !self.has_timer {
            self.has_timer = true;
            self.actions.push(Action::StartStallTimer);
        }
        self.actions.push(Action::Send(sent, request, attempt));
    }

    /// Returns the connection to the current server or the best alternative, or `None` if all servers were
    /// `tried`.
    fn choose(&mut self, tried: &Tried) -> Option<Arc<Connection>> {
        let is_untried = |address: &String| tried.iter().all(|(other, _)| other != address);
        if let Some(current) = &self.current
            && is_untried(&current.connection.address)
        {
            return Some(Arc::clone(&current.connection));
        }
        let untried = self.candidates().into_iter().filter(is_untried);
        let connection = untried.map(|address| self.pool.to(&address)).min_by_key(|connection| {
            // Prefer a connected server, because any other address may be unreachable from this client.
            let is_unproven =
                self.preference == Preference::Leader && connection.liveness() == Liveness::Disconnected;
            (self.errors.order_of(&connection.address), is_unproven)
        })?;
        if self.current.is_none() {
            self.switch_to(&connection);
        }
        Some(connection)
    }

    /// Returns all known server addresses in order of preference.
    fn candidates(&self) -> Vec<String> {
        let replicas = self.replicas.clone();
        let members = self.pool.members();
        let seeds = self.pool.seeds();
        let lists = match self.preference {
            Preference::Leader => [replicas, members, seeds],
            Preference::First => [seeds, replicas, members],
        };
        let mut seen = BTreeSet::new();
        lists.into_iter().flatten().filter(|address| seen.insert(address.clone())).collect()
    }

    fn add_in_flight(&mut self, connection: &Arc<Connection>, routed: RoutedRequest) -> Transmission {
        debug_assert!(
            routed.tried.iter().all(|(address, _)| *address != connection.address),
            "each server must be tried at most once"
        );
        let request = routed.request.for_group();
        let is_command = matches!(request, Some(GroupRequest::Propose(_)));
        let is_read = matches!(request, Some(GroupRequest::Read { .. }));
        let is_watch = request.is_some_and(GroupRequest::is_watch);
        let now = Instant::now();
        let expected_at = if is_watch { now + WATCH_TIMEOUT } else { now };
        let id = connection.next_id();
        let number = self.next_number;
        self.next_number += 1;
        self.in_flight.insert(
            number,
            InFlight { connection: Arc::clone(connection), id, is_command, is_watch, expected_at, routed },
        );
        Transmission { number, connection: Arc::clone(connection), id, is_read, sent_at: now }
    }

    /// Completes a request, or tries the next server if this one definitely did not execute it.
    pub(super) fn on_outcome(&mut self, sent: &Transmission, outcome: RpcResult) {
        // Record the outcome even if a failover has abandoned the request. A late response still proves that
        // the server works, and the requests queued behind it would otherwise be moved over and over.
        self.record(&sent.connection, outcome.as_ref().err(), sent.is_read, sent.sent_at.elapsed());
        let Some(InFlight { mut routed, is_command, .. }) = self.in_flight.remove(&sent.number) else {
            return;
        };
        if let Err(RpcError::Server(ErrorResponse::Rejected { redirect: Some(address), .. })) = &outcome {
            self.probe(address, ProbeKind::Immediate, Attempt::First);
        }
        if is_command && matches!(outcome, Err(RpcError::NoResponse)) {
            self.behind_lost_command = self.next_number;
        }
        match outcome {
            Err(error) if may_try_another(&error) && is_command && sent.number < self.behind_lost_command => {
                self.actions.push(Action::Complete(routed.on_response, Err(RpcError::Unavailable)));
            }
            Err(error) if may_try_another(&error) => {
                routed.tried.push((sent.connection.address.clone(), error));
                self.send(routed);
            }
            outcome => self.actions.push(Action::Complete(routed.on_response, outcome)),
        }
    }

    /// Probes the other servers if one does not respond, and the current one if it has watches but no leader.
    /// Restarts the timer while requests are in flight.
    pub(super) fn on_stall_timer(&mut self) {
        if self.in_flight.is_empty() {
            self.has_timer = false;
            return;
        }
        // Ignore slow reads on a live server other than the current one. Probing would not help, because a
        // read is never moved off a live server, regardless of what other servers report.
        let stalled = self.stalled(|request| {
            request.is_command
                || self.is_current(&request.connection)
                || request.connection.liveness() != Liveness::Alive
        });
        self.request_receipt(&stalled);
        if !stalled.is_empty() {
            for address in self.candidates().iter().filter(|address| !stalled.contains_key(*address)) {
                self.probe(address, ProbeKind::Immediate, Attempt::Retry);
                self.probe(address, ProbeKind::LongPoll, Attempt::Retry);
            }
        }
        if let Some(current) = &self.current
            && current.leader_contact != LeaderContact::Assumed
            && self.has_watches(&current.connection)
        {
            let address = current.connection.address.clone();
            self.probe(&address, ProbeKind::LongPoll, Attempt::Retry);
        }
        self.actions.push(Action::StartStallTimer);
    }

    /// Probes the current leader if it has stalled. Requests arrive in order, so the response tells a slow leader from a
    /// slow path to it.
    fn request_receipt(&mut self, stalled: &BTreeMap<String, Arc<Connection>>) {
        let Some(current) = &mut self.current else { return };
        let address = current.connection.address.clone();
        if self.probing.contains(&(ProbeKind::Receipt, address.clone())) {
            // The last receipt is overdue.
            current.leads_as = None;
        } else if current.role == Some(ServerRole::Leader) && stalled.contains_key(&address) {
            self.probe(&address, ProbeKind::Receipt, Attempt::Retry);
        }
    }

    fn has_watches(&self, connection: &Arc<Connection>) -> bool {
        self.in_flight
            .values()
            .any(|request| request.is_watch && Arc::ptr_eq(&request.connection, connection))
    }

    pub(super) fn await_leader(&mut self, waiter: oneshot::Sender<()>) {
        self.leader_waiters.push(waiter);
        for address in self.candidates() {
            self.probe(&address, ProbeKind::LongPoll, Attempt::Retry);
        }
    }

    /// Probes a server, unless the same probe is already in flight.
    fn probe(&mut self, address: &str, kind: ProbeKind, attempt: Attempt) {
        let is_new = self.probing.insert((kind, address.to_owned()));
        if is_new {
            let probe = Probe { kind, connection: self.pool.to(address), group: self.target.id() };
            self.actions.push(Action::Probe(probe, attempt));
        }
    }

    pub(super) fn on_probe(&mut self, probe: &Probe, outcome: Result<Topology, RpcError>) {
        let source = &probe.connection;
        self.probing.remove(&(probe.kind, source.address.clone()));
        if probe.kind == ProbeKind::Receipt {
            if let Some(current) = self.current_if(source) {
                current.leads_as = match outcome {
                    Ok(Topology { leads: true, leader, .. }) => leader,
                    Ok(_) | Err(_) => None,
                };
            }
            return;
        }
        let leads = outcome.as_ref().is_ok_and(|topology| topology.leads);
        match outcome {
            Ok(topology) => {
                self.errors.on_reached(&source.address);
                self.on_topology(probe, topology);
            }
            Err(RpcError::Server(_)) => self.errors.on_reached(&source.address),
            Err(error) => self.errors.record(&source.address, ServerProblem::Down(error)),
        }
        let is_polling = self.probing.iter().any(|(kind, _)| *kind == ProbeKind::LongPoll);
        if probe.kind == ProbeKind::LongPoll && (leads || !is_polling) {
            self.actions.extend(self.leader_waiters.drain(..).map(Action::WakeLeaderWaiter));
        }
    }

    fn on_topology(&mut self, probe: &Probe, mut topology: Topology) {
        self.pool.learn(mem::take(&mut topology.members), topology.has_synced);
        let is_about_target = probe.group == self.target.id();
        if !topology.has_synced || !is_about_target {
            // The response may be stale, or is about another group.
            self.schedule.probe_now();
        }
        if is_about_target {
            let has_waited = probe.kind == ProbeKind::LongPoll;
            if let Some(current) = self.current_if(&probe.connection) {
                current.leader_contact.update(&topology, has_waited);
            }
            self.fail_over(&probe.connection, topology, has_waited);
        }
    }

    /// Makes a [failover decision](super::failover) based on the topology reported by `source`.
    fn fail_over(&mut self, source: &Arc<Connection>, topology: Topology, has_waited: bool) {
        let stalled = self.stalled(|_| true);
        let liveness: Vec<_> =
            stalled.iter().map(|(address, connection)| (address.as_str(), connection.liveness())).collect();
        let observation = Observation {
            preference: self.preference,
            source: &source.address,
            topology: &topology,
            has_waited,
            current: self.observe_current(),
            avoided: self.avoided.as_deref(),
            has_rerouted: self.reroutes > 0,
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
        let abandoned = self.in_flight.extract_if(.., |_, request| {
            let address = &request.connection.address;
            failover.lost.contains(address)
                || (request.is_command && failover.slow.contains(address))
                || (request.is_watch
                    && failover.switch == Some(Switch::Majority)
                    && *address != source.address)
        });
        self.actions.extend(abandoned.map(|(_, request)| Action::Abandon(request)));

        let (better, attempt) = match failover.next_probe {
            Some(NextProbe::Leader(address)) => (vec![address], Attempt::First),
            Some(NextProbe::All) => (self.candidates(), Attempt::Retry),
            None => return,
        };
        for address in better.iter().filter(|address| **address != source.address) {
            self.probe(address, ProbeKind::Immediate, attempt);
        }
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
            self.current = Some(Current {
                connection: Arc::clone(connection),
                role: None,
                leads_as: None,
                leader_contact: LeaderContact::Assumed,
                responded_at: None,
                busy_since: None,
            });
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
            leads_as: current.leads_as.as_deref(),
            liveness: current.connection.liveness(),
            has_stuck_commands: !current.has_responded_within(limit) && self.in_flight.values().any(is_stuck),
            has_stuck_watches: current.leader_contact == LeaderContact::Lost
                && self.has_watches(&current.connection),
        })
    }

    /// Records the outcome of a request and the time it `took`. Abandons the server if another one may do
    /// better.
    fn record(&mut self, source: &Arc<Connection>, error: Option<&RpcError>, is_read: bool, took: Duration) {
        if let Some(RpcError::OverLimit(_)) = error {
            // This client rejected the request, so there is nothing to record about the server.
            return;
        }
        let rejection = error.and_then(RpcError::rejection_reason);
        let is_busy = rejection == Some(RejectionReason::Busy);
        let mut problem = error.and_then(ServerProblem::of);
        if let Some(current) = self.current_if(source) {
            let now = Instant::now();
            current.responded_at = Some(now);
            current.leads_as = None;
            current.busy_since = if is_busy && is_read { current.busy_since.or(Some(now)) } else { None };
            if current.busy_since.is_some_and(|since| now >= since + STALL_TIMEOUT) {
                problem = Some(ServerProblem::Rejected("server is busy"));
            }
            if problem.is_some() || rejection == Some(RejectionReason::TransferringLeadership) {
                self.schedule.probe_often();
            }
            if problem.is_some() {
                self.current = None;
                self.schedule.probe_now();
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
        let is_responding =
            self.current.as_ref().is_some_and(|current| current.has_responded_within(PONG_INTERVAL));
        let mut stalled = BTreeMap::new();
        for request @ InFlight { connection, expected_at, .. } in self.in_flight.values() {
            let is_overdue =
                now >= *expected_at + PONG_INTERVAL && !(is_responding && self.is_current(connection));
            if is_overdue && !stalled.contains_key(&connection.address) && is_relevant(request) {
                stalled.insert(connection.address.clone(), Arc::clone(connection));
            }
        }
        stalled
    }

    /// Returns the last errors, together with the servers whose responses are overdue.
    pub(super) fn current_errors(&self) -> LastErrors {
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

    pub(super) fn diagnose(&self, errors: &LastErrors) -> Diagnosis {
        let is_no_group = |problem: &ServerProblem| matches!(problem, ServerProblem::NoGroup);
        let is_disconnected = |address: &String| self.pool.to(address).liveness() == Liveness::Disconnected;
        let outage = if self.target.id().is_none() && errors.problems().any(is_no_group) {
            Some(Outage::NoGroup(self.target.name.as_str().into()))
        } else if errors.of_down_servers().any(RpcError::is_credentials_error)
            && self.candidates().iter().all(is_disconnected)
        {
            Some(Outage::Unauthenticated)
        } else if 2 * errors.of_down_servers().count() >= self.replicas.len().max(1) {
            Some(Outage::NoMajority)
        } else {
            None
        };
        Diagnosis { outage, servers: errors.to_string().into() }
    }
}

/// Returns the error for a request that no server accepted. A cluster mismatch is fatal only if all servers
/// report it, because a server that is down may still belong to the right cluster. The same holds for refused
/// credentials, unless they were accepted before, which suggests a rotation. The client also gives up if the state
/// machine has failed on all responding servers.
fn error_of(tried: &Tried, pin: &ClusterPin) -> RpcError {
    let errors = || tried.iter().map(|(_, error)| error);
    let mut rejections = errors().filter_map(RpcError::rejection_reason);
    if let Some(reason) =
        rejections.find(|reason| matches!(reason, RejectionReason::StateMachineFailed { .. }))
    {
        return RpcError::Server(reason.into());
    }
    let is_mismatch = |error: &RpcError| {
        let RpcError::Unreachable(error) = error else { return false };
        matches!(**error, ConnectError::OtherCluster { .. } | ConnectError::AmbiguousCluster { .. })
    };
    match errors().next() {
        Some(mismatch) if errors().all(is_mismatch) => mismatch.clone(),
        Some(refusal) if pin.is_unproven_client() && errors().all(RpcError::is_credentials_error) => {
            refusal.clone()
        }
        Some(_) | None => RpcError::Unavailable,
    }
}

/// Returns whether the server did not execute the request, and another server might.
const fn may_try_another(error: &RpcError) -> bool {
    use ErrorResponse::{NoGroup, NoMember, NoReplica};
    use RejectionReason::{StateMachineFailed, Stopped};
    matches!(
        error,
        RpcError::Unreachable(_) | RpcError::Unavailable | RpcError::Server(NoReplica | NoMember | NoGroup)
    ) || matches!(error.rejection_reason(), Some(Stopped | StateMachineFailed { .. }))
}

#[cfg(test)]
mod tests {
    use std::sync::Weak;

    use super::*;
    use crate::{group::GroupId, tcp::TcpOptions};

    fn router_of(servers: &'static [&str]) -> RouterState {
        let seeds = || servers.iter().map(ToString::to_string).collect();
        let pool =
            ConnectionPool::new(TcpOptions::default(), Weak::new(), ClusterPin::of_server(None), seeds);
        RouterState::new(&pool, &GroupRef::main(), Preference::Leader)
    }

    fn request() -> RoutedRequest {
        let request = GroupRequest::Topology.to(GroupId::MAIN);
        RoutedRequest { request, attempt: Attempt::First, on_response: Box::new(drop), tried: Vec::new() }
    }

    #[test]
    fn unreachable_servers_are_tried_once_each() {
        let mut state = router_of(&["a:7000", "b:7000"]);
        state.send(request());
        for address in ["a:7000", "b:7000"] {
            let actions = mem::take(&mut state.actions);
            let [Action::Probe(probe, _), .., Action::Send(sent, ..)] = &actions[..] else {
                panic!("a new server is probed before it gets the request");
            };
            assert_eq!([&probe.connection.address, &sent.connection.address], [address; 2]);
            state.on_outcome(sent, Err(RpcError::Unavailable));
        }
        assert!(matches!(state.actions[..], [Action::Complete(_, Err(RpcError::Unavailable))]));
    }

    #[test]
    fn leader_wait_ends_once_all_long_polls_have_failed() {
        let mut state = router_of(&["a:7000", "b:7000"]);
        state.await_leader(oneshot::channel().0);
        let polls = mem::take(&mut state.actions);
        let [Action::Probe(first, _), Action::Probe(second, _)] = &polls[..] else {
            panic!("each server is polled");
        };
        state.on_probe(first, Err(RpcError::Unavailable));
        assert!(state.actions.is_empty());
        state.on_probe(second, Err(RpcError::Unavailable));
        assert!(matches!(state.actions[..], [Action::WakeLeaderWaiter(_)]));
    }

    #[test]
    fn request_with_an_unknown_outcome_does_not_count_as_rejected() {
        assert!(may_try_another(&RpcError::Unavailable));
        for error in [RpcError::NoResponse, RpcError::Abandoned, ErrorResponse::Unknown.into()] {
            assert!(!may_try_another(&error), "{error:?}");
        }
    }

    #[test]
    fn busy_rejection_does_not_clear_server_error() {
        let mut state = router_of(&["a:7000"]);
        let server = state.pool.to("a:7000");
        let mut is_avoided_after = |rejection: Option<RejectionReason>| {
            let error = rejection.map(|reason| RpcError::Server(reason.into()));
            state.record(&server, error.as_ref(), true, Duration::ZERO);
            state.errors.order_of(&server.address) > 0
        };
        assert!(is_avoided_after(Some(RejectionReason::ReadTimeout)));
        assert!(is_avoided_after(Some(RejectionReason::Busy)));
        assert!(!is_avoided_after(None));
    }
}
