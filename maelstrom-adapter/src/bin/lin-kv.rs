//! Maelstrom's `lin-kv` workload: a linearizable key-value store.
//!
//! Linearizability means that every client sees the latest value, whichever node it contacts. A node cannot
//! guarantee this on its own, because another node may have accepted a newer write. The nodes therefore use
//! the Raft consensus protocol to agree on a total order of requests, and each executes them in that order.
//! This requires only a majority. A node that cannot reach a majority waits rather than return a stale value.
//!
//! Reads bypass the Raft log and are served by `query`. The node only confirms with a majority that its state
//! is up to date.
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
        let missing = || Error::new(ErrorCode::KeyDoesNotExist, format!("key {key} does not exist"));
        self.values.get(key).ok_or_else(missing)
    }
}

impl Replicated for Store {
    type Command = Command;
    type Reply = Result<Value>;
    type Query = Query;
    type Answer = Result<Value>;

    // Commands are quick, so they need no thread of their own.
    const MAY_BLOCK: bool = false;

    fn apply(&mut self, command: Command) -> Self::Reply {
        match command {
            Command::Write { key, value } => {
                self.values.insert(key, value);
            }
            Command::Cas { key, from, to, create_if_not_exists } => {
                match self.read(&key) {
                    Ok(value) if *value != from => {
                        let text = format!("expected {from} for key {key}, found {value}");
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
