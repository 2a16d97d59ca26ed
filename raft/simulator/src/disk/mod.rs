//! An in-memory file system that can simulate crashes, I/O errors, a full disk, and corruption.
//!
//! [`SimulatedFileSystem`] implements [`FileSystem`](quorate::log::FileSystem), and guarantees exactly what
//! this trait promises, and no more. For each file, it keeps the **durable** bytes and all versions of each
//! page (4 KiB) since the last sync. For each directory, it keeps the durable names and everything that was
//! created, renamed and removed since the last sync. After a power failure, a page that was not synced may
//! have its old contents, any of its later versions, or a mixture of them by sectors (512 bytes). This is
//! decided for each page, each file size and each name on its own.
//!
//! All of this is in the memory of one process. To test with real processes that are killed and started
//! again, use the feature `lose-unsynced` of `maelstrom-adapter`.
//!
//! | to test what happens if | use |
//! |---|---|
//! | the power fails at any moment | [`fail_at`](SimulatedFileSystem::fail_at) with [`Fault::Crash`], then [`restart`](SimulatedFileSystem::restart) |
//! | only the process dies | [`restart_processes`](SimulatedFileSystem::restart_processes) |
//! | a device fails, or a call is interrupted | [`fail_at`](SimulatedFileSystem::fail_at), [`fail_next`](SimulatedFileSystem::fail_next), [`fail_each`](SimulatedFileSystem::fail_each), [`fail_some`](SimulatedFileSystem::fail_some) |
//! | a sync fails and the next one succeeds | [`Fault::Broken`] at a sync: the lost pages stay lost |
//! | the disk is full | [`set_capacity`](SimulatedFileSystem::set_capacity) |
//! | a process has no file descriptors left | [`withhold_descriptors`](SimulatedFileSystem::withhold_descriptors) |
//! | data on the disk is corrupted | [`flip_bit`](SimulatedFileSystem::flip_bit), [`zero_page`](SimulatedFileSystem::zero_page), [`make_unreadable`](SimulatedFileSystem::make_unreadable) |
//! | the same crash has another outcome | [`fork`](SimulatedFileSystem::fork) before the restart |
//!
//! # Example: crash at every operation
//!
//! This test crashes a program at every operation. The program keeps a counter in a file. After each crash,
//! the file must have the last synced value or a later one:
//!
//! ```
//! use std::{io, path::Path};
//! use quorate::log::{FileSystem, OpenMode};
//! use quorate_simulator::disk::{Fault, SimulatedFileSystem};
//!
//! /// Writes a new file beside the old one and puts it in its place.
//! fn save(files: &dyn FileSystem, count: u8) -> io::Result<()> {
//!     let (new, counter) = (Path::new("/data/counter.new"), Path::new("/data/counter"));
//!     let _ = files.remove(new); // left behind by a crash
//!     let file = files.open(new, OpenMode::CreateNew)?;
//!     file.write_at(&[count], 0)?;
//!     file.sync_data()?; // without this line, some crash leaves an empty counter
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
//!             Ok(()) => assert_eq!(load(&files)?, 2, "what was acknowledged is there"),
//!             Err(_) => assert!(matches!(load(&files)?, 1 | 2), "the old count, or the new one"),
//!         }
//!         if outcome.is_ok() {
//!             break; // every operation had its crash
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
/// Clones are handles to the same disk, for example one for the program and one for the test. They can be
/// used from several threads. The faults depend only on the seed and on the order of the calls. All paths
/// begin at the root directory, which always exists.
#[derive(Clone)]
pub struct SimulatedFileSystem {
    machine: Arc<Mutex<Machine>>,
}

impl fmt::Debug for SimulatedFileSystem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SimulatedFileSystem").finish_non_exhaustive()
    }
}

/// What happens to unsynced data in a power failure.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Unsynced {
    /// All of it is lost.
    Lost,
    /// All of it survives.
    Kept,
    /// Each page, each file size and each name is randomly old, new, or in between.
    Random,
}

impl SimulatedFileSystem {
    /// Creates an empty disk without a size limit and without faults. `seed` decides all random choices.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self { machine: Arc::new(Mutex::new(Machine::new(seed))) }
    }

    /// Returns an independent copy of the disk, with the same synced and unsynced contents and the same
    /// planned faults. `seed` decides the random choices of the copy. No file is open there. If this machine
    /// is down, the copy is down too.
    #[must_use]
    pub fn fork(&self, seed: u64) -> Self {
        let mut machine = self.machine.lock().clone();
        machine.random = Pcg64Mcg::seed_from_u64(seed);
        machine.end_processes();
        Self { machine: Arc::new(Mutex::new(machine)) }
    }

    /// Makes `fault` happen to the operation with this number. Operations of all kinds are counted together,
    /// beginning with 1, and restarts do not reset the count. [`Statistics::operations`] is the number of the
    /// latest operation.
    pub fn fail_at(&self, number: u64, fault: Fault) {
        self.add_rule(When::At(number), fault);
    }

    /// Makes `fault` happen to every operation of this kind from now on.
    pub fn fail_each(&self, operation: Operation, fault: Fault) {
        self.fail_some(operation, fault, 1);
    }

    /// Makes `fault` happen to a random one in `one_in` operations of this kind from now on.
    pub fn fail_some(&self, operation: Operation, fault: Fault, one_in: u32) {
        self.add_rule(When::OneIn(operation, one_in), fault);
    }

    /// Makes `fault` happen to the next operation of this kind only.
    pub fn fail_next(&self, operation: Operation, fault: Fault) {
        self.add_rule(When::Next(operation), fault);
    }

    fn add_rule(&self, when: When, fault: Fault) {
        self.machine.lock().rules.push(Rule { when, fault });
    }

    /// Removes all planned faults. What earlier faults have done is not undone.
    pub fn stop_failing(&self) {
        self.machine.lock().rules.clear();
    }

    /// Sets whether the process gets new file descriptors. If `are_withheld` is true,
    /// [`Fault::NoDescriptors`] happens to every operation that needs one.
    pub fn withhold_descriptors(&self, are_withheld: bool) {
        let mut machine = self.machine.lock();
        machine.rules.retain(|rule| rule.fault != Fault::NoDescriptors);
        if are_withheld {
            let each = Operation::ALL.into_iter().filter(|operation| operation.takes_descriptor());
            machine.rules.extend(
                each.map(|operation| Rule { when: When::OneIn(operation, 1), fault: Fault::NoDescriptors }),
            );
        }
    }

    /// Limits the size of the disk. `None` means no limit. Files use whole pages of 4 KiB. Names use no
    /// space, and neither do parts of a file that were never written. The space of a removed file is free
    /// again when nobody has it open any more.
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

    /// Restarts the machine, after a power failure if there was none yet. Each thing that was not synced is
    /// randomly lost or not. Files that processes had open and locks that they held are released.
    pub fn restart(&self) {
        self.restart_with(Unsynced::Random);
    }

    /// Like [`restart`](Self::restart), but `unsynced` decides whether unsynced data is lost.
    pub fn restart_with(&self, unsynced: Unsynced) {
        self.machine.lock().restart(unsynced);
    }

    /// Ends all processes and starts them again, while the machine keeps running. The processes find
    /// everything that was written. Unsynced data stays unsynced, so a later power failure can still destroy
    /// it.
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
        self.corruption(path, offset, |content| {
            content.corruption(offset..offset + 1, |_, byte| byte ^ (1 << (bit % 8)));
        })
    }

    /// Overwrites the 4 KiB page that contains `offset` with zeros, on the disk and in memory.
    ///
    /// # Errors
    /// The same as for [`flip_bit`](Self::flip_bit).
    pub fn zero_page(&self, path: &Path, offset: u64) -> io::Result<()> {
        let page = PAGE_BYTES as u64;
        let start = offset / page * page;
        self.corruption(path, offset, |content| content.corruption(start..start + page, |_, _| 0))
    }

    /// Replaces the page that begins at `offset` with these bytes, as a write that was meant for another
    /// place would.
    pub(crate) fn misplace_page(&self, path: &Path, offset: u64, page: &[u8]) -> io::Result<()> {
        let new = |at: u64, old| {
            usize::try_from(at - offset).ok().and_then(|at| page.get(at).copied()).unwrap_or(old)
        };
        self.corruption(path, offset, |content| content.corruption(offset..offset + PAGE_BYTES as u64, new))
    }

    /// Makes the 4 KiB page that contains `offset` a bad block. Reading it fails, and so does writing only a
    /// part of it, until the whole page is written again.
    ///
    /// # Errors
    /// The same as for [`flip_bit`](Self::flip_bit).
    pub fn make_unreadable(&self, path: &Path, offset: u64) -> io::Result<()> {
        self.zero_page(path, offset)?;
        self.corruption(path, offset, |content| content.make_unreadable(offset / PAGE_BYTES as u64))
    }

    fn corruption(&self, path: &Path, offset: u64, corruption: impl FnOnce(&mut Content)) -> io::Result<()> {
        let mut machine = self.machine.lock();
        let file = machine.file_at(path)?;
        let content = machine.content(file)?;
        if offset >= content.cached().size() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        corruption(content);
        Ok(())
    }

    /// Returns the files with damage that was not overwritten.
    pub(crate) fn corrupt_files(&self) -> Vec<PathBuf> {
        let (mut files, machine) = (self.files(), self.machine.lock());
        files.retain(|path| machine.file_at(path).is_ok_and(|file| machine.files[&file].is_corrupt()));
        files
    }

    /// Takes back all damage that was not overwritten, as if a loose cable had caused it.
    pub(crate) fn undo_corruption(&self) {
        self.machine.lock().files.values_mut().for_each(Content::undo_corruption);
    }

    /// Makes the contents of a file durable, as the kernel may at any time. This does not count as an
    /// operation.
    pub(crate) fn write_back(&self, path: &Path) -> io::Result<()> {
        let mut machine = self.machine.lock();
        let file = machine.file_at(path)?;
        machine.content(file).map(Content::sync)
    }

    /// Returns all files that programs see, in the order of their paths. This does not count as an operation.
    #[must_use]
    pub fn files(&self) -> Vec<PathBuf> {
        let machine = self.machine.lock();
        let all = machine.directories.iter().flat_map(|(path, names)| {
            let files = names.cached.iter().filter(|(_, target)| matches!(target, Target::File(_)));
            files.map(move |(name, _)| Path::new("/").join(path).join(name))
        });
        all.collect()
    }

    /// Returns the contents of a file, as programs see them. This does not count as an operation.
    ///
    /// # Errors
    /// Returns [`io::ErrorKind::NotFound`] if there is no such file.
    pub fn contents(&self, path: &Path) -> io::Result<Vec<u8>> {
        let mut machine = self.machine.lock();
        let file = machine.file_at(path)?;
        Ok(machine.content(file)?.cached().to_vec())
    }

    /// Returns how many operations and faults there were.
    #[must_use]
    pub fn statistics(&self) -> Statistics {
        self.machine.lock().statistics.clone()
    }
}

#[cfg(test)]
mod tests;
