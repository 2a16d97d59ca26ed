//! The node, as handlers use it.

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

/// How long [`Node::deliver`] waits before it sends a message again. It is enough for an answer over a slow
/// link. Each wait is longer than the last, up to [`LAST_WAIT`].
const FIRST_WAIT: Duration = Duration::from_millis(500);
const LAST_WAIT: Duration = Duration::from_secs(2);

/// The node: its name, and methods for sending messages to others.
///
/// This is a handle that is cheap to clone, for example for your own threads.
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

/// Handles a message from the node to itself, and calls the given function afterwards.
type Inbox = Box<dyn Fn(Node, String, Box<dyn FnOnce() + Send>) + Send + Sync>;

/// The contents of `init`.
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
            format!("node_ids names {:?} twice: give every node a name of its own", pair[0])
        } else if names.iter().any(String::is_empty) {
            "node_ids holds an empty name: give every node a name".to_owned()
        } else if !names.contains(&name) {
            format!("node_id {name:?} is not among node_ids: list every node, this one too")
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

    /// Returns the neighbours of this node in the topology of the workload `broadcast`. In other workloads,
    /// and before the topology has arrived, these are all other nodes.
    #[must_use]
    pub fn neighbours(&self) -> &[String] {
        self.shared.neighbours.get().unwrap_or(&self.shared.others)
    }

    /// Returns the sender of the message that is being handled: a client, or another node.
    #[must_use]
    pub fn sender(&self) -> &str {
        &self.sender
    }

    /// Sends a message to another node, which may never arrive.
    ///
    /// The other node's handler receives it like a request. The result of the handler is ignored.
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
            Err(error) => notice(&format!("a message to {to} cannot be sent: {error}")),
        }
    }

    /// Sends a message to all [neighbours](Self::neighbours), except for the [sender](Self::sender) of the
    /// message that is being handled.
    pub fn broadcast(&self, body: impl Serialize) {
        for neighbour in self.neighbours().iter().filter(|neighbour| **neighbour != *self.sender) {
            self.send(neighbour, &body);
        }
    }

    /// Sends a message to another node, and repeats it until there is an answer. So it also arrives if the
    /// network was partitioned for a while. Returns at once.
    ///
    /// The other node may receive the message more than once. It acknowledges the message by returning `Ok`
    /// from its handler. If it returns a definite error other than [`ErrorCode::TemporarilyUnavailable`], the
    /// message is not sent again, because it would fail again. After any other error, it is.
    pub fn deliver(&self, to: &str, body: impl Serialize) {
        let msg_id = self.shared.calls.begin_delivery();
        match self.line(to, &body, Some(msg_id)) {
            Ok(line) => send_until_answered(self.clone(), msg_id, line, FIRST_WAIT),
            Err(error) => {
                self.shared.calls.forget(msg_id);
                notice(&format!("a message to {to} cannot be sent: {error}"));
            }
        }
    }

    /// Sends a request to another node or to one of Maelstrom's services, and waits for the answer. Other
    /// threads handle requests in the meantime.
    ///
    /// # Errors
    /// Returns the error of the other node. After a timeout, it returns [`ErrorCode::Timeout`]. In this case,
    /// the other node may have done what it was asked for, or not.
    pub fn call<T: DeserializeOwned>(&self, to: &str, body: impl Serialize, timeout: Duration) -> Result<T> {
        self.ask(to, body, timeout).wait()
    }

    /// Sends a request like [`call`](Self::call), but returns at once. Use the ticket to wait for the answer.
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

    /// Returns the queue for stdout, for messages that you write yourself: see [`raw`](crate::raw).
    #[must_use]
    pub fn outbox(&self) -> &Outbox {
        &self.shared.outbox
    }

    /// Returns the same node with another `sender`, for the handling of a message.
    pub(crate) fn asked_by(&self, sender: &str) -> Self {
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
            inbox(self.asked_by(self.name()), body, Box::new(then));
        }
    }

    /// Stores the topology that a client has sent. Only the first one counts.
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
        // If the queue is full, the message is sent the next time.
        node.outbox().push_unless_full(&line);
        // Each wait is longer by a different amount, up to half. So if many messages were lost together, they
        // are not all repeated at the same time.
        let spread = wait * u32::try_from(msg_id % 256).unwrap_or_default() / 512;
        let due = Instant::now() + wait + spread;
        let schedule = node.schedule().clone();
        schedule.at(due, move || send_until_answered(node, msg_id, line, (wait * 2).min(LAST_WAIT)));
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
