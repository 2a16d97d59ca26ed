//! Injectable disk faults and their triggers.

use std::io;

/// The operations of a file system: the methods of [`FileSystem`](quorate_env::FileSystem) and
/// [`File`](quorate_env::File).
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
    /// Fsyncing a directory to make its entries durable.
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
    /// Querying a file's size.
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

/// A fault that can be injected into an operation.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Fault {
    /// The power fails during the operation. This operation fails, and so do all later ones until
    /// [`restart`](super::SimulatedFileSystem::restart).
    Crash,
    /// The device fails (EIO). A failed write may still write a prefix of the data. A failed file fsync
    /// persists some pages and permanently drops the others: the kernel marks them clean, so the next fsync
    /// reports success. A failed directory fsync persists some entries, and the next fsync persists the rest.
    IoError,
    /// The disk is full (ENOSPC). The operation has no effect.
    NoSpace,
    /// The process is out of file descriptors (EMFILE). The operation has no effect. Only applies to
    /// operations that need a file descriptor; see [`Operation::takes_descriptor`].
    NoDescriptors,
    /// A signal interrupts the operation (EINTR), which has no effect.
    Interrupted,
    /// A short read or write, which transfers at least one byte and returns the count. Other operations are
    /// not affected.
    Short,
}

impl Fault {
    /// Returns the I/O error that this fault causes.
    pub(super) fn error(self) -> io::Error {
        match self {
            Self::Crash => {
                io::Error::other("the simulated machine has crashed: restart it, and open the files again")
            }
            Self::IoError => io::Error::other("simulated input/output error"),
            Self::NoSpace => io::Error::new(io::ErrorKind::StorageFull, "the simulated disk is full"),
            Self::NoDescriptors => quorate_env::out_of_descriptors_error(),
            Self::Interrupted | Self::Short => {
                io::Error::new(io::ErrorKind::Interrupted, "a simulated signal interrupted the operation")
            }
        }
    }
}

/// A fault and its trigger.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rule {
    pub(super) when: When,
    pub(super) fault: Fault,
}

/// The condition that triggers a [`Rule`].
#[derive(Clone, Copy, Debug)]
pub(super) enum When {
    /// Triggers on the operation with this sequence number. The first operation is number 1.
    At(u64),
    /// Triggers on each operation of this kind with probability 1/n, where n is the second field.
    OneIn(Operation, u32),
    /// Triggers once, on the next operation of this kind.
    Next(Operation),
}
