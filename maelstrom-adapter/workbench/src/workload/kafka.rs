//! `kafka`: Kafka-style logs that clients append to and poll by offset.

use std::collections::BTreeMap;

use rand::RngExt as _;
use rand_pcg::Pcg64Mcg;
use serde::{Deserialize, Deserializer, Serialize};

use super::{KeyOptions, keys::Keys};
use crate::{
    checker,
    cluster::node_names::Names,
    history::{Findings, Operation, Outcome},
};

/// The position of a message in its log. Offsets may have gaps.
pub type Offset = u64;

/// A client request. Each log is identified by a key.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum Request {
    /// Appends a message to a log.
    Send {
        /// The log's key.
        key: String,
        /// The message, unique within this log.
        #[serde(rename = "msg")]
        message: u32,
    },
    /// Reads messages.
    Poll {
        /// For each log, the offset of the first message to read.
        offsets: BTreeMap<String, Offset>,
    },
    /// Commits the client's read offsets. Sent after each [`Poll`](Self::Poll) that returned messages.
    CommitOffsets {
        /// For each log, the last offset that was read.
        offsets: BTreeMap<String, Offset>,
    },
    /// Fetches the committed offsets. Sent when a client switches to different logs.
    ListCommittedOffsets {
        /// The keys of the logs to query.
        keys: Vec<String>,
    },
}

/// A node's reply.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case", deny_unknown_fields)]
pub enum Reply {
    /// The message was appended.
    SendOk {
        /// The offset assigned to the message.
        offset: Offset,
    },
    /// The polled messages.
    PollOk {
        /// `(offset, message)` pairs for each log. Logs with no messages may be omitted.
        #[serde(rename = "msgs", deserialize_with = "lists_or_nulls")]
        messages: BTreeMap<String, Vec<(Offset, u32)>>,
    },
    /// The offsets were committed.
    CommitOffsetsOk {},
    /// The committed offsets.
    ListCommittedOffsetsOk {
        /// The last committed offset for each log. Logs without one are omitted.
        offsets: BTreeMap<String, Offset>,
    },
}

/// Deserializes a list for each log. As in [`list_or_null`](super::list_or_null), `null` is an empty list.
fn lists_or_nulls<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    deserializer: D,
) -> Result<BTreeMap<String, Vec<T>>, D::Error> {
    let lists = BTreeMap::<String, Option<Vec<T>>>::deserialize(deserializer)?;
    Ok(lists.into_iter().map(|(key, list)| (key, list.unwrap_or_default())).collect())
}

/// The probability that a client switches to different logs.
// Deviation: Jepsen uses 1/64 and switches to a single log. With those values, a short run would read almost
// nothing.
const NEW_LOGS: f64 = 1.0 / 8.0;

/// The number of logs that a client picks when it switches.
const LOGS: usize = 4;

/// Generates an even mix of sends and reads. In the final phase, each client reads all logs from the
/// beginning.
pub(crate) struct Kafka {
    random: Pcg64Mcg,
    keys: Keys,
    readers: Vec<Reader>,
    /// For each log, the highest offset that any client has seen in a reply.
    known: BTreeMap<String, Offset>,
    /// For each log, the highest offset that any client has read.
    read: BTreeMap<String, Offset>,
}

/// A client's consumer state.
#[derive(Default, Clone)]
struct Reader {
    /// The next offset to poll in each assigned log.
    positions: BTreeMap<String, Offset>,
    /// The highest offsets read since the last commit.
    uncommitted: BTreeMap<String, Offset>,
    /// Whether the client has started its final read of all logs.
    is_last: bool,
}

impl Kafka {
    pub(crate) fn new(client_count: usize, keys: KeyOptions, random: Pcg64Mcg) -> Self {
        Self {
            random,
            keys: Keys::new(keys),
            readers: vec![Reader::default(); client_count],
            known: BTreeMap::new(),
            read: BTreeMap::new(),
        }
    }

    /// Picks a few active logs, and sometimes adds every log that has unread messages.
    fn choose_logs(&mut self) -> Vec<String> {
        let mut keys: Vec<String> = (0..LOGS).map(|_| self.keys.read(&mut self.random).to_string()).collect();
        if self.random.random_bool(1.0 / 3.0) {
            let is_unread = |(key, known): &(&String, &Offset)| self.read.get(*key) < Some(*known);
            keys.extend(self.known.iter().filter(is_unread).map(|(key, _)| key.clone()));
        }
        keys.sort_unstable();
        keys.dedup();
        keys
    }
}

impl super::Workload for Kafka {
    type Request = Request;
    type Reply = Reply;

    const HAS_FINAL_READS: bool = true;

    fn next(&mut self, row: usize) -> Request {
        let reader = &mut self.readers[row];
        if !reader.uncommitted.is_empty() {
            return Request::CommitOffsets { offsets: std::mem::take(&mut reader.uncommitted) };
        }
        if self.random.random_bool(0.5) {
            let (key, message) = self.keys.write(&mut self.random);
            return Request::Send { key: key.to_string(), message };
        }
        if reader.positions.is_empty() || self.random.random_bool(NEW_LOGS) {
            return Request::ListCommittedOffsets { keys: self.choose_logs() };
        }
        Request::Poll { offsets: reader.positions.clone() }
    }

    fn last(&mut self, row: usize, _answers: usize) -> Option<Request> {
        let reader = &mut self.readers[row];
        if !reader.is_last {
            *reader = Reader { is_last: true, ..Reader::default() };
        }
        for key in self.known.keys() {
            reader.positions.entry(key.clone()).or_default();
        }
        let is_behind = |(key, known): (&String, &Offset)| reader.positions.get(key) <= Some(known);
        let offsets = reader.positions.clone();
        self.known.iter().any(is_behind).then_some(Request::Poll { offsets })
    }

    fn ended(&mut self, operation: &Operation<Request, Reply>) {
        let reader = &mut self.readers[operation.row as usize];
        match (&operation.request, &operation.outcome) {
            (Request::Send { key, .. }, Outcome::Ok(Reply::SendOk { offset })) => {
                raise(&mut self.known, key, *offset);
            }
            (
                Request::ListCommittedOffsets { keys },
                Outcome::Ok(Reply::ListCommittedOffsetsOk { offsets }),
            ) => {
                let position = |key: &String| reader.positions.get(key).or(offsets.get(key)).copied();
                reader.positions =
                    keys.iter().map(|key| (key.clone(), position(key).unwrap_or_default())).collect();
            }
            (_, Outcome::Ok(Reply::PollOk { messages })) => {
                for (key, messages) in messages {
                    let Some(last) = messages.iter().map(|(offset, _)| *offset).max() else { continue };
                    raise(&mut self.known, key, last);
                    raise(&mut self.read, key, last);
                    raise(&mut reader.uncommitted, key, last);
                    raise(&mut reader.positions, key, last.saturating_add(1));
                }
            }
            // The replacement client starts from scratch.
            (_, Outcome::Unknown(_)) => *reader = Reader::default(),
            (_, Outcome::Ok(_) | Outcome::Failed(_)) => {}
        }
    }

    fn check(&self, history: &[Operation<Request, Reply>], names: &Names) -> Findings {
        checker::kafka::check(history, names)
    }
}

fn raise(offsets: &mut BTreeMap<String, Offset>, key: &str, offset: Offset) {
    let known = offsets.entry(key.to_owned()).or_insert(offset);
    *known = offset.max(*known);
}
