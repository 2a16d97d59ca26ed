//! The test node for `broadcast` and `g-set`.

use clap::ValueEnum;
use serde::Deserialize;
use serde_json::json;

use crate::central;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Bug {
    /// Nodes do not replicate their state.
    KeepsToItself,
    /// Only the most recent elements are retained.
    ForgetsOldOnes,
    /// Elements are added twice, as if retried without deduplication.
    RepeatsItself,
}

#[derive(Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
enum Request {
    #[serde(alias = "broadcast")]
    Add {
        #[serde(alias = "message")]
        element: u32,
    },
    Read {},
}

/// Runs the node. Read replies list the elements under `field`.
pub(crate) fn run(field: &'static str, bug: Option<Bug>) -> maelstrom::Result {
    const ROOM: usize = 10;
    central::run(bug == Some(Bug::KeepsToItself), move |elements: &mut Vec<u32>, request| match request {
        Request::Add { element } => {
            elements.push(element);
            match bug {
                Some(Bug::ForgetsOldOnes) => drop(elements.drain(..elements.len().saturating_sub(ROOM))),
                Some(Bug::RepeatsItself) => elements.push(element),
                Some(Bug::KeepsToItself) | None => {}
            }
            Ok(json!({}))
        }
        Request::Read {} => Ok(json!({ field: elements })),
    })
}
