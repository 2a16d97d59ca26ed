//! Options for the on-disk log.

use std::sync::Arc;

use super::format::entry::Position;
use crate::env::{FileSystem, file_system};

/// Options for a [`DiskLog`](super::DiskLog). Start with the defaults and change only what you need.
#[derive(Clone, Debug)]
pub struct DiskOptions {
    /// The size of each log segment file, in bytes. Default: 64 MiB. Must be between
    /// [`SEGMENT_BYTES_MIN`](Self::SEGMENT_BYTES_MIN) and [`SEGMENT_BYTES_MAX`](Self::SEGMENT_BYTES_MAX), and
    /// is rounded up to a multiple of 4 KiB.
    ///
    /// The log frees space in whole segments. To avoid zero-filling new files, it keeps old segments for
    /// reuse: as many as fit in 128 MiB, but no fewer than two and no more than eight. Segments that are too
    /// small cause frequent rotations, each costing a few fsyncs. Segments that are too large waste disk
    /// space and are slow to preallocate.
    pub segment_bytes: u64,

    /// The file system that stores the log, and a `Server`'s identity file. Default: the local file system.
    /// Tests can substitute one that injects errors or power failures.
    pub file_system: Arc<dyn FileSystem>,

    #[doc(hidden)]
    pub overrides: Overrides,
}

impl DiskOptions {
    /// The minimum [`segment_bytes`](Self::segment_bytes): 16 KiB.
    pub const SEGMENT_BYTES_MIN: u64 = 16 << 10;
    /// The maximum [`segment_bytes`](Self::segment_bytes): 32 GiB.
    pub const SEGMENT_BYTES_MAX: u64 = Position::OFFSET_LIMIT;
    pub(super) const SEGMENT_BYTES_DEFAULT: u64 = 64 << 20;
}

/// Test-only settings.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Overrides {
    /// Makes tests deterministic: the log spawns no background thread, and a new log gets this ID. In
    /// production the ID must be random, because disk blocks may still contain data from an earlier log.
    pub log_seed: Option<u64>,
}

impl Default for DiskOptions {
    fn default() -> Self {
        Self {
            segment_bytes: Self::SEGMENT_BYTES_DEFAULT,
            file_system: file_system(),
            overrides: Overrides::default(),
        }
    }
}

/// How a log handles corrupt entries and snapshots.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OnCorruption {
    /// Fail to open or read the log. For callers that cannot repair corruption.
    Reject,
    /// Track corrupt data until it is repaired. The affected groups cannot be opened until then.
    Repair,
}
