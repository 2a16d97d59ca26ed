//! The test node for `lin-kv`.

use std::collections::BTreeMap;

use clap::ValueEnum;
use maelstrom::{Error, ErrorCode};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::central;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Bug {
    /// Each node has its own store.
    KeepsToItself,
    /// Some reads are served from a stale copy.
    StaleReads,
    /// Some writes are acknowledged without being executed.
    LosesWrites,
    /// Compare-and-swap skips the comparison.
    OnlySets,
    /// Reads and compare-and-swaps are rejected.
    OnlyWrites,
}

#[derive(Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
enum Request {
    Read { key: Value },
    Write { key: Value, value: Value },
    Cas { key: Value, from: Value, to: Value },
}

#[derive(Default)]
struct State {
    store: BTreeMap<String, Value>,
    copy: BTreeMap<String, Value>,
    requests: u64,
}

pub(crate) fn run(bug: Option<Bug>) -> maelstrom::Result {
    central::run(bug == Some(Bug::KeepsToItself), move |state: &mut State, request| state.serve(request, bug))
}

impl State {
    fn serve(&mut self, request: Request, bug: Option<Bug>) -> maelstrom::Result<Value> {
        self.requests += 1;
        if self.requests.is_multiple_of(50) {
            self.copy.clone_from(&self.store);
        }
        match request {
            Request::Read { .. } | Request::Cas { .. } if bug == Some(Bug::OnlyWrites) => {
                Err(Error::new(ErrorCode::TemporarilyUnavailable, "temporarily unavailable"))
            }
            Request::Read { key } => {
                let is_stale = bug == Some(Bug::StaleReads) && self.requests.is_multiple_of(2);
                let store = if is_stale { &self.copy } else { &self.store };
                Ok(json!({ "value": store.get(&key.to_string()).ok_or_else(missing)? }))
            }
            Request::Write { key, value } => {
                if bug != Some(Bug::LosesWrites) || !self.requests.is_multiple_of(3) {
                    self.store.insert(key.to_string(), value);
                }
                Ok(json!({}))
            }
            Request::Cas { key, from, to } => {
                let value = self.store.get_mut(&key.to_string()).ok_or_else(missing)?;
                if *value != from && bug != Some(Bug::OnlySets) {
                    return Err(Error::new(
                        ErrorCode::PreconditionFailed,
                        format!("current value is {value}"),
                    ));
                }
                *value = to;
                Ok(json!({}))
            }
        }
    }
}

fn missing() -> Error {
    Error::new(ErrorCode::KeyDoesNotExist, "key does not exist")
}
