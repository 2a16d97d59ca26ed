//! A replicated node: it turns the requests of Maelstrom's clients into proposals and queries, and their
//! outcomes into replies.
//!
//! [`Service::on_request`] parses a request. [`OpenRequest::propose`] passes it to the main loop, which
//! replicates it. When the state has applied it, the same method's callback sends the reply.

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
    Handle, Node, Outcome, RefusalReason, Replicated,
    consensus::{Envelope, MemStorage, SnapshotStatus, StorageWriter},
    transport::Inbox as _,
};
use serde::Serialize;
use slog::{Logger, info, o, warn};

use crate::{
    cluster::Cluster,
    data_dir::{self, DataDir},
    log_names::with_names,
    options::NodeOptions,
    state_machine::{PanicSafe, unless_it_panics},
    transport::{Arrival, Links, PeerError, PeerTransport},
};

impl<S: Replicated<Reply = Result<A>>, A: Serialize> Service<S> {
    /// Handles the request of a client.
    fn on_request(&self, message: &Message<'_>) {
        let Some(member) = &self.member else { return };
        let Some(client) = message.return_address() else {
            warn!(self.logger, "a request without an integer as msg_id -> drop it, for no answer could name it";
                "src" => message.sender());
            return;
        };
        let client = client.with_timeout(Duration::from_millis(self.options.client_timeout_ms));
        let request: S::Command = match message.parse() {
            Ok(request) => request,
            // The clients of some workloads send it to every node, even if the node does not use it.
            Err(_) if message.kind() == "topology" => return client.answer(&Ok(())),
            Err(error) => return client.answer::<()>(&Err(error)),
        };
        let command = match quorate_node::typed::encode(&request) {
            Ok(command) => command,
            Err(error) => return client.answer::<()>(&Err(crash(&error))),
        };
        let open =
            OpenRequest { client, command, handle: member.handle.clone(), _guard: member.open_guard.clone() };
        // The initial state is good enough for this, because it only matters whether there is an answer, and
        // not which one.
        let is_read = unless_it_panics(|| self.state.query(&request).is_some()).unwrap_or(false);
        if is_read {
            open.query();
        } else {
            open.propose();
        }
    }
}

/// A request on its way through the main loop.
struct OpenRequest<S: Replicated> {
    client: ReturnAddress,
    command: Bytes,
    handle: Handle<PanicSafe<S>>,
    _guard: mpsc::Sender<Infallible>,
}

impl<S: Replicated<Reply = Result<A>>, A: Serialize> OpenRequest<S> {
    /// Proposes the request as a command, which all nodes apply. Replies with what this node's state returns.
    fn propose(self) {
        let ticket = self.handle.propose(self.command.clone());
        ticket.on_done(move |outcome| self.answer(&result(outcome).flatten()));
    }

    /// Answers it from the node's state, after a majority has confirmed that this is current.
    fn query(self) {
        self.handle.query(self.command.clone()).on_done(move |outcome| {
            match result(outcome) {
                Ok(Some(reply)) => self.answer(&reply),
                // With the current state, the request is not read-only.
                Ok(None) => self.propose(),
                Err(error) => self.answer(&Err(error)),
            }
        });
    }

    /// Takes the whole request, so that a callback holds the guard until the answer is sent.
    fn answer(self, answer: &Result<A>) {
        self.client.answer(answer);
    }
}

/// Returns what the state has returned, or else the error of Maelstrom that says whether the request may have
/// taken effect.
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
