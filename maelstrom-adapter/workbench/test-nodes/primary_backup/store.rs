//! The store of the primary: the values, and the last answer to each client.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// A request of a client, as nodes forward it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Request {
    pub(crate) client: String,
    pub(crate) msg_id: u64,
    /// The body of the client's message.
    pub(crate) body: Value,
}

/// The values by key, and the last answers. With these, a request that arrives again is not executed again.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Store {
    values: BTreeMap<String, Value>,
    answers: BTreeMap<String, (u64, Value)>,
}

impl Store {
    /// Returns the answer if this request was answered before, or null if it is older than the last one.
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

    /// Executes the request, and returns the answer without ids.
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
                Some(_) => json!({"type": "error", "code": 22, "text": "it holds another value"}),
            },
            other => json!({"type": "error", "code": 10, "text": format!("{other} is not supported")}),
        }
    }
}

fn missing() -> Value {
    json!({"type": "error", "code": 20, "text": "there is no such key"})
}
