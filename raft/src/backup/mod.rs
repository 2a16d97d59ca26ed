//! Backups of a cluster. A backup is a tar file with the whole state, from which a new cluster can be started.
//!
//! ```no_run
//! use std::time::Duration;
//!
//! use quorate::{Replicated, Server, backup::Backup};
//!
//! # fn example<R: Replicated>(server: &Server<R>) -> Result<(), Box<dyn std::error::Error>> {
//! // On any server, while the cluster works.
//! server.backup("queue.backup").wait(Duration::from_secs(600))?;
//!
//! // Anywhere. This reads all of the file, and checks it.
//! println!("{}", Backup::open("queue.backup")?.verify()?);
//!
//! // On the first server of a new cluster, before that is started.
//! Backup::open("queue.backup")?.restore("data/1", |_| {})?;
//! # Ok(())
//! # }
//! ```
//!
//! [The guide](crate::guide::recovery) explains how to take backups regularly, and how to restore one.
//! `docs/backup-format.md` specifies the file format.

mod error;
mod manifest;
mod output;
mod stream;
mod tar;
#[cfg(test)]
mod tests;

use std::{
    fmt,
    io::{self, Read, Write},
    path::{Path, PathBuf},
    sync::Arc,
};

pub use self::{
    error::BackupError,
    manifest::{GroupManifest, Manifest, Progress},
};
use self::{
    error::ReadError,
    stream::{BackupReader, Kind},
};
pub(crate) use self::{
    output::Output,
    stream::{BackupWriter, CopyError, copy},
};
use crate::{
    consensus::EntryId,
    data_dir::{Predecessor, RestoredCluster, RestoredClusterError, read_metadata},
    env::{file_system, fs, sync::Mutex},
    group::GroupId,
};

/// The name of a backup without a path, for errors.
const STREAM: &str = "(stream)";

/// A backup that has not been read yet. It is read once, from its first byte to its last, so it may come from a pipe.
#[must_use = "only `verify` and `restore` read the backup"]
pub struct Backup {
    path: PathBuf,
    input: Box<dyn Read + Send>,
    accepts_loss: bool,
}

impl Backup {
    /// Opens a file, a pipe or a device.
    ///
    /// # Errors
    /// [`BackupError::File`] if it cannot be opened.
    pub fn open(path: impl AsRef<Path>) -> Result<Self, BackupError> {
        let path = path.as_ref().to_owned();
        let input = fs::open_stream(&path).map_err(|error| ReadError::Io(error).of(path.clone()))?;
        Ok(Self { path, input, accepts_loss: false })
    }

    /// Returns the backup that `input` will provide.
    pub fn from_reader(input: impl Read + Send + 'static) -> Self {
        Self { path: STREAM.into(), input: Box::new(input), accepts_loss: false }
    }

    /// Allows a [restore](Self::restore) although groups are [missing](Manifest::missing). They begin with the initial state of
    /// the program.
    pub fn accept_loss(self) -> Self {
        Self { accepts_loss: true, ..self }
    }

    /// Reads the whole backup, and verifies its hashes. The server that has written it has verified that its program can decode
    /// the states in it.
    ///
    /// # Errors
    /// [`BackupError::Damaged`] if any part of the backup is missing or has changed.
    pub fn verify(self) -> Result<Manifest, BackupError> {
        let mut reader = BackupReader::new(self.input);
        while reader.next().map_err(|error| error.of(self.path.clone()))?.0 != Kind::Manifest {}
        Ok(reader.contents.manifest)
    }

    /// Creates the directory of the first server of a new cluster, which continues with the state in this backup. The
    /// directory `into` must be empty, or not exist. `progress` is called for each part that was read.
    ///
    /// Start a [`Server`](crate::Server) with this directory, and let other servers with empty directories
    /// [join](crate::ServerBuilder::join) it. The servers of the old cluster cannot join the new one. No server can be started
    /// with the directory until the whole backup is verified. If the restore fails or is interrupted, you can repeat it.
    ///
    /// # Errors
    /// [`BackupError`] if the backup is damaged, if it [lacks groups](Self::accept_loss), or if the directory cannot be written.
    pub fn restore(
        self,
        into: impl AsRef<Path>,
        progress: impl FnMut(Progress) + Send + 'static,
    ) -> Result<Manifest, BackupError> {
        let (reader, progress) = (BackupReader::new(self.input), Box::new(progress));
        let groups = Arc::new(Mutex::new(Groups { reader, progress, next: Ok((Kind::Cluster, Vec::new())) }));
        let restored = restore_groups(&groups, &self.path, into.as_ref());
        let groups = &mut *groups.lock();
        // If the backup is damaged, that has caused any other error. Only its end may show this.
        while !matches!(restored, Err(BackupError::RestoredCluster(RestoredClusterError::NotEmpty(_))))
            && groups.next_group().is_some()
        {}
        std::mem::replace(&mut groups.next, Err(ReadError::CHANGED)).map_err(|error| error.of(self.path))?;
        let (restored, manifest) = (restored?, std::mem::take(&mut groups.reader.contents.manifest));
        if manifest.missing().next().is_some() && !self.accepts_loss {
            return Err(BackupError::Loss(manifest.list_missing()));
        }
        restored.finish()?;
        Ok(manifest)
    }
}

impl fmt::Debug for Backup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Backup").field("path", &self.path).finish_non_exhaustive()
    }
}

/// Writes the states into the directory `into`, until the backup ends or cannot be read.
fn restore_groups(
    groups: &Arc<Mutex<Groups>>,
    path: &Path,
    into: &Path,
) -> Result<RestoredCluster, BackupError> {
    let damaged = |reason| BackupError::Damaged { path: path.to_owned(), reason };
    // The metadata come first, because the ids of the new replicas depend on them.
    let (first, mut metadata) = (groups.lock().next_group(), Vec::new());
    let first = first
        .filter(|(group, _)| *group == GroupId::METADATA && groups.lock().copy_state(&mut metadata).is_ok());
    let (_, last) = first.ok_or_else(|| damaged("it has no metadata".to_owned()))?;
    let members = read_metadata(&mut &metadata[..]).map_err(|error| damaged(error.to_string()))?.members;
    let cluster = groups.lock().reader.contents.manifest.cluster;
    let mut restored =
        RestoredCluster::begin(file_system(), into, Predecessor { cluster, free_node: members.free_node() })?;
    restored.add_group(GroupId::METADATA, last, Box::new(move |output| output.write_all(&metadata)))?;
    let next_group = || groups.lock().next_group();
    while let Some((group, last)) = next_group() {
        let source = Arc::clone(groups);
        let added = restored.add_group(group, last, Box::new(move |output| source.lock().copy_state(output)));
        if !matches!(groups.lock().next, Ok((Kind::Error, _))) {
            added?;
        }
    }
    Ok(restored)
}

/// Reads a backup group by group.
struct Groups {
    reader: BackupReader<Box<dyn Read + Send>>,
    progress: Box<dyn FnMut(Progress) + Send>,
    /// The member that was read last, and has not been used yet.
    next: Result<(Kind, Vec<u8>), ReadError>,
}

impl Groups {
    fn advance(&mut self) {
        self.next = self.reader.next().map(|(kind, _, content)| (kind, content));
        (self.progress)(self.reader.contents.progress);
    }

    /// Returns the next group with the last entry in its state, or `None` at the end and after an error.
    fn next_group(&mut self) -> Option<(GroupId, EntryId)> {
        while !matches!(self.next, Ok((Kind::Group | Kind::Manifest, _)) | Err(_)) {
            self.advance();
        }
        let group = self
            .reader
            .contents
            .manifest
            .groups
            .last()
            .filter(|_| matches!(self.next, Ok((Kind::Group, _))))?;
        let group = (group.id, EntryId::new(group.term, group.index));
        self.advance();
        Some(group)
    }

    /// Copies the state of the current group. Fails if that is incomplete.
    fn copy_state(&mut self, output: &mut dyn Write) -> io::Result<()> {
        loop {
            match &self.next {
                Ok((Kind::State, part)) => output.write_all(part)?,
                Ok((Kind::Group | Kind::Manifest, _)) => return Ok(()),
                Ok(_) | Err(_) => return Err(io::ErrorKind::InvalidData.into()),
            }
            self.advance();
        }
    }
}
