//! Translates Maelstrom client requests into proposals and queries, and their outcomes into responses.
//!
//! [`Service::on_request`] parses a request and passes it to the main loop. Once the state machine has
//! executed it, [`OpenRequest::answer`] sends the response.

use std::{
    convert::Infallible,
    sync::{Arc, mpsc},
    time::{Duration, Instant},
};

use maelstrom::{
    Error, ErrorCode, Result,
    raw::{Handler, Message, Outbox, ReturnAddress},
};
use quorate_node::{
    Handle, Node, Outcome, RejectionReason,
    consensus::{Envelope, MemStorage, SnapshotStatus, StorageWriter},
    transport::Inbox as _,
};
use quorate_typed::Replicated;
use serde::Serialize;
use slog::{Logger, info, o, warn};

use crate::{
    cluster::Cluster,
    data_dir::{self, DataDir},
    log_names::with_names,
    options::NodeOptions,
    request::Request,
    state_machine::PanicSafe,
    transport::{Arrival, Links, PeerError, PeerTransport},
};

impl<S: Replicated<Reply = Result<A>, Answer = Result<B>>, A: Serialize, B: Serialize> Service<S> {
    /// Handles a client request.
    fn on_request(&self, message: &Message<'_>) {
        let Some(member) = &self.member else { return };
        let Some(client) = message.return_address() else {
            warn!(self.logger, "dropping request without an integer msg_id";
                "src" => message.sender());
            return;
        };
        let client = client.with_timeout(Duration::from_millis(self.options.client_timeout_ms));
        let request = match Request::parse::<S>(message) {
            Ok(request) => request,
            // Some workloads send `topology` to every node, whether or not the node uses it.
            Err(_) if message.kind() == "topology" => return client.answer(&Ok(())),
            Err(error) => return client.answer::<()>(&Err(error)),
        };
        let unavailable = unavailable_code(message.kind());
        let open = OpenRequest { client, unavailable, _guard: member.open_guard.clone() };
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

/// An in-flight client request.
struct OpenRequest {
    client: ReturnAddress,
    /// The error code to send if the cluster cannot serve the request.
    unavailable: ErrorCode,
    _guard: mpsc::Sender<Infallible>,
}

impl OpenRequest {
    /// Sends the response. Takes `self` by value so that the callback holds the guard until then.
    fn answer<T: Serialize>(self, outcome: Outcome<Result<Result<T>>>) {
        self.client.answer(&result(outcome, self.unavailable).flatten());
    }
}

/// Returns the error code for a request of type `kind` that the cluster cannot serve.
fn unavailable_code(kind: &str) -> ErrorCode {
    // Maelstrom's `kafka` client commits as part of a poll. A definite error would void that poll although
    // the client has moved past its messages, so the next poll would look like a skip.
    if kind == "commit_offsets" { ErrorCode::Crash } else { ErrorCode::TemporarilyUnavailable }
}

/// Returns the state machine's result, or a Maelstrom error that indicates whether the request may have taken
/// effect.
fn result<T>(outcome: Outcome<Result<T>>, unavailable: ErrorCode) -> Result<T> {
    match outcome {
        Outcome::Applied(result) => result,
        Outcome::Rejected(rejection) => {
            let is_malformed = matches!(
                rejection.reason,
                RejectionReason::TooLarge { .. } | RejectionReason::UnknownCommand
            );
            let code = if is_malformed { ErrorCode::MalformedRequest } else { unavailable };
            Err(Error::new(code, rejection.reason.to_string()))
        }
        Outcome::Unknown(reason) => Err(crash(&reason)),
    }
}

fn crash(reason: &impl ToString) -> Error {
    Error::new(ErrorCode::Crash, reason.to_string())
}

/// How long to wait for in-flight requests after the input closes.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// Routes client requests to the replicated state machine, and peer messages to Raft.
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
    /// The current batch of peer messages.
    arrived: Vec<Envelope>,
    /// Each in-flight request holds a clone, so the channel stays connected until all of them complete.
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
            .inspect_err(|error| warn!(self.logger, "rejecting init: {}", error.text()))
    }

    fn receive(&mut self, message: &Message<'_>) {
        let Some(member) = &mut self.member else { return };
        if member.links.cluster().id_of(message.sender()).is_some() {
            if let Err(error) = member.receive_from_peer(message) {
                warn!(self.logger, "dropping malformed peer message: {error}"; "src" => message.sender());
            }
            return;
        }
        self.on_request(message);
    }

    /// # Errors
    /// Fails with the stop reason if the node has stopped.
    fn end_batch(&mut self) -> Result {
        let Some(member) = &mut self.member else { return Ok(()) };
        for envelope in member.arrived.drain(..) {
            member.handle.deliver(envelope);
        }
        member.handle.stop_reason().map_or(Ok(()), |reason| Err(crash(&reason)))
    }

    /// Waits briefly for in-flight requests, and then stops the node, which fails any that remain.
    fn end(&mut self) {
        let Some(member) = self.member.take() else { return };
        drop(member.open_guard);
        let _ = member.all_answered.recv_timeout(DRAIN_TIMEOUT);
        info!(self.logger, "stdin closed; shutting down");
        if let Err(reason) = member.node.stop() {
            warn!(self.logger, "unclean shutdown: {reason}");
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

    /// Starts the node with an on-disk or in-memory log, depending on the options.
    fn open(&mut self, cluster: Cluster, outbox: &Outbox) -> Result {
        let Some(parent) = &self.options.data_dir else {
            return self.start(MemStorage::with_voters(cluster.ids()), 1, cluster, outbox);
        };
        let kept = data_dir::open(parent, &cluster, self.options.disk(), self.logger.clone());
        let DataDir { storage, boot_count } = kept.map_err(|error| crash(&error))?;
        self.start(storage, boot_count, cluster, outbox)
    }

    /// Starts the node on `storage`. `boot_count` is the number of starts on that storage, including this
    /// one.
    fn start(
        &mut self,
        storage: impl StorageWriter + 'static,
        boot_count: u64,
        cluster: Cluster,
        outbox: &Outbox,
    ) -> Result {
        let id = cluster.own_id();
        let names = cluster.names();
        info!(self.logger, "starting node {} in a cluster of {} nodes", cluster.own_name(), names.len(); "boot" => boot_count);
        let logger = with_names(self.logger.clone(), names);
        let is_first = cluster.ids().next() == Some(id);
        let links = Links::new(cluster, self.options.response_timeout());
        let transport = PeerTransport::new(links.clone(), outbox.clone(), logger.clone());
        let builder = Node::builder(id).logger(logger).configure(|config| {
            config.raft = self.options.config(id);
            config.node = self.options.runtime();
        });
        let node = builder.start(PanicSafe::new(self.state.clone()), storage, transport);
        let node = node.map_err(|error| crash(&error))?;
        self.logger = self.logger.new(o!("node" => links.cluster().own_name().to_owned()));
        let handle = node.handle();
        if boot_count == 1 && is_first {
            // Campaign immediately so that a new cluster gets a leader quickly. If the peers are not running
            // yet, a regular election follows.
            handle.campaign();
        }
        if links.cluster().names().len() == 1 {
            // Wait for the election: a sole voter wins immediately, but its fsyncs may outlast a request's
            // leader timeout.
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
                // No timer is needed, because a leader only retransmits a snapshot after the follower
                // responds.
                if self.links.take_overdue_snapshot(envelope.from, Instant::now()) {
                    self.handle.report_snapshot(envelope.from, SnapshotStatus::Failure);
                }
                self.arrived.push(envelope);
            }
            // Drop the message if the queue is full: Raft tolerates message loss.
            Arrival::ToRelay(line) => {
                let _is_queued = self.outbox.push_unless_full(&line);
            }
        }
        Ok(())
    }
}
