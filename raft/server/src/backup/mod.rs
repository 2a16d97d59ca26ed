//! Backups of a cluster. A backup is a tar file with the whole state, from which a new cluster can be
//! started.
//!
//! [`recovery`](crate::recovery) offers the public part of this module. `docs/backup-format.md` specifies the
//! file format.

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
};

/// The name of a backup without a path, for errors.
const STREAM: &str = "(stream)";

/// The operation on a backup's file, for errors.
const USE: &str = "use the backup";

/// A backup that has not been read yet. It is read once, from its first byte to its last, so it may come from
/// a pipe.
#[must_use = "only `verify` and `restore` read the backup"]
pub struct Backup {
    path: PathBuf,
    reader: BackupReader<Box<dyn Read + Send>>,
    /// The error that has ended the reading. It is clearer than those that follow from it.
    failure: Option<ReadError>,
    accepts_loss: bool,
}

impl Backup {
    /// Opens a file, a pipe or a device.
    ///
    /// # Errors
    /// [`RecoveryError::Io`] if it cannot be opened.
    pub fn open(path: impl AsRef<Path>) -> Result<Self, RecoveryError> {
        let path = path.as_ref();
        let input = fs::open_stream(path).map_err(RecoveryError::io(USE, path))?;
        Ok(Self { path: path.to_owned(), ..Self::from_reader(input) })
    }

    /// Returns the backup that `input` will provide.
    pub fn from_reader(input: impl Read + Send + 'static) -> Self {
        let input: Box<dyn Read + Send> = Box::new(input);
        Self { path: STREAM.into(), reader: BackupReader::new(input), failure: None, accepts_loss: false }
    }

    /// Allows a [restore](Self::restore) although groups are [missing](Manifest::missing). They begin with
    /// the initial state of the program.
    pub fn accept_loss(self) -> Self {
        Self { accepts_loss: true, ..self }
    }

    /// Reads the whole backup, and verifies its hashes. The server that has written it has verified that its
    /// program can decode the states in it.
    ///
    /// # Errors
    /// [`RecoveryError::BackupCorrupt`] if any part of the backup is missing or has changed, or if its
    /// metadata cannot be read. A [restore](Self::restore) refuses the same backups as damaged.
    pub fn verify(mut self) -> Result<Manifest, RecoveryError> {
        let metadata = self.read_metadata();
        let manifest = self.finish()?;
        metadata.map(|_| manifest)
    }

    /// Creates the directory of the first server of a new cluster, which continues with the state in this
    /// backup. The directory `into` must be empty, or not exist. `progress` is called with the number of
    /// bytes of states that were read so far.
    ///
    /// Start a [`Server`](crate::Server) with this directory, and let other servers with empty directories
    /// [join](crate::ServerBuilder::join) it. The servers of the old cluster cannot join the new one. No
    /// server can be started with the directory until the whole backup is verified. If the restore fails or
    /// is interrupted, you can repeat it.
    ///
    /// # Errors
    /// [`RecoveryError`] if the backup is damaged, if it [lacks groups](Self::accept_loss), or if the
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
        // If the backup is damaged, that has caused any other error. Only its end may show this.
        let manifest = self.finish()?;
        let restored = restored?;
        let missing = manifest.list_missing();
        if !missing.is_empty() && !self.accepts_loss {
            return Err(RecoveryError::LossNotAccepted(format!(
                "the restore is not finished, because the backup lacks groups. Use another backup, or accept that they begin empty:{missing}"
            )));
        }
        restored.finish()?;
        Ok(manifest)
    }

    /// Writes the states into the directory `into`, until the backup ends or cannot be read.
    fn restore_groups(
        &mut self,
        into: &Path,
        mut progress: impl FnMut(u64),
    ) -> Result<RestoredCluster, RecoveryError> {
        let (predecessor, last, metadata) = self.read_metadata()?;
        let mut restored = RestoredCluster::begin(into, predecessor)?;
        restored.add_group(GroupId::METADATA, last, |output| output.write_all(&metadata))?;
        while let Some((group, last)) = self.next_group() {
            let added = restored.add_group(group, last, |output| self.copy_state(output, &mut progress));
            // A group that is missing from the backup is left out.
            if self.reader.contents.last != Some(Kind::Error) {
                added?;
            }
        }
        Ok(restored)
    }

    /// Reads the metadata, which come first because the ids of the new replicas depend on them. Returns what
    /// they say about the cluster, their last entry, and their state.
    fn read_metadata(&mut self) -> Result<(Predecessor, EntryId, Vec<u8>), RecoveryError> {
        let mut state = Vec::new();
        let last = match self.next_group() {
            Some((GroupId::METADATA, last)) if self.copy_state(&mut state, |_| {}).is_ok() => last,
            _ => return Err(self.corrupt("it has no metadata")),
        };
        let metadata = read_metadata(&mut &state[..]).map_err(|error| self.corrupt(error))?;
        let free_node = metadata.members.free_node();
        let cluster = self.reader.contents.manifest.cluster;
        Ok((Predecessor { cluster, ancestors: metadata.predecessors, free_node }, last, state))
    }

    /// Returns the group whose state follows, with the last entry in that. Returns `None` at the end and
    /// after an error.
    fn next_group(&mut self) -> Option<(GroupId, EntryId)> {
        while self.reader.contents.last != Some(Kind::Group) {
            self.next_member()?;
        }
        let group = self.reader.contents.manifest.groups.last()?;
        Some((group.id, EntryId::new(group.term, group.index)))
    }

    /// Copies the state of the current group, and reads the member after it. Fails if the state is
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

    /// Returns `None` at the end and after an error.
    fn next_member(&mut self) -> Option<(Kind, Vec<u8>)> {
        if self.failure.is_some() || self.reader.contents.last == Some(Kind::Manifest) {
            return None;
        }
        let (kind, _, content) = self.reader.next().map_err(|error| self.failure = Some(error)).ok()?;
        Some((kind, content))
    }

    /// Reads the rest of the backup. Returns its manifest if all of it was intact.
    fn finish(&mut self) -> Result<Manifest, RecoveryError> {
        while self.next_member().is_some() {}
        let manifest = std::mem::take(&mut self.reader.contents.manifest);
        match self.failure.take() {
            Some(ReadError::Io(error)) => Err(RecoveryError::io(USE, &self.path)(error)),
            Some(ReadError::Corrupt(reason)) => Err(self.corrupt(reason)),
            None if manifest.groups.is_sorted_by(|group, next| group.id < next.id) => Ok(manifest),
            None => Err(self.corrupt("it has two groups with the same id")),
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
