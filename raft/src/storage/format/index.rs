//! The index, a second copy of everything in a frame except the payloads of its entries.
//!
//! If a frame is damaged, its **record** in an index says where it ends, which entries it held, and which term and vote
//! (Alagappan et al., FAST 2018, §3.3.4). A record is never in the same page as any byte of its frame, so one bad page
//! cannot take both. Two kinds of frames contain an index:
//!
//! ```text
//! page 7                │ page 8                      │ page 9
//! frame  frame  fra ··· │ ··· me  INDEX  frame  zeros │ TRAILER  zeros
//! └ in INDEX ┘  └───────────── in TRAILER ─────┘
//! ```
//!
//! - An **index frame** ends each write that has filled a page. It is a part of the log like any other frame.
//! - The **trailer** has the records of the remaining frames. It is in the page after them, and part of the same write.
//!   The next write replaces it.

use super::{
    codec::{Fields, Put},
    frame::{ALIGNMENT, EntryHead, FrameContents, FramePurpose, Head},
    frame_metadata::FrameMetadata,
    segment_header::{Header, VERSION},
};
use crate::{
    consensus::{EntryId, HardState, LogIndex},
    group::GroupId,
};

/// The records of consecutive frames.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Index {
    /// A copy of the segment's header.
    pub(crate) header: Header,
    /// The offset of the first frame.
    first: u64,
    /// The end of the last frame.
    pub(crate) end: u64,
    records: Vec<u8>,
}

/// What an index says about one frame.
pub(crate) struct Record {
    /// The size of the frame, in bytes.
    pub(crate) length: u64,
    pub(crate) group: GroupId,
    pub(crate) hard_state: HardState,
    pub(crate) purpose: FramePurpose,
    pub(crate) metadata: Option<FrameMetadata>,
    /// The first entry of each term, and the number of entries in that term.
    runs: Vec<(EntryId, u32)>,
}

impl Index {
    const FIELDS_BYTES: usize = 56;
    /// The size of a frame with an index, without the records.
    pub(crate) const FRAME_BYTES: u64 = (Head::BYTES + EntryHead::BYTES + Self::FIELDS_BYTES) as u64;
    /// The position of the log's id in a frame with an index. Its checksums can only be verified with this id.
    pub(crate) const LOG_OFFSET: u64 = (Head::BYTES + EntryHead::BYTES) as u64;

    pub(super) const fn bytes(&self) -> usize {
        Self::FIELDS_BYTES + self.records.len()
    }

    /// Returns the size of a frame with this index.
    pub(crate) const fn frame_bytes(&self) -> u64 {
        Self::FRAME_BYTES + self.records.len().next_multiple_of(ALIGNMENT) as u64
    }

    pub(super) fn put(&self, buffer: &mut Vec<u8>) {
        self.header.put_fields(buffer);
        [u64::from(VERSION), self.first, self.end].into_iter().for_each(|field| buffer.put_u64(field));
        buffer.extend_from_slice(&self.records);
    }

    pub(super) fn take(bytes: &[u8]) -> Option<Self> {
        let mut fields = Fields(bytes);
        let header = Header::take_fields(&mut fields)?;
        let (version, first, end) = (fields.u64()?, fields.u64()?, fields.u64()?);
        (version == u64::from(VERSION)).then(|| Self { header, first, end, records: fields.0.to_vec() })
    }

    /// Returns the record of the frame that begins at `offset`.
    pub(crate) fn record_at(&self, offset: u64) -> Option<Record> {
        let (mut at, mut fields) = (self.first, Fields(&self.records));
        while at <= offset && offset < self.end {
            let record = Record::take(&mut fields)?;
            if at == offset {
                return Some(record);
            }
            at = at.checked_add(record.length)?;
        }
        None
    }
}

impl Record {
    /// The size up to which the room for a record is reserved. Only long lists of members or terms need more.
    pub(crate) const USUAL_BYTES: u64 = 256;

    /// Returns the ids of the frame's entries.
    pub(crate) fn entries(&self) -> impl Iterator<Item = EntryId> {
        self.runs.iter().flat_map(|&(EntryId { index, term }, count)| {
            (0..u64::from(count)).map(move |at| EntryId { index: LogIndex(index.0.saturating_add(at)), term })
        })
    }

    fn put(
        length: u64,
        frame: &FrameContents<'_>,
        entries: impl Iterator<Item = EntryId>,
        buffer: &mut Vec<u8>,
    ) {
        let count = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
        buffer.put_u64(length);
        buffer.put_hard_state(frame.hard_state);
        buffer.put_u32(frame.group.0);
        buffer.put_u32(frame.purpose.code());
        frame.purpose.put_arguments(buffer);
        // An index need not be restored. It is enough to know where it ends.
        let metadata = frame.metadata.filter(|metadata| !matches!(metadata, FrameMetadata::Index(_)));
        buffer.put_u32(count(metadata.map_or(0, FrameMetadata::bytes)));
        metadata.iter().for_each(|metadata| metadata.put(buffer));
        let mut entries = entries.peekable();
        while let Some(first) = entries.next() {
            buffer.put_u32(count(
                1 + std::iter::from_fn(|| entries.next_if(|id| id.term == first.term)).count(),
            ));
            buffer.put_id(first);
        }
        buffer.put_u32(0);
    }

    fn take(fields: &mut Fields<'_>) -> Option<Self> {
        let (length, hard_state, group) = (fields.u64()?, fields.hard_state()?, GroupId(fields.u32()?));
        let purpose = FramePurpose::take(fields.u32()?, fields)?;
        let metadata_bytes = fields.u32()? as usize;
        let (metadata, rest) = fields.0.split_at_checked(metadata_bytes)?;
        fields.0 = rest;
        let metadata = if metadata.is_empty() { None } else { Some(FrameMetadata::take(purpose, metadata)?) };
        let mut runs = Vec::new();
        while let count @ 1.. = fields.u32()? {
            runs.push((fields.id()?, count));
        }
        // The frame must have room for all its entries. Otherwise a wrong count could cause a large allocation.
        let entries: u64 = runs.iter().map(|(_, count)| u64::from(*count)).sum();
        let is_sound = length > 0
            && length.is_multiple_of(ALIGNMENT as u64)
            && entries <= length / EntryHead::BYTES as u64;
        is_sound.then_some(Self { length, group, hard_state, purpose, metadata, runs })
    }
}

/// The records of the last frames of a segment, which are in no index frame yet.
pub(crate) struct Unindexed {
    /// The offset of the first frame.
    first: u64,
    records: Vec<u8>,
    /// The end of each frame in the segment, and the end of its record in `records`.
    ends: Vec<(u64, usize)>,
}

impl Unindexed {
    /// Begins with the frame that will be at `first`.
    pub(crate) const fn new(first: u64) -> Self {
        Self { first, records: Vec::new(), ends: Vec::new() }
    }

    /// Returns the offset of the first frame.
    pub(crate) const fn first(&self) -> u64 {
        self.first
    }

    /// Returns the size of an index frame with all records.
    pub(crate) const fn frame_bytes(&self) -> u64 {
        Index::FRAME_BYTES + self.records.len().next_multiple_of(ALIGNMENT) as u64
    }

    /// Adds the record of the next frame, which ends at `end`.
    pub(crate) fn push(
        &mut self,
        end: u64,
        frame: &FrameContents<'_>,
        entries: impl Iterator<Item = EntryId>,
    ) {
        let (start, _) = self.boundary(u64::MAX);
        Record::put(end - start, frame, entries, &mut self.records);
        self.ends.push((end, self.records.len()));
    }

    /// Returns the index of the frames that lie between two offsets. It may be empty.
    pub(crate) fn index(&self, header: Header, from: u64, to: u64) -> Index {
        let ((first, start), (end, stop)) = (self.boundary(from), self.boundary(to.max(from)));
        Index { header, first, end, records: self.records[start..stop].to_vec() }
    }

    /// Removes the records of the frames up to `offset`.
    pub(crate) fn remove_before(&mut self, offset: u64) {
        let (first, bytes) = self.boundary(offset);
        self.first = first;
        self.records.drain(..bytes);
        self.ends.retain(|(end, _)| *end > first);
        self.ends.iter_mut().for_each(|(_, end)| *end -= bytes);
    }

    /// Removes the records of the frames from `offset` on.
    pub(crate) fn remove_after(&mut self, offset: u64) {
        self.records.truncate(self.boundary(offset).1);
        self.ends.retain(|(end, _)| *end <= offset);
    }

    /// Returns the last end of a frame that is not after `offset`, and the end of its record.
    fn boundary(&self, offset: u64) -> (u64, usize) {
        let count = self.ends.partition_point(|(end, _)| *end <= offset);
        count.checked_sub(1).map_or((self.first, 0), |last| self.ends[last])
    }
}
