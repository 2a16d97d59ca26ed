//! `kafka`: logs with numbered messages, which clients append and read.

use std::collections::BTreeMap;

use rand::Rng as _;
use rand_pcg::Pcg64Mcg;
use serde::{Deserialize, Deserializer, Serialize};

use super::{KeyOptions, keys::Keys};
use crate::{
    checker,
    cluster::node_names::Names,
    history::{Findings, Operation, Outcome},
};

/// The position of a message in its log. There may be offsets without a message.
pub type Offset = u64;

/// The requests of clients. The name of a log is its key.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum Request {
    /// Appends a message to a log.
    Send {
        /// The log.
        key: String,
        /// The message. No client has sent it to this log before.
        #[serde(rename = "msg")]
        message: u32,
    },
    /// Reads messages.
    Poll {
        /// For each log, the offset of the first message to read.
        offsets: BTreeMap<String, Offset>,
    },
    /// Stores how far the client has read. It is sent after each [`Poll`](Self::Poll) that returned messages.
    CommitOffsets {
        /// For each log, the last offset that was read.
        offsets: BTreeMap<String, Offset>,
    },
    /// Asks how far clients have read. A client sends this when it begins to read other logs.
    ListCommittedOffsets {
        /// The logs.
        keys: Vec<String>,
    },
}

/// The replies of nodes.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case", deny_unknown_fields)]
pub enum Reply {
    /// The message is in the log.
    SendOk {
        /// Its offset.
        offset: Offset,
    },
    /// Some messages.
    PollOk {
        /// For each log, offsets with their messages. A log without messages may be left out.
        #[serde(rename = "msgs", deserialize_with = "lists_or_nulls")]
        messages: BTreeMap<String, Vec<(Offset, u32)>>,
    },
    /// The offsets were stored.
    CommitOffsetsOk {},
    /// How far clients have read.
    ListCommittedOffsetsOk {
        /// For each log, the last offset that was committed. A log without one is left out.
        offsets: BTreeMap<String, Offset>,
    },
}

/// Reads a list for each log. As in [`list_or_null`](super::list_or_null), `null` is an empty list.
fn lists_or_nulls<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    deserializer: D,
) -> Result<BTreeMap<String, Vec<T>>, D::Error> {
    let lists = BTreeMap::<String, Option<Vec<T>>>::deserialize(deserializer)?;
    Ok(lists.into_iter().map(|(key, list)| (key, list.unwrap_or_default())).collect())
}

/// The probability that a client begins to read other logs.
// Deviation: in Jepsen, the probability is 1/64, and the client then reads a single log. A short run would
// read almost nothing.
const NEW_LOGS: f64 = 1.0 / 8.0;

/// The number of logs that it chooses.
const LOGS: usize = 4;

/// The requests of the clients. Half of them send messages, and half of them read logs. At the end, each
/// client reads all logs from the beginning.
pub(crate) struct Kafka {
    random: Pcg64Mcg,
    keys: Keys,
    readers: Vec<Reader>,
    /// For each log, the highest offset that any client has seen in a reply.
    known: BTreeMap<String, Offset>,
    /// For each log, the highest offset that any client has read.
    read: BTreeMap<String, Offset>,
}

/// The logs that a client reads.
#[derive(Default, Clone)]
struct Reader {
    /// The logs, with the next offset of each.
    positions: BTreeMap<String, Offset>,
    /// How far it has read since its last commit.
    uncommitted: BTreeMap<String, Offset>,
    /// Whether it reads all logs from the beginning, at the end of the run.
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

    /// Returns some of the current logs, and sometimes all logs that were not read up to the end.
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
            // The new client in this row begins again.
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
