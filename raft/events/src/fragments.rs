//! Reassembles an event that is too large for one message.

use std::mem;

use bytes::Bytes;

/// The part of an event's encoding that has arrived.
#[derive(Default)]
pub(crate) struct Fragments {
    bytes: Vec<u8>,
    checksum: u64,
}

impl Fragments {
    pub(crate) const fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Adds the next fragment, and returns the event's encoding once it is complete.
    pub(crate) fn add(&mut self, fragment: &[u8], size: usize, checksum: u64) -> Option<Bytes> {
        if !self.bytes.is_empty() && checksum != self.checksum {
            // Another server encodes the event differently, so start again.
            self.bytes.clear();
            return None;
        }
        self.checksum = checksum;
        self.bytes.extend_from_slice(fragment);
        if self.bytes.len() < size { None } else { Some(mem::take(&mut self.bytes).into()) }
    }
}
