//! Chooses the server to which a client sends the requests for a group.
//!
//! Every replica can forward commands, but the leader responds fastest, so the client switches to the leader
//! as soon as that has responded itself. The routers of all groups share one [pool](super::pool) of
//! connections, and the addresses that any of them has learned. A server without a replica
//! [forwards](super::forwarder) requests, and is left as soon as one with a replica has responded.
//!
//! # Failover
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
//! While a server does not respond or knows no leader, the client also sends a probe that the others answer
//! only when there is a leader. So it learns of a new one when that is elected, and not with its next probe
//! or attempt.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt, mem,
    sync::Arc,
    time::Duration,
};

use super::{
    group_ref::{GroupRef, Resolution},
    pool::{Connection, ConnectionPool},
    stream::{CHECK_INTERVAL, OnResponse, RpcResult},
};
use crate::{
    client::CallError,
    env::{Instant, sync::Mutex},
    group::GroupId,
    node::{Outcome, RefusalReason, Ticket, internals::Completion},
    protocol::{GroupRequest, Read, Request, Response, Topology},
    task::wake_after,
};

/// The interval at which a router that is in use asks for the leader and the members of the cluster.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);

/// If a client cannot reach the leader, it sends commands to another follower after this time without a
/// response.
const REROUTE_AFTER: Duration = Duration::from_secs(1);

/// Reads leave a server that has refused all of them as busy for this time, because its state machine may
/// hang. After a shorter overload they stay, so that those of a read replica do not move to a voter.
/// Reads that prefer the leader return to it with the next probe.
const BUSY_TIMEOUT: Duration = Duration::from_secs(3);

/// The time until the next probe after a sign that the leader changes. It doubles with each probe.
const PROBE_SOON: Duration = Duration::from_millis(20);

/// The error of a server that cannot look up the group.
const NO_GROUP: &str = "it knows no group with this name";

/// Which of the servers that can serve a group a router prefers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Preference {
    Leader,
    /// The first one that responds, in the order in which the program has given them.
    First,
}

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
        self.attempt(request, on_response, Vec::new());
    }

    /// Sends a request to the group, after looking up its id if necessary. Does not wait.
    pub(crate) fn send_to_group(self: &Arc<Self>, request: GroupRequest, on_response: OnResponse) {
        match self.target.resolution() {
            Resolution::Final(group) => return self.attempt(&request.to(group), on_response, Vec::new()),
            Resolution::Provisional(group) => {
                let target = Arc::clone(&self.target);
                let on_response = move |outcome| on_response(target.check(group, outcome));
                return self.attempt(&request.to(group), Box::new(on_response), Vec::new());
            }
            Resolution::Unknown => {}
        }
        let router = Arc::clone(self);
        let on_found = move |outcome| match outcome {
            Ok(Response::Group(group)) => {
                router.target.suggest(group);
                router.state.lock().probed_at = None;
                router.send_to_group(request, on_response);
            }
            // The request itself was not sent yet.
            Err(CallError::Unknown(_)) => on_response(Err(CallError::unreachable())),
            outcome => on_response(outcome),
        };
        let find = Request::FindGroup { name: self.target.name.clone(), must_exist: false };
        self.attempt(&find, Box::new(on_found), Vec::new());
    }

    /// Returns a ticket that is applied when a server has responded as the leader, and the router has
    /// switched to it.
    pub(crate) fn await_leader(self: &Arc<Self>) -> Ticket<()> {
        let (completion, ticket) = Completion::ticket();
        let mut state = self.state.lock();
        state.leader_waiters.push(completion);
        let candidates = self.candidates(&state);
        drop(state);
        for address in &candidates {
            self.probe(address, Probe::AwaitLeader);
        }
        ticket
    }

    /// Returns whether servers have responded, and none of them knows the group.
    pub(crate) fn is_group_unknown(&self) -> bool {
        self.target.id().is_none() && self.state.lock().errors.contains(NO_GROUP)
    }

    /// Returns whether no server is connected, and one has failed because of a secret or a certificate.
    pub(crate) fn is_unauthenticated(&self) -> bool {
        let addresses = self.candidates(&self.state.lock());
        let connections: Vec<_> = addresses.iter().map(|address| self.pool.to(address)).collect();
        connections.iter().all(|connection| !connection.is_connected())
            && connections.iter().any(|connection| connection.last_error().is_of_credentials())
    }

    /// Describes why the servers do not respond, as far as this is known.
    pub(crate) fn last_errors(&self) -> Arc<str> {
        let state = self.state.lock();
        let mut errors = state.errors.clone();
        for connection in state.stalled() {
            let slow = "it is running, but it is overloaded, its state machine is slow, or it cannot reach a majority";
            let error =
                if connection.is_suspect() { connection.last_error().to_string() } else { slow.to_owned() };
            errors.record(&connection.address, error);
        }
        errors.to_string().into()
    }

    /// Sends a request to a server that has not been `skipped`. Goes on to the next one if that certainly
    /// cannot serve it.
    fn attempt(self: &Arc<Self>, request: &Request, on_response: OnResponse, mut skipped: Skipped) {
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
        let starts_timer = !mem::replace(&mut state.has_timer, true);
        let interval = state.probe_after.unwrap_or(PROBE_INTERVAL);
        let probes = state.probed_at.is_none_or(|probed_at| now >= probed_at + interval);
        if probes {
            state.probed_at = Some(now);
            state.probe_after = Some(interval * 2).filter(|next| *next < PROBE_INTERVAL);
        }
        drop(state);
        // Probe first, so that the client knows the other servers by the time the caller has its response.
        if probes {
            self.probe(&connection.address, Probe::AtOnce);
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
                router.probe(address, Probe::AtOnce);
            }
            let Some(reason) = reason_to_skip(&outcome) else { return on_response(outcome) };
            skipped.push((source.address.clone(), reason));
            router.attempt(&again, on_response, skipped);
        };
        connection.send_with(id, request, Box::new(on_outcome));
    }

    /// Returns the connection to the current server, or to the best other one. `None` if all of them were
    /// `skipped`.
    fn choose(&self, state: &mut RouterState, skipped: &Skipped) -> Option<Arc<Connection>> {
        let is_untried = |address: &String| skipped.iter().all(|(tried, _)| tried != address);
        if let Some(current) = state.current.as_ref().filter(|current| is_untried(&current.address)) {
            return Some(Arc::clone(current));
        }
        let untried = self.candidates(state).into_iter().filter(is_untried);
        let connection = untried.map(|address| self.pool.to(&address)).min_by_key(|connection| {
            // An address that was never tried may be one that this client cannot reach.
            let is_unproven = self.preference == Preference::Leader && !connection.is_connected();
            (state.errors.order_of(&connection.address), is_unproven)
        })?;
        state.current.get_or_insert_with(|| Arc::clone(&connection));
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
        lists
            .into_iter()
            .flatten()
            .filter(|address| !address.is_empty() && seen.insert(address.clone()))
            .collect()
    }

    /// Probes the other servers if one does not respond. Returns whether to check again.
    fn check_stalls(self: &Arc<Self>) -> bool {
        let mut state = self.state.lock();
        state.has_timer = !state.in_flight.is_empty();
        let stalled = state.stalled();
        let has_timer = state.has_timer;
        let mut others = if stalled.is_empty() { Vec::new() } else { self.candidates(&state) };
        drop(state);
        others.retain(|address| stalled.iter().all(|stalled| stalled.address != *address));
        for address in &others {
            self.probe(address, Probe::AtOnce);
            self.probe(address, Probe::AwaitLeader);
        }
        has_timer
    }

    /// [Checks](Self::check_stalls) this router at intervals, while it has requests in flight.
    fn start_stall_timer(self: &Arc<Self>) {
        let router = Arc::downgrade(self);
        let started = Instant::now();
        wake_after(CHECK_INTERVAL, move || {
            let Some(router) = router.upgrade() else { return };
            if started.elapsed() < CHECK_INTERVAL {
                // The system cannot start the timer's thread. The next request tries again.
                router.state.lock().has_timer = false;
            } else if router.check_stalls() {
                router.start_stall_timer();
            }
        });
    }

    /// Asks a server where the group runs, unless it has not responded to the last such request yet.
    fn probe(self: &Arc<Self>, address: &str, probe: Probe) {
        if address.is_empty() || !self.state.lock().probing.insert((probe, address.to_owned())) {
            return;
        }
        let router = Arc::clone(self);
        let connection = self.pool.to(address);
        let source = Arc::clone(&connection);
        let group = self.target.id();
        let on_outcome = move |outcome: RpcResult| {
            let mut state = router.state.lock();
            state.probing.remove(&(probe, source.address.clone()));
            let is_last = state.probing.iter().all(|(other, _)| *other != Probe::AwaitLeader);
            if outcome.is_err() {
                state.errors.record(&source.address, source.last_error().to_string());
            }
            let topology = if let Ok(Response::Topology(topology)) = outcome { Some(topology) } else { None };
            let leads = topology.as_ref().is_some_and(|topology| topology.leads);
            let has_no_leader = topology.as_ref().is_some_and(|it| it.has_replica && it.leader.is_none());
            let ends_wait = probe == Probe::AwaitLeader && (leads || has_no_leader || is_last);
            let waiters = if ends_wait { mem::take(&mut state.leader_waiters) } else { Vec::new() };
            drop(state);
            if let Some(topology) = topology {
                router.on_topology(&source, topology, group == router.target.id());
            }
            // A waiter that is dropped finishes its pause, and asks again after its next attempt.
            if leads {
                for waiter in waiters {
                    waiter.complete(Outcome::Applied(()));
                }
            }
        };
        let request = match probe {
            Probe::AtOnce => GroupRequest::Topology,
            Probe::AwaitLeader => GroupRequest::AwaitLeader,
        };
        let request = request.to(group.unwrap_or(GroupId::MAIN));
        connection.send_with(connection.next_id(), &request, Box::new(on_outcome));
    }

    /// Handles the response of the server at `source` to a probe. If the group's id was looked up meanwhile,
    /// the response is not `about_target`, but about the main group.
    fn on_topology(self: &Arc<Self>, source: &Arc<Connection>, topology: Topology, about_target: bool) {
        let Topology { members, has_synced, replicas, leader, has_replica, leads } = topology;
        self.pool.learn(members, has_synced);
        let mut state = self.state.lock();
        if !has_synced || !about_target {
            state.probed_at = None;
        }
        if !about_target {
            return;
        }
        state.replicas = replicas;
        let follows = self.preference == Preference::Leader;
        // A leader that is connected but silent is left when the others have replaced it, or when its stream
        // is closed.
        let is_lost = |other: &Arc<Connection>| {
            let is_replaced = !follows || leader.as_ref().is_some_and(|leader| *leader != other.address);
            has_replica && other.is_suspect() && (is_replaced || !other.is_connected())
        };
        let stalled = state.stalled().into_iter().filter(|other| !Arc::ptr_eq(other, source));
        let (lost, slow): (Vec<_>, Vec<_>) = stalled.partition(is_lost);
        for lost in &lost {
            state.errors.record(&lost.address, lost.last_error().to_string());
        }
        // Switch only to a server that has responded itself. It may name a leader that is dead, or that this
        // client cannot reach. A server without a replica knows no leader, but finds it when it forwards a
        // command. That is of no use while the current server leads and is connected.
        let has_leader =
            state.is_leader && state.current.as_ref().is_some_and(|current| current.is_connected());
        let known_leader = if has_replica { leader.as_deref() } else { (!has_leader).then_some("") };
        let is_rerouted =
            follows && !leads && known_leader.is_some_and(|leader| state.should_reroute(source, leader));
        if is_rerouted {
            state.reroutes += 1;
            state.avoided = state.current.as_ref().map(|slow| slow.address.clone());
        }
        let takes_commands = (follows && leads) || is_rerouted;
        if takes_commands
            || (has_replica && state.is_forwarded && state.avoided.as_ref() != Some(&source.address))
            || lost.iter().any(|lost| state.is_current(lost))
        {
            state.switch_to(Some(source));
        }
        let moved = state.take_in_flight(|request| {
            let is_on =
                |list: &[Arc<Connection>]| list.iter().any(|other| Arc::ptr_eq(other, &request.connection));
            is_on(&lost) || (takes_commands && request.is_command && is_on(&slow))
        });
        let mut better = Vec::new();
        if state.is_current(source) {
            state.is_forwarded = !has_replica;
            state.is_leader = leads;
            better = if has_replica {
                if follows && !leads { Vec::from_iter(leader) } else { Vec::new() }
            } else {
                self.candidates(&state)
            };
        }
        drop(state);
        for request in moved {
            request.connection.cancel(request.id);
            (request.on_response)(Err(CallError::UNDECIDED));
        }
        for address in better.iter().filter(|address| **address != source.address) {
            self.probe(address, Probe::AtOnce);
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
    /// The connection to the server that is currently used.
    current: Option<Arc<Connection>>,
    /// When that server last responded to a request.
    responded_at: Option<Instant>,
    /// Since when all its responses have been refusals of reads as busy.
    busy_since: Option<Instant>,
    /// Whether that server has said that it has no replica.
    is_forwarded: bool,
    /// Whether it has said that it leads.
    is_leader: bool,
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
    /// The commands that pause until a leader has responded to a [`Probe::AwaitLeader`].
    leader_waiters: Vec<Completion<()>>,
    /// The requests that are in flight, by their numbers.
    in_flight: BTreeMap<u64, InFlight>,
    next_number: u64,
    /// Whether the timer that checks for stalls is running.
    has_timer: bool,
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
        self.current.as_ref().is_some_and(|current| Arc::ptr_eq(current, connection))
    }

    /// Returns whether commands have waited so long on a server that may not be the `leader` that `other`
    /// should forward them. The time doubles with each attempt, because the commands themselves may be slow.
    fn should_reroute(&self, other: &Arc<Connection>, leader: &str) -> bool {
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

    fn switch_to(&mut self, connection: Option<&Arc<Connection>>) {
        if connection.is_none_or(|connection| !self.is_current(connection)) {
            self.current = connection.cloned();
            self.responded_at = None;
            self.busy_since = None;
            self.is_forwarded = false;
            self.is_leader = false;
        }
    }

    /// Records whether and how a server has responded to a request that `took` this time.
    /// Leaves it if another one may do better.
    fn record(&mut self, source: &Arc<Connection>, outcome: &RpcResult, is_read: bool, took: Duration) {
        let is_current = self.is_current(source);
        let is_busy = matches!(outcome, Ok(Response::Refused { reason: RefusalReason::Busy, .. }));
        let busy_since = (is_busy && is_read).then(|| self.busy_since.unwrap_or_else(Instant::now));
        let stays_busy = is_current && busy_since.is_some_and(|since| since.elapsed() >= BUSY_TIMEOUT);
        let error = match outcome {
            Ok(_) if stays_busy => Some("it is busy".to_owned()),
            Ok(response) => error_in(response).map(str::to_owned),
            // The request was too large, or there were too many requests.
            Err(CallError::Refused(_)) => return,
            Err(_) => Some(source.last_error().to_string()),
        };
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
                // A server whose state machine hangs can still refuse requests as busy.
                if !is_busy {
                    self.errors.clear(&source.address);
                }
                if is_current {
                    self.responded_at = Some(Instant::now());
                    self.busy_since = busy_since;
                    // If all servers are slow, the client must stay patient, or it would leave a backlog of
                    // copies on each.
                    self.reroutes = if took < REROUTE_AFTER { 0 } else { self.reroutes };
                }
            }
        }
    }

    /// Returns the connections on which responses are overdue.
    fn stalled(&self) -> Vec<Arc<Connection>> {
        let now = Instant::now();
        let mut stalled = Vec::new();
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

    fn take_in_flight(&mut self, is_taken: impl Fn(&InFlight) -> bool) -> Vec<InFlight> {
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

/// The address of each server and its latest problem, in the order in which the problems have occurred.
/// If no server can respond, the error contains all of them.
#[derive(Clone, Default)]
struct LastErrors(Vec<(String, String)>);

impl LastErrors {
    fn record(&mut self, server: &str, error: impl Into<String>) {
        self.clear(server);
        self.0.push((server.to_owned(), error.into()));
    }

    /// Removes the problem with this server, because the server works again.
    fn clear(&mut self, server: &str) {
        self.0.retain(|(other, _)| other != server);
    }

    fn contains(&self, error: &str) -> bool {
        self.0.iter().any(|(_, other)| other == error)
    }

    /// Returns a number that is the greater the more recently the server has failed, and 0 if it works.
    fn order_of(&self, server: &str) -> usize {
        self.0.iter().position(|(other, _)| other == server).map_or(0, |place| place + 1)
    }
}

impl fmt::Display for LastErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut errors = self.0.clone();
        errors.sort();
        let errors: Vec<_> = errors.iter().map(|(server, error)| format!("{server}: {error}")).collect();
        if errors.is_empty() {
            f.write_str("no server has answered yet")
        } else {
            f.write_str(&errors.join("; "))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_error_of_each_server_is_shown_and_the_latest_one_is_tried_last() {
        let mut errors = LastErrors::default();
        assert_eq!(errors.to_string(), "no server has answered yet");
        errors.record("b", "it has stopped");
        errors.record("a", "it knows no leader");
        errors.record("b", "connection refused");
        assert_eq!(errors.to_string(), "a: it knows no leader; b: connection refused");
        assert!(errors.order_of("c") < errors.order_of("a") && errors.order_of("a") < errors.order_of("b"));
        errors.clear("a");
        assert_eq!(errors.to_string(), "b: connection refused");
    }
}
