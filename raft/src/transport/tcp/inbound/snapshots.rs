//! Receives a snapshot, which has its own connection.
//!
//! The received data is kept when the connection breaks. At the beginning of the next connection, the receiver sends
//! the size and the checksum of the data that it has. If the sender's data begins with the same bytes, it continues
//! from there. Otherwise, it starts from the beginning.

use std::io::{self, Write as _};

use bytes::{Buf as _, Bytes, BytesMut};
use slog::info;

use super::messages::{Hearing, HearingError};
use crate::{
    consensus::{Envelope, Message},
    group::GroupId,
    transport::tcp::{
        frame::{self, Frame, FrameError, FrameReader, Kind},
        security::{Reading, Writing},
        snapshot::{
            partial::{Arrival, Origin},
            spool::Spool,
        },
        sockets::Socket,
        statistics::add,
    },
    wire,
};

/// Receives one snapshot, or the missing part of it, delivers it to the node, and acknowledges it.
pub(crate) fn receive(
    hearing: &Hearing<'_>,
    socket: &Socket,
    reading: Reading,
    writing: Writing,
) -> Result<(), HearingError> {
    let shared = hearing.shared;
    let frames = FrameReader::new(reading, shared.options.max_message_bytes);
    let mut conversation = Conversation { hearing, frames, writing };
    let (group, mut envelope, origin) = conversation.head()?;
    let place = shared.arrivals.enter(group, socket);
    let mut unfinished = place.lock();
    let mut spool = match unfinished.take().filter(|arrival| arrival.origin == origin) {
        Some(arrival) => arrival.spool,
        None => conversation.begin(origin.size)?,
    };
    if let Err(error) = conversation.take_in(origin.size, &mut spool) {
        // This is an error of the connection, so the data that was received before is still valid.
        if matches!(error, HearingError::Frame(FrameError::Broken(_) | FrameError::Damaged)) {
            let (sender, arrived) = (hearing.node, spool.arrived().bytes);
            info!(shared.logger, "a snapshot from {sender} was interrupted after {arrived} of {} bytes, and will \
                continue when {sender} connects again", origin.size; "peer" => %sender);
            *unfinished = Some(Arrival::new(origin, spool, shared.options.snapshot_resume_timeout));
        }
        return Err(error);
    }
    drop(unfinished);
    if let Message::SnapshotRequest { snapshot } = &mut envelope.message {
        snapshot.data = spool.finish().map_err(HearingError::Spool)?;
    }
    shared.deliver(group, envelope);
    if let Some(peer) = hearing.peer() {
        add(&peer.counters.snapshots_received, 1);
    }
    Ok(conversation.say(Kind::SnapshotReceived, &[])?)
}

/// The receiver's side of the connection.
struct Conversation<'a> {
    hearing: &'a Hearing<'a>,
    frames: FrameReader<Reading>,
    writing: Writing,
}

impl Conversation<'_> {
    fn next(&mut self) -> Result<Frame, HearingError> {
        let frame = self.frames.read_next()?;
        self.hearing.count_bytes(frame.body.len());
        Ok(frame)
    }

    /// Reads the group, the message without the snapshot's data, and the identity of the snapshot.
    fn head(&mut self) -> Result<(GroupId, Envelope, Origin), HearingError> {
        let mut frame = self.next()?;
        let kind = frame.kind;
        let misplaced = || HearingError::from(FrameError::Misplaced(kind));
        let group = frame::take_group(&mut frame, Kind::SnapshotHead).ok_or_else(misplaced)?;
        let size = frame.body.try_get_u64().map_err(|_short| misplaced())?;
        let envelope = self.hearing.checked(group, wire::decode(frame.body)?)?;
        let Message::SnapshotRequest { snapshot } = &envelope.message else { return Err(misplaced()) };
        let origin = Origin { sender: self.hearing.node, last: snapshot.last, size };
        Ok((group, envelope, origin))
    }

    /// Starts to receive a new snapshot. Refuses it if it is too large.
    fn begin(&mut self, size: u64) -> Result<Spool, HearingError> {
        let shared = self.hearing.shared;
        let max = shared.options.max_snapshot_bytes;
        if size > max {
            self.say(Kind::SnapshotRefused, &[])?;
            return Err(HearingError::SnapshotTooLarge { bytes: size, max });
        }
        shared.spools.spool(size).map_err(HearingError::Spool)
    }

    /// Receives the missing part of `size` bytes. Acknowledges each piece, so that the sender can measure the link.
    fn take_in(&mut self, size: u64, spool: &mut Spool) -> Result<(), HearingError> {
        self.say_what_has_come(spool)?;
        loop {
            let Frame { kind, body } = self.next()?;
            if kind == Kind::SnapshotChunk {
                self.take_chunk(size, spool, body)?;
                self.say_what_has_come(spool)?;
            } else if kind == Kind::SnapshotEnd && spool.arrived().bytes == size {
                let is_whole = *body == spool.arrived().checksum.to_be_bytes();
                return if is_whole { Ok(()) } else { Err(HearingError::SnapshotDamaged) };
            } else if kind != Kind::Ping {
                // The sender uses pings to show that it is still reading the data.
                return Err(FrameError::Misplaced(kind).into());
            }
        }
    }

    /// Adds a piece. It must begin at the end of the received data, or at the first byte.
    fn take_chunk(&self, size: u64, spool: &mut Spool, mut chunk: Bytes) -> Result<(), HearingError> {
        let misplaced = || HearingError::from(FrameError::Misplaced(Kind::SnapshotChunk));
        let position = chunk.try_get_u64().map_err(|_short| misplaced())?;
        if position == 0 && spool.arrived().bytes > 0 {
            // The sender has different data, so start again.
            *spool = self.hearing.shared.spools.spool(size).map_err(HearingError::Spool)?;
        }
        let arrived = spool.arrived().bytes;
        let left = size - arrived;
        if position != arrived || chunk.is_empty() || chunk.len() as u64 > left {
            return Err(misplaced());
        }
        spool.push(&chunk).map_err(HearingError::Spool)
    }

    fn say_what_has_come(&mut self, spool: &Spool) -> io::Result<()> {
        self.say(Kind::SnapshotWanted, &spool.arrived().encode())
    }

    fn say(&mut self, kind: Kind, body: &[u8]) -> io::Result<()> {
        let mut buffer = BytesMut::new();
        frame::put(&mut buffer, kind, body);
        self.writing.write_all(&buffer)?;
        self.writing.flush()
    }
}
