//! Uses the disk regularly. An idle server writes nothing, so without this, a disk that hangs or a directory that was deleted
//! would show only at the next command, and a directory that is no longer writable only when the log needs its next file.

use std::{io, path::PathBuf, sync::Arc, time::Duration};

use super::{Check, progress::StallTimer};
use crate::{
    cluster::Cluster,
    consensus::StorageError,
    data_dir::DataDir,
    env::{File, FileSystem, OpenMode},
    health::Kind,
    storage::Room,
    util::resource_errors::is_shortage,
};

/// The time between two probes.
pub(super) const INTERVAL: Duration = Duration::from_secs(2);

/// The sizes are measured in one of this many probes, because there may be thousands of files.
const PROBES_TO_MEASURE: u64 = 5;

/// What the probes have found.
#[derive(Clone, Default)]
pub(in crate::cluster) struct DiskStatus {
    /// The number of the probe that is in progress.
    running: Option<u64>,
    /// The error of the last probe.
    error: Option<String>,
    pub(in crate::cluster) room: Room,
}

pub(super) struct DiskProbe {
    files: Arc<dyn FileSystem>,
    identity: PathBuf,
    /// The directories in which the server creates files.
    directories: [PathBuf; 4],
    /// A file without a name, so that the probe never changes the directory. `None` if the disk had no room for it.
    scratch: Option<Box<dyn File>>,
    count: u64,
}

impl DiskProbe {
    pub(super) fn new(cluster: &Cluster, directory: &DataDir) -> Self {
        measure(cluster);
        let (files, identity) = (directory.shared_files(), directory.join("identity"));
        let directories = ["", "log", "arriving", "states"].map(|name| directory.join(name));
        Self { files, identity, directories, scratch: directory.scratch_file().ok(), count: 0 }
    }

    /// Makes one probe. Returns the pause before the next one.
    pub(super) fn run(&mut self, cluster: &Cluster) -> Duration {
        self.count += 1;
        cluster.disk.lock().running = Some(self.count);
        let error = match self.check_log(cluster) {
            Ok(()) => self.write().err().map(|error| error.to_string()).or_else(|| self.find_unwritable()),
            Err(error) => {
                let text = error.to_string();
                // Replicas without commands would not notice it, and would go on voting for a leader that needs them.
                let reason = error.into();
                cluster.replicas().iter().for_each(|replica| replica.node.fail(Clone::clone(&reason)));
                Some(text)
            }
        };
        if self.count.is_multiple_of(PROBES_TO_MEASURE) {
            measure(cluster);
        }
        let mut status = cluster.disk.lock();
        (status.running, status.error) = (None, error);
        INTERVAL
    }

    /// Checks that a restart would find the log and the identity. This waits for the write that is in progress.
    fn check_log(&self, cluster: &Cluster) -> Result<(), StorageError> {
        let Some(log) = cluster.context.log() else { return Ok(()) };
        log.check()?;
        match self.files.open(&self.identity, OpenMode::Read) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Err(log.fail_without(&self.identity)),
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Describes a directory in which no file can be created. Files that are open can still be written after a `chmod`.
    fn find_unwritable(&self) -> Option<String> {
        self.directories.iter().find_map(|directory| {
            let error = self.files.check_writable(directory).err()?;
            matches!(error.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem)
                .then(|| format!("it cannot create files in {}: {error}", directory.display()))
        })
    }

    fn write(&self) -> io::Result<()> {
        let Some(file) = &self.scratch else { return Ok(()) };
        match file.write_all_at(&[0], 0).and_then(|()| file.sync_data()) {
            // The log has reserved its room, and says itself when that is used up.
            Err(error) if is_shortage(&error) || error.kind() == io::ErrorKind::Interrupted => Ok(()),
            written => written,
        }
    }
}

fn measure(cluster: &Cluster) {
    if let Some(room) = cluster.context.log().and_then(|log| log.room()) {
        cluster.disk.lock().room = room;
    }
}

impl Check<'_> {
    pub(super) fn disk(&mut self, probes: &mut StallTimer) {
        let DiskStatus { running, error, .. } = self.cluster.disk.lock().clone();
        let stalled = probes.observe(running, self.time).map(|lasted| {
            format!(
                "the disk has finished no write for {lasted:.0?}, so this server acknowledges nothing: check the \
                 disk, and replace this server if it does not recover"
            )
        });
        let failed = error.map(|error| format!("this server cannot store its data: {error}"));
        for (kind, message) in [(Kind::DiskStalled, stalled), (Kind::DiskFailed, failed)] {
            self.impaired.is_server_impaired |= message.is_some();
            self.found
                .extend(message.map(|message| (self.cluster.context.conditions.clone(), kind, message)));
        }
    }
}
