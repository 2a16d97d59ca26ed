//! The poller thread, which drives all message connections to and from peers.
//!
//! The poller delivers incoming messages, finishes writes that the main loops left to it, sends pings, and
//! closes silent connections. It detects a closed connection immediately rather than on the next send.
//! Clients are served by other threads, so they cannot delay heartbeats.

use std::{
    collections::BTreeMap,
    io::{self, ErrorKind},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bytes::{Buf as _, Bytes};
use slog::info;

use super::{
    connection::{Connection, READ_BYTES, ReadHalf, WriteHalf},
    deadline::Deadline,
    frame::{self, FrameError, Kind},
    hello::{Caller, Hello, Purpose},
    inbound::caller::{AcceptedCaller, ReceiveError},
    peer::{Peer, writer::PeerWriter},
    sockets::OpenSocket,
    state::Shared,
    statistics::add,
};
use crate::{
    consensus::wire,
    env::{
        Instant,
        channel::{self, Sender},
        net::{PollWaker, Poller},
    },
    group::GroupId,
    health::event,
    util::codec,
};

/// A connection yields to the others after this many reads.
const READS_PER_TURN: usize = 4;

/// The size of a pong's body.
const PONG_BYTES: usize = 8;

/// The maximum length of a `host:port` string.
const ADDRESS_BYTES: usize = 259;

/// A handle to the poller thread.
pub(super) struct PollerHandle {
    links: Sender<Link>,
    waker: PollWaker,
}

/// The poller thread's state.
pub(super) struct PollerThread {
    poller: Poller,
    added: channel::Receiver<Link>,
    /// Keyed by token. Tokens are never reused, so a stale event cannot reach another connection.
    links: BTreeMap<usize, Link>,
    next_token: usize,
}

/// A message connection. Messages flow in one direction and pongs in the other.
pub(super) struct Link {
    reading: ReadHalf,
    direction: Direction,
    /// Whether the link has work to do without waiting for an event.
    is_ready: bool,
    /// The link is closed if nothing is received by this deadline.
    silent_at: Deadline,
}

enum Direction {
    /// The write half is stored in the `Peer`, where main loops can use it.
    Outgoing {
        peer: Arc<Peer>,
        since: Instant,
        /// When the next keepalive ping is due.
        ping_at: Deadline,
        ping_interval: Duration,
        _open: OpenSocket<()>,
    },
    Incoming {
        caller: AcceptedCaller,
        writing: WriteHalf,
        /// The fragments of a message that is not complete yet.
        fragments: Vec<u8>,
        _open: OpenSocket<Caller>,
    },
}

pub(super) fn create() -> io::Result<(PollerHandle, PollerThread)> {
    let (poller, waker) = Poller::new()?;
    let (links, added) = channel::unbounded();
    Ok((PollerHandle { links, waker }, PollerThread { poller, added, links: BTreeMap::new(), next_token: 0 }))
}

impl PollerHandle {
    /// Passes a connection to the poller thread, or closes it if the thread has exited.
    pub(super) fn add(&self, link: Link) {
        let _has_ended = self.links.send(link);
        self.wake();
    }

    pub(super) fn wake(&self) {
        // If this fails, the poller thread still wakes up when its next ping is due.
        let _woken = self.waker.wake();
    }
}

impl PollerThread {
    /// Serves connections until the transport stops.
    pub(super) fn run(mut self, shared: &Arc<Shared>) {
        let mut events = Vec::new();
        let mut buffer = vec![0; READ_BYTES];
        let mut maintain_at = Deadline::after(shared.options.timeout);
        while !shared.threads.are_stopping() {
            // Compare deadlines with the time before the poll, so that after a process pause, pending data is
            // read before any link is timed out.
            let now = Deadline::after(Duration::ZERO);
            let wake_at = self.links.values().map(|link| link.wake_at(now)).fold(maintain_at, Deadline::min);
            if let Err(error) = self.poller.poll(&mut events, Some(wake_at.instant() - now.instant()))
                && error.kind() != ErrorKind::Interrupted
            {
                event!(shared.conditions, "poll_failed", "cannot poll peer connections, retrying: {error}");
                shared.threads.sleep(shared.options.overrides.max_backoff);
            }
            for event in &events {
                if let Some(link) = self.links.get_mut(&event.token) {
                    link.reading.on_event(event);
                    link.is_ready = true;
                }
            }
            while let Ok(link) = self.added.try_recv() {
                self.register(shared, link);
            }
            let serve = |(token, link): (&usize, &mut Link)| {
                let served = shared.threads.catch("poller", || link.serve(shared, &mut buffer, now));
                Some((*token, served.unwrap_or_else(|| Err(io::Error::other("a panic").into())).err()?))
            };
            for (token, error) in self.links.iter_mut().filter_map(serve).collect::<Vec<_>>() {
                if let Some(link) = self.links.remove(&token) {
                    link.end(shared, &error);
                }
            }
            if maintain_at <= now {
                maintain_at = Deadline::after(shared.options.timeout);
                let old = shared.partial_snapshots.take_old();
                if !old.is_empty() {
                    // The poller must not block on disk I/O.
                    let _started = shared.threads.spawn(shared.thread_name("discard"), move || drop(old));
                }
                for peer in &shared.all_peers() {
                    shared.connect(peer, true);
                }
            }
        }
    }

    fn register(&mut self, shared: &Arc<Shared>, link: Link) {
        self.next_token += 1;
        match self.poller.register(link.reading.socket(), self.next_token) {
            Ok(()) => drop(self.links.insert(self.next_token, link)),
            Err(error) => link.end(shared, &error.into()),
        }
    }
}

impl Link {
    /// Returns the link on which this node sends to `peer`, whose hello is `limits`.
    pub(super) fn outgoing(
        shared: &Shared,
        peer: &Arc<Peer>,
        connection: Connection,
        limits: &Hello,
        open: OpenSocket<()>,
    ) -> io::Result<Self> {
        let Connection { reading, writing } = connection.nonblocking()?;
        let election_timeout = shared.options.overrides.election_timeout;
        let mut writer = PeerWriter::new(writing, limits.max_message_bytes, election_timeout);
        match &shared.options.address {
            Some(address) => writer.put(Kind::Address, address.as_bytes()),
            None => writer.put(Kind::ListenAddress, shared.local_address.to_string().as_bytes()),
        }
        *peer.writer.lock() = Some(writer);
        peer.record_connected();
        let direction = Direction::Outgoing {
            peer: Arc::clone(peer),
            since: Instant::now(),
            ping_at: Deadline::after(Duration::ZERO),
            // Ping three times within the shorter of the two sides' timeouts. The 1 ms minimum stops a
            // malicious peer from keeping the thread busy by announcing a tiny timeout.
            ping_interval: (shared.options.timeout.min(limits.idle) / 3).max(Duration::from_millis(1)),
            _open: open,
        };
        Ok(Self::new(shared, reading, direction))
    }

    /// Returns the link on which this node receives from `caller`.
    pub(super) fn incoming(
        shared: &Shared,
        caller: AcceptedCaller,
        connection: Connection,
        open: OpenSocket<Caller>,
    ) -> io::Result<Self> {
        let Connection { reading, writing } = connection.nonblocking()?;
        Ok(Self::new(
            shared,
            reading,
            Direction::Incoming { caller, writing, fragments: Vec::new(), _open: open },
        ))
    }

    fn new(shared: &Shared, reading: ReadHalf, direction: Direction) -> Self {
        Self { reading, direction, is_ready: true, silent_at: Deadline::after(shared.options.timeout) }
    }

    fn wake_at(&self, now: Deadline) -> Deadline {
        match self.direction {
            _ if self.is_ready => now,
            Direction::Outgoing { ping_at, .. } => self.silent_at.min(ping_at),
            Direction::Incoming { .. } => self.silent_at,
        }
    }

    /// Does a bounded amount of non-blocking work, so that other connections are not starved.
    fn serve(&mut self, shared: &Arc<Shared>, buffer: &mut [u8], now: Deadline) -> Result<(), ReceiveError> {
        let is_due = self.wake_at(now) <= now;
        if is_due {
            self.is_ready = self.receive(shared, buffer)?;
        }
        if self.silent_at <= now {
            return Err(io::Error::new(ErrorKind::TimedOut, "timed out waiting for data").into());
        }
        if let Direction::Outgoing { peer, ping_at, ping_interval, .. } = &mut self.direction
            && (peer.needs_write.swap(false, Ordering::SeqCst) || is_due)
            && let Some(writer) = &mut *peer.writer.lock()
        {
            if *ping_at <= now {
                *ping_at = Deadline::after(*ping_interval);
                writer.ping();
            }
            self.is_ready |= writer.write(peer)?;
        }
        Ok(())
    }

    /// Reads from the socket and handles complete frames. Returns whether there may be more to read.
    fn receive(&mut self, shared: &Arc<Shared>, buffer: &mut [u8]) -> Result<bool, ReceiveError> {
        let is_incoming = matches!(self.direction, Direction::Incoming { .. });
        let max_bytes = if is_incoming { shared.options.max_message_bytes } else { PONG_BYTES };
        let mut reads = 0;
        loop {
            let mut taken = 0;
            while let Some((kind, body, size)) = frame::first_of(&self.reading.data[taken..], max_bytes)? {
                taken += size;
                self.direction.handle(shared, kind, body)?;
            }
            self.reading.discard(taken);
            if reads == READS_PER_TURN || !self.reading.try_fill(buffer)? {
                break;
            }
            reads += 1;
        }
        if reads > 0 {
            self.silent_at = Deadline::after(shared.options.timeout);
        }
        if let Direction::Incoming { writing, .. } = &mut self.direction {
            writing.try_flush()?;
        }
        Ok(reads == READS_PER_TURN)
    }

    /// Closes the connection and triggers a reconnect to the peer.
    fn end(self, shared: &Arc<Shared>, error: &ReceiveError) {
        match self.direction {
            Direction::Outgoing { peer, since, _open: open, .. } => {
                drop((open, peer.writer.lock().take()));
                peer.is_connected.store(false, Ordering::Relaxed);
                if !peer.is_closed() {
                    let id = peer.id;
                    let address = peer.address();
                    info!(peer.logger, "lost the connection to {id} at {address}, reconnecting: {error}");
                    // A successful handshake does not prove that the connection works, so reset the backoff
                    // only if it stayed up for a while.
                    if since.elapsed() >= shared.options.overrides.max_backoff {
                        peer.backoff.lock().reset();
                    }
                    peer.is_served.store(false, Ordering::SeqCst);
                    shared.connect(&peer, true);
                }
            }
            Direction::Incoming { caller, _open: open, .. } => {
                caller.record_end(shared, Purpose::Messages, error);
                drop(open);
                if let Some(peer) = caller.peer(shared) {
                    // Redial without backoff, because the next connection attempt shows whether the peer is
                    // down. If the peer is down, any existing outgoing connection will break and trigger that
                    // attempt.
                    peer.has_disconnected.store(true, Ordering::SeqCst);
                    peer.retry_now();
                }
            }
        }
    }
}

impl Direction {
    fn handle(&mut self, shared: &Arc<Shared>, kind: Kind, mut body: &[u8]) -> Result<(), ReceiveError> {
        let (caller, writing, fragments) = match self {
            Self::Incoming { caller, writing, fragments, .. } => (caller, writing, fragments),
            Self::Outgoing { peer, .. } if kind == Kind::Pong => {
                let position = body.try_get_u64().map_err(|_| FrameError::Misplaced(kind))?;
                if let Some(writer) = &mut *peer.writer.lock() {
                    writer.on_pong(peer, position);
                }
                return Ok(());
            }
            Self::Outgoing { .. } => return Err(FrameError::Misplaced(kind).into()),
        };
        caller.count_bytes(shared, body.len());
        if kind == Kind::Message {
            deliver(shared, caller, body.into())?;
        } else if matches!(kind, Kind::Fragment | Kind::LastFragment)
            && fragments.len() + body.len() <= shared.options.max_message_bytes
        {
            fragments.extend_from_slice(body);
            if kind == Kind::LastFragment {
                deliver(shared, caller, std::mem::take(fragments).into())?;
            }
        } else if kind == Kind::Ping && body.len() <= PONG_BYTES {
            caller.record_ping(shared);
            pong(writing, body)?;
        } else if kind == Kind::ServerHeartbeat {
            let heartbeat = codec::decode(body).map_err(|_| FrameError::Misplaced(kind))?;
            shared.receive_server_heartbeat(caller.node, heartbeat);
        } else if kind == Kind::Address && body.len() <= ADDRESS_BYTES {
            shared.learn_address(caller.node, body);
        } else if kind == Kind::ListenAddress && body.len() <= ADDRESS_BYTES {
            shared.guess_address(caller.node, body, caller.ip);
        } else {
            return Err(FrameError::Misplaced(kind).into());
        }
        Ok(())
    }
}

/// Sends a pong, unless the previous one is still unsent because the peer is not reading.
fn pong(writing: &mut WriteHalf, body: &[u8]) -> io::Result<()> {
    if writing.unsent_bytes() == 0 {
        writing.push(&frame::encode(Kind::Pong, body))?;
    }
    writing.try_flush().map(drop)
}

/// Delivers a message to its node. Each message gets an exact-size allocation, so that a small, long-lived
/// entry does not keep a large buffer alive.
fn deliver(shared: &Shared, caller: &AcceptedCaller, body: Box<[u8]>) -> Result<(), ReceiveError> {
    let mut body = Bytes::from(body);
    let group = GroupId(body.try_get_u32().map_err(|_| FrameError::Misplaced(Kind::Message))?);
    let envelope = caller.checked(shared, group, wire::decode(body)?)?;
    if let Some(peer) = caller.peer(shared) {
        add(&peer.counters.messages_received, 1);
    }
    shared.deliver(group, envelope);
    Ok(())
}
