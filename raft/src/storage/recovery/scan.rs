//! Reads the frames of a segment in order. All data is checked before it is used.

use std::io;

use crate::{
    env::File,
    storage::{
        format::{
            codec::{PAGE, Put as _, ZEROS, round_up},
            frame::{ALIGNMENT, CANDIDATE_BYTES, EntryHead, Head, may_be_head},
            frame_metadata::FrameMetadata,
        },
        log_state::{EntryLocation, Position},
        segment::Segment,
    },
};

/// The part of a file that is in memory. It moves forward as the file is read. Memory use is limited by the file's real
/// size, not by lengths that are stored in the file.
struct Window<'a> {
    file: &'a dyn File,
    size: u64,
    buffer: Vec<u8>,
    start: u64,
}

impl Window<'_> {
    const BYTES: u64 = 256 << 10;

    /// Returns `length` bytes at `offset`, or `None` if the file is too short.
    fn bytes(&mut self, offset: u64, length: u64) -> io::Result<Option<&[u8]>> {
        if offset.checked_add(length).is_none_or(|end| end > self.size) {
            return Ok(None);
        }
        if offset < self.start || offset + length > self.start + self.buffer.len() as u64 {
            let count = length.max(Self::BYTES).min(self.size - offset);
            let count = usize::try_from(count).unwrap_or(usize::MAX);
            if count > self.buffer.len() {
                // The operating system provides new memory filled with zeros, which is cheaper than writing zeros here.
                self.buffer = vec![0; count];
            }
            self.buffer.truncate(count);
            self.file.read_exact_at(&mut self.buffer, offset)?;
            self.start = offset;
        }
        let from = usize::try_from(offset - self.start).unwrap_or(usize::MAX);
        Ok(self.buffer.get(from..).and_then(|bytes| bytes.get(..usize::try_from(length).ok()?)))
    }

    /// Returns the bytes in memory from `offset` on. If there are fewer than `least`, reads more. Returns `None` at the
    /// end of the file.
    fn rest(&mut self, offset: u64, least: u64) -> io::Result<Option<&[u8]>> {
        let end = self.start + self.buffer.len() as u64;
        let there = if offset < self.start { 0 } else { end.saturating_sub(offset) };
        let length = if there >= least { there } else { Self::BYTES.min(self.size.saturating_sub(offset)) };
        if length < least { Ok(None) } else { self.bytes(offset, length) }
    }
}

/// Reads the frames of a segment in order.
pub(crate) struct Scan<'a> {
    window: Window<'a>,
    segment: &'a Segment,
    /// The offset of the next frame.
    offset: u64,
    /// The entries of the last frame that was read.
    entries: Vec<EntryLocation>,
    metadata: Option<FrameMetadata>,
    /// The checksums of the entries.
    sums: Vec<u8>,
}

/// Information about the bytes after the last valid frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Remains {
    /// The end of the durable data, according to later frames, or 0 if there are none.
    pub(crate) durable: u64,
    /// The end of the last position that looks like the beginning of a frame.
    pub(crate) end: u64,
}

impl<'a> Scan<'a> {
    pub(crate) fn new(segment: &'a Segment) -> Self {
        Self::from(segment, segment.start)
    }

    /// Starts reading at `offset`, which must be the beginning of a frame.
    pub(crate) fn from(segment: &'a Segment, offset: u64) -> Self {
        let window = Window { file: &*segment.file, size: segment.size, buffer: Vec::new(), start: 0 };
        Self { window, segment, offset, entries: Vec::new(), metadata: None, sums: Vec::new() }
    }

    /// Returns the end of the last valid frame.
    pub(crate) const fn offset(&self) -> u64 {
        self.offset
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
        let Some(head) = self.head(self.offset, limit)? else { return Ok(None) };
        let end = self.offset.saturating_add(head.length);
        if end > limit || !self.read_entries(&head, end)? {
            return Ok(None);
        }
        self.offset = end;
        Ok(Some(head))
    }

    fn head(&mut self, offset: u64, limit: u64) -> io::Result<Option<Head>> {
        let (seed, sequence) = (self.segment.seed, self.segment.sequence);
        let length = limit.saturating_sub(offset).min(Head::BYTES_MAX as u64);
        Ok(self.window.bytes(offset, length)?.and_then(|bytes| Head::decode(bytes, seed, sequence)))
    }

    /// Returns whether the entries are valid and fill the frame exactly.
    fn read_entries(&mut self, head: &Head, end: u64) -> io::Result<bool> {
        self.entries.clear();
        let mut at = self.offset + head.bytes() as u64;
        self.sums.clear();
        self.metadata = None;
        for _ in 0..head.count {
            let prefix = self.window.bytes(at, EntryHead::BYTES as u64)?;
            let Some(entry) = prefix.and_then(EntryHead::decode) else { return Ok(false) };
            let bytes = entry.bytes();
            if at.checked_add(bytes).is_none_or(|entry_end| entry_end > end) {
                return Ok(false);
            }
            let Some(contents) = self.window.bytes(at, bytes)? else { return Ok(false) };
            if !entry.is_sound(contents, self.segment.seed) {
                return Ok(false);
            }
            if entry.is_metadata() {
                self.metadata = FrameMetadata::take(head.purpose, &contents[EntryHead::BYTES..]);
                if self.metadata.is_none() {
                    return Ok(false);
                }
            } else {
                let position = u32::try_from(bytes).ok().and_then(|size| Position::new(at, size));
                let Some(position) = position else { return Ok(false) };
                self.entries.push(EntryLocation { id: entry.id, position });
            }
            self.sums.put_u32(entry.checksum);
            at += round_up(bytes, ALIGNMENT as u64);
        }
        Ok(at == end && head.covers(&self.sums))
    }

    /// Searches the bytes after the last valid frame for other frames.
    ///
    /// After a write that was cut off, a later frame may be complete although an earlier one is not. So a complete
    /// frame alone does not prove damage. But the frame records which part of the segment was durable when it was
    /// written, and if that part is invalid, it is damaged.
    pub(crate) fn remains(&mut self) -> io::Result<Remains> {
        let mut remains = Remains::default();
        let mut at = self.offset;
        while let Some(candidate) = self.next_candidate(at)? {
            remains.end = (candidate + Head::BYTES as u64).min(self.window.size);
            if let Some(head) = self.head(candidate, self.window.size)? {
                remains.durable = remains.durable.max(head.durable);
            }
            at = candidate + ALIGNMENT as u64;
        }
        Ok(remains)
    }

    /// Returns the first offset from `at` on where a frame may begin.
    fn next_candidate(&mut self, mut at: u64) -> io::Result<Option<u64>> {
        let sequence = self.segment.sequence;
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

    /// Returns the bytes between `from` and the end of the last valid frame.
    pub(crate) fn read(&mut self, from: u64) -> io::Result<Vec<u8>> {
        let length = self.offset.saturating_sub(from);
        Ok(self.window.bytes(from, length)?.map(<[u8]>::to_vec).unwrap_or_default())
    }
}
