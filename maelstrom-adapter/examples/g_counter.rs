//! Maelstrom's `g-counter` workload: a grow-only counter, stored in the `seq-kv` service.
//!
//! `seq-kv` is sequentially consistent: all nodes see the same updates in the same order, but **reads may be
//! arbitrarily stale**. A node that only reads the counter could return a stale value forever. A successful
//! compare-and-set, however, is never based on a stale value: each value is replaced only once, so the
//! updates form a chain that can only grow at its end. This node therefore *writes* in order to read. The
//! value includes a version number that every update increments, so no value ever recurs.
//!
//! There are two optimizations: each node accumulates its increments locally and writes only its total, and
//! all requests that arrive during an update are batched into the next one. Writing a total is idempotent, so
//! it is safe to retry after a lost response.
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

/// The value stored in `seq-kv`.
#[derive(Default, Serialize, Deserialize)]
struct Counter {
    changes: u64,
    totals: BTreeMap<String, u64>,
}

#[derive(Default)]
struct State {
    /// The process start time. A restarted process counts from 0, so it needs a separate total.
    start: Duration,
    /// The sum of all increments that this node has received.
    total: AtomicU64,
    /// The number of updates that this node has started.
    begun: AtomicU64,
    /// The sequence number of the last successful update, and the resulting sum.
    last: Mutex<(u64, u64)>,
}

impl State {
    /// Returns the sum of all increments completed on any node before this call.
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
            // The error must be indefinite: the increment is not rolled back, so a later update will write
            // it.
            let unknown = |error: Error| Error::new(ErrorCode::Crash, format!("increment deferred: {error}"));
            state.sum(node).map_err(unknown)?;
            Ok(json!({}))
        }
        Request::Read => Ok(json!({ "value": state.sum(node)? })),
    })
}
