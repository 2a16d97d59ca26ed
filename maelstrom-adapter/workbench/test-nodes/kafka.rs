//! The test node for `kafka`.

use std::collections::BTreeMap;

use clap::ValueEnum;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::central;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Bug {
    /// Some messages overwrite earlier ones.
    ReusesOffsets,
    /// Some messages are lost when the next one arrives.
    LosesMessages,
    /// Messages are appended twice, as if retried without deduplication.
    RepeatsItself,
    /// Polls start after the requested offset.
    SkipsOne,
}

#[derive(Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
enum Request {
    Send {
        key: String,
        #[serde(rename = "msg")]
        message: u32,
    },
    Poll {
        offsets: BTreeMap<String, usize>,
    },
    CommitOffsets {
        offsets: BTreeMap<String, usize>,
    },
    ListCommittedOffsets {
        keys: Vec<String>,
    },
}

#[derive(Default)]
struct State {
    /// The messages in each log. Lost messages are `None`.
    logs: BTreeMap<String, Vec<Option<u32>>>,
    committed: BTreeMap<String, usize>,
}

pub(crate) fn run(bug: Option<Bug>) -> maelstrom::Result {
    central::run(false, move |state: &mut State, request| Ok(state.serve(request, bug)))
}

impl State {
    fn serve(&mut self, request: Request, bug: Option<Bug>) -> Value {
        match request {
            Request::Send { key, message } => {
                let log = self.logs.entry(key).or_default();
                let is_fourth = log.len() % 4 == 3;
                match bug {
                    Some(Bug::ReusesOffsets) if is_fourth => drop(log.pop()),
                    Some(Bug::LosesMessages) if is_fourth => drop(log.last_mut().and_then(Option::take)),
                    Some(Bug::RepeatsItself) => log.push(Some(message)),
                    _ => {}
                }
                let offset = log.len();
                log.push(Some(message));
                json!({ "offset": offset })
            }
            Request::Poll { offsets } => {
                let begin = |from: usize| from + usize::from(bug == Some(Bug::SkipsOne));
                let logs = offsets.into_iter().map(|(key, from)| {
                    let log = self.logs.get(&key).into_iter().flatten().enumerate().skip(begin(from));
                    let messages: Vec<_> =
                        log.filter_map(|(offset, message)| Some((offset, (*message)?))).collect();
                    (key, messages)
                });
                json!({ "msgs": logs.collect::<BTreeMap<_, _>>() })
            }
            Request::CommitOffsets { offsets } => {
                self.committed.extend(offsets);
                json!({})
            }
            Request::ListCommittedOffsets { keys } => {
                let offsets = keys.iter().filter_map(|key| Some((key, self.committed.get(key)?)));
                json!({ "offsets": offsets.collect::<BTreeMap<_, _>>() })
            }
        }
    }
}
