//! Maelstrom's `txn-list-append` workload: strictly serializable transactions that read and append to lists.
//!
//! Strict serializability means that transactions appear to run serially, each after all those that completed
//! before it started. Databases that run transactions concurrently need locks or conflict detection to
//! achieve this. Here, transactions really do run serially: the nodes use the Raft consensus protocol to
//! agree on a total order, and each node executes them in that order. No transaction ever has to abort.
//!
//! Read-only transactions bypass the Raft log. They are served by `query` once a majority has confirmed that
//! this node's state is up to date.
//!
//! `cargo workbench test -w txn-list-append --rate 100 --time-limit 30 --nemesis partition`

use std::collections::HashMap;

use maelstrom_adapter::{Replicated, Result};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

#[derive(Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
enum Command {
    Txn { txn: Vec<Step<Action>> },
}

/// An `(action, key, element)` triple. For a read, the element is `null` in the request and the whole list in
/// the response.
#[derive(Serialize, Deserialize)]
struct Step<A>(A, Value, Value);

#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Action {
    #[serde(rename = "r")]
    Read,
    Append,
}

/// A read-only transaction. One that writes does not parse as this type, so it becomes a [`Command`].
#[derive(Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
enum Query {
    Txn { txn: Vec<Step<ReadOnly>> },
}

#[derive(Serialize, Deserialize)]
enum ReadOnly {
    #[serde(rename = "r")]
    Read,
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Lists(HashMap<Value, Vec<Value>>);

impl Replicated for Lists {
    type Command = Command;
    type Reply = Result<Value>;
    type Query = Query;
    type Answer = Result<Value>;

    fn apply(&mut self, command: Command) -> Self::Reply {
        let Command::Txn { mut txn } = command;
        for Step(action, key, value) in &mut txn {
            match action {
                Action::Read => *value = json!(self.0.get(key)),
                Action::Append => self.0.entry(key.clone()).or_default().push(value.clone()),
            }
        }
        Ok(json!({ "txn": txn }))
    }

    fn query(&self, query: Query) -> Self::Answer {
        let Query::Txn { mut txn } = query;
        for Step(ReadOnly::Read, key, value) in &mut txn {
            *value = json!(self.0.get(key));
        }
        Ok(json!({ "txn": txn }))
    }
}

fn main() -> Result {
    maelstrom_adapter::run(Lists::default())
}
