//! Maelstrom's `kafka` workload: append-only message logs, as in Apache Kafka.
//!
//! Each message is assigned the next offset in its log. All clients must see messages in offset order, so two
//! messages must never share an offset. The nodes therefore use the Raft consensus protocol to agree on a
//! total order of requests, from which they all derive the same offsets. An acknowledged message is stored on
//! a majority of nodes, so it survives the loss of any minority.
//!
//! Polls are read-only, so they bypass the Raft log and are served by `query`. This eliminates most traffic
//! between nodes, because clients read more often than they write.
//!
//! `cargo workbench test -w kafka --rate 100 --time-limit 30 --nemesis partition`

use std::collections::HashMap;

use maelstrom_adapter::{Replicated, Result};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// The maximum number of messages per log in one response. The client polls again for the rest.
const MESSAGES_MAX: usize = 100;

#[derive(Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
enum Command {
    Send { key: String, msg: Value },
    CommitOffsets { offsets: HashMap<String, usize> },
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
enum Query {
    Poll { offsets: HashMap<String, usize> },
    ListCommittedOffsets { keys: Vec<String> },
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Logs {
    /// Each log's messages, indexed by offset.
    messages: HashMap<String, Vec<Value>>,
    /// Each log's committed consumer offset.
    committed: HashMap<String, usize>,
}

impl Logs {
    /// Returns a log's `(offset, message)` pairs, starting at offset `from`.
    fn read(&self, key: &str, from: usize) -> Vec<(usize, &Value)> {
        let messages = self.messages.get(key).into_iter().flatten().enumerate();
        messages.skip(from).take(MESSAGES_MAX).collect()
    }
}

impl Replicated for Logs {
    type Command = Command;
    type Reply = Result<Value>;
    type Query = Query;
    type Answer = Result<Value>;

    fn apply(&mut self, command: Command) -> Self::Reply {
        match command {
            Command::Send { key, msg } => {
                let log = self.messages.entry(key).or_default();
                log.push(msg);
                Ok(json!({ "offset": log.len() - 1 }))
            }
            Command::CommitOffsets { offsets } => {
                for (key, offset) in offsets {
                    let committed = self.committed.entry(key).or_default();
                    *committed = offset.max(*committed);
                }
                Ok(json!({}))
            }
        }
    }

    fn query(&self, query: Query) -> Self::Answer {
        match query {
            Query::Poll { offsets } => {
                let messages: HashMap<_, _> =
                    offsets.iter().map(|(key, from)| (key, self.read(key, *from))).collect();
                Ok(json!({ "msgs": messages }))
            }
            Query::ListCommittedOffsets { keys } => {
                let offsets: HashMap<_, _> =
                    keys.iter().filter_map(|key| self.committed.get_key_value(key)).collect();
                Ok(json!({ "offsets": offsets }))
            }
        }
    }
}

fn main() -> Result {
    maelstrom_adapter::run(Logs::default())
}
