//! Maelstrom's workload `pn-counter`: a counter that can be increased and decreased. In the end, all nodes
//! have the same value.
//!
//! As in the example `g_set`, nodes merge what they know, so that lost, duplicated and late messages do no
//! harm. But two sums cannot be merged: if one node has 5 and another has 7, nobody knows which additions are
//! in both. So each node keeps two totals of its own, one for everything that it has added and one for
//! everything that it has subtracted, and a copy of the totals of the others. Totals only grow, and only
//! their own node changes them. So if there are two copies, the larger one is newer. The value of the counter
//! is the sum over all nodes.
//!
//! With only one total for each node, the total could also decrease. Then the larger copy would not always be
//! the newer one.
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
    /// Between nodes: the totals of all nodes, as far as the sender knows them.
    Merge {
        totals: HashMap<String, Totals>,
    },
    /// From a node to itself: it is time to send the totals.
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
