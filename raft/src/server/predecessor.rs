//! Reads the servers and groups of a cluster from the data of its main group, without running it. A [successor
//! cluster](super::successor) continues with these data.

use std::{
    collections::BTreeMap,
    io::{self, Read, Write},
    path::Path,
    sync::Arc,
};

use serde::{Deserialize, Serialize};

pub(crate) use super::founding::Founders;
use super::{
    address_book::AddressBook,
    catalogue::Catalogue,
    data_directory::{self, Record, Stage},
    directory::Directory,
    error::ServerError,
    machine::{read_register, write_register},
    protocol::Admission,
    register::{Order, Register},
};
use crate::{
    consensus::{Entry, EntryKind, NodeId},
    sessions::{SessionCommand, pass_over_sessions, write_no_sessions},
    state_machine::RestoreError,
    storage::FileSystem,
    util::atomic_file,
};

/// What a successor cluster must know about the old one.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Predecessor {
    /// The id of the old cluster.
    pub(crate) cluster: u64,
    /// A free node id. None of the old servers ever had this id or a greater one.
    pub(crate) free_node: u64,
}

/// The servers and groups of a cluster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Cluster {
    pub(crate) directory: Directory,
    pub(crate) catalogue: Catalogue,
}

/// The content of a directory's file `identity`.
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
pub(crate) fn identity(files: &dyn FileSystem, path: &Path) -> Result<Identity, ServerError> {
    let record = match atomic_file::read(files, &path.join("identity")) {
        Ok(bytes) => data_directory::decode(&bytes, path),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            Err(ServerError::IdentityMissing(path.to_owned()))
        }
        Err(source) => return Err(ServerError::Directory { path: path.to_owned(), source }),
    };
    Ok(match record {
        Ok(Record { stage: Stage::Member { admission, log }, store, .. }) => {
            Identity::Member { admission, store, log }
        }
        Ok(Record { stage: Stage::New | Stage::Bound(_) | Stage::Removed, .. }) => Identity::NoMember,
        Err(ServerError::Damaged(file)) => Identity::Damaged(format!("{} is damaged", file.display())),
        Err(ServerError::IdentityMissing(path)) => {
            Identity::Damaged(format!("the file `identity` in {} is missing", path.display()))
        }
        Err(error) => return Err(error),
    })
}

/// The register of a main group. It applies the commands of the log without the user's state.
pub(crate) struct MainRegister {
    register: Register,
    book: Arc<AddressBook>,
}

impl Predecessor {
    /// Reads the data of the cluster with this id from a snapshot of its main group. Reads only the beginning of the
    /// snapshot.
    ///
    /// # Errors
    /// [`RestoreError`] if this is not a snapshot of a main group.
    pub(crate) fn read(cluster: u64, snapshot: &mut dyn Read) -> Result<Self, RestoreError> {
        let mut register = MainRegister::of(None);
        register.restore(snapshot)?;
        Ok(Self { cluster, free_node: register.cluster().directory.free_node() })
    }
}

impl MainRegister {
    /// Returns the register of a new cluster. If it will be restored from a snapshot, the founders may be unknown.
    pub(crate) fn of(founders: Option<&Founders>) -> Self {
        let directory = founders.map(Directory::founded_by).unwrap_or_default();
        let book = AddressBook::new(NodeId(0), directory.clone(), &BTreeMap::new(), None);
        let book = Arc::new(book);
        Self { register: Register::of_cluster(directory, Arc::clone(&book)), book }
    }

    /// Restores the register from a snapshot of the main group.
    pub(crate) fn restore(&mut self, snapshot: &mut dyn Read) -> Result<(), RestoreError> {
        pass_over_sessions(snapshot)?;
        let register = self.register.decode(&read_register(snapshot)?)?;
        self.register.restore(register);
        Ok(())
    }

    /// Applies the next entry of the log, if it contains a command for the register.
    pub(crate) fn apply(&mut self, entry: &Entry) {
        if entry.kind() != EntryKind::Normal {
            return;
        }
        let Ok(
            SessionCommand::Plain(command)
            | SessionCommand::Apply { command, .. }
            | SessionCommand::Once { command, .. },
        ) = SessionCommand::decode(entry.data())
        else {
            return;
        };
        if let Some(Ok(order)) = Order::decode(&command) {
            let _reply = self.register.carry_out(order);
        }
    }

    /// Returns the current servers and groups.
    pub(crate) fn cluster(&self) -> Cluster {
        Cluster { directory: self.book.directory(), catalogue: self.book.groups.read().clone() }
    }

    /// Writes a snapshot of a main group that has not applied any command yet. It does not contain the user's state,
    /// because that is the initial state of the program.
    pub(crate) fn write_beginning(founders: &Founders, output: &mut dyn Write) -> io::Result<()> {
        write_beginning(&Self::of(Some(founders)).register, output)
    }
}

/// Like [`MainRegister::write_beginning`], for any other group. Its fencing tokens begin with `epoch`.
pub(crate) fn write_beginning_of_group(epoch: u64, output: &mut dyn Write) -> io::Result<()> {
    write_beginning(&Register::of_group(epoch), output)
}

fn write_beginning(register: &Register, output: &mut dyn Write) -> io::Result<()> {
    write_no_sessions(output)?;
    write_register(&register.encode().map_err(io::Error::other)?, output)
}

/// Returns a cluster with this number of servers, and with one group that has replicas on all of them.
#[cfg(test)]
pub(crate) fn example(servers: u64, group: &str) -> (Founders, Cluster) {
    use super::{catalogue::GroupChange, founding::Founder};

    let founder = |number| Founder { address: format!("{number}:1"), store: number, created_ms: 1 };
    let founders = Founders::new((1..=servers).map(founder)).unwrap();
    let mut register = MainRegister::of(Some(&founders));
    let create = GroupChange::Create { name: group.to_owned(), servers: Vec::new(), clock_ms: 1 };
    register.register.carry_out(Order::Groups(create));
    (founders, register.cluster())
}
