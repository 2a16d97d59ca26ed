//! The thread that serves all connections for messages, to peers and from them.
//!
//! It delivers what arrives, writes what the main loops have left, sends pings, and closes connections that are silent. It notices
//! the end of a connection at once, and not only with the next message. Clients have other threads, so they cannot delay a heartbeat.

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
    /// When this side has to show that it is alive, and how often.
    ping_at: Deadline,
    ping_interval: Duration,
}

enum Direction {
    /// The sending half is in the peer, where main loops can use it.
    Outgoing {
        peer: Arc<Peer>,
        since: Instant,
        _open: OpenSocket<()>,
    },
    Incoming {
        caller: AcceptedCaller,
        writing: WriteHalf,
        _open: OpenSocket<Caller>,
    },
}

pub(super) fn create() -> io::Result<(PollerHandle, PollerThread)> {
    let ((poller, waker), (links, added)) = (Poller::new()?, channel::unbounded());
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
        let (mut events, mut buffer) = (Vec::new(), vec![0; READ_BYTES]);
        let mut maintain_at = Deadline::after(shared.options.timeout);
        while !shared.threads.are_stopping() {
            // Timers are compared with the time before the poll. So after a pause of this process, it reads before it judges.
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
                self.links.remove(&token).into_iter().for_each(|link| link.end(shared, &error));
            }
            if maintain_at <= now {
                maintain_at = Deadline::after(shared.options.timeout);
                let old = shared.partial_snapshots.take_old();
                if !old.is_empty() {
                    // This thread must not wait for a disk.
                    let _started = shared.threads.spawn(shared.thread_name("discard"), move || drop(old));
                }
                shared.all_peers().iter().for_each(|peer| shared.connect(peer, true));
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
        if let Some(address) = &shared.options.address {
            writer.put(Kind::Address, address.as_bytes());
        }
        *peer.writer.lock() = Some(writer);
        peer.record_connected();
        let direction = Direction::Outgoing { peer: Arc::clone(peer), since: Instant::now(), _open: open };
        // Three pings within the `timeout` of either side.
        Ok(Self::new(shared, reading, direction, Duration::ZERO, shared.options.timeout.min(limits.idle) / 3))
    }

    /// Returns the link on which this node receives from `caller`, whose hello has the time `idle`.
    pub(super) fn incoming(
        shared: &Shared,
        caller: AcceptedCaller,
        connection: Connection,
        open: OpenSocket<Caller>,
        idle: Duration,
    ) -> io::Result<Self> {
        let (Connection { reading, writing }, interval) =
            (connection.nonblocking()?, shared.options.timeout.min(idle) / 2);
        Ok(Self::new(
            shared,
            reading,
            Direction::Incoming { caller, writing, _open: open },
            interval,
            interval,
        ))
    }

    fn new(
        shared: &Shared,
        reading: ReadHalf,
        direction: Direction,
        first_ping: Duration,
        ping_interval: Duration,
    ) -> Self {
        let (silent_at, ping_at) = (Deadline::after(shared.options.timeout), Deadline::after(first_ping));
        // A lying peer must not keep the thread busy with pings.
        let ping_interval = ping_interval.max(Duration::from_millis(1));
        Self { reading, direction, is_ready: true, silent_at, ping_at, ping_interval }
    }

    fn wake_at(&self, now: Deadline) -> Deadline {
        match self.direction {
            _ if self.is_ready => now,
            Direction::Outgoing { .. } => self.silent_at.min(self.ping_at),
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
        if let Direction::Outgoing { peer, since, .. } = &self.direction
            && (peer.needs_write.swap(false, Ordering::SeqCst) || is_due)
            && let Some(writer) = &mut *peer.writer.lock()
        {
            if self.ping_at <= now {
                self.ping_at = Deadline::after(self.ping_interval);
                writer.put(Kind::Ping, &micros(*since).to_be_bytes());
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
                if self.direction.handle(shared, kind, body)? {
                    self.ping_at = Deadline::after(self.ping_interval);
                }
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
            // On a slow link, pings wait behind a large message. The caller would close the connection, and such a message would
            // never arrive. So it gets an empty pong if bytes arrive for a while without a ping among them.
            if writing.try_flush()? && reads > 0 && self.ping_at.has_passed() {
                self.ping_at = Deadline::after(self.ping_interval);
                pong(writing, &[])?;
            }
        }
        Ok(reads == READS_PER_TURN)
    }

    /// Closes the connection, and has the peer called again.
    fn end(self, shared: &Arc<Shared>, error: &ReceiveError) {
        match self.direction {
            Direction::Outgoing { peer, since, _open: open } => {
                drop((open, peer.writer.lock().take()));
                peer.counters.is_connected.store(false, Ordering::Relaxed);
                if !peer.is_closed() {
                    let (id, address) = (peer.id, peer.address());
                    info!(peer.logger, "lost the connection to {id} at {address}, connecting again: {error}");
                    // A successful handshake does not prove that the connection works. Reset the waiting time only if the
                    // connection has lasted.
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
                    // The next attempt to connect shows whether the peer is down. If there is a connection, that will break first.
                    peer.has_disconnected.store(true, Ordering::SeqCst);
                    peer.retry_now();
                }
            }
        }
    }
}

impl Direction {
    /// Handles a frame. Returns whether it was a ping.
    fn handle(&mut self, shared: &Arc<Shared>, kind: Kind, mut body: &[u8]) -> Result<bool, ReceiveError> {
        let (caller, writing) = match self {
            Self::Incoming { caller, writing, .. } => (caller, writing),
            Self::Outgoing { peer, since, .. } if kind == Kind::Pong => {
                // An empty one says that the peer is receiving a large frame, behind which the pings have to wait.
                if let Ok(asked) = body.try_get_u64() {
                    peer.counters
                        .round_trip
                        .store(micros(*since).saturating_sub(asked).max(1), Ordering::Relaxed);
                }
                return Ok(false);
            }
            Self::Outgoing { .. } => return Err(FrameError::Misplaced(kind).into()),
        };
        caller.count_bytes(shared, body.len());
        if kind == Kind::Message
            && let Ok(group) = body.try_get_u32().map(GroupId)
        {
            // Each message has its own allocation. So a small entry that stays in memory does not keep a large buffer alive.
            let envelope = caller.checked(shared, group, wire::decode(Bytes::copy_from_slice(body))?)?;
            caller.peer(shared).inspect(|peer| add(&peer.counters.messages_received, 1));
            shared.deliver(group, envelope);
        } else if kind == Kind::Ping && body.len() <= PONG_BYTES {
            pong(writing, body)?;
        } else if kind == Kind::ServerHeartbeat {
            let heartbeat = codec::decode(body).map_err(|_| FrameError::Misplaced(kind))?;
            shared.receive_server_heartbeat(caller.node, heartbeat);
        } else if kind == Kind::Address && body.len() <= ADDRESS_BYTES {
            shared.learn_address(caller.node, body);
        } else {
            return Err(FrameError::Misplaced(kind).into());
        }
        Ok(kind == Kind::Ping)
    }
}

/// Sends a pong, unless the caller has not even read the last one.
fn pong(writing: &mut WriteHalf, body: &[u8]) -> io::Result<()> {
    if writing.unsent_bytes() == 0 {
        writing.push(&frame::encode(Kind::Pong, body))?;
    }
    writing.try_flush().map(drop)
}

/// Returns the age of a link in microseconds, as it is sent in a ping.
fn micros(since: Instant) -> u64 {
    u64::try_from(since.elapsed().as_micros()).unwrap_or(u64::MAX)
}
