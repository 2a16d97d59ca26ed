//! Collects the items that a type may have dropped while it decoded a snapshot. The check for [lost
//! fields](super::lost_fields) needs only these, so the rest of the snapshot need not stay in memory.

use cbor4ii::core::{major, marker};

use super::FORMAT;

/// The heads of an array and of a map that a break byte ends.
const OPEN_ARRAY: u8 = 0x9f;
const OPEN_MAP: u8 = 0xbf;

/// Marks an item that was skipped or buffered. No other encoding has this tag, whose head is one byte.
pub(super) const UNTYPED_TAG: u8 = 6;

/// An encoded value with only the items that the type skipped or buffered, and the containers and keys around them.
///
/// The deserializer appends each container and key as it reads them. Those that turn out to hold no such item are
/// removed again.
pub(super) struct Residue {
    pub(super) bytes: Vec<u8>,
    /// Whether an item that stays is inside a tuple. Its path may then also belong to an element of another type.
    pub(super) is_in_tuple: bool,
    /// The number of items that must stay.
    kept: u64,
    /// Whether the input is appended as it is read. It then brings its own containers.
    is_copying: bool,
}

/// An earlier state of a [`Residue`].
#[derive(Clone, Copy, Default)]
pub(super) struct Mark {
    length: usize,
    kept: u64,
}

impl Residue {
    pub(super) fn new() -> Self {
        Self { bytes: vec![FORMAT], is_in_tuple: false, kept: 0, is_copying: false }
    }

    /// Returns whether the type has read every item itself. The bytes are then no valid encoding.
    pub(super) const fn is_empty(&self) -> bool {
        self.kept == 0
    }

    /// Returns the previous setting.
    #[inline]
    pub(super) fn set_copying(&mut self, is_copying: bool) -> bool {
        std::mem::replace(&mut self.is_copying, is_copying)
    }

    #[inline]
    pub(super) fn on_read(&mut self, bytes: &[u8]) {
        if self.is_copying {
            self.bytes.extend_from_slice(bytes);
        }
    }

    /// Keeps the item that is copied next, and everything around it.
    pub(super) fn keep(&mut self) {
        if !self.is_copying {
            self.bytes.push(major::TAG << 5 | UNTYPED_TAG);
        }
        self.kept += 1;
    }

    #[inline]
    pub(super) fn mark(&self) -> Mark {
        Mark { length: self.bytes.len(), kept: self.kept }
    }

    #[inline]
    pub(super) fn begin_container(&mut self, is_map: bool) {
        if !self.is_copying {
            self.bytes.push(if is_map { OPEN_MAP } else { OPEN_ARRAY });
        }
    }

    #[inline]
    pub(super) fn end_container(&mut self) {
        if !self.is_copying {
            self.bytes.push(marker::BREAK);
        }
    }

    /// Removes what was appended since `start`, unless some of it must stay.
    #[inline]
    pub(super) fn end_element(&mut self, start: Mark, is_in_tuple: bool) {
        if self.is_copying {
            return;
        }
        if self.kept == start.kept {
            self.bytes.truncate(start.length);
        } else {
            self.is_in_tuple |= is_in_tuple;
        }
    }

    /// Like [`end_element`](Self::end_element), for the map entry whose key and value start at these marks.
    #[inline]
    pub(super) fn end_entry(&mut self, key: Mark, value: Mark) {
        self.end_element(key, false);
        let is_only_key_kept = key.kept < value.kept && value.kept == self.kept;
        if !self.is_copying && is_only_key_kept {
            self.bytes.truncate(value.length);
            self.bytes.push(marker::NULL);
        }
    }
}
