//! Collects many messages for a single write.

use std::io::{self, IoSlice, Write};

use bytes::{BufMut, Bytes, BytesMut};

use super::{encoded_entries::EncodedEntries, message::GroupMessage};
use crate::{
    consensus::{Entries, Envelope, Message},
    transport::tcp::{
        frame::{self, HEADER_LENGTH, Kind},
        security::Outgoing,
    },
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
    /// The number of bytes that were already written.
    written: usize,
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

    pub(crate) fn is_empty(&self) -> bool {
        self.buffer.is_empty()
    }

    /// Writes the remaining bytes, which leaves the buffer empty. Returns the number of bytes written.
    pub(crate) fn write_to(&mut self, writer: &mut impl Write) -> io::Result<usize> {
        let (written, result) = self.write_with(|slices| writer.write_vectored(slices));
        result?;
        writer.flush()?;
        Ok(written)
    }

    /// Writes as many bytes as possible without blocking. Returns their number, and the result of the last write. The
    /// buffer is empty if everything was written.
    pub(crate) fn try_write(&mut self, writer: &mut dyn Outgoing) -> (usize, io::Result<()>) {
        self.write_with(|slices| writer.try_write(slices))
    }

    fn write_with(
        &mut self,
        mut write: impl FnMut(&[IoSlice<'_>]) -> io::Result<usize>,
    ) -> (usize, io::Result<()>) {
        let mut slices = Vec::with_capacity(2 * self.shared.len() + 1);
        let mut from = 0;
        for (to, run) in &self.shared {
            slices.push(IoSlice::new(&self.buffer[from..*to]));
            slices.push(IoSlice::new(run));
            from = *to;
        }
        slices.push(IoSlice::new(&self.buffer[from..]));
        let before = self.written;
        let mut rest = &mut slices[..];
        // This also skips empty slices. Writing only those would return 0, which looks like a closed connection.
        IoSlice::advance_slices(&mut rest, before);
        while !rest.is_empty() {
            match write(rest) {
                Ok(0) => return (self.written - before, Err(io::ErrorKind::WriteZero.into())),
                Ok(written) => {
                    self.written += written;
                    IoSlice::advance_slices(&mut rest, written);
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return (self.written - before, Err(error)),
            }
        }
        let written = std::mem::take(&mut self.written) - before;
        self.buffer.clear();
        self.shared.clear();
        (written, Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A writer that accepts a limited number of bytes at a time, and nothing every other time.
    struct Slow {
        bytes_at_once: usize,
        is_full: bool,
        taken: Vec<u8>,
    }

    impl Write for Slow {
        fn write(&mut self, buffer: &[u8]) -> io::Result<usize> {
            self.taken.extend_from_slice(buffer);
            Ok(buffer.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    impl Outgoing for Slow {
        fn try_write(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
            self.is_full = !self.is_full;
            if self.is_full {
                return Err(io::ErrorKind::WouldBlock.into());
            }
            let bytes = slices.iter().flat_map(|slice| slice.iter()).take(self.bytes_at_once);
            let before = self.taken.len();
            self.taken.extend(bytes);
            Ok(self.taken.len() - before)
        }
    }

    fn frames() -> FrameBuffer {
        let mut frames = FrameBuffer::default();
        for run in [&b"a run"[..], b"", b"another"] {
            frames.frame(Kind::Ping, b"question");
            frames.shared.push((frames.buffer.len(), Bytes::from_static(run)));
        }
        frames.frame(Kind::Pong, b"answer");
        frames
    }

    #[test]
    fn what_is_written_in_parts_is_the_same_as_in_one_piece() {
        let mut whole = Vec::new();
        let length = frames().write_to(&mut whole).unwrap();
        assert_eq!(length, whole.len());
        for bytes_at_once in 1..=length {
            for parts in 0..=length / bytes_at_once + 1 {
                let (mut frames, mut written) = (frames(), 0);
                let mut slow = Slow { bytes_at_once, is_full: false, taken: Vec::new() };
                for _ in 0..parts {
                    let (more, end) = frames.try_write(&mut slow);
                    written += more;
                    assert_eq!(end.is_ok(), frames.is_empty());
                }
                // The rest is written by the thread that may wait.
                written += frames.write_to(&mut slow).unwrap();
                assert_eq!(
                    (slow.taken == whole, written),
                    (true, length),
                    "{parts} of {bytes_at_once} bytes"
                );
            }
        }
    }
}
