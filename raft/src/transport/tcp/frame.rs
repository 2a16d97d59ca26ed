//! The frames in which all data on a connection is sent.
//!
//! A frame consists of a checksum, a length, a kind, and a body. `docs/wire-format.md` specifies them. The checksum
//! covers everything after it, so that data which was changed on the network is not taken for a message.

use std::io::{self, BufRead};

use bytes::{BufMut, Bytes, BytesMut};
use crc32fast::Hasher;

/// The size of the header before a frame's body.
pub(crate) const HEADER_LENGTH: usize = 9;
const CHECKSUM_LENGTH: usize = 4;
/// How much memory is allocated for a body before it arrives.
const FIRST_ALLOCATION_BYTES: usize = 64 << 10;

/// The kind of a frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    /// The id of a group, and one of its messages.
    Message = 1,
    /// Asks whether the other side is alive. Contains 8 bytes, which the answer repeats.
    Ping = 2,
    /// The answer to a `Ping`, with the same bytes. An empty one is sent without a `Ping`, to show that its sender is
    /// alive while it receives a large frame or prepares an answer.
    Pong = 3,
    /// Starts the transfer of a snapshot. Contains its group, the size of its data, and its message without the data.
    SnapshotHead = 4,
    /// The number of bytes of the snapshot's data that the receiver has, and their checksum. The sender continues from
    /// there.
    SnapshotWanted = 5,
    /// The receiver does not accept the snapshot.
    SnapshotRefused = 6,
    /// The next piece of the snapshot's data, and its offset.
    SnapshotChunk = 7,
    /// The whole snapshot was delivered to the node.
    SnapshotReceived = 8,
    /// All data of the snapshot was sent. Contains the checksum of all of it.
    SnapshotEnd = 9,
    /// The address at which the caller can be reached.
    Address = 10,
    /// A request of a client, or of a server that has not joined yet.
    Request = 11,
    /// The answer to a `Request`.
    Response = 12,
    /// A heartbeat for all groups that the two servers share.
    ServerHeartbeat = 13,
}

impl Kind {
    fn of(byte: u8) -> Option<Self> {
        Some(match byte {
            1 => Self::Message,
            2 => Self::Ping,
            3 => Self::Pong,
            4 => Self::SnapshotHead,
            5 => Self::SnapshotWanted,
            6 => Self::SnapshotRefused,
            7 => Self::SnapshotChunk,
            8 => Self::SnapshotReceived,
            9 => Self::SnapshotEnd,
            10 => Self::Address,
            11 => Self::Request,
            12 => Self::Response,
            13 => Self::ServerHeartbeat,
            _ => return None,
        })
    }
}

/// A received frame.
#[derive(Debug)]
pub(crate) struct Frame {
    /// The kind of the frame.
    pub(crate) kind: Kind,
    /// The data after the header.
    pub(crate) body: Bytes,
}

/// Why no frame could be read.
#[derive(thiserror::Error)]
pub(crate) enum FrameError {
    /// The connection was closed, or reading from it failed.
    #[error("the connection broke: {0}")]
    Broken(#[from] io::Error),
    /// The frame is larger than the limit.
    #[error(
        "a frame of {bytes} bytes is above the limit of {max}: raise max_message_bytes here, or lower it there"
    )]
    TooLarge {
        /// The size in the frame's header.
        bytes: usize,
        /// The limit.
        max: usize,
    },
    /// The checksum does not match.
    #[error("the checksum of a frame does not match: it was damaged on the network")]
    Damaged,
    /// This version of the library does not know the kind of the frame.
    #[error("a frame has the unknown kind {0}")]
    UnknownKind(u8),
    /// The kind of the frame is known, but was not expected at this point.
    #[error("a frame of kind {0:?} was not expected here")]
    Misplaced(Kind),
}

quorate_consensus::debug_as_display!(FrameError);

/// Reads frames from a connection.
pub(crate) struct FrameReader<R> {
    reader: R,
    max_bytes: usize,
}

impl<R: BufRead> FrameReader<R> {
    /// Creates a reader that accepts frames with a body of at most `max_bytes`.
    pub(crate) fn new(reader: R, max_bytes: usize) -> Self {
        Self { reader, max_bytes }
    }

    /// Returns the connection from which the frames are read.
    pub(super) fn connection(&mut self) -> &mut R {
        &mut self.reader
    }

    /// Waits for the next frame.
    pub(crate) fn read_next(&mut self) -> Result<Frame, FrameError> {
        let mut header = [0; HEADER_LENGTH];
        self.reader.read_exact(&mut header)?;
        let body = self.body(body_length(&header, self.max_bytes)?)?;
        let kind = check(&header, &body)?;
        // Each body has its own allocation of the right size. So a small entry that stays in memory does not keep a
        // large buffer alive.
        Ok(Frame { kind, body: Bytes::from(body) })
    }

    /// Reads a body. Memory is allocated as the data arrives, not for the announced length at once.
    fn body(&mut self, bytes: usize) -> io::Result<Vec<u8>> {
        let mut body = Vec::new();
        while body.len() < bytes {
            let missing = bytes - body.len();
            if body.len() == body.capacity() {
                body.reserve_exact(missing.min(body.len().max(FIRST_ALLOCATION_BYTES)));
            }
            let arrived = self.reader.fill_buf()?;
            if arrived.is_empty() {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            let count = arrived.len().min(missing).min(body.capacity() - body.len());
            body.extend_from_slice(&arrived[..count]);
            self.reader.consume(count);
        }
        Ok(body)
    }
}

/// Returns the length of the body that follows `header`, unless it is above `max`.
fn body_length(header: &[u8; HEADER_LENGTH], max: usize) -> Result<usize, FrameError> {
    let [_, _, _, _, length @ .., _] = *header;
    let bytes = usize::try_from(u32::from_be_bytes(length)).unwrap_or(usize::MAX);
    if bytes > max { Err(FrameError::TooLarge { bytes, max }) } else { Ok(bytes) }
}

/// Verifies the checksum of a frame, and returns its kind.
fn check(header: &[u8; HEADER_LENGTH], body: &[u8]) -> Result<Kind, FrameError> {
    let mut hasher = Hasher::new();
    hasher.update(&header[CHECKSUM_LENGTH..]);
    hasher.update(body);
    if hasher.finalize().to_be_bytes() != header[..CHECKSUM_LENGTH] {
        return Err(FrameError::Damaged);
    }
    let [.., kind] = *header;
    Kind::of(kind).ok_or(FrameError::UnknownKind(kind))
}

/// The kind and the body of a frame, and the size of the whole frame.
type First<'a> = (Kind, &'a [u8], usize);

/// Returns the size of the first frame in `bytes`, or `None` if its header is not complete yet.
pub(crate) fn size_of_first(bytes: &[u8], max_bytes: usize) -> Result<Option<usize>, FrameError> {
    let Some(header) = bytes.first_chunk() else { return Ok(None) };
    Ok(Some(HEADER_LENGTH + body_length(header, max_bytes)?))
}

/// Returns the first frame in `bytes`, or `None` if it is not complete yet.
pub(crate) fn first_of(bytes: &[u8], max_bytes: usize) -> Result<Option<First<'_>>, FrameError> {
    let Some((header, rest)) = bytes.split_first_chunk() else { return Ok(None) };
    let Some(body) = rest.get(..body_length(header, max_bytes)?) else { return Ok(None) };
    Ok(Some((check(header, body)?, body, HEADER_LENGTH + body.len())))
}

/// Starts a frame at the end of `buffer`, and returns its position. The caller then appends the body.
pub(super) fn begin(buffer: &mut BytesMut) -> usize {
    let start = buffer.len();
    buffer.put_bytes(0, HEADER_LENGTH);
    start
}

/// Completes the frame that starts at `start`. `tail` describes the part of the body that is not in `buffer` and is
/// sent after it.
pub(super) fn end(buffer: &mut [u8], start: usize, kind: Kind, tail: Option<(&Hasher, usize)>) {
    let (hash, tail_length) = tail.unzip();
    let length = buffer.len() - start - HEADER_LENGTH + tail_length.unwrap_or_default();
    let length = u32::try_from(length).unwrap_or(u32::MAX);
    let frame = &mut buffer[start..];
    frame[CHECKSUM_LENGTH..HEADER_LENGTH - 1].copy_from_slice(&length.to_be_bytes());
    frame[HEADER_LENGTH - 1] = kind as u8;
    let mut hasher = Hasher::new();
    hasher.update(&frame[CHECKSUM_LENGTH..]);
    if let Some(hash) = hash {
        hasher.combine(hash);
    }
    frame[..CHECKSUM_LENGTH].copy_from_slice(&hasher.finalize().to_be_bytes());
}

/// Appends a complete frame to `buffer`.
pub(crate) fn put(buffer: &mut BytesMut, kind: Kind, body: &[u8]) {
    buffer.reserve(HEADER_LENGTH + body.len());
    let start = begin(buffer);
    buffer.put_slice(body);
    end(buffer, start, kind, None);
}

/// Like [`put`], for a body that `append_body` writes directly into `buffer`.
pub(crate) fn put_with(buffer: &mut Vec<u8>, kind: Kind, append_body: impl FnOnce(&mut Vec<u8>)) {
    let start = buffer.len();
    buffer.put_bytes(0, HEADER_LENGTH);
    append_body(buffer);
    end(buffer, start, kind, None);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::format_tests::files;

    fn framed(kind: Kind, body: &[u8]) -> BytesMut {
        let mut buffer = BytesMut::new();
        put(&mut buffer, kind, body);
        buffer
    }

    #[test]
    fn frames_come_out_as_they_went_in() {
        let mut buffer = framed(Kind::Ping, b"12345678");
        files::expect_today("frames-1", &[("ping", buffer.to_vec())]);
        put(&mut buffer, Kind::Message, &vec![7; 300_000]);
        put(&mut buffer, Kind::SnapshotReceived, b"");
        let mut reader = FrameReader::new(&buffer[..], 300_000);
        let frame = reader.read_next().unwrap();
        assert_eq!((frame.kind, &frame.body[..]), (Kind::Ping, &b"12345678"[..]));
        let frame = reader.read_next().unwrap();
        assert_eq!((frame.kind, frame.body), (Kind::Message, Bytes::from(vec![7; 300_000])));
        assert_eq!(reader.read_next().unwrap().kind, Kind::SnapshotReceived);
        assert!(matches!(reader.read_next(), Err(FrameError::Broken(_))));
    }

    #[test]
    fn a_tail_that_is_sent_behind_is_covered_too() {
        let tail = b"what all followers get";
        let mut hash = Hasher::new();
        hash.update(tail);
        let mut buffer = BytesMut::new();
        let start = begin(&mut buffer);
        buffer.put_slice(b"what one follower gets, ");
        end(&mut buffer, start, Kind::Message, Some((&hash, tail.len())));
        buffer.put_slice(tail);
        assert_eq!(buffer, framed(Kind::Message, b"what one follower gets, what all followers get"));
    }

    #[test]
    fn any_bit_that_flips_is_noticed() {
        let whole = framed(Kind::Message, b"body");
        for bit in 0..8 * whole.len() {
            let mut damaged = whole.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(FrameReader::new(&damaged[..], 1 << 20).read_next().is_err(), "bit {bit}");
        }
    }

    #[test]
    fn a_frame_that_has_come_in_part_is_awaited() {
        let mut buffer = framed(Kind::Request, b"body");
        put(&mut buffer, Kind::Ping, b"");
        for length in 0..HEADER_LENGTH + 4 {
            assert!(first_of(&buffer[..length], 4).unwrap().is_none(), "{length} bytes");
        }
        let (kind, body, taken) = first_of(&buffer, 4).unwrap().unwrap();
        assert_eq!(
            (kind, body, &buffer[taken..]),
            (Kind::Request, &b"body"[..], &framed(Kind::Ping, b"")[..])
        );
        assert!(matches!(first_of(&buffer, 3), Err(FrameError::TooLarge { bytes: 4, max: 3 })));
        buffer[HEADER_LENGTH] ^= 1;
        assert!(matches!(first_of(&buffer, 4), Err(FrameError::Damaged)));
    }

    #[test]
    fn a_frame_above_the_limit_is_refused_before_its_body_comes() {
        let mut header = framed(Kind::Message, b"");
        header[CHECKSUM_LENGTH..HEADER_LENGTH - 1].fill(0xff);
        let error = FrameReader::new(&header[..], 1 << 20).read_next().unwrap_err();
        assert!(matches!(error, FrameError::TooLarge { max: 0x10_0000, .. }), "{error}");
    }

    #[test]
    fn memory_grows_with_what_has_come() {
        // An allocation of the announced size would panic.
        let announced = usize::MAX;
        assert!(FrameReader::new(&[0; 200_000][..], announced).body(announced).is_err());
    }
}
