//! Maelstrom's workload `kafka`: logs to which clients append messages, as in Apache Kafka.
//!
//! Each message gets the next number in its log, which is called its offset. All clients must see the
//! messages in the order of their offsets, so two nodes must never assign the same one. That is why the nodes
//! agree on one order of all requests, with the consensus protocol Raft. Then each of them assigns the same
//! offsets. An acknowledged message is stored on a majority of the nodes, so it survives the loss of the
//! others.
//!
//! A poll changes nothing, so it needs no place in that order and is answered by `query`. This saves most of
//! the messages between nodes, because clients read more often than they write.
//!
//! `cargo workbench test -w kafka --rate 100 --time-limit 30 --nemesis partition`

use std::collections::HashMap;

use maelstrom_adapter::{Replicated, Result};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// The maximum number of messages of a log in one answer. The client asks again for the others.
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
    /// The position of a message is its offset.
    messages: HashMap<String, Vec<Value>>,
    /// How far clients have read each log.
    committed: HashMap<String, usize>,
}

impl Logs {
    /// Returns the messages of a log from an offset on, each with its own offset.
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
