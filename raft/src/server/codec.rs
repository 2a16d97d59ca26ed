//! The encoding of the library's own requests, answers and records. Users' values have [another one](crate::typed), and
//! are only bytes here.
//!
//! | bytes | what |
//! |---|---|
//! | `0x01` | the format |
//! | the rest | the value, in the [wire format of postcard](https://postcard.jamesmunns.com/wire-format) |
//!
//! Postcard knows fields and variants by their position, and does not limit the depth. So **no type that is encoded
//! here may contain itself**, and `format_tests.rs` pins the bytes of each.

use bytes::Bytes;
use postcard::ser_flavors::Size;
use serde::{Serialize, de::DeserializeOwned};

use crate::typed::EncodingError;

const FORMAT: u8 = 0x01;

pub(super) fn encode<T: Serialize + ?Sized>(value: &T) -> Result<Bytes, EncodingError> {
    let failed = |error: postcard::Error| EncodingError::NotSerialized(error.to_string().into());
    // Compute the size first, so that the buffer is allocated once and has exactly the right size.
    let size = postcard::serialize_with_flavor(value, Size::default()).map_err(failed)?;
    let mut bytes = vec![FORMAT; 1 + size];
    postcard::to_slice(value, &mut bytes[1..]).map_err(failed)?;
    Ok(bytes.into())
}

pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, EncodingError> {
    let rest = match bytes {
        [FORMAT, rest @ ..] => rest,
        [format, ..] => return Err(EncodingError::UnknownFormat(*format)),
        [] => bytes,
    };
    match postcard::take_from_bytes(rest) {
        Ok((value, [])) => Ok(value),
        Ok(_) => Err(EncodingError::TrailingBytes),
        Err(error) => Err(EncodingError::OtherType(error.to_string().into())),
    }
}
