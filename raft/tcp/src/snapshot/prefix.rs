//! Tracks how much snapshot data the sender has read or the receiver has received.

use bytes::{Buf as _, BufMut as _};
use crc32fast::Hasher;

/// The length and checksum of a prefix of a snapshot's data.
///
/// The receiver reports the prefix it already has. If it matches the sender's data, the transfer resumes from
/// there.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Prefix {
    pub(crate) bytes: u64,
    pub(crate) checksum: u32,
}

impl Prefix {
    /// The size of an encoded prefix.
    pub(crate) const ENCODED_BYTES: usize = 12;

    pub(crate) fn push(&mut self, piece: &[u8]) {
        let mut hasher = Hasher::new_with_initial(self.checksum);
        hasher.update(piece);
        self.bytes += piece.len() as u64;
        self.checksum = hasher.finalize();
    }

    pub(crate) fn encode(self) -> [u8; Self::ENCODED_BYTES] {
        let mut encoded = [0; Self::ENCODED_BYTES];
        let mut fields = &mut encoded[..];
        fields.put_u64(self.bytes);
        fields.put_u32(self.checksum);
        encoded
    }

    /// Decodes a prefix, or returns `None` if the size of `encoded` is wrong.
    pub(crate) fn decode(mut encoded: &[u8]) -> Option<Self> {
        let is_prefix = encoded.len() == Self::ENCODED_BYTES;
        is_prefix.then(|| Self { bytes: encoded.get_u64(), checksum: encoded.get_u32() })
    }
}
