//! Maelstrom's `txn-rw-register` workload: strictly serializable transactions that read and write registers.
//!
//! As in the `txn_list_append` example, all nodes execute the same transactions serially, in an agreed order.
//! Each transaction therefore sees all earlier writes, including those submitted to other nodes.
//!
//! The trade-off is that a node cannot respond unless it can reach a majority. The
//! `txn_rw_register_available` example always responds, but may return stale values. The right choice depends
//! on the cost of a stale read.
//!
//! `cargo workbench test -w txn-rw-register --rate 100 --time-limit 30 --nemesis partition`

use std::collections::HashMap;

use maelstrom_adapter::{Replicated, Result};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

#[derive(Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
enum Command {
    Txn { txn: Vec<Step<Action>> },
}

/// An `(action, key, value)` triple. For a read, the value is `null` in the request and the register's value
/// in the response.
#[derive(Serialize, Deserialize)]
struct Step<A>(A, Value, Value);

#[derive(Clone, Copy, Serialize, Deserialize)]
enum Action {
    #[serde(rename = "r")]
    Read,
    #[serde(rename = "w")]
    Write,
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
struct Registers(HashMap<Value, Value>);

impl Replicated for Registers {
    type Command = Command;
    type Reply = Result<Value>;
    type Query = Query;
    type Answer = Result<Value>;

    fn apply(&mut self, command: Command) -> Self::Reply {
        let Command::Txn { mut txn } = command;
        for Step(action, key, value) in &mut txn {
            match action {
                Action::Read => *value = json!(self.0.get(key)),
                Action::Write => drop(self.0.insert(key.clone(), value.clone())),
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
    maelstrom_adapter::run(Registers::default())
}
