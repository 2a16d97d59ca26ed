//! Reads entries from segments and verifies their checksums.

use std::{
    fmt, io,
    sync::{Arc, atomic::Ordering},
};

use bytes::Bytes;

use super::{
    error::Corruption,
    format::{codec::to_usize, entry::Position},
    groups::GroupLog,
    log_state::LogState,
    options::OnCorruption,
    segment::Segment,
    shared::Shared,
    summary::LogSummary,
};
use crate::{
    OpenMode,
    consensus::{
        Entries, Entry, EntryId, HardState, LogIndex, RaftState, Snapshot, Storage, StorageError, Term,
    },
    format::file_names::FileName,
    group::GroupId,
    util::resource_errors::is_exhausted,
};

/// Reads the durable data of one group in a [`DiskLog`](super::DiskLog). Clones read the same group.
#[derive(Clone)]
pub struct DiskReader {
    pub(super) shared: Arc<Shared>,
    pub(super) group: Arc<GroupLog>,
}

impl fmt::Debug for DiskReader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DiskReader").field("directory", &self.shared.directory).finish_non_exhaustive()
    }
}

/// Entries that are close enough together in one segment to be read with a single system call.
struct ReadRange {
    segment: Arc<Segment>,
    entries: Vec<(EntryId, Position)>,
}

impl DiskReader {
    /// Returns the durable hard state.
    #[must_use]
    pub fn hard_state(&self) -> HardState {
        self.group.state.read().hard_state
    }

    /// Returns whether the group is open, meaning that a node may be using it.
    pub fn is_open(&self) -> bool {
        self.group.is_open()
    }

    /// Rereads the entry at `index` and updates its corruption status.
    pub(super) fn read_again(&self, index: LogIndex) {
        let state = self.group.state.read();
        if let (Some((segment, position)), Ok(term)) = (state.place(index), state.term(index)) {
            let segment = Arc::clone(segment);
            drop(state);
            // On resource exhaustion, the entry keeps its previous status.
            let _read = self.read_single(&segment, EntryId { term, index }, position);
        }
    }

    /// Reads `ranges`, which start at index `first`. In repair mode, stops before the first corrupt entry.
    fn read(&self, first: LogIndex, ranges: &[ReadRange]) -> Result<Entries, StorageError> {
        let mut entries = Vec::new();
        for range in ranges {
            let before = entries.len();
            let Err(error) = range.read(self.group.id, &mut entries) else { continue };
            if is_exhausted(&error) {
                return Err(StorageError::Full(error));
            }
            if self.shared.on_corruption == OnCorruption::Reject {
                return Err(error.into());
            }
            let rest = range.entries.iter().skip(entries.len() - before);
            let mut rest = rest.map(|(id, position)| self.read_single(&range.segment, *id, *position));
            while let Some(Some(entry)) = rest.next().transpose().map_err(StorageError::Full)? {
                entries.push(entry);
            }
            if entries.len() < before + range.entries.len() {
                // One bad page corrupts several entries. Read on to mark them all as corrupt, so that they
                // are repaired together.
                rest.find(|read| !matches!(read, Ok(None)));
                break;
            }
        }
        if entries.is_empty() && self.shared.on_corruption == OnCorruption::Repair {
            return Err(StorageError::Corrupt(first));
        }
        Entries::try_from(entries).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error).into())
    }

    /// Reads one entry and records whether it is corrupt. Fails only on resource exhaustion, which says
    /// nothing about the entry.
    pub(super) fn read_single(
        &self,
        segment: &Arc<Segment>,
        id: EntryId,
        position: Position,
    ) -> io::Result<Option<Entry>> {
        let range = ReadRange { segment: Arc::clone(segment), entries: vec![(id, position)] };
        let mut entries = Vec::new();
        let is_readable = match range.read(self.group.id, &mut entries) {
            Err(error) if is_exhausted(&error) => return Err(error),
            read => read.is_ok(),
        };
        if self.group.state.write().set_readable(id.index, (segment, position), is_readable) {
            segment.is_suspect.store(true, Ordering::Release);
            self.shared.may_be_corrupt.store(true, Ordering::Release);
        }
        Ok(entries.pop())
    }
}

impl Storage for DiskReader {
    fn initial_state(&self) -> Result<RaftState, StorageError> {
        let state = self.group.state.read();
        let membership = state.start.membership.clone();
        Ok(RaftState { hard_state: state.hard_state, snapshot_index: state.start.snapshot.index, membership })
    }

    fn entries(&self, first: LogIndex, last: LogIndex, max_bytes: usize) -> Result<Entries, StorageError> {
        let read_ranges = read_ranges(&self.group.state.read(), first, last, max_bytes)?;
        // The files are read without holding the lock. This is safe because a segment referenced by a
        // `ReadRange` may be deleted but is never recycled.
        let entries = self.read(first, &read_ranges)?;
        // `read_ranges` does not know the kinds of the entries, so it underestimates membership changes.
        Ok(entries.prefix_of_bytes(max_bytes))
    }

    fn term(&self, index: LogIndex) -> Result<Term, StorageError> {
        self.group.state.read().term(index)
    }

    fn first_index(&self) -> Result<LogIndex, StorageError> {
        Ok(self.group.state.read().base().index.next())
    }

    fn last_index(&self) -> Result<LogIndex, StorageError> {
        Ok(self.group.state.read().last_id().index)
    }

    fn snapshot(&self) -> Result<Option<Snapshot>, StorageError> {
        let snapshot = self.current_snapshot();
        let state = self.group.state.read();
        if state.is_snapshot_corrupt() {
            Err(StorageError::Corrupt(state.start.snapshot.index))
        } else {
            snapshot
        }
    }
}

/// Returns the file ranges holding entries `first` to `last`. Stops before a corrupt entry, or before the
/// total size would exceed `max_bytes`. The first entry is exempt from the size limit.
fn read_ranges(
    state: &LogState,
    first: LogIndex,
    last: LogIndex,
    max_bytes: usize,
) -> Result<Vec<ReadRange>, StorageError> {
    if first <= state.base().index {
        return Err(StorageError::Compacted(first));
    }
    if first > state.last_id().index {
        return Err(StorageError::Unavailable(first));
    }
    let corrupt = state.corrupt.range(first..).next().map(|(index, _)| index.previous());
    let last = last.min(corrupt.unwrap_or(state.last_id().index));
    let mut next = first;
    let mut bytes = 0_usize;
    let mut ranges = Vec::<ReadRange>::new();
    while let Some((segment, positions)) = state.positions(next) {
        for &position in positions {
            bytes = bytes.saturating_add(position.payload as usize + Entry::OVERHEAD);
            if next > last || (bytes > max_bytes && next != first) {
                return Ok(ranges);
            }
            let entry = (EntryId { index: next, term: state.term(next)? }, position);
            match ranges.last_mut() {
                Some(range) if range.reaches(segment, position) => range.entries.push(entry),
                _ => ranges.push(ReadRange { segment: Arc::clone(segment), entries: vec![entry] }),
            }
            next = next.next();
        }
    }
    Ok(ranges)
}

impl ReadRange {
    /// The maximum distance between two entries of a range. If the gap is larger, a second read is cheaper
    /// than reading the data in between.
    const GAP_BYTES_MAX: u64 = 4 << 10;

    /// Returns whether the entry at `position` is close enough to be appended to this range.
    fn reaches(&self, segment: &Arc<Segment>, position: Position) -> bool {
        let gap = self.extent().and_then(|(_, end)| position.offset().checked_sub(end));
        Arc::ptr_eq(&self.segment, segment) && gap.is_some_and(|gap| gap <= Self::GAP_BYTES_MAX)
    }

    /// Returns the range's start and end offsets.
    fn extent(&self) -> Option<(u64, u64)> {
        Some((self.entries.first()?.1.offset(), self.entries.last()?.1.end()))
    }

    fn read(&self, group: GroupId, entries: &mut Vec<Entry>) -> io::Result<()> {
        let Some((start, end)) = self.extent() else { return Ok(()) };
        let mut buffer = vec![0; to_usize(end - start)];
        let path = &self.segment.path;
        self.segment.file.read_exact_at(&mut buffer, start).map_err(|error| {
            io::Error::new(error.kind(), format!("cannot read {} at offset {start}: {error}", path.display()))
        })?;
        let buffer = Bytes::from(buffer);
        for &(id, position) in &self.entries {
            let bytes = buffer.slice(to_usize(position.offset() - start)..to_usize(position.end() - start));
            let corrupt = || {
                Corruption::new(
                    path,
                    position.offset(),
                    format!("entry {} does not match its checksum", id.index),
                )
            };
            entries.push(self.segment.codec(group).decode(id, &bytes).ok_or_else(corrupt)?);
        }
        Ok(())
    }
}

/// Read access to a group's log for corruption repair.
pub trait ReaderRepair {
    /// Returns the snapshot before the current one, if its file can be opened.
    fn previous_snapshot(&self) -> Option<Snapshot>;

    /// Returns the terms and the corrupt entries of the log.
    fn summary(&self) -> LogSummary;

    /// Rereads the corrupt entries, in case the error was transient.
    fn reread_corrupt(&self);

    /// Like [`snapshot`](crate::consensus::Storage::snapshot), but reads from the disk rather than the page
    /// cache.
    fn uncached_snapshot(&self) -> Result<Option<Snapshot>, StorageError>;

    /// Treats the current snapshot, even if there is none, as corrupt until it is replaced or the log is
    /// reopened. This is for a state that is stored outside the log, and was lost.
    fn reject_snapshot(&self, reason: String);

    /// Returns the reason for which the current snapshot was [rejected](Self::reject_snapshot), if it was.
    fn rejection(&self) -> Option<String>;
}

impl ReaderRepair for DiskReader {
    fn previous_snapshot(&self) -> Option<Snapshot> {
        let current = self.group.state.read().start.snapshot;
        self.open_snapshot(self.group.snapshot_before(current.index)?).ok()
    }

    fn summary(&self) -> LogSummary {
        LogSummary::of(&self.group.state.read())
    }

    fn reread_corrupt(&self) {
        let corrupt: Vec<_> = self.group.state.read().corrupt.keys().copied().collect();
        for index in corrupt {
            self.read_again(index);
        }
    }

    fn uncached_snapshot(&self) -> Result<Option<Snapshot>, StorageError> {
        let name = FileName::Snapshot(self.group.id, self.group.state.read().start.snapshot);
        if let Ok(file) = self.shared.files.open(&name.path(&self.shared.directory), OpenMode::Read) {
            file.evict(0, file.size().unwrap_or_default());
        }
        self.snapshot()
    }

    fn reject_snapshot(&self, reason: String) {
        let mut state = self.group.state.write();
        state.corrupt_snapshot = Some(state.start.snapshot);
        state.rejection = Some(reason);
        self.shared.may_be_corrupt.store(true, Ordering::Release);
    }

    fn rejection(&self) -> Option<String> {
        self.group.state.read().rejection.clone()
    }
}
