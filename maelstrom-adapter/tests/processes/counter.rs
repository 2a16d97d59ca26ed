//! Tests the behavior common to all replicated nodes, using an in-process counter state machine.

use std::{
    io::{BufRead as _, BufReader, PipeWriter, Write as _, pipe},
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use clap::Parser;
use crossbeam_channel::Receiver;
use maelstrom::{Error, ErrorCode};
use maelstrom_adapter::{NodeOptions, Replicated};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// How long to wait for a response before failing the test.
const TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
enum Command {
    Add {
        delta: i64,
    },
    /// Modifies the state, and then panics if the divisor is zero.
    DivideBy {
        divisor: i64,
    },
    /// Takes longer than the `lin-kv` client timeout, but less than the other workloads' timeout.
    Sleep {},
    /// Has the same type as the `kafka` workload's request.
    CommitOffsets {},
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
enum Query {
    Read {},
    DividedBy { divisor: i64 },
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Counter {
    value: i64,
    changes: u32,
}

impl Replicated for Counter {
    type Command = Command;
    type Reply = maelstrom::Result<Value>;
    type Query = Query;
    type Answer = maelstrom::Result<Value>;

    fn apply(&mut self, command: Command) -> Self::Reply {
        self.changes += 1;
        match command {
            Command::Add { delta: 0 } => return Err(Error::new(ErrorCode::Abort, "nothing to add")),
            Command::Add { delta } => self.value += delta,
            Command::DivideBy { divisor } => self.value /= divisor,
            Command::Sleep {} => thread::sleep(Duration::from_millis(1200)),
            Command::CommitOffsets {} => {}
        }
        Ok(json!({}))
    }

    fn query(&self, query: Query) -> Self::Answer {
        match query {
            Query::Read {} => Ok(json!({ "value": self.value, "changes": self.changes })),
            Query::DividedBy { divisor } => Ok(json!({ "value": self.value / divisor })),
        }
    }
}

#[derive(Parser)]
struct CommandLine {
    #[command(flatten)]
    options: NodeOptions,
}

struct Node {
    input: PipeWriter,
    output: Receiver<Value>,
    thread: JoinHandle<maelstrom::Result>,
}

impl Node {
    fn start(flags: &[&str]) -> Self {
        let (input_end, input) = pipe().unwrap();
        let (lines, output_end) = pipe().unwrap();
        let options = CommandLine::parse_from(["counter"].iter().chain(flags)).options;
        let thread =
            thread::spawn(|| maelstrom_adapter::run_on(Counter::default(), options, input_end, output_end));
        let (sender, output) = crossbeam_channel::unbounded();
        thread::spawn(move || {
            for line in BufReader::new(lines).lines() {
                let _ = sender.send(serde_json::from_str(&line.unwrap()).unwrap());
            }
        });
        Self { input, output, thread }
    }

    /// Initializes the node as `n1` in a cluster with the given members.
    fn init(&mut self, names: &[&str]) {
        let init = json!({ "type": "init", "node_id": "n1", "node_ids": names });
        assert_eq!(self.call(&init), json!({ "type": "init_ok" }));
    }

    fn send(&mut self, message: &Value) {
        writeln!(self.input, "{message}").unwrap();
    }

    fn ask(&mut self, id: u64, body: &Value) {
        let mut body = body.clone();
        body["msg_id"] = json!(id);
        self.send(&json!({ "src": "c1", "dest": "n1", "body": body }));
    }

    /// Returns the next message for `receiver`, and drops the messages for others.
    fn message_for(&self, receiver: &str) -> Value {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let message = self.output.recv_deadline(deadline).unwrap();
            if message["dest"] == receiver {
                return message;
            }
        }
    }

    fn answer(&self) -> Value {
        self.message_for("c1")["body"].take()
    }

    /// Sends a request and returns the response body without `in_reply_to`. Retries while there is no leader.
    fn call(&mut self, body: &Value) -> Value {
        loop {
            self.ask(1, body);
            let mut answer = self.answer();
            answer.as_object_mut().unwrap().remove("in_reply_to");
            if answer["code"] != 11 {
                return answer;
            }
        }
    }

    /// Closes the input, and returns any unread messages.
    fn end(self) -> Vec<Value> {
        drop(self.input);
        self.thread.join().unwrap().unwrap();
        self.output.iter().collect()
    }
}

#[test]
fn custom_state_machine_survives_panicking_request() {
    let mut node = Node::start(&["--client-timeout-ms", "30000"]);
    node.init(&["n1"]);
    assert_eq!(node.call(&json!({ "type": "add", "delta": 7 })), json!({ "type": "add_ok" }));
    assert_eq!(node.call(&json!({ "type": "divide_by", "divisor": 0 }))["code"], 13);
    assert_eq!(node.call(&json!({ "type": "divide_by", "divisor": 2 })), json!({ "type": "divide_by_ok" }));
    let error = json!({ "type": "error", "code": 14, "text": "nothing to add" });
    assert_eq!(node.call(&json!({ "type": "add", "delta": 0 })), error);
    // The `broadcast` workload sends `topology` to every node.
    assert_eq!(node.call(&json!({ "type": "topology", "topology": {} })), json!({ "type": "topology_ok" }));
    let read = json!({ "type": "read_ok", "value": 3, "changes": 3 });
    assert_eq!(node.call(&json!({ "type": "read" })), read);
    node.end();
}

#[test]
fn invalid_requests_get_the_matching_error_code() {
    let mut node = Node::start(&["--client-timeout-ms", "30000"]);
    node.init(&["n1"]);
    assert_eq!(node.call(&json!({ "type": "multiply" }))["code"], 10);
    assert_eq!(node.call(&json!({ "type": "add" }))["code"], 12);
    assert_eq!(node.call(&json!({ "type": "divided_by" }))["code"], 12);
    assert_eq!(node.call(&json!({ "type": "divided_by", "divisor": 0 }))["code"], 13);
    assert_eq!(node.call(&json!({ "type": "read" }))["changes"], 0);
    node.end();
}

#[test]
fn slow_command_on_a_single_node_succeeds() {
    let mut node = Node::start(&[]);
    node.init(&["n1"]);
    assert_eq!(node.call(&json!({ "type": "sleep" })), json!({ "type": "sleep_ok" }));
    node.end();
}

#[test]
fn response_after_slow_command_is_not_discarded() {
    let mut node = Node::start(&[]);
    node.init(&["n1"]);
    node.call(&json!({ "type": "add", "delta": 1 }));
    node.ask(2, &json!({ "type": "sleep" }));
    node.ask(3, &json!({ "type": "add", "delta": 1 }));
    assert_eq!(node.answer()["in_reply_to"], 2);
    assert_eq!(node.answer(), json!({ "type": "add_ok", "in_reply_to": 3 }));
    node.end();
}

#[test]
fn response_is_not_sent_after_client_timeout() {
    let mut node = Node::start(&["--client-timeout-ms", "0"]);
    node.init(&["n1"]);
    node.ask(2, &json!({ "type": "add", "delta": 1 }));
    assert_eq!(node.end(), Vec::<Value>::new());
}

#[test]
fn isolated_node_rejects_reads_and_commands_after_same_timeout() {
    let names = ["n1", "n2", "n3"];
    let mut peer = Node::start(&[]);
    let init = json!({ "type": "init", "msg_id": 1, "node_id": "n2", "node_ids": names });
    peer.send(&json!({ "src": "c1", "dest": "n2", "body": init }));
    let mut node = Node::start(&[]);
    node.init(&names);
    node.send(&peer.message_for("n1"));
    peer.end();

    // Both requests have the same timeout, so they are rejected in order.
    let bodies = [json!({ "type": "read" }), json!({ "type": "add", "delta": 1 })];
    for (id, body) in (2..).zip(&bodies) {
        node.ask(id, body);
    }
    for id in [2, 3] {
        let answer = node.answer();
        assert_eq!(answer["in_reply_to"], id, "{answer}");
        assert_eq!(answer["code"], 11, "{answer}");
    }
    node.end();
}

#[test]
fn only_commit_offsets_is_rejected_with_an_indefinite_error() {
    let mut node = Node::start(&["--client-timeout-ms", "30000"]);
    node.init(&["n1", "n2", "n3"]);
    node.ask(2, &json!({ "type": "commit_offsets" }));
    assert_eq!(node.answer()["code"], 13);
    node.ask(3, &json!({ "type": "add", "delta": 1 }));
    assert_eq!(node.answer()["code"], 11);
    node.end();
}

#[test]
fn default_deadline_leaves_time_to_reach_the_client() {
    assert!(CommandLine::parse_from(["counter"]).options.client_timeout_ms <= 4500);
}

#[test]
fn conflicting_flags_are_rejected_at_startup() {
    let options = CommandLine::parse_from(["counter", "--heartbeat-ticks", "99"]).options;
    let error = maelstrom_adapter::run_on(Counter::default(), options, std::io::empty(), std::io::sink());
    assert_eq!(error.unwrap_err().code(), ErrorCode::MalformedRequest);
}
