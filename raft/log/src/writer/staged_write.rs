//! The log's next write: the staged frames and entries of all groups.

use std::sync::Arc;

use crate::{
    consensus::{Entry, LogIndex, Term},
    error::{Corruption, IoContext, OpenError},
    format::{
        codec::{PAGE, ZEROS, encode, to_usize},
        entry::{self, Defect},
        record::{Change, Frame, GroupFrame, HEAD_BYTES, Head, Offsets, Record, WriteSize},
    },
    group::GroupId,
    groups::Groups,
    segment::{Segment, Zones},
};

/// The buffer is shrunk to this capacity after each write.
const BUFFER_BYTES_KEPT: usize = 4 << 20;
/// The space reserved for the record at the front of the buffer. A larger record requires shifting the
/// entries.
const RECORD_ROOM: usize = 4096;

/// The space that a write must leave free at the end of each zone, so that the log can keep operating for a
/// while on a full disk.
#[derive(Clone, Copy)]
pub(crate) enum Reserve {
    /// Space for a few frames without entries, such as votes.
    ToVote,
    /// Space for one empty record and the seal.
    ToConfirm,
    ToSeal,
    Nothing,
}

/// Returns whether writing `frames` at offsets `at` leaves `reserve` free.
pub(super) fn fits(zones: Zones, at: Offsets, frames: WriteSize, reserve: Reserve) -> bool {
    let reserve = match reserve {
        Reserve::ToVote => PAGE.min(zones.end.index / 4),
        Reserve::ToConfirm => 128,
        Reserve::ToSeal => 64,
        Reserve::Nothing => 0,
    };
    let end = at.after(WriteSize { record: Record::BYTES_MAX + frames.record, ..frames });
    end.both().into_iter().zip(zones.end.both()).all(|(end, limit)| end + HEAD_BYTES + reserve <= limit)
}

/// Frames of one segment that are not durable yet.
pub(crate) struct StagedWrite {
    segment: Arc<Segment>,
    /// The end of the segment's durable writes, where this write starts.
    end: Offsets,
    /// Whether the data zone page at the write position is unreadable. If so, only the seal is written, and
    /// only to the index zone.
    pub(crate) is_blocked: bool,
    /// The end of the unused markers, or 0 if a failed write may have overwritten some.
    unused_end: u64,
    record: Record,
    /// The size of the frames.
    size: WriteSize,
    /// Room for the record, followed by the entries.
    buffer: Vec<u8>,
    /// The placeholders and their offsets relative to the first entry.
    defects: Vec<(u64, Defect)>,
}

impl StagedWrite {
    /// Creates an empty write that starts at `end`.
    pub(crate) fn new(end: Offsets, segment: Arc<Segment>) -> Self {
        let unused_end = segment.zones().unused(end.index).end;
        let buffer = vec![0; RECORD_ROOM];
        Self {
            segment,
            end,
            is_blocked: false,
            unused_end,
            record: Record::default(),
            size: WriteSize::default(),
            buffer,
            defects: Vec::new(),
        }
    }

    pub(crate) const fn segment(&self) -> &Arc<Segment> {
        &self.segment
    }

    /// Returns the end of the segment's durable writes.
    pub(crate) const fn end(&self) -> Offsets {
        self.end
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.record.frames.is_empty()
    }

    /// Returns the total space left in both zones after the durable writes.
    pub(crate) fn free_bytes(&self) -> u64 {
        let limit = self.segment.zones().end;
        (limit.index - self.end.index) + (limit.data - self.end.data)
    }

    /// Returns whether durable writes fill at least half of a zone.
    pub(crate) fn is_half_full(&self) -> bool {
        let Zones { start, end } = self.segment.zones();
        self.end.index >= end.index / 2 || self.end.data >= start.data.midpoint(end.data)
    }

    /// Returns whether another frame of this size fits.
    pub(crate) fn has_room(&self, size: WriteSize, reserve: Reserve) -> bool {
        (!self.is_blocked || matches!(reserve, Reserve::Nothing))
            && fits(self.segment.zones(), self.end, self.size + size, reserve)
    }

    fn frames_of(&self, group: GroupId) -> impl DoubleEndedIterator<Item = &GroupFrame> {
        self.record.frames.iter().filter_map(Frame::of_group).filter(move |frame| frame.group == group)
    }

    /// Returns whether frames of this group are staged.
    pub(crate) fn has(&self, group: GroupId) -> bool {
        self.frames_of(group).next().is_some()
    }

    /// Returns the term of the group's entry at `index`, if a staged frame determines it. The log must
    /// contain that entry.
    pub(crate) fn term(&self, group: GroupId, index: LogIndex) -> Option<Term> {
        self.frames_of(group).rev().find_map(|frame| {
            let run = frame.runs.iter().rfind(|run| run.first.index <= index).map(|run| run.first);
            let base = if let Change::Install(start) = &frame.change { Some(start.base) } else { None };
            Some(run.or(base.filter(|base| base.index == index))?.term)
        })
    }

    /// Stages a frame of this size with its entries. The caller has already made room for it in the segment.
    pub(crate) fn put<'a>(
        &mut self,
        frame: Frame,
        size: WriteSize,
        entries: impl Iterator<Item = &'a Entry>,
    ) {
        debug_assert!(self.has_room(size, Reserve::Nothing), "a staged frame must fit in the segment");
        if let Some(codec) = frame.of_group().map(|frame| self.segment.codec(frame.group)) {
            self.buffer.reserve(to_usize(size.entries + PAGE));
            for entry in entries {
                codec.put(entry, &mut self.buffer);
            }
        }
        self.size = self.size + size;
        self.record.frames.push(frame);
    }

    /// Makes recovery discard this entire write if it is torn.
    pub(crate) const fn make_atomic(&mut self) {
        self.record.is_atomic = true;
    }

    /// Replaces each defective entry in the last frame with a placeholder.
    pub(crate) fn put_placeholders(&mut self, defects: impl Iterator<Item = Option<Defect>>) {
        let Some(frame) = self.record.frames.last().and_then(Frame::of_group) else { return };
        let codec = self.segment.codec(frame.group);
        let first = self.buffer.len() - to_usize(self.size.entries);
        let entries = frame.entries(self.size.entries - frame.entries_bytes()).zip(defects);
        for ((id, position), defect) in entries.filter_map(|(entry, defect)| Some((entry, defect?))) {
            let head = &mut self.buffer[first + to_usize(position.offset())..][..entry::HEAD_BYTES];
            head.copy_from_slice(&codec.placeholder(id, defect));
            self.defects.push((position.offset(), defect));
        }
    }

    /// Writes to both zones, and returns the size of the write. The record releases the segments before
    /// `first_segment`.
    pub(crate) fn write(&mut self, first_segment: u64) -> Result<WriteSize, OpenError> {
        self.record.index_offset = self.end.index;
        self.record.first_segment = first_segment;
        let record = encode(&self.record);
        let at = self.end;
        let Segment { seed, file, path, .. } = &*self.segment;
        let size = WriteSize { record: record.len() as u64, ..self.size };
        let head = Head::new(*seed, at, &record);
        let marker = Head::new(*seed, at, &[]);
        let end = at.after(size);

        let first = self.buffer.len() - to_usize(size.entries);
        let copy = head.encode(*seed, at.data, &record);
        let start = first.saturating_sub(copy.len());
        self.buffer.splice(start..first, copy);
        let staged = self.buffer.len();
        self.buffer.resize(start + to_usize(end.data - at.data), 0);
        self.buffer.extend(marker.encode(*seed, end.data, &[]));
        // Pad to a page boundary, because a partial page write would make the kernel read the rest of the
        // page from disk first.
        self.buffer.extend_from_slice(&ZEROS[..to_usize((end.data + HEAD_BYTES).wrapping_neg() % PAGE)]);
        let written =
            if self.is_blocked { Ok(()) } else { file.write_all_at(&self.buffer[start..], at.data) };
        self.buffer.truncate(staged);
        written.context("write to", path)?;

        let mut index =
            [head.encode(*seed, at.index, &record), marker.encode(*seed, end.index, &[])].concat();
        let unused = self.segment.zones().unused(end.index);
        if std::mem::take(&mut self.unused_end) < unused.end {
            index.extend(Head::unused(*seed, unused.clone()));
        }
        file.write_all_at(&index, at.index).context("write to", path)?;
        self.unused_end = unused.end;
        Ok(size)
    }

    /// Applies the durable write to `groups` and resets for the next one. Returns the groups whose logs were
    /// compacted or replaced.
    pub(crate) fn publish(
        &mut self,
        size: WriteSize,
        groups: &mut Groups,
    ) -> Result<Vec<GroupId>, OpenError> {
        let entries = self.end.entries(size.record);
        let defects = self.defects.iter().map(|(offset, defect)| (entries + offset, *defect)).collect();
        let applied = groups.apply(&self.record, &self.segment, entries, &defects);
        applied.map_err(|what| Corruption::new(&self.segment.path, self.end.data, what.to_string()))?;
        let frames = self.record.frames.iter().filter_map(Frame::of_group);
        let compacted = frames.filter_map(|frame| frame.start().map(|_| frame.group)).collect();
        self.end = self.end.after(size);
        self.forget();
        Ok(compacted)
    }

    /// Discards the staged frames. If they were partially written, the next write overwrites their record
    /// headers.
    pub(crate) fn forget(&mut self) {
        self.record.frames.clear();
        self.record.is_atomic = false;
        self.size = WriteSize::default();
        self.defects.clear();
        self.buffer.truncate(RECORD_ROOM);
        self.buffer.shrink_to(BUFFER_BYTES_KEPT);
    }
}
