//! The options of a log on disk.

/// The options of a [`DiskLog`](super::DiskLog). Start with the default, and change only what you need.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DiskOptions {
    /// The size of a segment, which is one file of the log, in bytes. Default: 64 MiB. The minimum is
    /// [`SEGMENT_BYTES_MIN`](Self::SEGMENT_BYTES_MIN).
    ///
    /// The log frees space by whole segments. It keeps up to two old ones for reuse, or as many as fit into 128 MiB,
    /// but at most eight. Reuse saves time, because a new file has to be filled with zeros first. If segments are too
    /// small, the log changes to the next one often, which costs a few flushes each time. If they are too large, the
    /// log uses more disk space than it needs, and preparing a segment takes long.
    pub segment_bytes: u64,

    /// Whether background threads prepare the next segment, remove old ones, and confirm the last write of an idle log.
    /// Default: true.
    ///
    /// If this is false, the calls that need a segment prepare it themselves, and only a [`Server`](crate::Server) confirms
    /// writes. Simulations use this, to get the same calls in the same order each time.
    pub background: bool,

    /// The id of a new log, for simulations that must be reproducible. By default the id is random. It has to be random
    /// on a real disk, because the disk's blocks may still contain data of an earlier log, which could otherwise be
    /// taken for the new one's.
    pub seed: Option<u64>,
}

impl DiskOptions {
    /// The minimum of [`segment_bytes`](Self::segment_bytes).
    pub const SEGMENT_BYTES_MIN: u64 = 16 << 10;
}

impl Default for DiskOptions {
    fn default() -> Self {
        Self { segment_bytes: 64 << 20, background: true, seed: None }
    }
}

/// What a log does about damaged entries and snapshots.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum OnDamage {
    /// Opening or reading it fails, because its owner cannot repair it.
    Refuse,
    /// It remembers them until they are [repaired](crate::repair). Until then, their groups cannot be opened.
    Repair,
}
