//! State that survives a process kill. The OS keeps running, so no fsync is needed.

use std::path::{Path, PathBuf};
use std::{fs, io};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::store::Store;

/// State that must be persisted before it becomes visible to other processes.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Memory {
    pub(crate) epoch: usize,
    pub(crate) store: Option<Store>,
    pub(crate) handing_over: Option<Value>,
}

/// The file that holds the persistent state.
pub(crate) struct MemoryFile {
    path: PathBuf,
    saved: Vec<u8>,
}

impl MemoryFile {
    pub(crate) fn in_directory(directory: &Path) -> Self {
        Self { path: directory.join("memory.json"), saved: Vec::new() }
    }

    /// Loads the state saved by an earlier process, if any.
    pub(crate) fn load(&self) -> io::Result<Option<Memory>> {
        match fs::read(&self.path) {
            Ok(bytes) => Ok(serde_json::from_slice(&bytes)?),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Stores the data atomically: the file always has either the old or the new contents.
    pub(crate) fn save(&mut self, memory: &Memory) -> io::Result<()> {
        let bytes = serde_json::to_vec(memory)?;
        if bytes != self.saved {
            let unfinished = self.path.with_extension("tmp");
            fs::write(&unfinished, &bytes)?;
            fs::rename(&unfinished, &self.path)?;
            self.saved = bytes;
        }
        Ok(())
    }
}
