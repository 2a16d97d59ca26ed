//! Backups of a cluster. A backup is a single file with the whole state, from which a new cluster can be started.
//!
//! ```no_run
//! use std::time::Duration;
//!
//! use quorate::{Replicated, Server, backup};
//!
//! # fn example<R: Replicated>(server: &Server<R>) -> Result<(), Box<dyn std::error::Error>> {
//! // On any server, while the cluster works.
//! server.backup("queue.backup").wait(Duration::from_secs(600))?;
//!
//! // Anywhere. This has read all of the file, and checked it.
//! let backup = backup::open("queue.backup")?;
//! println!("{backup}");
//!
//! // On the first server of a new cluster, before that is started.
//! backup.restore("data/1", |_| {})?;
//! # Ok(())
//! # }
//! ```
//!
//! [The guide](crate::guide::recovery) explains how to take backups regularly, and how to restore one.
//! `docs/backup-format.md` specifies the file format.

mod error;
mod records;
mod summary;
#[cfg(test)]
mod tests;
mod writer;

use std::{
    fmt,
    io::{self, BufReader, Read},
    path::{Path, PathBuf},
    sync::Arc,
};

pub use self::{
    error::BackupError,
    summary::{ClusterSummary, GroupSummary, Progress, Summary},
};
use self::{
    records::{HEADER_BYTES, Kind, PREFIX_BYTES, RecordError, Records},
    summary::Contents,
};
pub(crate) use self::{
    summary::Missing,
    writer::{BackupWriter, Failure, copy, save},
};
use crate::{
    consensus::{EntryId, SnapshotWriter},
    data_dir::{Predecessor, RestoredCluster, read_metadata},
    env::{file_system, fs::File, sync::Mutex},
};

/// A complete backup file, which was verified when it was opened. Its `Display` implementation prints the contents as a
/// table.
#[derive(Debug)]
pub struct Backup {
    path: PathBuf,
    summary: Summary,
    /// The position of each group's state.
    places: Vec<Place>,
}

/// A position between two records of the file.
#[derive(Clone, Copy, Debug)]
struct Place {
    offset: u64,
    /// The checksum of the record before it.
    chain: u32,
}

/// Opens a backup and verifies all of its checksums. The server that has written it has verified that its program can
/// decode the states in it.
///
/// # Errors
/// Returns [`BackupError::Damaged`] if any part of the file is missing or has changed.
pub fn open(path: impl AsRef<Path>) -> Result<Backup, BackupError> {
    let path = path.as_ref().to_owned();
    let scanned = File::open(&path).map_err(RecordError::from).and_then(|file| scan(BufReader::new(file)));
    match scanned {
        Ok((summary, places)) => Ok(Backup { path, summary, places }),
        Err(error) => Err(failed(&path, error)),
    }
}

/// Reads a whole backup. Returns its summary, and the position of each group's state.
fn scan(stream: impl Read) -> Result<(Summary, Vec<Place>), RecordError> {
    let mut records = Records::open(stream)?;
    let (mut contents, mut offset, mut places) = (Contents::default(), PREFIX_BYTES as u64, Vec::new());
    while !contents.is_complete() {
        let (kind, content) = records.next()?;
        contents.add(kind, &content)?;
        offset += (HEADER_BYTES + content.len()) as u64;
        match kind {
            Kind::Group => places.push(Place { offset, chain: records.chain() }),
            Kind::Missing => drop(places.pop()),
            Kind::Cluster | Kind::State | Kind::Complete | Kind::End => {}
        }
    }
    if !records.is_at_end()? {
        return Err(RecordError::Damaged("something follows its end"));
    }
    let mut summary = contents.into_summary();
    let mut groups: Vec<_> = summary.groups.into_iter().zip(places).collect();
    groups.sort_by_key(|(group, _)| group.group);
    (summary.groups, places) = groups.into_iter().unzip();
    Ok((summary, places))
}

impl Backup {
    /// Returns a summary of the contents.
    #[must_use]
    pub fn summary(&self) -> &Summary {
        &self.summary
    }

    /// Creates the directory of the first server of a new cluster, which continues with the state in this backup. The
    /// directory `into` must be empty, or not exist.
    ///
    /// Start a [`Server`](crate::Server) with this directory, and let other servers with empty directories
    /// [join](crate::ServerBuilder::join) it. The servers of the old cluster cannot join the new one. If the restore
    /// fails or is interrupted, no server can be started with the directory, and you can repeat the restore. Groups that
    /// are [missing](Summary::missing) begin with the initial state of the program.
    ///
    /// # Errors
    /// Returns a [`BackupError`] if the file has changed since it was opened, or if the directory cannot be written.
    pub fn restore(
        &self,
        into: impl AsRef<Path>,
        progress: impl FnMut(Progress) + Send + 'static,
    ) -> Result<(), BackupError> {
        let predecessor = self.predecessor()?;
        let mut successor = RestoredCluster::begin(file_system(), into.as_ref(), predecessor)?;
        let groups_total = self.places.len() as u64;
        let meter =
            Arc::new(Mutex::new(Meter { at: Progress { groups_total, ..Progress::default() }, progress }));
        for (group, place) in self.summary.groups.iter().zip(&self.places) {
            let (path, place, meter) = (self.path.clone(), *place, Arc::clone(&meter));
            let write: SnapshotWriter = Box::new(move |output| {
                meter.lock().advance(|at| at.groups += 1);
                let mut state = State::open(&path, place)?;
                while let Some(piece) = state.next()? {
                    output.write_all(&piece)?;
                    meter.lock().advance(|at| at.bytes += piece.len() as u64);
                }
                Ok(())
            });
            successor.add_group(group.group, EntryId::new(group.term, group.index), write)?;
        }
        successor.finish()?;
        Ok(())
    }

    /// Returns the data about the old cluster that the new one needs.
    fn predecessor(&self) -> Result<Predecessor, BackupError> {
        let failed = |error| failed(&self.path, error);
        let first = self.places.first().ok_or_else(|| failed(RecordError::Damaged("it has no metadata")))?;
        let mut state = State::open(&self.path, *first).map_err(|error| failed(error.into()))?;
        let metadata = read_metadata(&mut state)
            .map_err(|error| BackupError::Damaged { path: self.path.clone(), reason: error.to_string() })?;
        Ok(Predecessor { cluster: self.summary.cluster.cluster, free_node: metadata.members.free_node() })
    }
}

impl fmt::Display for Backup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.summary.fmt(f)
    }
}

fn failed(path: &Path, error: RecordError) -> BackupError {
    let path = path.to_owned();
    match error {
        RecordError::Io(source) => BackupError::File { path, source },
        RecordError::NoBackup | RecordError::Version(_) | RecordError::Damaged(_) => {
            BackupError::Damaged { path, reason: error.to_string() }
        }
    }
}

/// Reports the progress of a restore.
struct Meter<P> {
    at: Progress,
    progress: P,
}

impl<P: FnMut(Progress)> Meter<P> {
    fn advance(&mut self, by: impl FnOnce(&mut Progress)) {
        by(&mut self.at);
        (self.progress)(self.at);
    }
}

/// Reads the state of one group, and verifies it again.
struct State {
    records: Records<BufReader<File>>,
    piece: Vec<u8>,
    /// The number of bytes of the current piece that were already returned.
    taken: usize,
}

impl State {
    fn open(path: &Path, place: Place) -> io::Result<Self> {
        let mut file = File::open(path)?;
        file.set_position(place.offset);
        Ok(Self { records: Records::resume(BufReader::new(file), place.chain), piece: Vec::new(), taken: 0 })
    }

    /// Returns the next piece, or `None` at the end.
    fn next(&mut self) -> io::Result<Option<Vec<u8>>> {
        match self.records.next() {
            Ok((Kind::State, piece)) => Ok(Some(piece)),
            Ok((Kind::Complete, _)) => Ok(None),
            Ok(_) => Err(io::Error::other("the backup file has changed since it was opened")),
            Err(RecordError::Io(error)) => Err(error),
            Err(error) => Err(io::Error::other(error)),
        }
    }
}

impl Read for State {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.taken == self.piece.len() {
            match self.next()? {
                Some(piece) => (self.piece, self.taken) = (piece, 0),
                None => return Ok(0),
            }
        }
        let read = self.piece[self.taken..].len().min(buffer.len());
        buffer[..read].copy_from_slice(&self.piece[self.taken..self.taken + read]);
        self.taken += read;
        Ok(read)
    }
}
