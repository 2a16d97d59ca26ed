//! The test node for `unique-ids`.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::SystemTime;

use clap::ValueEnum;
use serde::Deserialize;
use serde_json::json;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Bug {
    /// Uses a local counter without the node name, so IDs collide across nodes.
    OnlyCounts,
    /// Assumes that the current time in seconds is unique.
    TrustsTheClock,
}

#[derive(Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
enum Request {
    Generate {},
}

pub(crate) fn run(bug: Option<Bug>) -> maelstrom::Result {
    let count = AtomicU64::new(0);
    maelstrom::run(move |node, Request::Generate {}| {
        let number = count.fetch_add(1, Ordering::Relaxed);
        let id = match bug {
            None => format!("{}-{number}", node.name()),
            Some(Bug::OnlyCounts) => number.to_string(),
            Some(Bug::TrustsTheClock) => {
                let time = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
                format!("{}-{}", node.name(), time.as_secs())
            }
        };
        Ok(json!({ "id": id }))
    })
}
