//! A replicated node: it turns the requests of Maelstrom's clients into proposals and queries, and their
//! outcomes into replies.
//!
//! [`Service::on_request`] parses a request and passes it to the main loop. When the state machine has applied or
//! answered it, [`OpenRequest::answer`] sends the reply.

use std::{
    convert::Infallible,
    sync::{Arc, mpsc},
    time::{Duration, Instant},
};

use bytes::Bytes;
use maelstrom::{
    Error, ErrorCode, Result,
    raw::{Handler, Message, Outbox, ReturnAddress},
};
use quorate_node::{
    Handle, Node, Outcome, RejectionReason, Replicated,
    consensus::{Envelope, MemStorage, SnapshotStatus, StorageWriter},
    transport::Inbox as _,
    typed::encode,
};
use serde::Serialize;
use slog::{Logger, info, o, warn};

use crate::{
    cluster::Cluster,
    data_dir::{self, DataDir},
    log_names::with_names,
    options::NodeOptions,
    state_machine::PanicSafe,
    transport::{Arrival, Links, PeerError, PeerTransport},
};

impl<S: Replicated<Reply = Result<A>, Answer = Result<B>>, A: Serialize, B: Serialize> Service<S> {
    /// Handles the request of a client.
    fn on_request(&self, message: &Message<'_>) {
        let Some(member) = &self.member else { return };
        let Some(client) = message.return_address() else {
            warn!(self.logger, "a request without an integer as msg_id -> drop it, for no answer could name it";
                "src" => message.sender());
            return;
        };
        let client = client.with_timeout(Duration::from_millis(self.options.client_timeout_ms));
        let request = match Request::parse::<S>(message) {
            Ok(request) => request,
            // The clients of some workloads send it to every node, even if the node does not use it.
            Err(_) if message.kind() == "topology" => return client.answer(&Ok(())),
            Err(error) => return client.answer::<()>(&Err(error)),
        };
        let open = OpenRequest { client, _guard: member.open_guard.clone() };
        match request {
            Request::Command(command) => {
                member.handle.propose(command).on_done(move |outcome| open.answer(outcome));
            }
            Request::Query(query) => {
                member.handle.query(query).on_done(move |outcome| open.answer(outcome));
            }
        }
    }
}

/// A client's request, encoded for the state machine.
enum Request {
    Command(Bytes),
    Query(Bytes),
}

impl Request {
    /// Parses a message as a query of `S` if possible, and otherwise as a command.
    fn parse<S: Replicated>(message: &Message<'_>) -> Result<Self> {
        let query_error = match message.parse::<S::Query>() {
            Ok(query) => return encode(&query).map(Self::Query).map_err(|error| crash(&error)),
            Err(error) => error,
        };
        let command_error = match message.parse::<S::Command>() {
            Ok(command) => return encode(&command).map(Self::Command).map_err(|error| crash(&error)),
            Err(error) => error,
        };
        // `Query = ()` would report every unknown request type as malformed.
        let has_queries = serde_json::from_str::<S::Query>("null").is_err();
        if has_queries && command_error.code() == ErrorCode::NotSupported {
            return Err(query_error);
        }
        Err(command_error)
    }
}

/// A request on its way through the main loop.
struct OpenRequest {
    client: ReturnAddress,
    _guard: mpsc::Sender<Infallible>,
}

impl OpenRequest {
    /// Takes the whole request, so that a callback holds the guard until the answer is sent.
    fn answer<T: Serialize>(self, outcome: Outcome<Result<Result<T>>>) {
        self.client.answer(&result(outcome).flatten());
    }
}

/// Returns what the state has returned, or else the error of Maelstrom that says whether the request may have
/// taken effect.
fn result<T>(outcome: Outcome<Result<T>>) -> Result<T> {
    match outcome {
        Outcome::Applied(result) => result,
        Outcome::Rejected(rejection) => {
            let is_malformed = matches!(
                rejection.reason,
                RejectionReason::TooLarge { .. } | RejectionReason::UnknownCommand
            );
            let code =
                if is_malformed { ErrorCode::MalformedRequest } else { ErrorCode::TemporarilyUnavailable };
            Err(Error::new(code, rejection.reason.to_string()))
        }
        Outcome::Unknown(reason) => Err(crash(&reason)),
    }
}

fn crash(reason: &impl ToString) -> Error {
    Error::new(ErrorCode::Crash, reason.to_string())
}

/// How long answers may take after the input has ended.
const LAST_ANSWERS: Duration = Duration::from_secs(1);

/// Passes requests on to the replicated state, and messages of other nodes to Raft.
pub(crate) struct Service<S: Replicated> {
    /// The initial state.
    state: S,
    options: NodeOptions,
    logger: Logger,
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
    /// Each open request holds a clone, so the channel stays connected until all of them are answered.
    open_guard: mpsc::Sender<Infallible>,
    all_answered: mpsc::Receiver<Infallible>,
}

impl<S, A, B> Handler for Service<S>
where
    S: Replicated<Reply = Result<A>, Answer = Result<B>>,
    A: Serialize + Send,
    B: Serialize,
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
        self.on_request(message);
    }

    /// # Errors
    /// Returns why the node has stopped, if it has.
    fn end_batch(&mut self) -> Result {
        let Some(member) = &mut self.member else { return Ok(()) };
        for envelope in member.arrived.drain(..) {
            member.handle.deliver(envelope);
        }
        member.handle.stop_reason().map_or(Ok(()), |reason| Err(crash(&reason)))
    }

    /// Waits a moment for open answers, and stops the node, which answers the remaining requests with errors.
    fn end(&mut self) {
        let Some(member) = self.member.take() else { return };
        drop(member.open_guard);
        let _ = member.all_answered.recv_timeout(LAST_ANSWERS);
        info!(self.logger, "stdin has ended -> stop");
        if let Err(reason) = member.node.stop() {
            warn!(self.logger, "the node had {reason}");
        }
    }

    fn notice(&mut self, text: &str) {
        warn!(self.logger, "{text}");
    }
}

impl<S: Replicated> Service<S> {
    pub(crate) fn new(state: S, options: NodeOptions, logger: Logger) -> Self {
        Self { state, options, logger, member: None }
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
        let id = cluster.own_id();
        let seed = self.options.seed();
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
        self.logger = self.logger.new(o!("node" => links.cluster().own_name().to_owned()));
        let handle = node.handle();
        if boot_count == 1 && is_first {
            // This gives a new cluster a leader at once. If the other nodes are not running yet, there is an
            // election a little later.
            handle.campaign();
        }
        if links.cluster().names().len() == 1 {
            // A sole voter elects itself at once, but its fsyncs may take longer than a request waits for a leader.
            handle.status_changes().find(|status| status.core.leader.is_some());
        }
        let (open_guard, all_answered) = mpsc::channel();
        let outbox = outbox.clone();
        self.member =
            Some(Member { links, outbox, node, handle, arrived: Vec::new(), open_guard, all_answered });
        Ok(())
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
            Arrival::ToPassOn(line) => {
                let _is_queued = self.outbox.push_unless_full(&line);
            }
        }
        Ok(())
    }
}
