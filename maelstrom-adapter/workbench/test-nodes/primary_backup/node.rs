//! Node logic: forwarding requests, serving them as the primary, transferring the store, and the optional
//! bugs.

use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::Bug;
use super::memory::Memory;
use super::store::{Request, Store};

/// How long to wait for the next primary to acknowledge the store before retransmitting it.
const RETRY: Duration = Duration::from_millis(100);

pub(crate) struct Node {
    bug: Option<Bug>,
    rotation: Option<Duration>,
    /// Whether the node recovered state from disk.
    is_recovered: bool,
    name: String,
    names: Vec<String>,
    out: Vec<Value>,
    /// The primary of epoch `e` is node `e mod n`.
    epoch: usize,
    /// The store, if this node is the primary.
    store: Option<Store>,
    /// The store as it was when this node became the primary.
    copy: Store,
    /// When this node became the primary.
    primary_since: Instant,
    /// The unacknowledged transfer to the next primary, and when it was sent.
    handing_over: Option<(Value, Instant)>,
}

impl Node {
    pub(crate) fn new(bug: Option<Bug>, rotation: Option<Duration>) -> Self {
        let now = Instant::now();
        Self {
            bug,
            rotation,
            is_recovered: false,
            name: String::new(),
            names: Vec::new(),
            out: Vec::new(),
            epoch: 0,
            store: None,
            copy: Store::default(),
            primary_since: now,
            handing_over: None,
        }
    }

    /// Restores the state saved by an earlier process.
    pub(crate) fn recover(&mut self, memory: Option<Memory>) {
        let Some(Memory { epoch, store, handing_over }) = memory else { return };
        self.is_recovered = true;
        self.epoch = epoch;
        self.store = store;
        self.handing_over = handing_over.map(|message| (message, Instant::now()));
    }

    /// Returns the state to persist before sending the queued messages, or `None` if nothing needs to be
    /// saved.
    pub(crate) fn memory(&self) -> Option<Memory> {
        let is_forgotten = self.bug == Some(Bug::ForgetsHandOver) && self.store.is_none();
        let is_worth_it = !self.out.is_empty() && !is_forgotten;
        let handing_over = || self.handing_over.as_ref().map(|(message, _)| message.clone());
        is_worth_it.then(|| Memory {
            epoch: self.epoch,
            store: self.store.clone(),
            handing_over: handing_over(),
        })
    }

    /// Drains the queue of outgoing messages.
    pub(crate) fn drain(&mut self) -> std::vec::Drain<'_, Value> {
        self.out.drain(..)
    }

    pub(crate) fn receive(&mut self, line: &str) {
        let Ok(message) = serde_json::from_str::<Value>(line) else { return };
        let source = message["src"].as_str().unwrap_or_default().to_owned();
        let body = message["body"].clone();
        match body["type"].as_str().unwrap_or_default() {
            "init" => self.initialize(&source, &body),
            "forward" => {
                if let Ok(request) = serde_json::from_value(body["request"].clone()) {
                    self.serve(&request, &source);
                }
            }
            "answer" => self.answer(body["client"].as_str().unwrap_or_default(), &body["answer"]),
            "hand_over" => self.take_over(&body),
            "taken_over" => self.handed_over(&body),
            _ => self.request(source, body),
        }
    }

    fn initialize(&mut self, source: &str, body: &Value) {
        self.name = body["node_id"].as_str().unwrap_or_default().to_owned();
        let names = body["node_ids"].as_array().cloned().unwrap_or_default();
        self.names = names.iter().filter_map(|name| name.as_str().map(str::to_owned)).collect();
        if self.name == self.primary() && !self.is_recovered {
            self.store = Some(Store::default());
            self.primary_since = Instant::now();
        }
        self.answer(source, &json!({"type": "init_ok", "in_reply_to": body["msg_id"]}));
    }

    fn primary(&self) -> String {
        self.names[self.epoch % self.names.len()].clone()
    }

    fn send(&mut self, destination: &str, body: &Value) {
        self.out.push(json!({"src": self.name, "dest": destination, "body": body}));
    }

    fn broadcast(&mut self, body: &Value) {
        for name in self.names.clone() {
            if name != self.name {
                self.send(&name, body);
            }
        }
    }

    fn answer(&mut self, client: &str, answer: &Value) {
        self.send(client, answer);
    }

    /// Handles a client request.
    fn request(&mut self, client: String, body: Value) {
        let request = Request { client, msg_id: body["msg_id"].as_u64().unwrap_or_default(), body };
        if self.name == self.primary() {
            self.serve(&request, "");
        } else {
            self.forward(&request);
        }
    }

    fn forward(&mut self, request: &Request) {
        self.send(&self.primary(), &json!({"type": "forward", "request": request}));
    }

    /// Executes a request as the primary. The response is sent back through `forwarder`, if there is one.
    fn serve(&mut self, request: &Request, forwarder: &str) {
        // If this node is not the primary, let the client time out. An error would be wrong, because the
        // request may already have been executed.
        let Some(store) = &mut self.store else { return };
        let known = store.known_answer(request);
        if known == Some(Value::Null) {
            return;
        }
        let mut answer = known.unwrap_or_else(|| store.apply(request));
        store.remember(request, &answer);
        answer["in_reply_to"] = json!(request.msg_id);
        self.reply(&request.client, forwarder, &answer);
    }

    fn reply(&mut self, client: &str, forwarder: &str, answer: &Value) {
        if forwarder.is_empty() {
            self.answer(client, answer);
        } else {
            self.send(forwarder, &json!({"type": "answer", "client": client, "answer": answer}));
        }
    }

    /// Transfers the store when rotation is due, and retransmits it until it is acknowledged.
    pub(crate) fn tick(&mut self, now: Instant) {
        if let Some((message, sent)) = &self.handing_over {
            if now >= *sent + RETRY {
                let message = message.clone();
                self.hand_over(message, now);
            }
            return;
        }
        let is_time = self.rotation.is_some_and(|rotation| now >= self.primary_since + rotation);
        if !is_time || self.names.len() < 2 {
            return;
        }
        let Some(store) = self.store.take() else { return };
        let handed = if self.bug == Some(Bug::LostOnLeaderChange) { &self.copy } else { &store };
        self.epoch += 1;
        let message = json!({"type": "hand_over", "epoch": self.epoch, "store": handed});
        self.hand_over(message, now);
    }

    fn hand_over(&mut self, message: Value, now: Instant) {
        self.send(&self.primary(), &message);
        self.handing_over = Some((message, now));
    }

    /// Handles an incoming store transfer, which may be a duplicate.
    fn take_over(&mut self, body: &Value) {
        let epoch = epoch_of(body);
        if epoch > self.epoch {
            self.epoch = epoch;
            self.store = serde_json::from_value(body["store"].clone()).ok();
            self.copy = self.store.clone().unwrap_or_default();
            self.primary_since = Instant::now();
        }
        self.broadcast(&json!({"type": "taken_over", "epoch": epoch}));
    }

    /// Handles the announcement that another node is the primary in a newer epoch.
    fn handed_over(&mut self, body: &Value) {
        let epoch = epoch_of(body);
        if self.handing_over.is_some() && epoch >= self.epoch {
            self.handing_over = None;
        }
        // If this node owns the store, the message is stale.
        if self.store.is_none() {
            self.epoch = self.epoch.max(epoch);
        }
    }
}

fn epoch_of(body: &Value) -> usize {
    body["epoch"].as_u64().and_then(|epoch| usize::try_from(epoch).ok()).unwrap_or_default()
}
