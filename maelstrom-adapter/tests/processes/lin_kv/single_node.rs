//! A single-node test harness.

use std::path::Path;

use crossbeam_channel::{Receiver, RecvTimeoutError};
use serde_json::{Value, json};

use super::process::{Process, SILENCE, TIMEOUT};

/// A node process and a client for it.
pub(crate) struct SingleNode {
    pub(crate) process: Process,
    pub(crate) lines: Receiver<Value>,
    last_id: i64,
}

impl SingleNode {
    /// Starts a node that has not received `init` yet.
    pub(crate) fn uninitialized() -> Self {
        let (sender, lines) = crossbeam_channel::unbounded();
        let process = Process::start_with(&[], move |line| drop(sender.send(line)));
        Self { process, lines, last_id: 100 }
    }

    /// Starts an uninitialized node that stores its log under `directory`.
    pub(crate) fn on(directory: &Path) -> Self {
        let (sender, lines) = crossbeam_channel::unbounded();
        let process = Process::start_with(&["--data-dir", directory.to_str().unwrap()], move |line| {
            drop(sender.send(line));
        });
        Self { process, lines, last_id: 100 }
    }

    /// Starts a single-node cluster whose node is named `n1`.
    pub(crate) fn start() -> Self {
        let mut node = Self::uninitialized();
        assert_eq!(
            node.call(&json!({"type": "init", "node_id": "n1", "node_ids": ["n1"]}))["type"],
            "init_ok"
        );
        // A single node elects itself immediately, but on another thread, so retry until it has.
        while node.call(&json!({"type": "write", "key": "ready", "value": 1}))["code"] == 11 {}
        node
    }

    /// Sends a request from `c1`, and returns its new `msg_id`.
    pub(crate) fn ask(&mut self, body: &Value) -> i64 {
        self.last_id += 1;
        let mut body = body.clone();
        body["msg_id"] = json!(self.last_id);
        self.process.send(&json!({"src": "c1", "dest": "n1", "body": body}));
        self.last_id
    }

    /// Returns the node's next output line.
    pub(crate) fn line(&self) -> Value {
        self.lines.recv_timeout(TIMEOUT).unwrap()
    }

    /// Sends a request, and returns the response body without `in_reply_to`. The response must be the next
    /// line.
    pub(crate) fn call(&mut self, body: &Value) -> Value {
        let id = self.ask(body);
        let mut line = self.line();
        assert_eq!((&line["src"], &line["dest"]), (&json!("n1"), &json!("c1")), "{line}");
        let mut reply = line["body"].take();
        assert_eq!(reply.as_object_mut().unwrap().remove("in_reply_to"), Some(json!(id)));
        reply
    }

    /// Like [`call`](Self::call), but retries while the node is temporarily unavailable.
    pub(crate) fn call_with_retry(&mut self, body: &Value) -> Value {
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
