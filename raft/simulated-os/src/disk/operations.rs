//! Implements [`FileSystem`] and [`File`] for the simulated disk.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::Mutex;

use super::{
    Fault, Operation, SimulatedFileSystem,
    machine::{Machine, normal, not_found},
    names::{FileId, Target},
};
use quorate_env::{File, FileSystem, OpenMode};

/// Executes an operation that cannot partially succeed, and applies any injected fault.
fn perform<T>(
    machine: &Mutex<Machine>,
    operation: Operation,
    life: Option<u64>,
    act: impl FnOnce(&mut Machine) -> io::Result<T>,
) -> io::Result<T> {
    let mut machine = machine.lock();
    match machine.begin(operation, life)? {
        None | Some(Fault::Short) => act(&mut machine),
        Some(Fault::Crash) => {
            // The power fails during the operation. Like any unsynced change, its effect may or may not
            // survive.
            let done = act(&mut machine);
            let error = machine.stop();
            // Dropping a handle locks the machine, so the lock has to be released first.
            drop(machine);
            drop(done);
            Err(error)
        }
        Some(fault @ (Fault::IoError | Fault::NoSpace | Fault::NoDescriptors | Fault::Interrupted)) => {
            Err(fault.error())
        }
    }
}

impl SimulatedFileSystem {
    fn perform<T>(
        &self,
        operation: Operation,
        act: impl FnOnce(&mut Machine) -> io::Result<T>,
    ) -> io::Result<T> {
        perform(&self.machine, operation, None, act)
    }
}

impl FileSystem for SimulatedFileSystem {
    fn create_directories(&self, path: &Path) -> io::Result<()> {
        self.perform(Operation::CreateDirectories, |machine| machine.create_directories(path))
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<PathBuf>> {
        self.perform(Operation::List, |machine| {
            let names = machine.names(&normal(directory))?;
            Ok(names.cached.keys().filter(|name| *name != "lost+found").map(PathBuf::from).collect())
        })
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn File>> {
        self.perform(Operation::Open, |machine| {
            let file = match (machine.file_at(path), mode) {
                (Ok(_), OpenMode::CreateNew) => return Err(io::ErrorKind::AlreadyExists.into()),
                (Err(error), OpenMode::CreateNew) if error.kind() == io::ErrorKind::NotFound => {
                    let place = machine.place(path)?;
                    machine.create_file(place)?
                }
                (found, _) => found?,
            };
            *machine.handles.entry(file).or_default() += 1;
            let handle = OpenFile {
                machine: Arc::clone(&self.machine),
                file,
                life: machine.life,
                is_writable: mode != OpenMode::Read,
            };
            Ok(Box::new(handle) as Box<dyn File>)
        })
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.perform(Operation::Rename, |machine| {
            let (old, new) = (machine.place(from)?, machine.place(to)?);
            let names = machine.names(&old.directory)?;
            let target = *names.cached.get(&old.name).ok_or_else(|| not_found(from))?;
            if old == new {
                return Ok(());
            }
            if old.directory != new.directory || target == Target::Directory {
                return machine.move_to(old, new, target);
            }
            if names.cached.get(&new.name) == Some(&Target::Directory) {
                return Err(io::ErrorKind::IsADirectory.into());
            }
            names.rename(old.name, new.name, target);
            Ok(())
        })
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.perform(Operation::Remove, |machine| {
            let file = machine.file_at(path)?;
            let place = machine.place(path)?;
            machine.names(&place.directory)?.remove(place.name, Target::File(file));
            Ok(())
        })
    }

    fn sync_directory(&self, path: &Path) -> io::Result<()> {
        let mut machine = self.machine.lock();
        let fault = machine.begin(Operation::SyncDirectory, None)?;
        if matches!(fault, None | Some(Fault::Short)) {
            machine.sync_moves(&normal(path));
        }
        let Machine { directories, random, .. } = &mut *machine;
        let names = directories.get_mut(&normal(path)).ok_or_else(|| not_found(path))?;
        match fault {
            None | Some(Fault::Short) => names.sync(),
            Some(Fault::Crash) => return Err(machine.stop()),
            Some(fault @ (Fault::NoSpace | Fault::NoDescriptors | Fault::Interrupted)) => {
                return Err(fault.error());
            }
            Some(Fault::IoError) => {
                names.fail_sync(random);
                return Err(Fault::IoError.error());
            }
        }
        machine.drop_nameless();
        Ok(())
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        self.perform(Operation::Lock, |machine| {
            let path = normal(path);
            if machine.file_at(&path).is_err() {
                machine.names(&path)?;
            }
            if !machine.locks.insert(path.clone()) {
                return Err(io::Error::new(io::ErrorKind::WouldBlock, "another process holds the lock"));
            }
            let lock = Lock { machine: Arc::clone(&self.machine), path, life: machine.life };
            Ok(Box::new(lock) as Box<dyn Send + Sync>)
        })
    }
}

/// A file that a process has open.
struct OpenFile {
    machine: Arc<Mutex<Machine>>,
    file: FileId,
    /// The value of `Machine::life` when the file was opened.
    life: u64,
    is_writable: bool,
}

impl OpenFile {
    fn perform<T>(
        &self,
        operation: Operation,
        act: impl FnOnce(&mut Machine) -> io::Result<T>,
    ) -> io::Result<T> {
        perform(&self.machine, operation, Some(self.life), act)
    }

    fn check_writable(&self) -> io::Result<()> {
        if self.is_writable { Ok(()) } else { Err(io::ErrorKind::PermissionDenied.into()) }
    }

    fn sync(&self, operation: Operation) -> io::Result<()> {
        let mut machine = self.machine.lock();
        match machine.begin(operation, Some(self.life))? {
            None | Some(Fault::Short) => {
                machine.content(self.file)?.sync();
                Ok(())
            }
            Some(Fault::Crash) => Err(machine.stop()),
            Some(Fault::IoError) => {
                machine.fail_sync(self.file);
                Err(Fault::IoError.error())
            }
            Some(fault @ (Fault::NoSpace | Fault::NoDescriptors | Fault::Interrupted)) => Err(fault.error()),
        }
    }
}

impl File for OpenFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let mut machine = self.machine.lock();
        let count = match machine.begin(Operation::Read, Some(self.life))? {
            None => buffer.len(),
            Some(Fault::Short) => machine.some_of(buffer.len()),
            Some(Fault::Crash) => return Err(machine.stop()),
            Some(fault @ (Fault::IoError | Fault::NoSpace | Fault::NoDescriptors | Fault::Interrupted)) => {
                return Err(fault.error());
            }
        };
        let content = machine.content(self.file)?;
        if !content.can_read(offset, count) {
            return Err(Fault::IoError.error());
        }
        Ok(content.cached().read(&mut buffer[..count], offset))
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<usize> {
        self.check_writable()?;
        let mut machine = self.machine.lock();
        let fault = machine.begin(Operation::Write, Some(self.life))?;
        let count = match fault {
            None | Some(Fault::Crash) => bytes.len(),
            Some(Fault::Short | Fault::IoError) => machine.some_of(bytes.len()),
            Some(fault @ (Fault::NoSpace | Fault::NoDescriptors | Fault::Interrupted)) => {
                return Err(fault.error());
            }
        };
        if fault != Some(Fault::Crash) && !machine.content(self.file)?.can_write(offset, count) {
            return Err(Fault::IoError.error());
        }
        let free_pages = machine.free_pages();
        let written = machine.content(self.file)?.write(&bytes[..count], offset, free_pages);
        match fault {
            Some(Fault::Crash) => Err(machine.stop()),
            Some(Fault::IoError) => Err(Fault::IoError.error()),
            _ if written == 0 && !bytes.is_empty() => Err(Fault::NoSpace.error()),
            _ => Ok(written),
        }
    }

    fn sync_data(&self) -> io::Result<()> {
        self.sync(Operation::SyncData)
    }

    fn sync_all(&self) -> io::Result<()> {
        self.sync(Operation::SyncAll)
    }

    fn size(&self) -> io::Result<u64> {
        self.perform(Operation::Size, |machine| Ok(machine.content(self.file)?.cached().size()))
    }

    fn set_size(&self, size: u64) -> io::Result<()> {
        self.check_writable()?;
        self.perform(Operation::SetSize, |machine| {
            machine.content(self.file)?.set_size(size);
            Ok(())
        })
    }

    fn evict(&self, offset: u64, length: u64) {
        let mut machine = self.machine.lock();
        if self.life == machine.life
            && let Ok(content) = machine.content(self.file)
        {
            content.evict(offset..offset.saturating_add(length));
        }
    }

    fn is_gone_from(&self, path: &Path) -> bool {
        let machine = self.machine.lock();
        self.life == machine.life && machine.file_at(path).ok() != Some(self.file)
    }
}

impl Drop for OpenFile {
    fn drop(&mut self) {
        let mut machine = self.machine.lock();
        if self.life != machine.life {
            return;
        }
        if let Some(count) = machine.handles.get_mut(&self.file) {
            *count -= 1;
            if *count == 0 {
                machine.handles.remove(&self.file);
                crate::os::heap::uncounted(|| machine.drop_nameless());
            }
        }
    }
}

/// A lock that a process holds.
struct Lock {
    machine: Arc<Mutex<Machine>>,
    path: PathBuf,
    /// The value of `Machine::life` when the lock was acquired.
    life: u64,
}

impl Drop for Lock {
    fn drop(&mut self) {
        let mut machine = self.machine.lock();
        if self.life == machine.life {
            machine.locks.remove(&self.path);
        }
    }
}
