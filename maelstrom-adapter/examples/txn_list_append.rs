//! Maelstrom's workload `txn-list-append`: transactions that read lists and append to them, with strict
//! serializability.
//!
//! Strictly serializable means that the transactions seem to run one after another, and that a transaction
//! comes after all others that ended before it began. Databases that run transactions concurrently need locks
//! or conflict checks for that. Here, the transactions really run one after another: the nodes agree on one
//! order of all transactions, with the consensus protocol Raft, and each node executes them in this order. No
//! transaction ever has to be aborted.
//!
//! Transactions that only read need no place in that order. They are answered by `query`, after a majority
//! has confirmed that this node's state is current.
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

/// The action, the list, and the element. For a read, the element is `null`, and the answer has the whole
/// list instead.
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
