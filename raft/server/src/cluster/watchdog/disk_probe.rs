//! Finds faults of the disk, and measures its usage.

use std::{io, path::PathBuf, sync::Arc, time::Duration};

use slog::Logger;

use super::Watchdog;
use crate::{
    consensus::StorageError,
    data_dir::{DataDir, MetaFile},
    env::{File, FileSystem, Instant, OpenMode, sync::Mutex},
    log::{DiskUsage, internals::LogRepair as _},
    replica::Replicas,
    util::resource_errors::is_exhausted,
};

/// The time between two probes.
pub(super) const PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// The sizes are measured in one of this many probes, because there may be thousands of files.
const PROBES_TO_MEASURE: u64 = 5;

/// What the probes have found.
#[derive(Clone, Default)]
pub(super) struct DiskStatus {
    /// Identifies the step of a probe that is in progress: waiting for the log, or its own write.
    pub(super) running: Option<u64>,
    /// The error of the last probe.
    pub(super) error: Option<String>,
    /// The shorter of the last two fsyncs. A single slow one may only mean that the process was paused.
    pub(super) fsync_time: Duration,
    pub(super) usage: DiskUsage,
}

/// Uses the disk regularly. An idle server writes nothing, so without this, a disk that hangs or a directory
/// that was deleted would show only at the next command, and a directory that is no longer writable only when
/// the log needs its next file.
pub(super) struct DiskProbe {
    replicas: Arc<Replicas>,
    status: Arc<Mutex<DiskStatus>>,
    logger: Logger,
    files: Arc<dyn FileSystem>,
    identity: Arc<MetaFile>,
    /// The directories in which the server creates files.
    directories: [PathBuf; 4],
    /// A file without a name, so that the probe never changes the directory. `None` if the disk had no room
    /// for it.
    scratch: Option<Box<dyn File>>,
    last_fsync_time: Duration,
    count: u64,
}

impl DiskProbe {
    pub(super) fn new(watchdog: &Watchdog, directory: &DataDir) -> Self {
        Self {
            replicas: Arc::clone(&watchdog.replicas),
            status: Arc::clone(&watchdog.disk),
            logger: watchdog.conditions.logger().clone(),
            files: directory.shared_files(),
            identity: Arc::clone(&directory.identity_file),
            directories: ["", "log", "arriving", "states"].map(|name| directory.join(name)),
            scratch: directory.scratch_file().ok(),
            last_fsync_time: Duration::ZERO,
            count: 0,
        }
    }

    /// Makes one probe. Returns the pause before the next one.
    pub(super) fn run(&mut self) -> Duration {
        self.count += 1;
        self.status.lock().running = Some(2 * self.count);
        let error = match self.check_log() {
            Ok(()) => self
                .write()
                .err()
                .map(|error| error.to_string())
                .or_else(|| self.find_unwritable())
                .or_else(|| self.repair_files()),
            Err(error) => {
                let text = error.to_string();
                // Replicas without commands would not notice it, and would go on voting for a leader that
                // needs them.
                let reason = error.into();
                for replica in &self.replicas.all() {
                    replica.node.fail(Clone::clone(&reason));
                }
                Some(text)
            }
        };
        if self.count.is_multiple_of(PROBES_TO_MEASURE) {
            self.measure();
        }
        let mut status = self.status.lock();
        status.running = None;
        status.error = error;
        PROBE_INTERVAL
    }

    /// Checks that a restart would find the log and the identity. This waits for the write that is in
    /// progress.
    fn check_log(&self) -> Result<(), StorageError> {
        let Some(log) = self.replicas.log() else { return Ok(()) };
        log.check()?;
        match self.files.open(&self.identity.path, OpenMode::Read) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                Err(log.fail_without(&self.identity.path))
            }
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Repairs the small files without which the server would not start. Describes one that stays damaged.
    fn repair_files(&self) -> Option<String> {
        // While the log is open, no other server can run in this directory.
        let _log = self.replicas.log()?;
        self.identity.repair(&self.logger).or(self.replicas.repair_skips(&self.logger))
    }

    /// Describes a directory in which no file can be created. Files that are open can still be written after
    /// a `chmod`.
    fn find_unwritable(&self) -> Option<String> {
        self.directories.iter().find_map(|directory| {
            let error = self.files.check_writable(directory).err()?;
            matches!(error.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem)
                .then(|| format!("it cannot create files in {}: {error}", directory.display()))
        })
    }

    fn write(&mut self) -> io::Result<()> {
        let Some(file) = &self.scratch else { return Ok(()) };
        self.status.lock().running = Some(2 * self.count + 1);
        let start = Instant::now();
        let written = file.write_all_at(&[0], 0).and_then(|()| file.sync_data());
        let fsync_time = start.elapsed();
        self.status.lock().fsync_time = fsync_time.min(self.last_fsync_time);
        self.last_fsync_time = fsync_time;
        match written {
            // The log has reserved its room, and says itself when that is used up.
            Err(error) if is_exhausted(&error) || error.kind() == io::ErrorKind::Interrupted => Ok(()),
            written => written,
        }
    }

    pub(super) fn measure(&self) {
        if let Some(usage) = self.replicas.log().and_then(|log| log.disk_usage()) {
            self.status.lock().usage = usage;
        }
    }
}
