//! A process's view of its machine's disk. Fsyncs take time, and all operations fail once the process is
//! killed.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use quorate_env::{File, FileSystem, OpenMode};

use super::{
    heap,
    kernel::{self, Kernel, nanos},
    scheduler::block,
};
use crate::disk::{SimulatedFileSystem, Unsynced};

/// How often a blocked fsync checks whether the disk is still stalled.
const STALL_POLL: Duration = Duration::from_millis(20);

#[derive(Clone)]
pub(super) struct ProcessFiles {
    process: usize,
    machine: usize,
    disk: SimulatedFileSystem,
}

struct OpenFile {
    owner: ProcessFiles,
    file: Box<dyn File>,
}

/// A lock on a file, which the kernel releases when it kills the process.
pub(super) struct FileLock(Mutex<Option<Box<dyn Send + Sync>>>);

impl FileLock {
    pub(super) fn release(&self) {
        *self.0.lock() = None;
    }
}

impl ProcessFiles {
    /// Returns the running process's view of its machine's disk.
    pub(super) fn new(kernel: &Kernel) -> Self {
        let process = kernel.current_process();
        Self {
            process,
            machine: kernel.processes[process].machine,
            disk: kernel.current_machine().disk.clone(),
        }
    }

    /// Runs a disk operation, unless the process was killed. If the disk crashes, the machine loses power.
    fn call<T>(&self, operation: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        if kernel::try_with(|kernel| kernel.processes[self.process].is_killed) != Some(false) {
            return Err(io::Error::other("the process was killed"));
        }
        let result = heap::uncounted(operation);
        if result.is_err() && self.disk.is_down() {
            // An injected crash hit this operation. A real process would never see the error, so kill the
            // process and block, which lets the scheduler unwind the thread.
            let now = kernel::with(|kernel| {
                kernel.power_off(self.machine, Unsynced::Random);
                kernel.own_time()
            });
            block(None, Some(now));
        }
        result
    }

    /// Sleeps for the fsync latency, waits out any disk stall, and then runs `operation`. The wait comes
    /// first so that a power failure during the fsync can still lose the data.
    fn sync(&self, operation: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let is_stalled = |kernel: &mut Kernel| {
            kernel.machines[self.machine].is_disk_stalled && !kernel.processes[self.process].is_killed
        };
        let draw_end = |kernel: &mut Kernel| {
            let (min, max) = kernel.machines[self.machine].sync_time;
            let time = if is_stalled(kernel) { STALL_POLL } else { kernel.random.duration(min, max) };
            kernel.own_time() + nanos(time)
        };
        while let Some(end) = kernel::try_with(draw_end) {
            block(None, Some(end));
            if !kernel::with(is_stalled) {
                break;
            }
        }
        self.call(operation)
    }
}

impl FileSystem for ProcessFiles {
    fn create_directories(&self, path: &Path) -> io::Result<()> {
        self.call(|| self.disk.create_directories(path))
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<PathBuf>> {
        self.call(|| self.disk.list(directory))
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn File>> {
        let file = self.call(|| self.disk.open(path, mode))?;
        Ok(Box::new(OpenFile { file, owner: self.clone() }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.call(|| self.disk.rename(from, to))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.call(|| self.disk.remove(path))
    }

    fn sync_directory(&self, path: &Path) -> io::Result<()> {
        self.sync(|| self.disk.sync_directory(path))
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        let disk_lock = self.call(|| self.disk.lock(path))?;
        let lock = Arc::new(FileLock(Mutex::new(Some(disk_lock))));
        kernel::with(|kernel| kernel.processes[self.process].file_locks.push(Arc::downgrade(&lock)));
        Ok(Box::new(lock))
    }
}

impl File for OpenFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let draw_end = |kernel: &mut Kernel| {
            // `read_time` is per MiB.
            let time = (nanos(kernel.machines[self.owner.machine].read_time) * buffer.len() as u64) >> 20;
            if time > 0 { Some(kernel.own_time() + time) } else { None }
        };
        if let Some(end) = kernel::try_with(draw_end).flatten() {
            block(None, Some(end));
        }
        self.owner.call(|| self.file.read_at(buffer, offset))
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<usize> {
        self.owner.call(|| self.file.write_at(bytes, offset))
    }

    fn sync_data(&self) -> io::Result<()> {
        self.owner.sync(|| self.file.sync_data())
    }

    fn sync_all(&self) -> io::Result<()> {
        self.owner.sync(|| self.file.sync_all())
    }

    fn size(&self) -> io::Result<u64> {
        self.owner.call(|| self.file.size())
    }

    fn set_size(&self, size: u64) -> io::Result<()> {
        self.owner.call(|| self.file.set_size(size))
    }

    fn evict(&self, offset: u64, length: u64) {
        heap::uncounted(|| self.file.evict(offset, length));
    }

    fn is_gone_from(&self, path: &Path) -> bool {
        self.file.is_gone_from(path)
    }
}
