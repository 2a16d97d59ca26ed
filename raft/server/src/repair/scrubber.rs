//! Reads all segments and snapshots regularly. The log records whatever damage a read finds.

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

/// Each read counts as at least this many bytes, because it costs the disk as much.
const READ_BYTES_MIN: u64 = 16 << 10;

/// The size of the data that are read at once, in bytes.
const PORTION_BYTES: u64 = 256 << 10;

/// Passes over the log in small steps.
pub(crate) struct Scrubber {
    bytes_per_second: u64,
    /// The pause between two passes.
    interval: Option<Duration>,
    /// The end of the last step or, between two passes, the end of the last pass.
    since: Instant,
    pass: Option<Pass>,
}

/// What is left to read in a pass.
struct Pass {
    /// The numbers of the segments.
    segments: RangeInclusive<u64>,
    segment: Option<SegmentCheck>,
    /// The groups whose snapshots are left.
    groups: Vec<GroupId>,
    snapshot: Option<Box<dyn Read + Send>>,
}

impl Scrubber {
    /// The first pass begins after `interval`, because opening the log has read everything.
    pub(crate) fn new(interval: Option<Duration>, bytes_per_second: u64) -> Self {
        Self { bytes_per_second, interval, since: Instant::now(), pass: None }
    }

    /// Reads as much as the time since the last step allows, up to a second's worth. Returns the number of
    /// bytes.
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
        // A read may take `since` into the future, and the next one then waits for that time.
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
    /// Reads the next part of a segment. Returns its size, or `None` after the last segment. After an error,
    /// the next pass tries again.
    fn read_segment(&mut self, log: &DiskLog) -> Option<u64> {
        let mut check = self.segment.take().or_else(|| log.begin_check_in(self.segments.clone()).ok()?)?;
        self.segments = check.sequence() + 1..=*self.segments.end();
        let Ok(bytes) = check.read(PORTION_BYTES) else { return Some(0) };
        if bytes < PORTION_BYTES {
            let _failed = log.finish_check(check);
        } else {
            self.segment = Some(check);
        }
        Some(bytes)
    }

    /// Reads the next part of a snapshot. Returns its size, or `None` after the last snapshot.
    fn read_snapshot(&mut self, log: &DiskLog) -> Option<u64> {
        if self.snapshot.is_none() {
            let reader = log.reader(self.groups.pop()?).ok().flatten();
            self.snapshot = reader.and_then(|reader| reader.uncached_snapshot().ok()??.data.open().ok());
        }
        let read = self
            .snapshot
            .as_mut()
            .and_then(|data| io::copy(&mut data.take(PORTION_BYTES), &mut io::sink()).ok());
        self.snapshot.take_if(|_| read != Some(PORTION_BYTES));
        Some(read.unwrap_or_default())
    }
}
