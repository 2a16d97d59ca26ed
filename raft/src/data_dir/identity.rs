//! The file `identity`: which server of which cluster a directory belongs to.

use std::{io, path::Path};

use serde::{Deserialize, Serialize};

use super::meta_file;
use crate::{
    env,
    error::ServerError,
    metadata::{Admission, InitialMembers},
    storage::FileSystem,
};

/// The content of the file `identity`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct IdentityFile {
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
    /// It has committed itself to create this cluster, and no other.
    Bound(InitialMembers),
    /// It belongs to a cluster.
    Member {
        admission: Admission,
        /// The id of its log. `None` until the log was created.
        log: Option<u64>,
    },
    /// It was removed from its cluster.
    Removed,
}

impl IdentityFile {
    /// Returns the identity of a new directory.
    pub(super) fn new() -> Self {
        Self { store: env::random_u64(), created_ms: env::unix_millis(), stage: Stage::New }
    }

    pub(super) fn write(&self, files: &dyn FileSystem, directory: &Path) -> io::Result<()> {
        meta_file::write(files, &directory.join("identity"), self)
    }
}

/// What the file `identity` says about a directory that is not opened.
pub(crate) enum Identity {
    Member {
        admission: Admission,
        /// The random number that identifies the directory.
        store: u64,
        /// The id of its log. `None` until the log was created.
        log: Option<u64>,
    },
    /// The server does not belong to a cluster.
    NoMember,
    /// The file is damaged, or it is missing although there is a log.
    Damaged(String),
}

/// Reads the identity of the server whose directory is at `path`. Does not change anything.
///
/// # Errors
/// [`ServerError`] if the file cannot be read, or was written by a later version.
pub(crate) fn read_identity(files: &dyn FileSystem, path: &Path) -> Result<Identity, ServerError> {
    Ok(match meta_file::read(files, &path.join("identity")) {
        Ok(Some(IdentityFile { stage: Stage::Member { admission, log }, store, .. })) => {
            Identity::Member { admission, store, log }
        }
        Ok(Some(_)) => Identity::NoMember,
        Ok(None) => Identity::Damaged(format!("the file `identity` in {} is missing", path.display())),
        Err(ServerError::Damaged(file)) => Identity::Damaged(format!("{} is damaged", file.display())),
        Err(error) => return Err(error),
    })
}
