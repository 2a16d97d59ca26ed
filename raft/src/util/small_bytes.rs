//! Bytes that need no allocation if they are short.

use std::ops::Deref;

use bytes::Bytes;
use serde::{Deserialize, Serialize, Serializer};

/// With this number of bytes, a [`SmallBytes`] is no larger than a [`Bytes`].
const INLINE_MAX: usize = 23;

/// Like [`Bytes`], and encoded in the same way. Each replica stores every reply for a while, and most replies are short.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize)]
#[serde(from = "Bytes")]
pub(crate) enum SmallBytes {
    Inline { length: u8, bytes: [u8; INLINE_MAX] },
    Shared(Bytes),
}

impl From<Vec<u8>> for SmallBytes {
    fn from(source: Vec<u8>) -> Self {
        let mut bytes = [0; INLINE_MAX];
        match (u8::try_from(source.len()), bytes.get_mut(..source.len())) {
            (Ok(length), Some(used)) => {
                used.copy_from_slice(&source);
                Self::Inline { length, bytes }
            }
            // This gives the spare capacity back.
            _ => Self::Shared(source.into_boxed_slice().into()),
        }
    }
}

impl From<Bytes> for SmallBytes {
    fn from(source: Bytes) -> Self {
        Vec::from(source).into()
    }
}

impl Deref for SmallBytes {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Self::Inline { length, bytes } => &bytes[..usize::from(*length)],
            Self::Shared(bytes) => bytes,
        }
    }
}

impl Serialize for SmallBytes {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_of_every_length_are_preserved() {
        for length in 0..=255 {
            let source: Vec<u8> = (0..length).collect();
            assert_eq!(*SmallBytes::from(source.clone()), *source);
        }
        assert_eq!(size_of::<SmallBytes>(), size_of::<Bytes>());
    }
}
