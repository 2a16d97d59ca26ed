//! The message journal. It counts messages, optionally logs them to stderr, and stores them for the message
//! diagram.

use std::collections::{BTreeMap, VecDeque};
use std::time::Instant;

use maelstrom::internals::check_complexity;
use serde_json::Value;

use crate::{
    cluster::node_names::Names,
    network::{Message, Place, wire::Body},
    options::TestOptions,
    report::console,
};

/// The journal retains this many messages from the start of a run, and as many from its end.
const KEPT: usize = 20_000;

/// Bodies larger than this are truncated immediately, to avoid keeping snapshots in memory.
const LARGE: usize = 1 << 14;

/// The maximum string length in a truncated body.
const TEXT_MAX: usize = 100;

/// The maximum number of array or object elements in a truncated body.
const ELEMENTS_MAX: usize = 20;

/// Message counts by type, excluding initialization.
#[derive(Debug, Default)]
pub(crate) struct MessageCounts {
    /// Includes messages to and from services.
    pub(crate) between_nodes: BTreeMap<String, u64>,
    pub(crate) with_clients: BTreeMap<String, u64>,
}

/// A message between two participants.
#[derive(Debug, Clone)]
pub(crate) struct Entry {
    pub(crate) from: Place,
    pub(crate) to: Place,
    pub(crate) sent: Instant,
    /// The arrival time, if the message was delivered.
    pub(crate) received: Option<Instant>,
    /// A copy of the body. A reference would keep the message's whole batch in memory.
    body: Box<str>,
}

impl Entry {
    /// Returns the body, truncated for display.
    pub(crate) fn body(&self) -> Body {
        shortened_body(&self.body)
    }
}

/// The journal of one run.
pub(crate) struct Journal {
    names: Names,
    shows_sent: bool,
    shows_received: bool,
    counts: MessageCounts,
    /// When initialization completed and the run started.
    start: Instant,
    /// The total number of messages, which are numbered from 0.
    count: usize,
    first: Vec<Entry>,
    last: VecDeque<Entry>,
}

impl Journal {
    pub(crate) fn new(options: &TestOptions) -> Self {
        Self {
            names: options.names(),
            shows_sent: options.log_net_send,
            shows_received: options.log_net_recv,
            counts: MessageCounts::default(),
            start: Instant::now(),
            count: 0,
            first: Vec::new(),
            last: VecDeque::new(),
        }
    }

    /// Resets the counts once initialization is complete.
    pub(crate) fn begin(&mut self, start: Instant) {
        self.counts = MessageCounts::default();
        self.start = start;
    }

    pub(crate) fn start(&self) -> Instant {
        self.start
    }

    pub(crate) fn counts(&self) -> &MessageCounts {
        &self.counts
    }

    /// Counts a message of this type.
    pub(crate) fn count(&mut self, from: Place, to: Place, kind: &str) {
        let is_of_client = matches!((from, to), (Place::Client(_), _) | (_, Place::Client(_)));
        let counts =
            if is_of_client { &mut self.counts.with_clients } else { &mut self.counts.between_nodes };
        if let Some(count) = counts.get_mut(kind) {
            *count += 1;
        } else {
            counts.insert(kind.to_owned(), 1);
        }
    }

    /// Records a sent message. Returns the message's number.
    pub(crate) fn sent(&mut self, now: Instant, (from, to): (Place, Place), body: &str) -> usize {
        let body = if body.len() > LARGE {
            Value::Object(shortened_body(body)).to_string().into()
        } else {
            body.into()
        };
        let entry = Entry { from, to, sent: now, received: None, body };
        if self.shows_sent {
            self.show("sent", &entry);
        }
        if self.first.len() < KEPT {
            self.first.push(entry);
        } else {
            if self.last.len() == KEPT {
                self.last.pop_front();
            }
            self.last.push_back(entry);
        }
        self.count += 1;
        self.count - 1
    }

    /// Records a message to or from a client. Such messages are delivered immediately.
    pub(crate) fn record_client_message(&mut self, now: Instant, message: &Message, kind: &str) {
        self.count(message.from, message.to, kind);
        let number = self.sent(now, (message.from, message.to), message.body());
        self.received(number, now);
    }

    /// Records that a message has arrived.
    pub(crate) fn received(&mut self, number: usize, now: Instant) {
        let forgotten = self.count - self.last.len();
        let entry = match self.first.get_mut(number) {
            Some(entry) => Some(entry),
            None => number.checked_sub(forgotten).and_then(|place| self.last.get_mut(place)),
        };
        let Some(entry) = entry else { return };
        entry.received = Some(now);
        if self.shows_received {
            let entry = entry.clone();
            self.show("received", &entry);
        }
    }

    fn show(&self, what: &str, entry: &Entry) {
        let (from, to) = (entry.from.name(&self.names), entry.to.name(&self.names));
        console::notice(&format!("{what} {from} → {to} {}", entry.body));
    }

    /// Returns the stored messages and the number omitted from the middle of the run.
    pub(crate) fn entries(&self) -> (impl Iterator<Item = &Entry>, usize) {
        (self.first.iter().chain(&self.last), self.count - self.first.len() - self.last.len())
    }
}

/// Parses a body and truncates it for display. Of a body that is too complex to parse, only the size remains.
fn shortened_body(body: &str) -> Body {
    if check_complexity(body).is_err() {
        return Body::from_iter([("body".to_owned(), format!("… ({} bytes)", body.len()).into())]);
    }
    match serde_json::from_str(body) {
        Ok(Value::Object(body)) => body.into_iter().map(|(name, value)| (name, shortened(value))).collect(),
        // The body of an inter-node message can be any JSON value.
        Ok(other) => Body::from_iter([("body".to_owned(), shortened(other))]),
        Err(_) => Body::new(),
    }
}

/// Truncates long strings, arrays and objects in a value.
fn shortened(value: Value) -> Value {
    let cut = |count: usize| Value::from(format!("… {count} more"));
    match value {
        Value::String(text) => match text.char_indices().nth(TEXT_MAX) {
            Some((end, _)) => format!("{}… ({} bytes)", &text[..end], text.len()).into(),
            None => text.into(),
        },
        Value::Array(mut elements) => {
            let more = elements.len().saturating_sub(ELEMENTS_MAX);
            elements.truncate(ELEMENTS_MAX);
            let elements = elements.into_iter().map(shortened);
            elements.chain((more > 0).then(|| cut(more))).collect()
        }
        Value::Object(fields) => {
            let more = fields.len().saturating_sub(ELEMENTS_MAX);
            let shown = fields.into_iter().take(ELEMENTS_MAX).map(|(name, value)| (name, shortened(value)));
            Value::Object(shown.chain((more > 0).then(|| ("…".to_owned(), cut(more)))).collect())
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => value,
    }
}
