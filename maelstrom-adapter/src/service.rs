//! A replicated node, from its first message to its last.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use maelstrom::raw::{Handler, Message, Outbox, ReturnAddress};
use maelstrom::{Error, ErrorCode, Result};
use quorate_node::{Handle, Node, Outcome, RefusalReason};
use quorate_node::{
    Replicated,
    consensus::{Envelope, MemStorage, SnapshotStatus, StorageWriter},
    transport::Inbox as _,
};
use serde::Serialize;
use slog::{Logger, info, o, warn};

use crate::{
    cluster::Cluster,
    data_dir::{self, DataDir},
    log_names::with_names,
    open_requests::OpenRequests,
    options::NodeOptions,
    state_machine::{PanicSafe, unless_it_panics},
    transport::{Arrival, Links, PeerError, PeerTransport},
};

/// How long answers may take after the input has ended.
const LAST_ANSWERS: Duration = Duration::from_secs(1);

/// Passes requests on to the replicated state, and messages of other nodes to Raft.
pub(crate) struct Service<S: Replicated> {
    /// The initial state.
    state: S,
    options: NodeOptions,
    logger: Logger,
    requests: Arc<OpenRequests>,
    /// The number of requests so far, which is the id of the latest one.
    request_count: u64,
    /// Whether the node has warned that the network is too slow for its election timeout.
    has_warned: bool,
    member: Option<Member<S>>,
}

/// The parts of a node that exist after `init`.
struct Member<S: Replicated> {
    links: Arc<Links>,
    outbox: Outbox,
    node: Node<PanicSafe<S>>,
    handle: Handle<PanicSafe<S>>,
    /// Messages of other nodes that arrived together.
    arrived: Vec<Envelope>,
}

impl<S: Replicated> Service<S> {
    pub(crate) fn new(state: S, options: NodeOptions, logger: Logger) -> Self {
        Self {
            state,
            options,
            logger,
            requests: Arc::default(),
            request_count: 0,
            has_warned: false,
            member: None,
        }
    }

    /// Starts the node, with its log in the place that the options define.
    fn open(&mut self, cluster: Cluster, outbox: &Outbox) -> Result {
        let Some(parent) = &self.options.data_dir else {
            return self.start(MemStorage::with_voters(cluster.ids()), 1, cluster, outbox);
        };
        let kept = data_dir::open(parent, &cluster, self.options.disk(), self.logger.clone());
        let DataDir { storage, boot_count } = kept.map_err(|error| crash(&error))?;
        self.start(storage, boot_count, cluster, outbox)
    }

    /// Starts the node on `storage`. `boot_count` counts how often it was started there.
    fn start(
        &mut self,
        storage: impl StorageWriter + 'static,
        boot_count: u64,
        cluster: Cluster,
        outbox: &Outbox,
    ) -> Result {
        let (id, seed) = (cluster.own_id(), self.options.seed());
        let names = cluster.names();
        info!(self.logger, "this is {} of {} nodes", cluster.own_name(), names.len(); "seed" => seed, "boot" => boot_count);
        let logger = with_names(self.logger.clone(), names);
        let is_first = cluster.ids().next() == Some(id);
        let links = Links::new(cluster, self.options.answer_timeout());
        let node = Node::start(
            self.options.config(id, seed, boot_count),
            self.options.runtime(),
            PanicSafe::new(self.state.clone()),
            storage,
            PeerTransport::new(links.clone(), outbox.clone(), logger.clone()),
            logger,
        );
        let node = node.map_err(|error| crash(&error))?;
        self.requests.set_timeout(self.options.client_timeout(links.round_trip()));
        self.requests.start_timer().map_err(|error| crash(&error))?;
        self.logger = self.logger.new(o!("node" => links.cluster().own_name().to_owned()));
        let handle = node.handle();
        if boot_count == 1 && is_first {
            // This gives a new cluster a leader at once. If the other nodes are not running yet, there is an election a
            // little later.
            handle.campaign();
        }
        self.member = Some(Member { links, outbox: outbox.clone(), node, handle, arrived: Vec::new() });
        Ok(())
    }

    /// Sends a request to the cluster, and its answer to the client.
    fn ask<A>(&mut self, request: &S::Command, client: ReturnAddress)
    where
        S: Replicated<Reply = Result<A>>,
        A: Serialize,
    {
        let Some(Member { handle, .. }) = &self.member else { return };
        let command = match quorate_node::typed::encode(request) {
            Ok(command) => command,
            Err(error) => return client.answer::<()>(&Err(crash(&error))),
        };
        self.request_count += 1;
        self.requests.insert(self.request_count, client);
        let (handle, requests, leader_timeout) =
            (handle.clone(), self.requests.clone(), self.options.leader_timeout());
        let open = OpenRequest { id: self.request_count, command, handle, requests, leader_timeout };
        // The initial state is good enough for this, because it only matters whether there is an answer, and not which
        // one.
        if unless_it_panics(|| self.state.query(request).is_some()).unwrap_or(false) {
            open.query();
        } else {
            open.propose();
        }
    }

    /// A new leader steps down if its followers cannot answer within an election timeout.
    fn warn_if_too_slow(&mut self, round_trip: Duration) {
        let timeout = self.options.election_timeout();
        if round_trip >= timeout && !std::mem::replace(&mut self.has_warned, true) {
            warn!(
                self.logger,
                "a round trip between nodes takes {round_trip:?}, and the election timeout is {timeout:?}; \
                if this lasts, no leader can stay in office -> start all nodes with a higher --tick-ms"
            );
        }
    }
}

impl<S: Replicated> Member<S> {
    fn receive_from_peer(&mut self, message: &Message<'_>) -> Result<(), PeerError> {
        match self.links.receive(message.sender(), message.body())? {
            Arrival::ForThisNode(envelope) => {
                // A leader repeats a snapshot only when the follower answers, so this needs no timer.
                if self.links.take_overdue_snapshot(envelope.from, Instant::now()) {
                    self.handle.report_snapshot(envelope.from, SnapshotStatus::Failure);
                }
                self.arrived.push(envelope);
            }
            // If the queue is full, the message is lost, like any other may be.
            Arrival::ToPassOn(line) => drop(self.outbox.push_unless_full(&line)),
        }
        Ok(())
    }
}

impl<S, A> Handler for Service<S>
where
    S: Replicated<Reply = Result<A>>,
    A: Serialize + Send,
{
    fn init(&mut self, node: &maelstrom::Node, _init: &Message<'_>) -> Result {
        let cluster = Cluster::new(node.name(), node.names());
        self.open(cluster, node.outbox())
            .inspect_err(|error| warn!(self.logger, "{} -> refuse init", error.text()))
    }

    fn receive(&mut self, message: &Message<'_>) {
        let Some(member) = &mut self.member else { return };
        if member.links.cluster().id_of(message.sender()).is_some() {
            if let Err(error) = member.receive_from_peer(message) {
                warn!(self.logger, "a message from another node is malformed: {error} -> drop it"; "src" => message.sender());
            }
            return;
        }
        let Some(client) = message.return_address() else {
            warn!(self.logger, "a request without an integer as msg_id -> drop it, for no answer could name it";
                "src" => message.sender());
            return;
        };
        match message.parse() {
            Ok(request) => self.ask(&request, client),
            // The clients of some workloads send it to every node, even if the node does not use it.
            Err(_) if message.kind() == "topology" => client.answer(&Ok(())),
            Err(error) => client.answer::<()>(&Err(error)),
        }
    }

    /// # Errors
    /// Returns why the node has stopped, if it has.
    fn end_batch(&mut self) -> Result {
        let Some(member) = &mut self.member else { return Ok(()) };
        member.arrived.drain(..).for_each(|envelope| member.handle.deliver(envelope));
        let (round_trip, stop_reason) = (member.links.round_trip(), member.handle.stop_reason());
        self.requests.set_timeout(self.options.client_timeout(round_trip));
        self.warn_if_too_slow(round_trip.unwrap_or_default());
        stop_reason.map_or(Ok(()), |reason| Err(crash(&reason)))
    }

    /// Waits a moment for open answers, and stops the node, which answers the remaining requests with errors.
    fn end(&mut self) {
        // If a request is still open after this, it is answered with an error when the node stops.
        self.requests.wait_until_empty(LAST_ANSWERS);
        if let Some(member) = self.member.take() {
            info!(self.logger, "stdin has ended -> stop");
            if let Err(reason) = member.node.stop() {
                warn!(self.logger, "the node had {reason}");
            }
        }
    }

    fn notice(&mut self, text: &str) {
        warn!(self.logger, "{text}");
    }
}

/// A request on its way through the main loop.
struct OpenRequest<S: Replicated> {
    id: u64,
    command: Bytes,
    handle: Handle<PanicSafe<S>>,
    requests: Arc<OpenRequests>,
    leader_timeout: Duration,
}

impl<S: Replicated<Reply = Result<A>>, A: Serialize> OpenRequest<S> {
    /// Answers it from the node's state, after a majority has confirmed that this is current.
    fn query(self) {
        let begin = Instant::now();
        self.handle.query(self.command.clone()).on_done(move |outcome| {
            if self.tries_again(&outcome, begin) {
                return self.query();
            }
            match result(outcome).transpose() {
                Some(reply) => self.requests.answer(self.id, &reply.flatten()),
                // With the current state, the request is not read-only.
                None => self.propose(),
            }
        });
    }

    /// Lets all nodes execute it.
    fn propose(self) {
        if !self.requests.begin_proposal(self.id) {
            return;
        }
        let begin = Instant::now();
        self.handle.propose(self.command.clone()).on_done(move |outcome| {
            if self.tries_again(&outcome, begin) {
                return self.propose();
            }
            self.requests.answer(self.id, &result(outcome).flatten());
        });
    }

    /// Returns whether to repeat a request that began at `begin`. It must have been refused after waiting for a leader, and
    /// its client must have enough time left for another such wait.
    fn tries_again<T>(&self, outcome: &Outcome<T>, begin: Instant) -> bool {
        matches!(outcome, Outcome::Refused(refusal) if refusal.reason == RefusalReason::NoLeader)
            && begin.elapsed() > self.leader_timeout / 2
            && self.requests.time_left(self.id) > self.leader_timeout
    }
}

/// Returns the result of a request.
fn result<T>(outcome: Outcome<Result<T>>) -> Result<T> {
    match outcome {
        Outcome::Applied(result) => result,
        Outcome::Refused(refusal) => {
            let is_malformed =
                matches!(refusal.reason, RefusalReason::TooLarge { .. } | RefusalReason::UnknownCommand);
            let code =
                if is_malformed { ErrorCode::MalformedRequest } else { ErrorCode::TemporarilyUnavailable };
            Err(Error::new(code, refusal.reason.to_string()))
        }
        Outcome::Unknown(reason) => Err(crash(&reason)),
    }
}

fn crash(reason: &impl ToString) -> Error {
    Error::new(ErrorCode::Crash, reason.to_string())
}
