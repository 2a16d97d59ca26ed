//! Decides whether the answer to a watch has changed.
//!
//! Equal answers can have different encodings: another version of the application may have other fields, and a hash set
//! has no fixed order. Serde presents a set like a list, so only the type's `==` can tell whether the order matters.
//! It decides nothing else, because it may ignore some of the content.

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};

use super::{
    EncodingError, Fingerprint, decode, deserializer::Deserializer, encode_answer, fingerprint, input::Input,
};

/// The answer that the caller of a watch has seen.
pub struct SeenAnswer<T> {
    encoded: Bytes,
    /// Ignores the order of all collections.
    content: Fingerprint<T>,
}

impl<T: PartialEq + Serialize + DeserializeOwned> SeenAnswer<T> {
    /// Encodes the answer.
    ///
    /// # Errors
    /// The same as for [`encode_answer`].
    pub fn new(answer: &T) -> Result<Self, EncodingError> {
        let encoded = encode_answer::<T>(answer, usize::MAX)?.into();
        Ok(Self { encoded, content: fingerprint(answer)? })
    }

    /// Returns the encoded answer.
    pub const fn encoded(&self) -> &Bytes {
        &self.encoded
    }

    /// Decodes a later answer. Returns `None` if it is no change.
    ///
    /// # Errors
    /// The same as for [`decode`].
    pub fn decode_change(&self, encoded: &[u8]) -> Result<Option<T>, EncodingError> {
        let answer = decode(encoded)?;
        if fingerprint(&answer)? != self.content {
            return Ok(Some(answer));
        }
        if answer == decode(&self.encoded)? || !self.is_reordered(encoded) {
            return Ok(None);
        }
        Ok(Some(answer))
    }

    /// Returns whether `==` tells the answers apart because of their order. It also does so if they contain a NaN, or if
    /// no two values of the type are equal.
    fn is_reordered(&self, encoded: &[u8]) -> bool {
        let seen = decode_without_nan::<T>(&self.encoded);
        seen != decode_without_nan(encoded) && seen == decode_without_nan(&self.encoded)
    }
}

fn decode_without_nan<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    Deserializer::new(Input::Slice(bytes)).ok()?.without_nan().read_all().ok()
}
