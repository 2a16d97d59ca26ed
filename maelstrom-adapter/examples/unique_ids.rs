//! Maelstrom's workload `unique-ids`: every node generates ids, and no two of them are ever equal.
//!
//! A shared counter would work, but a node that is cut off from the others could not use it. In this example,
//! a node does not ask any other node, so it can always answer. An id is a number with three parts, as in
//! Twitter's Snowflake:
//!
//! | bits | part | reason |
//! |---|---|---|
//! | 41 | milliseconds since 1970 | if the node is restarted, it has forgotten which ids it has used |
//! | 12 | a sequence number | the node generates many ids in a millisecond |
//! | 10 | the node's position among all nodes | other nodes generate ids at the same time |
//!
//! If there are more ids in a millisecond than sequence numbers, or if the clock goes back, the node
//! continues to count from its last id. An id could only be repeated if the clock goes back while the node is
//! down.
//!
//! `cargo workbench test -w unique-ids --node-count 3 --rate 1000 --time-limit 30 --availability total --nemesis partition`

use std::time::UNIX_EPOCH;

use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::json;

#[derive(Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
enum Request {
    Generate,
}

fn main() -> maelstrom::Result {
    // The milliseconds and the sequence number of the last id, as one number.
    let last = Mutex::new(0);
    maelstrom::run(move |node, request| match request {
        Request::Generate => {
            let clock = UNIX_EPOCH.elapsed().unwrap_or_default();
            let milliseconds = clock.as_secs() * 1000 + u64::from(clock.subsec_millis());
            let place = node.names().iter().position(|name| name == node.name()).unwrap_or_default() as u64;
            let mut last = last.lock();
            *last = (milliseconds << 12).max(*last + 1);
            Ok(json!({ "id": *last << 10 | place }))
        }
    })
}
