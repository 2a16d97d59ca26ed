//! Simulates the delivery of TCP segments between machines.
//!
//! As in real TCP, data is never lost or reordered: it is queued until the destination is reachable. Unlike
//! in real TCP, retransmission never times out, and acknowledgments are instantaneous and unaffected by
//! partitions.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use quorate_env::Descriptor;

use super::{
    kernel::{Kernel, Nanos, Timer, nanos},
    threads::Key,
};

/// The properties of the network from one machine to another.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Link {
    /// The minimum one-way latency. The default is 100 µs.
    pub min_latency: Duration,
    /// The maximum one-way latency. The default is 300 µs.
    pub max_latency: Duration,
    /// The bandwidth, shared by all connections through a single queue. The default is 1 GB/s.
    pub bytes_per_second: u64,
    /// The maximum number of unread bytes on a connection. Writes block once this limit is reached. The
    /// default is 256 KiB.
    pub buffer_bytes: usize,
    /// The ID of a shared bottleneck. Links with the same ID and bandwidth share one queue, as if they
    /// crossed the same router. The default is `None`.
    pub bottleneck: Option<u8>,
    /// If nonzero, cross traffic shares the link and fills a router buffer that takes this long to drain. The
    /// cross traffic gets half of the bandwidth. As with TCP, its queue grows until the buffer is full and is
    /// then halved. The default is zero.
    pub foreign_queue: Duration,
}

impl Link {
    /// How long the cross traffic takes to fill the second half of the buffer.
    const FOREIGN_CYCLE: Duration = Duration::from_secs(8);

    /// Returns the bandwidth not used by cross traffic, in bytes per second.
    fn available_bandwidth(&self) -> u64 {
        let transfers = if self.foreign_queue.is_zero() { 1 } else { 2 };
        (self.bytes_per_second / transfers).max(1)
    }

    /// Returns the queueing delay caused by cross traffic.
    fn foreign_wait(&self, now: Nanos) -> Nanos {
        let cycle = nanos(Self::FOREIGN_CYCLE);
        // The buffer's fill level is a sawtooth that rises from half full to full in each cycle.
        let per_mille = 500 + now % cycle * 500 / cycle;
        nanos(self.foreign_queue) / 1000 * per_mille
    }
}

impl Default for Link {
    fn default() -> Self {
        Self {
            min_latency: Duration::from_micros(100),
            max_latency: Duration::from_micros(300),
            bytes_per_second: 1_000_000_000,
            buffer_bytes: 256 << 10,
            bottleneck: None,
            foreign_queue: Duration::ZERO,
        }
    }
}

/// A sender's address and a receiver's address.
pub(super) type Route = (IpAddr, IpAddr);

/// Identifies a transmit queue. Segments in the same queue share its bandwidth.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Queue {
    Link(Route),
    Bottleneck(u8),
    /// Connections within a machine cross no link, so each has its own queue.
    Loopback(Descriptor),
}

#[derive(Default)]
pub(super) struct Tcp {
    pub(super) names: BTreeMap<String, Vec<IpAddr>>,
    pub(super) default_link: Link,
    pub(super) links: BTreeMap<Route, Link>,
    /// When each queue will have drained, keyed by queue and bandwidth.
    free_at: BTreeMap<(Queue, u64), Nanos>,
    pub(super) blocked: BTreeSet<Route>,
    pub(super) refusing: BTreeSet<Route>,
    /// The two sockets of each connection, kept until both are closed. Their descriptors differ only in the
    /// lowest bit.
    pub(super) sockets: BTreeMap<Descriptor, Socket>,
    pub(super) listeners: BTreeMap<Descriptor, Listener>,
    pub(super) pollers: BTreeMap<Descriptor, Poller>,
    pub(super) ports_used: u16,
}

pub(super) struct Listener {
    pub(super) process: usize,
    pub(super) address: SocketAddr,
    pub(super) backlog: VecDeque<Descriptor>,
}

#[derive(Default)]
pub(super) struct Poller {
    pub(super) process: usize,
    /// The sockets that have had a readiness event since the last poll.
    pub(super) changed: Vec<Descriptor>,
    pub(super) is_woken: bool,
}

/// One end of a connection.
pub(super) struct Socket {
    pub(super) process: usize,
    pub(super) address: SocketAddr,
    pub(super) route: Route,
    pub(super) state: State,
    /// The poller and the token with which the socket is registered.
    pub(super) registration: Option<(Descriptor, usize)>,
    pub(super) received: VecDeque<u8>,
    /// The segments sent by this end that have not arrived yet, each with its earliest arrival time.
    in_flight: VecDeque<(Nanos, Segment)>,
    /// The number of bytes that this end has written and the other end has not read.
    pub(super) unread_bytes: usize,
    pub(super) has_received_fin: bool,
    pub(super) is_read_shut: bool,
    pub(super) is_write_shut: bool,
    /// Whether a write found the buffer full, so the writer must be notified when space is freed.
    pub(super) is_write_blocked: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    Open,
    /// The connection is broken, but the program still has the descriptor.
    Reset,
    Closed,
}

pub(super) enum Segment {
    Data(Vec<u8>),
    Fin,
    Reset,
}

pub(super) fn other_end(socket: Descriptor) -> Descriptor {
    Descriptor(socket.0 ^ 1)
}

impl Socket {
    pub(super) fn new(process: usize, address: SocketAddr, route: Route) -> Self {
        Self {
            process,
            address,
            route,
            state: State::Open,
            registration: None,
            received: VecDeque::new(),
            in_flight: VecDeque::new(),
            unread_bytes: 0,
            has_received_fin: false,
            is_read_shut: false,
            is_write_shut: false,
            is_write_blocked: false,
        }
    }

    /// Returns whether the input has ended, so that a read from an empty buffer returns instead of blocking.
    pub(super) fn has_input_ended(&self) -> bool {
        self.has_received_fin || self.is_read_shut || self.state != State::Open
    }
}

impl Tcp {
    pub(super) fn link(&self, route: Route) -> Link {
        if route.0 == route.1 {
            let latency = Duration::from_micros(10);
            return Link { min_latency: latency, max_latency: latency, ..Link::default() };
        }
        self.links.get(&route).copied().unwrap_or(self.default_link)
    }
}

impl Kernel {
    pub(super) fn draw_latency(&mut self, route: Route) -> Nanos {
        let link = self.tcp.link(route);
        nanos(self.random.duration(link.min_latency, link.max_latency))
    }

    pub(super) fn is_reachable(&self, route: Route) -> bool {
        (route.0 == route.1 || !self.tcp.blocked.contains(&route)) && self.machine_at(route.1).is_some()
    }

    fn deliver_at(&mut self, sender: Descriptor, at: Nanos) {
        self.timers.add(Duration::from_nanos(at), Timer::Deliver(sender));
    }

    pub(super) fn send(&mut self, sender: Descriptor, segment: Segment) {
        let Some(route) = self.tcp.sockets.get(&sender).map(|socket| socket.route) else { return };
        let bytes = if let Segment::Data(bytes) = &segment { bytes.len() } else { 0 };
        let link = self.tcp.link(route);
        let bandwidth = link.available_bandwidth();
        let latency = self.draw_latency(route) + link.foreign_wait(self.now);
        let queue = match link.bottleneck {
            Some(number) => Queue::Bottleneck(number),
            None if route.0 == route.1 => Queue::Loopback(sender),
            None => Queue::Link(route),
        };
        self.add_to_digest(bytes as u64);
        let Some(socket) = self.tcp.sockets.get_mut(&sender) else { return };
        let free_at = self.tcp.free_at.entry((queue, bandwidth)).or_default();
        let transmission_time = bytes as u64 * 1_000_000_000 / bandwidth;
        *free_at = (*free_at).max(self.now) + transmission_time;
        // A segment never overtakes an earlier one on the same connection.
        let previous_arrival = socket.in_flight.back().map_or(0, |(at, _)| *at);
        let at = (*free_at + latency).max(previous_arrival);
        socket.unread_bytes += bytes;
        socket.in_flight.push_back((at, segment));
        self.deliver_at(sender, at);
    }

    /// Reschedules the delivery of all overdue segments. Called when a machine may have become reachable.
    pub(super) fn retransmit(&mut self) {
        let is_late = |socket: &Socket| socket.in_flight.front().is_some_and(|(at, _)| *at <= self.now);
        let late = self.tcp.sockets.iter().filter(|(_, socket)| is_late(socket));
        let senders: Vec<_> = late.map(|(sender, socket)| (*sender, socket.route)).collect();
        for (sender, route) in senders {
            let at = self.now + self.draw_latency(route);
            self.deliver_at(sender, at);
        }
    }

    /// Delivers the segments of `sender` that are due, if the other machine can be reached.
    pub(super) fn deliver(&mut self, sender: Descriptor) {
        if !self.tcp.sockets.get(&sender).is_some_and(|socket| self.is_reachable(socket.route)) {
            return;
        }
        while let Some(socket) = self.tcp.sockets.get_mut(&sender)
            && socket.in_flight.front().is_some_and(|(at, _)| *at <= self.now)
            && let Some((_, segment)) = socket.in_flight.pop_front()
        {
            self.receive(other_end(sender), segment);
        }
    }

    fn receive(&mut self, receiver: Descriptor, segment: Segment) {
        let Some(socket) = self.tcp.sockets.get_mut(&receiver) else { return };
        let takes_data = socket.state == State::Open && !(socket.is_read_shut && socket.is_write_shut);
        match segment {
            Segment::Data(bytes) if takes_data => socket.received.extend(&bytes),
            Segment::Data(_) => return self.send(receiver, Segment::Reset),
            Segment::Fin => socket.has_received_fin = true,
            Segment::Reset => return self.reset(receiver),
        }
        self.notify(receiver, Key::Readable(receiver));
    }

    /// Resets one end of a connection. Data that has already arrived stays readable.
    pub(super) fn reset(&mut self, descriptor: Descriptor) {
        let Some(socket) = self.tcp.sockets.get_mut(&descriptor) else { return };
        socket.in_flight.clear();
        if socket.state == State::Open {
            socket.state = State::Reset;
            self.notify_all(descriptor);
        }
    }

    /// Wakes the threads waiting for `key`, and reports the socket to its poller, if it has one.
    pub(super) fn notify(&mut self, socket: Descriptor, key: Key) {
        self.wake(key, usize::MAX);
        if let Some((descriptor, _)) = self.tcp.sockets.get(&socket).and_then(|socket| socket.registration)
            && let Some(poller) = self.tcp.pollers.get_mut(&descriptor)
            && !poller.changed.contains(&socket)
        {
            poller.changed.push(socket);
            self.wake(Key::Readable(descriptor), 1);
        }
    }

    pub(super) fn notify_all(&mut self, socket: Descriptor) {
        self.notify(socket, Key::Readable(socket));
        self.wake(Key::Writable(socket), usize::MAX);
    }

    /// Closes a socket, a listener or a poller.
    pub(super) fn close(&mut self, descriptor: Descriptor) {
        self.tcp.pollers.remove(&descriptor);
        if let Some(listener) = self.tcp.listeners.remove(&descriptor) {
            for socket in listener.backlog {
                self.close(socket);
            }
        }
        let Some(socket) = self.tcp.sockets.get(&descriptor) else { return };
        let last = match socket.state {
            State::Open if !socket.received.is_empty() => Some(Segment::Reset),
            State::Open if !socket.is_write_shut => Some(Segment::Fin),
            State::Open | State::Reset | State::Closed => None,
        };
        self.mark_closed(descriptor);
        if let Some(segment) = last {
            self.send(descriptor, segment);
        }
    }

    fn mark_closed(&mut self, descriptor: Descriptor) {
        if let Some(socket) = self.tcp.sockets.get_mut(&descriptor) {
            socket.state = State::Closed;
            socket.registration = None;
            socket.received = VecDeque::new();
        }
        self.notify_all(descriptor);
        if self.tcp.sockets.get(&other_end(descriptor)).is_some_and(|other| other.state == State::Closed) {
            self.tcp.sockets.remove(&descriptor);
            self.tcp.sockets.remove(&other_end(descriptor));
        }
    }

    pub(super) fn close_descriptors(&mut self, process: usize) {
        let Tcp { sockets, listeners, pollers, .. } = &self.tcp;
        let sockets = sockets.iter().map(|(descriptor, socket)| (*descriptor, socket.process));
        let listeners = listeners.iter().map(|(descriptor, listener)| (*descriptor, listener.process));
        let pollers = pollers.iter().map(|(descriptor, poller)| (*descriptor, poller.process));
        let all = sockets.chain(listeners).chain(pollers);
        let owned: Vec<_> = all.filter(|(_, owner)| *owner == process).collect();
        for (descriptor, _) in owned {
            self.close(descriptor);
        }
    }

    /// Closes the sockets of a machine that has lost power, without telling the other ends.
    pub(super) fn forget_connections(&mut self, host: IpAddr) {
        let mut own = Vec::new();
        for (descriptor, socket) in self.tcp.sockets.iter_mut().filter(|(_, socket)| socket.route.0 == host) {
            socket.in_flight.clear();
            own.push(*descriptor);
        }
        for descriptor in own {
            self.mark_closed(descriptor);
        }
    }

    /// Resets both ends of all open connections between two machines, and returns the number of connections.
    pub(super) fn reset_connections(&mut self, route: Route) -> usize {
        let open = self.tcp.sockets.iter().filter(|(_, end)| end.route == route && end.state == State::Open);
        let open: Vec<_> = open.map(|(descriptor, _)| *descriptor).collect();
        for &descriptor in &open {
            self.reset(descriptor);
            self.reset(other_end(descriptor));
        }
        open.len()
    }
}
