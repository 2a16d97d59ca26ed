//! A test harness that talks to a node over a pair of pipes.

use std::io::{BufRead, BufReader, PipeWriter, Write, pipe};
use std::sync::mpsc::{self, Receiver};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use maelstrom::{Node, Result, run_on};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

/// If a test waits longer than this, it fails.
const TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) struct Conversation {
    input: Option<PipeWriter>,
    lines: Receiver<Value>,
    node: JoinHandle<Result>,
    last_id: i64,
}

impl Conversation {
    /// Starts node `n1` of a three-node cluster, and waits for its response to `init`.
    pub(crate) fn start<Q, A, F>(handler: F) -> Self
    where
        Q: DeserializeOwned + 'static,
        A: Serialize + 'static,
        F: Fn(&Node, Q) -> Result<A> + Send + Sync + 'static,
    {
        let mut node = Self::uninitialized(handler);
        let answer = node.call(json!({"type": "init", "node_id": "n1", "node_ids": ["n1", "n2", "n3"]}));
        assert_eq!(answer, json!({"type": "init_ok"}));
        node
    }

    pub(crate) fn uninitialized<Q, A, F>(handler: F) -> Self
    where
        Q: DeserializeOwned + 'static,
        A: Serialize + 'static,
        F: Fn(&Node, Q) -> Result<A> + Send + Sync + 'static,
    {
        let ((node_input, input), (output, node_output)) = (pipe().unwrap(), pipe().unwrap());
        let (told, lines) = mpsc::channel();
        thread::spawn(move || {
            for line in BufReader::new(output).lines() {
                let _ = told.send(serde_json::from_str(&line.unwrap()).unwrap());
            }
        });
        let node = thread::spawn(move || run_on(node_input, node_output, handler));
        Self { input: Some(input), lines, node, last_id: 0 }
    }

    pub(crate) fn write(&mut self, line: &str) {
        writeln!(self.input.as_mut().unwrap(), "{line}").unwrap();
    }

    /// Sends `body` from `src` to the node.
    pub(crate) fn send(&mut self, src: &str, body: &Value) {
        self.write(&json!({"src": src, "dest": "n1", "body": body}).to_string());
    }

    /// Sends a request as client `c1`, and returns its message ID.
    pub(crate) fn ask(&mut self, mut body: Value) -> i64 {
        self.last_id += 1;
        body["msg_id"] = json!(self.last_id);
        self.send("c1", &body);
        self.last_id
    }

    /// Returns the next message from the node.
    pub(crate) fn line(&self) -> Value {
        self.lines.recv_timeout(TIMEOUT).expect("expected another message from the node")
    }

    /// Sends a request as client `c1`, and returns the response without `in_reply_to`. The response must be
    /// the node's next message.
    pub(crate) fn call(&mut self, body: Value) -> Value {
        let id = self.ask(body);
        self.answer_to(id)
    }

    /// Asserts that the next message is the response to request `id`, and returns its body without
    /// `in_reply_to`.
    pub(crate) fn answer_to(&self, id: i64) -> Value {
        let mut line = self.line();
        assert_eq!((&line["src"], &line["dest"]), (&json!("n1"), &json!("c1")), "{line}");
        let mut body = line["body"].take();
        let number = body.as_object_mut().unwrap().remove("in_reply_to");
        assert_eq!(number, Some(json!(id)), "{body}");
        body
    }

    /// Closes the node's input, and returns its remaining messages and its result.
    pub(crate) fn end(mut self) -> (Vec<Value>, Result) {
        self.input = None;
        let rest = self.lines.iter().collect();
        (rest, self.node.join().unwrap())
    }
}

/// Returns an error response's code. Asserts that it has a non-empty `text` and no extra fields.
pub(crate) fn code(answer: &Value) -> i64 {
    assert_eq!(answer["type"], "error", "{answer}");
    assert!(answer["text"].as_str().is_some_and(|text| !text.is_empty()), "{answer}");
    assert_eq!(answer.as_object().unwrap().len(), 3, "{answer}");
    answer["code"].as_i64().unwrap()
}
