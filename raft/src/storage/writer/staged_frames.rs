//! The frames of all groups that are staged for the next flush, with the changes to publish when they are durable.

use std::{ops::Range, sync::Arc};

use super::{RESERVE_BYTES, SEAL_BYTES};
use crate::{
    consensus::{Entry, HardState, LogIndex, Term},
    group::GroupId,
    storage::{
        error::{Damage, IoContext, OpenError},
        format::{
            codec::{PAGE, ZEROS, round_up},
            frame::{FrameContents, FramePurpose, FrameWriter, entry_bytes},
            frame_metadata::FrameMetadata,
            index::{Record, Unindexed},
        },
        groups::{DurableFrame, Groups},
        log_state::{EntryLocation, Position},
        recovery::replay::{Rest, Tail},
        segment::Segment,
    },
};

/// Frames of one segment that are not durable yet.
pub(crate) struct StagedFrames {
    segment: Arc<Segment>,
    /// The end of the segment's durable frames, where the staged ones will be written.
    end: u64,
    /// The next write records that the frames up to here are durable. This is `end`, except right after recovery.
    confirmed: u64,
    /// Whether the trailer on the disk confirms all frames.
    is_confirmed: bool,
    /// The end of the part of the segment that may be written.
    limit: u64,
    /// The records of the durable frames that are in no durable index frame, and those of the staged frames.
    unindexed: Unindexed,
    /// The end of the frames that are in an index frame, which may be staged.
    indexed: u64,
    buffer: Vec<u8>,
    /// A buffer for the checksums of a frame, kept to avoid allocations.
    sums: Vec<u8>,
    frames: Vec<StagedFrame>,
    entries: Vec<EntryLocation>,
    is_half_written: bool,
}

/// The changes that a staged frame contains.
struct StagedFrame {
    group: GroupId,
    hard_state: HardState,
    purpose: FramePurpose,
    metadata: Option<FrameMetadata>,
    entries: Range<usize>,
}
/// If the buffer is larger than this after a write, its memory is freed.
const BUFFER_BYTES_KEPT: usize = 4 << 20;

impl StagedFrames {
    /// Creates an empty buffer for the last segment of a log that was recovered.
    pub(crate) fn new(segment: Arc<Segment>, tail: Tail) -> Self {
        let Tail { mut end, confirmed, is_confirmed, mut unindexed, rest, .. } = tail;
        let mut limit = segment.size;
        match rest {
            Rest::Kept(kept) if kept + 2 * RESERVE_BYTES <= segment.size => {
                unindexed.push(kept, &without_group(FramePurpose::Trailer, None), std::iter::empty());
                end = kept;
            }
            Rest::Kept(_) | Rest::TornAndKept => limit = end,
            Rest::Free | Rest::Torn(..) => {}
        }
        let (buffer, sums, frames, entries) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
        let indexed = unindexed.first();
        Self {
            segment,
            end,
            confirmed,
            is_confirmed,
            limit,
            unindexed,
            indexed,
            buffer,
            sums,
            frames,
            entries,
            is_half_written: false,
        }
    }

    pub(crate) const fn segment(&self) -> &Arc<Segment> {
        &self.segment
    }

    /// Returns the end of the segment's durable frames.
    pub(crate) const fn end(&self) -> u64 {
        self.end
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.buffer.is_empty()
    }

    /// Returns whether durable frames fill at least half of the segment.
    pub(crate) fn is_half_full(&self) -> bool {
        self.end >= self.segment.size / 2
    }

    /// Returns whether a frame of `bytes` fits and leaves `reserve` bytes free.
    pub(crate) fn has_room(&self, bytes: u64, reserve: u64) -> bool {
        let end = self.end + self.buffer.len() as u64;
        end.checked_add(bytes).and_then(|end| end.checked_add(reserve)).is_some_and(|end| end <= self.limit)
    }

    /// Returns whether a frame of `bytes` fits with its record, and leaves the last page free for the trailer.
    pub(crate) fn has_room_with_index(&self, bytes: u64) -> bool {
        self.has_room(bytes, self.unindexed.frame_bytes() + Record::USUAL_BYTES + RESERVE_BYTES)
    }

    /// Returns whether a write without frames is needed, and possible, to confirm the last write.
    pub(crate) fn needs_confirmation(&self) -> bool {
        !self.is_confirmed && round_up(self.end, PAGE as u64) < self.limit
    }

    /// Has the next write confirm all durable frames.
    pub(crate) const fn confirm_all(&mut self) {
        self.confirmed = self.end;
    }

    /// Returns whether frames of this group are staged.
    pub(crate) fn has(&self, group: GroupId) -> bool {
        // A frame of the garbage collection names the main group, but changes nothing in it.
        self.frames.iter().any(|frame| frame.group == group && !matches!(frame.purpose, FramePurpose::Gc(_)))
    }

    /// Returns the term of the group's entry at `index`, if it is staged and no later frame replaces it.
    pub(crate) fn term(&self, group: GroupId, index: LogIndex) -> Option<Term> {
        for frame in self.frames.iter().rev().filter(|frame| frame.group == group) {
            // Search from the newest entry back to the first one that is not after `index`. If that one is before
            // `index`, the entry is not staged.
            let entries = self.entries.get(frame.entries.clone()).unwrap_or_default();
            if let Some(newest) = entries.iter().rev().find(|placed| placed.id.index <= index) {
                return Some(newest.id).filter(|id| id.index == index).map(|id| id.term);
            }
            if let FramePurpose::Install(mark) = frame.purpose {
                return Some(mark.base).filter(|base| base.index == index).map(|base| base.term);
            }
        }
        None
    }

    /// Allocates memory for a frame of `bytes`.
    pub(crate) fn reserve(&mut self, bytes: u64) {
        self.buffer.reserve(usize::try_from(bytes).unwrap_or_default());
    }

    /// Stages a frame without entries.
    pub(crate) fn put_without_entries(
        &mut self,
        group: GroupId,
        hard_state: HardState,
        purpose: FramePurpose,
        metadata: Option<FrameMetadata>,
    ) {
        self.put(group, hard_state, purpose, metadata, std::iter::empty());
    }

    /// Stages a frame. The caller has already made room for it in the segment.
    pub(crate) fn put<'a>(
        &mut self,
        group: GroupId,
        hard_state: HardState,
        purpose: FramePurpose,
        metadata: Option<FrameMetadata>,
        entries: impl Iterator<Item = &'a Entry>,
    ) {
        let first = self.entries.len();
        let (seed, sequence, durable, end) =
            (self.segment.seed, self.segment.sequence, self.confirmed, self.end);
        let Self { buffer, sums, entries: placed, .. } = self;
        let mut writer = FrameWriter { buffer, sums, seed, sequence, durable };
        let contents = FrameContents { group, hard_state, purpose, metadata: metadata.as_ref() };
        writer.put(contents, entries, |entry, offset| {
            let position = entry_bytes(entry).and_then(|size| Position::new(end + offset as u64, size));
            // These conversions cannot fail, because the sizes were checked when room was made for the frame.
            placed.extend(position.map(|position| EntryLocation { id: entry.id, position }));
        });
        debug_assert!(self.has_room(0, 0), "a frame is staged only if it fits into the segment");
        let ids = self.entries[first..].iter().map(|entry| entry.id);
        self.unindexed.push(end + self.buffer.len() as u64, &contents, ids);
        let entries = first..self.entries.len();
        self.frames.push(StagedFrame { group, hard_state, purpose, metadata, entries });
    }

    /// Writes the frames to the segment, followed by their [indexes](crate::storage::format::index). If the disk is full,
    /// the same frames must be written to the same place again before anything else.
    ///
    /// The last page is filled up with zeros. If it were written only in part, the kernel would have to read the rest
    /// of it from disk first, because a file that was prepared long ago is no longer in its cache.
    pub(crate) fn write(&mut self) -> Result<(), OpenError> {
        debug_assert!(self.end >= self.segment.start, "frames never overwrite the header of their segment");
        let has_frames = !self.is_empty();
        if has_frames {
            self.put_index();
        }
        let frames = self.buffer.len();
        self.pad();
        // Without frames, the page with the last ones is left alone.
        let skipped = if has_frames { 0 } else { self.buffer.len() };
        self.put_trailer();
        self.pad();
        let written = self.segment.file.write_all_at(&self.buffer[skipped..], self.end + skipped as u64);
        self.buffer.truncate(frames);
        self.is_half_written = written.is_err() && has_frames;
        self.is_confirmed = written.is_ok() && !has_frames;
        written.context("write to", &self.segment.path)
    }

    /// Stages an index of the frames that end before the page in which it begins.
    fn put_index(&mut self) {
        let page = (self.end + self.buffer.len() as u64) / PAGE as u64 * PAGE as u64;
        let index = self.unindexed.index(self.segment.header, self.indexed, page);
        if index.end > self.indexed && self.has_room(index.frame_bytes(), SEAL_BYTES) {
            self.indexed = index.end;
            self.put_without_entries(
                GroupId::MAIN,
                HardState::default(),
                FramePurpose::Index,
                Some(FrameMetadata::Index(index)),
            );
        }
    }

    /// Adds the trailer to the buffer. There is no room for it if a full disk has made the log use its reserve.
    fn put_trailer(&mut self) {
        let index = self.unindexed.index(self.segment.header, self.indexed, u64::MAX);
        if self.has_room(index.frame_bytes(), 0) {
            let (seed, sequence, durable) = (self.segment.seed, self.segment.sequence, self.confirmed);
            let mut writer =
                FrameWriter { buffer: &mut self.buffer, sums: &mut self.sums, seed, sequence, durable };
            let metadata = FrameMetadata::Index(index);
            writer.put(without_group(FramePurpose::Trailer, Some(&metadata)), std::iter::empty(), |_, _| {});
        }
    }

    /// Adds zeros to the buffer up to the end of a page.
    fn pad(&mut self) {
        let end = self.end + self.buffer.len() as u64;
        let padding = round_up(end, PAGE as u64).min(self.segment.size).saturating_sub(end);
        self.buffer.extend_from_slice(&ZEROS[..usize::try_from(padding).unwrap_or_default()]);
    }

    /// Makes the written frames durable. They are not if the file has lost its name, although the flush succeeds.
    pub(crate) fn sync(&self) -> Result<(), OpenError> {
        self.segment.file.sync_data().context("flush", &self.segment.path)?;
        self.segment.check_name()
    }

    /// Repeats in the header's page that the frames before the staged ones are durable. This need not become durable at once.
    pub(crate) fn confirm_in_header(&self) -> Result<(), OpenError> {
        let page = self.segment.header.encode_with_confirmation(self.end);
        self.segment.file.write_all_at(&page, 0).context("write to", &self.segment.path)
    }

    /// Returns whether only some of the frames may be in the file. Writing other frames in their place would not be
    /// safe, because the frames after them could become part of the log.
    pub(crate) const fn is_half_written(&self) -> bool {
        self.is_half_written
    }

    /// Applies the written frames to `groups`, and prepares for the next ones. Returns the groups whose logs have a new
    /// beginning.
    pub(crate) fn publish(&mut self, groups: &mut Groups) -> Result<Vec<GroupId>, OpenError> {
        debug_assert!(!self.is_half_written, "only frames that were written completely are published");
        let mut cut = Vec::new();
        for StagedFrame { group, hard_state, purpose, metadata, entries } in self.frames.drain(..) {
            let entries = self.entries.get(entries).unwrap_or_default();
            let frame = DurableFrame { group, hard_state, purpose, metadata, entries };
            let applied = groups.apply(frame, &self.segment);
            applied.map_err(|what| Damage::new(&self.segment.path, self.end, what))?;
            if purpose.mark().is_some() {
                cut.push(group);
            }
        }
        self.end += self.buffer.len() as u64;
        self.confirmed = self.end;
        self.unindexed.remove_before(self.indexed);
        self.forget();
        Ok(cut)
    }

    /// Discards the staged frames.
    pub(crate) fn forget(&mut self) {
        self.is_half_written = false;
        self.unindexed.remove_after(self.end);
        self.indexed = self.unindexed.first();
        self.frames.clear();
        self.entries.clear();
        self.buffer.clear();
        self.buffer.shrink_to(BUFFER_BYTES_KEPT);
    }

    /// Changes to `segment` for the next frames.
    pub(crate) fn switch_to(&mut self, segment: Arc<Segment>) {
        debug_assert!(self.is_empty(), "a segment is left when all of it is durable");
        debug_assert_eq!(
            segment.sequence,
            self.segment.sequence.saturating_add(1),
            "segments have consecutive numbers"
        );
        (self.end, self.confirmed, self.indexed) = (segment.start, segment.start, segment.start);
        (self.is_confirmed, self.limit, self.unindexed) = (true, segment.size, Unindexed::new(segment.start));
        self.segment = segment;
    }
}

fn without_group(purpose: FramePurpose, metadata: Option<&FrameMetadata>) -> FrameContents<'_> {
    FrameContents { group: GroupId::MAIN, hard_state: HardState::default(), purpose, metadata }
}
