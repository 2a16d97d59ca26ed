//! Framing for all data sent on a connection.
//!
//! A frame consists of a checksum, a length, a kind and a body, as specified in `docs/wire-format.md`. The
//! checksum covers everything after it, so that data corrupted in transit is not mistaken for a message.

use std::{io, mem};

use bytes::{BufMut, Bytes};

use super::connection::{READ_BYTES, ReadHalf};

/// The size of the header before a frame's body.
pub const HEADER_LENGTH: usize = 9;
const CHECKSUM_LENGTH: usize = 4;

/// The kind of a frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// A group ID followed by a message for that group.
    Message = 1,
    /// A liveness check. Contains 8 bytes, which the `Pong` echoes.
    Ping = 2,
    /// The response to a `Ping`, echoing its bytes. An empty, unsolicited `Pong` shows that the sender is
    /// alive while it prepares a response.
    Pong = 3,
    /// Starts a snapshot transfer. Contains the group ID, the data size, and the snapshot message without its
    /// data.
    SnapshotHead = 4,
    /// The length and checksum of the snapshot data received so far. The sender resumes from there.
    SnapshotWanted = 5,
    /// The receiver does not accept the snapshot.
    SnapshotRejected = 6,
    /// The next piece of the snapshot's data, and its offset.
    SnapshotChunk = 7,
    /// The whole snapshot was delivered to the node.
    SnapshotReceived = 8,
    /// Marks the end of the snapshot data, and contains its overall checksum.
    SnapshotEnd = 9,
    /// The address at which the caller can be reached.
    Address = 10,
    /// A request from a client, or from a server that has not joined yet.
    Request = 11,
    /// The response to a `Request`.
    Response = 12,
    /// A heartbeat for all groups that the two servers share.
    ServerHeartbeat = 13,
    /// A fragment of a large `Message` body. Fragments may be interleaved with other frames.
    Fragment = 14,
    /// The last fragment of a `Message` body.
    LastFragment = 15,
    /// The address at which the caller listens, if it has no `Address` to announce.
    ListenAddress = 16,
}

impl Kind {
    fn of(byte: u8) -> Option<Self> {
        Some(match byte {
            1 => Self::Message,
            2 => Self::Ping,
            3 => Self::Pong,
            4 => Self::SnapshotHead,
            5 => Self::SnapshotWanted,
            6 => Self::SnapshotRejected,
            7 => Self::SnapshotChunk,
            8 => Self::SnapshotReceived,
            9 => Self::SnapshotEnd,
            10 => Self::Address,
            11 => Self::Request,
            12 => Self::Response,
            13 => Self::ServerHeartbeat,
            14 => Self::Fragment,
            15 => Self::LastFragment,
            16 => Self::ListenAddress,
            _ => return None,
        })
    }
}

/// A received frame.
#[derive(Debug)]
pub struct Frame {
    /// The kind of the frame.
    pub kind: Kind,
    /// The data after the header.
    pub body: Bytes,
}

/// An error reading a frame.
#[derive(thiserror::Error)]
pub enum FrameError {
    /// The connection was closed, or reading from it failed.
    #[error("connection lost: {0}")]
    Broken(io::Error),
    /// The frame is larger than the limit.
    #[error(
        "a frame of {bytes} bytes exceeds the limit of {max}; raise the transport's max_message_bytes on the receiver"
    )]
    TooLarge {
        /// The size in the frame's header.
        bytes: usize,
        /// The limit.
        max: usize,
    },
    /// The checksum does not match.
    #[error("frame checksum mismatch: the frame was corrupted in transit")]
    Corrupt,
    /// The frame kind is unknown to this version of the library.
    #[error("unknown frame kind {0}")]
    UnknownKind(u8),
    /// The frame kind is known but not expected at this point.
    #[error("unexpected frame of kind {0:?}")]
    Misplaced(Kind),
}

quorate_consensus::debug_with_message!(FrameError: Broken, TooLarge, Corrupt, UnknownKind, Misplaced);

impl From<io::Error> for FrameError {
    fn from(error: io::Error) -> Self {
        Self::Broken(error)
    }
}

/// Reads frames from a blocking connection.
pub struct FrameReader {
    reading: ReadHalf,
    /// The number of bytes in `reading.data` already returned as frames.
    taken: usize,
    buffer: Vec<u8>,
    max_bytes: usize,
}

impl FrameReader {
    /// Creates a reader that accepts frames with a body of at most `max_bytes`.
    pub fn new(reading: ReadHalf, max_bytes: usize) -> Self {
        Self { reading, taken: 0, buffer: vec![0; READ_BYTES], max_bytes }
    }

    /// Waits for the next frame. Memory is allocated as data arrives, not up front for the announced length.
    pub fn read_next(&mut self) -> Result<Frame, FrameError> {
        loop {
            if let Some((kind, body, size)) = first_of(&self.reading.data[self.taken..], self.max_bytes)? {
                self.taken += size;
                return Ok(Frame { kind, body: Bytes::copy_from_slice(body) });
            }
            self.reading.discard(mem::take(&mut self.taken));
            self.reading.fill(&mut self.buffer)?;
        }
    }

    /// Returns the read half, with the data that follows the last frame.
    pub fn into_inner(mut self) -> ReadHalf {
        self.reading.discard(self.taken);
        self.reading
    }
}

/// A frame's kind, body and total size.
type First<'a> = (Kind, &'a [u8], usize);

/// Returns the size of the first frame in `bytes`, or `None` if its header is not complete yet.
pub fn size_of_first(bytes: &[u8], max: usize) -> Result<Option<usize>, FrameError> {
    let Some(&[_, _, _, _, length @ .., _]) = bytes.first_chunk::<HEADER_LENGTH>() else { return Ok(None) };
    let bytes = usize::try_from(u32::from_be_bytes(length)).unwrap_or(usize::MAX);
    if bytes > max { Err(FrameError::TooLarge { bytes, max }) } else { Ok(Some(HEADER_LENGTH + bytes)) }
}

/// Returns the first frame in `bytes`, or `None` if it is not complete yet.
pub fn first_of(bytes: &[u8], max: usize) -> Result<Option<First<'_>>, FrameError> {
    let Some(frame) = size_of_first(bytes, max)?.and_then(|size| bytes.get(..size)) else { return Ok(None) };
    if crc32fast::hash(&frame[CHECKSUM_LENGTH..]).to_be_bytes() != frame[..CHECKSUM_LENGTH] {
        return Err(FrameError::Corrupt);
    }
    let kind = frame[HEADER_LENGTH - 1];
    Ok(Some((Kind::of(kind).ok_or(FrameError::UnknownKind(kind))?, &frame[HEADER_LENGTH..], frame.len())))
}

/// Starts a frame at the end of `buffer`, and returns its position. The caller then appends the body.
pub fn begin(buffer: &mut (impl BufMut + AsRef<[u8]>)) -> usize {
    let start = buffer.as_ref().len();
    buffer.put_bytes(0, HEADER_LENGTH);
    start
}

/// Completes the frame that starts at `start`.
pub fn end(buffer: &mut [u8], start: usize, kind: Kind) {
    let frame = &mut buffer[start..];
    let length = u32::try_from(frame.len() - HEADER_LENGTH).unwrap_or(u32::MAX);
    frame[CHECKSUM_LENGTH..HEADER_LENGTH - 1].copy_from_slice(&length.to_be_bytes());
    frame[HEADER_LENGTH - 1] = kind as u8;
    let checksum = crc32fast::hash(&frame[CHECKSUM_LENGTH..]);
    frame[..CHECKSUM_LENGTH].copy_from_slice(&checksum.to_be_bytes());
}

/// Returns a complete frame.
pub fn encode(kind: Kind, body: &[u8]) -> Vec<u8> {
    let mut frame = Vec::with_capacity(HEADER_LENGTH + body.len());
    let start = begin(&mut frame);
    frame.extend_from_slice(body);
    end(&mut frame, start, kind);
    frame
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{TcpOptions, connection::tests::direction};

    #[test]
    fn frames_round_trip() {
        let ping = encode(Kind::Ping, b"12345678");
        assert_eq!(ping, b"\xcd\x97\x2b\x36\0\0\0\x08\x0212345678", "the format must not change");
        let (mut writing, reading) = direction(&TcpOptions::default());
        let frames = [ping, encode(Kind::Message, &vec![7; 300_000]), encode(Kind::SnapshotReceived, b"")];
        let sender = std::thread::spawn(move || writing.send(&frames.concat()).unwrap());
        let mut reader = FrameReader::new(reading, 300_000);
        let frame = reader.read_next().unwrap();
        assert_eq!((frame.kind, &frame.body[..]), (Kind::Ping, &b"12345678"[..]));
        let frame = reader.read_next().unwrap();
        assert_eq!((frame.kind, frame.body), (Kind::Message, Bytes::from(vec![7; 300_000])));
        assert_eq!(reader.read_next().unwrap().kind, Kind::SnapshotReceived);
        sender.join().unwrap();
        assert!(matches!(reader.read_next(), Err(FrameError::Broken(_))));
    }

    #[test]
    fn reader_allocates_only_for_received_bytes() {
        let (mut writing, reading) = direction(&TcpOptions::default());
        writing.send(&encode(Kind::Message, &vec![7; 8 << 20])[..1000]).unwrap();
        drop(writing);
        let mut reader = FrameReader::new(reading, 8 << 20);
        assert!(matches!(reader.read_next(), Err(FrameError::Broken(_))));
        assert_eq!(reader.reading.data.len(), 1000);
        assert!(reader.reading.data.capacity() <= 4000);
    }

    #[test]
    fn any_bit_flip_is_detected() {
        let whole = encode(Kind::Message, b"body");
        for bit in 0..8 * whole.len() {
            let mut corrupt = whole.clone();
            corrupt[bit / 8] ^= 1 << (bit % 8);
            assert!(!matches!(first_of(&corrupt, 1 << 20), Ok(Some(_))), "bit {bit}");
        }
    }

    #[test]
    fn partial_frame_is_not_parsed_until_it_is_complete() {
        let mut buffer = encode(Kind::Request, b"body");
        buffer.extend(encode(Kind::Ping, b""));
        for length in 0..HEADER_LENGTH + 4 {
            assert!(first_of(&buffer[..length], 4).unwrap().is_none(), "{length} bytes");
        }
        let (kind, body, taken) = first_of(&buffer, 4).unwrap().unwrap();
        assert_eq!(
            (kind, body, &buffer[taken..]),
            (Kind::Request, &b"body"[..], &encode(Kind::Ping, b"")[..])
        );
        assert!(matches!(first_of(&buffer, 3), Err(FrameError::TooLarge { bytes: 4, max: 3 })));
        buffer[HEADER_LENGTH] ^= 1;
        assert!(matches!(first_of(&buffer, 4), Err(FrameError::Corrupt)));
    }

    #[test]
    fn oversized_frame_is_rejected_before_body_arrives() {
        let mut header = encode(Kind::Message, b"");
        header[CHECKSUM_LENGTH..HEADER_LENGTH - 1].fill(0xff);
        let error = first_of(&header, 1 << 20).unwrap_err();
        assert!(matches!(error, FrameError::TooLarge { max: 0x10_0000, .. }), "{error}");
    }
}
