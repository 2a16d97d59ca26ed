//! The format of an entry: `checksum context-length kind context data padding`.
//!
//! An entry's group, index, term and size are stored in the [record](super::record) of its write. The
//! checksum covers all of them.
//!
//! A **placeholder** is an entry header without a payload. It stands in for a corrupt entry and records
//! whether that entry is unconfirmed.

use bytes::Bytes;

use super::codec::{checksum, integers, seed, to_usize};
use crate::{
    consensus::{Context, Entry, EntryId, EntryKind, Proposal},
    group::GroupId,
};

pub(crate) const HEAD_BYTES: usize = 9;
const ALIGNMENT: u64 = 8;

const NORMAL: u8 = 1;
const NOOP: u8 = 2;
const CONF_CHANGE: u8 = 3;
const CORRUPT: u8 = 4;
const UNCONFIRMED: u8 = 5;

/// Why an entry cannot be read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Defect {
    /// The entry was durable and has since been corrupted.
    Corrupt,
    /// The entry was in the last write before a crash, and there is no evidence that the write completed.
    Unconfirmed,
}

/// An entry's location in its segment. Kept small because there is one per log entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Position {
    /// The offset, in units of [`ALIGNMENT`].
    units: u32,
    /// The size of the context and the data, in bytes.
    pub(crate) payload: u32,
}

impl Position {
    /// The largest segment size that a `Position` can address.
    pub(crate) const OFFSET_LIMIT: u64 = ALIGNMENT << u32::BITS;

    pub(crate) fn new(offset: u64, payload: u32) -> Self {
        Self { units: u32::try_from(offset / ALIGNMENT).unwrap_or(u32::MAX), payload }
    }

    pub(crate) const fn offset(self) -> u64 {
        self.units as u64 * ALIGNMENT
    }

    /// Returns the size of the entry's header and payload.
    pub(crate) const fn bytes(self) -> u64 {
        HEAD_BYTES as u64 + self.payload as u64
    }

    pub(crate) const fn end(self) -> u64 {
        self.offset() + self.bytes()
    }
}

/// Returns the on-disk size of an entry, including header and padding.
pub(crate) const fn stored_bytes(payload: u32) -> u64 {
    (HEAD_BYTES as u64 + payload as u64).next_multiple_of(ALIGNMENT)
}

/// Encodes and verifies the entries of one group in one segment.
#[derive(Clone, Copy)]
pub(crate) struct EntryCodec {
    pub(crate) seed: u32,
    pub(crate) group: GroupId,
}

impl EntryCodec {
    /// Computes the checksum of the entry in `bytes`, covering everything after the checksum field.
    fn checksum(self, id: EntryId, bytes: &[u8]) -> u32 {
        checksum(seed(self.seed ^ self.group.0, [id.index.0, id.term.0]), &bytes[4..])
    }

    /// Appends an entry, whose payload must be smaller than 4 GiB.
    pub(crate) fn put(self, entry: &Entry, buffer: &mut Vec<u8>) {
        let start = buffer.len();
        let context = entry.context().as_bytes();
        buffer.extend_from_slice(&[0; 4]);
        buffer.extend_from_slice(&u32::try_from(context.len()).unwrap_or(u32::MAX).to_le_bytes());
        buffer.push(match entry.kind() {
            EntryKind::Normal => NORMAL,
            EntryKind::Noop => NOOP,
            EntryKind::ConfChange => CONF_CHANGE,
        });
        buffer.extend_from_slice(context);
        buffer.extend_from_slice(entry.data());
        let sum = self.checksum(entry.id, &buffer[start..]);
        buffer[start..start + 4].copy_from_slice(&sum.to_le_bytes());
        buffer.resize(start + (buffer.len() - start).next_multiple_of(to_usize(ALIGNMENT)), 0);
    }

    pub(crate) fn placeholder(self, id: EntryId, defect: Defect) -> [u8; HEAD_BYTES] {
        let mut head = [0; HEAD_BYTES];
        head[HEAD_BYTES - 1] = if defect == Defect::Unconfirmed { UNCONFIRMED } else { CORRUPT };
        let sum = self.checksum(id, &head);
        head[..4].copy_from_slice(&sum.to_le_bytes());
        head
    }

    /// Returns the recorded defect if `bytes` starts with a placeholder for entry `id`.
    pub(crate) fn recorded_defect(self, id: EntryId, bytes: &[u8]) -> Option<Defect> {
        let is_recorded = |defect: &Defect| bytes.starts_with(&self.placeholder(id, *defect));
        [Defect::Corrupt, Defect::Unconfirmed].into_iter().find(is_recorded)
    }

    /// Returns the kind and data offset of the entry in `bytes`, if it is intact and matches `id`.
    pub(crate) fn verify(self, id: EntryId, bytes: &[u8]) -> Option<(EntryKind, usize)> {
        let kind = match *bytes.get(HEAD_BYTES - 1)? {
            NORMAL => EntryKind::Normal,
            NOOP => EntryKind::Noop,
            CONF_CHANGE => EntryKind::ConfChange,
            _ => return None,
        };
        let [sum, context] = integers(bytes)?;
        let data = HEAD_BYTES.checked_add(context as usize)?;
        (data <= bytes.len() && sum == self.checksum(id, bytes)).then_some((kind, data))
    }

    /// Decodes the entry in `bytes` without copying its payload, if it is intact and matches `id`.
    pub(crate) fn decode(self, id: EntryId, bytes: &Bytes) -> Option<Entry> {
        let (kind, data) = self.verify(id, bytes)?;
        let context = Context::new(bytes.slice(HEAD_BYTES..data));
        Some(Proposal { kind, context, data: bytes.slice(data..) }.into_entry(id))
    }
}
