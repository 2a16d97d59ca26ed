//! Periodically reads all segments and snapshots. The log records any corruption that a read finds.

use std::{
    io::{self, Read},
    ops::RangeInclusive,
    time::Duration,
};

use crate::{
    env::Instant,
    group::GroupId,
    log::{DiskLog, internals::LogRepair as _, internals::ReaderRepair as _, internals::SegmentCheck},
};

/// Each read is charged at least this many bytes, because a smaller read is no cheaper for the disk.
const READ_BYTES_MIN: u64 = 16 << 10;

/// Chunk size for reads, in bytes.
const CHUNK_BYTES: u64 = 256 << 10;

/// Scans the log incrementally.
pub(crate) struct Scrubber {
    bytes_per_second: u64,
    /// Delay between passes.
    interval: Option<Duration>,
    /// When the last step finished or, between passes, when the last pass finished.
    since: Instant,
    pass: Option<Pass>,
}

/// The remaining work in a scrub pass.
struct Pass {
    /// Sequence numbers of the remaining segments.
    segments: RangeInclusive<u64>,
    segment: Option<SegmentCheck>,
    /// Groups whose snapshots have not been read yet.
    groups: Vec<GroupId>,
    snapshot: Option<Box<dyn Read + Send>>,
}

impl Scrubber {
    /// The first pass starts only after `interval`, because opening the log already read everything.
    pub(crate) fn new(interval: Option<Duration>, bytes_per_second: u64) -> Self {
        Self { bytes_per_second, interval, since: Instant::now(), pass: None }
    }

    /// Reads as much as the rate limit allows since the last step, up to one second's worth. Returns the
    /// number of bytes read.
    pub(crate) fn step(&mut self, log: &DiskLog) -> u64 {
        let now = Instant::now();
        let mut bytes = 0;
        if self.pass.is_none() {
            if self.interval.is_some_and(|interval| self.since.elapsed() >= interval) {
                let segments = 0..=log.last_segment().unwrap_or_default();
                let groups = log.groups().unwrap_or_default();
                self.pass = Some(Pass { segments, segment: None, groups, snapshot: None });
                self.since = now;
            }
            return 0;
        }
        // A read may push `since` into the future, which delays the next read until then.
        self.since = self.since.max(now.checked_sub(Duration::from_secs(1)).unwrap_or(self.since));
        while self.since < now
            && let Some(pass) = &mut self.pass
        {
            let read = pass.read_segment(log).or_else(|| pass.read_snapshot(log));
            if read.is_none() {
                self.pass = None;
            }
            bytes += read.unwrap_or_default();
            let cost = read.unwrap_or_default().max(READ_BYTES_MIN);
            self.since = self.since
                + Duration::from_micros(cost.saturating_mul(1_000_000) / self.bytes_per_second.max(1));
        }
        bytes
    }
}

impl Pass {
    /// Reads the next chunk of a segment. Returns its size, or `None` after the last segment. Errors are
    /// retried in the next pass.
    fn read_segment(&mut self, log: &DiskLog) -> Option<u64> {
        let mut check = self.segment.take().or_else(|| log.begin_check_in(self.segments.clone()).ok()?)?;
        self.segments = check.sequence() + 1..=*self.segments.end();
        let Ok(bytes) = check.read(CHUNK_BYTES) else { return Some(0) };
        if bytes < CHUNK_BYTES {
            let _failed = log.finish_check(check);
        } else {
            self.segment = Some(check);
        }
        Some(bytes)
    }

    /// Reads the next chunk of a snapshot. Returns its size, or `None` after the last snapshot.
    fn read_snapshot(&mut self, log: &DiskLog) -> Option<u64> {
        if self.snapshot.is_none() {
            let reader = log.reader(self.groups.pop()?).ok().flatten();
            self.snapshot = reader.and_then(|reader| reader.uncached_snapshot().ok()??.data.open().ok());
        }
        let read = self
            .snapshot
            .as_mut()
            .and_then(|data| io::copy(&mut data.take(CHUNK_BYTES), &mut io::sink()).ok());
        if read != Some(CHUNK_BYTES) {
            // The read reached the end of the snapshot, or failed.
            self.snapshot = None;
        }
        Some(read.unwrap_or_default())
    }
}
