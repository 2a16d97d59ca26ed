//! Reads entries from the segments, and verifies the checksum of each.

use std::{io, sync::Arc};

use bytes::Bytes;

use super::{
    error::Damage,
    format::frame::EntryHead,
    groups::GroupLog,
    log_state::{LogState, Position},
    segment::Segment,
    shared::Shared,
    snapshot,
};
use crate::consensus::{
    Entries, Entry, HardState, InitialState, LogIndex, Snapshot, Storage, StorageError, Term,
};

/// Reads the durable data of one group in a [`DiskLog`](super::DiskLog). Clones read the same group.
#[derive(Clone)]
pub struct DiskReader {
    pub(super) shared: Arc<Shared>,
    pub(super) group: Arc<GroupLog>,
}

/// Entries of one segment that lie close together, so that one system call can read all of them.
struct ReadRange {
    segment: Arc<Segment>,
    first: LogIndex,
    positions: Vec<Position>,
}

impl DiskReader {
    /// Returns the durable hard state.
    #[must_use]
    pub fn hard_state(&self) -> HardState {
        self.group.state.read().hard_state
    }

    /// Returns the latest snapshot, if there is one.
    pub(crate) fn current_snapshot(&self) -> Result<Option<Snapshot>, StorageError> {
        snapshot::current(&self.shared, &self.group)
    }
}

impl Storage for DiskReader {
    fn initial_state(&self) -> Result<InitialState, StorageError> {
        let state = self.group.state.read();
        Ok(InitialState { hard_state: state.hard_state, membership: state.description.membership.clone() })
    }

    fn entries(&self, first: LogIndex, last: LogIndex, max_bytes: usize) -> Result<Entries, StorageError> {
        let read_ranges = read_ranges(&self.group.state.read(), first, last, max_bytes)?;
        // The files are read without holding the lock. This is safe, because a segment that a `ReadRange` refers to may
        // be deleted, but is not reused for new data.
        let mut entries = Vec::new();
        for stretch in &read_ranges {
            stretch.read(&mut entries)?;
        }
        Entries::try_from(entries).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error).into())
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

    fn snapshot(&self) -> Result<Snapshot, StorageError> {
        match self.current_snapshot() {
            // The process has no file descriptor left to open the snapshot with. The core will ask again later.
            Err(StorageError::Full(_)) | Ok(None) => Err(StorageError::SnapshotTemporarilyUnavailable),
            Ok(Some(snapshot)) => Ok(snapshot),
            Err(error) => Err(error),
        }
    }
}

/// Returns where to read the entries from `first` to `last`. Stops before the total size exceeds `max_bytes`, but
/// always includes one entry.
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
    let last = last.min(state.last_id().index);
    let (mut next, mut bytes) = (first, 0_usize);
    let mut read_ranges: Vec<ReadRange> = Vec::new();
    while next <= last {
        let Some((segment, positions)) = state.positions(next) else { break };
        let wanted = usize::try_from(last.0 - next.0).unwrap_or(usize::MAX).saturating_add(1);
        let mut stretch = ReadRange { segment: Arc::clone(segment), first: next, positions: Vec::new() };
        for &position in positions.iter().take(wanted) {
            bytes = bytes.saturating_add(weight(position));
            let is_first = next == first;
            if bytes > max_bytes && !is_first {
                read_ranges.push(stretch);
                return Ok(read_ranges);
            }
            if !stretch.reaches(position) {
                let new = ReadRange { segment: Arc::clone(segment), first: next, positions: Vec::new() };
                read_ranges.push(std::mem::replace(&mut stretch, new));
            }
            stretch.positions.push(position);
            next = next.next();
        }
        read_ranges.push(stretch);
    }
    Ok(read_ranges)
}

/// Returns the size of an entry, as it is counted for limits in bytes.
const fn weight(position: Position) -> usize {
    position.size() as usize - EntryHead::BYTES + Entry::OVERHEAD
}

impl ReadRange {
    /// The maximum distance between two entries of a stretch. If the gap is larger, a second read is cheaper than
    /// reading the data in between.
    const GAP_BYTES_MAX: u64 = 4 << 10;

    /// Returns whether the entry at `position` is close enough to the end of this stretch.
    fn reaches(&self, position: Position) -> bool {
        self.positions.last().is_none_or(|last| position.offset() <= last.end() + Self::GAP_BYTES_MAX)
    }

    fn read(&self, entries: &mut Vec<Entry>) -> Result<(), StorageError> {
        let (Some(first), Some(last)) = (self.positions.first(), self.positions.last()) else {
            return Ok(());
        };
        let start = first.offset();
        let mut buffer = vec![0; usize::try_from(last.end() - start).unwrap_or(usize::MAX)];
        self.segment.file.read_exact_at(&mut buffer, start).map_err(|error| {
            let at = format!("cannot read {} at offset {start}: {error}", self.segment.path.display());
            io::Error::new(error.kind(), at)
        })?;
        let buffer = Bytes::from(buffer);
        for (index, position) in (self.first.0..).map(LogIndex).zip(&self.positions) {
            let from = usize::try_from(position.offset() - start).unwrap_or(usize::MAX);
            let bytes = buffer.slice(from..from + position.size() as usize);
            entries.push(self.entry(index, *position, &bytes)?);
        }
        Ok(())
    }

    /// Decodes an entry and verifies its checksum.
    fn entry(&self, index: LogIndex, position: Position, bytes: &Bytes) -> Result<Entry, Damage> {
        let head = EntryHead::decode(bytes).filter(|head| {
            head.bytes() == u64::from(position.size())
                && head.id.index == index
                && head.is_sound(bytes, self.segment.seed)
        });
        let damaged = || {
            let what = format!("entry {index} does not match its checksum");
            Damage::new(&self.segment.path, position.offset(), what)
        };
        head.and_then(|head| head.entry(bytes)).ok_or_else(damaged)
    }
}
