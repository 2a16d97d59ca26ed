//! The header of a segment, which identifies the log and the segment's place in it.
//!
//! The header is written and flushed before the file gets its name as a segment, so every segment has a valid header.
//! The last page of a new segment has a copy, and each [index](super::index) repeats it.

use std::ops::Range;

use super::codec::{Fields, PAGE, Put, ZEROS, checksum, round_up, seed};
use crate::consensus::{EntryId, LogIndex};

/// The version of the format.
pub(crate) const VERSION: u32 = 3;
/// The first bytes of every segment.
const MAGIC: [u8; 8] = *b"QUORATE\0";
/// The maximum length of a header. It is enough for more members than any cluster has.
pub(crate) const LENGTH_MAX: u64 = 1 << 20;

/// The place of the confirmation in the header's page. It is in a sector of its own.
pub(crate) const CONFIRMATION: Range<usize> = 512..524;

/// The current snapshot of a group, and the beginning of its log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Mark {
    /// The last entry of the current snapshot, or [`EntryId::ZERO`] if there is none.
    pub(crate) snapshot: EntryId,
    /// The entry before the first one in the log.
    pub(crate) base: EntryId,
    /// The oldest segment that any group in the log needs. Older ones may have been deleted.
    pub(crate) first_segment: u64,
}

/// The header of a segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Header {
    /// The id of the log.
    pub(crate) log: u64,
    /// The number of the segment. Each segment's is larger by one than that of the one before.
    pub(crate) sequence: u64,
    /// The size of the file.
    pub(crate) size: u64,
    /// The end of the previous segment. All data before it was durable when this segment was created.
    pub(crate) previous_end: u64,
}

/// Why a header could not be decoded.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum HeaderError {
    Version(u32),
    Damaged,
}

impl Mark {
    pub(crate) const BYTES: usize = 40;

    pub(crate) fn put(self, buffer: &mut Vec<u8>) {
        buffer.put_id(self.snapshot);
        buffer.put_id(self.base);
        buffer.put_u64(self.first_segment);
    }

    pub(crate) fn take(fields: &mut Fields<'_>) -> Option<Self> {
        Some(Self { snapshot: fields.id()?, base: fields.id()?, first_segment: fields.u64()? })
    }

    /// Returns the last entry of the current snapshot, if there is one.
    pub(crate) fn snapshot(self) -> Option<EntryId> {
        Some(self.snapshot).filter(|last| last.index > LogIndex::ZERO)
    }
}

impl Header {
    /// The size of the magic bytes, version, checksum and length, from which [`length`](Self::length) reads.
    pub(crate) const PREFIX_BYTES: usize = 24;

    /// Encodes the header, padded to a page, so that writing a frame never rewrites a part of the header.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut fields = Vec::new();
        self.put_fields(&mut fields);
        let length = (Self::PREFIX_BYTES + fields.len()) as u64;

        let mut header = MAGIC.to_vec();
        header.put_u32(VERSION);
        header.put_u32(0);
        header.put_u64(length);
        header.extend_from_slice(&fields);
        let sum = Self::checksum(&header);
        header[12..16].copy_from_slice(&sum.to_le_bytes());
        header.extend_from_slice(&ZEROS[header.len()..]);
        header
    }

    /// Returns the header's page with the record that all frames up to `end` are durable. That is far from the end of the
    /// log, so it shows a loss even if the last pages and the trailer are all gone.
    pub(crate) fn encode_with_confirmation(&self, end: u64) -> Vec<u8> {
        let (mut page, end) = (self.encode(), end.to_le_bytes());
        let sum = checksum(seed(self.log, self.sequence), &end).to_le_bytes();
        page[CONFIRMATION].copy_from_slice(&[&end[..], &sum].concat());
        page
    }

    /// Returns the end of the frames that the bytes at [`CONFIRMATION`] confirm, if they are valid.
    pub(crate) fn decode_confirmation(bytes: &[u8], seed: u32) -> Option<u64> {
        let mut fields = Fields(bytes);
        let (end, sum) = (fields.u64()?, fields.u32()?);
        (checksum(seed, &end.to_le_bytes()) == sum).then_some(end)
    }

    /// Returns the size of the whole header, which its first bytes contain. The result is limited, even if these bytes
    /// are damaged.
    pub(crate) fn length(prefix: &[u8]) -> Result<u64, HeaderError> {
        let mut fields = Fields(prefix.strip_prefix(&MAGIC).ok_or(HeaderError::Damaged)?);
        let version = fields.u32().ok_or(HeaderError::Damaged)?;
        if version != VERSION {
            return Err(HeaderError::Version(version));
        }
        let length = fields.u32().and(fields.u64()).ok_or(HeaderError::Damaged)?;
        if (Self::PREFIX_BYTES as u64..=LENGTH_MAX).contains(&length) {
            Ok(length)
        } else {
            Err(HeaderError::Damaged)
        }
    }

    /// Decodes a header. `bytes` must have the size that [`length`](Self::length) returns.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, HeaderError> {
        let length = Self::length(bytes)?;
        let is_whole = bytes.len() as u64 == length;
        let sum = bytes.get(12..16).and_then(|sum| Fields(sum).u32());
        if !is_whole || sum != Some(Self::checksum(bytes)) {
            return Err(HeaderError::Damaged);
        }
        Self::take_fields(&mut Fields(&bytes[Self::PREFIX_BYTES..])).ok_or(HeaderError::Damaged)
    }

    pub(super) fn put_fields(&self, buffer: &mut Vec<u8>) {
        [self.log, self.sequence, self.size, self.previous_end]
            .into_iter()
            .for_each(|field| buffer.put_u64(field));
    }

    pub(super) fn take_fields(fields: &mut Fields<'_>) -> Option<Self> {
        Some(Self {
            log: fields.u64()?,
            sequence: fields.u64()?,
            size: fields.u64()?,
            previous_end: fields.u64()?,
        })
    }

    /// Returns the checksum of everything except the checksum field.
    fn checksum(header: &[u8]) -> u32 {
        checksum(checksum(0, &header[..12]), &header[16..])
    }
}

/// Returns the offset of the first frame after a header of `length` bytes.
pub(crate) const fn frames_start(length: u64) -> u64 {
    round_up(length, PAGE as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header() -> Header {
        Header { log: 11, sequence: 3, size: 1 << 20, previous_end: 8192 }
    }

    fn decode(page: &[u8]) -> Result<Header, HeaderError> {
        let length = usize::try_from(Header::length(page)?).unwrap();
        Header::decode(page.get(..length).ok_or(HeaderError::Damaged)?)
    }

    #[test]
    fn a_header_is_read_back() {
        let page = header().encode();
        assert_eq!(page.len(), 4096);
        assert_eq!(decode(&page), Ok(header()));
    }

    #[test]
    fn no_flipped_byte_of_a_header_is_believed() {
        let page = header().encode();
        let length = usize::try_from(Header::length(&page).unwrap()).unwrap();
        for offset in 0..length {
            let mut damaged = page.clone();
            damaged[offset] ^= 0x20;
            assert!(decode(&damaged).is_err(), "offset {offset}");
        }
    }

    #[test]
    fn hazard_14_a_header_that_asks_for_too_much_is_refused() {
        let mut page = header().encode();
        page[16..24].copy_from_slice(&u64::MAX.to_le_bytes());
        assert_eq!(Header::length(&page), Err(HeaderError::Damaged));
    }

    #[test]
    fn another_version_is_named() {
        let mut page = header().encode();
        for version in [0, 2, 4] {
            page[8] = version;
            assert_eq!(decode(&page), Err(HeaderError::Version(u32::from(version))));
        }
    }
}
