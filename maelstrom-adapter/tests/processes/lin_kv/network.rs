//! A multi-node test harness with a simulated network and one client.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, Sender};
use serde_json::{Value, json};

use super::process::{Process, TIMEOUT};

/// The network's action on a peer message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Fate {
    Deliver,
    Drop,
    /// Deliver the message now, and again when the test calls [`deliver_kept`](Cluster::deliver_kept).
    DeliverAndKeep,
}

/// Nodes `n1`, `n2`, … and the network between them. Messages are delivered while the test waits for a reply.
pub(crate) struct Cluster {
    names: Vec<String>,
    /// The command-line arguments for every node.
    arguments: Vec<String>,
    nodes: BTreeMap<String, Process>,
    sender: Sender<Value>,
    lines: Receiver<Value>,
    /// Replies that the test has not consumed yet, keyed by `in_reply_to`.
    replies: BTreeMap<i64, Value>,
    pub(crate) kept: Vec<Value>,
    last_id: i64,
    pub(crate) fate: fn(&Value) -> Fate,
    /// How many messages of each type were delivered between nodes.
    delivered: BTreeMap<String, u64>,
}

impl Cluster {
    /// Starts nodes on a reliable network, and waits for a leader.
    pub(crate) fn start(count: usize) -> Self {
        Self::start_with(count, &[])
    }

    /// Like [`start`](Self::start), but passes `arguments` to every node.
    pub(crate) fn start_with(count: usize, arguments: &[&str]) -> Self {
        let arguments = arguments.iter().map(|argument| (*argument).to_owned()).collect();
        let (sender, lines) = crossbeam_channel::unbounded();
        let names = (1..=count).map(|number| format!("n{number}")).collect();
        let (nodes, replies, kept, delivered) =
            (BTreeMap::new(), BTreeMap::new(), Vec::new(), BTreeMap::new());
        let fate = |_: &Value| Fate::Deliver;
        let mut cluster =
            Self { names, arguments, nodes, sender, lines, replies, kept, last_id: 0, fate, delivered };
        cluster.start_processes();
        for name in cluster.names.clone() {
            cluster.call_with_retry(&name, &json!({"type": "write", "key": "ready", "value": 1}));
        }
        cluster
    }

    fn start_processes(&mut self) {
        for name in self.names.clone() {
            let sender: Sender<Value> = self.sender.clone();
            let on_line = move |line| drop(sender.send(line));
            let arguments: Vec<_> = self.arguments.iter().map(String::as_str).collect();
            self.nodes.insert(name, Process::start_with(&arguments, on_line));
        }
        for name in self.names.clone() {
            let reply = self.call(&name, &json!({"type": "init", "node_id": name, "node_ids": self.names}));
            assert_eq!(reply["type"], "init_ok", "{reply}");
        }
    }

    /// Kills all nodes and restarts them on the same directories. In-flight messages are lost.
    pub(crate) fn restart_all(&mut self) {
        self.nodes.clear();
        let (sender, lines) = crossbeam_channel::unbounded();
        (self.sender, self.lines) = (sender, lines);
        self.start_processes();
    }

    /// Sends a request to a node, and returns its message ID.
    pub(crate) fn ask(&mut self, node: &str, body: &Value) -> i64 {
        self.last_id += 1;
        let mut body = body.clone();
        body["msg_id"] = json!(self.last_id);
        let message = json!({"src": "c1", "dest": node, "body": body});
        self.nodes.get_mut(node).unwrap().send(&message);
        self.last_id
    }

    /// Runs the network until the reply to request `id` arrives, and returns its body.
    pub(crate) fn reply(&mut self, id: i64) -> Value {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            if let Some(reply) = self.replies.remove(&id) {
                return reply;
            }
            // Heartbeats keep arriving even if the reply never does.
            assert!(Instant::now() < deadline, "no response to request {id} within {TIMEOUT:?}");
            let line = self.lines.recv_timeout(TIMEOUT).unwrap();
            self.route(line);
        }
    }

    /// Sends a request and waits for the response.
    pub(crate) fn call(&mut self, node: &str, body: &Value) -> Value {
        let id = self.ask(node, body);
        self.reply(id)
    }

    /// Like [`call`](Self::call), but retries if the cluster is unavailable or the outcome is unknown, which
    /// can happen when the leader steps down on a busy machine. Only use this for idempotent requests.
    pub(crate) fn call_with_retry(&mut self, node: &str, body: &Value) -> Value {
        loop {
            let reply = self.call(node, body);
            if reply["code"] != 11 && reply["code"] != 13 {
                return reply;
            }
            self.run_for(Duration::from_millis(20));
        }
    }

    /// Returns how many messages of a type were delivered between nodes.
    pub(crate) fn count(&self, kind: &str) -> u64 {
        self.delivered.get(kind).copied().unwrap_or(0)
    }

    /// Runs the network until a peer message of type `kind` has been delivered.
    pub(crate) fn wait_for(&mut self, kind: &str) {
        let deadline = Instant::now() + TIMEOUT;
        while self.count(kind) == 0 {
            assert!(Instant::now() < deadline, "no {kind:?} peer message within {TIMEOUT:?}");
            self.run_for(Duration::from_millis(20));
        }
    }

    /// Runs the network for a while.
    pub(crate) fn run_for(&mut self, time: Duration) {
        let deadline = Instant::now() + time;
        while let Ok(line) = self.lines.recv_deadline(deadline) {
            self.route(line);
        }
    }

    /// Redelivers the messages saved by [`Fate::DeliverAndKeep`].
    pub(crate) fn deliver_kept(&mut self) {
        for message in std::mem::take(&mut self.kept) {
            self.deliver(&message);
        }
    }

    fn route(&mut self, line: Value) {
        if line["dest"] == "c1" {
            let id = line["body"]["in_reply_to"].as_i64().unwrap();
            assert_eq!(self.replies.insert(id, line["body"].clone()), None, "duplicate reply");
            return;
        }
        match (self.fate)(&line) {
            Fate::Deliver => self.deliver(&line),
            Fate::Drop => {}
            Fate::DeliverAndKeep => {
                self.deliver(&line);
                self.kept.push(line);
            }
        }
    }

    fn deliver(&mut self, message: &Value) {
        let body = message["body"].as_object().unwrap();
        assert!(!body.contains_key("msg_id") && !body.contains_key("in_reply_to"), "{message}");
        *self.delivered.entry(message["body"]["type"].as_str().unwrap().to_owned()).or_default() += 1;
        self.nodes.get_mut(message["dest"].as_str().unwrap()).unwrap().send(message);
    }

    /// Shuts down all nodes gracefully.
    pub(crate) fn end(self) {
        for (name, process) in self.nodes {
            let (status, log) = process.end();
            assert!(status.success(), "{name}: {status}\n{log}");
        }
    }
}
