//! The thread that sends messages to one peer.
//!
//! The thread connects to the peer, and connects again when the connection breaks. It writes the messages that the
//! node's event loop could not write without blocking, and sends pings. A second thread reads the answers while the
//! connection is open, so that a broken connection is noticed at once, and not only with the next message.

use std::{
    io,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use slog::{debug, info};

use crate::{
    env::{Instant, thread},
    group::GroupId,
    transport::tcp::{
        channel::ReadHalf,
        deadline::Deadline,
        frame::{FrameReader, Kind},
        hello::Purpose,
        outbound::{Connection, dial},
        peer::{Peer, queue::Woken, writer::PeerWriter},
        state::Shared,
    },
    util::backoff::Backoff,
};

/// The size of the answer to a ping.
const PONG_BYTES: usize = 8;

/// Sends messages to `peer` until it is closed.
pub(crate) fn run(shared: &Arc<Shared>, peer: &Arc<Peer>) {
    let mut backoff = shared.backoff(peer.id.0);
    while !peer.is_closed() {
        peer.set_connected(false);
        attempt(shared, peer, &mut backoff);
        peer.set_connected(false);
        // The waiting messages are old, and Raft will send them again. Drop them, so that the next connection starts
        // with new ones.
        let mut dropped = peer.drop_waiting();
        if !peer.is_closed() {
            // Group 0 always gets a report. Other groups get one only if they had messages to send, because
            // there may be thousands of them.
            dropped.retain(|queued| queued.group() != Some(GroupId::DEFAULT));
            shared.report_lost(dropped);
            shared.report_unreachable(GroupId::DEFAULT, peer.id);
            peer.queue.pause(backoff.next());
        }
    }
    peer.conditions.forget();
}

/// Connects to the peer, and sends messages until the connection breaks.
fn attempt(shared: &Arc<Shared>, peer: &Arc<Peer>, backoff: &mut Backoff) {
    match dial(shared, peer, Purpose::Messages) {
        Ok(connection) => {
            peer.queue.settle();
            peer.record_connected();
            let link = Link { shared: Arc::clone(shared), peer: Arc::clone(peer), since: Instant::now() };
            let end = link.carry(connection);
            if !peer.is_closed() {
                info!(
                    peer.logger,
                    "lost the connection to {} at {}, connecting again: {end}",
                    peer.id,
                    peer.address()
                );
            }
            // A successful handshake does not prove that the connection works. Reset the waiting time only if the
            // connection has lasted.
            if link.since.elapsed() >= shared.options.overrides.max_backoff {
                backoff.reset();
            }
        }
        Err(error) if !peer.is_closed() => {
            peer.record_failure(&error);
            peer.try_other_address();
            shared.report_if_down(peer);
        }
        Err(_) => {}
    }
}

/// An open connection to a peer.
#[derive(Clone)]
struct Link {
    shared: Arc<Shared>,
    peer: Arc<Peer>,
    since: Instant,
}

impl Link {
    /// Returns the age of the link in microseconds, as it is sent in a ping.
    fn micros(&self) -> u64 {
        u64::try_from(self.since.elapsed().as_micros()).unwrap_or(u64::MAX)
    }

    /// Sends messages and reads answers until one of them fails. Returns the error.
    fn carry(&self, connection: Connection) -> io::Error {
        let Connection { reading, writing, limits, open } = connection;
        let mut writer = PeerWriter::new(writing, limits.max_message_bytes);
        if let Some(address) = &self.shared.options.address {
            writer.announce(address);
        }
        *self.peer.writer.lock() = Some(writer);
        let open = Arc::new(open);
        let (link, socket) = (self.clone(), Arc::clone(&open));
        let receive = move || {
            link.shared.threads.catch("ear", || link.receive(reading));
            // Wake the other thread, which may be waiting for messages or blocked in a write.
            link.peer.queue.interrupt();
            socket.shut();
        };
        let name = self.shared.thread_name(&format!("ear-{}", self.peer.id));
        let end = match thread::spawn(name, receive).map(thread::JoinGuard::new) {
            Ok(_reader) => {
                let end = self.write_loop(limits.idle);
                open.shut();
                end
            }
            Err(error) => error,
        };
        open.shut();
        *self.peer.writer.lock() = None;
        end
    }

    /// Writes messages, and sends three pings within the `timeout` of either side.
    fn write_loop(&self, peer_timeout: Duration) -> io::Error {
        let ping_interval = self.shared.options.timeout.min(peer_timeout) / 3;
        let mut next_ping = Deadline::after(Duration::ZERO);
        loop {
            let is_time = next_ping.has_passed();
            if is_time {
                self.shared.partial_snapshots.drop_old();

                next_ping = Deadline::after(ping_interval);
            } else {
                match self.peer.queue.wait(next_ping) {
                    Woken::Messages => {}
                    Woken::Time => continue,
                    Woken::Interruption => return io::Error::other("the peer is gone, or has moved"),
                }
            }
            let mut writer = self.peer.writer.lock();
            let written = match &mut *writer {
                Some(writer) if is_time => writer.ask(&self.peer, self.micros().to_be_bytes()),
                Some(writer) => writer.write(&self.peer),
                None => return io::Error::other("the connection is closed"),
            };
            if let Err(error) = written {
                return error;
            }
        }
    }

    /// Reads answers until the connection ends.
    fn receive(&self, reading: ReadHalf) {
        let mut frames = FrameReader::new(reading, PONG_BYTES);
        loop {
            match frames.read_next() {
                Ok(frame) if frame.kind == Kind::Pong && frame.body.len() == PONG_BYTES => {
                    let asked = frame.body.iter().fold(0, |sum, byte| sum << 8 | u64::from(*byte));
                    let round_trip = self.micros().saturating_sub(asked).max(1);
                    self.peer.counters.round_trip.store(round_trip, Ordering::Relaxed);
                }
                // The peer is receiving a large frame, behind which the pings have to wait.
                Ok(frame) if frame.kind == Kind::Pong && frame.body.is_empty() => {}
                Ok(frame) => return debug!(self.peer.logger, "unexpected {:?} -> closing", frame.kind),
                Err(error) => return debug!(self.peer.logger, "no answers: {error} -> closing"),
            }
        }
    }
}
