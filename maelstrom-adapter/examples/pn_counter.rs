//! Maelstrom's `pn-counter` workload: an eventually consistent counter that supports increments and
//! decrements.
//!
//! As in the `g_set` example, nodes merge their states, so lost, duplicated and delayed messages are
//! harmless. Plain sums cannot be merged, though: if one node has 5 and another has 7, there is no way to
//! tell which increments are in both. Each node therefore keeps separate totals of its own increments and
//! decrements, plus a copy of every peer's totals. A total only grows and is only modified by its owner, so
//! the larger of two copies is the newer one. The counter's value is the sum over all nodes.
//!
//! A single total per node would not work: it could decrease, so the larger copy would not always be the
//! newer one.
//!
//! `cargo workbench test -w pn-counter --rate 100 --time-limit 30 --availability total --nemesis partition`

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::json;

#[derive(Clone, Copy, Default, Serialize, Deserialize)]
struct Totals {
    added: i64,
    subtracted: i64,
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
enum Request {
    Init,
    Add {
        delta: i64,
    },
    Read,
    /// From a peer: its latest copy of every node's totals.
    Merge {
        totals: HashMap<String, Totals>,
    },
    /// Timer: sends the totals to all peers.
    Share,
}

fn main() -> maelstrom::Result {
    let totals = Mutex::new(HashMap::<String, Totals>::new());
    maelstrom::run(move |node, request| {
        let mut totals = totals.lock();
        match request {
            Request::Init => node.every(Duration::from_secs(1), Request::Share),
            Request::Add { delta } => {
                let own = totals.entry(node.name().to_owned()).or_default();
                own.added += delta.max(0);
                own.subtracted -= delta.min(0);
            }
            Request::Read => {
                let value: i64 = totals.values().map(|totals| totals.added - totals.subtracted).sum();
                return Ok(json!({ "value": value }));
            }
            Request::Merge { totals: others } => {
                for (name, other) in others {
                    let known = totals.entry(name).or_default();
                    known.added = known.added.max(other.added);
                    known.subtracted = known.subtracted.max(other.subtracted);
                }
            }
            Request::Share => node.broadcast(Request::Merge { totals: totals.clone() }),
        }
        Ok(json!({}))
    })
}
