//! The format of a frame, which stores the contents of one `Ready` of a group as an atomic unit.
//!
//! ```text
//! head: checksum magic length sequence durable hard-state count entries-checksum purpose group
//! [arguments of the purpose]
//! [metadata: as an entry]
//! entry: checksum data-length index term context-length kind  context data  padding
//! entry: …
//! ```
//!
//! Each entry has its own checksum, which every later read verifies. The checksum of the head covers the head and,
//! through `entries-checksum`, the checksums of all entries. So the bytes are read only once to compute both.

use std::ops::Range;

use super::{
    codec::{Fields, Put, checksum, round_up},
    frame_metadata::FrameMetadata,
    segment_header::Mark,
};
use crate::{
    consensus::{Context, Entry, EntryId, EntryKind, HardState, LogIndex, Proposal},
    group::GroupId,
};

/// Frames and entries begin at multiples of this.
pub(crate) const ALIGNMENT: usize = 8;
const MAGIC: u32 = u32::from_le_bytes(*b"QFRM");

/// The contents of a frame except for its entries.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Head {
    /// The size of the whole frame, in bytes.
    pub(crate) length: u64,
    /// The number of the segment that contains the frame.
    pub(crate) sequence: u64,
    /// The end of the durable part of the segment, at the time when the frame was written. Everything before it was
    /// acknowledged, so an invalid frame there means damage.
    pub(crate) durable: u64,
    pub(crate) hard_state: HardState,
    pub(crate) count: u32,
    entries_checksum: u32,
    pub(crate) purpose: FramePurpose,
    /// The group to which the frame belongs.
    pub(crate) group: GroupId,
}

/// The purpose of a frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum FramePurpose {
    /// Stores entries, the hard state, or both.
    Write,
    /// Makes a snapshot the current one, and removes entries from the beginning of the group's log.
    Compact(Mark),
    /// Replaces the whole log of the group. This is used for a new group, for a snapshot from the leader, and for a
    /// copy that allows an old segment to be removed.
    Install(Mark),
    /// Records that the log was closed cleanly.
    Close,
    /// Records that the log continues in the next segment.
    Seal,
    /// Removes the group.
    Remove,
    /// Records the oldest segment that the log needs, and the removed replicas. The other fields of the mark are not
    /// used.
    Gc(Mark),
    /// Contains the [index](super::index) of earlier frames.
    Index,
    /// Contains the index of the last frames. It is after the end of the log.
    Trailer,
    /// Contains intact copies of damaged entries. It changes nothing else.
    Repair,
    /// Removes the entries from this one on.
    Truncate(LogIndex),
    /// Records that the entries from the first to the second were damaged when the log was opened, and that they
    /// belong to a write which nothing had confirmed.
    Unconfirmed(LogIndex, LogIndex),
}

impl FramePurpose {
    pub(super) const fn code(self) -> u32 {
        match self {
            Self::Write => 0,
            Self::Compact(_) => 1,
            Self::Install(_) => 2,
            Self::Close => 3,
            Self::Seal => 4,
            Self::Remove => 5,
            Self::Gc(_) => 6,
            Self::Index => 7,
            Self::Trailer => 8,
            Self::Repair => 9,
            Self::Truncate(_) => 10,
            Self::Unconfirmed(..) => 11,
        }
    }

    pub(crate) const fn mark(self) -> Option<Mark> {
        if let Self::Compact(mark) | Self::Install(mark) | Self::Gc(mark) = self { Some(mark) } else { None }
    }

    pub(super) fn put_arguments(self, buffer: &mut Vec<u8>) {
        match self {
            Self::Compact(mark) | Self::Install(mark) | Self::Gc(mark) => mark.put(buffer),
            Self::Truncate(first) => buffer.put_u64(first.0),
            Self::Unconfirmed(first, last) => {
                buffer.put_u64(first.0);
                buffer.put_u64(last.0);
            }
            Self::Write
            | Self::Close
            | Self::Seal
            | Self::Remove
            | Self::Index
            | Self::Trailer
            | Self::Repair => {}
        }
    }

    const fn arguments_bytes(self) -> usize {
        match self {
            Self::Compact(_) | Self::Install(_) | Self::Gc(_) => Mark::BYTES,
            Self::Truncate(_) => 8,
            Self::Unconfirmed(..) => 16,
            Self::Write
            | Self::Close
            | Self::Seal
            | Self::Remove
            | Self::Index
            | Self::Trailer
            | Self::Repair => 0,
        }
    }

    pub(super) fn take(code: u32, fields: &mut Fields<'_>) -> Option<Self> {
        match code {
            0 => Some(Self::Write),
            1 => Some(Self::Compact(Mark::take(fields)?)),
            2 => Some(Self::Install(Mark::take(fields)?)),
            3 => Some(Self::Close),
            4 => Some(Self::Seal),
            5 => Some(Self::Remove),
            6 => Some(Self::Gc(Mark::take(fields)?)),
            7 => Some(Self::Index),
            8 => Some(Self::Trailer),
            9 => Some(Self::Repair),
            10 => Some(Self::Truncate(fields.index()?)),
            11 => Some(Self::Unconfirmed(fields.index()?, fields.index()?)),
            _ => None,
        }
    }
}

impl Head {
    /// The size of a head without arguments.
    pub(crate) const BYTES: usize = 72;
    /// The size of a head with a mark.
    pub(crate) const BYTES_MAX: usize = Self::BYTES + Mark::BYTES;

    /// Returns the size of the head, including the arguments.
    pub(crate) fn bytes(&self) -> usize {
        head_bytes(self.purpose)
    }

    fn put(&self, seed: u32, buffer: &mut [u8]) {
        let mut head = Vec::with_capacity(Self::BYTES_MAX);
        head.put_u32(0);
        head.put_u32(MAGIC);
        head.put_u64(self.length);
        head.put_u64(self.sequence);
        head.put_u64(self.durable);
        head.put_hard_state(self.hard_state);
        head.put_u32(self.count);
        head.put_u32(self.entries_checksum);
        head.put_u32(self.purpose.code());
        head.put_u32(self.group.0);
        self.purpose.put_arguments(&mut head);
        let sum = checksum(seed, &head[4..]);
        head[..4].copy_from_slice(&sum.to_le_bytes());
        buffer[..head.len()].copy_from_slice(&head);
    }

    /// Decodes the head at the beginning of `bytes`. Returns `None` if it is invalid, or belongs to another segment
    /// than `sequence`.
    pub(crate) fn decode(bytes: &[u8], seed: u32, sequence: u64) -> Option<Self> {
        let mut fields = Fields(bytes);
        let (sum, magic) = (fields.u32()?, fields.u32()?);
        let (length, own) = (fields.u64()?, fields.u64()?);
        // Compare these before computing the checksum. They rule out most candidates of a scan.
        if magic != MAGIC || own != sequence {
            return None;
        }
        let (durable, hard_state) = (fields.u64()?, fields.hard_state()?);
        let (count, entries_checksum) = (fields.u32()?, fields.u32()?);
        let (code, group) = (fields.u32()?, GroupId(fields.u32()?));
        let purpose = FramePurpose::take(code, &mut fields)?;
        let head = Self { length, sequence, durable, hard_state, count, entries_checksum, purpose, group };
        let is_sound = bytes.get(4..head.bytes()).is_some_and(|head| checksum(seed, head) == sum)
            && length.is_multiple_of(ALIGNMENT as u64)
            // The frame must have room for all its entries. Otherwise a wrong count could cause a large allocation.
            && u64::from(count).checked_mul(EntryHead::BYTES as u64)?.checked_add(head.bytes() as u64)? <= length;
        is_sound.then_some(head)
    }

    /// Returns whether the checksums of the entries match the one in the head.
    pub(crate) fn covers(&self, entry_checksums: &[u8]) -> bool {
        checksum(0, entry_checksums) == self.entries_checksum
    }
}

/// The number of bytes that [`may_be_head`] needs.
pub(crate) const CANDIDATE_BYTES: usize = 24;

/// Returns whether a frame of segment `sequence` may begin here. This needs only two comparisons.
pub(crate) fn may_be_head(bytes: &[u8], sequence: u64) -> bool {
    bytes.get(4..8) == Some(&MAGIC.to_le_bytes()[..])
        && bytes.get(16..24) == Some(&sequence.to_le_bytes()[..])
}

const fn head_bytes(purpose: FramePurpose) -> usize {
    Head::BYTES + purpose.arguments_bytes()
}

/// Returns the seed of the checksums of a group's entries. It keeps the entries of two groups apart if their frames are
/// damaged.
pub(crate) const fn entry_seed(segment_seed: u32, group: GroupId) -> u32 {
    segment_seed ^ group.0
}

/// The header of an entry, which precedes its payload.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct EntryHead {
    pub(crate) checksum: u32,
    data: u32,
    pub(crate) id: EntryId,
    context: u32,
    /// The kind of the entry, or `None` if this is the frame's metadata record.
    kind: Option<EntryKind>,
}

impl EntryHead {
    pub(crate) const BYTES: usize = 32;

    /// Returns the header of an entry, without its checksum.
    fn of(entry: &Entry) -> Self {
        // `entry_bytes` has already checked that the lengths fit.
        let length = |bytes: &[u8]| u32::try_from(bytes.len()).unwrap_or(u32::MAX);
        let (data, context) = (length(entry.data()), length(entry.context().as_bytes()));
        Self { checksum: 0, data, id: entry.id, context, kind: Some(entry.kind()) }
    }

    /// Returns the header of a metadata record with the given size.
    fn of_metadata(bytes: usize) -> Self {
        let data = u32::try_from(bytes).unwrap_or(u32::MAX);
        Self { checksum: 0, data, id: EntryId::ZERO, context: 0, kind: None }
    }

    pub(crate) const fn is_metadata(&self) -> bool {
        self.kind.is_none()
    }

    fn encode(&self) -> [u8; Self::BYTES] {
        let kind: u32 = match self.kind {
            Some(EntryKind::Normal) => 0,
            Some(EntryKind::Noop) => 1,
            Some(EntryKind::ConfChange) => 2,
            None => 3,
        };
        let mut bytes = [0; Self::BYTES];
        bytes[..4].copy_from_slice(&self.checksum.to_le_bytes());
        bytes[4..8].copy_from_slice(&self.data.to_le_bytes());
        bytes[8..16].copy_from_slice(&self.id.index.0.to_le_bytes());
        bytes[16..24].copy_from_slice(&self.id.term.0.to_le_bytes());
        bytes[24..28].copy_from_slice(&self.context.to_le_bytes());
        bytes[28..].copy_from_slice(&kind.to_le_bytes());
        bytes
    }

    /// Decodes the header of an entry, or returns `None` if it is invalid. The caller still has to check that the entry
    /// fits into its frame.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let mut fields = Fields(bytes);
        let (checksum, data) = (fields.u32()?, fields.u32()?);
        let (id, context) = (fields.id()?, fields.u32()?);
        let kind = match fields.u32()? {
            0 => Some(EntryKind::Normal),
            1 => Some(EntryKind::Noop),
            2 => Some(EntryKind::ConfChange),
            3 => None,
            _ => return None,
        };
        Some(Self { checksum, data, id, context, kind })
    }

    /// Returns the size of the header and the payload, without padding.
    pub(crate) const fn bytes(&self) -> u64 {
        Self::BYTES as u64 + self.data as u64 + self.context as u64
    }

    /// Returns whether the checksum of `bytes`, which are the header and the payload, is correct.
    pub(crate) fn is_sound(&self, bytes: &[u8], seed: u32) -> bool {
        checksum(seed, &bytes[4..]) == self.checksum
    }

    /// Returns the entry that is encoded in `bytes`, without copying its payload. Returns `None` for a metadata record.
    pub(crate) fn entry(&self, bytes: &bytes::Bytes) -> Option<Entry> {
        let data = Self::BYTES + self.context as usize;
        let context = Context::new(bytes.slice(Self::BYTES..data));
        Some(Proposal { kind: self.kind?, context, data: bytes.slice(data..) }.into_entry(self.id))
    }
}

/// Returns the size of an entry on disk, without padding, or `None` if it is too large for the format.
pub(crate) fn entry_bytes(entry: &Entry) -> Option<u32> {
    let payload = entry.data().len().checked_add(entry.context().len())?;
    u32::try_from(payload.checked_add(EntryHead::BYTES)?).ok()
}

/// The contents of a frame except for its entries.
#[derive(Clone, Copy)]
pub(crate) struct FrameContents<'a> {
    pub(crate) group: GroupId,
    pub(crate) hard_state: HardState,
    pub(crate) purpose: FramePurpose,
    pub(crate) metadata: Option<&'a FrameMetadata>,
}

/// Returns the size of a frame, or `None` if an entry is too large for the format.
pub(crate) fn frame_bytes<'a>(
    purpose: FramePurpose,
    metadata: Option<&FrameMetadata>,
    entries: impl Iterator<Item = &'a Entry>,
) -> Option<u64> {
    let metadata = metadata.map_or(0, |metadata| EntryHead::BYTES + metadata.bytes());
    let mut bytes = (head_bytes(purpose) + metadata.next_multiple_of(ALIGNMENT)) as u64;
    for entry in entries {
        bytes = bytes.checked_add(round_up(u64::from(entry_bytes(entry)?), ALIGNMENT as u64))?;
    }
    Some(bytes)
}

/// Encodes frames of one segment into a buffer.
pub(crate) struct FrameWriter<'a> {
    pub(crate) buffer: &'a mut Vec<u8>,
    /// A buffer for the checksums of a frame's entries, kept to avoid allocations. Its contents are not used.
    pub(crate) sums: &'a mut Vec<u8>,
    pub(crate) seed: u32,
    pub(crate) sequence: u64,
    pub(crate) durable: u64,
}

impl FrameWriter<'_> {
    /// Appends a frame, and calls `on_entry` with the position of each entry in the buffer.
    pub(crate) fn put<'a>(
        &mut self,
        FrameContents { group, hard_state, purpose, metadata }: FrameContents<'_>,
        entries: impl Iterator<Item = &'a Entry>,
        mut on_entry: impl FnMut(&Entry, usize),
    ) {
        let start = self.buffer.len();
        self.buffer.resize(start + head_bytes(purpose), 0);
        self.sums.clear();
        let seed = entry_seed(self.seed, group);
        let mut previous = metadata.map_or(0..0, |metadata| self.put_metadata(metadata));
        for entry in entries {
            on_entry(entry, self.buffer.len());
            let current = self.put_entry(entry);
            // Compute the checksum of the previous entry now, not of this one. The bytes of this entry's header were
            // just written in small pieces. Reading them in large pieces at once would stall the processor until all of
            // them have reached the cache.
            self.put_checksum(previous, seed);
            previous = current;
        }
        self.put_checksum(previous, seed);
        let head = Head {
            length: (self.buffer.len() - start) as u64,
            sequence: self.sequence,
            durable: self.durable,
            hard_state,
            count: u32::try_from(self.sums.len() / 4).unwrap_or(u32::MAX),
            entries_checksum: checksum(0, self.sums),
            purpose,
            group,
        };
        head.put(self.seed, &mut self.buffer[start..]);
    }

    /// Appends an entry without its checksum. Returns its place in the buffer, without padding.
    fn put_entry(&mut self, entry: &Entry) -> Range<usize> {
        let start = self.buffer.len();
        self.buffer.extend_from_slice(&EntryHead::of(entry).encode());
        self.buffer.extend_from_slice(entry.context().as_bytes());
        self.buffer.extend_from_slice(entry.data());
        let end = self.buffer.len();
        self.buffer.resize(end.next_multiple_of(ALIGNMENT), 0);
        start..end
    }

    fn put_metadata(&mut self, metadata: &FrameMetadata) -> Range<usize> {
        let start = self.buffer.len();
        self.buffer.extend_from_slice(&EntryHead::of_metadata(metadata.bytes()).encode());
        metadata.put(self.buffer);
        let end = self.buffer.len();
        self.buffer.resize(end.next_multiple_of(ALIGNMENT), 0);
        start..end
    }

    /// Writes the checksum of the entry at `place`. Does nothing if `place` is empty.
    fn put_checksum(&mut self, place: Range<usize>, seed: u32) {
        let Some(entry) = self.buffer.get_mut(place).filter(|entry| !entry.is_empty()) else { return };
        let (own, rest) = entry.split_at_mut(4);
        let sum = checksum(seed, rest);
        own.copy_from_slice(&sum.to_le_bytes());
        self.sums.put_u32(sum);
    }
}
