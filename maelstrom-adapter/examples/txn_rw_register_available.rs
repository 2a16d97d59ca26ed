//! Maelstrom's `txn-rw-register` workload with read committed isolation: every node executes transactions
//! locally, even during a partition.
//!
//! *Read committed* means that a transaction never sees another's uncommitted or aborted writes, and that two
//! transactions' writes are never interleaved. Reads may be arbitrarily stale, so nodes need not coordinate:
//!
//! - A node executes one transaction at a time on its local registers, so partial results are never visible.
//! - Each transaction has a timestamp: a counter, with the node name as a tiebreaker. Of two writes to a
//!   register, all nodes keep the one with the later timestamp, regardless of arrival order.
//! - A node's counter always exceeds all timestamps that it has seen (a Lamport clock). A transaction thus
//!   has a later timestamp than any transaction that it read from, which rules out dependency cycles.
//!
//! Writes are replicated in small batches, which are retransmitted until acknowledged. In contrast, the
//! `txn_rw_register` example guarantees strict serializability, but requires a majority.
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
    /// From a peer: a batch of `(key, value, timestamp)` writes.
    Merge {
        writes: Vec<(Value, Value, Timestamp)>,
    },
    /// Timer: sends new writes to all peers.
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
                    return Err(Error::new(ErrorCode::NotSupported, format!("unsupported step {step:?}")));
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
