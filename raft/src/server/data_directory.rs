//! The data directory of a server, and the file `identity` in it.
//!
//! ```text
//! lock            held by the process that runs the server
//! identity        which server of which cluster this is
//! versions        which versions of the states the program has to know: see `super::versions`
//! skipped         commands that are skipped because they panic: see `super::skipping`
//! incarnations    the stores that the other servers are known by
//! arriving/       snapshots on their way here
//! states/         states that are durable by themselves: see `crate::typed::place`
//! log/            the log: see `crate::storage`
//! ```
//!
//! `identity` contains a CRC-32 of the rest of the file (4 bytes, little-endian), and then an
//! [encoded](super::codec) [`Record`]. The file is always replaced as a whole, so that after a crash it is
//! either the old or the new one.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use serde::{Deserialize, Serialize};

use super::{codec, error::ServerError, founding::Founders, protocol::Admission, versions::Versions};
use crate::{
    env::{random_u64, unix_millis},
    storage::{FileSystem, sync_directories_above},
    typed::States,
    util::atomic_file,
};

/// The data directory of a server. No other process can use it at the same time.
pub(crate) struct DataDirectory {
    files: Arc<dyn FileSystem>,
    path: PathBuf,
    record: Record,
    _lock: Box<dyn Send + Sync>,
}

/// The identity of a server.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Record {
    /// A random number that was chosen when the directory was first used. If a server has another number than before,
    /// it has lost its data.
    pub(crate) store: u64,
    /// When the directory was first used, in milliseconds since 1970.
    pub(crate) created_ms: u64,
    pub(crate) stage: Stage,
}

/// The stages in the life of a server.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Stage {
    /// It does not belong to a cluster, and has not committed itself to one.
    New,
    /// It has committed itself to found this cluster, and no other.
    Bound(Founders),
    /// It belongs to a cluster.
    Member {
        admission: Admission,
        /// The id of its log. `None` until the log was created.
        log: Option<u64>,
    },
    /// It was removed from its cluster.
    Removed,
}

impl DataDirectory {
    #[cfg(test)]
    pub(crate) fn open(path: PathBuf) -> Result<Self, ServerError> {
        Self::open_in(crate::env::file_system(), path, new_record)
    }

    /// Opens the directory, or creates it. `new_record` returns the record for a new directory.
    pub(crate) fn open_in(
        files: Arc<dyn FileSystem>,
        path: PathBuf,
        new_record: impl FnOnce() -> io::Result<Record>,
    ) -> Result<Self, ServerError> {
        let failed = |source| ServerError::Directory { path: path.clone(), source };
        files.create_directories(&path.join("arriving")).map_err(failed)?;
        let lock = files.lock(&path.join("lock")).map_err(|error| {
            if error.kind() == io::ErrorKind::WouldBlock {
                ServerError::InUse(path.clone())
            } else {
                failed(error)
            }
        })?;
        let record = match atomic_file::read(&*files, &path.join("identity")) {
            Ok(bytes) => decode(&bytes, &path)?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                if files.list(&path).map_err(failed)?.contains(&PathBuf::from("log")) {
                    // If the file is missing but there is a log, the server must not start as a new one.
                    return Err(ServerError::IdentityMissing(path));
                }
                let record = new_record().map_err(failed)?;
                write(&*files, &path, &record).map_err(failed)?;
                record
            }
            Err(error) => return Err(failed(error)),
        };
        if record.stage == Stage::New {
            // Sync the parent directories before the server makes any promise to the others. Otherwise the whole
            // directory could disappear after a power failure.
            sync_directories_above(&*files, &path)
                .map_err(|(path, source)| ServerError::Directory { path, source })?;
        }
        Ok(Self { files, path, record, _lock: lock })
    }

    pub(crate) fn record(&self) -> &Record {
        &self.record
    }

    /// Returns the path of a file or folder in the directory.
    pub(crate) fn join(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }

    /// Returns the directory for states that are durable by themselves.
    pub(crate) fn states(&self) -> States {
        States::new(Arc::clone(&self.files), self.join("states"))
    }

    /// Returns the versions of the states that the server has promised to know.
    pub(crate) fn versions(&self) -> Result<Versions, ServerError> {
        Versions::open(Arc::clone(&self.files), self.join("versions"))
    }

    /// Returns the error for a failed write to the directory.
    pub(crate) fn failed(&self, source: io::Error) -> ServerError {
        ServerError::Directory { path: self.path.clone(), source }
    }

    /// Stores the next stage. It is durable when this returns.
    pub(crate) fn enter(&mut self, stage: Stage) -> Result<(), ServerError> {
        let record = Record { stage, ..self.record.clone() };
        write(&*self.files, &self.path, &record).map_err(|source| self.failed(source))?;
        self.record = record;
        Ok(())
    }
}

pub(super) fn new_record() -> io::Result<Record> {
    let store = random_u64();
    Ok(Record { store, created_ms: unix_millis(), stage: Stage::New })
}

/// Writes `record` into the directory at `path`.
pub(super) fn write(files: &dyn FileSystem, path: &Path, record: &Record) -> io::Result<()> {
    let record = codec::encode(record).map_err(io::Error::other)?;
    atomic_file::write(files, &path.join("identity"), &atomic_file::with_checksum(&record))
}

/// Decodes the file `identity` of the directory at `path`.
pub(super) fn decode(bytes: &[u8], path: &Path) -> Result<Record, ServerError> {
    let damaged = || ServerError::Damaged(path.join("identity"));
    let record = atomic_file::check(bytes).ok_or_else(damaged)?;
    // The checksum is right, so another release has written these bytes.
    codec::decode(record).map_err(|_| ServerError::Newer(path.to_owned()))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_directory_keeps_what_the_server_is_and_belongs_to_one_process() {
        let directory = tempfile::tempdir().unwrap();
        let open = || DataDirectory::open(directory.path().join("1"));
        let mut first = open().unwrap();
        assert!(matches!(open(), Err(ServerError::InUse(_))));
        first.enter(Stage::Removed).unwrap();
        let record = first.record().clone();
        drop(first);
        assert_eq!(*open().unwrap().record(), record);
    }

    #[test]
    fn a_damaged_missing_or_newer_identity_is_no_new_server() {
        let directory = tempfile::tempdir().unwrap();
        let open = || DataDirectory::open(directory.path().to_owned()).map(drop);
        open().unwrap();
        let identity = directory.path().join("identity");
        let bytes = fs::read(&identity).unwrap();
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            fs::write(&identity, damaged).unwrap();
            assert!(matches!(open(), Err(ServerError::Damaged(_))), "byte {at}");
        }
        fs::write(&identity, atomic_file::with_checksum(&[2, 1, 2, 3])).unwrap();
        assert!(matches!(open(), Err(ServerError::Newer(_))));
        fs::remove_file(&identity).unwrap();
        fs::create_dir(directory.path().join("log")).unwrap();
        assert!(matches!(open(), Err(ServerError::IdentityMissing(_))));
    }
}
