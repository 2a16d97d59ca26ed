//! The node handle that is passed to handlers.

use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::io::stderr::notice;
use crate::{
    error::{Error, ErrorCode, Result},
    io::{
        encode::{Reserved, append_body, route},
        stdout::Outbox,
    },
    rpc::{Calls, Ticket},
    scheduler::Scheduler,
};

/// The initial retransmission backoff for [`Node::deliver`], long enough for a round trip over a slow link.
/// It doubles after each attempt, up to [`BACKOFF_MAX`].
const INITIAL_BACKOFF: Duration = Duration::from_millis(500);
const BACKOFF_MAX: Duration = Duration::from_secs(2);

/// A handle to the local node, for looking up node names and sending messages.
///
/// The handle is cheap to clone, for example to pass it to another thread.
#[derive(Clone)]
pub struct Node {
    shared: Arc<Shared>,
    sender: Arc<str>,
}

struct Shared {
    name: Arc<str>,
    names: Vec<String>,
    others: Vec<String>,
    neighbours: OnceLock<Vec<String>>,
    outbox: Outbox,
    calls: Arc<Calls>,
    schedule: Scheduler,
    inbox: OnceLock<Inbox>,
}

/// Handles a message that the node sent to itself, and then invokes a completion callback.
type Inbox = Box<dyn Fn(Node, String, Box<dyn FnOnce() + Send>) + Send + Sync>;

/// The body of an `init` message.
#[derive(Debug, Deserialize)]
pub(crate) struct Init {
    node_id: String,
    node_ids: Vec<String>,
}

impl Node {
    /// Creates the node that `init` describes.
    ///
    /// # Errors
    /// Returns [`ErrorCode::MalformedRequest`] if the names are invalid.
    pub(crate) fn new(init: Init, outbox: Outbox, calls: Arc<Calls>, schedule: Scheduler) -> Result<Self> {
        let Init { node_id: name, node_ids: names } = init;
        let mut sorted: Vec<&String> = names.iter().collect();
        sorted.sort_unstable();
        let problem = if let Some(pair) = sorted.windows(2).find(|pair| pair[0] == pair[1]) {
            format!("node_ids contains {:?} twice; node names must be unique", pair[0])
        } else if names.iter().any(String::is_empty) {
            "node_ids contains an empty name".to_owned()
        } else if !names.contains(&name) {
            format!("node_id {name:?} is missing from node_ids")
        } else {
            let others = names.iter().filter(|other| **other != name).cloned().collect();
            let name: Arc<str> = name.into();
            let sender = name.clone();
            let neighbours = OnceLock::new();
            let inbox = OnceLock::new();
            let shared = Shared { name, names, others, neighbours, outbox, calls, schedule, inbox };
            return Ok(Self { shared: Arc::new(shared), sender });
        };
        Err(Error::new(ErrorCode::MalformedRequest, problem))
    }

    /// Returns this node's name, such as `n1`.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.shared.name
    }

    /// Returns the names of all nodes including this one, in the same order on every node.
    #[must_use]
    pub fn names(&self) -> &[String] {
        &self.shared.names
    }

    /// Returns the names of all other nodes.
    #[must_use]
    pub fn others(&self) -> &[String] {
        &self.shared.others
    }

    /// Returns this node's neighbors in the `broadcast` workload's topology. In other workloads, or before
    /// the topology arrives, returns all other nodes.
    #[must_use]
    pub fn neighbours(&self) -> &[String] {
        self.shared.neighbours.get().unwrap_or(&self.shared.others)
    }

    /// Returns the sender of the message that is being handled: a client, or another node.
    #[must_use]
    pub fn sender(&self) -> &str {
        &self.sender
    }

    /// Sends a best-effort message to another node.
    ///
    /// The recipient handles the message like a request, but does not respond.
    ///
    /// ```
    /// # use serde_json::json;
    /// # fn example(node: &maelstrom::Node) {
    /// for peer in node.neighbours() {
    ///     node.send(peer, json!({ "type": "gossip", "message": 7 }));
    /// }
    /// # }
    /// ```
    pub fn send(&self, to: &str, body: impl Serialize) {
        match self.line(to, &body, None) {
            Ok(line) => self.shared.outbox.push(&line),
            Err(error) => notice(&format!("cannot send message to {to}: {error}")),
        }
    }

    /// Sends a message to all [neighbors](Self::neighbours) except the current message's
    /// [sender](Self::sender).
    pub fn broadcast(&self, body: impl Serialize) {
        for neighbour in self.neighbours().iter().filter(|neighbour| **neighbour != *self.sender) {
            self.send(neighbour, &body);
        }
    }

    /// Sends a message to another node and retransmits it until it is acknowledged, so that it survives
    /// temporary partitions. Returns immediately.
    ///
    /// The recipient may get the message more than once, and acknowledges it by returning `Ok` from its
    /// handler. A definite error other than [`ErrorCode::TemporarilyUnavailable`] also stops retransmission,
    /// because a retry would fail again. All other errors are retried.
    pub fn deliver(&self, to: &str, body: impl Serialize) {
        let msg_id = self.shared.calls.begin_delivery();
        match self.line(to, &body, Some(msg_id)) {
            Ok(line) => send_until_answered(self.clone(), msg_id, line, INITIAL_BACKOFF),
            Err(error) => {
                self.shared.calls.forget(msg_id);
                notice(&format!("cannot send message to {to}: {error}"));
            }
        }
    }

    /// Sends a request to another node or a Maelstrom service, and blocks until the response arrives. Other
    /// threads keep handling requests in the meantime.
    ///
    /// # Errors
    /// Returns the remote node's error, or [`ErrorCode::Timeout`]. After a timeout, the request may or may
    /// not have taken effect.
    pub fn call<T: DeserializeOwned>(&self, to: &str, body: impl Serialize, timeout: Duration) -> Result<T> {
        self.ask(to, body, timeout).wait()
    }

    /// Like [`call`](Self::call), but returns immediately with a ticket for the response.
    pub fn ask<T: DeserializeOwned>(&self, to: &str, body: impl Serialize, timeout: Duration) -> Ticket<T> {
        let (msg_id, ticket) = self.shared.calls.begin(to, timeout);
        match self.line(to, &body, Some(msg_id)) {
            Ok(line) => self.shared.outbox.push(&line),
            Err(error) => self.shared.calls.end(msg_id, Err(error)),
        }
        ticket
    }

    fn line(&self, to: &str, body: &impl Serialize, msg_id: Option<i64>) -> Result<Vec<u8>> {
        let mut line = route(self.name(), to);
        let number = msg_id.map(|msg_id| ("msg_id", msg_id));
        append_body(&mut line, body, Reserved { kind: None, number })?;
        line.extend_from_slice(b"}\n");
        Ok(line)
    }

    pub(crate) fn body(&self, body: &impl Serialize) -> Result<String> {
        let mut text = Vec::new();
        append_body(&mut text, body, Reserved::default())?;
        // JSON is always valid UTF-8.
        Ok(String::from_utf8(text).unwrap_or_default())
    }

    /// Returns the stdout queue, for sending pre-encoded messages. See [`raw`](crate::raw).
    #[must_use]
    pub fn outbox(&self) -> &Outbox {
        &self.shared.outbox
    }

    /// Returns whether `name` is a node, rather than a client or a service.
    pub(crate) fn is_member(&self, name: &str) -> bool {
        self.names().iter().any(|member| member == name)
    }

    /// Returns a handle for processing a message from `sender`.
    pub(crate) fn with_sender(&self, sender: &str) -> Self {
        Self { shared: self.shared.clone(), sender: sender.into() }
    }

    pub(crate) fn schedule(&self) -> &Scheduler {
        &self.shared.schedule
    }

    /// Sets the function that handles messages from the node to itself.
    pub(crate) fn open_inbox(&self, inbox: Inbox) {
        let _ = self.shared.inbox.set(inbox);
    }

    /// Handles a message from the node to itself, and calls `then` afterwards.
    pub(crate) fn handle_own(&self, body: String, then: impl FnOnce() + Send + 'static) {
        if let Some(inbox) = self.shared.inbox.get() {
            inbox(self.with_sender(self.name()), body, Box::new(then));
        }
    }

    /// Stores the topology sent by a client. Later topologies are ignored.
    pub(crate) fn learn_topology(&self, body: &str) {
        #[derive(Deserialize)]
        struct Topology {
            topology: std::collections::HashMap<String, Vec<String>>,
        }
        if let Ok(Topology { mut topology }) = serde_json::from_str(body) {
            let _ = self.shared.neighbours.set(topology.remove(self.name()).unwrap_or_default());
        }
    }
}

fn send_until_answered(node: Node, msg_id: i64, line: Vec<u8>, wait: Duration) {
    if node.shared.calls.is_waiting(msg_id) {
        // If the queue is full, leave the message to the next retransmission.
        node.outbox().push_unless_full(&line);
        // Add up to 50% jitter, so that messages lost together are not all retransmitted at the same time.
        let jitter = wait * u32::try_from(msg_id % 256).unwrap_or_default() / 512;
        let due = Instant::now() + wait + jitter;
        let schedule = node.schedule().clone();
        schedule.at(due, move || send_until_answered(node, msg_id, line, (wait * 2).min(BACKOFF_MAX)));
    }
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node")
            .field("name", &self.name())
            .field("sender", &self.sender)
            .finish_non_exhaustive()
    }
}
