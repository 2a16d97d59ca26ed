//! Collects many messages for a single write.

use std::io::IoSlice;

use bytes::{BufMut, Bytes, BytesMut};

use super::{encoded_entries::EncodedEntries, message::GroupMessage};
use crate::{
    consensus::{Entries, Envelope, Message},
    transport::tcp::frame::{self, HEADER_LENGTH, Kind},
    wire,
};

/// Frames that are written together.
///
/// Data for a single peer is encoded into one buffer, which is reused. Entries that are sent to several peers are
/// encoded only once and shared. A vectored write sends both with one system call.
#[derive(Default)]
pub(crate) struct FrameBuffer {
    buffer: BytesMut,
    /// The shared entries, each with the number of bytes in the buffer that come before them.
    shared: Vec<(usize, Bytes)>,
}

/// A message that is larger than the peer accepts.
#[derive(Debug, thiserror::Error)]
#[error("a message of {bytes} bytes is above the peer's limit of {max}: raise max_message_bytes there")]
pub(crate) struct TooLarge {
    pub(crate) bytes: usize,
    pub(crate) max: usize,
}

impl FrameBuffer {
    /// Adds a message, or returns an error if it has more than `max` bytes. `run` may contain its entries, encoded once
    /// for all peers.
    pub(crate) fn message(
        &mut self,
        message: &GroupMessage,
        run: Option<&EncodedEntries>,
        max: usize,
    ) -> Result<(), TooLarge> {
        let start = frame::begin(&mut self.buffer);
        let GroupMessage { group, envelope } = message;
        self.buffer.put_u32(group.0);
        let shared = run.map(EncodedEntries::encoded);
        match (&envelope.message, shared) {
            (Message::AppendRequest { previous, commit, .. }, Some(_)) => {
                let (previous, commit, entries) = (*previous, *commit, Entries::EMPTY);
                let message = Message::AppendRequest { previous, entries, commit };
                let Envelope { from, to, term, .. } = *envelope;
                wire::encode_without_data(&Envelope { from, to, term, message }, &mut self.buffer);
            }
            _ => wire::encode_without_data(envelope, &mut self.buffer),
        }
        let own = self.buffer.len() - start - HEADER_LENGTH;
        let bytes = own + shared.map_or(0, |run| run.bytes.len());
        if bytes > max {
            self.buffer.truncate(start);
            return Err(TooLarge { bytes, max });
        }
        let tail = shared.map(|run| (&run.hash, run.bytes.len()));
        frame::end(&mut self.buffer, start, Kind::Message, tail);
        // The wire format allows fields in any order, so the entries can follow at the end of the append.
        self.shared.extend(shared.map(|run| (self.buffer.len(), run.bytes.clone())));
        Ok(())
    }

    /// Adds a frame of another kind.
    pub(crate) fn frame(&mut self, kind: Kind, body: &[u8]) {
        frame::put(&mut self.buffer, kind, body);
    }

    /// Returns the size of all frames.
    pub(crate) fn size(&self) -> usize {
        self.buffer.len() + self.shared.iter().map(|(_, run)| run.len()).sum::<usize>()
    }

    /// Passes all frames to `write`, and leaves the buffer empty.
    pub(crate) fn drain<T>(&mut self, write: impl FnOnce(&mut [IoSlice<'_>]) -> T) -> T {
        let mut slices = Vec::with_capacity(2 * self.shared.len() + 1);
        let mut from = 0;
        for (to, run) in &self.shared {
            slices.push(IoSlice::new(&self.buffer[from..*to]));
            slices.push(IoSlice::new(run));
            from = *to;
        }
        slices.push(IoSlice::new(&self.buffer[from..]));
        let result = write(&mut slices);
        self.buffer.clear();
        self.shared.clear();
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shared_entries_are_written_between_the_frames() {
        let (mut frames, mut expected) = (FrameBuffer::default(), BytesMut::new());
        for run in [&b"a run"[..], b"", b"another"] {
            frames.frame(Kind::Ping, b"question");
            frames.shared.push((frames.buffer.len(), Bytes::from_static(run)));
            frame::put(&mut expected, Kind::Ping, b"question");
            expected.put_slice(run);
        }
        frames.frame(Kind::Pong, b"answer");
        frame::put(&mut expected, Kind::Pong, b"answer");
        assert_eq!(frames.size(), expected.len());
        let written: Vec<u8> =
            frames.drain(|slices| slices.iter().flat_map(|slice| slice.to_vec()).collect());
        assert_eq!((written, frames.size()), (expected.to_vec(), 0));
    }
}
