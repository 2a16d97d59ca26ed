//! Writes messages to the connection of a peer.
//!
//! The thread that holds the [`PeerWriter`] writes to the connection. Usually this is the node's event loop, which avoids
//! waking another thread. If the connection does not accept all messages without blocking, the peer's thread writes the
//! rest. Only the thread that holds the writer takes messages from the queue, so they are sent in order.

use std::io;

use super::{
    Peer,
    message::{Content, GroupMessage, Queued},
    write_buffer::{FrameBuffer, TooLarge},
};
use crate::{
    health::event,
    transport::tcp::{
        channel::WriteHalf,
        frame::Kind,
        statistics::{Dropped, add},
    },
};

/// The maximum size of the messages that are encoded for one write.
const MAX_BATCH_BYTES: usize = 1 << 20;
/// The maximum size of the messages that the node's event loop encodes and writes itself. More would delay its other
/// work.
const MAX_TRY_WRITE_BYTES: usize = 64 << 10;

/// The sending direction of a connection to a peer, with its buffers.
pub(crate) struct PeerWriter {
    writing: WriteHalf,
    /// The messages that are being encoded. The vector is empty between calls, and kept to avoid allocations.
    taken: Vec<Queued>,
    /// The encoded messages that are not written yet.
    frames: FrameBuffer,
    max_message_bytes: usize,
}

impl PeerWriter {
    pub(crate) fn new(writing: WriteHalf, max_message_bytes: usize) -> Self {
        Self { writing, taken: Vec::new(), frames: FrameBuffer::default(), max_message_bytes }
    }

    /// Tells the peer the address of this node. Called before anything else is sent.
    pub(crate) fn announce(&mut self, address: &str) {
        self.frames.frame(Kind::Address, address.as_bytes());
    }

    /// Writes the waiting messages, up to about [`MAX_BATCH_BYTES`]. Blocks until the connection accepts them.
    pub(crate) fn write(&mut self, peer: &Peer) -> io::Result<()> {
        self.encode(peer, MAX_BATCH_BYTES);
        self.write_frames(peer)
    }

    /// Writes a ping.
    pub(crate) fn ask(&mut self, peer: &Peer, question: [u8; 8]) -> io::Result<()> {
        self.frames.frame(Kind::Ping, &question);
        self.write_frames(peer)
    }

    fn write_frames(&mut self, peer: &Peer) -> io::Result<()> {
        add(&peer.counters.bytes_sent, self.frames.size());
        self.frames.drain(|slices| self.writing.send_vectored(slices))
    }

    /// Writes the waiting messages as far as possible without blocking. Returns whether everything was written. If not,
    /// the peer's thread has to continue, and to handle the error if the connection has failed.
    pub(crate) fn try_write(&mut self, peer: &Peer) -> bool {
        let (_, bytes) = peer.queue.length();
        if !self.writing.can_try_send() || bytes > MAX_TRY_WRITE_BYTES {
            return false;
        }
        self.encode(peer, MAX_TRY_WRITE_BYTES);
        add(&peer.counters.bytes_sent, self.frames.size());
        self.frames.drain(|slices| self.writing.try_send(slices));
        self.writing.can_try_send()
    }

    fn encode(&mut self, peer: &Peer, max_bytes: usize) {
        let mut sent = 0;
        peer.queue.take(&mut self.taken, max_bytes);
        for queued in self.taken.drain(..) {
            match queued.content {
                Content::Message(message, run) => {
                    match self.frames.message(&message, run.as_deref(), self.max_message_bytes) {
                        Ok(()) => sent += 1,
                        Err(error) => record_too_large(peer, &message, &error),
                    }
                }
                // Drop a server heartbeat that is too large. The peer notices that one is missing, and keeps its groups
                // awake.
                Content::ServerHeartbeat(heartbeat) if heartbeat.len() > self.max_message_bytes => {}
                Content::ServerHeartbeat(heartbeat) => self.frames.frame(Kind::ServerHeartbeat, &heartbeat),
            }
        }
        add(&peer.counters.messages_sent, sent);
    }
}

fn record_too_large(peer: &Peer, message: &GroupMessage, error: &TooLarge) {
    let count = peer.counters.dropped.add(Dropped::TooLarge.code(), 1);

    let message = message.envelope.message.name();
    event!(peer.conditions, "message_too_large", "cannot send a message to {}: {error}", peer.id; "times" => count, "message" => message);
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use slog::{Discard, Logger, o};

    use super::*;
    use crate::{
        TcpOptions,
        consensus::{Envelope, Message, NodeId, Term},
        group::GroupId,
        health::Conditions,
        transport::tcp::{
            channel::{ReadHalf, tests::direction},
            deadline::Deadline,
            frame::FrameReader,
            peer::queue::Woken,
        },
    };

    /// Returns a connected peer, and the other end of its connection.
    fn peer() -> (Peer, ReadHalf) {
        let (options, logger) = (TcpOptions::default(), Logger::root(Discard, o!()));
        let peer = Peer::new(NodeId(2), String::new(), &options, &Conditions::new(logger));
        let (writing, reading) = direction(&options);
        *peer.writer.lock() = Some(PeerWriter::new(writing, 1 << 20));
        (peer, reading)
    }

    fn enqueue(peer: &Peer) {
        let (from, to, term) = (NodeId(1), NodeId(2), Term(1));
        let envelope = Envelope { from, to, term, message: Message::TimeoutNow };
        let message = GroupMessage { group: GroupId::DEFAULT, envelope };
        assert!(peer.enqueue(Queued::message(message, None)).is_empty());
    }

    /// Returns whether the peer's thread was woken to continue.
    fn is_delegated(peer: &Peer) -> bool {
        peer.queue.wait(Deadline::after(Duration::ZERO)) == Woken::Messages
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn what_is_not_taken_at_once_is_handed_over() {
        let ((peer, reading), mut sent) = (peer(), 0);
        // Nobody reads yet, so the socket fills up.
        while peer.writer.lock().as_ref().unwrap().writing.can_try_send() {
            assert!(!is_delegated(&peer));
            (0..500).for_each(|_| enqueue(&peer));
            peer.send_queued();
            assert_eq!(peer.queue.length().0, 0, "they were taken");
            sent += 500;
        }
        assert!(is_delegated(&peer));
        let (mut writer, mut frames) = (peer.writer.lock().take().unwrap(), FrameReader::new(reading, 100));
        std::thread::scope(|scope| {
            scope.spawn(|| {
                (0..sent).for_each(|_| assert_eq!(frames.read_next().unwrap().kind, Kind::Message));
            });
            writer.write(&peer).unwrap();
        });
        assert!(writer.writing.can_try_send(), "the rest was sent");
    }

    #[test]
    fn what_is_sent_while_somebody_writes_or_nobody_is_connected_is_handed_over() {
        let (peer, _reading) = peer();
        let mut writer = peer.writer.lock();
        enqueue(&peer);
        peer.send_queued();
        assert!(is_delegated(&peer));
        *writer = None;
        drop(writer);
        peer.send_queued();
        assert!(is_delegated(&peer));
        assert_eq!(peer.queue.length().0, 1);
    }
}
