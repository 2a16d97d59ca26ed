//! Maelstrom's `unique-ids` workload: every node generates globally unique IDs.
//!
//! A shared counter would work, but would be unavailable to a partitioned node. In this example, nodes never
//! communicate, so they can always respond. An ID is an integer with three parts, as in Twitter's Snowflake:
//!
//! | bits | part | reason |
//! |---|---|---|
//! | 41 | milliseconds since 1970 | a restarted node does not remember which IDs it used |
//! | 12 | a sequence number | a node generates many IDs per millisecond |
//! | 10 | the node's index in the cluster | other nodes generate IDs concurrently |
//!
//! If the sequence number overflows or the clock goes backward, the node keeps counting from its last ID. A
//! duplicate is only possible if the clock goes backward while the node is down.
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
    // The last ID's timestamp and sequence number, packed into one integer.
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
