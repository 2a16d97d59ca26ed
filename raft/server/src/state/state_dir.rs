//! Manages the directories of a server's on-disk state machines.
//!
//! ```text
//! states/7-4294967298/              the state of group 7's replica 4294967298, in an application-defined format
//! states/7-4294967298.unfinished    exists while the state in that directory is incomplete (until its first sync)
//! states/7-4294967298-temporary-0/  a copy that is restored to verify a backup
//! states/0-0-temporary-1/           the initial state of a group that is being created
//! ```

use std::{
    io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use crate::{
    consensus::NodeId,
    env::{PerProcess, sync_directories_above},
    group::GroupId,
    log::FileSystem,
    util::{atomic_file, resource_errors::wait_for_descriptor},
};

/// The parent of all state machine directories on a server.
#[derive(Clone)]
pub struct StateDirs {
    pub(super) files: Arc<dyn FileSystem>,
    path: PathBuf,
}

/// One replica's state machine directory.
#[derive(Clone)]
pub struct StateDir {
    pub(super) states: StateDirs,
    group: GroupId,
    pub(crate) path: PathBuf,
    /// A marker file. While it exists, the state in the directory is incomplete.
    unfinished: PathBuf,
}

/// An empty sibling directory of a [`StateDir`], removed on drop.
pub(super) struct TemporaryDirectory {
    pub(super) files: Arc<dyn FileSystem>,
    pub(super) path: PathBuf,
}

impl StateDirs {
    /// Uses the directory at `path`, which need not exist yet.
    #[must_use]
    pub(crate) fn new(files: Arc<dyn FileSystem>, path: PathBuf) -> Self {
        Self { files, path }
    }

    /// Returns a replica's state machine directory.
    #[must_use]
    pub(crate) fn dir(&self, group: GroupId, node: NodeId) -> StateDir {
        let path = self.path.join(format!("{}-{}", group.0, node.0));
        let unfinished = path.with_extension("unfinished");
        StateDir { states: self.clone(), group, path, unfinished }
    }

    /// Creates a temporary directory for a group that does not exist yet.
    pub(super) fn temporary_directory(&self) -> io::Result<TemporaryDirectory> {
        self.dir(GroupId::METADATA, NodeId(0)).temporary_directory()
    }

    /// Removes the [temporary directories](Self::temporary_directory) that an earlier process has left.
    pub(crate) fn remove_temporary(&self) -> io::Result<()> {
        self.remove(GroupId::METADATA, None)
    }

    /// Removes all of a group's state machine directories except `kept`.
    pub(crate) fn remove(&self, group: GroupId, kept: Option<&Path>) -> io::Result<()> {
        let names = match self.files.list(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            names => names?,
        };
        let beginning = format!("{}-", group.0);
        for name in names.iter().filter(|name| name.to_string_lossy().starts_with(&beginning)) {
            let path = self.path.join(name);
            if kept.is_some_and(|kept| kept == path.with_extension("")) {
                continue;
            }
            if name.extension().is_some() {
                self.files.remove(&path)?;
            } else {
                self.files.remove_directory(&path)?;
            }
        }
        Ok(())
    }
}

impl StateDir {
    /// Creates the directory if it does not exist, and empties it if its state is not marked as
    /// [complete](Self::finish). Returns whether the directory holds a complete state.
    pub(super) fn enter(&self) -> io::Result<bool> {
        let Self { states: StateDirs { files, .. }, group, .. } = self;
        files.create_directories(&self.path)?;
        // The log relies on the state in the directory, so the directory must survive a power failure.
        sync_directories_above(&**files, &self.path).map_err(|(_, error)| error)?;
        // A replica that returns to this server is a new node, and must not reuse an earlier replica's state.
        self.states.remove(*group, Some(&self.path))?;
        let is_complete = self.is_complete()?;
        if !is_complete {
            self.empty()?;
        }
        Ok(is_complete)
    }

    /// Returns whether the directory exists and holds a [complete](Self::finish) state.
    pub(crate) fn is_complete(&self) -> io::Result<bool> {
        let names = match wait_for_descriptor(|| self.states.files.list(&self.states.path)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
            names => names?,
        };
        let exists = |path: &Path| names.iter().any(|name| Some(name.as_os_str()) == path.file_name());
        Ok(exists(&self.path) && !exists(&self.unfinished) && self.has_files()?)
    }

    pub(super) fn has_files(&self) -> io::Result<bool> {
        let names = wait_for_descriptor(|| self.states.files.list(&self.path))?;
        Ok(!names.is_empty())
    }

    /// Empties the directory and marks its state as incomplete until [`finish`](Self::finish) is called. If
    /// the process exits before then, [`enter`](Self::enter) empties the directory again.
    pub(super) fn empty(&self) -> io::Result<()> {
        let files = &self.states.files;
        wait_for_descriptor(|| atomic_file::write(&**files, &self.unfinished, &[]))?;
        // Keep the directory itself, which may be a mount point or a link to another volume.
        wait_for_descriptor(|| files.clear_directory(&self.path))?;
        self.sync()
    }

    /// Marks the directory, if it exists, to be emptied by the next [`enter`](Self::enter).
    pub(crate) fn discard(&self) -> io::Result<()> {
        match self.states.files.list(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            _ => atomic_file::write(&*self.states.files, &self.unfinished, &[]),
        }
    }

    /// Marks the state in the directory as complete.
    pub(super) fn finish(&self) -> io::Result<()> {
        self.states.files.remove(&self.unfinished)?;
        wait_for_descriptor(|| self.states.files.sync_directory(&self.states.path))
    }

    /// Creates a temporary directory. If the process exits without removing it,
    /// [`enter`](Self::enter) cleans it up.
    pub(super) fn temporary_directory(&self) -> io::Result<TemporaryDirectory> {
        // Several backups may be written at the same time.
        static CREATED: PerProcess<AtomicU64> = PerProcess::new();
        let mut path = self.path.clone().into_os_string();
        path.push(format!("-temporary-{}", CREATED.get().fetch_add(1, Ordering::Relaxed)));
        let directory = TemporaryDirectory { files: Arc::clone(&self.states.files), path: path.into() };
        directory.files.create_directories(&directory.path)?;
        Ok(directory)
    }

    /// Fsyncs the directory to make its entries durable, because not every database does so itself.
    pub(super) fn sync(&self) -> io::Result<()> {
        wait_for_descriptor(|| self.states.files.sync_directory(&self.path))
    }
}

impl Drop for TemporaryDirectory {
    fn drop(&mut self) {
        // A failure only wastes disk space until the replica restarts.
        let _removed = self.files.remove_directory(&self.path);
    }
}
