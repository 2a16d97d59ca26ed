//! Read buffering for segment scans.

use std::{collections::BTreeSet, sync::Arc};

use crate::{
    error::{IoContext as _, OpenError},
    format::codec::{PAGE, ZEROS, to_usize},
    options::OnCorruption,
    segment::Segment,
};

/// A sliding read buffer for each zone. Memory use is bounded by the actual file size, not by lengths stored
/// in the file.
pub(super) struct Window {
    segment: Arc<Segment>,
    /// The actual file size.
    pub(super) size: u64,
    pub(super) on_corruption: OnCorruption,
    /// The start offset and buffered bytes for each zone.
    parts: [(u64, Vec<u8>); 2],
    /// The page numbers of unreadable pages, which are returned as zeros.
    pub(super) unreadable: BTreeSet<u64>,
}

impl Window {
    const BYTES: u64 = 256 << 10;

    pub(super) fn new(segment: &Arc<Segment>, on_corruption: OnCorruption) -> Result<Self, OpenError> {
        let size = segment.file.size().context("read the size of", &segment.path)?;
        Ok(Self {
            segment: Arc::clone(segment),
            size,
            on_corruption,
            parts: Default::default(),
            unreadable: BTreeSet::new(),
        })
    }

    /// Returns `length` bytes at `offset`, or an empty slice if the range extends past the zone or file.
    pub(super) fn bytes(&mut self, offset: u64, length: u64) -> Result<&[u8], OpenError> {
        let ends = self.segment.zones().end;
        let zone = usize::from(offset >= ends.index);
        let end = offset.saturating_add(length);
        let limit = ends.both()[zone].min(self.size);
        if end > limit {
            return Ok(&[]);
        }
        let (start, bytes) = &self.parts[zone];
        if offset < *start || end > start + bytes.len() as u64 {
            let start = offset / PAGE * PAGE;
            self.parts[zone] = (start, self.read(start, end.max(start + Self::BYTES).min(limit))?);
        }
        let (start, bytes) = &self.parts[zone];
        Ok(&bytes[to_usize(offset - start)..to_usize(end - start)])
    }

    /// Reads `start..end`, where `start` is page-aligned.
    fn read(&mut self, start: u64, end: u64) -> Result<Vec<u8>, OpenError> {
        let mut bytes = vec![0; to_usize(end - start)];
        let Segment { file, path, .. } = &*self.segment;
        if file.read_exact_at(&mut bytes, start).is_ok() {
            return Ok(bytes);
        }
        for (number, page) in (start / PAGE..).zip(bytes.chunks_mut(ZEROS.len())) {
            match file.read_exact_at(page, number * PAGE).context("read", path) {
                Err(error) if self.on_corruption == OnCorruption::Repair && error.is_corruption() => {
                    page.fill(0);
                    self.unreadable.insert(number);
                }
                read => read?,
            }
        }
        Ok(bytes)
    }
}
