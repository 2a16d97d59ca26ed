//! Converts between Raft's messages and Maelstrom messages.
//!
//! ```json
//! {"src":"n1","dest":"n2","body":{"type":"append_request","term":3,"previous":{"index":7,"term":2},"entries":2,"committed":6,"raft":"CAMQAhgB…"}}
//! ```
//!
//! The field `raft` contains the whole message, in the library's wire format and base64. The fields before it
//! are for the readers of Maelstrom's diagrams, and no node reads them. There is no `msg_id` and no reply,
//! because Raft repeats its messages if necessary.
//!
//! If a message is sent around a cut link, it has further fields, which are explained in
//! [`relay`](crate::relay). `for` is the node to which the receiver has to forward it, `from` is the original
//! sender, and `heard_through` lists the nodes that forward messages of the receiver.

use std::{
    borrow::Cow,
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::{Bytes, BytesMut};
use maelstrom::raw::Outbox;
use parking_lot::Mutex;
use quorate_node::consensus::wire::{self, WireError};
use quorate_node::{
    consensus::{EntryId, Envelope, Message, NodeId},
    transport::Transport,
};
use serde::Deserialize;
use serde::ser::{Serialize, SerializeMap as _, Serializer};
use slog::{Logger, warn};

use crate::{
    cluster::Cluster,
    relay::{Relay, Route},
};

/// The field that marks a message as one of Raft's.
const RAFT: &str = "raft";

/// If a buffer is larger than this after it was sent, its memory is freed.
const KEPT_BYTES_MAX: usize = 4 << 20;

/// After this time, a snapshot is reported as lost, because Maelstrom does not say that it has dropped a
/// message. A leader whose snapshot was acknowledged ignores the report.
const SNAPSHOT_RETRY: Duration = Duration::from_secs(3);

/// The links to the other nodes. The sending thread and the receiving thread share them.
pub(crate) struct Links {
    cluster: Cluster,
    relay: Mutex<Relay>,
    /// When the latest snapshot for each node counts as lost.
    snapshot_deadlines: Mutex<BTreeMap<NodeId, Instant>>,
    begin: Instant,
}

impl Links {
    /// Creates the links of this node of `cluster`. The others answer a question within `timeout`.
    pub(crate) fn new(cluster: Cluster, timeout: Duration) -> Arc<Self> {
        let relay = Relay::new(cluster.own_position(), cluster.names().len(), timeout);
        let snapshot_deadlines = Mutex::default();
        Arc::new(Self { cluster, relay: Mutex::new(relay), snapshot_deadlines, begin: Instant::now() })
    }

    /// Returns the members of the cluster.
    pub(crate) fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// Returns whether the latest snapshot for `node` has to be reported as lost. This is true once for each
    /// snapshot.
    pub(crate) fn take_overdue_snapshot(&self, node: NodeId, now: Instant) -> bool {
        let mut deadlines = self.snapshot_deadlines.lock();
        let is_overdue = deadlines.get(&node).is_some_and(|deadline| *deadline <= now);
        if is_overdue {
            deadlines.remove(&node);
        }
        is_overdue
    }

    /// Handles a message with this body from the node `sender`.
    ///
    /// # Errors
    /// Returns a [`PeerError`]. In this case, drop the message.
    pub(crate) fn receive(&self, sender: &str, body: &str) -> Result<Arrival, PeerError> {
        #[derive(Deserialize)]
        struct Body<'a> {
            #[serde(borrow)]
            raft: Cow<'a, str>,
            from: Option<String>,
            r#for: Option<String>,
            heard_through: Option<Vec<Cow<'a, str>>>,
        }
        let Body { raft: text, from: origin, r#for: target, heard_through } = serde_json::from_str(body)?;
        let envelope = wire::decode(Bytes::from(STANDARD.decode(&*text)?))?;
        if origin.is_some() && target.is_some() {
            return Err(PeerError::PassedOnTwice);
        }
        let from = origin.as_deref().unwrap_or(sender);
        let to = target.as_deref().unwrap_or(self.cluster.own_name());
        if self.cluster.id_of(from) != Some(envelope.from) || from == self.cluster.own_name() {
            return Err(PeerError::Stranger { from: from.to_owned() });
        }
        if self.cluster.id_of(to) != Some(envelope.to) {
            return Err(PeerError::Misdirected { to: to.to_owned() });
        }
        if target.is_some() {
            let mut line = Vec::new();
            let hop = Hop { from: Some(from), heard_through, ..Hop::default() };
            append_line(&mut line, self.cluster.own_name(), to, &envelope, &text, hop);
            return Ok(Arrival::ToPassOn(line));
        }
        let position = |name: &str| self.cluster.position_of(name);
        let heard_through =
            heard_through.map(|names| names.iter().filter_map(|name| position(name)).collect());
        if let Some(from) = position(from) {
            let relayed_by = if origin.is_some() { position(sender) } else { None };
            self.relay.lock().on_receive(from, relayed_by, heard_through, self.begin.elapsed());
        }
        Ok(Arrival::ForThisNode(envelope))
    }

    /// Appends the lines that send a message to the node at position `to`. `text` is the message in base64.
    fn append(&self, out: &mut Vec<u8>, to: usize, envelope: &Envelope, text: &str) {
        // The receiver always answers these at once, whether it accepts them or not.
        let is_question = matches!(
            envelope.message,
            Message::Heartbeat { .. } | Message::AppendRequest { .. } | Message::PreVoteRequest { .. }
        );
        let Route { through, heard_through } =
            self.relay.lock().on_send(to, is_question, self.begin.elapsed());
        let names = self.cluster.names();
        let own_name = self.cluster.own_name();
        let name = |node: usize| names.get(node).map(|name| Cow::Borrowed(name.as_str()));
        let heard_through: Option<Vec<_>> =
            heard_through.map(|nodes| nodes.into_iter().filter_map(name).collect());
        let Some(to) = names.get(to) else { return };
        let straight = Hop { heard_through: heard_through.clone(), ..Hop::default() };
        append_line(out, own_name, to, envelope, text, straight);
        for node in through.into_iter().filter_map(name) {
            let detour = Hop { target: Some(to), heard_through: heard_through.clone(), ..Hop::default() };
            append_line(out, own_name, &node, envelope, text, detour);
        }
    }
}

/// What to do with a message that has arrived.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Arrival {
    /// It is for this node.
    ForThisNode(Envelope),
    /// It is on a relay path through this node. This line has to be sent.
    ToPassOn(Vec<u8>),
}

/// The sending side: it writes messages as lines to the queue for stdout.
pub(crate) struct PeerTransport {
    links: Arc<Links>,
    outbox: Outbox,
    lines: Vec<u8>,
    encoded: BytesMut,
    text: String,
    logger: Logger,
}

impl PeerTransport {
    pub(crate) fn new(links: Arc<Links>, outbox: Outbox, logger: Logger) -> Self {
        Self { links, outbox, lines: Vec::new(), encoded: BytesMut::new(), text: String::new(), logger }
    }

    fn append(&mut self, envelope: &Envelope) {
        let Some(to) = self.links.cluster.position(envelope.to) else {
            warn!(self.logger, "{} is not in the cluster -> drop a message to it", envelope.to);
            return;
        };
        if matches!(envelope.message, Message::SnapshotRequest { .. }) {
            self.links.snapshot_deadlines.lock().insert(envelope.to, Instant::now() + SNAPSHOT_RETRY);
        }
        self.encoded.clear();
        if let Err(error) = wire::encode(envelope, &mut self.encoded) {
            // The leader sends the snapshot again later, and the node tries again to read it.
            warn!(self.logger, "the snapshot for {} cannot be read: {error} -> drop it", envelope.to);
            return;
        }
        self.text.clear();
        STANDARD.encode_string(&self.encoded, &mut self.text);
        self.links.append(&mut self.lines, to, envelope, &self.text);
    }
}

impl Transport for PeerTransport {
    fn send(&mut self, messages: &mut Vec<Envelope>) {
        for envelope in messages.drain(..) {
            self.append(&envelope);
        }
        if !self.outbox.push_unless_full(&self.lines) {
            warn!(self.logger, "stdout is not read -> drop messages to peers");
        }
        self.lines.clear();
        self.lines.shrink_to(KEPT_BYTES_MAX);
        self.text.shrink_to(KEPT_BYTES_MAX);
        if self.encoded.capacity() > KEPT_BYTES_MAX {
            self.encoded = BytesMut::new();
        }
    }
}

/// What a line says about its way through the network.
#[derive(Default)]
struct Hop<'a> {
    target: Option<&'a str>,
    from: Option<&'a str>,
    heard_through: Option<Vec<Cow<'a, str>>>,
}

fn append_line(out: &mut Vec<u8>, src: &str, dest: &str, envelope: &Envelope, text: &str, hop: Hop<'_>) {
    #[derive(serde::Serialize)]
    struct Line<'a> {
        src: &'a str,
        dest: &'a str,
        body: Body<'a>,
    }
    // This cannot fail: every string can be written as JSON, and writing to a vector always succeeds.
    let _ = serde_json::to_writer(&mut *out, &Line { src, dest, body: Body { envelope, text, hop } });
    out.push(b'\n');
}

/// A message, with the fields that are useful for people.
struct Body<'a> {
    envelope: &'a Envelope,
    text: &'a str,
    hop: Hop<'a>,
}

impl Serialize for Body<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let message = &self.envelope.message;
        let mut body = serializer.serialize_map(None)?;
        body.serialize_entry("type", message.name())?;
        body.serialize_entry("term", &self.envelope.term.0)?;
        match message {
            Message::PreVoteRequest { last, .. } | Message::VoteRequest { last, .. } => {
                body.serialize_entry("last", &Position::of(*last))?;
            }
            Message::PreVoteResponse { granted, .. } | Message::VoteResponse { granted, .. } => {
                body.serialize_entry("granted", granted)?;
            }
            Message::AppendRequest { previous, entries, commit } => {
                body.serialize_entry("previous", &Position::of(*previous))?;
                body.serialize_entry("entries", &entries.len())?;
                body.serialize_entry("committed", &commit.0)?;
            }
            Message::AppendAccepted { matched } => body.serialize_entry("matched", &matched.0)?,
            Message::AppendRejected { rejected, hint } => {
                body.serialize_entry("rejected", &rejected.0)?;
                body.serialize_entry("last", &Position::of(*hint))?;
            }
            Message::VerifyMatch { matched, .. } => body.serialize_entry("matched", &matched.index.0)?,
            Message::EntriesLost { hint, .. } => body.serialize_entry("last", &Position::of(*hint))?,
            Message::SnapshotWanted { index } => body.serialize_entry("index", &index.0)?,
            Message::SnapshotRequest { snapshot } => {
                body.serialize_entry("last", &Position::of(snapshot.last))?;
            }
            Message::Heartbeat { commit, .. } | Message::CommitNotice { commit } => {
                body.serialize_entry("committed", &commit.0)?;
            }
            Message::Propose { proposals, .. } => body.serialize_entry("entries", &proposals.len())?,
            Message::ProposeAccepted { sequences, .. } => {
                body.serialize_entry("accepted", &sequences.len())?;
            }
            Message::ProposeRejected { sequences, .. } => {
                body.serialize_entry("refused", &sequences.len())?;
            }
            // The token only has a meaning for the reader, so it is left out.
            Message::ReadIndexResponse { index, .. } => {
                body.serialize_entry("index", &index.0)?;
            }
            Message::HeartbeatResponse { .. }
            | Message::TransferRequest
            | Message::TimeoutNow
            | Message::ReadIndex { .. } => {}
        }
        if let Some(target) = self.hop.target {
            body.serialize_entry("for", target)?;
        }
        if let Some(from) = self.hop.from {
            body.serialize_entry("from", from)?;
        }
        if let Some(nodes) = &self.hop.heard_through {
            body.serialize_entry("heard_through", nodes)?;
        }
        body.serialize_entry(RAFT, self.text)?;
        body.end()
    }
}

/// The index and the term of an entry.
#[derive(serde::Serialize)]
struct Position {
    index: u64,
    term: u64,
}

impl Position {
    fn of(id: EntryId) -> Self {
        Self { index: id.index.0, term: id.term.0 }
    }
}

/// Why a message of another node is invalid.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PeerError {
    #[error("{0}")]
    Json(#[from] serde_json::Error),
    #[error("{RAFT:?} is not base64: {0}")]
    Base64(#[from] base64::DecodeError),
    #[error("{0}")]
    Wire(#[from] WireError),
    #[error("{from:?} has not sent it: give all nodes the same node_ids")]
    Stranger { from: String },
    #[error("it is not for {to:?}: give all nodes the same node_ids")]
    Misdirected { to: String },
    #[error("it was passed on before, and is to be passed on again")]
    PassedOnTwice,
}

#[cfg(test)]
mod tests;
