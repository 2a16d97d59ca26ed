//! Cluster backups. A backup is a tar archive of the entire state, from which a new cluster can be started.
//!
//! [`recovery`](crate::recovery) re-exports the public part of this module. `docs/backup-format.md` specifies
//! the file format.

mod manifest;
mod output;
mod stored;
mod stream;
mod tar;
#[cfg(test)]
mod tests;

use std::{
    fmt,
    io::{self, Read, Write},
    path::{Path, PathBuf},
};

pub use self::manifest::{GroupManifest, Manifest};
pub(crate) use self::{
    output::Output,
    stored::export_of,
    stream::{BackupWriter, CopyError, copy},
};
use self::{
    stream::{BackupReader, Kind},
    tar::ReadError,
};
use crate::{
    consensus::EntryId,
    data_dir::{Predecessor, RecoveryError, RestoredCluster, read_metadata},
    env::fs,
    group::GroupId,
    metadata::ServerId,
};

/// Placeholder path for a streamed backup in error messages.
const STREAM: &str = "(stream)";

/// The operation name in I/O errors on a backup file.
const USE: &str = "use the backup";

/// An unread backup. Backups are read in a single sequential pass, so the source can be a pipe.
#[must_use = "only `verify` and `restore` read the backup"]
pub struct Backup {
    path: PathBuf,
    reader: BackupReader<Box<dyn Read + Send>>,
    /// The first read error, which is more informative than the errors it causes later.
    failure: Option<ReadError>,
    accepts_loss: bool,
}

impl Backup {
    /// Opens a file, a pipe or a device.
    ///
    /// # Errors
    /// [`RecoveryError::Io`] if `path` cannot be opened.
    pub fn open(path: impl AsRef<Path>) -> Result<Self, RecoveryError> {
        let path = path.as_ref();
        let input = fs::open_stream(path).map_err(RecoveryError::io(USE, path))?;
        Ok(Self { path: path.to_owned(), ..Self::from_reader(input) })
    }

    /// Creates a `Backup` that reads from `input`.
    pub fn from_reader(input: impl Read + Send + 'static) -> Self {
        let input: Box<dyn Read + Send> = Box::new(input);
        Self { path: STREAM.into(), reader: BackupReader::new(input), failure: None, accepts_loss: false }
    }

    /// Allows a [restore](Self::restore) even if groups are [missing](Manifest::missing). Missing groups
    /// start from the state that the application next passes to `start`.
    pub fn accept_loss(self) -> Self {
        Self { accepts_loss: true, ..self }
    }

    /// Reads the whole backup and verifies its hashes. The server that wrote the backup already checked that
    /// its binary can decode the states.
    ///
    /// # Errors
    /// [`RecoveryError::BackupCorrupt`] if any part of the backup is missing or modified, or if its metadata
    /// cannot be read. A [restore](Self::restore) rejects the same backups as corrupt.
    pub fn verify(mut self) -> Result<Manifest, RecoveryError> {
        let metadata = self.read_metadata();
        let manifest = self.finish()?;
        metadata.map(|_| manifest)
    }

    /// Restores this backup into a data directory for the first server of a new cluster. The directory `into`
    /// must be empty or not exist. `progress` is called with the number of state bytes read so far.
    ///
    /// Start a [`Server`](crate::Server) on this directory and the others on empty directories, all with
    /// [`join`](crate::ServerBuilder::join). Servers from the old cluster cannot join the new one. A server
    /// cannot start on the directory until the whole backup has been verified. A failed or interrupted
    /// restore is safe to retry.
    ///
    /// # Errors
    /// [`RecoveryError`] if the backup is corrupt or [is missing groups](Self::accept_loss), or if the
    /// directory cannot be written.
    pub fn restore(
        mut self,
        into: impl AsRef<Path>,
        progress: impl FnMut(u64),
    ) -> Result<Manifest, RecoveryError> {
        let restored = match self.restore_groups(into.as_ref(), progress) {
            Err(error @ RecoveryError::NotEmpty(_)) => return Err(error),
            restored => restored,
        };
        // Report corruption first, as the root cause of any other error. It may only be detectable at the end
        // of the backup.
        let manifest = self.finish()?;
        let (restored, predecessor) = restored?;
        let missing = manifest.list_missing();
        if !missing.is_empty() && !self.accepts_loss {
            return Err(RecoveryError::LossNotAccepted(format!(
                "cannot finish the restore because the backup lacks groups; use another backup, unless you \
                 accept that these groups are created anew:{missing}"
            )));
        }
        restored.finish(predecessor)?;
        Ok(manifest)
    }

    /// Writes each group's state into the directory `into`, stopping at the end of the backup or on a read
    /// error.
    fn restore_groups(
        &mut self,
        into: &Path,
        mut progress: impl FnMut(u64),
    ) -> Result<(RestoredCluster, Predecessor), RecoveryError> {
        let (predecessor, last, metadata) = self.read_metadata()?;
        let mut restored = RestoredCluster::begin(into, ServerId(predecessor.free_node))?;
        restored.add_group(GroupId::METADATA, last, |output| output.write_all(&metadata))?;
        while let Some((group, last)) = self.next_group() {
            let added = restored.add_group(group, last, |output| self.copy_state(output, &mut progress));
            // Skip groups that are missing from the backup.
            if self.reader.contents.last != Some(Kind::Error) {
                added?;
            }
        }
        Ok((restored, predecessor))
    }

    /// Reads the metadata group, which comes first because the new replica IDs depend on it. Returns the
    /// predecessor cluster it describes, its last entry and its encoded state.
    fn read_metadata(&mut self) -> Result<(Predecessor, EntryId, Vec<u8>), RecoveryError> {
        let mut state = Vec::new();
        let last = match self.next_group() {
            Some((GroupId::METADATA, last)) if self.copy_state(&mut state, |_| {}).is_ok() => last,
            _ => return Err(self.corrupt("it has no metadata")),
        };
        let metadata = read_metadata(&mut &state[..]).map_err(|error| self.corrupt(error))?;
        let free_node = metadata.members.free_node();
        let cluster = self.reader.contents.manifest.cluster;
        let ancestors = metadata.predecessors;
        Ok((Predecessor { cluster, ancestors, free_node, initial_state: None }, last, state))
    }

    /// Advances to the next group and returns its ID and last applied entry. Returns `None` at the end of the
    /// backup or after an error.
    fn next_group(&mut self) -> Option<(GroupId, EntryId)> {
        while self.reader.contents.last != Some(Kind::Group) {
            self.next_member()?;
        }
        let group = self.reader.contents.manifest.groups.last()?;
        Some((group.id, EntryId::new(group.term, group.index)))
    }

    /// Copies the current group's state and reads the following archive member. Fails if the state is
    /// incomplete.
    fn copy_state(&mut self, output: &mut dyn Write, mut progress: impl FnMut(u64)) -> io::Result<()> {
        loop {
            match self.next_member() {
                Some((Kind::State, part)) => output.write_all(&part)?,
                Some((Kind::Group | Kind::Manifest, _)) => return Ok(()),
                Some(_) | None => return Err(io::ErrorKind::InvalidData.into()),
            }
            progress(self.reader.contents.bytes);
        }
    }

    /// Returns the next archive member, or `None` at the end of the backup or after an error.
    fn next_member(&mut self) -> Option<(Kind, Vec<u8>)> {
        if self.failure.is_some() || self.reader.contents.last == Some(Kind::Manifest) {
            return None;
        }
        let (kind, _, content) = self.reader.next().map_err(|error| self.failure = Some(error)).ok()?;
        Some((kind, content))
    }

    /// Reads the rest of the backup, and returns the manifest if the whole backup is intact.
    fn finish(&mut self) -> Result<Manifest, RecoveryError> {
        while self.next_member().is_some() {}
        let manifest = std::mem::take(&mut self.reader.contents.manifest);
        match self.failure.take() {
            Some(ReadError::Io(error)) => Err(RecoveryError::io(USE, &self.path)(error)),
            Some(ReadError::Corrupt(reason)) => Err(self.corrupt(reason)),
            None if manifest.groups.is_sorted_by(|group, next| group.id < next.id) => Ok(manifest),
            None => Err(self.corrupt("it has two groups with the same ID")),
        }
    }

    fn corrupt(&self, reason: impl fmt::Display) -> RecoveryError {
        RecoveryError::BackupCorrupt(self.path.clone(), reason.to_string())
    }
}

impl fmt::Debug for Backup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Backup").field("path", &self.path).finish_non_exhaustive()
    }
}
