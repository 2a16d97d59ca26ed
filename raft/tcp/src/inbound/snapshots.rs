//! Receives a snapshot over a dedicated connection.
//!
//! Received data is kept if the connection breaks. On the next connection, the receiver first sends the
//! length and checksum of the data it has. If they match a prefix of the sender's data, the transfer resumes
//! from there. Otherwise it starts over.

use std::io;

use bytes::{Buf as _, Bytes};
use slog::info;

use super::caller::{AcceptedCaller, ReceiveError};
use crate::{
    connection::{Connection, WriteHalf},
    consensus::{Envelope, Message, wire},
    frame::{Frame, FrameError, FrameReader, Kind},
    group::GroupId,
    snapshot::{
        partial::{SnapshotId, SnapshotTransfer},
        spool::Spool,
    },
    state::Shared,
    statistics::add,
};

/// Receives one snapshot, or the missing part of it, delivers it to the node, and acknowledges it.
pub(crate) fn receive(
    shared: &Shared,
    caller: &AcceptedCaller,
    connection: Connection,
) -> Result<(), ReceiveError> {
    let Connection { reading, writing } = connection.blocking(shared.options.timeout)?;
    let socket = reading.socket().clone();
    let frames = FrameReader::new(reading, shared.options.max_message_bytes);
    let mut conversation = SnapshotConnection { shared, caller, frames, writing };
    let (group, mut envelope, id) = conversation.head()?;
    let slot = shared.partial_snapshots.enter(group, &socket);
    let mut unfinished = slot.lock();
    let mut spool = match unfinished.take().filter(|arrival| arrival.id == id) {
        Some(arrival) => arrival.spool,
        None => conversation.begin(id.size)?,
    };
    if let Err(error) = conversation.receive_chunks(id.size, &mut spool) {
        // Only the connection failed, so the data received so far is still valid.
        if matches!(error, ReceiveError::Frame(FrameError::Broken(_) | FrameError::Corrupt)) {
            let sender = caller.node;
            let arrived = spool.arrived().bytes;
            info!(shared.logger, "a snapshot from {sender} was interrupted after {arrived} of {} bytes and will resume when \
                 {sender} reconnects", id.size; "peer" => %sender);
            *unfinished = Some(SnapshotTransfer::new(id, spool));
        }
        return Err(error);
    }
    drop(unfinished);
    if let Message::SnapshotRequest { snapshot, .. } = &mut envelope.message {
        snapshot.data = spool.finish().map_err(ReceiveError::Spool)?;
    }
    if !shared.deliver(group, envelope) {
        // Do not acknowledge, or the sender would consider the snapshot delivered.
        return Ok(());
    }
    if let Some(peer) = caller.peer(shared) {
        add(&peer.counters.snapshots_received, 1);
    }
    Ok(conversation.writing.send_frame(Kind::SnapshotReceived, &[])?)
}

/// The receiver's side of the connection.
struct SnapshotConnection<'a> {
    shared: &'a Shared,
    caller: &'a AcceptedCaller,
    frames: FrameReader,
    writing: WriteHalf,
}

impl SnapshotConnection<'_> {
    fn next(&mut self) -> Result<Frame, ReceiveError> {
        let frame = self.frames.read_next()?;
        self.caller.count_bytes(self.shared, frame.body.len());
        Ok(frame)
    }

    /// Reads the group ID, the snapshot message without its data, and the snapshot ID.
    fn head(&mut self) -> Result<(GroupId, Envelope, SnapshotId), ReceiveError> {
        let mut frame = self.next()?;
        let kind = frame.kind;
        let misplaced = || ReceiveError::from(FrameError::Misplaced(kind));
        let group = match frame.body.try_get_u32() {
            Ok(group) if kind == Kind::SnapshotHead => GroupId(group),
            _ => return Err(misplaced()),
        };
        let size = frame.body.try_get_u64().map_err(|_short| misplaced())?;
        let envelope = self.caller.checked(self.shared, group, wire::decode(frame.body)?)?;
        let Message::SnapshotRequest { snapshot, .. } = &envelope.message else { return Err(misplaced()) };
        let id = SnapshotId { sender: self.caller.node, last: snapshot.last, size };
        Ok((group, envelope, id))
    }

    /// Starts receiving a new snapshot, or rejects it if it is too large.
    fn begin(&mut self, size: u64) -> Result<Spool, ReceiveError> {
        let max = self.shared.options.max_snapshot_bytes;
        if size > max {
            self.writing.send_frame(Kind::SnapshotRejected, &[])?;
            return Err(ReceiveError::SnapshotTooLarge { bytes: size, max });
        }
        self.shared.spools.spool(size).map_err(ReceiveError::Spool)
    }

    /// Receives the rest of a snapshot of `size` bytes. Acknowledges each chunk, so that the sender can
    /// measure the link.
    fn receive_chunks(&mut self, size: u64, spool: &mut Spool) -> Result<(), ReceiveError> {
        self.acknowledge(spool)?;
        loop {
            let Frame { kind, body } = self.next()?;
            if kind == Kind::SnapshotChunk {
                self.take_chunk(size, spool, body)?;
                self.acknowledge(spool)?;
            } else if kind == Kind::SnapshotEnd && spool.arrived().bytes == size {
                let is_valid = *body == spool.arrived().checksum.to_be_bytes();
                return if is_valid { Ok(()) } else { Err(ReceiveError::SnapshotCorrupt) };
            } else if kind != Kind::Ping {
                // Pings are allowed because the sender uses them as keepalives while it reads the snapshot
                // data. Any other frame is an error.
                return Err(FrameError::Misplaced(kind).into());
            }
        }
    }

    /// Appends a chunk, which must start at the end of the received data or at offset 0.
    fn take_chunk(&self, size: u64, spool: &mut Spool, mut chunk: Bytes) -> Result<(), ReceiveError> {
        let misplaced = || ReceiveError::from(FrameError::Misplaced(Kind::SnapshotChunk));
        let position = chunk.try_get_u64().map_err(|_short| misplaced())?;
        if position == 0 && spool.arrived().bytes > 0 {
            // The sender has different data, so start over.
            *spool = self.shared.spools.spool(size).map_err(ReceiveError::Spool)?;
        }
        let arrived = spool.arrived().bytes;
        let left = size - arrived;
        if position != arrived || chunk.is_empty() || chunk.len() as u64 > left {
            return Err(misplaced());
        }
        spool.push(&chunk).map_err(ReceiveError::Spool)
    }

    fn acknowledge(&mut self, spool: &Spool) -> io::Result<()> {
        self.writing.send_frame(Kind::SnapshotWanted, &spool.arrived().encode())
    }
}
