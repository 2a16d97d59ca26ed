//! The encoding of the library's internal requests, responses and records. Application values are encoded
//! separately and are opaque bytes here.
//!
//! | bytes | meaning |
//! |---|---|
//! | `0x01` | the format version |
//! | the rest | the value, in the [postcard wire format](https://postcard.rs/wire/1.1/) |
//!
//! Postcard does not limit nesting depth, so **types encoded here must not be recursive**. It identifies
//! fields and variants by position, so `raft/server/src/server/format_tests.rs` pins the encoding of each
//! type.

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};

const FORMAT: u8 = 0x01;

/// An error decoding an internal value.
#[derive(PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    #[error("unsupported encoding format {0:#04x}; run a version that supports it")]
    UnknownFormat(u8),
    #[error("the data is corrupt or was written by a different version")]
    Invalid,
}

quorate_consensus::debug_with_message!(DecodeError: UnknownFormat, Invalid);

/// Encodes an internal value.
pub fn encode<T: Serialize + ?Sized>(value: &T) -> Bytes {
    let mut bytes = Vec::new();
    append(value, &mut bytes);
    bytes.into()
}

/// Appends an encoded value to `out`.
pub fn append<T: Serialize + ?Sized>(value: &T, out: &mut Vec<u8>) {
    // Compute the size first, so that the buffer grows only once.
    let size = postcard::serialized_size(value).unwrap_or_default();
    let start = out.len() + 1;
    out.resize(start + size, FORMAT);
    let is_encoded = postcard::to_slice(value, &mut out[start..]).is_ok();
    assert!(is_encoded, "internal types must be encodable with postcard");
}

pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    let rest = match bytes {
        [FORMAT, rest @ ..] => rest,
        [format, ..] => return Err(DecodeError::UnknownFormat(*format)),
        [] => bytes,
    };
    postcard::from_bytes_exact(rest).or(Err(DecodeError::Invalid))
}
