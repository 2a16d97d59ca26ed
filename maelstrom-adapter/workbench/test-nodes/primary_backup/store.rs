//! The primary's key-value store, with request deduplication.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// A client request, as forwarded between nodes.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Request {
    pub(crate) client: String,
    pub(crate) msg_id: u64,
    /// The body of the client's message.
    pub(crate) body: Value,
}

/// The key-value data, plus the last response to each client for deduplication.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Store {
    values: BTreeMap<String, Value>,
    answers: BTreeMap<String, (u64, Value)>,
}

impl Store {
    /// Returns the cached response for a duplicate request, or null if the request is older than the client's
    /// latest.
    pub(crate) fn known_answer(&self, request: &Request) -> Option<Value> {
        let (msg_id, answer) = self.answers.get(&request.client)?;
        match request.msg_id.cmp(msg_id) {
            std::cmp::Ordering::Less => Some(Value::Null),
            std::cmp::Ordering::Equal => Some(answer.clone()),
            std::cmp::Ordering::Greater => None,
        }
    }

    pub(crate) fn remember(&mut self, request: &Request, answer: &Value) {
        self.answers.insert(request.client.clone(), (request.msg_id, answer.clone()));
    }

    /// Executes the request and returns the response, without message IDs.
    pub(crate) fn apply(&mut self, request: &Request) -> Value {
        let key = request.body["key"].to_string();
        match request.body["type"].as_str().unwrap_or_default() {
            "read" => match self.values.get(&key) {
                Some(value) => json!({"type": "read_ok", "value": value}),
                None => missing(),
            },
            "write" => {
                self.values.insert(key, request.body["value"].clone());
                json!({"type": "write_ok"})
            }
            "cas" => match self.values.get_mut(&key) {
                None => missing(),
                Some(value) if *value == request.body["from"] => {
                    *value = request.body["to"].clone();
                    json!({"type": "cas_ok"})
                }
                Some(_) => json!({"type": "error", "code": 22, "text": "value does not match"}),
            },
            other => json!({"type": "error", "code": 10, "text": format!("{other} is not supported")}),
        }
    }
}

fn missing() -> Value {
    json!({"type": "error", "code": 20, "text": "key does not exist"})
}
