//! Reads the frames of a segment in order. All data is checked before it is used.

use std::io;

use super::window::Window;
use crate::{
    env::File,
    storage::{
        format::{
            codec::{Fields, PAGE, Put as _, ZEROS, round_up, seed},
            frame::{ALIGNMENT, CANDIDATE_BYTES, EntryHead, FramePurpose, Head, entry_seed, may_be_head},
            frame_metadata::FrameMetadata,
            index::{Index, Record},
            segment_header::{CONFIRMATION, Header},
        },
        log_state::{EntryLocation, Position},
        options::OnDamage,
        segment::Segment,
    },
};

/// Reads the frames of a segment in order.
pub(crate) struct Scan<'a> {
    window: Window<'a>,
    sequence: u64,
    seed: u32,
    /// The offset of the next frame.
    offset: u64,
    /// The entries of the last frame that was read.
    entries: Vec<EntryLocation>,
    metadata: Option<FrameMetadata>,
    /// The checksums of the entries.
    sums: Vec<u8>,
}

/// Information about the bytes after an invalid frame, or after the end of the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Remains {
    /// The end of the durable data, according to later frames and the header's page, or 0.
    pub(crate) durable: u64,
    /// The end of the last frame that a trailer describes, or 0.
    pub(crate) described: u64,
    /// The end of the last trailer, or 0.
    pub(crate) trailer_end: u64,
    /// The end of the last position that looks like the beginning of another frame than a trailer, or 0.
    pub(crate) frames_end: u64,
}

impl<'a> Scan<'a> {
    pub(crate) fn new(segment: &'a Segment, on_damage: OnDamage) -> Self {
        let window = Window::new(&*segment.file, segment.size, on_damage);
        Self::of(window, segment.sequence, segment.seed, segment.start)
    }

    const fn of(window: Window<'a>, sequence: u64, seed: u32, offset: u64) -> Self {
        Self { window, sequence, seed, offset, entries: Vec::new(), metadata: None, sums: Vec::new() }
    }

    /// Searches a segment whose header is damaged for the copy in an index.
    pub(crate) fn find_header(file: &'a dyn File, size: u64, sequence: u64) -> io::Result<Option<Header>> {
        let mut at = PAGE as u64;
        let mut scan = Self::of(Window::new(file, size, OnDamage::Repair), sequence, 0, at);
        while let Some(candidate) = scan.next_candidate(at)? {
            let log = scan.window.bytes(candidate + Index::LOG_OFFSET, 8)?.and_then(|log| Fields(log).u64());
            scan.seed = seed(log.unwrap_or_default(), sequence);
            if let Some(index) = scan.index_at(candidate)? {
                return Ok(Some(index.header));
            }
            at = candidate + ALIGNMENT as u64;
        }
        Ok(None)
    }

    /// Continues at `offset`, which must be the beginning of a frame.
    pub(crate) const fn at(mut self, offset: u64) -> Self {
        self.offset = offset;
        self
    }

    /// Takes all pages that cannot be read for zeros, even if the log may then seem to end earlier.
    pub(crate) const fn salvaging(mut self) -> Self {
        self.window.is_salvaging = true;
        self
    }

    /// Returns the end of the last frame that was read.
    pub(crate) const fn offset(&self) -> u64 {
        self.offset
    }

    /// Returns whether the page with this offset could not be read.
    pub(crate) fn is_unreadable(&self, offset: u64) -> bool {
        self.window.unreadable.contains(&(offset / PAGE as u64))
    }

    /// The entries of the last frame that was read.
    pub(crate) fn entries(&self) -> &[EntryLocation] {
        &self.entries
    }

    /// Returns the metadata record of the last frame that was read.
    pub(crate) const fn take_metadata(&mut self) -> Option<FrameMetadata> {
        self.metadata.take()
    }

    /// Reads the next frame, which must end at or before `limit`. Returns `None` if it is not valid.
    pub(crate) fn next(&mut self, limit: u64) -> io::Result<Option<Head>> {
        let head = self.head(self.offset, limit)?.filter(|head| head.purpose != FramePurpose::Trailer);
        match head {
            Some(head) if self.read_entries(self.offset, &head, limit)? => {
                self.offset += head.length;
                Ok(Some(head))
            }
            Some(_) | None => Ok(None),
        }
    }

    /// Searches the later indexes for the record of the next frame, which must end at or before `limit`.
    pub(crate) fn find_record(&mut self, limit: u64) -> io::Result<Option<Record>> {
        let mut at = self.offset;
        while let Some(candidate) = self.next_candidate(at)? {
            if let Some(record) = self.index_at(candidate)?.and_then(|index| index.record_at(self.offset)) {
                return Ok(Some(record).filter(|record| record.length <= limit.saturating_sub(self.offset)));
            }
            at = candidate + ALIGNMENT as u64;
        }
        Ok(None)
    }

    /// Returns the offset of the first frame with a valid head after the next one, which is invalid.
    pub(crate) fn find_frame(&mut self) -> io::Result<Option<u64>> {
        let mut at = self.offset;
        while let Some(candidate) = self.next_candidate(at + ALIGNMENT as u64)? {
            if self
                .head(candidate, self.window.size)?
                .is_some_and(|head| head.purpose != FramePurpose::Trailer)
            {
                return Ok(Some(candidate));
            }
            at = candidate;
        }
        Ok(None)
    }

    /// Reads what is left of the next frame, which is invalid and has this record. An entry that is not found gets the
    /// position [`Position::DAMAGED`].
    pub(crate) fn salvage(&mut self, record: &Record) -> io::Result<()> {
        self.entries.clear();
        self.entries.extend(record.entries().map(|id| EntryLocation { id, position: Position::DAMAGED }));
        let (mut at, end) = (self.offset, self.offset + record.length);
        let first = self.entries.first().map(|entry| entry.id.index.0);
        while let Some(first) = first.filter(|_| at < end) {
            let found = self.entry_at(at, end, entry_seed(self.seed, record.group))?.map(|(head, _)| head);
            let own = found.and_then(|head| {
                let entry =
                    self.entries.get_mut(usize::try_from(head.id.index.0.checked_sub(first)?).ok()?)?;
                Some((entry, Position::new(at, u32::try_from(head.bytes()).ok()?)?))
                    .filter(|(entry, _)| entry.id == head.id)
            });
            at += ALIGNMENT as u64;
            if let Some((entry, position)) = own {
                entry.position = position;
                at = round_up(position.end(), ALIGNMENT as u64);
            }
        }
        self.offset = end;
        Ok(())
    }

    fn head(&mut self, offset: u64, limit: u64) -> io::Result<Option<Head>> {
        let (seed, sequence) = (self.seed, self.sequence);
        let length = limit.saturating_sub(offset).min(Head::BYTES_MAX as u64);
        Ok(self.window.bytes(offset, length)?.and_then(|bytes| Head::decode(bytes, seed, sequence)))
    }

    /// Returns the index in the frame at `offset`, if that is valid and has one.
    fn index_at(&mut self, offset: u64) -> io::Result<Option<Index>> {
        let size = self.window.size;
        let head = self.head(offset, size)?;
        let Some(head) =
            head.filter(|head| matches!(head.purpose, FramePurpose::Index | FramePurpose::Trailer))
        else {
            return Ok(None);
        };
        let is_valid = self.read_entries(offset, &head, size)?;
        Ok(if let (true, Some(FrameMetadata::Index(index))) = (is_valid, self.metadata.take()) {
            Some(index)
        } else {
            None
        })
    }

    /// Returns the entry at `offset` with its bytes, if it is valid and ends at or before `limit`.
    fn entry_at(&mut self, offset: u64, limit: u64, seed: u32) -> io::Result<Option<(EntryHead, &[u8])>> {
        let head = self.window.bytes(offset, EntryHead::BYTES as u64)?.and_then(EntryHead::decode);
        let Some(head) = head.filter(|head| head.bytes() <= limit.saturating_sub(offset)) else {
            return Ok(None);
        };
        let bytes = self.window.bytes(offset, head.bytes())?;
        Ok(bytes.filter(|bytes| head.is_sound(bytes, seed)).map(|bytes| (head, bytes)))
    }

    /// Returns whether the entries of the frame at `offset` are valid, and fill it exactly.
    fn read_entries(&mut self, offset: u64, head: &Head, limit: u64) -> io::Result<bool> {
        self.entries.clear();
        self.sums.clear();
        self.metadata = None;
        let (mut at, end) = (offset + head.bytes() as u64, offset.saturating_add(head.length));
        if end > limit {
            return Ok(false);
        }
        for _ in 0..head.count {
            let Some((entry, bytes)) = self.entry_at(at, end, entry_seed(self.seed, head.group))? else {
                return Ok(false);
            };
            if entry.is_metadata() {
                self.metadata = FrameMetadata::take(head.purpose, &bytes[EntryHead::BYTES..]);
                if self.metadata.is_none() {
                    return Ok(false);
                }
            } else {
                let position = u32::try_from(entry.bytes()).ok().and_then(|size| Position::new(at, size));
                let Some(position) = position else { return Ok(false) };
                self.entries.push(EntryLocation { id: entry.id, position });
            }
            self.sums.put_u32(entry.checksum);
            at += round_up(entry.bytes(), ALIGNMENT as u64);
        }
        Ok(at == end && head.covers(&self.sums))
    }

    /// Searches the rest of the segment for other frames.
    ///
    /// After a write that was cut off, a later frame may be complete although an earlier one is not. So a complete
    /// frame alone does not prove damage. But the frame records which part of the segment was durable when it was
    /// written, and if that part is invalid, it is damaged.
    pub(crate) fn remains(&mut self) -> io::Result<Remains> {
        let confirmed =
            self.window.peek(CONFIRMATION).and_then(|bytes| Header::decode_confirmation(&bytes, self.seed));
        let mut remains = Remains { durable: confirmed.unwrap_or_default(), ..Remains::default() };
        let (mut at, size) = (self.offset, self.window.size);
        while let Some(candidate) = self.next_candidate(at)? {
            let head = self.head(candidate, size)?;
            remains.durable = remains.durable.max(head.map_or(0, |head| head.durable));
            if let Some(trailer) = head.filter(|head| head.purpose == FramePurpose::Trailer) {
                remains.trailer_end = candidate.saturating_add(trailer.length).min(size);
                remains.described =
                    remains.described.max(self.index_at(candidate)?.map_or(0, |index| index.end));
            } else {
                remains.frames_end = (candidate + Head::BYTES as u64).min(size);
            }
            at = candidate + ALIGNMENT as u64;
        }
        Ok(remains)
    }

    /// Returns the first offset from `at` on where a frame may begin.
    fn next_candidate(&mut self, mut at: u64) -> io::Result<Option<u64>> {
        let sequence = self.sequence;
        while let Some(bytes) = self.window.rest(at, CANDIDATE_BYTES as u64)? {
            // Usually, most of the rest was prepared for later frames and is still full of zeros. No frame begins there.
            if bytes.starts_with(ZEROS) {
                at += PAGE as u64;
                continue;
            }
            let bytes = &bytes[..bytes.len().min(PAGE + CANDIDATE_BYTES - ALIGNMENT)];
            let places = (bytes.len() - CANDIDATE_BYTES) / ALIGNMENT + 1;
            let mut offsets = (0..places).map(|place| place * ALIGNMENT);
            if let Some(found) = offsets.find(|&offset| may_be_head(&bytes[offset..], sequence)) {
                return Ok(Some(at + found as u64));
            }
            at += (places * ALIGNMENT) as u64;
        }
        Ok(None)
    }

    /// Returns the bytes between `from` and the end of the last frame, in pieces with their offsets. Leaves out the pages
    /// that cannot be read.
    pub(crate) fn read(&mut self, from: u64) -> io::Result<Vec<(u64, Vec<u8>)>> {
        let (end, page) = (self.offset, PAGE as u64);
        self.window.bytes(from, end.saturating_sub(from))?;
        let stops: Vec<_> = self.window.unreadable.iter().map(|number| (number * page).min(end)).collect();
        let (mut start, mut pieces) = (from, Vec::new());
        for stop in stops.into_iter().chain([end]) {
            if start < stop {
                pieces.extend(self.window.bytes(start, stop - start)?.map(|bytes| (start, bytes.to_vec())));
            }
            start = start.max(stop + page);
        }
        Ok(pieces)
    }
}
