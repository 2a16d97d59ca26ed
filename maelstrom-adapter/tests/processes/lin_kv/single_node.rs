//! A single node, and its clients.

use std::path::Path;

use crossbeam_channel::{Receiver, RecvTimeoutError};
use serde_json::{Value, json};

use super::process::{Process, SILENCE, TIMEOUT};

/// A single node, and its clients.
pub(crate) struct Lone {
    pub(crate) process: Process,
    pub(crate) lines: Receiver<Value>,
    last_id: i64,
}

impl Lone {
    /// Starts a node that has not received `init` yet.
    pub(crate) fn uninitialized() -> Self {
        let (sender, lines) = crossbeam_channel::unbounded();
        let process = Process::start_with(&[], move |line| drop(sender.send(line)));
        Self { process, lines, last_id: 100 }
    }

    /// Starts the same node, with its log below `directory`.
    pub(crate) fn on(directory: &Path) -> Self {
        let (sender, lines) = crossbeam_channel::unbounded();
        let process = Process::start_with(&["--data-dir", directory.to_str().unwrap()], move |line| {
            drop(sender.send(line));
        });
        Self { process, lines, last_id: 100 }
    }

    /// Starts the only node of a cluster, named `n1`.
    pub(crate) fn start() -> Self {
        let mut node = Self::uninitialized();
        assert_eq!(
            node.call(&json!({"type": "init", "node_id": "n1", "node_ids": ["n1"]}))["type"],
            "init_ok"
        );
        // A single node becomes leader at once, but its own thread has to do it first.
        while node.call(&json!({"type": "write", "key": "ready", "value": 1}))["code"] == 11 {}
        node
    }

    /// Sends a body from `c1` with a new `msg_id`, and returns this number.
    pub(crate) fn ask(&mut self, body: &Value) -> i64 {
        self.last_id += 1;
        let mut body = body.clone();
        body["msg_id"] = json!(self.last_id);
        self.process.send(&json!({"src": "c1", "dest": "n1", "body": body}));
        self.last_id
    }

    /// Returns the next line of the node.
    pub(crate) fn line(&self) -> Value {
        self.lines.recv_timeout(TIMEOUT).unwrap()
    }

    /// Sends a request, and returns the body of the answer without `in_reply_to`. It must be the next line.
    pub(crate) fn call(&mut self, body: &Value) -> Value {
        let id = self.ask(body);
        let mut line = self.line();
        assert_eq!((&line["src"], &line["dest"]), (&json!("n1"), &json!("c1")), "{line}");
        let mut reply = line["body"].take();
        assert_eq!(reply.as_object_mut().unwrap().remove("in_reply_to"), Some(json!(id)));
        reply
    }

    /// Does the same as [`call`](Self::call), and repeats the request while the answer is that it is not
    /// possible now.
    pub(crate) fn insist(&mut self, body: &Value) -> Value {
        loop {
            let reply = self.call(body);
            if reply["code"] != 11 {
                return reply;
            }
        }
    }

    /// Checks that the node writes nothing.
    pub(crate) fn assert_silent(&self) {
        assert_eq!(self.lines.recv_timeout(SILENCE), Err(RecvTimeoutError::Timeout));
    }
}
