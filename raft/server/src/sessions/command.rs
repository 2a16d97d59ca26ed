//! The commands that clients of sessions put into the log, and their encoding.

use std::{mem, time::Duration};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::encoding::{decode_varint, encode_varint};
use serde::{Deserialize, Serialize};

use crate::{
    consensus::{LogIndex, Term},
    node::extension::Timestamp,
};

/// The error for bytes that this version cannot decode.
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum FormatError {
    /// The bytes end too early, or contain a number that is too large.
    #[error("the bytes are cut short or damaged: encode them with `SessionCommand`")]
    Corrupt,
    /// The bytes were written by another version, or do not belong to sessions at all.
    #[error("format {0:#04x} is not known here: run a version that can read it")]
    UnknownFormat(u8),
}

quorate_consensus::debug_with_message!(FormatError: Corrupt, UnknownFormat);

/// The id of a session. No two sessions have the same id, not even in different clusters.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct SessionId {
    /// The index of the entry that has opened the session. It distinguishes the sessions of one log.
    pub index: LogIndex,
    /// The random number in that entry. It distinguishes sessions that were opened at the same index of
    /// different logs, for example before and after a backup was restored.
    pub nonce: u64,
}

/// The options of a session. They are part of the command that opens it, so all nodes use the same ones.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SessionOptions {
    /// How long the session stays open without a command, in the log's time. It is rounded up to
    /// milliseconds. Default: 10 minutes.
    ///
    /// If this is too small, a client that was cut off for a while can no longer find out whether its
    /// commands were applied. If it is too large, the cluster keeps the sessions of clients that have
    /// crashed, until it needs their room.
    pub timeout: Duration,

    /// The maximum number of commands in flight, counted from the oldest one whose response has not arrived.
    /// Further commands wait in the client. Default: 1,024. 0 means 1.
    ///
    /// If this is too small, a busy client cannot use the bandwidth of the cluster. If it is too large, each
    /// session may keep many responses in memory and in snapshots.
    pub window: u64,
}

impl Default for SessionOptions {
    fn default() -> Self {
        Self { timeout: Duration::from_secs(600), window: 1_024 }
    }
}

/// A command for a group of a server, as it is written to the log.
///
/// # Bytes
/// The first byte contains the format and the kind. The leader's timestamp follows: the term and the
/// milliseconds, each as eight bytes, little-endian. Clients leave these bytes zero, and the leader
/// overwrites them. All other numbers have a variable length, with seven bits in each byte. A session is its
/// index, followed by its nonce. The last field ends with the entry.
///
/// | first byte | after the timestamp |
/// |---|---|
/// | `0x30` plain | the command |
/// | `0x31` open | nonce, timeout in ms, window |
/// | `0x32` apply | session, sequence number, sequence number less the first outstanding, the command |
/// | `0x33` close | session |
/// | `0x34` advance time | nothing |
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum SessionCommand {
    /// A command without a session. It is applied each time it is in the log.
    Plain(Bytes),
    /// Opens a session. The response is its id.
    Open {
        /// A new random number, which becomes [part of the id](SessionId::nonce). An unused session
        /// with the same number ends, so a request that is repeated leaves only one.
        nonce: u64,
        /// The options of the session.
        options: SessionOptions,
    },
    /// A command of a session. It is applied once, even if it is in the log several times.
    Apply {
        /// The session to which the command belongs.
        session: SessionId,
        /// The sequence number of the command in its session. Each command gets a new number, and keeps it
        /// when it is sent again.
        sequence: u64,
        /// The lowest sequence number for which the client still waits for a response. It is at most this
        /// command's own number. The nodes forget all responses below it, and refuse commands below it.
        first_outstanding: u64,
        /// The command for the state machine.
        command: Bytes,
    },

    /// Closes a session before its timeout.
    Close(SessionId),
    /// Does nothing but carry a timestamp. The leader adds this to the log if no other command comes.
    AdvanceTime,
}

const PLAIN: u8 = 0x30;
const OPEN: u8 = 0x31;
const APPLY: u8 = 0x32;
const CLOSE: u8 = 0x33;
const ADVANCE_TIME: u8 = 0x34;

/// The size of the timestamp. It is fixed, so that the leader can write it without moving the rest of the
/// command.
const TIMESTAMP_BYTES: usize = 16;

/// The size of the first byte, the timestamp, and four numbers of at most ten bytes each.
const HEAD_BYTES: usize = 1 + TIMESTAMP_BYTES + 40;

impl SessionCommand {
    /// Returns the command for the inner state machine, if this contains one.
    pub(crate) fn payload(&self) -> Option<&Bytes> {
        match self {
            Self::Plain(command) | Self::Apply { command, .. } => Some(command),
            Self::Open { .. } | Self::Close(_) | Self::AdvanceTime => None,
        }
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
            Self::Apply { session, sequence, first_outstanding, command } => {
                Self::encode_apply(*session, *sequence, *first_outstanding, command)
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
        command: &[u8],
    ) -> Bytes {
        // The first outstanding number is never greater than the command's own number, because the client
        // waits for this command too.
        let behind = sequence.saturating_sub(first_outstanding);
        encode(APPLY, &[session.index.0, session.nonce, sequence, behind], command)
    }

    /// Decodes a command. The part for the state machine is not copied: it shares the memory of `bytes`.
    ///
    /// # Errors
    /// [`FormatError`] if the bytes are not a command.
    pub fn decode(bytes: &Bytes) -> Result<Self, FormatError> {
        Self::decode_with_timestamp(bytes).map(|(command, _)| command)
    }

    /// Decodes a command, and also returns its timestamp.
    pub(crate) fn decode_with_timestamp(bytes: &Bytes) -> Result<(Self, Timestamp), FormatError> {
        let mut rest = bytes.clone();
        let kind = rest.try_get_u8().map_err(|_| FormatError::Corrupt)?;
        if !(PLAIN..=ADVANCE_TIME).contains(&kind) {
            return Err(FormatError::UnknownFormat(kind));
        }
        let decoded = Self::decode_fields(kind, &mut rest);
        if !rest.is_empty() {
            return Err(FormatError::Corrupt);
        }
        decoded.ok_or(FormatError::Corrupt)
    }

    /// Takes the timestamp and the fields from the beginning of untrusted bytes.
    fn decode_fields(kind: u8, rest: &mut Bytes) -> Option<(Self, Timestamp)> {
        let timestamp =
            Timestamp { term: Term(rest.try_get_u64_le().ok()?), elapsed_ms: rest.try_get_u64_le().ok()? };
        let number = |rest: &mut Bytes| decode_varint(rest).ok();
        let session =
            |rest: &mut Bytes| Some(SessionId { index: LogIndex(number(rest)?), nonce: number(rest)? });
        let command = match kind {
            PLAIN => Self::Plain(mem::take(rest)),
            OPEN => {
                let nonce = number(rest)?;
                let timeout = Duration::from_millis(number(rest)?);
                let window = number(rest)?;
                Self::Open { nonce, options: SessionOptions { timeout, window } }
            }
            APPLY => {
                let session = session(rest)?;
                let sequence = number(rest)?;
                let first_outstanding = sequence.checked_sub(number(rest)?)?;
                Self::Apply { session, sequence, first_outstanding, command: mem::take(rest) }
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

/// Writes `timestamp` into an encoded command. The command is copied only if its memory is shared. Bytes that
/// are too short for a command stay as they are.
pub(crate) fn stamp(command: Bytes, timestamp: Timestamp) -> Bytes {
    let mut command = BytesMut::from(command);
    if let Some(mut field) = command.get_mut(1..=TIMESTAMP_BYTES) {
        field.put_u64_le(timestamp.term.0);
        field.put_u64_le(timestamp.elapsed_ms);
    }
    command.freeze()
}

/// Returns the time in milliseconds, rounded up. Returns the greatest number if the time is too long.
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
    fn every_kind_has_the_bytes_that_are_documented() {
        let options = SessionOptions { timeout: Duration::from_millis(1), window: 2 };
        let command = || Bytes::from("do");
        // 300 is 44 + 2 · 128.
        let commands: [(SessionCommand, u8, &[u8]); 5] = [
            (SessionCommand::Plain(command()), 0x30, b"do"),
            (SessionCommand::Open { nonce: 9, options }, 0x31, &[9, 1, 2]),
            (
                SessionCommand::Apply {
                    session: SESSION,
                    sequence: 7,
                    first_outstanding: 5,
                    command: command(),
                },
                0x32,
                &[128 + 44, 2, 9, 7, 2, b'd', b'o'],
            ),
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
            command: Bytes::new(),
        };
        assert_eq!(apply.encode().len(), HEAD_BYTES);
        assert_eq!(SessionCommand::decode(&apply.encode()), Ok(apply));
    }

    #[test]
    fn a_command_is_stamped_in_place_unless_its_memory_is_shared() {
        let command = SessionCommand::Plain("do".into()).encode();
        let (place, unstamped) = (command.as_ptr(), command.to_vec());
        assert_ne!(stamp(command.clone(), TIMESTAMP), command);
        assert_eq!(command, unstamped);
        assert_eq!(stamp(command, TIMESTAMP).as_ptr(), place);
    }

    #[test]
    fn bytes_that_are_too_many_or_too_few_are_an_error() {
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
        fn arbitrary_bytes_round_trip_or_fail_to_decode(kind in 0x2fu8..0x37, tail in prop::collection::vec(any::<u8>(), 0..60)) {
            let bytes = Bytes::from([&[kind][..], &tail].concat());
            if let Ok(command) = SessionCommand::decode(&bytes) {
                prop_assert_eq!(SessionCommand::decode(&command.encode()), Ok(command));
            }
        }
    }
}
