//! The clients of the cluster. Each has one request at a time, and sends it to the node that it considers the leader.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use parking_lot::Mutex;

use super::{Event, GroupState, NodeCluster, Order, Step, What};
use crate::{
    counts::Count,
    random::Random,
    workload::{Call, Payload, Request, Workload},
};
use quorate::{
    LogIndex, NodeId, StateMachine,
    internals::{Completion, Questions},
    runtime::{Consistency, Outcome, UnknownReason},
};

/// How many of a thousand requests are sent to a random node instead.
const MISROUTED: u32 = 100;
/// How long clients wait between two requests after the fault phase, if they have already sent as many as the plan has.
const LIVENESS_PAUSE: Duration = Duration::from_millis(500);
/// In further groups, how many of a thousand pauses are long breaks in which the group may quiesce, and the maximum
/// length of these.
const BREAKS: u32 = 150;
const BREAK: Duration = Duration::from_secs(8);
/// The maximum number of characters of a command or response in a trace.
const TEXT_MAX: usize = 200;
/// The longest time that a request or its answer takes between client and node.
const CLIENT_LATENCY: Duration = Duration::from_micros(200);

/// All clients, and what they do.
pub(super) struct Clients<W: Workload> {
    pub(super) workload: W,
    clients: Vec<Client>,
    /// The answers of nodes that were not handled yet.
    told: Arc<Mutex<Vec<Reported<W::Machine>>>>,
    requests: u64,
}

struct Client {
    random: Random,
    /// Counts its requests.
    number: u64,
    asked: Option<PendingRequest>,
    /// The last command that it proposed.
    command: Option<Bytes>,
    /// The node that it considers the leader.
    leader: Option<NodeId>,
    /// Whether one of its requests was successful since the fault phase ended.
    is_served: bool,
}

#[derive(Clone, Copy)]
struct PendingRequest {
    node: NodeId,
    began: Duration,
    consistency: Option<Consistency>,
    /// The last committed entry when the request was sent.
    committed: LogIndex,
}

/// How a client's request has ended.
pub(crate) struct Reported<S: StateMachine> {
    client: usize,
    number: u64,
    end: End<S>,
}

enum End<S: StateMachine> {
    Command(Outcome<S::Response>),
    Query(Outcome<S::Answer>),
}

impl<W: Workload> Clients<W> {
    pub(super) fn new(workload: W, seed: u64, count: usize) -> Self {
        let client = |number: usize| Client {
            random: Random::new(seed.wrapping_add(number as u64), "clients"),
            number: 0,
            asked: None,
            command: None,
            leader: None,
            is_served: false,
        };
        Self { workload, clients: (0..count).map(client).collect(), told: Arc::default(), requests: 0 }
    }

    /// Returns whether every client had a successful request since the fault phase ended, and waits for nothing.
    pub(super) fn are_served(&self) -> bool {
        self.clients.iter().all(|client| client.is_served && client.asked.is_none())
    }

    fn completion<T: Send + 'static>(
        &self,
        client: usize,
        end: fn(Outcome<T>) -> End<W::Machine>,
    ) -> Completion<T> {
        let (told, number) = (Arc::clone(&self.told), self.clients[client].number);
        Completion::callback(move |outcome| told.lock().push(Reported { client, number, end: end(outcome) }))
    }
}

impl<W: Workload> NodeCluster<W> {
    /// Returns how many requests the clients have sent.
    pub(crate) fn requests(&self) -> u64 {
        self.groups().map(|group| group.clients.requests).sum()
    }

    pub(super) fn begin_clients(&mut self) {
        for client in 0..self.group.clients.clients.len() {
            self.plan_client_turn(client);
        }
    }

    fn plan_client_turn(&mut self, client: usize) {
        let takes_breaks = self.group.takes_breaks(&self.plan);
        let random = &mut self.group.clients.clients[client].random;
        // Most pauses are short, and some are long.
        let most = if random.per_mille(200) { self.plan.clients.pause } else { self.plan.clients.pause / 10 };
        let after = random.duration(Duration::ZERO, most);
        // A snapshot may take minutes to arrive. Clients do not have to send a hundred thousand requests in that time.
        let takes_break = takes_breaks && !self.is_liveness_phase && random.per_mille(BREAKS);
        let after = if takes_break { random.duration(after, BREAK) } else { after };
        let is_enough = self.is_liveness_phase && self.group.clients.requests >= self.plan.clients.requests;
        let after = if is_enough { after.max(LIVENESS_PAUSE) } else { after };
        self.plan_event(self.now + after, Event::ClientTurn(client));
    }

    /// Lets a client do what the workload says next.
    pub(super) fn client_turn(&mut self, client: usize) -> Step {
        if self.is_done || self.group.state == GroupState::Removed {
            return Ok(());
        }
        if self.group.is_idle && self.group.clients.clients[client].is_served {
            return Ok(());
        }
        if !self.is_liveness_phase && self.group.clients.requests >= self.plan.clients.requests {
            self.plan_client_turn(client);
            return Ok(());
        }
        let clients = &mut self.group.clients;
        let state = &mut clients.clients[client];
        let request = clients.workload.next(client, self.now, &mut state.random);
        if matches!(request, Request::Pause) {
            // The client wants nothing, so it counts as served.
            state.is_served |= self.is_liveness_phase;
            self.plan_client_turn(client);
            return Ok(());
        }
        state.number += 1;
        clients.requests += 1;
        let at = self.choose_node(client);
        self.ask(client, at, request);
        Ok(())
    }

    fn choose_node(&mut self, client: usize) -> usize {
        let leader = self.group.clients.clients[client].leader.and_then(|leader| self.position(leader));
        let state = &mut self.group.clients.clients[client];
        let any = state.random.index(self.group.nodes.len());
        // If only a few of many nodes are members, a client that draws one each time may miss them until the run ends.
        let in_turn = usize::try_from(state.number).unwrap_or_default() % self.group.nodes.len();
        let next = if self.is_liveness_phase { in_turn } else { any };
        if state.random.per_mille(MISROUTED) { any } else { leader.unwrap_or(next) }
    }

    fn ask(&mut self, client: usize, at: usize, request: Request<W::Machine>) {
        let node = self.group.nodes[at].id;
        let clients = &mut self.group.clients;
        let text =
            if self.trace.keeps_records() { words(&clients.workload, &request) } else { String::new() };
        let (order, consistency) = match request {
            Request::Command(command) => {
                let before = clients.clients[client].command.replace(command.clone());
                if before.as_ref() == Some(&command) {
                    self.counts.count(Count::CommandsRepeated);
                }
                let client = clients.completion(client, End::Command).into();
                (Order::Propose { command, client }, None)
            }
            Request::Query(query, consistency) => {
                let (questions, client) =
                    (Questions::one(query), clients.completion(client, End::Query).into());
                (Order::Query { questions, consistency, client }, Some(consistency))
            }
            Request::Pause => return,
        };
        let state = &mut clients.clients[client];
        let committed = self.group.checker.committed();
        state.asked = Some(PendingRequest { node, began: self.now, consistency, committed });
        let number = state.number;
        // After the fault phase every client must get an answer, even if it is very impatient and the network is slow.
        let least = if self.is_liveness_phase { self.plan.liveness_phase / 8 } else { Duration::ZERO };
        let timeout = self.plan.clients.timeout.max(least);
        self.plan_event(self.now + timeout, Event::ClientTimeout { client, number });
        self.record(Some(node), What::Client { client, text });
        self.submit(at, order);
    }

    /// Gives an order to a node. If the node is not running or has no room, the order is dropped, which counts as a
    /// refusal.
    pub(crate) fn submit(&mut self, at: usize, order: Order) {
        if let Some(process) = &self.group.nodes[at].process
            && process.senders.requests.send(order).is_ok()
        {
            self.wake_soon(at);
        }
    }

    /// Gives the answers of nodes to their clients. Some of them are lost.
    pub(super) fn receive_outcomes(&mut self) -> Step {
        let told = std::mem::take(&mut *self.group.clients.told.lock());
        for told in told {
            self.check_current(&told)?;
            let state = &mut self.group.clients.clients[told.client];
            if self.is_liveness_phase || !state.random.per_mille(self.plan.clients.lost) {
                let after = state.random.duration(Duration::ZERO, CLIENT_LATENCY);
                self.plan_event(self.now + after, Event::ClientOutcome(told));
            }
        }
        Ok(())
    }

    /// Checks that an answer includes everything that it must.
    fn check_current(&self, told: &Reported<W::Machine>) -> Step {
        let state = &self.group.clients.clients[told.client];
        let asked = state.asked.filter(|_| state.number == told.number);
        if let (Some(asked), End::Query(Outcome::Applied(_))) = (asked, &told.end)
            && let Some(Consistency::Linearizable | Consistency::Lease) = asked.consistency
        {
            self.group
                .checker
                .on_answered(asked.node, asked.committed)
                .map_err(|broken| broken.at(asked.node))?;
        }
        Ok(())
    }

    pub(super) fn client_timeout(&mut self, client: usize, number: u64) -> Step {
        let state = &self.group.clients.clients[client];
        if state.number != number {
            return Ok(());
        }
        let Some(asked) = state.asked else { return Ok(()) };
        let end = match asked.consistency {
            None => End::Command(Outcome::Unknown(UnknownReason::Undecided)),
            Some(_) => End::Query(Outcome::Unknown(UnknownReason::Undecided)),
        };
        self.on_client_outcome(Reported { client, number, end })
    }

    pub(super) fn on_client_outcome(&mut self, told: Reported<W::Machine>) -> Step {
        let Reported { client, number, end } = told;
        let state = &mut self.group.clients.clients[client];
        if state.number != number {
            return Ok(());
        }
        let Some(PendingRequest { node, began, consistency, .. }) = state.asked.take() else { return Ok(()) };
        let (is_served, leader) = match &end {
            End::Command(outcome) => learn(outcome, node),
            End::Query(outcome) => learn(outcome, node),
        };
        state.leader = leader;
        // Such a plan allows no better outcome. All members must still apply the whole log.
        let is_given_up =
            matches!(end, End::Command(Outcome::Unknown(_))) && self.plan.gives_up_on_commands();
        state.is_served |= self.is_liveness_phase && (is_served || is_given_up);
        self.count_end(&end, consistency, node);
        let workload = &self.group.clients.workload;
        let text = if self.trace.keeps_records() { describe_end(workload, &end) } else { String::new() };
        self.record(Some(node), What::Client { client, text });
        let ended = self.now;
        let workload = &mut self.group.clients.workload;
        match end {
            End::Command(outcome) => workload.on_command(Call { client, node, began, ended, outcome }),
            End::Query(outcome) => workload.on_query(Call { client, node, began, ended, outcome }),
        }
        self.plan_client_turn(client);
        Ok(())
    }

    fn count_end(&mut self, end: &End<W::Machine>, consistency: Option<Consistency>, node: NodeId) {
        let is_follower = self.leader().is_some_and(|leader| self.group.nodes[leader].id != node);
        let read = match consistency {
            Some(Consistency::Lease) => Count::ReadsLease,
            Some(Consistency::Local | Consistency::AtLeast(_)) => Count::ReadsLocal,
            _ if is_follower => Count::ReadsFollower,
            _ => Count::ReadsLinearizable,
        };
        self.counts.count(match end {
            End::Command(Outcome::Applied(_)) => Count::Commands,
            End::Command(Outcome::Unknown(_)) => Count::CommandsUnknown,
            End::Command(Outcome::NotAccepted(_)) => Count::CommandsRefused,
            End::Query(Outcome::Applied(_)) => read,
            End::Query(_) => Count::ReadsRefused,
        });
    }
}

/// Returns whether the request was successful, and which node the client now considers the leader.
fn learn<T>(outcome: &Outcome<T>, node: NodeId) -> (bool, Option<NodeId>) {
    match outcome {
        Outcome::Applied(_) => (true, Some(node)),
        Outcome::NotAccepted(refusal) => (false, refusal.leader),
        Outcome::Unknown(_) => (false, None),
    }
}

fn describe_end<W: Workload>(workload: &W, end: &End<W::Machine>) -> String {
    match end {
        End::Command(outcome) => {
            describe_outcome("command", outcome, |response| workload.describe(Payload::Response(response)))
        }
        End::Query(outcome) => {
            describe_outcome("query", outcome, |answer| workload.describe(Payload::Answer(answer)))
        }
    }
}

fn describe_outcome<T>(what: &str, outcome: &Outcome<T>, describe: impl Fn(&T) -> Option<String>) -> String {
    match outcome {
        Outcome::Applied(result) => match describe(result) {
            Some(text) => format!("{what} done: {}", shortened(text)),
            None => format!("{what} done"),
        },
        Outcome::NotAccepted(refusal) => format!("{what} refused: {}", refusal.reason),
        Outcome::Unknown(reason) => format!("{what} unknown: {reason}"),
    }
}

fn words<W: Workload>(workload: &W, request: &Request<W::Machine>) -> String {
    match request {
        Request::Command(command) => {
            let text = workload.describe(Payload::Command(command)).map(shortened);
            format!("proposes {}", text.unwrap_or_else(|| describe_command(command)))
        }
        Request::Query(query, consistency) => match workload.describe(Payload::Query(query)) {
            Some(text) => format!("asks {}, {consistency:?}", shortened(text)),
            None => format!("asks, {consistency:?}"),
        },
        Request::Pause => String::new(),
    }
}

/// Shortens a text, so that a line stays readable.
fn shortened(text: String) -> String {
    match text.char_indices().nth(TEXT_MAX) {
        Some((end, _)) => format!("{} …", &text[..end]),
        None => text,
    }
}

/// Returns the text of a command if it is text, or else its length.
fn describe_command(command: &[u8]) -> String {
    match std::str::from_utf8(command) {
        Ok(text) if text.len() <= TEXT_MAX && !text.contains(char::is_control) => text.to_owned(),
        Ok(_) | Err(_) => format!("{} bytes", command.len()),
    }
}
