//! The encoding of the fields in commands and snapshots: numbers of variable length, and byte strings.

use std::io::{self, Read, Write};

use bytes::{Buf, BufMut, Bytes};
// Seven bits in each byte, as in protobuf. The crate prost is a dependency already, and its implementation is well
// tested.
use prost::encoding::{decode_varint, encode_varint};

use super::SessionId;
use crate::consensus::LogIndex;

/// The error for bytes that this version cannot decode.
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum FormatError {
    /// The bytes end too early, or contain a number that is too large.
    #[error("the bytes are cut short or damaged: encode them with `SessionCommand`")]
    Damaged,
    /// The bytes were written by another version, or do not belong to sessions at all.
    #[error("format {0:#04x} is not known here: run a version that can read it")]
    UnknownFormat(u8),
    /// The table of sessions contradicts itself. For example, its sessions are not in the order of their ids.
    #[error("the table of sessions contradicts itself: the snapshot was not made by this library")]
    Contradiction,
}

quorate_consensus::debug_as_display!(FormatError);

pub(super) fn put_number(out: &mut impl BufMut, number: u64) {
    encode_varint(number, out);
}

/// Reads fields from the beginning of untrusted bytes.
pub(super) struct Reader {
    bytes: Bytes,
}

impl Reader {
    pub(super) fn new(bytes: Bytes) -> Self {
        Self { bytes }
    }

    pub(super) fn byte(&mut self) -> Result<u8, FormatError> {
        self.bytes.try_get_u8().map_err(|_| FormatError::Damaged)
    }

    pub(super) fn number(&mut self) -> Result<u64, FormatError> {
        decode_varint(&mut self.bytes).map_err(|_| FormatError::Damaged)
    }

    /// Reads a number of eight bytes, little-endian.
    pub(super) fn fixed(&mut self) -> Result<u64, FormatError> {
        self.bytes.try_get_u64_le().map_err(|_| FormatError::Damaged)
    }

    pub(super) fn session(&mut self) -> Result<SessionId, FormatError> {
        Ok(SessionId { index: LogIndex(self.number()?), nonce: self.number()? })
    }

    /// Reads all remaining bytes.
    pub(super) fn rest(&mut self) -> Bytes {
        std::mem::take(&mut self.bytes)
    }

    /// Returns an error if there are more bytes.
    pub(super) fn end(&self) -> Result<(), FormatError> {
        if self.bytes.is_empty() { Ok(()) } else { Err(FormatError::Damaged) }
    }
}

/// The size of the largest number, with seven bits in each byte.
const NUMBER_BYTES_MAX: usize = 10;

pub(super) fn write_number(output: &mut dyn Write, number: u64) -> io::Result<()> {
    let mut bytes = [0; NUMBER_BYTES_MAX];
    let mut rest = &mut bytes[..];
    encode_varint(number, &mut rest);
    let length = NUMBER_BYTES_MAX - rest.len();
    output.write_all(bytes.get(..length).unwrap_or_default())
}

pub(super) fn read_byte(input: &mut dyn Read) -> io::Result<u8> {
    let mut byte = [0];
    input.read_exact(&mut byte)?;
    Ok(byte[0])
}

pub(super) fn read_number(input: &mut dyn Read) -> io::Result<u64> {
    let mut bytes = Vec::with_capacity(NUMBER_BYTES_MAX);
    loop {
        let byte = read_byte(input)?;
        bytes.push(byte);
        let is_last = byte < 0x80;
        if is_last || bytes.len() == NUMBER_BYTES_MAX {
            return decode_varint(&mut &bytes[..]).map_err(|_| damaged());
        }
    }
}

pub(super) fn write_run(output: &mut dyn Write, bytes: &[u8]) -> io::Result<()> {
    write_number(output, bytes.len() as u64)?;
    output.write_all(bytes)
}

/// Reads a byte string after its length. Memory is allocated only for bytes that exist, so a wrong length in damaged
/// data does no harm.
pub(super) fn read_run(input: &mut dyn Read) -> io::Result<Bytes> {
    let length = read_number(input)?;
    let mut bytes = Vec::new();
    input.take(length).read_to_end(&mut bytes)?;
    if bytes.len() as u64 == length { Ok(bytes.into()) } else { Err(damaged()) }
}

fn damaged() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, FormatError::Damaged)
}
