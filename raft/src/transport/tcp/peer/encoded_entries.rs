//! Encodes entries once that are sent to several peers.
//!
//! A leader sends the same entries to all followers. The first thread that sends them encodes them and computes their
//! checksum, and the others send the same bytes. This saves much time: for four followers and 64 entries of 256 bytes,
//! encoding them separately takes four times as long.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use crc32fast::Hasher;

use crate::{consensus::Entries, wire};

/// The minimum size of entries that are shared. Smaller ones are cheaper to encode again.
const MIN_BYTES: usize = 512;

/// Entries that are encoded when they are sent to the first peer.
pub(crate) struct EncodedEntries {
    entries: Entries,
    encoded: OnceLock<Encoded>,
}

/// The encoded entries, as they appear in an append.
pub(crate) struct Encoded {
    pub(crate) bytes: Bytes,
    pub(crate) hash: Hasher,
}

impl EncodedEntries {
    /// Returns the shared form of `entries`, or `None` if they are too small. If `before` contains the same entries,
    /// returns that one.
    pub(crate) fn of(entries: &Entries, before: Option<&Arc<Self>>) -> Option<Arc<Self>> {
        if entries.bytes() < MIN_BYTES {
            return None;
        }
        let before = before.filter(|run| std::ptr::eq(&*run.entries, &**entries));
        let new = || Arc::new(Self { entries: entries.clone(), encoded: OnceLock::new() });
        Some(before.map_or_else(new, Arc::clone))
    }

    pub(crate) fn encoded(&self) -> &Encoded {
        self.encoded.get_or_init(|| {
            let bytes = wire::encode_entries(&self.entries);
            let mut hash = Hasher::new();
            hash.update(&bytes);
            Encoded { bytes, hash }
        })
    }
}
