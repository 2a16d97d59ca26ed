//! Writes messages to the connection of a peer.
//!
//! The thread that holds the [`PeerWriter`] writes. Usually this is a main loop, which avoids waking another thread. What is too
//! large for that, or what the socket does not accept at once, is left to the [poller](super::super::poller). Only the thread
//! that holds the writer takes messages from the queue, so they are sent in order.

use std::io;

use bytes::{Buf as _, BufMut as _, BytesMut};

use super::{
    Peer,
    queue::{GroupMessage, Queued},
};
use crate::{
    consensus::wire,
    health::event,
    transport::tcp::{
        connection::{KEPT_BYTES, PIECE_BYTES, WriteHalf},
        frame::{self, HEADER_LENGTH, Kind},
        statistics::{Dropped, add},
    },
};

/// Messages are taken from the queue until they have this size. Until they are sent, nothing can overtake them.
pub(super) const BATCH_BYTES: usize = 64 << 10;

/// The sending direction of a connection to a peer.
pub(crate) struct PeerWriter {
    writing: WriteHalf,
    /// The frames that are not encrypted yet.
    frames: BytesMut,
    max_message_bytes: usize,
}

/// A message that is larger than the peer accepts.
#[derive(Debug, thiserror::Error)]
#[error("a message of {bytes} bytes is above the peer's limit of {max}: raise max_message_bytes there")]
pub(crate) struct TooLarge {
    pub(crate) bytes: usize,
    pub(crate) max: usize,
}

impl PeerWriter {
    pub(crate) fn new(writing: WriteHalf, max_message_bytes: usize) -> Self {
        Self { writing, frames: BytesMut::new(), max_message_bytes }
    }

    /// Adds a frame that is sent before the queued messages.
    pub(crate) fn put(&mut self, kind: Kind, body: &[u8]) {
        self.frames.extend_from_slice(&frame::encode(kind, body));
    }

    /// Returns whether a write has begun, which the poller continues.
    pub(super) fn is_busy(&self) -> bool {
        !self.frames.is_empty() || self.writing.unsent_bytes() > 0
    }

    /// Writes one piece without blocking. Returns whether the next one can follow at once.
    pub(crate) fn write(&mut self, peer: &Peer) -> io::Result<bool> {
        if !self.writing.try_flush()? {
            return Ok(false);
        }
        self.encode(peer);
        let piece = self.frames.len().min(PIECE_BYTES);
        add(&peer.counters.bytes_sent, piece);
        self.writing.push(&self.frames[..piece])?;
        self.frames.advance(piece);
        if self.frames.is_empty() && self.frames.try_reclaim(KEPT_BYTES) {
            // This gives back the memory of a very large message.
            self.frames = BytesMut::new();
        }
        Ok(self.writing.try_flush()? && (!self.frames.is_empty() || peer.queue.lock().length().0 > 0))
    }

    fn encode(&mut self, peer: &Peer) {
        while self.frames.len() < BATCH_BYTES {
            let Some(queued) = peer.queue.lock().pop() else { return };
            match queued {
                Queued::Message(message) => self.put_message(peer, &message),
                // The peer notices that a server heartbeat is missing, and keeps its groups awake.
                Queued::ServerHeartbeat(heartbeat) if heartbeat.len() > self.max_message_bytes => {}
                Queued::ServerHeartbeat(heartbeat) => self.put(Kind::ServerHeartbeat, &heartbeat),
            }
        }
    }

    fn put_message(&mut self, peer: &Peer, GroupMessage { group, envelope }: &GroupMessage) {
        let start = frame::begin(&mut self.frames);
        self.frames.put_u32(group.0);
        wire::encode_without_data(envelope, &mut self.frames);
        let (bytes, max) = (self.frames.len() - start - HEADER_LENGTH, self.max_message_bytes);
        if bytes <= max {
            frame::end(&mut self.frames, start, Kind::Message);
            return add(&peer.counters.messages_sent, 1);
        }
        self.frames.truncate(start);
        let (count, error) =
            (peer.counters.dropped.add(Dropped::TooLarge.code(), 1), TooLarge { bytes, max });
        event!(peer.conditions, "message_too_large", "cannot send a message to {}: {error}", peer.id;
            "times" => count, "message" => envelope.message.name());
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering;

    use super::*;
    use crate::{
        GroupId,
        consensus::{Envelope, Message, NodeId, Term},
        health::Conditions,
        logging::discard,
        transport::tcp::{TcpOptions, connection::tests::direction, frame::FrameReader},
        util::backoff::Backoff,
    };

    #[test]
    fn message_is_left_to_the_poller_while_the_writer_is_locked() {
        let options = TcpOptions::default();
        let peer =
            Peer::new(NodeId(2), String::new(), &options, &Conditions::new(discard()), Backoff::default());
        let (writing, reading) = direction(&options);
        let mut writer = peer.writer.lock();
        *writer = Some(PeerWriter::new(writing, 1 << 20));
        let envelope =
            Envelope { from: NodeId(1), to: NodeId(2), term: Term(1), message: Message::TimeoutNow };
        peer.enqueue(Queued::Message(GroupMessage { group: GroupId::DEFAULT, envelope }));
        assert!(!peer.send_queued() && peer.needs_write.swap(false, Ordering::SeqCst));
        drop(writer);
        assert!(peer.send_queued() && !peer.needs_write.load(Ordering::SeqCst));
        assert_eq!(FrameReader::new(reading, 100).read_next().unwrap().kind, Kind::Message);
    }
}
