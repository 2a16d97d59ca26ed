//! Helpers for TCP transports without a node, and for raw socket peers.

use std::{
    io::{Read as _, Write as _},
    ops::Range,
    str::FromStr,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_consensus::{
    Entries, Entry, EntryId, Envelope, LogIndex, Membership, Message, NodeId, Snapshot, SnapshotData,
    SnapshotStatus, Term,
};
use quorate_node::{
    GroupId,
    logging::{self, Logger},
    transport::{Inbox, Transport as _},
};
use quorate_simulated_os::os::{Process, net::TcpStream};
use quorate_tcp::{ConnectionRefusal, Identity, Secret, TcpError, TcpMetrics, TcpOptions, TcpTransport};

use super::{eventually, log, raise_descriptor_limit, timeout, try_os, wait_until};

pub const CLUSTER: u64 = 7;
pub const ANY_PORT: &str = "127.0.0.1:0";

pub fn secret() -> Secret {
    Secret::from_bytes("0123456789abcdef").unwrap()
}

pub fn identity(node: u64) -> Identity {
    Identity { cluster: CLUSTER, node: NodeId(node), incarnation: 1000 + node }
}

/// Returns a logger for the trace of a simulation, which in real time does not print the warnings that a test provokes.
pub fn quiet_logger() -> Logger {
    try_os().map_or_else(logging::discard, |_| log::to_trace())
}

/// Starts a transport that needs no file of incarnations.
pub fn bind(
    address: &str,
    identity: Identity,
    mut options: TcpOptions,
    logger: Logger,
) -> Result<TcpTransport, TcpError> {
    raise_descriptor_limit();
    options.overrides.incarnations_in_memory = true;
    TcpTransport::bind(address, identity, options, logger)
}

/// Starts a transport on port 7000 of the caller's simulated machine.
pub fn bind_on_machine(node: u64, options: TcpOptions) -> TcpTransport {
    let address = format!("{}:7000", Process::current().machine().host());
    bind(&address, identity(node), TcpOptions { insecure: true, ..options }, log::to_trace()).unwrap()
}

/// What a transport has delivered and reported.
#[derive(Default)]
pub struct Record {
    pub messages: Vec<Envelope>,
    pub unreachable: Vec<NodeId>,
    pub down: Vec<NodeId>,
    /// To whom a snapshot was sent, and whether it arrived.
    pub snapshots: Vec<(NodeId, bool)>,
    /// How often it was reported that a snapshot is arriving.
    pub snapshot_progress: usize,
}

#[derive(Clone, Default)]
pub struct Recorder(Arc<Mutex<Record>>);

impl Inbox for Recorder {
    fn deliver(&self, envelope: Envelope) {
        self.0.lock().messages.push(envelope);
    }

    fn report_unreachable(&self, node: NodeId) {
        self.0.lock().unreachable.push(node);
    }

    fn report_down(&self, server: NodeId) {
        self.0.lock().down.push(server);
    }

    fn report_snapshot(&self, node: NodeId, status: SnapshotStatus) {
        let mut record = self.0.lock();
        match status {
            SnapshotStatus::InProgress => record.snapshot_progress += 1,
            SnapshotStatus::Finish => record.snapshots.push((node, true)),
            SnapshotStatus::Failure => record.snapshots.push((node, false)),
        }
    }
}

/// A transport whose messages the test writes and reads.
pub struct Endpoint {
    pub transport: TcpTransport,
    group: GroupId,
    recorder: Recorder,
}

impl Endpoint {
    /// Starts an endpoint on a loopback address.
    pub fn new(node: u64, options: TcpOptions) -> Self {
        Self::with_identity(identity(node), options)
    }

    pub fn with_defaults(node: u64) -> Self {
        Self::new(node, TcpOptions::default())
    }

    pub fn with_identity(identity: Identity, options: TcpOptions) -> Self {
        Self::of(bind(ANY_PORT, identity, options, quiet_logger()).unwrap())
    }

    pub fn of(transport: TcpTransport) -> Self {
        let recorder = Recorder::default();
        transport.attach(recorder.clone());
        Self { transport, group: GroupId::DEFAULT, recorder }
    }

    /// Returns the replica of another group, which uses the same connections.
    pub fn replica(&self, group: GroupId, replica: u64) -> Self {
        let recorder = Recorder::default();
        self.transport.attach_group(group, NodeId(replica), recorder.clone()).unwrap();
        Self { transport: self.transport.clone(), group, recorder }
    }

    /// Starts the endpoints 1 and 2, and waits until each is connected to the other.
    pub fn pair(options: &TcpOptions) -> (Self, Self) {
        let (one, two) = (Self::new(1, options.clone()), Self::new(2, options.clone()));
        one.connect(2, &two);
        two.connect(1, &one);
        (one, two)
    }

    pub fn knows(&self, node: u64, other: &Self) {
        self.transport.set_peer(NodeId(node), other.transport.local_address().to_string());
    }

    pub fn connect(&self, node: u64, other: &Self) {
        self.knows(node, other);
        self.wait_until_connected(node);
    }

    pub fn wait_until_connected(&self, node: u64) {
        wait_until("it connects", || self.transport.connected_peers().contains(&NodeId(node)));
    }

    pub fn send(&self, envelope: Envelope) {
        self.send_all(vec![envelope]);
    }

    pub fn send_all(&self, mut envelopes: Vec<Envelope>) {
        self.transport.sender_of(self.group).send(&mut envelopes);
    }

    /// Sends notices until `receiver` has a message.
    pub fn send_until_heard(&self, from: u64, to: u64, receiver: &Self) {
        wait_until("a message arrives", || {
            self.send(notice(from, to, 1));
            !receiver.messages().is_empty()
        });
    }

    pub fn record<T>(&self, look: impl FnOnce(&mut Record) -> T) -> T {
        look(&mut self.recorder.0.lock())
    }

    pub fn messages(&self) -> Vec<Envelope> {
        self.record(|record| record.messages.clone())
    }

    /// Waits until there are at least `count` messages, and removes all of them from the record.
    pub fn receive(&self, count: usize) -> Vec<Envelope> {
        wait_until("the messages arrive", || self.record(|record| record.messages.len() >= count));
        self.record(|record| std::mem::take(&mut record.messages))
    }

    /// Waits for the report on one snapshot, and removes it from the record. Returns whether the snapshot has arrived.
    pub fn snapshot_report(&self) -> bool {
        let (_, has_arrived) = eventually("it is reported", || self.record(|record| record.snapshots.pop()));
        assert_eq!(self.record(|record| record.snapshots.len()), 0, "there is only one report");
        has_arrived
    }

    pub fn peer(&self, node: u64) -> PeerStatistics {
        PeerStatistics::of(&self.transport.metrics(), NodeId(node)).unwrap()
    }

    pub fn statistics(&self) -> TransportStatistics {
        TransportStatistics::of(&self.transport.metrics())
    }

    /// Waits until an attempt to connect to `node` has failed for this reason.
    pub fn expect_refused_by(&self, node: u64, reason: ConnectionRefusal) {
        wait_until(reason.name(), || self.peer(node).refused(reason) > 0);
        assert!(!self.peer(node).is_connected);
    }

    /// Waits until this endpoint has refused a caller for this reason.
    pub fn expect_to_refuse(&self, reason: ConnectionRefusal) {
        wait_until(reason.name(), || self.statistics().refused(reason) > 0);
    }

    /// Checks that node 1 is unharmed: no stranger is left, and a node with these options gets through.
    pub fn expect_unharmed(&self, options: TcpOptions) {
        let good = Self::new(3, options);
        good.knows(1, self);
        good.send_until_heard(3, 1, self);
        assert_eq!(self.statistics().panics, 0);
        wait_until("no stranger is left", || self.statistics().unauthenticated == 0);
    }
}

/// A small message with a number.
pub fn notice(from: u64, to: u64, number: u64) -> Envelope {
    envelope(from, to, Message::CommitNotice { commit: LogIndex(number) })
}

/// Returns an append request with an entry of `size` bytes for each of `indexes`.
pub fn append(from: u64, to: u64, indexes: Range<u64>, size: usize) -> Envelope {
    let previous = if indexes.start > 1 { EntryId::new(1, indexes.start - 1) } else { EntryId::ZERO };
    let entry = |index| Entry::command(EntryId::new(1, index), Bytes::from(vec![7; size]));
    let entries = Entries::try_from(indexes.map(entry).collect::<Vec<_>>()).unwrap();
    envelope(from, to, Message::AppendRequest { previous, entries, commit: LogIndex(0) })
}

pub fn snapshot(from: u64, to: u64, index: u64, data: impl Into<SnapshotData>) -> Envelope {
    let membership = Membership::of_voters([1, 2].map(NodeId));
    let snapshot = Snapshot { last: EntryId::new(1, index), membership, data: data.into() };
    envelope(from, to, Message::SnapshotRequest { snapshot: Box::new(snapshot), size: None })
}

pub fn envelope(from: u64, to: u64, message: Message) -> Envelope {
    Envelope { from: NodeId(from), to: NodeId(to), term: Term(1), message }
}

/// Returns the appends among `messages`, and the others, which may have overtaken them.
pub fn lanes(messages: &[Envelope]) -> (Vec<&Envelope>, Vec<&Envelope>) {
    messages.iter().partition(|envelope| matches!(envelope.message, Message::AppendRequest { .. }))
}

/// The fields of a hello, as in `docs/wire-format.md`.
#[derive(Clone, Copy)]
pub struct Hello {
    pub version: u16,
    pub word: u8,
    pub cluster: u64,
    pub node: u64,
    pub incarnation: u64,
    pub other: u64,
    pub life: u64,
}

impl Hello {
    /// A valid hello that opens a message connection from node 2 to node 1.
    pub const GOOD: Self =
        Self { version: 1, word: 1, cluster: CLUSTER, node: 2, incarnation: 1002, other: 1, life: 1 };

    pub fn to_bytes(self) -> Vec<u8> {
        let mut bytes = [&b"quorate\n"[..], &self.version.to_be_bytes(), &[self.word, 0]].concat();
        for number in [self.cluster, self.node, self.incarnation, self.other] {
            bytes.extend(number.to_be_bytes());
        }
        bytes.extend([1 << 20, 3_000_u32].iter().flat_map(|number| number.to_be_bytes()));
        bytes.extend(self.life.to_be_bytes());
        bytes.extend(crc32fast::hash(&bytes).to_be_bytes());
        bytes
    }
}

/// Connects with a plain socket, and sends `bytes`.
pub fn stranger(endpoint: &Endpoint, bytes: &[u8]) -> TcpStream {
    let mut socket = TcpStream::connect_timeout(&endpoint.transport.local_address(), timeout()).unwrap();
    // The other side may have closed already, which is for the test to see.
    let _sent = socket.write_all(bytes);
    socket
}

/// Returns what the other side sends until it closes or resets the connection.
pub fn until_closed(mut socket: TcpStream) -> Vec<u8> {
    let mut received = Vec::new();
    let _closed = socket.read_to_end(&mut received);
    received
}

/// The numbers about one peer on a transport's page of metrics.
pub struct PeerStatistics {
    pub is_connected: bool,
    pub round_trip: Option<Duration>,
    pub connections: u64,
    pub failed_attempts: u64,
    pub bytes_sent: u64,
    pub bytes_received: u64,
    pub messages_sent: u64,
    pub messages_received: u64,
    pub snapshots_sent: u64,
    pub snapshots_received: u64,
    pub queue_messages: u64,
    pub queue_bytes: u64,
    page: Vec<String>,
}

/// The other numbers on that page.
pub struct TransportStatistics {
    pub connections: u64,
    pub unauthenticated: u64,
    pub unauthenticated_closed: u64,
    pub connections_refused: u64,
    pub unattached: u64,
    pub unaddressed: u64,
    pub malformed: u64,
    pub panics: u64,
    page: Vec<String>,
}

/// Returns the lines of the metrics `quorate_tcp_…`, without that prefix.
fn page(metrics: &TcpMetrics) -> Vec<String> {
    let page = metrics.to_string();
    page.lines().filter_map(|line| line.strip_prefix("quorate_tcp_").map(str::to_owned)).collect()
}

/// Returns the value of a metric in the line that contains `label`.
fn value<T: FromStr>(page: &[String], name: &str, label: &str) -> Option<T> {
    let start = format!("{name}{{");
    let line = page.iter().find(|line| line.starts_with(&start) && line.contains(label))?;
    line.rsplit(' ').next()?.parse().ok()
}

fn by_reason(page: &[String], name: &str, reason: &str) -> u64 {
    value(page, name, &format!("reason=\"{reason}\"")).unwrap()
}

impl PeerStatistics {
    pub fn of(metrics: &TcpMetrics, peer: NodeId) -> Option<Self> {
        let (page, label) = (page(metrics), format!("peer=\"{peer}\""));
        let number = |name| value::<u64>(&page, name, &label);
        Some(Self {
            is_connected: number("connected")? == 1,
            round_trip: value(&page, "round_trip_seconds", &label).map(Duration::from_secs_f64),
            connections: number("connections_total")?,
            failed_attempts: number("failed_attempts_total")?,
            bytes_sent: number("sent_bytes_total")?,
            bytes_received: number("received_bytes_total")?,
            messages_sent: number("messages_sent_total")?,
            messages_received: number("messages_received_total")?,
            snapshots_sent: number("snapshots_sent_total")?,
            snapshots_received: number("snapshots_received_total")?,
            queue_messages: number("queued_messages")?,
            queue_bytes: number("queued_bytes")?,
            page,
        })
    }

    /// Returns how many messages to any peer were dropped for this reason.
    pub fn dropped(&self, reason: &str) -> u64 {
        by_reason(&self.page, "messages_dropped_total", reason)
    }

    /// Returns how many attempts to connect to any peer have failed for this reason.
    pub fn refused(&self, reason: ConnectionRefusal) -> u64 {
        by_reason(&self.page, "attempts_refused_total", reason.name())
    }
}

impl TransportStatistics {
    pub fn of(metrics: &TcpMetrics) -> Self {
        let page = page(metrics);
        let number = |name| value(&page, name, "").unwrap();
        Self {
            connections: number("incoming"),
            unauthenticated: number("unauthenticated"),
            unauthenticated_closed: number("unauthenticated_closed_total"),
            connections_refused: number("incoming_closed_total"),
            unattached: number("messages_unattached_total"),
            unaddressed: number("messages_unaddressed_total"),
            malformed: number("malformed_total"),
            panics: number("panics_total"),
            page,
        }
    }

    pub fn refused(&self, reason: ConnectionRefusal) -> u64 {
        by_reason(&self.page, "incoming_refused_total", reason.name())
    }
}
