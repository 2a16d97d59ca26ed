//! Warns operators when the disk is almost full. When it is full, the cluster can no longer accept commands.

use slog::{info, warn};

use crate::{
    env::{Instant, sync::Mutex},
    storage::{error::OpenError, shared::Shared},
    util::alarm::Alarm,
};

/// Operators are warned when the disk has room for fewer segments than this.
const SEGMENTS_MIN: u64 = 8;

/// Monitors the free space on the log's disk.
pub(crate) struct FreeSpace {
    opened: Instant,
    alarm: Mutex<Alarm>,
    /// The alarm for old files that cannot be deleted.
    leftovers: Mutex<Alarm>,
}

impl FreeSpace {
    pub(crate) fn new() -> Self {
        Self { opened: Instant::now(), alarm: Mutex::default(), leftovers: Mutex::default() }
    }

    /// Warns that an old file of the log could not be deleted. The log tries again when it is opened the next time.
    pub(crate) fn record_leftover(&self, shared: &Shared, error: &OpenError) {
        if self.leftovers.lock().raise(self.opened.elapsed()) {
            warn!(
                shared.logger,
                "cannot delete an old file of the log, which uses disk space until this server is restarted: {error}"
            );
        }
    }

    /// Checks the free space. Logs a warning when there is too little, and a message when there is enough again.
    pub(crate) fn look(&self, shared: &Shared, segment_bytes: u64) {
        // Do not warn if the file system cannot report its free space.
        let free = shared.files.free_bytes(&shared.directory).unwrap_or(u64::MAX);
        let (now, directory, mib) = (self.opened.elapsed(), shared.directory.display(), free >> 20);
        if free >= SEGMENTS_MIN.saturating_mul(segment_bytes) {
            if self.alarm.lock().clear(now).is_some() {
                info!(shared.logger, # "resolved", "the disk of {directory} has enough free space again: {mib} MiB");
            }
        } else if self.alarm.lock().raise(now) {
            warn!(
                shared.logger,
                "the disk of {directory} is almost full, with {mib} MiB left: free some space; when the disk is \
                 full, this node refuses commands"
            );
        }
    }
}
