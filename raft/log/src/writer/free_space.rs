//! Warns operators when the disk is almost full. When it is full, the cluster can no longer accept commands.

use crate::{
    error::OpenError,
    health::{Kind, event, raise},
    shared::Shared,
};

/// Operators are warned when the disk has room for fewer segments than this.
const SEGMENTS_MIN: u64 = 8;

impl Shared {
    /// Warns that an obsolete log file could not be deleted. Deletion is retried when the log is reopened.
    pub(crate) fn record_leftover(&self, error: &OpenError) {
        event!(
            self.conditions,
            "file_not_deleted",
            "cannot delete an obsolete log file ({error}); it will use disk space until this server \
             restarts"
        );
    }

    /// Returns the free disk space in bytes, and raises a condition if it is low.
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
                "the disk holding {directory} is almost full ({mib} MiB left); free some space before this \
                 node starts rejecting commands"
            );
        }
        Some(free)
    }
}
