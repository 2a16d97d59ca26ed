//! The options of a log on disk.

use std::sync::Arc;

use super::format::entry::Position;
use crate::env::{FileSystem, file_system};

/// The options of a [`DiskLog`](super::DiskLog). Start with the default, and change only what you need.
#[derive(Clone, Debug)]
pub struct DiskOptions {
    /// The size of a segment, which is one file of the log, in bytes. Default: 64 MiB. It must be from
    /// [`SEGMENT_BYTES_MIN`](Self::SEGMENT_BYTES_MIN) to [`SEGMENT_BYTES_MAX`](Self::SEGMENT_BYTES_MAX), and
    /// is rounded up to a multiple of 4 KiB.
    ///
    /// The log frees space by whole segments. It keeps up to two old ones for reuse, or as many as fit into
    /// 128 MiB, but at most eight. Reuse saves time, because a new file has to be filled with zeros first. If
    /// segments are too small, the log changes to the next one often, which costs a few flushes each time. If
    /// they are too large, the log uses more disk space than it needs, and preparing a segment takes long.
    pub segment_bytes: u64,

    /// Where the files are. Default: the local file system. Tests can use one that fails or loses power. A
    /// `Server` keeps its identity there too.
    pub file_system: Arc<dyn FileSystem>,

    #[doc(hidden)]
    pub overrides: Overrides,
}

impl DiskOptions {
    /// The minimum of [`segment_bytes`](Self::segment_bytes): 16 KiB.
    pub const SEGMENT_BYTES_MIN: u64 = 16 << 10;
    /// The maximum of [`segment_bytes`](Self::segment_bytes): 32 GiB.
    pub const SEGMENT_BYTES_MAX: u64 = Position::OFFSET_LIMIT;
    pub(super) const SEGMENT_BYTES_DEFAULT: u64 = 64 << 20;
}

/// Settings that only tests change.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Overrides {
    /// Makes a test reproducible: the log starts no thread, and a new log gets this id. The id of a real log must be
    /// random, because the disk's blocks may still contain an earlier log.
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

/// What a log does about damaged entries and snapshots.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OnCorruption {
    /// Opening or reading it fails, because its owner cannot repair it.
    Reject,
    /// It remembers them until they are repaired. Until then, their groups cannot be opened.
    Repair,
}
