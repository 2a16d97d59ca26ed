//! The encoding of the library's own requests, responses and records. Users' values have another one, and
//! are only bytes here.
//!
//! | bytes | what |
//! |---|---|
//! | `0x01` | the format |
//! | the rest | the value, in the [wire format of postcard](https://postcard.jamesmunns.com/wire-format) |
//!
//! Postcard knows fields and variants by their position, and does not limit the depth. So **no type that is
//! encoded here may contain itself**, and `raft/server/src/server/format_tests.rs` pins the bytes of each.

use bytes::Bytes;
use postcard::ser_flavors::Size;
use serde::{Serialize, de::DeserializeOwned};

const FORMAT: u8 = 0x01;

/// Why bytes are not a value of the expected type.
#[derive(PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    #[error("format {0:#04x} is not known here: run a version that can read it")]
    UnknownFormat(u8),
    #[error("the bytes are damaged, or were written by another version")]
    Invalid,
}

quorate_consensus::debug_with_message!(DecodeError: UnknownFormat, Invalid);

/// Encodes one of the library's own values.
pub fn encode<T: Serialize + ?Sized>(value: &T) -> Bytes {
    let mut bytes = Vec::new();
    append(value, &mut bytes);
    bytes.into()
}

/// Appends an encoded value to `out`.
pub fn append<T: Serialize + ?Sized>(value: &T, out: &mut Vec<u8>) {
    // Compute the size first, so that the buffer grows only once.
    let size = postcard::serialize_with_flavor(value, Size::default()).unwrap_or_default();
    let start = out.len() + 1;
    out.resize(start + size, FORMAT);
    let is_encoded = postcard::to_slice(value, &mut out[start..]).is_ok();
    assert!(is_encoded, "the library's own types contain only what postcard can encode");
}

pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    let rest = match bytes {
        [FORMAT, rest @ ..] => rest,
        [format, ..] => return Err(DecodeError::UnknownFormat(*format)),
        [] => bytes,
    };
    match postcard::take_from_bytes(rest) {
        Ok((value, [])) => Ok(value),
        Ok(_) | Err(_) => Err(DecodeError::Invalid),
    }
}
