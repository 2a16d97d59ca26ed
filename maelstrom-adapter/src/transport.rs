//! Converts between Raft messages and Maelstrom messages.
//!
//! ```json
//! {"src":"n1","dest":"n2","body":{"type":"append_request","term":3,"previous":{"index":7,"term":2},"entries":2,"committed":6,"raft":"CAMQAhgB…"}}
//! ```
//!
//! The `raft` field holds the whole message in the library's wire format, base64-encoded. The preceding
//! fields only make Maelstrom's diagrams readable, and nodes ignore them. There is no `msg_id` and no
//! acknowledgment, because Raft retransmits as needed.
//!
//! A message that is routed around a broken link has extra fields (see [`relay`](crate::relay)): `for` is the
//! final destination, `from` is the original sender, and `heard_through` lists the relays that deliver the
//! receiver's messages.

use std::{
    borrow::Cow,
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::{Bytes, BytesMut};
use maelstrom::raw::{LINE_BYTES_MAX, Outbox};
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

/// The body field that holds the encoded Raft message.
const RAFT: &str = "raft";

/// The maximum buffer capacity retained after a send.
const KEPT_BYTES_MAX: usize = 4 << 20;

/// The timeout after which a snapshot is reported as lost, because Maelstrom drops messages silently. The
/// leader ignores the report if the snapshot was acknowledged.
const SNAPSHOT_RETRY: Duration = Duration::from_secs(3);

/// The peer link state, shared by the sending and receiving threads.
pub(crate) struct Links {
    cluster: Cluster,
    relay: Mutex<Relay>,
    /// For each peer, the deadline after which the last snapshot sent to it is considered lost.
    snapshot_deadlines: Mutex<BTreeMap<NodeId, Instant>>,
    begin: Instant,
}

impl Links {
    /// Creates this node's links to the rest of `cluster`. Peers are expected to respond within `timeout`.
    pub(crate) fn new(cluster: Cluster, timeout: Duration) -> Arc<Self> {
        let relay = Relay::new(cluster.own_position(), cluster.names().len(), timeout);
        let snapshot_deadlines = Mutex::default();
        Arc::new(Self { cluster, relay: Mutex::new(relay), snapshot_deadlines, begin: Instant::now() })
    }

    pub(crate) fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// Returns whether the last snapshot sent to `node` should be reported as lost. Returns `true` at most
    /// once per snapshot.
    pub(crate) fn take_overdue_snapshot(&self, node: NodeId, now: Instant) -> bool {
        let mut deadlines = self.snapshot_deadlines.lock();
        let is_overdue = deadlines.get(&node).is_some_and(|deadline| *deadline <= now);
        if is_overdue {
            deadlines.remove(&node);
        }
        is_overdue
    }

    /// Decodes and routes a message body received from the peer `sender`.
    ///
    /// # Errors
    /// Returns a [`PeerError`] if the message is invalid. The caller should drop it.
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
            return Err(PeerError::RelayedTwice);
        }
        let from = origin.as_deref().unwrap_or(sender);
        let to = target.as_deref().unwrap_or(self.cluster.own_name());
        if self.cluster.id_of(from) != Some(envelope.from) || from == self.cluster.own_name() {
            return Err(PeerError::WrongSender { from: from.to_owned() });
        }
        if self.cluster.id_of(to) != Some(envelope.to) {
            return Err(PeerError::Misdirected { to: to.to_owned() });
        }
        if target.is_some() {
            let mut line = Vec::new();
            let hop = Hop { from: Some(from), heard_through, ..Hop::default() };
            append_line(&mut line, self.cluster.own_name(), to, &envelope, &text, hop);
            return Ok(Arrival::ToRelay(line));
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

    /// Appends the direct and relayed copies of a message for the node at index `to`. `text` is the
    /// base64-encoded message.
    fn append(&self, out: &mut Vec<u8>, to: usize, envelope: &Envelope, text: &str) {
        // The receiver always responds to these messages immediately, even if it rejects them.
        let expects_response = matches!(
            envelope.message,
            Message::Heartbeat { .. } | Message::AppendRequest { .. } | Message::PreVoteRequest { .. }
        );
        let Route { through, heard_through } =
            self.relay.lock().on_send(to, expects_response, self.begin.elapsed());
        let names = self.cluster.names();
        let own_name = self.cluster.own_name();
        let name = |node: usize| names.get(node).map(|name| Cow::Borrowed(name.as_str()));
        let heard_through: Option<Vec<_>> =
            heard_through.map(|nodes| nodes.into_iter().filter_map(name).collect());
        let Some(to) = names.get(to) else { return };
        let direct = Hop { heard_through: heard_through.clone(), ..Hop::default() };
        append_line(out, own_name, to, envelope, text, direct);
        for node in through.into_iter().filter_map(name) {
            let detour = Hop { target: Some(to), heard_through: heard_through.clone(), ..Hop::default() };
            append_line(out, own_name, &node, envelope, text, detour);
        }
    }
}

/// The routing decision for an incoming message.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Arrival {
    /// The message is addressed to this node.
    ForThisNode(Envelope),
    /// This node is a relay for the message, and must send the given line.
    ToRelay(Vec<u8>),
}

/// The outgoing transport, which writes Raft messages as lines to the stdout queue.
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
            warn!(self.logger, "dropping message to {}, which is not a cluster member", envelope.to);
            return;
        };
        if matches!(envelope.message, Message::SnapshotRequest { .. }) {
            self.links.snapshot_deadlines.lock().insert(envelope.to, Instant::now() + SNAPSHOT_RETRY);
        }
        self.encoded.clear();
        if let Err(error) = wire::encode(envelope, &mut self.encoded) {
            // The leader retransmits the snapshot later, which retries the read.
            warn!(self.logger, "cannot read snapshot for {} ({error}); dropping the message", envelope.to);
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
            warn!(self.logger, "stdout queue is full; dropping peer messages");
        }
        self.lines.clear();
        self.lines.shrink_to(KEPT_BYTES_MAX);
        self.text.shrink_to(KEPT_BYTES_MAX);
        if self.encoded.capacity() > KEPT_BYTES_MAX {
            self.encoded = BytesMut::new();
        }
    }

    fn max_message_bytes(&self) -> usize {
        // A message must fit in one line. Base64 adds a third, and the JSON fields need far less than the rest.
        LINE_BYTES_MAX / 2
    }
}

/// A message's relay fields.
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

/// A Raft message body, serialized with human-readable summary fields.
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
            Message::SnapshotRequest { snapshot, .. } => {
                body.serialize_entry("last", &Position::of(snapshot.last))?;
            }
            Message::Heartbeat { commit, .. } | Message::CommitNotice { commit } => {
                body.serialize_entry("committed", &commit.0)?;
            }
            Message::Propose { proposals, .. } => body.serialize_entry("entries", &proposals.len())?,
            Message::ProposeAccepted { sequences, .. } => {
                body.serialize_entry("accepted", &sequences.len())?;
            }
            Message::ProposeBuffered { sequences } => body.serialize_entry("buffered", &sequences.len())?,
            Message::ProposeRejected { sequences, .. } => {
                body.serialize_entry("refused", &sequences.len())?;
            }
            // Omit the token, which is only meaningful to the node that requested the read.
            Message::ReadIndexResponse { index, .. } => {
                body.serialize_entry("index", &index.0)?;
            }
            Message::HeartbeatResponse { .. }
            | Message::TransferRequest
            | Message::TimeoutNow
            | Message::ReadIndex { .. } => {}
            _ => {}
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

/// An entry's index and term.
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

/// The reason why a peer message is invalid.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PeerError {
    #[error("{0}")]
    Json(#[from] serde_json::Error),
    #[error("invalid base64 in field {RAFT:?}: {0}")]
    Base64(#[from] base64::DecodeError),
    #[error("{0}")]
    Wire(#[from] WireError),
    #[error("unexpected sender ID for node {from:?}; use the same node_ids on all nodes")]
    WrongSender { from: String },
    #[error("unexpected recipient ID for node {to:?}; use the same node_ids on all nodes")]
    Misdirected { to: String },
    #[error("message cannot be relayed more than once")]
    RelayedTwice,
}

#[cfg(test)]
mod tests;
