//! The network between nodes. It transports real frames with real messages, which may arrive late, twice, in another
//! order, or never.

pub(crate) mod link;

use std::{collections::BTreeMap, time::Duration};

use bytes::{BufMut, Bytes, BytesMut};

use super::super::{
    counts::{Count, Counts},
    plan::NetworkConditions,
    random::Random,
    trace::{Fate, Trace, What},
};
use link::{Link, Transit};
use quorate::{
    EntryId, Envelope, Message, NodeId,
    internals::frame::{self, FrameReader, Kind},
    wire,
};

/// A field that the wire format does not have: number 2,000, a varint. Later versions may add any such field.
const FIELD_OF_A_LATER_VERSION: [u8; 3] = [0x80, 0x7d, 0x07];

/// How many of a thousand messages that are held back never arrive.
const HELD_BACK_FOR_GOOD: u32 = 800;

/// All links, and the messages on them.
pub(crate) struct Network {
    random: Random,
    /// The random numbers for the signals between machines.
    heartbeats: Random,
    /// The usual conditions.
    usual: NetworkConditions,
    /// The worse conditions that faults have caused, by the number of the fault. The latest one counts.
    degradations: Vec<(usize, NetworkConditions)>,
    /// The size of a snapshot on links with limited bandwidth.
    snapshot_bytes: u64,
    /// The nodes whose messages are held back, with the minimum delay, by the number of the fault.
    held_back: Vec<(usize, NodeId, Duration)>,
    /// The links from machine to machine, which all groups share.
    links: BTreeMap<(NodeId, NodeId), Link>,
    /// The nodes that cannot open new connections at the moment. A node is listed once for each reason.
    without_descriptors: Vec<NodeId>,
    /// The id of the log with which each node was first seen, by its group.
    incarnations: BTreeMap<(usize, NodeId), u64>,
    next_number: u64,
    buffer: BytesMut,
}

/// A message that was sent.
#[derive(Debug)]
pub(crate) struct Packet {
    pub(super) number: u64,
    group: usize,
    pub(crate) from: NodeId,
    pub(crate) to: NodeId,
    connection: u32,
    bytes: Bytes,
    is_corrupted: bool,
    pub(super) is_snapshot: bool,
    /// Whether it is a snapshot that takes time, on its own connection.
    is_transfer: bool,
    /// Whether it was held back. Such a message arrives even if its connection has ended.
    pub(super) is_late: bool,
    /// The id of its sender's log. Together with it, the id of the log that the sender expects the receiver to have.
    pub(super) incarnation: u64,
}

/// The counts and the trace, while a message is sent.
pub(super) struct Recorders<'a> {
    pub(super) now: Duration,
    pub(super) trace: &'a mut Trace,
    pub(super) counts: &'a mut Counts,
}

impl Network {
    pub(super) fn new(seed: u64, usual: NetworkConditions, snapshot_bytes: u64) -> Self {
        Self {
            random: Random::new(seed, "network"),
            heartbeats: Random::new(seed, "beats"),
            usual,
            degradations: Vec::new(),
            snapshot_bytes,
            held_back: Vec::new(),
            links: BTreeMap::new(),
            without_descriptors: Vec::new(),
            incarnations: BTreeMap::new(),
            next_number: 1,
            buffer: BytesMut::new(),
        }
    }

    fn have_descriptors(&self, from: NodeId, to: NodeId) -> bool {
        !self.without_descriptors.iter().any(|machine| [machine_of(from), machine_of(to)].contains(machine))
    }

    /// Cuts a link in one direction. Each call needs a [`heal`](Self::heal) later.
    pub(crate) fn cut(&mut self, from: NodeId, to: NodeId) {
        self.links.entry(ends(from, to)).or_default().cut();
    }

    pub(crate) fn heal(&mut self, from: NodeId, to: NodeId) {
        let link = self.links.entry(ends(from, to)).or_default();
        link.cuts = link.cuts.saturating_sub(1);
    }

    pub(crate) fn degrade_network(&mut self, number: usize, conditions: NetworkConditions) {
        self.degradations.push((number, conditions));
    }

    pub(crate) fn end_degradation(&mut self, number: usize) {
        self.degradations.retain(|(degradation, _)| *degradation != number);
    }

    /// Prevents a node from opening new connections. Each call needs a [`give_descriptors`](Self::give_descriptors)
    /// later.
    pub(crate) fn take_descriptors(&mut self, node: NodeId) {
        self.without_descriptors.push(machine_of(node));
    }

    pub(crate) fn give_descriptors(&mut self, node: NodeId) {
        let machine = machine_of(node);
        let position = self.without_descriptors.iter().position(|other| *other == machine);
        if let Some(position) = position {
            self.without_descriptors.swap_remove(position);
        }
    }

    fn conditions(&self) -> &NetworkConditions {
        self.degradations.last().map_or(&self.usual, |(_, conditions)| conditions)
    }

    /// Delays the messages of this node by at least `late`, or loses them, from now on.
    pub(crate) fn hold_back(&mut self, number: usize, node: NodeId, late: Duration) {
        self.held_back.push((number, machine_of(node), late));
    }

    pub(crate) fn stop_holding_back(&mut self, number: usize) {
        self.held_back.retain(|(fault, ..)| *fault != number);
    }

    fn lateness(&self, from: NodeId) -> Option<Duration> {
        let from = machine_of(from);
        self.held_back.iter().rev().find(|(_, machine, _)| *machine == from).map(|(_, _, late)| *late)
    }

    /// Returns whether messages from one node to another can arrive, apart from the usual losses.
    pub(crate) fn carries(&self, from: NodeId, to: NodeId) -> bool {
        let is_cut = self.links.get(&ends(from, to)).is_some_and(|link| link.cuts > 0);
        !is_cut && self.lateness(from).is_none()
    }

    /// Returns whether the conditions are worse than usual.
    pub(crate) fn is_degraded(&self) -> bool {
        !self.degradations.is_empty()
    }

    /// Returns the id of the log by which a node is known. If no node has seen it yet, returns an arbitrary id.
    pub(super) fn incarnation_of(&self, group: usize, node: NodeId) -> u64 {
        self.incarnations.get(&(group, node)).copied().unwrap_or(node.0)
    }

    /// Loses all messages from and to this node, because its process has ended.
    pub(super) fn break_connections(&mut self, node: NodeId) {
        let machine = machine_of(node);
        let links = self.links.iter_mut().filter(|((from, to), _)| *from == machine || *to == machine);
        links.for_each(|(_, link)| link.abort_transfer());
    }

    /// Sends a message. `add` is called for each copy that will arrive, with the time. Returns whether any copy will
    /// arrive.
    ///
    /// # Errors
    /// Fails if the data of a snapshot cannot be read from its disk.
    pub(super) fn send(
        &mut self,
        envelope: &Envelope,
        sender: Sender,
        recorders: &mut Recorders<'_>,
        mut add: impl FnMut(Duration, Packet),
    ) -> std::io::Result<bool> {
        let bytes = self.encode(envelope, sender.is_later_version)?;
        let (from, to) = (envelope.from, envelope.to);
        let conditions = self.conditions().clone();
        let has_descriptors = self.have_descriptors(from, to);
        let snapshot = snapshot_in(&envelope.message);
        let transfer = snapshot.filter(|_| conditions.bandwidth.is_some());
        if transfer.is_some()
            && self.links.entry(ends(from, to)).or_default().has_transfer(sender.group, envelope.term)
        {
            return Ok(true);
        }
        recorders.counts.count(Count::MessagesSent);
        let late = self.lateness(from);
        let lost = match late {
            None => conditions.lost,
            Some(_) if snapshot.is_some() => 1000,
            Some(_) => HELD_BACK_FOR_GOOD,
        };
        let copies = if self.random.per_mille(conditions.doubled) && transfer.is_none() { 2 } else { 1 };
        if copies > 1 {
            recorders.counts.count(Count::MessagesDoubled);
        }
        let mut arrives = false;
        for _ in 0..copies {
            let number = self.record_sent(envelope, &bytes, recorders);
            if !self.is_sent((from, to), number, lost, has_descriptors, recorders) {
                continue;
            }
            let link = self.links.entry(ends(from, to)).or_default();
            let mut at = recorders.now + self.random.duration(conditions.delay_min, conditions.delay_max);
            if let Some(late) = late {
                recorders.counts.count(Count::MessagesHeldBack);
                at += self.random.duration(late, late * 2);
            } else if let Some(last) = transfer {
                // A snapshot has its own connection.
                link.begin_transfer(sender.group, number, envelope.term, last, self.snapshot_bytes);
            } else {
                at += link.pass(recorders.now, bytes.len(), &conditions);
                at = in_order(at, link, &conditions, &mut self.random, recorders.counts);
            }
            let is_corrupted = self.random.per_mille(conditions.corrupted);
            let bytes = if is_corrupted { corrupt(&bytes, &mut self.random) } else { bytes.clone() };
            let packet = Packet {
                number,
                group: sender.group,
                from,
                to,
                connection: link.connection,
                bytes,
                is_corrupted,
                is_snapshot: snapshot.is_some(),
                is_transfer: transfer.is_some(),
                is_late: late.is_some(),
                incarnation: sender.incarnation,
            };
            add(at, packet);
            arrives = true;
        }
        Ok(arrives)
    }

    /// Records in the trace that a message is sent. Returns the number by which the trace refers to it.
    fn record_sent(&mut self, envelope: &Envelope, bytes: &[u8], recorders: &mut Recorders<'_>) -> u64 {
        let number = self.next_number;
        self.next_number += 1;
        let text = if recorders.trace.keeps_records() { envelope.to_string() } else { String::new() };
        let sent = What::Sent { number, to: envelope.to, checksum: crc32fast::hash(bytes), text };
        recorders.trace.record(recorders.now, Some(envelope.from), sent);
        number
    }

    /// Sends a signal from one machine to another. Returns when it arrives and on which connection, or `None` if it is
    /// lost. If it was held back, it does not need a connection.
    pub(super) fn send_server_heartbeat(
        &mut self,
        from: NodeId,
        to: NodeId,
        now: Duration,
    ) -> Option<(Duration, Option<u32>)> {
        let conditions = self.conditions().clone();
        let has_descriptors = self.have_descriptors(from, to);
        let late = self.lateness(from);
        let link = self.links.entry(ends(from, to)).or_default();
        let lost = if late.is_some() { HELD_BACK_FOR_GOOD } else { conditions.lost };
        if link.cuts > 0 || !link.connect(has_descriptors) || self.heartbeats.per_mille(lost) {
            return None;
        }
        let at = now + self.heartbeats.duration(conditions.delay_min, conditions.delay_max);
        if let Some(late) = late {
            return Some((at + self.heartbeats.duration(late, late * 2), None));
        }
        link.latest = link.latest.max(at);
        Some((link.latest, Some(link.connection)))
    }

    /// Returns whether this connection between two machines still exists.
    pub(super) fn is_connected(&self, from: NodeId, to: NodeId, connection: u32) -> bool {
        self.links.get(&ends(from, to)).is_some_and(|link| link.cuts == 0 && link.connection == connection)
    }

    /// Returns whether a message is sent. It is not if the link is cut, or if the message is lost.
    fn is_sent(
        &mut self,
        (from, to): (NodeId, NodeId),
        number: u64,
        lost: u32,
        has_descriptors: bool,
        recorders: &mut Recorders<'_>,
    ) -> bool {
        let link = self.links.entry(ends(from, to)).or_default();
        let is_connected = link.cuts == 0 && link.connect(has_descriptors);
        if is_connected && !self.random.per_mille(lost) {
            return true;
        }
        let (fate, count) =
            if is_connected { (Fate::Lost, Count::MessagesLost) } else { (Fate::Cut, Count::MessagesCut) };
        recorders.trace.record(recorders.now, Some(to), What::Ended { number, fate });
        recorders.counts.count(count);
        false
    }

    /// Returns whether the sender and the receiver of a message still have the logs by which they are known. `own` is
    /// the id of the receiver's log.
    pub(super) fn knows(&mut self, packet: &Packet, own: u64) -> bool {
        [(packet.from, packet.incarnation), (packet.to, own)]
            .into_iter()
            .all(|(node, log)| *self.incarnations.entry((packet.group, node)).or_insert(log) == log)
    }

    fn encode(&mut self, envelope: &Envelope, is_later_version: bool) -> std::io::Result<Bytes> {
        self.buffer.clear();
        wire::encode(envelope, &mut self.buffer).map_err(std::io::Error::other)?;
        if is_later_version {
            self.buffer.put_slice(&FIELD_OF_A_LATER_VERSION);
        }
        let mut framed = BytesMut::with_capacity(self.buffer.len() + 16);
        frame::put(&mut framed, Kind::Message, &self.buffer);
        Ok(framed.freeze())
    }

    /// Returns after which time more of a snapshot has arrived, or `None` if it does not continue.
    pub(super) fn pass_on(&mut self, packet: &Packet) -> Option<Duration> {
        let conditions = self.conditions().clone();
        let link = self.links.get_mut(&ends(packet.from, packet.to))?;
        if packet.is_transfer { link.pass_on(packet.group, packet.number, &conditions) } else { None }
    }

    /// Receives a packet. Returns its message, if it arrives intact.
    pub(super) fn receive(&mut self, packet: &Packet, counts: &mut Counts) -> Result<Envelope, Fate> {
        let link = self.links.entry(ends(packet.from, packet.to)).or_default();
        let transit_time =
            if packet.is_transfer { link.end_transfer(packet.group, packet.number) } else { Transit::Done };
        match transit_time {
            Transit::Superseded => return Err(Fate::Superseded),
            Transit::Interrupted => return Err(Fate::Cut),
            Transit::Done => {}
        }
        if link.cuts > 0 {
            return Err(Fate::Cut);
        }
        if link.connection != packet.connection && !packet.is_late && !packet.is_transfer {
            return Err(Fate::Damaged);
        }
        let frame = FrameReader::new(&packet.bytes[..], packet.bytes.len()).read_next();
        let message = frame.ok().and_then(|frame| wire::decode(frame.body).ok());
        if message.is_none() {
            // The receiver does not know where the next frame begins, so it closes the connection.
            link.connection += 1;
            counts.count(Count::MessagesCorrupted);
        }
        message.ok_or(Fate::Damaged)
    }
}

/// Returns the machine of a node: the id of the first node that a group has had there. Later nodes on the same machine
/// have other high bits.
pub(crate) const fn machine_of(node: NodeId) -> NodeId {
    NodeId(node.0 & ((1 << 32) - 1))
}

fn ends(from: NodeId, to: NodeId) -> (NodeId, NodeId) {
    (machine_of(from), machine_of(to))
}

/// The sender of a message.
#[derive(Clone, Copy)]
pub(super) struct Sender {
    /// Its group.
    pub(super) group: usize,
    pub(super) incarnation: u64,
    pub(super) is_later_version: bool,
}

impl Packet {
    /// Returns whether the message was changed while it was sent.
    pub(super) fn is_corrupted(&self) -> bool {
        self.is_corrupted
    }
}

/// Returns the last entry of the snapshot in a message, if there is one.
fn snapshot_in(message: &Message) -> Option<EntryId> {
    if let Message::SnapshotRequest { snapshot } = message { Some(snapshot.last) } else { None }
}

/// Returns when a message arrives. It does not arrive before earlier messages, unless it overtakes them.
fn in_order(
    at: Duration,
    link: &mut Link,
    conditions: &NetworkConditions,
    random: &mut Random,
    counts: &mut Counts,
) -> Duration {
    if random.per_mille(conditions.overtaken) {
        counts.count(Count::MessagesOvertaken);
        return at + random.duration(conditions.delay_max, conditions.delay_max * 20);
    }
    link.latest = link.latest.max(at);
    link.latest
}

fn corrupt(bytes: &Bytes, random: &mut Random) -> Bytes {
    let mut bytes = BytesMut::from(&bytes[..]);
    let at = random.index(bytes.len());
    bytes[at] ^= 1 << random.below(8);
    bytes.freeze()
}
