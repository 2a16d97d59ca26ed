//! Maelstrom's workload `txn-rw-register`: transactions that read and write registers, with strict
//! serializability.
//!
//! As in the example `txn_list_append`, all nodes execute the same transactions one after another, in an
//! order on which they have agreed. So each transaction sees the writes of all earlier ones, including those
//! that were sent to other nodes.
//!
//! The price is that a node without a majority cannot answer. The example `txn_rw_register_available` always
//! answers, and guarantees less: a transaction may see old values. The right choice depends on what a wrong
//! answer costs.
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

/// The action, the register, and the value. For a read, the value is `null`, and the answer has the value of
/// the register instead.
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
