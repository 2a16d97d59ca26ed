//! Tests what every replicated node does, with a state of the test in this process.

use std::io::{BufRead as _, BufReader, PipeReader, PipeWriter, Write as _, pipe};
use std::thread::{self, JoinHandle};

use clap::Parser;
use maelstrom::{Error, ErrorCode};
use maelstrom_adapter::{NodeOptions, Replicated};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

#[derive(Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
enum Request {
    Add {
        delta: i64,
    },
    /// Panics if the divisor is zero, after it has changed the counter.
    DivideBy {
        divisor: i64,
    },
    Read {},
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Counter {
    value: i64,
    changes: u32,
}

impl Replicated for Counter {
    type Command = Request;
    type Reply = maelstrom::Result<Value>;

    fn apply(&mut self, request: Request) -> Self::Reply {
        self.changes += 1;
        match request {
            Request::Add { delta: 0 } => return Err(Error::new(ErrorCode::Abort, "nothing to add")),
            Request::Add { delta } => self.value += delta,
            Request::DivideBy { divisor } => self.value /= divisor,
            Request::Read {} => panic!("`query` answers it"),
        }
        Ok(json!({}))
    }

    fn query(&self, request: &Request) -> Option<Self::Reply> {
        let Request::Read {} = request else { return None };
        Some(Ok(json!({ "value": self.value, "changes": self.changes })))
    }
}

#[derive(Parser)]
struct CommandLine {
    #[command(flatten)]
    options: NodeOptions,
}

struct Node {
    input: PipeWriter,
    output: BufReader<PipeReader>,
    thread: JoinHandle<maelstrom::Result>,
}

impl Node {
    fn start() -> Self {
        let ((input_end, input), (output, output_end)) = (pipe().unwrap(), pipe().unwrap());
        let options = CommandLine::parse_from(["counter", "--client-timeout-ms", "30000"]).options;
        let thread =
            thread::spawn(|| maelstrom_adapter::run_on(Counter::default(), options, input_end, output_end));
        Self { input, output: BufReader::new(output), thread }
    }

    /// Returns the body of the answer, without `in_reply_to`. Repeats the request while there is no leader.
    fn call(&mut self, body: &Value) -> Value {
        let mut body = body.clone();
        body["msg_id"] = json!(1);
        loop {
            writeln!(self.input, "{}", json!({ "src": "c1", "dest": "n1", "body": body })).unwrap();
            let mut line = String::new();
            self.output.read_line(&mut line).unwrap();
            let mut answer: Value = serde_json::from_str(&line).unwrap();
            answer["body"].as_object_mut().unwrap().remove("in_reply_to");
            if answer["body"]["code"] != 11 {
                return answer["body"].take();
            }
        }
    }
}

#[test]
fn any_state_is_served_and_a_request_that_panics_changes_nothing() {
    let mut node = Node::start();
    let init = json!({ "type": "init", "node_id": "n1", "node_ids": ["n1"] });
    assert_eq!(node.call(&init), json!({ "type": "init_ok" }));
    assert_eq!(node.call(&json!({ "type": "add", "delta": 7 })), json!({ "type": "add_ok" }));
    assert_eq!(node.call(&json!({ "type": "divide_by", "divisor": 0 }))["code"], 13);
    assert_eq!(node.call(&json!({ "type": "divide_by", "divisor": 2 })), json!({ "type": "divide_by_ok" }));
    let error = json!({ "type": "error", "code": 14, "text": "nothing to add" });
    assert_eq!(node.call(&json!({ "type": "add", "delta": 0 })), error);
    // The clients of the workload `broadcast` send it to every node.
    assert_eq!(node.call(&json!({ "type": "topology", "topology": {} })), json!({ "type": "topology_ok" }));
    let read = json!({ "type": "read_ok", "value": 3, "changes": 3 });
    assert_eq!(node.call(&json!({ "type": "read" })), read);
    drop(node.input);
    node.thread.join().unwrap().unwrap();
}

#[test]
fn flags_that_contradict_each_other_are_refused_at_once() {
    let options = CommandLine::parse_from(["counter", "--heartbeat-ticks", "99"]).options;
    let error = maelstrom_adapter::run_on(Counter::default(), options, std::io::empty(), std::io::sink());
    assert_eq!(error.unwrap_err().code(), ErrorCode::MalformedRequest);
}
