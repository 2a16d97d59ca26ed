//! Maelstrom's workload `g-set`: a set that only grows. In the end, all nodes have all elements.
//!
//! Each node adds elements to its own set, and regularly sends this set to the others, which add the elements
//! that they do not have. It does not matter if such a message is lost, arrives twice, or arrives late: the
//! union of two sets is the same in any order, and a second copy changes nothing. So no message needs an
//! answer. A node that is cut off keeps working, and catches up with the first message that arrives again.
//! Data that can be merged like this is called a CRDT, a conflict-free replicated data type.
//!
//! The whole set is sent each time, which is only suitable for small sets. The example `broadcast` only sends
//! what the others lack.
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
    /// Between nodes: all elements that the sender has.
    Merge {
        set: HashSet<Value>,
    },
    /// From a node to itself: it is time to send the set.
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
