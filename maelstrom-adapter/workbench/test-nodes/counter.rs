//! The test node for `g-counter` and `pn-counter`.

use clap::ValueEnum;
use maelstrom::{Error, ErrorCode};
use serde::Deserialize;
use serde_json::json;

use crate::central;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Bug {
    /// Nodes do not replicate their state.
    KeepsToItself,
    /// Additions are applied twice, as if retried without deduplication.
    CountsTwice,
    /// The counter never decreases.
    NeverShrinks,
    /// Some additions are rejected but still applied.
    AddsWhatItRejects,
}

#[derive(Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
enum Request {
    Add { delta: i64 },
    Read {},
}

pub(crate) fn run(bug: Option<Bug>) -> maelstrom::Result {
    central::run(bug == Some(Bug::KeepsToItself), move |value: &mut i64, request| match request {
        Request::Add { delta } => {
            *value += match bug {
                Some(Bug::CountsTwice) => 2 * delta,
                Some(Bug::NeverShrinks) => delta.max(0),
                Some(Bug::KeepsToItself | Bug::AddsWhatItRejects) | None => delta,
            };
            if bug == Some(Bug::AddsWhatItRejects) && delta > 2 {
                return Err(Error::new(ErrorCode::TemporarilyUnavailable, "delta too large"));
            }
            Ok(json!({}))
        }
        Request::Read {} => Ok(json!({ "value": value })),
    })
}
