//! The thread that serves all connections for messages, to peers and from them.
//!
//! It delivers what arrives, writes what the main loops have left, sends pings, and closes connections that
//! are silent. It notices the end of a connection at once, and not only with the next message. Clients have
//! other threads, so they cannot delay a heartbeat.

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

/// After this number of reads, other connections have their turn.
const READS_PER_TURN: usize = 4;

/// The size of the answer to a ping.
const PONG_BYTES: usize = 8;

/// The size of the longest host name, with a port.
const ADDRESS_BYTES: usize = 259;

/// Reaches the poller's thread.
pub(super) struct PollerHandle {
    links: Sender<Link>,
    waker: PollWaker,
}

/// The state of the poller's thread.
pub(super) struct PollerThread {
    poller: Poller,
    added: channel::Receiver<Link>,
    /// The key is the token. It is never used again, so a late event cannot reach another connection.
    links: BTreeMap<usize, Link>,
    next_token: usize,
}

/// A connection for messages. They go in one direction, and the answers to pings in the other.
pub(super) struct Link {
    reading: ReadHalf,
    direction: Direction,
    /// Whether it has to be served without waiting.
    is_ready: bool,
    /// When it is closed, unless something arrives before.
    silent_at: Deadline,
}

enum Direction {
    /// The sending half is in the peer, where main loops can use it.
    Outgoing {
        peer: Arc<Peer>,
        since: Instant,
        /// When this side has to show that it is alive, and how often.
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
    /// Passes a connection to the thread. If that has ended, the connection is closed.
    pub(super) fn add(&self, link: Link) {
        let _has_ended = self.links.send(link);
        self.wake();
    }

    pub(super) fn wake(&self) {
        // If this fails, the thread wakes up for its next ping.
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
            // Timers are compared with the time before the poll. So after a pause of this process, it reads
            // before it judges.
            let now = Deadline::after(Duration::ZERO);
            let wake_at = self.links.values().map(|link| link.wake_at(now)).fold(maintain_at, Deadline::min);
            if let Err(error) = self.poller.poll(&mut events, Some(wake_at.instant() - now.instant()))
                && error.kind() != ErrorKind::Interrupted
            {
                event!(
                    shared.conditions,
                    "poll_failed",
                    "cannot poll the connections to other nodes, trying again: {error}"
                );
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
                    // This thread must not wait for a disk.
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
        let mut writer = PeerWriter::new(writing, limits.max_message_bytes);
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
            // Three pings within the `timeout` of either side. A lying peer must not keep the thread busy.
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

    /// Does what is possible without blocking, and without keeping the other connections waiting.
    fn serve(&mut self, shared: &Arc<Shared>, buffer: &mut [u8], now: Deadline) -> Result<(), ReceiveError> {
        let is_due = self.wake_at(now) <= now;
        if is_due {
            self.is_ready = self.receive(shared, buffer)?;
        }
        if self.silent_at <= now {
            return Err(io::Error::new(ErrorKind::TimedOut, "nothing arrives").into());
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

    /// Reads, and handles the frames that are complete. Returns whether there may be more.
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

    /// Closes the connection, and has the peer called again.
    fn end(self, shared: &Arc<Shared>, error: &ReceiveError) {
        match self.direction {
            Direction::Outgoing { peer, since, _open: open, .. } => {
                drop((open, peer.writer.lock().take()));
                peer.is_connected.store(false, Ordering::Relaxed);
                if !peer.is_closed() {
                    let id = peer.id;
                    let address = peer.address();
                    info!(peer.logger, "lost the connection to {id} at {address}, connecting again: {error}");
                    // A successful handshake does not prove that the connection works. Reset the waiting time
                    // only if the connection has lasted.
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
                    // The next attempt to connect shows whether the peer is down. If there is a connection,
                    // that will break first.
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

/// Sends a pong, unless the caller has not even read the last one.
fn pong(writing: &mut WriteHalf, body: &[u8]) -> io::Result<()> {
    if writing.unsent_bytes() == 0 {
        writing.push(&frame::encode(Kind::Pong, body))?;
    }
    writing.try_flush().map(drop)
}

/// Passes a message to its node. It has an allocation of its own size, so that a small entry that stays in
/// memory does not keep a large buffer alive.
fn deliver(shared: &Shared, caller: &AcceptedCaller, body: Box<[u8]>) -> Result<(), ReceiveError> {
    let mut body = Bytes::from(body);
    let group = GroupId(body.try_get_u32().map_err(|_| FrameError::Misplaced(Kind::Message))?);
    let envelope = caller.checked(shared, group, wire::decode(body)?)?;
    caller.peer(shared).inspect(|peer| add(&peer.counters.messages_received, 1));
    shared.deliver(group, envelope);
    Ok(())
}
