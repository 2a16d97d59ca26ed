//! A server's data directory. `docs/disk-format.md` specifies the file formats.
//!
//! ```text
//! lock            locked while a process uses the directory
//! identity        which server of which cluster this is
//! skips           skipped commands, and promises to wait for a skip decision
//! applying        each replica's applied index, and the call in progress at a crash
//! restoring       exists until an import, a restore or a recovery has finished this directory
//! incarnations    the directory IDs of the other servers
//! arriving/       snapshots that are being received
//! states/         on-disk state machines
//! log/            the log of all groups
//! ```

mod applying;
mod identity;
mod meta_file;
mod predecessor;
mod restored;
mod skips;

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

pub use self::restored::RecoveryError;
pub(crate) use self::{
    applying::{ApplyingFile, Call, CrashLoopDetector},
    identity::{IdentityFile, Stage},
    meta_file::MetaFile,
    predecessor::{Predecessor, changed_membership, initial_snapshot, metadata_command, read_metadata},
    restored::RestoredCluster,
    skips::{GroupSkips, Skips},
};
#[cfg(test)]
pub(crate) use self::{meta_file::Stored, predecessor::example};
use crate::{env::sync_directories_above, error::ServerError, log::FileSystem, state::StateDirs};

/// Entries that a directory may contain and still count as empty. The server leaves them alone. Tools such
/// as Git need them to track an empty directory.
const IGNORED: [&str; 2] = [".keep", ".gitkeep"];

/// Entries allowed in a directory without an `identity` file. A crashed startup may leave them behind.
const BEFORE_IDENTITY: [&str; 3] = ["arriving", "lock", "identity.new"];

/// Creates a data directory if it does not exist. Returns whether it is empty.
fn create(files: &dyn FileSystem, path: &Path) -> io::Result<bool> {
    files.create_directories(path)?;
    let is_empty = files.list(path)?.iter().all(|name| IGNORED.iter().any(|ignored| name.ends_with(ignored)));
    if is_empty {
        // Ignore a failure, which occurs if another user owns the directory, as is common for mounted
        // volumes. The directory's contents are still private.
        let _changed = files.make_private(path);
    }
    Ok(is_empty)
}

/// The data directory of a server. No other process can use it at the same time.
pub(crate) struct DataDir {
    files: Arc<dyn FileSystem>,
    path: PathBuf,
    identity: IdentityFile,
    pub(crate) identity_file: Arc<MetaFile>,
    /// The directory stays locked until all clones are dropped.
    pub(crate) lock: Arc<dyn Send + Sync>,
}

impl DataDir {
    /// Opens the directory, or creates it.
    pub(crate) fn open(files: Arc<dyn FileSystem>, path: &Path) -> Result<Self, ServerError> {
        let path = path.to_owned();
        let failed = |cause| ServerError::Directory { path: path.clone(), cause };
        create(&*files, &path).map_err(failed)?;
        let names = files.list(&path).map_err(failed)?;
        let has_identity = names.contains(&PathBuf::from("identity"));
        if !has_identity && names.contains(&PathBuf::from(restored::MARKER)) {
            return Err(ServerError::DirectoryUnfinished(path));
        }
        if !has_identity && names.contains(&PathBuf::from("log")) {
            let problem =
                "contains a log but no `identity` file (the path is wrong, or the file must be restored)";
            return Err(ServerError::Corrupt { path, problem });
        }
        let foreign = names
            .iter()
            .find(|name| !IGNORED.iter().chain(&BEFORE_IDENTITY).any(|known| name.ends_with(known)));
        if !has_identity && let Some(name) = foreign {
            return Err(ServerError::DirectoryNotEmpty { path, entry: name.clone() });
        }
        files.create_directories(&path.join("arriving")).map_err(failed)?;
        let lock = files.lock(&path).map_err(|error| {
            if error.kind() == io::ErrorKind::WouldBlock {
                ServerError::DirectoryInUse(path.clone())
            } else {
                failed(error)
            }
        })?;
        let identity_file = Arc::new(MetaFile::new(Arc::clone(&files), path.join("identity")));
        let identity = match identity_file.read()? {
            Some(identity) => {
                // The previous process may have died before its last change of the identity was durable.
                files.sync_directory(&path).map_err(failed)?;
                identity
            }
            None => {
                let identity = IdentityFile::new();
                identity_file.write(&identity).map_err(failed)?;
                identity
            }
        };
        // Remove any marker left by an interrupted restore. Otherwise, a later restore would treat it as
        // permission to delete the log.
        let _absent = files.remove(&path.join(restored::MARKER));
        if identity.stage == Stage::New {
            // Fsync the parent directories before the server makes any promise to its peers. Otherwise, the
            // whole directory could vanish after a power failure.
            sync_directories_above(&*files, &path)
                .map_err(|(path, cause)| ServerError::Directory { path, cause })?;
        }
        Ok(Self { files, path, identity, identity_file, lock: lock.into() })
    }

    pub(crate) fn identity(&self) -> &IdentityFile {
        &self.identity
    }

    pub(crate) fn shared_files(&self) -> Arc<dyn FileSystem> {
        Arc::clone(&self.files)
    }

    /// Returns the directories of the on-disk state machines.
    pub(crate) fn states(&self) -> StateDirs {
        StateDirs::new(self.shared_files(), self.join("states"))
    }

    /// Creates an unlinked file on the directory's file system.
    pub(crate) fn scratch_file(&self) -> io::Result<Box<dyn crate::env::File>> {
        let path = self.path.join("arriving").join("scratch");
        // A crash may have left the file behind.
        let _absent = self.files.remove(&path);
        let file = self.files.open(&path, crate::env::OpenMode::CreateNew)?;
        self.files.remove(&path).map(|()| file)
    }

    /// Returns the path of a file or subdirectory.
    pub(crate) fn join(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }

    /// Persists a new lifecycle stage. It is durable when this returns.
    pub(crate) fn set_stage(&mut self, stage: Stage) -> Result<(), ServerError> {
        let identity = IdentityFile { stage, ..self.identity.clone() };
        let failed = |cause| ServerError::Directory { path: self.path.clone(), cause };
        self.identity_file.write(&identity).map_err(failed)?;
        self.identity = identity;
        Ok(())
    }

    /// Checks that the opened log is the one this server used before, or persists its ID if the log is new.
    pub(crate) fn check_log(&mut self, opened: u64) -> Result<(), ServerError> {
        let Stage::Member { info, log } = self.identity.stage.clone() else { return Ok(()) };
        match log {
            None => self.set_stage(Stage::Member { info, log: Some(opened) }),
            Some(log) if log != opened => Err(ServerError::Corrupt {
                path: self.join("log"),
                problem: "is not the log that this server used before, so its data is lost",
            }),
            Some(_) => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use observed_files::Observed;

    /// An earlier process may have created the directory, and crashed before it was durable.
    #[test]
    fn new_server_fsyncs_parent_directories_on_every_start() {
        let (directory, files) = (tempfile::tempdir().unwrap(), Observed::default());
        let path = directory.path().join("data/1");
        for _ in 0..2 {
            DataDir::open(Arc::new(files.clone()), &path).unwrap();
            let syncs = files.take_calls().iter().filter(|call| call.starts_with("sync directory")).count();
            assert!(syncs >= path.ancestors().skip(1).count(), "only {syncs} syncs");
        }
    }

    #[test]
    fn directory_persists_its_identity_and_is_locked_exclusively() {
        let directory = tempfile::tempdir().unwrap();
        let open = || DataDir::open(crate::env::file_system(), &directory.path().join("1"));
        let mut first = open().unwrap();
        assert!(matches!(open(), Err(ServerError::DirectoryInUse(_))));
        first.set_stage(Stage::Removed).unwrap();
        let identity = first.identity().clone();
        drop(first);
        assert_eq!(*open().unwrap().identity(), identity);
    }

    #[test]
    fn corrupt_missing_or_newer_identity_is_an_error() {
        let directory = tempfile::tempdir().unwrap();
        let open = || DataDir::open(crate::env::file_system(), directory.path()).map(drop);
        open().unwrap();
        let identity = directory.path().join("identity");
        let bytes = fs::read(&identity).unwrap();
        let half = bytes.len() / 2;
        for at in (0..64).chain([half - 1]) {
            let mut corrupt = bytes.clone();
            for one in [at, half + at] {
                corrupt[one] ^= 1;
                fs::write(&identity, &corrupt).unwrap();
                DataDir::open(crate::env::file_system(), directory.path())
                    .unwrap()
                    .identity_file
                    .repair(&crate::logging::discard());
                assert_eq!(fs::read(&identity).unwrap(), bytes, "byte {one}");
                corrupt[one] ^= 1;
            }
            (corrupt[at], corrupt[half + at]) = (!bytes[at], !bytes[at]);
            fs::write(&identity, corrupt).unwrap();
            assert!(matches!(open(), Err(ServerError::Corrupt { .. })), "byte {at}");
        }
        for version in 0..=IdentityFile::VERSION {
            fs::write(&identity, meta_file::contents(&[version, 1, 2, 3])).unwrap();
            assert!(matches!(open(), Err(ServerError::Corrupt { .. })), "version {version} is not newer");
        }
        fs::write(&identity, meta_file::contents(&[IdentityFile::VERSION + 1, 1, 2, 3])).unwrap();
        assert!(matches!(open(), Err(ServerError::UnknownFormat(_))));
        fs::remove_file(&identity).unwrap();
        fs::create_dir(directory.path().join("log")).unwrap();
        assert!(matches!(open(), Err(ServerError::Corrupt { .. })));
    }
}
