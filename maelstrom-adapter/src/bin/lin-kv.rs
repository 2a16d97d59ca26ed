//! Maelstrom's workload `lin-kv`: a linearizable key-value store.
//!
//! Linearizable means that every client sees the latest value, no matter which node it asks. A single node
//! cannot guarantee this alone, because another node may have accepted a newer write. So the nodes first
//! agree on one order of all requests, with the consensus protocol Raft, and then each of them executes the
//! same requests in the same order. A majority of the nodes is enough for that. Nodes without a majority
//! wait, and give no answer rather than an old one.
//!
//! Reads change nothing, so they need no place in that order and are answered by `query`. The node only asks
//! a majority whether its state is current.
//!
//! `cargo workbench test -w lin-kv --concurrency 2n --rate 100 --time-limit 30 --nemesis partition`

use std::collections::HashMap;

use maelstrom_adapter::{Error, ErrorCode, Replicated, Result};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

#[derive(Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
enum Command {
    Write {
        key: Value,
        value: Value,
    },
    Cas {
        key: Value,
        from: Value,
        to: Value,
        #[serde(default)]
        create_if_not_exists: bool,
    },
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
enum Query {
    Read { key: Value },
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Store {
    values: HashMap<Value, Value>,
}

impl Store {
    fn read(&self, key: &Value) -> Result<&Value> {
        let missing = || Error::new(ErrorCode::KeyDoesNotExist, format!("there is no key {key}"));
        self.values.get(key).ok_or_else(missing)
    }
}

impl Replicated for Store {
    type Command = Command;
    type Reply = Result<Value>;
    type Query = Query;
    type Answer = Result<Value>;

    fn apply(&mut self, command: Command) -> Self::Reply {
        match command {
            Command::Write { key, value } => {
                self.values.insert(key, value);
            }
            Command::Cas { key, from, to, create_if_not_exists } => {
                match self.read(&key) {
                    Ok(value) if *value != from => {
                        let text = format!("the key {key} has the value {value}, not {from}");
                        return Err(Error::new(ErrorCode::PreconditionFailed, text));
                    }
                    Err(missing) if !create_if_not_exists => return Err(missing),
                    _ => {}
                }
                self.values.insert(key, to);
            }
        }
        Ok(json!({}))
    }

    fn query(&self, query: Query) -> Self::Answer {
        let Query::Read { key } = query;
        Ok(json!({ "value": self.read(&key)? }))
    }
}

fn main() -> Result {
    maelstrom_adapter::run(Store::default())
}
