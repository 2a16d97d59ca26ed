//! Maelstrom's `g-set` workload: a grow-only set. Eventually, all nodes have all elements.
//!
//! Each node adds elements to its local set, and periodically sends the set to its peers, which merge it into
//! theirs. Set union is commutative and idempotent, so lost, duplicated and delayed messages are harmless,
//! and no acknowledgments are needed. A partitioned node keeps working, and catches up with the first message
//! after the partition heals. A data type that can be merged like this is called a CRDT (conflict-free
//! replicated data type).
//!
//! Sending the whole set each time only suits small sets. The `broadcast` example sends only what a peer is
//! missing.
//!
//! `cargo workbench test -w g-set --rate 100 --time-limit 30 --availability total --nemesis partition`

use std::collections::HashSet;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

#[derive(Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
enum Request {
    Init,
    Add {
        element: Value,
    },
    Read,
    /// From a peer: its entire set.
    Merge {
        set: HashSet<Value>,
    },
    /// Timer: sends the set to all peers.
    Share,
}

fn main() -> maelstrom::Result {
    let set = Mutex::new(HashSet::new());
    maelstrom::run(move |node, request| {
        let mut set = set.lock();
        match request {
            Request::Init => node.every(Duration::from_secs(1), Request::Share),
            Request::Add { element } => drop(set.insert(element)),
            Request::Read => return Ok(json!({ "value": *set })),
            Request::Merge { set: others } => set.extend(others),
            Request::Share => node.broadcast(Request::Merge { set: set.clone() }),
        }
        Ok(json!({}))
    })
}
