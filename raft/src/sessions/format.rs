//! The encoding of the fields in commands.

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
