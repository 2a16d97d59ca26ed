//! Reads entries from the segments, and verifies the checksum of each.

use std::{
    io,
    sync::{Arc, atomic::Ordering},
};

use bytes::Bytes;

use super::{
    error::Damage,
    format::frame::{EntryHead, entry_seed},
    groups::GroupLog,
    log_state::{LogState, Position},
    options::OnDamage,
    segment::Segment,
    shared::Shared,
    snapshot,
    summary::LogSummary,
};
use crate::{
    consensus::{Entries, Entry, HardState, LogIndex, RaftState, Snapshot, Storage, StorageError, Term},
    group::GroupId,
    util::resource_errors::is_shortage,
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

    /// Returns the snapshot before the current one, if its file can be opened.
    pub(crate) fn previous_snapshot(&self) -> Option<Snapshot> {
        let current = self.group.state.read().mark.snapshot;
        snapshot::open(&self.shared, &self.group, self.group.snapshot_before(current.index)?).ok()
    }

    pub(crate) fn summary(&self) -> LogSummary {
        LogSummary::of(&self.group.state.read())
    }

    /// Returns whether the group is open, so that a node may be running with it.
    pub(crate) fn is_open(&self) -> bool {
        self.group.is_open()
    }

    /// Like [`entries`](Storage::entries), but reads from the disk, and not from the cache of the operating system.
    pub(crate) fn uncached_entries(
        &self,
        first: LogIndex,
        max_bytes: usize,
    ) -> Result<Entries, StorageError> {
        let ranges = read_ranges(&self.group.state.read(), first, LogIndex(u64::MAX), max_bytes)?;
        for range in &ranges {
            range.extent().iter().for_each(|(start, end)| range.segment.file.evict(*start, end - start));
        }
        self.read(first, &ranges)
    }

    /// Like [`snapshot`](Storage::snapshot), but from the disk.
    pub(crate) fn uncached_snapshot(&self) -> Result<Option<Snapshot>, StorageError> {
        snapshot::evict(&self.shared, &self.group);
        self.snapshot()
    }

    /// Reads the damaged entries again, in case the error was temporary.
    pub(crate) fn read_damaged_again(&self) {
        let damaged: Vec<_> = self.group.state.read().damaged_entries().collect();
        for (index, _) in damaged {
            let place = self
                .group
                .state
                .read()
                .place(index)
                .map(|(segment, position)| (Arc::clone(segment), position));
            if let Some((segment, position)) = place {
                self.read_single(index, &segment, position);
            }
        }
    }

    /// Reads the ranges, of which the first begins with the entry `first`. If the log is repaired, stops before a damaged entry.
    fn read(&self, first: LogIndex, ranges: &[ReadRange]) -> Result<Entries, StorageError> {
        let mut entries = Vec::new();
        for range in ranges {
            let before = entries.len();
            let Err(error) = range.read(self.group.id, &mut entries) else { continue };
            if self.shared.on_damage == OnDamage::Refuse || is_shortage(&error) {
                return Err(error.into());
            }
            let rest = (range.first.0..).map(LogIndex).zip(&range.positions).skip(entries.len() - before);
            let mut rest = rest.map(|(index, position)| self.read_single(index, &range.segment, *position));
            entries.extend(rest.by_ref().map_while(|entry| entry));
            if entries.len() < before + range.positions.len() {
                // A bad page damages several entries. Find all of them, so that they are repaired together.
                rest.find(Option::is_some);
                break;
            }
        }
        if entries.is_empty() && self.shared.on_damage == OnDamage::Repair {
            return Err(StorageError::Damaged(first));
        }
        Entries::try_from(entries).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error).into())
    }

    /// Reads one entry, and records whether it is damaged.
    fn read_single(&self, index: LogIndex, segment: &Arc<Segment>, position: Position) -> Option<Entry> {
        let (range, mut entries) =
            (ReadRange { segment: Arc::clone(segment), first: index, positions: vec![position] }, Vec::new());
        let is_readable = range.read(self.group.id, &mut entries).is_ok();
        let mut state = self.group.state.write();
        // The entry may have been replaced or repaired meanwhile.
        if state.place(index).is_some_and(|(current, at)| Arc::ptr_eq(current, segment) && at == position) {
            state.set_readable(index, is_readable);
            self.shared.may_be_damaged.fetch_or(!is_readable, Ordering::AcqRel);
        }
        entries.pop()
    }
}

impl Storage for DiskReader {
    fn initial_state(&self) -> Result<RaftState, StorageError> {
        let state = self.group.state.read();
        let membership = state.description.membership.clone();
        Ok(RaftState { hard_state: state.hard_state, snapshot_index: state.mark.snapshot.index, membership })
    }

    fn entries(&self, first: LogIndex, last: LogIndex, max_bytes: usize) -> Result<Entries, StorageError> {
        let read_ranges = read_ranges(&self.group.state.read(), first, last, max_bytes)?;
        // The files are read without holding the lock. This is safe, because a segment that a `ReadRange` refers to may
        // be deleted, but is not reused for new data.
        self.read(first, &read_ranges)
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
        if state.is_snapshot_damaged() {
            Err(StorageError::Damaged(state.mark.snapshot.index))
        } else {
            snapshot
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

    /// Returns the offsets of the beginning and the end.
    fn extent(&self) -> Option<(u64, u64)> {
        Some((self.positions.first()?.offset(), self.positions.last()?.end()))
    }

    fn read(&self, group: GroupId, entries: &mut Vec<Entry>) -> io::Result<()> {
        let Some((start, end)) = self.extent() else { return Ok(()) };
        let mut buffer = vec![0; usize::try_from(end - start).unwrap_or(usize::MAX)];
        self.segment.file.read_exact_at(&mut buffer, start).map_err(|error| {
            let at = format!("cannot read {} at offset {start}: {error}", self.segment.path.display());
            io::Error::new(error.kind(), at)
        })?;
        let buffer = Bytes::from(buffer);
        for (index, position) in (self.first.0..).map(LogIndex).zip(&self.positions) {
            let from = usize::try_from(position.offset() - start).unwrap_or(usize::MAX);
            let bytes = buffer.slice(from..from + position.size() as usize);
            entries.push(self.entry(group, index, *position, &bytes)?);
        }
        Ok(())
    }

    /// Decodes an entry and verifies its checksum.
    fn entry(
        &self,
        group: GroupId,
        index: LogIndex,
        position: Position,
        bytes: &Bytes,
    ) -> Result<Entry, Damage> {
        let head = EntryHead::decode(bytes).filter(|head| {
            head.bytes() == u64::from(position.size())
                && head.id.index == index
                && head.is_sound(bytes, entry_seed(self.segment.seed, group))
        });
        let damaged = || {
            let what = format!("entry {index} does not match its checksum");
            Damage::new(&self.segment.path, position.offset(), what)
        };
        head.and_then(|head| head.entry(bytes)).ok_or_else(damaged)
    }
}
