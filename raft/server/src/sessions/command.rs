//! Session commands and their encoding in the log.

use std::{mem, time::Duration};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::encoding::{decode_varint, encode_varint};
use serde::{Deserialize, Serialize};

use crate::{
    consensus::{LogIndex, Term},
    node::internals::Timestamp,
};

/// The error for bytes that this version cannot decode.
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum FormatError {
    /// The input is truncated or contains an out-of-range number.
    #[error("session command is truncated or corrupt")]
    Corrupt,
    /// The input was written by another version, or is not a session command.
    #[error("unknown session command format {0:#04x}; run a version that can read it")]
    UnknownFormat(u8),
}

quorate_consensus::debug_with_message!(FormatError: Corrupt, UnknownFormat);

/// A session ID, unique even across clusters.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct SessionId {
    /// The index of the entry that opened the session, which is unique within one log.
    pub index: LogIndex,
    /// The random number in the opening entry. It distinguishes sessions opened at the same index in
    /// different logs, for example before and after the disks of all servers are rolled back.
    pub nonce: u64,
}

impl SessionId {
    /// No session has this ID, because log indexes start at 1.
    pub(crate) const NONE: Self = Self { index: LogIndex::ZERO, nonce: 0 };
}

/// Session options. They are part of the command that opens the session, so all nodes agree on them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SessionOptions {
    /// The session's idle timeout, measured in log time and rounded up to milliseconds. Default: 10 minutes.
    ///
    /// If this is too small, a client that was partitioned for a while can no longer find out whether its
    /// commands were applied. If it is too large, the sessions of crashed clients linger until they are
    /// evicted.
    pub timeout: Duration,

    /// Maximum number of commands in flight, counted from the oldest one without a response. Further commands
    /// are queued in the client. 0 is treated as 1. Default: 1,024.
    ///
    /// If this is too small, a busy client cannot use the cluster's full throughput. If it is too large, each
    /// session may keep many responses in memory and in snapshots.
    pub window: u64,
}

impl Default for SessionOptions {
    fn default() -> Self {
        Self { timeout: Duration::from_secs(600), window: 1_024 }
    }
}

/// A command as stored in a group's log.
///
/// # Encoding
/// The first byte identifies the format and the command kind. It is followed by the leader's timestamp: the
/// term and the milliseconds, each as a little-endian `u64`. Clients send zeros there, which the leader
/// overwrites. All other numbers are varints with seven bits per byte. A session is encoded as its index
/// followed by its nonce. The last field extends to the end of the entry.
///
/// | first byte | after the timestamp |
/// |---|---|
/// | `0x30` plain | the command |
/// | `0x31` open | nonce, timeout in ms, window |
/// | `0x32` apply | session, sequence number, sequence number minus the first outstanding, the command |
/// | `0x33` close | session |
/// | `0x34` advance time | nothing |
/// | `0x42` apply in order | as for `0x32` |
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum SessionCommand {
    /// A command without a session, which is not deduplicated.
    Plain(Bytes),
    /// Opens a session. The response contains its ID.
    Open {
        /// A fresh random number that becomes [part of the ID](SessionId::nonce). An unused session with the
        /// same nonce is closed, so retrying the request leaves only one session.
        nonce: u64,
        /// The options of the session.
        options: SessionOptions,
    },
    /// A command in a session. It is applied once, even if it appears in the log several times.
    Apply {
        /// The session to which the command belongs.
        session: SessionId,
        /// The command's sequence number within its session. Each command gets a new number and keeps it
        /// across retries.
        sequence: u64,
        /// The lowest sequence number whose response the client is still waiting for. It is at most
        /// `sequence`. For lower numbers, nodes discard the stored responses and reject the commands.
        first_outstanding: u64,
        /// Whether the command is applied only after its predecessor.
        is_ordered: bool,
        /// The command for the state machine.
        command: Bytes,
    },

    /// Closes a session before its timeout.
    Close(SessionId),
    /// A no-op that carries a timestamp. The leader appends it when no other commands arrive.
    AdvanceTime,
}

const PLAIN: u8 = 0x30;
const OPEN: u8 = 0x31;
const APPLY: u8 = 0x32;
const CLOSE: u8 = 0x33;
const ADVANCE_TIME: u8 = 0x34;
const APPLY_ORDERED: u8 = 0x42;

/// The size of the timestamp. It is fixed, so that the leader can write it without moving the rest of the
/// command.
const TIMESTAMP_BYTES: usize = 16;

/// Maximum header size: the first byte, the timestamp, and four varints of up to ten bytes each.
const HEAD_BYTES: usize = 1 + TIMESTAMP_BYTES + 40;

impl SessionCommand {
    /// Returns the command for the inner state machine, if this contains one.
    pub(crate) fn payload(&self) -> Option<&Bytes> {
        match self {
            Self::Plain(command) | Self::Apply { command, .. } => Some(command),
            Self::Open { .. } | Self::Close(_) | Self::AdvanceTime => None,
        }
    }

    /// Returns whether `encoded` has a [payload](Self::payload).
    pub(crate) fn has_payload(encoded: &[u8]) -> bool {
        matches!(encoded.first(), Some(&(PLAIN | APPLY | APPLY_ORDERED)))
    }

    /// Returns the nonce of the session in which `encoded` is applied, or 0 if there is none.
    pub(crate) fn client_of(encoded: &Bytes) -> u64 {
        if let Ok(Self::Apply { session, .. }) = Self::decode(encoded) { session.nonce } else { 0 }
    }

    /// Returns a [dry run](super#dry-runs) of the same size as `encoded`, if that is an [`Apply`](Self::Apply).
    pub(crate) fn dry_run(encoded: &Bytes) -> Option<Bytes> {
        let mut command = Self::decode(encoded).ok()?;
        let Self::Apply { session, .. } = &mut command else { return None };
        // Only one session was opened at this index.
        session.nonce = session.nonce.wrapping_add(1);
        Some(command.encode())
    }

    /// Encodes the command, with an empty timestamp.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        match self {
            Self::Plain(command) => encode(PLAIN, &[], command),
            Self::Open { nonce, options } => {
                let numbers = [*nonce, milliseconds(options.timeout), options.window];
                encode(OPEN, &numbers, b"")
            }
            Self::Apply { session, sequence, first_outstanding, is_ordered, command } => {
                Self::encode_apply(*session, *sequence, *first_outstanding, *is_ordered, command)
            }
            Self::Close(session) => encode(CLOSE, &[session.index.0, session.nonce], b""),
            Self::AdvanceTime => encode(ADVANCE_TIME, &[], b""),
        }
    }

    /// Encodes [`Apply`](Self::Apply) with these fields.
    pub(crate) fn encode_apply(
        session: SessionId,
        sequence: u64,
        first_outstanding: u64,
        is_ordered: bool,
        command: &[u8],
    ) -> Bytes {
        // `first_outstanding` never exceeds `sequence`, because this command is itself outstanding.
        let behind = sequence.saturating_sub(first_outstanding);
        let kind = if is_ordered { APPLY_ORDERED } else { APPLY };
        encode(kind, &[session.index.0, session.nonce, sequence, behind], command)
    }

    /// Decodes a command without copying its payload, which shares memory with `bytes`.
    ///
    /// # Errors
    /// [`FormatError`] if the bytes are not a command.
    pub fn decode(bytes: &Bytes) -> Result<Self, FormatError> {
        Self::decode_with_timestamp(bytes).map(|(command, _)| command)
    }

    /// Decodes a command, and also returns its timestamp.
    pub(crate) fn decode_with_timestamp(bytes: &Bytes) -> Result<(Self, Timestamp), FormatError> {
        let mut rest = &bytes[..];
        let kind = rest.try_get_u8().map_err(|_| FormatError::Corrupt)?;
        if !matches!(kind, PLAIN..=ADVANCE_TIME | APPLY_ORDERED) {
            return Err(FormatError::UnknownFormat(kind));
        }
        let decoded = Self::decode_fields(kind, &mut rest, bytes);
        if !rest.is_empty() {
            return Err(FormatError::Corrupt);
        }
        decoded.ok_or(FormatError::Corrupt)
    }

    /// Consumes the timestamp and the fields from the `rest` of the untrusted `bytes`.
    fn decode_fields(kind: u8, rest: &mut &[u8], bytes: &Bytes) -> Option<(Self, Timestamp)> {
        let timestamp =
            Timestamp { term: Term(rest.try_get_u64_le().ok()?), elapsed_ms: rest.try_get_u64_le().ok()? };
        let number = |rest: &mut &[u8]| decode_varint(rest).ok();
        let session =
            |rest: &mut &[u8]| Some(SessionId { index: LogIndex(number(rest)?), nonce: number(rest)? });
        let command = match kind {
            PLAIN => Self::Plain(bytes.slice_ref(mem::take(rest))),
            OPEN => {
                let nonce = number(rest)?;
                let timeout = Duration::from_millis(number(rest)?);
                let window = number(rest)?;
                Self::Open { nonce, options: SessionOptions { timeout, window } }
            }
            APPLY | APPLY_ORDERED => {
                let session = session(rest)?;
                let sequence = number(rest)?;
                let first_outstanding = sequence.checked_sub(number(rest)?)?;
                let is_ordered = kind == APPLY_ORDERED;
                Self::Apply {
                    session,
                    sequence,
                    first_outstanding,
                    is_ordered,
                    command: bytes.slice_ref(mem::take(rest)),
                }
            }
            CLOSE => Self::Close(session(rest)?),
            ADVANCE_TIME => Self::AdvanceTime,
            _ => return None,
        };
        Some((command, timestamp))
    }
}

fn encode(kind: u8, numbers: &[u64], command: &[u8]) -> Bytes {
    let mut out = Vec::with_capacity(HEAD_BYTES + command.len());
    out.put_u8(kind);
    out.put_bytes(0, TIMESTAMP_BYTES);
    for number in numbers {
        encode_varint(*number, &mut out);
    }
    out.put_slice(command);
    out.into()
}

/// Writes `timestamp` into an encoded command, copying the command only if its memory is shared. Input too
/// short to be a command is returned unchanged.
pub(crate) fn stamp(command: Bytes, timestamp: Timestamp) -> Bytes {
    let mut command = BytesMut::from(command);
    if let Some(mut field) = command.get_mut(1..=TIMESTAMP_BYTES) {
        field.put_u64_le(timestamp.term.0);
        field.put_u64_le(timestamp.elapsed_ms);
    }
    command.freeze()
}

/// Converts to milliseconds, rounding up and saturating at `u64::MAX`.
pub(super) fn milliseconds(time: Duration) -> u64 {
    u64::try_from(time.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const SESSION: SessionId = SessionId { index: LogIndex(300), nonce: 9 };
    const TIMESTAMP: Timestamp = Timestamp { term: Term(3), elapsed_ms: 258 };

    #[test]
    fn command_encoding_matches_documentation() {
        let options = SessionOptions { timeout: Duration::from_millis(1), window: 2 };
        let command = || Bytes::from("do");
        // 300 is 44 + 2 · 128.
        let apply = |is_ordered| SessionCommand::Apply {
            session: SESSION,
            sequence: 7,
            first_outstanding: 5,
            is_ordered,
            command: command(),
        };
        let commands: [(SessionCommand, u8, &[u8]); 6] = [
            (SessionCommand::Plain(command()), 0x30, b"do"),
            (SessionCommand::Open { nonce: 9, options }, 0x31, &[9, 1, 2]),
            (apply(false), 0x32, &[128 + 44, 2, 9, 7, 2, b'd', b'o']),
            (apply(true), 0x42, &[128 + 44, 2, 9, 7, 2, b'd', b'o']),
            (SessionCommand::Close(SESSION), 0x33, &[128 + 44, 2, 9]),
            (SessionCommand::AdvanceTime, 0x34, &[]),
        ];
        let timestamp = [3, 0, 0, 0, 0, 0, 0, 0, 2, 1, 0, 0, 0, 0, 0, 0];
        for (command, first, fields) in commands {
            let bytes = Bytes::from([&[first], &timestamp[..], fields].concat());
            assert_eq!(stamp(command.encode(), TIMESTAMP), bytes);
            assert_eq!(SessionCommand::decode_with_timestamp(&bytes), Ok((command, TIMESTAMP)));
        }
    }

    #[test]
    fn maximum_values_round_trip() {
        let session = SessionId { index: LogIndex(u64::MAX), nonce: u64::MAX };
        let apply = SessionCommand::Apply {
            session,
            sequence: u64::MAX,
            first_outstanding: 0,
            is_ordered: true,
            command: Bytes::new(),
        };
        assert_eq!(apply.encode().len(), HEAD_BYTES);
        assert_eq!(SessionCommand::decode(&apply.encode()), Ok(apply));
    }

    #[test]
    fn command_is_stamped_in_place_unless_shared() {
        let command = SessionCommand::Plain("do".into()).encode();
        let (place, unstamped) = (command.as_ptr(), command.to_vec());
        assert_ne!(stamp(command.clone(), TIMESTAMP), command);
        assert_eq!(command, unstamped);
        assert_eq!(stamp(command, TIMESTAMP).as_ptr(), place);
    }

    #[test]
    fn decode_rejects_truncated_or_trailing_bytes() {
        let too_long = [&SessionCommand::Close(SESSION).encode()[..], &[0]].concat();
        assert_eq!(SessionCommand::decode(&too_long.into()), Err(FormatError::Corrupt));
        let close = SessionCommand::Close(SESSION).encode();
        for length in 0..close.len() {
            let cut = stamp(close.slice(..length), TIMESTAMP);
            assert_eq!(SessionCommand::decode(&cut), Err(FormatError::Corrupt), "{length} bytes");
        }
        assert_eq!(SessionCommand::decode(&"hello".into()), Err(FormatError::UnknownFormat(b'h')));
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_round_trip_or_fail_to_decode(kind in prop_oneof![0x2fu8..0x37, 0x41u8..0x44], tail in prop::collection::vec(any::<u8>(), 0..60)) {
            let bytes = Bytes::from([&[kind][..], &tail].concat());
            if let Ok(command) = SessionCommand::decode(&bytes) {
                prop_assert_eq!(SessionCommand::decode(&command.encode()), Ok(command));
            }
        }
    }
}
