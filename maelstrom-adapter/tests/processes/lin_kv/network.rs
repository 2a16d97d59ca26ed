//! Several nodes, the network between them, and a client.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, Sender};
use serde_json::{Value, json};

use super::process::{Process, TIMEOUT};

/// What the network does with a message between nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Fate {
    Deliver,
    Drop,
    /// Deliver it, and deliver it again when the test calls [`deliver_kept`](Cluster::deliver_kept).
    DeliverAndKeep,
}

/// The nodes `n1`, `n2`, … and the network between them. The network works while the test waits for a reply.
pub(crate) struct Cluster {
    names: Vec<String>,
    /// The arguments of all nodes.
    arguments: Vec<String>,
    nodes: BTreeMap<String, Process>,
    sender: Sender<Value>,
    lines: Receiver<Value>,
    /// Replies that the test has not asked for yet, by `in_reply_to`.
    replies: BTreeMap<i64, Value>,
    pub(crate) kept: Vec<Value>,
    last_id: i64,
    pub(crate) fate: fn(&Value) -> Fate,
    /// How many messages of each type were delivered between nodes.
    delivered: BTreeMap<String, u64>,
}

impl Cluster {
    /// Starts nodes with a network that delivers everything, and waits until there is a leader.
    pub(crate) fn start(count: usize) -> Self {
        Self::start_with(count, &[])
    }

    /// Does the same, and starts all nodes with these arguments.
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
            cluster.insist(&name, &json!({"type": "write", "key": "ready", "value": 1}));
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

    /// Kills all nodes, and starts them again with the same directories. All messages on the network are
    /// lost.
    pub(crate) fn kill_all_and_start_again(&mut self) {
        self.nodes.clear();
        let (sender, lines) = crossbeam_channel::unbounded();
        (self.sender, self.lines) = (sender, lines);
        self.start_processes();
    }

    /// Sends a body to a node, and returns the number of the request.
    pub(crate) fn ask(&mut self, node: &str, body: &Value) -> i64 {
        self.last_id += 1;
        let mut body = body.clone();
        body["msg_id"] = json!(self.last_id);
        let message = json!({"src": "c1", "dest": node, "body": body});
        self.nodes.get_mut(node).unwrap().send(&message);
        self.last_id
    }

    /// Runs the network until that reply has arrived, and returns its body.
    pub(crate) fn reply(&mut self, id: i64) -> Value {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            if let Some(reply) = self.replies.remove(&id) {
                return reply;
            }
            // Heartbeats keep arriving even if the reply never does.
            assert!(Instant::now() < deadline, "request {id} was not answered in {TIMEOUT:?}");
            let line = self.lines.recv_timeout(TIMEOUT).unwrap();
            self.route(line);
        }
    }

    /// Sends a request and waits for the answer.
    pub(crate) fn call(&mut self, node: &str, body: &Value) -> Value {
        let id = self.ask(node, body);
        self.reply(id)
    }

    /// Does the same as [`call`](Self::call), and repeats the request while it is not possible now, or while
    /// its outcome is unknown. That can happen on a busy machine, when the leader has to step down. Only for
    /// requests that may be executed twice.
    pub(crate) fn insist(&mut self, node: &str, body: &Value) -> Value {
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

    /// Runs the network until a message of that type was delivered between nodes.
    pub(crate) fn wait_for(&mut self, kind: &str) {
        let deadline = Instant::now() + TIMEOUT;
        while self.count(kind) == 0 {
            assert!(Instant::now() < deadline, "no {kind:?} between nodes in {TIMEOUT:?}");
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

    /// Delivers the messages again that were kept.
    pub(crate) fn deliver_kept(&mut self) {
        for message in std::mem::take(&mut self.kept) {
            self.deliver(&message);
        }
    }

    fn route(&mut self, line: Value) {
        if line["dest"] == "c1" {
            let id = line["body"]["in_reply_to"].as_i64().unwrap();
            assert_eq!(self.replies.insert(id, line["body"].clone()), None, "one reply for each request");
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
