//! A file's cached contents, durable contents and unsynced changes.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use rand::RngExt as _;
use rand_pcg::Pcg64Mcg;

use super::{
    Unsynced,
    pages::{PAGE_BYTES, Page, Pages, Piece, SECTOR_BYTES, pieces},
};

/// The maximum number of unsynced versions kept per page. More would cost memory without finding new bugs.
const VERSIONS_MAX: usize = 8;

/// The contents of a file.
#[derive(Clone, Default)]
pub(super) struct Content {
    /// The contents in the page cache.
    cached: Pages,
    /// The contents that survive a crash.
    durable: Pages,
    /// Each page's versions since the last fsync, oldest first, up to `VERSIONS_MAX`. A hole is `None`. The
    /// kernel may have written any of these versions to disk.
    dirty: BTreeMap<u64, Vec<Option<Page>>>,
    /// Every size that the file has had since the last fsync, oldest first.
    sizes: Vec<u64>,
    /// The original value of each corrupted byte that has not been overwritten since, keyed by offset.
    originals: BTreeMap<u64, u8>,
    /// The original values of corrupted bytes that were overwritten since the last fsync.
    overwritten: BTreeMap<u64, u8>,
    /// Bad blocks: pages that cannot be read until they are completely overwritten.
    unreadable: BTreeSet<u64>,
}

/// The number of pages that a file lost in a crash or a failed fsync.
#[derive(Clone, Copy, Default)]
pub(super) struct Losses {
    pub(super) lost: u64,
    pub(super) torn: u64,
}

impl Content {
    pub(super) fn cached(&self) -> &Pages {
        &self.cached
    }

    /// Writes as much of `bytes` as fits, and returns the number of bytes written.
    pub(super) fn write(&mut self, bytes: &[u8], offset: u64, mut free_pages: u64) -> usize {
        let mut written = 0;
        for piece in pieces(offset, bytes.len()) {
            if !self.cached.holds(piece.page) {
                let Some(left) = free_pages.checked_sub(1) else { break };
                free_pages = left;
            }
            if self.is_corrupt() {
                self.overwrite_corruption(&piece, &bytes[piece.range.clone()], offset);
            }
            self.cached.write(&piece, &bytes[piece.range.clone()]);
            self.mark_dirty(piece.page);
            written = piece.range.end;
        }
        let end = offset + written as u64;
        if written > 0 && end > self.cached.size() {
            self.set_size(end);
        }
        written
    }

    pub(super) fn set_size(&mut self, size: u64) {
        for page in self.cached.set_size(size) {
            self.mark_dirty(page);
        }
        self.sizes.push(size);
        self.originals.split_off(&size);
        self.unreadable.split_off(&size.div_ceil(PAGE_BYTES as u64));
    }

    fn mark_dirty(&mut self, page: u64) {
        let versions = self.dirty.entry(page).or_default();
        if versions.len() == VERSIONS_MAX {
            versions.remove(0);
        }
        versions.push(self.cached.page(page));
    }

    /// Makes everything that was written durable.
    ///
    /// Only dirty pages are written. Pages that an earlier failed sync has dropped count as clean, and stay
    /// lost.
    pub(super) fn sync(&mut self) {
        self.overwritten.clear();
        for page in std::mem::take(&mut self.dirty).into_keys() {
            self.durable.set_page(page, self.cached.page(page));
        }
        if !std::mem::take(&mut self.sizes).is_empty() {
            self.durable.set_size(self.cached.size());
        }
    }

    /// Simulates a failed fsync: some dirty pages become durable, and the others never will. The lost pages
    /// may stay readable from the page cache until they are evicted.
    pub(super) fn fail_sync(&mut self, random: &mut Pcg64Mcg) -> Losses {
        let losses = self.settle(Unsynced::Random, random);
        if random.random() {
            self.drop_cache();
        }
        losses
    }

    /// Evicts the clean pages in this range from the cache, which exposes any data loss from a failed fsync.
    pub(super) fn evict(&mut self, bytes: Range<u64>) {
        let end = bytes.end.min(self.durable.size()).min(self.cached.size()) / PAGE_BYTES as u64;
        let start = bytes.start / PAGE_BYTES as u64;
        for page in start..end {
            if !self.dirty.contains_key(&page) {
                self.cached.set_page(page, self.durable.page(page));
            }
        }
    }

    /// Simulates a power failure and a restart.
    pub(super) fn crash(&mut self, unsynced: Unsynced, random: &mut Pcg64Mcg) -> Losses {
        let losses = self.settle(unsynced, random);
        self.drop_cache();
        losses
    }

    /// Resets the cache to the durable contents. Corruption reappears where the write that repaired it was
    /// lost.
    fn drop_cache(&mut self) {
        let sector = |pages: &Pages, at: u64| {
            let mut bytes = [0; SECTOR_BYTES];
            pages.read(&mut bytes, at - at % SECTOR_BYTES as u64);
            bytes
        };
        for (at, original) in std::mem::take(&mut self.overwritten) {
            let is_repair_lost = sector(&self.cached, at) != sector(&self.durable, at);
            if is_repair_lost {
                self.originals.insert(at, original);
            }
        }
        self.cached = self.durable.clone();
    }

    /// Chooses which version of each dirty page, and which file size, reached the disk.
    fn settle(&mut self, unsynced: Unsynced, random: &mut Pcg64Mcg) -> Losses {
        let mut losses = Losses::default();
        for (page, versions) in std::mem::take(&mut self.dirty) {
            let old = self.durable.page(page);
            let is_torn = unsynced == Unsynced::Random && random.random_ratio(1, 4);
            let survivor = if is_torn {
                torn(old.as_ref(), &versions, random)
            } else {
                pick(old, &versions, unsynced, random)
            };
            let is_lost = survivor != versions.last().cloned().flatten();
            losses.lost += u64::from(is_lost);
            losses.torn += u64::from(is_lost && is_torn);
            self.durable.set_page(page, survivor);
        }
        let sizes = std::mem::take(&mut self.sizes);
        let size = pick(self.durable.size(), &sizes, unsynced, random);
        // Pages beyond the end of the file do not exist, even if they were written.
        self.durable.cut(size);
        losses
    }

    /// Corrupts these bytes, both in the cache and on disk.
    pub(super) fn corrupt(&mut self, range: Range<u64>, corruption: impl Fn(u64, u8) -> u8) {
        let mut bytes = vec![0; usize::try_from(range.end - range.start).unwrap_or_default()];
        let count = self.cached.read(&mut bytes, range.start);
        for (offset, byte) in range.zip(bytes).take(count) {
            let corrupted = corruption(offset, byte);
            if corrupted != byte {
                self.originals.entry(offset).or_insert(byte);
                self.set_byte(offset, corrupted);
            }
        }
    }

    pub(super) fn make_unreadable(&mut self, page: u64) {
        self.unreadable.insert(page);
    }

    pub(super) fn is_corrupt(&self) -> bool {
        !self.originals.is_empty() || !self.unreadable.is_empty()
    }

    pub(super) fn undo_corruption(&mut self) {
        self.unreadable.clear();
        for (offset, byte) in std::mem::take(&mut self.originals) {
            self.set_byte(offset, byte);
        }
    }

    pub(super) fn can_read(&self, offset: u64, length: usize) -> bool {
        self.unreadable.is_empty()
            || pieces(offset, length).all(|piece| !self.unreadable.contains(&piece.page))
    }

    /// Returns `false` if the write covers only a part of an unreadable page. The kernel would have to read
    /// the rest.
    pub(super) fn can_write(&self, offset: u64, length: usize) -> bool {
        self.unreadable.is_empty()
            || pieces(offset, length)
                .all(|piece| piece.range.len() == PAGE_BYTES || !self.unreadable.contains(&piece.page))
    }

    /// Stops tracking corruption only in the byte range that a write actually changes. A repair rewrites the
    /// whole page, but leaves the other bytes as they were, so they may still be corrupt.
    fn overwrite_corruption(&mut self, piece: &Piece, bytes: &[u8], offset: u64) {
        let start = offset + piece.range.start as u64;
        let mut before = vec![0; bytes.len()];
        self.cached.read(&mut before, start);
        self.unreadable.remove(&piece.page);
        let old_and_new = before.iter().zip(bytes);
        let mut changed = (start..).zip(old_and_new).filter(|(_, (old, new))| old != new).map(|(at, _)| at);
        let Some(first) = changed.next() else { return };
        let last = changed.last().unwrap_or(first);
        // The changed range, widened to 8-byte boundaries.
        let words = (first / 8 * 8)..(last + 1).next_multiple_of(8);
        self.overwritten.extend(self.originals.range(words.clone()));
        self.originals.retain(|at, _| !words.contains(at));
    }

    fn set_byte(&mut self, offset: u64, byte: u8) {
        for pages in [&mut self.cached, &mut self.durable] {
            if offset < pages.size() {
                for piece in pieces(offset, 1) {
                    pages.write(&piece, &[byte]);
                }
            }
        }
    }
}

/// Chooses the surviving value: `old`, from the last fsync, or one of the later `versions`.
fn pick<T: Clone>(old: T, versions: &[T], unsynced: Unsynced, random: &mut Pcg64Mcg) -> T {
    let newest = versions.last().cloned();
    match unsynced {
        Unsynced::Lost => old,
        Unsynced::Kept => newest.unwrap_or(old),
        Unsynced::Random if versions.is_empty() || random.random() => old,
        Unsynced::Random => versions[random.random_range(0..versions.len())].clone(),
    }
}

/// Returns a torn page. Each sector is chosen independently from `old` or one of the unsynced `versions`.
fn torn(old: Option<&Page>, versions: &[Option<Page>], random: &mut Pcg64Mcg) -> Option<Page> {
    let mut page = [0; PAGE_BYTES];
    for start in (0..PAGE_BYTES).step_by(SECTOR_BYTES) {
        let sector = start..start + SECTOR_BYTES;
        if let Some(source) = pick(old.cloned(), versions, Unsynced::Random, random) {
            page[sector.clone()].copy_from_slice(&source[sector]);
        }
    }
    Some(page.into())
}
