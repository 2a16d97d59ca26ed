//! The faults that can happen, and when they happen.

use std::io;

/// The operations of a file system: the methods of [`FileSystem`](quorate::log::FileSystem) and
/// [`File`](quorate::log::File).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Operation {
    /// Creating directories.
    CreateDirectories,
    /// Listing a directory.
    List,
    /// Opening or creating a file.
    Open,
    /// Renaming a file.
    Rename,
    /// Removing a file.
    Remove,
    /// Making the names in a directory durable.
    SyncDirectory,
    /// Locking a file.
    Lock,
    /// Reading from a file.
    Read,
    /// Writing to a file.
    Write,
    /// Making a file's contents durable.
    SyncData,
    /// Making a file's contents and attributes durable.
    SyncAll,
    /// Asking for a file's size.
    Size,
    /// Truncating or extending a file.
    SetSize,
}

impl Operation {
    /// All operations.
    pub const ALL: [Self; 13] = [
        Self::CreateDirectories,
        Self::List,
        Self::Open,
        Self::Rename,
        Self::Remove,
        Self::SyncDirectory,
        Self::Lock,
        Self::Read,
        Self::Write,
        Self::SyncData,
        Self::SyncAll,
        Self::Size,
        Self::SetSize,
    ];

    /// Returns whether the operation needs a new file descriptor. Syncing a directory does not, because a log
    /// keeps its directory open.
    #[must_use]
    pub const fn takes_descriptor(self) -> bool {
        matches!(self, Self::List | Self::Open | Self::Lock)
    }
}

/// The faults that can happen to an operation.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Fault {
    /// The power fails during the operation. This operation fails, and so do all later ones until
    /// [`restart`](super::SimulatedFileSystem::restart).
    Crash,
    /// The device fails (EIO). If it was a write, some of the first bytes may be written. If it was the sync
    /// of a file, some pages have reached the disk and the others never will: the kernel marks them as clean,
    /// so the next sync reports success. If it was the sync of a directory, some names are durable, and the
    /// others become durable with the next sync.
    Broken,
    /// The disk is full (ENOSPC), and nothing was done.
    NoSpace,
    /// The process has no file descriptor left (EMFILE), and nothing was done. It only happens to operations
    /// that need one, see [`Operation::takes_descriptor`].
    NoDescriptors,
    /// A signal has interrupted the operation (EINTR), and nothing was done.
    Interrupted,
    /// A read or write transfers only some of the bytes, at least one, and returns how many. Other operations
    /// are not affected.
    Short,
}

impl Fault {
    /// Returns the error that the operation returns.
    pub(super) fn error(self) -> io::Error {
        match self {
            Self::Crash => {
                io::Error::other("the simulated machine has crashed: restart it, and open the files again")
            }
            Self::Broken => io::Error::other("simulated input/output error"),
            Self::NoSpace => io::Error::new(io::ErrorKind::StorageFull, "the simulated disk is full"),
            Self::NoDescriptors => quorate::internals::env::out_of_descriptors_error(),
            Self::Interrupted | Self::Short => {
                io::Error::new(io::ErrorKind::Interrupted, "a simulated signal interrupted the operation")
            }
        }
    }
}

/// A fault, and the operations that it happens to.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rule {
    pub(super) when: When,
    pub(super) fault: Fault,
}

/// The condition of a [`Rule`].
#[derive(Clone, Copy, Debug)]
pub(super) enum When {
    /// The operation with this number, counted from 1.
    At(u64),
    /// A random one of this many operations of a kind.
    OneIn(Operation, u32),
    /// Only the next operation of a kind.
    Next(Operation),
}
