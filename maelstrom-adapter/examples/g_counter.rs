//! Maelstrom's workload `g-counter`: a counter that only grows, stored in the service `seq-kv`.
//!
//! `seq-kv` is sequentially consistent: all nodes see the same changes in the same order, but **a read may
//! return an old value**, of any age. A node that only reads the counter could return an old value forever. A
//! successful compare-and-set is never based on an old value: each value of the key is replaced once, by one
//! node. So the changes form a chain, and a new one can only be at its end. That is why this node also
//! *writes* in order to read. The value contains a number that every change increases, so no value is ever
//! repeated.
//!
//! Two things save time. Each node adds up what it was told to add, and writes its total. And all requests
//! that arrive during a change share the next one. If the answer to a change is lost, the node can write the
//! same total again without any harm.
//!
//! `cargo workbench test -w g-counter --node-count 3 --rate 100 --time-limit 20 --nemesis partition`

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::{Duration, UNIX_EPOCH};

use maelstrom::{Error, ErrorCode, Node, Result};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::json;

#[derive(Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
enum Request {
    Add { delta: u64 },
    Read,
}

/// The value of the key.
#[derive(Default, Serialize, Deserialize)]
struct Counter {
    changes: u64,
    totals: BTreeMap<String, u64>,
}

#[derive(Default)]
struct State {
    /// When this process began. If it is started again, it counts from 0, and has its own new total.
    start: Duration,
    /// The sum of everything that this node was told to add.
    total: AtomicU64,
    /// How many changes this node has begun.
    begun: AtomicU64,
    /// The last change that succeeded, and the sum after it.
    last: Mutex<(u64, u64)>,
}

impl State {
    /// Returns the sum of everything that was added on any node before this call.
    fn sum(&self, node: &Node) -> Result<u64> {
        let begun = self.begun.load(SeqCst);
        let mut last = self.last.lock();
        if last.0 <= begun {
            let number = self.begun.fetch_add(1, SeqCst) + 1;
            let store = node.seq_kv().with_timeout(Duration::from_secs(4));
            let counter = store.update("counter", |counter: Option<Counter>| {
                let mut counter = counter.unwrap_or_default();
                counter.changes += 1;
                let own = format!("{} since {:?}", node.name(), self.start);
                counter.totals.insert(own, self.total.load(SeqCst));
                counter
            })?;
            *last = (number, counter.totals.values().sum());
        }
        Ok(last.1)
    }
}

fn main() -> Result {
    let state = State { start: UNIX_EPOCH.elapsed().unwrap_or_default(), ..State::default() };
    maelstrom::run(move |node, request| match request {
        Request::Add { delta } => {
            state.total.fetch_add(delta, SeqCst);
            // The total is not reduced again, and a later change will write it.
            let unknown = |error: Error| Error::new(ErrorCode::Crash, format!("added later: {error}"));
            state.sum(node).map_err(unknown)?;
            Ok(json!({}))
        }
        Request::Read => Ok(json!({ "value": state.sum(node)? })),
    })
}
