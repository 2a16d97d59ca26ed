//! Maelstrom's workload `txn-rw-register` with the isolation level read committed: every node executes
//! transactions alone, even if it is cut off.
//!
//! *Read committed* means that a transaction does not see unfinished or aborted writes of others, and that
//! the writes of two transactions are never mixed. It does not limit how old the values may be that a
//! transaction reads. So a node does not have to ask the others:
//!
//! - A node executes one transaction at a time, on its own registers. Nobody sees half of a transaction.
//! - Each transaction has a timestamp: a counter, and the node's name to distinguish transactions with the
//!   same count. If there are two writes to a register, all nodes keep the one with the later timestamp, no
//!   matter in which order they receive them.
//! - A node's counter is always higher than all timestamps that it has seen (a Lamport clock). So a
//!   transaction has a later timestamp than those whose writes it has read, and there can be no cycle in
//!   which each of two transactions comes before the other.
//!
//! Writes are sent to the others in small batches. Each batch is sent again until it is acknowledged. The
//! example `txn_rw_register` guarantees strict serializability, and needs a majority for it.
//!
//! `cargo workbench test -w txn-rw-register --bin target/release/examples/txn_rw_register_available --node-count 2 --concurrency 2n --rate 1000 --time-limit 20 --consistency-models read-committed --availability total --nemesis partition`

use std::collections::HashMap;
use std::time::Duration;

use maelstrom::{Error, ErrorCode};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

type Timestamp = (u64, String);

#[derive(Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
enum Request {
    Init,
    /// The steps are `["r", key, null]` and `["w", key, value]`.
    Txn {
        txn: Vec<(String, Value, Value)>,
    },
    /// Between nodes: registers, with their values and the timestamps of the transactions that wrote them.
    Merge {
        writes: Vec<(Value, Value, Timestamp)>,
    },
    /// From a node to itself: it is time to send the new writes.
    Share,
}

#[derive(Default)]
struct Store {
    clock: u64,
    registers: HashMap<Value, (Value, Timestamp)>,
    news: Vec<(Value, Value, Timestamp)>,
}

impl Store {
    fn write(&mut self, key: Value, value: Value, time: Timestamp) {
        self.clock = self.clock.max(time.0);
        if self.registers.get(&key).is_none_or(|(_, last)| *last <= time) {
            self.registers.insert(key, (value, time));
        }
    }
}

fn main() -> maelstrom::Result {
    let store = Mutex::new(Store::default());
    maelstrom::run(move |node, request| {
        let mut store = store.lock();
        match request {
            Request::Init => node.every(Duration::from_millis(50), Request::Share),
            Request::Txn { mut txn } => {
                if let Some((step, ..)) = txn.iter().find(|(step, ..)| step != "r" && step != "w") {
                    return Err(Error::new(ErrorCode::NotSupported, format!("there is no step {step:?}")));
                }
                let time = (store.clock + 1, node.name().to_owned());
                for (step, key, value) in &mut txn {
                    if step == "r" {
                        *value = store.registers.get(key).map_or(Value::Null, |(value, _)| value.clone());
                    } else {
                        store.write(key.clone(), value.clone(), time.clone());
                        store.news.push((key.clone(), value.clone(), time.clone()));
                    }
                }
                return Ok(json!({ "txn": txn }));
            }
            Request::Merge { writes } => {
                for (key, value, time) in writes {
                    store.write(key, value, time);
                }
            }
            Request::Share if store.news.is_empty() => {}
            Request::Share => {
                let writes = Request::Merge { writes: std::mem::take(&mut store.news) };
                for other in node.others() {
                    node.deliver(other, &writes);
                }
            }
        }
        Ok(json!({}))
    })
}
