//! Reads all entries and snapshots regularly. The log records whatever damage a read finds.

use std::{
    io::{self, Read},
    time::Duration,
};

use crate::{
    consensus::{LogIndex, Storage as _, StorageError},
    env::Instant,
    group::GroupId,
    storage::{DiskLog, DiskReader},
};

/// Each read counts as at least this many bytes, because it costs the disk as much.
const READ_BYTES_MIN: u64 = 16 << 10;

/// The size of the entries that are read at once, in bytes.
const PORTION_BYTES: usize = 256 << 10;

/// Passes over the log in small steps.
pub(crate) struct Scrubber {
    bytes_per_second: u64,
    /// The pause between two passes.
    interval: Option<Duration>,
    /// The end of the last step or, between two passes, the end of the last pass.
    since: Instant,
    /// The groups that are left in this pass. The last one is being read.
    groups: Vec<GroupId>,
    cursor: Cursor,
}

/// What is read next in a group.
enum Cursor {
    Begin,
    Snapshot(Box<dyn Read + Send>),
    /// The next entry, and the last one of this pass.
    Entries(LogIndex, LogIndex),
}

impl Scrubber {
    /// The first pass begins after `interval`, because opening the log has read everything.
    pub(crate) fn new(interval: Option<Duration>, bytes_per_second: u64) -> Self {
        Self { bytes_per_second, interval, since: Instant::now(), groups: Vec::new(), cursor: Cursor::Begin }
    }

    /// Reads as much as the time since the last step allows, up to a second's worth. Returns the number of bytes.
    pub(crate) fn step(&mut self, log: &DiskLog) -> u64 {
        let (now, mut bytes) = (Instant::now(), 0);
        if self.groups.is_empty() {
            if self.interval.is_some_and(|interval| self.since.elapsed() >= interval) {
                (self.groups, self.since) = (log.groups().unwrap_or_default(), now);
            }
            return 0;
        }
        // A read may take `since` into the future, and the next one then waits for that time.
        self.since = self.since.max(now.checked_sub(Duration::from_secs(1)).unwrap_or(self.since));
        while let Some(group) = self.groups.last().copied().filter(|_| self.since < now) {
            let read = log.reader(group).ok().flatten().and_then(|reader| self.read(&reader));
            if read.is_none() {
                self.groups.pop();
                self.cursor = Cursor::Begin;
            }
            bytes += read.unwrap_or_default();
            let cost = read.unwrap_or_default().max(READ_BYTES_MIN);
            self.since +=
                Duration::from_micros(cost.saturating_mul(1_000_000) / self.bytes_per_second.max(1));
        }
        bytes
    }

    /// Reads the next part of a group. Returns its size, or `None` at the end.
    fn read(&mut self, reader: &DiskReader) -> Option<u64> {
        let entries = || Some(Cursor::Entries(LogIndex::ZERO, reader.last_index().ok()?));
        match &mut self.cursor {
            Cursor::Begin => {
                let data =
                    reader.uncached_snapshot().ok().flatten().and_then(|snapshot| snapshot.data.open().ok());
                self.cursor = data.map(Cursor::Snapshot).or_else(entries)?;
                Some(0)
            }
            Cursor::Snapshot(data) => {
                let bytes =
                    io::copy(&mut data.take(PORTION_BYTES as u64), &mut io::sink()).unwrap_or_default();
                if bytes < PORTION_BYTES as u64 {
                    self.cursor = entries()?;
                }
                Some(bytes)
            }
            Cursor::Entries(next, last) => {
                *next = reader.first_index().ok()?.max(*next);
                let (read, bytes) =
                    match (*next <= *last).then(|| reader.uncached_entries(*next, PORTION_BYTES))? {
                        Ok(entries) => (entries.last_id()?.index, entries.bytes() as u64),
                        Err(StorageError::Damaged(_) | StorageError::Compacted(_)) => (*next, 0),
                        Err(_) => return None,
                    };
                *next = read.next();
                Some(bytes)
            }
        }
    }
}
