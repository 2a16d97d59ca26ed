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
enum Request {
    Txn { txn: Vec<Step> },
}

/// The action, the register, and the value. For a read, the value is `null`, and the answer has the value of
/// the register instead.
#[derive(Serialize, Deserialize)]
struct Step(Action, Value, Value);

#[derive(Clone, Copy, Serialize, Deserialize)]
enum Action {
    #[serde(rename = "r")]
    Read,
    #[serde(rename = "w")]
    Write,
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Registers(HashMap<Value, Value>);

impl Replicated for Registers {
    type Command = Request;
    type Reply = Result<Value>;

    fn apply(&mut self, request: Request) -> Self::Reply {
        let Request::Txn { mut txn } = request;
        for Step(action, key, value) in &mut txn {
            match action {
                Action::Read => *value = json!(self.0.get(key)),
                Action::Write => drop(self.0.insert(key.clone(), value.clone())),
            }
        }
        Ok(json!({ "txn": txn }))
    }

    /// Transactions that only read need no place in the order.
    fn query(&self, request: &Request) -> Option<Self::Reply> {
        let Request::Txn { txn } = request;
        let read = |Step(action, key, _): &Step| match action {
            Action::Read => Some(Step(*action, key.clone(), json!(self.0.get(key)))),
            Action::Write => None,
        };
        let txn: Vec<Step> = txn.iter().map(read).collect::<Option<_>>()?;
        Some(Ok(json!({ "txn": txn })))
    }
}

fn main() -> Result {
    maelstrom_adapter::run(Registers::default())
}
