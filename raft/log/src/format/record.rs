//! Write records. A record describes everything in one write except the entry payloads.
//!
//! Each record is stored in both zones of its segment (Alagappan et al., FAST 2018, §3.3.4), and each write
//! ends with an **end marker** in both. The next write replaces the markers with its record.
//!
//! ```text
//! index zone   header │ record 1 │ record 2 │ end │ unused │ unused …
//! data zone    header │ record 1  entries │ record 2  entries │ end
//! ```
//!
//! Records and markers share one header layout, the **head**: `start length checksum stamp`. The **stamp**
//! depends only on the segment and offset, so it survives a torn write and is missing only if the page was
//! lost or never written. In the index zone, more than a page of **unused markers** follows the end marker.
//! They let recovery distinguish a page that no record has reached yet from a lost page.

use std::ops::{Add, Range};

use serde::{Deserialize, Serialize};

use super::{
    codec::{checksum, encoded_bytes, integers, to_usize},
    entry::{Position, stored_bytes},
};
use crate::{
    consensus::{Entry, EntryId, HardState, LogIndex, Membership, NodeId},
    group::GroupId,
};

/// The size of a [`Head`]. Heads are aligned to this size, so they never span two sectors.
pub(crate) const HEAD_BYTES: u64 = 16;

/// The file offsets of a write in the index zone and the data zone of its segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Offsets {
    pub(crate) index: u64,
    pub(crate) data: u64,
}

/// The record of one write. A record without frames confirms the write before it, and may release segments.
#[derive(PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Record {
    /// The offset of this record in the index zone.
    pub(crate) index_offset: u64,
    /// The oldest segment that the log needed before this write. Older ones may have been deleted.
    pub(crate) first_segment: u64,
    /// Whether recovery discards the whole write if it is torn. Nothing depends on such a write until a later
    /// write confirms it.
    pub(crate) is_atomic: bool,
    pub(crate) frames: Vec<Frame>,
}

/// A single change to the log.
#[derive(PartialEq, Eq, Debug, Serialize, Deserialize)]
#[expect(clippy::large_enum_variant, reason = "nearly all frames use the large variant")]
pub(crate) enum Frame {
    Group(GroupFrame),
    /// Removes the group, and records that this replica must never be created again.
    Remove(GroupId, NodeId),
    /// Rewrites all replica tombstones, so that the segments holding the originals can be deleted.
    Removals(Vec<(GroupId, NodeId)>),
    /// The log was closed cleanly.
    Close,
    /// The log continues in the next segment.
    Seal,
}

/// A single change to a group, usually one `Ready`.
#[derive(PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct GroupFrame {
    pub(crate) group: GroupId,
    pub(crate) hard_state: HardState,
    pub(crate) change: Change,
    /// The entries that are appended after the change.
    pub(crate) runs: Vec<Run>,
}

/// The operation applied to a group's log before a frame's entries are appended.
#[derive(PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Change {
    /// Appends the entries, replacing any existing entries from the same index onward.
    Append,
    /// Sets the current snapshot and discards a prefix of the log.
    Compact(LogStart),
    /// Replaces the group's entire log. Used for a new group, a snapshot from the leader, or a copy made to
    /// free an old segment.
    Install(LogStart),
    /// Removes all entries from this index onward.
    Truncate(LogIndex),
}

/// Describes where a group's log starts.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct LogStart {
    /// The last entry of the current snapshot, or [`EntryId::ZERO`] if there is none.
    pub(crate) snapshot: EntryId,
    /// The entry before the first one in the log.
    pub(crate) base: EntryId,
    /// The ID of the group's replica on this server.
    pub(crate) replica: Option<NodeId>,
    /// The current snapshot's membership, or the initial membership if there is no snapshot.
    pub(crate) membership: Membership,
}

/// Consecutive entries of one term.
#[derive(PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Run {
    pub(crate) first: EntryId,
    /// The size of each payload, in bytes.
    pub(crate) sizes: Vec<u32>,
}

/// The size of a write, or of a frame in it, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct WriteSize {
    pub(crate) record: u64,
    pub(crate) entries: u64,
}

impl Add for WriteSize {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self { record: self.record + other.record, entries: self.entries + other.entries }
    }
}

impl Offsets {
    pub(crate) const fn both(self) -> [u64; 2] {
        [self.index, self.data]
    }

    /// Returns the offset of the first entry of a write that starts at these offsets.
    pub(crate) const fn entries(self, record_bytes: u64) -> u64 {
        self.data + HEAD_BYTES + record_bytes.next_multiple_of(HEAD_BYTES)
    }

    /// Returns the end offsets of a write that starts at these offsets.
    pub(crate) const fn after(self, size: WriteSize) -> Self {
        let entries = self.entries(size.record);
        let data = entries + size.entries.next_multiple_of(HEAD_BYTES);
        Self { index: self.index + (entries - self.data), data }
    }
}

impl Record {
    /// The maximum size of a record, excluding its frames.
    pub(crate) const BYTES_MAX: u64 = 20;

    /// Returns each group frame with the offset of its first entry, given that the write's entries start at
    /// `offset`.
    pub(crate) fn group_frames(&self, mut offset: u64) -> impl Iterator<Item = (&GroupFrame, u64)> {
        self.frames.iter().filter_map(Frame::of_group).map(move |frame| {
            let next = offset + frame.entries_bytes();
            (frame, std::mem::replace(&mut offset, next))
        })
    }
}

impl Frame {
    pub(crate) const fn of_group(&self) -> Option<&GroupFrame> {
        if let Self::Group(frame) = self { Some(frame) } else { None }
    }

    pub(crate) fn size(&self) -> WriteSize {
        WriteSize {
            record: encoded_bytes(self),
            entries: self.of_group().map_or(0, GroupFrame::entries_bytes),
        }
    }
}

impl GroupFrame {
    pub(crate) const fn new(group: GroupId, hard_state: HardState, change: Change) -> Self {
        Self { group, hard_state, change, runs: Vec::new() }
    }

    /// Adds consecutive entries. Returns `None` if one is too large for the format.
    pub(crate) fn with<'a>(mut self, entries: impl Iterator<Item = &'a Entry>) -> Option<Self> {
        for entry in entries {
            let size = u32::try_from(entry.data().len() + entry.context().len()).ok()?;
            match self.runs.last_mut() {
                Some(run) if run.first.term == entry.id.term => run.sizes.push(size),
                _ => self.runs.push(Run { first: entry.id, sizes: vec![size] }),
            }
        }
        Some(self)
    }

    pub(crate) const fn start(&self) -> Option<&LogStart> {
        if let Change::Compact(start) | Change::Install(start) = &self.change { Some(start) } else { None }
    }

    pub(crate) fn entries_bytes(&self) -> u64 {
        self.runs.iter().flat_map(|run| &run.sizes).map(|size| stored_bytes(*size)).sum()
    }

    /// Returns each entry's ID and position, given that the first entry is at `offset`.
    pub(crate) fn entries(&self, mut offset: u64) -> impl Iterator<Item = (EntryId, Position)> {
        let sizes =
            self.runs.iter().flat_map(|run| (0..).zip(&run.sizes).map(|(at, size)| (run.first, at, *size)));
        sizes.map(move |(first, at, size)| {
            let position = Position::new(offset, size);
            offset += stored_bytes(size);
            (EntryId { index: LogIndex(first.index.0.saturating_add(at)), ..first }, position)
        })
    }
}

impl LogStart {
    /// Returns the last entry of the current snapshot, if there is one.
    pub(crate) fn snapshot(&self) -> Option<EntryId> {
        if self.snapshot.index > LogIndex::ZERO { Some(self.snapshot) } else { None }
    }
}

/// The fixed-size header of a record or marker.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Head {
    /// The size of the record, or 0 in a marker.
    pub(crate) length: u32,
    /// The write's start offset in the data zone, in units of [`HEAD_BYTES`], or 0 in an unused marker.
    start: u32,
    checksum: u32,
}

impl Head {
    /// Creates the header for the encoded `record` of the write at `start`. An empty `record` yields an end
    /// marker.
    pub(crate) fn new(seed: u32, start: Offsets, record: &[u8]) -> Self {
        let [length, start] = [record.len() as u64, start.data / HEAD_BYTES];
        let [length, start] = [length, start].map(|field| u32::try_from(field).unwrap_or(u32::MAX));
        Self { length, start, checksum: Self::checksum(seed, start, record) }
    }

    /// Returns the unused markers that fill this range.
    pub(crate) fn unused(seed: u32, range: Range<u64>) -> Vec<u8> {
        let head = Self::new(seed, Offsets::default(), &[]);
        let heads: Vec<_> =
            range.step_by(to_usize(HEAD_BYTES)).map(|offset| head.fields(seed, offset)).collect();
        heads.as_flattened().as_flattened().to_vec()
    }

    fn fields(self, seed: u32, offset: u64) -> [[u8; 4]; 4] {
        [self.start, self.length, self.checksum, Self::stamp(seed, offset)].map(u32::to_le_bytes)
    }

    fn checksum(seed: u32, start: u32, record: &[u8]) -> u32 {
        checksum(checksum(seed, &start.to_le_bytes()), record)
    }

    /// Computes the stamp for `offset`. The top bit is always set, so zeroed bytes are never a valid stamp.
    fn stamp(seed: u32, offset: u64) -> u32 {
        (seed ^ u32::try_from(offset / HEAD_BYTES).unwrap_or_default()) | 1 << 31
    }

    pub(crate) const fn start(self) -> u64 {
        self.start as u64 * HEAD_BYTES
    }

    pub(crate) fn covers(self, seed: u32, record: &[u8]) -> bool {
        Self::checksum(seed, self.start, record) == self.checksum
    }

    /// Encodes this header for `offset`, followed by `record` and padding.
    pub(crate) fn encode(self, seed: u32, offset: u64, record: &[u8]) -> Vec<u8> {
        let mut bytes = [self.fields(seed, offset).as_flattened(), record].concat();
        bytes.resize(bytes.len().next_multiple_of(to_usize(HEAD_BYTES)), 0);
        bytes
    }

    /// Decodes the header at the start of `bytes` if its stamp matches `offset`. The other fields are not
    /// verified.
    pub(crate) fn decode(seed: u32, offset: u64, bytes: &[u8]) -> Option<Self> {
        let [start, length, checksum, stamp] = integers(bytes)?;
        (stamp == Self::stamp(seed, offset)).then_some(Self { length, start, checksum })
    }
}
