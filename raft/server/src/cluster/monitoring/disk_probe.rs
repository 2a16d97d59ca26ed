//! Detects disk faults and measures disk usage.

use std::{io, path::PathBuf, sync::Arc, time::Duration};

use slog::Logger;

use crate::{
    consensus::StorageError,
    data_dir::{DataDir, MetaFile, Skips},
    env::{File, FileSystem, Instant, OpenMode, sync::Mutex},
    log::{DiskUsage, internals::LogRepair as _},
    node::internals::HandleExt as _,
    replica::{Replicas, Runtime},
    services::Services,
    util::resource_errors::is_exhausted,
};

pub(super) const PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// Disk usage is measured only once per this many probes, because there may be thousands of files.
const PROBES_TO_MEASURE: u64 = 5;

/// Latest disk probe results.
#[derive(Clone, Default)]
pub(super) struct DiskStatus {
    /// Identifies the probe step in progress: either waiting for the log, or the test write.
    pub(super) running: Option<u64>,
    /// The error of the last probe.
    pub(super) error: Option<String>,
    /// The duration of the faster of the last two fsyncs. A single slow fsync may only mean that the process
    /// was paused.
    pub(super) fsync_time: Duration,
    pub(super) usage: DiskUsage,
}

/// Exercises the disk periodically, because an idle server writes nothing. Without the probe, a hung disk or
/// a deleted directory would go unnoticed until the next command, and an unwritable directory would go
/// unnoticed until the log needs a new file.
pub(super) struct DiskProbe {
    replicas: Arc<Replicas>,
    runtime: Arc<Runtime>,
    skips: Arc<Skips>,
    status: Arc<Mutex<DiskStatus>>,
    logger: Logger,
    files: Arc<dyn FileSystem>,
    identity: Arc<MetaFile>,
    /// The directories in which the server creates files.
    directories: [PathBuf; 4],
    /// An unlinked file, so that the probe never modifies the directory. `None` if there was no space for it.
    scratch: Option<Box<dyn File>>,
    last_fsync_time: Duration,
    count: u64,
}

impl DiskProbe {
    pub(super) fn new(services: &Services, directory: &DataDir, status: &Arc<Mutex<DiskStatus>>) -> Self {
        let Services { replicas, runtime, stores, conditions, .. } = services.clone();
        Self {
            replicas,
            runtime,
            skips: stores.skips,
            status: Arc::clone(status),
            logger: conditions.logger().clone(),
            files: directory.shared_files(),
            identity: Arc::clone(&directory.identity_file),
            directories: ["", "log", "arriving", "states"].map(|name| directory.join(name)),
            scratch: directory.scratch_file().ok(),
            last_fsync_time: Duration::ZERO,
            count: 0,
        }
    }

    /// Runs one probe and returns the delay until the next.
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
                let text = format!("{error}; check the disk and data directory before restarting");
                // Fail all replicas explicitly. Idle ones would not notice the failure, and would keep voting
                // for a leader that depends on them.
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

    /// Checks that a restart would find the log and the `identity` file. Blocks until any write in progress
    /// completes.
    fn check_log(&self) -> Result<(), StorageError> {
        let Some(log) = self.runtime.log() else { return Ok(()) };
        log.check()?;
        match self.files.open(&self.identity.path, OpenMode::Read) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                Err(log.fail_without(&self.identity.path))
            }
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Repairs the small files that the server needs to start. Returns a message if one remains corrupt.
    fn repair_files(&self) -> Option<String> {
        // Keep the log open during the repair, so that no other server can run in this directory meanwhile.
        let _log = self.runtime.log()?;
        self.identity.repair(&self.logger).or(self.skips.repair(&self.logger))
    }

    /// Returns a message if files cannot be created in one of the directories. The test write misses this,
    /// because open files stay writable after a `chmod`.
    fn find_unwritable(&self) -> Option<String> {
        self.directories.iter().find_map(|directory| {
            let error = self.files.check_writable(directory).err()?;
            matches!(error.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem)
                .then(|| format!("cannot create files in {}: {error}", directory.display()))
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
            // Ignore a full disk here, because the log preallocates its space and reports a full disk itself.
            Err(error) if is_exhausted(&error) || error.kind() == io::ErrorKind::Interrupted => Ok(()),
            written => written,
        }
    }

    pub(super) fn measure(&self) {
        if let Some(usage) = self.runtime.log().and_then(|log| log.disk_usage()) {
            self.status.lock().usage = usage;
        }
    }
}
