//! An in-memory file system that can simulate crashes, I/O errors, a full disk, and corruption.
//!
//! [`SimulatedFileSystem`] implements [`FileSystem`](quorate_env::FileSystem) and provides only the
//! guarantees that the trait requires. For each file, it keeps the **durable** bytes and the versions of each
//! page (4 KiB) written since the last fsync. For each directory, it keeps the durable entries and all
//! creations, renames and removals since the last fsync. After a power failure, an unsynced page may have its
//! old contents, any later version, or a mix of their sectors (512 bytes). The outcome is chosen
//! independently for each page, file size and directory entry.
//!
//! The file system lives in the memory of a single process. To test by killing and restarting real processes,
//! use the `lose-unsynced` feature of `maelstrom-adapter`.
//!
//! | to test what happens if | use |
//! |---|---|
//! | the power fails at any moment | [`fail_at`](SimulatedFileSystem::fail_at) with [`Fault::Crash`], then [`restart`](SimulatedFileSystem::restart) |
//! | only the process dies | [`restart_processes`](SimulatedFileSystem::restart_processes) |
//! | a device fails, or a call is interrupted | [`fail_at`](SimulatedFileSystem::fail_at), [`fail_next`](SimulatedFileSystem::fail_next), [`fail_each`](SimulatedFileSystem::fail_each), [`fail_some`](SimulatedFileSystem::fail_some) |
//! | an fsync fails and the next one succeeds | [`Fault::IoError`] on an fsync: the dropped pages stay lost |
//! | the disk is full | [`set_capacity`](SimulatedFileSystem::set_capacity) |
//! | a process has no file descriptors left | [`withhold_descriptors`](SimulatedFileSystem::withhold_descriptors) |
//! | data on the disk is corrupted | [`flip_bit`](SimulatedFileSystem::flip_bit), [`zero_page`](SimulatedFileSystem::zero_page), [`make_unreadable`](SimulatedFileSystem::make_unreadable) |
//! | the same crash has a different outcome | [`fork`](SimulatedFileSystem::fork) before the restart |
//!
//! # Example: crash at every operation
//!
//! This test crashes a program at every operation. The program keeps a counter in a file. After each crash,
//! the file must have the last synced value or a later one:
//!
//! ```
//! use std::{io, path::Path};
//! # extern crate quorate_simulated_os as quorate_simulator;
//! # mod quorate { pub use quorate_env as log; }
//! use quorate::log::{FileSystem, OpenMode};
//! use quorate_simulator::disk::{Fault, SimulatedFileSystem};
//!
//! /// Writes a temporary file and renames it over the old one.
//! fn save(files: &dyn FileSystem, count: u8) -> io::Result<()> {
//!     let (new, counter) = (Path::new("/data/counter.new"), Path::new("/data/counter"));
//!     let _ = files.remove(new); // left behind by a crash
//!     let file = files.open(new, OpenMode::CreateNew)?;
//!     file.write_at(&[count], 0)?;
//!     file.sync_data()?; // without this line, a crash can leave an empty counter
//!     files.rename(new, counter)?;
//!     files.sync_directory(Path::new("/data"))
//! }
//!
//! fn load(files: &dyn FileSystem) -> io::Result<u8> {
//!     let mut count = [0];
//!     let read = files.open(Path::new("/data/counter"), OpenMode::Read)?.read_at(&mut count, 0)?;
//!     assert_eq!(read, 1, "the counter is empty");
//!     Ok(count[0])
//! }
//!
//! for seed in 0..20 {
//!     for operation in 1.. {
//!         let files = SimulatedFileSystem::new(seed);
//!         files.create_directories(Path::new("/data"))?;
//!         files.sync_directory(Path::new("/"))?;
//!         save(&files, 1)?;
//!         files.fail_at(files.statistics().operations() + operation, Fault::Crash);
//!         let outcome = save(&files, 2);
//!         files.restart();
//!         files.stop_failing();
//!         match outcome {
//!             Ok(()) => assert_eq!(load(&files)?, 2, "an acknowledged write is durable"),
//!             Err(_) => assert!(matches!(load(&files)?, 1 | 2), "the old count, or the new one"),
//!         }
//!         if outcome.is_ok() {
//!             break; // every crash point is covered
//!         }
//!     }
//! }
//! # io::Result::Ok(())
//! ```

mod content;
mod fault;
mod machine;
mod moves;
mod names;
mod operations;
mod pages;
mod statistics;

use std::{
    fmt, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::Mutex;
use rand::SeedableRng;
use rand_pcg::Pcg64Mcg;

pub use fault::{Fault, Operation};
pub use statistics::Statistics;

use content::Content;
use fault::{Rule, When};
use machine::Machine;
use names::Target;
use pages::PAGE_BYTES;

/// An in-memory file system that can simulate crashes, I/O errors, a full disk, and corruption. See the
/// [module documentation](self).
///
/// Clones share the same disk, so a test and the code under test can each hold one. They are thread-safe.
/// Faults depend only on the seed and the call order. All paths are resolved from the root directory, which
/// always exists.
#[derive(Clone)]
pub struct SimulatedFileSystem {
    machine: Arc<Mutex<Machine>>,
}

impl fmt::Debug for SimulatedFileSystem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SimulatedFileSystem").finish_non_exhaustive()
    }
}

/// The outcome for unsynced data in a power failure.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Unsynced {
    /// All unsynced data is lost.
    Lost,
    /// All unsynced data survives.
    Kept,
    /// Each page, file size and directory entry randomly ends up in its old, new or an intermediate state.
    Random,
}

impl SimulatedFileSystem {
    /// Creates an empty disk with no size limit and no faults. `seed` determines all random choices.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self { machine: Arc::new(Mutex::new(Machine::new(seed))) }
    }

    /// Returns an independent copy of the disk, with the same synced and unsynced contents and the same
    /// scheduled faults. `seed` determines the copy's random choices. The copy has no open files, and is down
    /// if this machine is down.
    #[must_use]
    pub fn fork(&self, seed: u64) -> Self {
        let mut machine = self.machine.lock().clone();
        machine.random = Pcg64Mcg::seed_from_u64(seed);
        machine.end_processes();
        Self { machine: Arc::new(Mutex::new(machine)) }
    }

    /// Injects `fault` into the operation with the given sequence number. Operations of all kinds share one
    /// sequence, which starts at 1 and continues across restarts. [`Statistics::operations`] returns the
    /// latest sequence number.
    pub fn fail_at(&self, number: u64, fault: Fault) {
        self.add_rule(When::At(number), fault);
    }

    /// Injects `fault` into every future operation of this kind.
    pub fn fail_each(&self, operation: Operation, fault: Fault) {
        self.fail_some(operation, fault, 1);
    }

    /// Injects `fault` into each future operation of this kind with probability `1 / one_in`.
    pub fn fail_some(&self, operation: Operation, fault: Fault, one_in: u32) {
        self.add_rule(When::OneIn(operation, one_in), fault);
    }

    /// Injects `fault` into the next operation of this kind only.
    pub fn fail_next(&self, operation: Operation, fault: Fault) {
        self.add_rule(When::Next(operation), fault);
    }

    fn add_rule(&self, when: When, fault: Fault) {
        self.machine.lock().rules.push(Rule { when, fault });
    }

    /// Cancels all scheduled faults. Does not undo the effects of earlier faults.
    pub fn stop_failing(&self) {
        self.machine.lock().rules.clear();
    }

    /// Simulates file descriptor exhaustion. While `are_withheld` is true, every operation that needs a file
    /// descriptor fails with [`Fault::NoDescriptors`].
    pub fn withhold_descriptors(&self, are_withheld: bool) {
        let mut machine = self.machine.lock();
        machine.rules.retain(|rule| rule.fault != Fault::NoDescriptors);
        if are_withheld {
            for operation in Operation::ALL {
                if operation.takes_descriptor() {
                    machine.rules.push(Rule { when: When::OneIn(operation, 1), fault: Fault::NoDescriptors });
                }
            }
        }
    }

    /// Limits the disk size. `None` means no limit. Files are allocated in whole 4 KiB pages. Directory
    /// entries and holes use no space. A removed file's space is freed when its last handle is closed.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.machine.lock().capacity_bytes = bytes;
    }

    /// Returns how many bytes are used, counted as for [`set_capacity`](Self::set_capacity).
    #[must_use]
    pub fn used_bytes(&self) -> u64 {
        self.machine.lock().used_bytes()
    }

    /// Cuts the power. Every operation fails until the machine is [restarted](Self::restart).
    pub fn crash(&self) {
        drop(self.machine.lock().stop());
    }

    /// Returns whether the machine has lost power and was not restarted.
    #[must_use]
    pub fn is_down(&self) -> bool {
        self.machine.lock().is_down
    }

    /// Restarts the machine, cutting the power first if it is still on. Each unsynced change is kept or lost
    /// at random. All open files and locks are released.
    pub fn restart(&self) {
        self.restart_with(Unsynced::Random);
    }

    /// Like [`restart`](Self::restart), but `unsynced` decides whether unsynced data is lost.
    pub fn restart_with(&self, unsynced: Unsynced) {
        self.machine.lock().restart(unsynced);
    }

    /// Restarts all processes while the machine keeps running. All written data remains visible, but unsynced
    /// data stays unsynced and can still be lost in a later power failure.
    ///
    /// If the machine is [down](Self::is_down), it is restarted first.
    pub fn restart_processes(&self) {
        let mut machine = self.machine.lock();
        if machine.is_down {
            machine.restart(Unsynced::Random);
        } else {
            machine.end_processes();
        }
    }

    /// Flips one bit of a file, on the disk and in memory. Bit 0 is the lowest bit of the byte at `offset`.
    ///
    /// # Errors
    /// Returns [`io::ErrorKind::NotFound`] if there is no such file, and [`io::ErrorKind::UnexpectedEof`] if
    /// the file is too short.
    pub fn flip_bit(&self, path: &Path, offset: u64, bit: u8) -> io::Result<()> {
        self.corrupt(path, offset, |content| {
            content.corrupt(offset..offset + 1, |_, byte| byte ^ (1 << (bit % 8)));
        })
    }

    /// Overwrites the 4 KiB page that contains `offset` with zeros, on the disk and in memory.
    ///
    /// # Errors
    /// See [`flip_bit`](Self::flip_bit).
    pub fn zero_page(&self, path: &Path, offset: u64) -> io::Result<()> {
        let page = PAGE_BYTES as u64;
        let start = offset / page * page;
        self.corrupt(path, offset, |content| content.corrupt(start..start + page, |_, _| 0))
    }

    /// Simulates a misdirected write by replacing the page at `offset` with these bytes.
    #[doc(hidden)]
    pub fn misplace_page(&self, path: &Path, offset: u64, page: &[u8]) -> io::Result<()> {
        let new_byte = |at: u64, old| {
            let Ok(index) = usize::try_from(at - offset) else { return old };
            page.get(index).copied().unwrap_or(old)
        };
        self.corrupt(path, offset, |content| content.corrupt(offset..offset + PAGE_BYTES as u64, new_byte))
    }

    /// Turns the 4 KiB page that contains `offset` into a bad block. Reads and partial writes fail until the
    /// whole page is overwritten.
    ///
    /// # Errors
    /// See [`flip_bit`](Self::flip_bit).
    pub fn make_unreadable(&self, path: &Path, offset: u64) -> io::Result<()> {
        self.zero_page(path, offset)?;
        self.corrupt(path, offset, |content| content.make_unreadable(offset / PAGE_BYTES as u64))
    }

    fn corrupt(&self, path: &Path, offset: u64, corruption: impl FnOnce(&mut Content)) -> io::Result<()> {
        let mut machine = self.machine.lock();
        let file = machine.file_at(path)?;
        let content = machine.content(file)?;
        if offset >= content.cached().size() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        corruption(content);
        Ok(())
    }

    /// Returns the files that still contain corruption.
    #[doc(hidden)]
    pub fn corrupt_files(&self) -> Vec<PathBuf> {
        let mut files = self.files();
        let machine = self.machine.lock();
        files.retain(|path| machine.file_at(path).is_ok_and(|file| machine.files[&file].is_corrupt()));
        files
    }

    /// Reverts all remaining corruption, as if it had been a transient hardware fault.
    #[doc(hidden)]
    pub fn undo_corruption(&self) {
        let mut machine = self.machine.lock();
        for content in machine.files.values_mut() {
            content.undo_corruption();
        }
    }

    /// Makes the contents of a file durable, as the kernel may at any time. This does not count as an
    /// operation.
    #[doc(hidden)]
    pub fn write_back(&self, path: &Path) -> io::Result<()> {
        let mut machine = self.machine.lock();
        let file = machine.file_at(path)?;
        machine.content(file)?.sync();
        Ok(())
    }

    /// Returns all visible files, sorted by directory and then by name. This does not count as an operation.
    #[must_use]
    pub fn files(&self) -> Vec<PathBuf> {
        let machine = self.machine.lock();
        let all = machine.directories.iter().flat_map(|(path, names)| {
            let files = names.cached.iter().filter(|(_, target)| matches!(target, Target::File(_)));
            files.map(move |(name, _)| Path::new("/").join(path).join(name))
        });
        all.collect()
    }

    /// Returns a file's contents, including unsynced writes. This does not count as an operation.
    ///
    /// # Errors
    /// Returns [`io::ErrorKind::NotFound`] if there is no such file.
    pub fn contents(&self, path: &Path) -> io::Result<Vec<u8>> {
        let mut machine = self.machine.lock();
        let file = machine.file_at(path)?;
        Ok(machine.content(file)?.cached().to_vec())
    }

    /// Returns the operation and fault counts.
    #[must_use]
    pub fn statistics(&self) -> Statistics {
        self.machine.lock().statistics.clone()
    }
}

#[cfg(test)]
mod tests;
