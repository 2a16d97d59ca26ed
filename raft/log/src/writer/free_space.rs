//! Warns operators when the disk is almost full. When it is full, the cluster can no longer accept commands.

use crate::{
    error::OpenError,
    health::{Kind, event, raise},
    shared::Shared,
};

/// Operators are warned when the disk has room for fewer segments than this.
const SEGMENTS_MIN: u64 = 8;

impl Shared {
    /// Warns that an old file of the log could not be deleted. The log tries again when it is opened the next
    /// time.
    pub(crate) fn record_leftover(&self, error: &OpenError) {
        event!(
            self.conditions,
            "file_not_deleted",
            "cannot delete an old file of the log, which uses disk space until this server is restarted: {error}"
        );
    }

    /// Checks the free space, and returns it in bytes.
    pub(crate) fn check_free_space(&self, segment_bytes: u64) -> Option<u64> {
        // Do not warn if the file system cannot report its free space.
        let free = self.files.free_bytes(&self.directory).ok()?;
        let directory = self.directory.display();
        let mib = free >> 20;
        if free >= SEGMENTS_MIN.saturating_mul(segment_bytes) {
            self.conditions.clear(Kind::DiskAlmostFull);
        } else {
            raise!(
                self.conditions,
                Kind::DiskAlmostFull,
                "the disk of {directory} is almost full, with {mib} MiB left: free some space; when the disk is \
                 full, this node refuses commands"
            );
        }
        Some(free)
    }
}
