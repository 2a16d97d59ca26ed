//! Writes messages to a peer connection.
//!
//! Whichever thread holds the [`PeerWriter`] does the writing. Usually this is a main loop, which avoids
//! waking another thread. Large writes, and data that the socket does not accept immediately, are left to the
//! [poller](super::super::poller). Only the thread holding the writer dequeues messages, so they are sent in
//! order.
//!
//! Heartbeats must not be stuck behind entries for long, locally or in the network. Large messages are
//! therefore split into fragments, and entries are subject to [flow control](FlowControl): they are sent in pieces,
//! each followed by a ping, whose pong acknowledges the piece. All of this traffic shares one connection, so a link
//! that drops large packets also stops heartbeats.

use std::{collections::VecDeque, io, sync::atomic::Ordering, time::Duration};

use bytes::{BufMut as _, Bytes, BytesMut};

use super::{
    Peer,
    queue::{GroupMessage, Queued},
};
use crate::{
    connection::WriteHalf,
    consensus::wire,
    env::Instant,
    flow_control::FlowControl,
    frame::{self, Kind},
    health::event,
    statistics::{Dropped, add},
    util::oneshot,
};

/// Messages are dequeued in batches of about this size. Higher-priority messages cannot overtake a dequeued
/// batch.
pub(super) const BATCH_BYTES: usize = 64 << 10;

/// The initial window for [`FlowControl::new`]. Sending this much takes 52 ms at 10 Mbit/s. A smaller one would
/// protect heartbeats at 1 Mbit/s, but followers that share a faster link would starve each other until commands time out.
const INITIAL_WINDOW: u64 = 64 << 10;

/// The write half of a connection to a peer.
pub(crate) struct PeerWriter {
    writing: WriteHalf,
    /// The frames that are not encrypted yet.
    frames: BytesMut,
    /// The total size of all frames written so far.
    position: u64,
    /// The body of the message that is being encoded.
    body: BytesMut,
    /// The remainder of the message being sent in fragments.
    rest: Bytes,
    flow_control: FlowControl,
    /// The positions of outstanding [probes](super::super::pacer), with their senders.
    probes: VecDeque<(u64, oneshot::Sender<Instant>)>,
    max_message_bytes: usize,
}

/// A message that is larger than the peer accepts.
#[derive(Debug, thiserror::Error)]
#[error(
    "a message of {bytes} bytes exceeds the peer's limit of {max}; raise the transport's max_message_bytes on the peer"
)]
pub(crate) struct TooLarge {
    pub(crate) bytes: usize,
    pub(crate) max: usize,
}

impl PeerWriter {
    pub(crate) fn new(writing: WriteHalf, max_message_bytes: usize, election_timeout: Duration) -> Self {
        Self {
            writing,
            frames: BytesMut::new(),
            position: 0,
            body: BytesMut::new(),
            rest: Bytes::new(),
            flow_control: FlowControl::new(INITIAL_WINDOW, 0, election_timeout),
            probes: VecDeque::new(),
            max_message_bytes,
        }
    }

    /// Adds a frame that is sent before the queued messages.
    pub(crate) fn put(&mut self, kind: Kind, body: &[u8]) {
        let start = frame::begin(&mut self.frames);
        self.frames.extend_from_slice(body);
        frame::end(&mut self.frames, start, kind);
        self.position += (self.frames.len() - start) as u64;
    }

    /// Asks the peer to acknowledge everything so far.
    pub(crate) fn ping(&mut self) {
        self.flow_control.on_sent(self.position, Instant::now());
        self.put(Kind::Ping, &self.position.to_be_bytes());
    }

    /// Adds a ping, and passes the time of its pong to `sender`.
    pub(crate) fn probe(&mut self, sender: oneshot::Sender<Instant>) {
        self.probes.push_back((self.position, sender));
        self.put(Kind::Ping, &self.position.to_be_bytes());
    }

    /// Handles the pong for the ping at `position`.
    pub(crate) fn on_pong(&mut self, peer: &Peer, position: u64) {
        let now = Instant::now();
        let answered = self.probes.partition_point(|(sent, _)| *sent <= position);
        for (_, sender) in self.probes.drain(..answered) {
            sender.send(now);
        }
        if let Some(time) = self.flow_control.on_answer(position, now) {
            let micros = u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
            peer.round_trip.store(micros.max(1), Ordering::Relaxed);
        }
    }

    /// Returns whether a write is in progress, which the poller will finish.
    pub(super) fn is_busy(&self) -> bool {
        !self.frames.is_empty() || self.writing.unsent_bytes() > 0
    }

    /// Writes one batch without blocking. Returns whether another can follow immediately.
    pub(crate) fn write(&mut self, peer: &Peer) -> io::Result<bool> {
        if !self.writing.try_flush()? {
            return Ok(false);
        }
        while self.frames.len() < BATCH_BYTES && self.put_next(peer) {
            if self.position - self.flow_control.sent >= self.flow_control.piece() {
                self.ping();
            }
        }
        let has_more = self.frames.len() >= BATCH_BYTES;
        add(&peer.counters.bytes_sent, self.frames.len());
        self.writing.push(&self.frames)?;
        self.frames.clear();
        Ok(self.writing.try_flush()? && has_more)
    }

    /// Adds the next message or fragment. Returns `false` if there is none that may be sent now.
    fn put_next(&mut self, peer: &Peer) -> bool {
        let has_room = self.flow_control.has_room();
        let piece = usize::try_from(self.flow_control.piece()).unwrap_or(usize::MAX);
        let queued = peer.queue.lock().pop(has_room && self.rest.is_empty());
        match queued {
            Some(Queued::Message(message)) => self.put_message(peer, &message, piece),
            // Drop an oversized server heartbeat. The peer notices that one is missing, and keeps its groups
            // awake.
            Some(Queued::ServerHeartbeat(heartbeat)) if heartbeat.len() > self.max_message_bytes => {}
            Some(Queued::ServerHeartbeat(heartbeat)) => self.put(Kind::ServerHeartbeat, &heartbeat),
            None if self.rest.is_empty() || !has_room => return false,
            None => {
                let fragment = self.rest.split_to(piece.min(self.rest.len()));
                self.put(if self.rest.is_empty() { Kind::LastFragment } else { Kind::Fragment }, &fragment);
            }
        }
        true
    }

    fn put_message(&mut self, peer: &Peer, GroupMessage { group, envelope }: &GroupMessage, piece: usize) {
        let mut body = std::mem::take(&mut self.body);
        body.put_u32(group.0);
        wire::encode_without_data(envelope, &mut body);
        if body.len() > self.max_message_bytes {
            let count = peer.counters.dropped.add(Dropped::TooLarge.code(), 1);
            let error = TooLarge { bytes: body.len(), max: self.max_message_bytes };
            event!(peer.conditions, "message_too_large", "cannot send a message to {}: {error}", peer.id;
                "times" => count, "message" => envelope.message.name());
            return;
        }
        add(&peer.counters.messages_sent, 1);
        if body.len() > piece && self.rest.is_empty() {
            self.rest = body.freeze();
        } else {
            self.put(Kind::Message, &body);
            body.clear();
            self.body = body;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        TcpOptions,
        connection::tests::direction,
        consensus::{Envelope, Message, NodeId, Term},
        frame::FrameReader,
        group::GroupId,
        health::Conditions,
        logging::discard,
        util::backoff::Backoff,
    };

    #[test]
    fn message_is_left_to_the_poller_while_the_writer_is_locked() {
        let options = TcpOptions::default();
        let peer = Peer::new(
            NodeId(2),
            String::new(),
            &options,
            &Conditions::new(discard()),
            Backoff::default(),
            Default::default(),
        );
        let (writing, reading) = direction(&options);
        let mut writer = peer.writer.lock();
        *writer = Some(PeerWriter::new(writing, 1 << 20, Duration::ZERO));
        let envelope =
            Envelope { from: NodeId(1), to: NodeId(2), term: Term(1), message: Message::TimeoutNow };
        peer.enqueue(Queued::Message(GroupMessage { group: GroupId::DEFAULT, envelope }));
        assert!(!peer.send_queued() && peer.needs_write.swap(false, Ordering::SeqCst));
        drop(writer);
        assert!(peer.send_queued() && !peer.needs_write.load(Ordering::SeqCst));
        assert_eq!(FrameReader::new(reading, 100).read_next().unwrap().kind, Kind::Message);
    }
}
