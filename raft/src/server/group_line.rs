//! Chooses the server to which a client sends the requests for a group.
//!
//! Every server can forward commands, but the leader answers fastest, so the client switches to the leader as soon as
//! it knows it. A program may use thousands of groups, whose leaders are on a few servers. So groups can share one
//! connection to each server ([`Lines`]), and each group only remembers which server it uses.
//!
//! # Failover
//! No timeout is both short enough for a quick failover, and long enough for a busy server. So the client relies on the
//! cluster's own decision. While its server gives no answers, it **probes** the others: it asks them for the leader.
//!
//! - If another server says that it leads, new requests go there. Unanswered commands are sent there too, which is
//!   safe, because they take effect only once. Unanswered reads stay where they are, because they may only be slow.
//! - If the old server has also stopped sending pongs, and is not the leader any more, the reads leave it too.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    sync::{Arc, OnceLock, Weak},
    task::{Wake, Waker},
    time::Duration,
};

use super::{
    client_connection::CHECK_INTERVAL,
    known_servers::{KnownServers, Next},
    line::{Line, Lines},
    protocol::{Answer, GroupRequest, Request, Servers},
    responder::WATCH_TIMEOUT,
    troubles::Troubles,
    waiting_line::SpareLines,
};
use crate::{
    env::{Instant, sync::Mutex},
    group::GroupId,
    runtime::{Completion, Outcome, RefusalReason, Ticket, UnknownReason},
    sessions::wake_after,
};

/// The interval at which the client of a group asks which server leads it.
const LEADER_ROUND: Duration = Duration::from_secs(5);

/// Sends requests to a group that has no replica in this process.
pub(super) trait Ask: Send + Sync {
    /// Sends a request to a server that can answer it. Does not wait.
    fn ask(self: Arc<Self>, request: &GroupRequest) -> Ticket<Answer>;

    /// Describes why the servers do not answer, as far as this is known.
    fn trouble(&self) -> Arc<str>;

    /// Returns the [generation](super::cluster_pin::ClusterPin::generation) of the client's cluster.
    fn generation(&self) -> u64;

    /// Returns another connection to the same group, for a request that [waits](super::waiting_line) for a change.
    fn for_waiting(&self) -> Arc<dyn Ask>;
}

/// The group to which the requests go.
#[derive(Clone)]
pub(super) enum Target {
    Group(GroupId),
    /// The group with this name. The first request looks up its id, which is used from then on. If the group is removed
    /// and another one is created with the same name, requests must not go to the new one, because that does not know
    /// their sessions. A successor cluster keeps the ids of its groups, and never uses those of lost groups again.
    Named(String, Arc<OnceLock<GroupId>>),
}

/// Sends requests to the servers that have a group's replicas.
pub(super) struct GroupLine {
    lines: Arc<Lines>,
    target: Target,
    /// Whether it switches to the server that leads the group. Otherwise it stays with the first server that answers.
    follows: bool,
    state: Mutex<State>,
    spare: SpareLines,
}

struct State {
    servers: KnownServers,
    /// The line to the server that is currently used.
    current: Option<Arc<Line>>,
    /// When a server was last asked for the group's leader.
    leader_asked: Option<Instant>,
    /// The servers that have not answered a probe yet.
    probed: BTreeSet<String>,
    /// The requests that are in flight, by their numbers.
    in_flight: BTreeMap<u64, InFlight>,
    next_number: u64,
    /// Whether a [`Monitor`] is running.
    is_monitored: bool,
    troubles: Troubles,
}

/// A request that a server has not answered yet.
struct InFlight {
    line: Arc<Line>,
    kind: Kind,
    completion: Completion<Answer>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Command,
    Read,
    /// A read that waits for a change.
    Watch,
}

/// The servers that could not be reached for a request, each with the reason.
type Unreached = Vec<(String, RefusalReason)>;

impl GroupLine {
    /// Returns a connection to the group. `addresses` contains some servers of the cluster.
    pub(super) fn new(lines: Arc<Lines>, addresses: Vec<String>, target: Target) -> Arc<Self> {
        Self::make(lines, addresses, target, true)
    }

    /// Returns a connection to the first of the servers at `addresses` that answers, even if it is not the leader.
    pub(super) fn to_nearest(lines: Arc<Lines>, addresses: Vec<String>, target: Target) -> Arc<Self> {
        Self::make(lines, addresses, target, false)
    }

    fn make(lines: Arc<Lines>, addresses: Vec<String>, target: Target, follows: bool) -> Arc<Self> {
        let state = State {
            servers: KnownServers::new(addresses),
            current: None,
            leader_asked: None,
            probed: BTreeSet::new(),
            in_flight: BTreeMap::new(),
            next_number: 0,
            is_monitored: false,
            troubles: Troubles::default(),
        };
        Arc::new(Self { lines, target, follows, state: Mutex::new(state), spare: SpareLines::default() })
    }

    /// Returns the id of the group, unless it has not been looked up yet.
    fn group(&self) -> Option<GroupId> {
        match &self.target {
            Target::Group(group) => Some(*group),
            Target::Named(_, found) => found.get().copied(),
        }
    }

    /// Returns the addresses of all servers that are known, beginning with the one that is currently used.
    pub(super) fn addresses(&self) -> Vec<String> {
        let state = self.state.lock();
        let mut addresses = state.servers.in_order();
        addresses.sort_by_key(|address| !state.is_current(address));
        addresses
    }

    /// Looks up the group with this name, and sends the request to it.
    fn find_and_ask(self: &Arc<Self>, name: &str, request: GroupRequest) -> Ticket<Answer> {
        let (completion, ticket) = Completion::ticket();
        let line = Arc::clone(self);
        self.send(Request::FindGroup(name.to_owned())).on_done(move |outcome| match outcome {
            Outcome::Applied(Answer::Group(found)) => {
                if let Target::Named(_, group) = &line.target {
                    group.get_or_init(|| found);
                }
                line.ask(&request).on_done(|outcome| completion.complete(outcome));
            }
            // The request itself was not sent yet.
            Outcome::Unknown(_) => completion.complete(Outcome::refused(RefusalReason::Unreachable, None)),
            outcome => completion.complete(outcome),
        });
        ticket
    }

    /// Sends a request to the current server, or to the next one that can be reached. Does not wait.
    pub(super) fn send(self: &Arc<Self>, request: Request) -> Ticket<Answer> {
        let (completion, ticket) = Completion::ticket();
        self.attempt(request, completion, Vec::new());
        ticket
    }

    /// Sends a request to a server that is not among those that were `unreached`.
    fn attempt(self: &Arc<Self>, request: Request, completion: Completion<Answer>, mut unreached: Unreached) {
        let mut state = self.state.lock();
        let Some(line) = self.choose(&mut state, &unreached) else {
            drop(state);
            return completion.complete(Outcome::refused(reason_of(&unreached), None));
        };
        let number = state.next_number;
        state.next_number += 1;
        state
            .in_flight
            .insert(number, InFlight { line: Arc::clone(&line), kind: Kind::of(&request), completion });
        let starts_monitor = !mem::replace(&mut state.is_monitored, true);
        let asks_for_leader = self.follows && self.group().is_some() && state.is_time_to_ask_for_leader();
        drop(state);
        let (own, ticket) = (Arc::clone(self), line.send(&request));
        if asks_for_leader {
            self.probe(&line.address);
        }
        if starts_monitor {
            Monitor::begin(self);
        }
        ticket.on_done(move |outcome| {
            let mut state = own.state.lock();
            // The request may have been moved to a new leader meanwhile.
            let Some(InFlight { completion, .. }) = state.in_flight.remove(&number) else { return };
            own.note(&mut state, &line, &outcome);
            drop(state);
            match outcome {
                Outcome::NotAccepted(refusal) if is_unreached(refusal.reason) => {
                    unreached.push((line.address.clone(), refusal.reason));
                    own.attempt(request, completion, unreached);
                }
                outcome => completion.complete(outcome),
            }
        });
    }

    /// Returns the line to the current server, or to the next one. `None` if all of them were `unreached`.
    fn choose(&self, state: &mut State, unreached: &Unreached) -> Option<Arc<Line>> {
        let is_untried = |address: &String| unreached.iter().all(|(tried, _)| tried != address);
        if let Some(current) = state.current.as_ref().filter(|current| is_untried(&current.address)) {
            return Some(Arc::clone(current));
        }
        let line = self.lines.to(&state.servers.in_order().into_iter().find(is_untried)?);
        state.current.get_or_insert_with(|| Arc::clone(&line));
        Some(line)
    }

    /// Chooses the server for further requests, depending on whether and how this one has answered.
    fn note(&self, state: &mut State, line: &Line, outcome: &Outcome<Answer>) {
        let trouble = match outcome {
            Outcome::Applied(answer) => match state.servers.learn(&line.address, answer) {
                Next::Stay => return state.troubles.clear(&line.address),
                Next::Follow(leader) if self.follows => {
                    if state.is_current(&line.address) {
                        state.current = Some(self.lines.to(&leader));
                    }
                    return;
                }
                Next::Follow(_) => "only the leader could answer".to_owned(),
                Next::GoOn(trouble) => trouble.to_owned(),
            },
            // The request was too large, or there were too many requests.
            Outcome::NotAccepted(refusal) if !is_unreached(refusal.reason) => return,
            Outcome::NotAccepted(_) | Outcome::Unknown(_) => line.trouble(),
        };
        state.troubles.note(&line.address, trouble);
        if state.is_current(&line.address) {
            state.servers.leave(&line.address, true);
            (state.current, state.leader_asked) = (None, None);
        }
    }

    /// Probes the other servers if one gives no answers. Returns whether to check again.
    fn check(self: &Arc<Self>) -> bool {
        let mut state = self.state.lock();
        state.is_monitored = !state.in_flight.is_empty();
        let (stalled, is_monitored) = (state.stalled(), state.is_monitored);
        let others = if stalled.is_empty() { Vec::new() } else { state.servers.in_order() };
        drop(state);
        others
            .iter()
            .filter(|address| !stalled.contains_key(*address))
            .for_each(|address| self.probe(address));
        is_monitored
    }

    /// Asks a server for the leader, unless it has not answered the last such request yet.
    fn probe(self: &Arc<Self>, address: &str) {
        if !self.state.lock().probed.insert(address.to_owned()) {
            return;
        }
        let (own, line) = (Arc::clone(self), self.lines.to(address));
        let request = GroupRequest::Servers.to(self.group().unwrap_or(GroupId::MAIN));
        line.send(&request).on_done(move |outcome| {
            let mut state = own.state.lock();
            state.probed.remove(&line.address);
            match &outcome {
                Outcome::Applied(answer @ Answer::Servers(Servers { addresses, leader })) => {
                    state.servers.learn(&line.address, answer);
                    if addresses.is_empty() {
                        // The server was just started, and does not know the others yet. Ask again soon: if the client
                        // knew only this server, it would lose the cluster when this server fails.
                        state.leader_asked = None;
                    }
                    drop(state);
                    leader.iter().for_each(|leader| own.note_leader(&line, leader));
                }
                Outcome::Applied(_) => {}
                Outcome::NotAccepted(_) | Outcome::Unknown(_) => {
                    state.troubles.note(&line.address, line.trouble());
                }
            }
        });
    }

    /// Handles the answer of the server at `source` that the group's leader is at the address `leader`.
    fn note_leader(self: &Arc<Self>, source: &Arc<Line>, leader: &str) {
        let mut state = self.state.lock();
        let mut stalled = state.stalled();
        stalled.retain(|address, _| *address != source.address && address != leader);
        let (suspects, slow): (Vec<_>, Vec<_>) = stalled.into_values().partition(|line| line.is_suspect());
        // Switch only to a server that has answered itself. The others may name a leader that is dead, or that this
        // client cannot reach.
        let is_leader = self.follows && source.address == leader;
        if is_leader || suspects.iter().any(|suspect| state.is_current(&suspect.address)) {
            state.current = Some(Arc::clone(source));
        }
        let must_move = |(_, request): &(u64, InFlight)| {
            is_leader
                && request.kind == Kind::Command
                && slow.iter().any(|line| Arc::ptr_eq(line, &request.line))
        };
        let moved: BTreeMap<_, _>;
        (moved, state.in_flight) = mem::take(&mut state.in_flight).into_iter().partition(must_move);
        let follows_leader =
            self.follows && !is_leader && !leader.is_empty() && state.is_current(&source.address);
        drop(state);
        suspects.iter().for_each(|suspect| suspect.abort());
        for (_, request) in moved {
            request.completion.complete(Outcome::Unknown(UnknownReason::Undecided));
        }
        if follows_leader {
            self.probe(leader);
        } else if is_leader && Arc::strong_count(&self.lines) == 1 {
            // No other group uses these lines.
            self.lines.close_unused();
        }
    }
}

impl Ask for GroupLine {
    fn ask(self: Arc<Self>, request: &GroupRequest) -> Ticket<Answer> {
        match (&self.target, self.group()) {
            (Target::Named(name, _), None) => self.find_and_ask(name, request.clone()),
            (_, Some(group)) | (&Target::Group(group), None) => self.send(request.clone().to(group)),
        }
    }

    fn trouble(&self) -> Arc<str> {
        let state = self.state.lock();
        let mut troubles = state.troubles.clone();
        for (address, line) in state.stalled() {
            let slow = "it is running, but its state machine is slow, or it cannot reach a majority";
            troubles.note(&address, if line.is_suspect() { line.trouble() } else { slow.to_owned() });
        }
        troubles.to_string().into()
    }

    fn generation(&self) -> u64 {
        self.lines.pin.generation()
    }

    fn for_waiting(&self) -> Arc<dyn Ask> {
        self.spare.take(|| Self::new(self.lines.separate(), self.addresses(), self.target.clone()))
    }
}

impl State {
    fn is_current(&self, address: &str) -> bool {
        self.current.as_ref().is_some_and(|current| current.address == address)
    }

    fn is_time_to_ask_for_leader(&mut self) -> bool {
        let is_time = self.leader_asked.is_none_or(|asked| asked.elapsed() >= LEADER_ROUND);
        if is_time {
            self.leader_asked = Some(Instant::now());
        }
        is_time
    }

    /// Returns the lines on which answers are overdue, by their addresses.
    fn stalled(&self) -> BTreeMap<String, Arc<Line>> {
        let mut oldest: BTreeMap<&String, &InFlight> = BTreeMap::new();
        for request in self.in_flight.values() {
            oldest.entry(&request.line.address).or_insert(request);
        }
        let overdue = oldest.into_iter().filter(|(_, request)| request.is_overdue());
        overdue.map(|(address, request)| (address.clone(), Arc::clone(&request.line))).collect()
    }
}

impl InFlight {
    fn is_overdue(&self) -> bool {
        let expected = if self.kind == Kind::Watch { WATCH_TIMEOUT } else { Duration::ZERO };
        self.line.stalled_for() >= expected + CHECK_INTERVAL
    }
}

impl Kind {
    fn of(request: &Request) -> Self {
        match request {
            Request::Command(_) | Request::OfGroup { request: GroupRequest::Command(_), .. } => Self::Command,
            Request::LookWhenChanged { .. }
            | Request::OfGroup { request: GroupRequest::LookWhenChanged { .. }, .. } => Self::Watch,
            _ => Self::Read,
        }
    }
}

/// Returns whether a request was refused because there is no connection to a server of the client's cluster.
fn is_unreached(reason: RefusalReason) -> bool {
    matches!(reason, RefusalReason::Unreachable | RefusalReason::OtherCluster { .. })
}

/// Returns why no server could be reached. The client gives up only if all of them belong to other clusters, because a
/// server that is down may come back with its own.
fn reason_of(unreached: &Unreached) -> RefusalReason {
    match unreached.first() {
        Some((_, first)) if unreached.iter().all(|(_, reason)| *reason != RefusalReason::Unreachable) => {
            *first
        }
        _ => RefusalReason::Unreachable,
    }
}

/// [Checks](GroupLine::check) a line at intervals, while it has requests in flight.
struct Monitor {
    line: Weak<GroupLine>,
    since: Instant,
}

impl Monitor {
    fn begin(line: &Arc<GroupLine>) {
        let monitor = Self { line: Arc::downgrade(line), since: Instant::now() };
        wake_after(CHECK_INTERVAL, Waker::from(Arc::new(monitor)));
    }
}

impl Wake for Monitor {
    fn wake(self: Arc<Self>) {
        let Some(line) = self.line.upgrade() else { return };
        if self.since.elapsed() < CHECK_INTERVAL {
            // The system cannot start the timer's thread. The next request tries again.
            line.state.lock().is_monitored = false;
        } else if line.check() {
            Self::begin(&line);
        }
    }
}
