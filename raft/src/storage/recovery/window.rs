//! The part of a segment that is in memory while the segment is read.

use std::{collections::BTreeSet, io, ops::Range};

use crate::{
    env::File,
    storage::{format::codec::PAGE, options::OnDamage},
    util::resource_errors::is_shortage,
};

/// It moves forward as the file is read. Memory use is limited by the file's real size, not by lengths that are stored in
/// the file.
pub(super) struct Window<'a> {
    file: &'a dyn File,
    pub(super) size: u64,
    on_damage: OnDamage,
    buffer: Vec<u8>,
    start: u64,
    /// The numbers of the pages that cannot be read. They appear as zeros.
    pub(super) unreadable: BTreeSet<u64>,
    /// Whether any number of pages in a row may be unreadable.
    pub(super) is_salvaging: bool,
}

impl<'a> Window<'a> {
    const BYTES: u64 = 256 << 10;

    pub(super) fn new(file: &'a dyn File, size: u64, on_damage: OnDamage) -> Self {
        let (buffer, unreadable) = (Vec::new(), BTreeSet::new());
        Self { file, size, on_damage, buffer, start: 0, unreadable, is_salvaging: false }
    }

    /// Returns the bytes in this range without moving the window, or `None` if they cannot be read.
    pub(super) fn peek(&self, range: Range<usize>) -> Option<Vec<u8>> {
        let mut bytes = vec![0; range.len()];
        self.file.read_exact_at(&mut bytes, range.start as u64).ok().map(|()| bytes)
    }

    /// Returns `length` bytes at `offset`, or `None` if the file is too short.
    pub(super) fn bytes(&mut self, offset: u64, length: u64) -> io::Result<Option<&[u8]>> {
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
            self.start = offset;
            match self.file.read_exact_at(&mut self.buffer, offset) {
                Err(_) if self.on_damage == OnDamage::Repair => self.read_pages()?,
                read => read?,
            }
        }
        let from = usize::try_from(offset - self.start).unwrap_or(usize::MAX);
        Ok(self.buffer.get(from..).and_then(|bytes| bytes.get(..usize::try_from(length).ok()?)))
    }

    /// Fills the buffer page by page, to find those that cannot be read.
    ///
    /// # Errors
    /// Fails if two neighbours cannot be read. They may be the last frames and their trailer, and without both the log
    /// would seem to end earlier.
    fn read_pages(&mut self) -> io::Result<()> {
        let (first, rest) = {
            let head = PAGE - usize::try_from(self.start % PAGE as u64).unwrap_or_default();
            let head = head.min(self.buffer.len());
            self.buffer.split_at_mut(head)
        };
        let mut offset = self.start;
        for bytes in std::iter::once(first).chain(rest.chunks_mut(PAGE)) {
            let page = offset / PAGE as u64;
            if !self.unreadable.contains(&page)
                && let Err(error) = self.file.read_exact_at(bytes, offset)
            {
                let has_neighbour = self.unreadable.range(page.saturating_sub(1)..=page + 1).next().is_some();
                if is_shortage(&error) || (has_neighbour && !self.is_salvaging) {
                    return Err(error);
                }
                self.unreadable.insert(page);
            }
            if self.unreadable.contains(&page) {
                bytes.fill(0);
            }
            offset += bytes.len() as u64;
        }
        Ok(())
    }

    /// Returns the bytes in memory from `offset` on. If there are fewer than `least`, reads more. Returns `None` at the
    /// end of the file.
    pub(super) fn rest(&mut self, offset: u64, least: u64) -> io::Result<Option<&[u8]>> {
        let end = self.start + self.buffer.len() as u64;
        let there = if offset < self.start { 0 } else { end.saturating_sub(offset) };
        let length = if there >= least { there } else { Self::BYTES.min(self.size.saturating_sub(offset)) };
        if length < least { Ok(None) } else { self.bytes(offset, length) }
    }
}
