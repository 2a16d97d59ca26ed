//! Decides whether the answer to a watch has changed.
//!
//! Equal answers can have different encodings: another version of the application may have other fields, and a hash set
//! has no fixed order. Serde presents a set like a list, so only the type's `==` can tell whether the order matters.
//! However, a custom `==` may ignore some of the content. The content is therefore compared first, by a
//! [`fingerprint`] that ignores order, and `==` is used only if the fingerprints are equal.

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};

use super::{
    Digest, EncodingError, Fingerprint, decode, deserializer::Deserializer, encode_answer, fingerprint,
    input::Input,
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
        let seen = decode::<T>(&self.encoded)?;
        if answer == seen {
            return Ok(None);
        }
        let is_reordered = match self.compare_without_nan(encoded) {
            Some(differs) => differs,
            // The digest knows the order of the common list types.
            None => Digest::of(&answer)?.value() != Digest::of(&seen)?.value(),
        };
        Ok(is_reordered.then_some(answer))
    }

    /// Returns whether the answers differ once each NaN is replaced with a number. Returns `None` if `==` cannot tell,
    /// because even then the seen answer does not equal itself, as with a skipped field that holds the current time.
    fn compare_without_nan(&self, encoded: &[u8]) -> Option<bool> {
        let seen = decode_without_nan::<T>(&self.encoded)?;
        if seen == decode_without_nan(encoded)? {
            return Some(false);
        }
        (seen == decode_without_nan(&self.encoded)?).then_some(true)
    }
}

fn decode_without_nan<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    Deserializer::new(Input::Slice(bytes)).ok()?.without_nan().read_all().ok()
}
