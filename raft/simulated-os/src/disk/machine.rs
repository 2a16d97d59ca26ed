//! The state shared by all handles to one file system: the disk, the page cache and the scheduled faults.

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsString,
    io,
    path::{Component, Path, PathBuf},
};

use rand::{RngExt as _, SeedableRng};
use rand_pcg::Pcg64Mcg;

use super::{
    Fault, Operation, Statistics, Unsynced,
    content::{Content, Losses},
    fault::{Rule, When},
    moves::Move,
    names::{FileId, Names, Target},
    pages::PAGE_BYTES,
};

/// A machine with one disk.
#[derive(Clone)]
pub(super) struct Machine {
    pub(super) random: Pcg64Mcg,
    pub(super) files: BTreeMap<FileId, Content>,
    pub(super) directories: BTreeMap<PathBuf, Names>,
    /// Cross-directory renames and renames of directories that are not durable yet, oldest first.
    pub(super) moves: Vec<Move>,
    pub(super) locks: BTreeSet<PathBuf>,
    /// The number of open handles to each file. An unlinked file exists as long as it is open.
    pub(super) handles: BTreeMap<FileId, u64>,
    next_file: u64,
    /// Generation counter, incremented when the processes die. Invalidates files opened in earlier
    /// generations.
    pub(super) life: u64,
    pub(super) is_down: bool,
    pub(super) capacity_bytes: Option<u64>,
    pub(super) rules: Vec<Rule>,
    pub(super) statistics: Statistics,
}

/// A path, split into its parent directory and file name.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Place {
    pub(super) directory: PathBuf,
    pub(super) name: OsString,
}

impl Place {
    pub(super) fn path(&self) -> PathBuf {
        self.directory.join(&self.name)
    }
}

/// Normalizes a path by resolving `.` and `..`. The result is relative to the root, which is the empty path.
pub(super) fn normal(path: &Path) -> PathBuf {
    let mut normal = PathBuf::new();
    for component in path.components() {
        match component {
            Component::Normal(name) => normal.push(name),
            Component::ParentDir => {
                normal.pop();
            }
            Component::Prefix(_) | Component::RootDir | Component::CurDir => {}
        }
    }
    normal
}

pub(super) fn not_found(path: &Path) -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, format!("{} is not there", path.display()))
}

impl Machine {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            random: Pcg64Mcg::seed_from_u64(seed),
            files: BTreeMap::new(),
            directories: BTreeMap::from([(PathBuf::new(), Names::default())]),
            moves: Vec::new(),
            locks: BTreeSet::new(),
            handles: BTreeMap::new(),
            next_file: 0,
            life: 0,
            is_down: false,
            capacity_bytes: None,
            rules: Vec::new(),
            statistics: Statistics::default(),
        }
    }

    /// Counts the operation, and returns the fault to inject into it, if any. For an operation on an open
    /// file, `life` is the generation in which the file was opened.
    ///
    /// # Errors
    /// Fails if the machine has crashed, or if the process that opened the file has died.
    pub(super) fn begin(&mut self, operation: Operation, life: Option<u64>) -> io::Result<Option<Fault>> {
        // Operations of a dead process have no effect, so they are not counted.
        if life.is_some_and(|life| life != self.life) {
            return Err(Fault::Crash.error());
        }
        self.statistics.on_operation(operation);
        if self.is_down {
            return Err(Fault::Crash.error());
        }
        let number = self.statistics.operations();
        let random = &mut self.random;
        let is_triggered = |rule: &Rule| match rule.when {
            When::At(at) => at == number,
            When::OneIn(kind, one_in) => kind == operation && random.random_ratio(1, one_in.max(1)),
            When::Next(kind) => kind == operation,
        };
        let Some(index) = self.rules.iter().position(is_triggered) else { return Ok(None) };
        let Rule { when, fault } = self.rules[index];
        if matches!(when, When::Next(_)) {
            self.rules.remove(index);
        }
        self.statistics.on_fault(fault);
        Ok(Some(fault))
    }

    /// Cuts the power. Returns the error for the current operation.
    pub(super) fn stop(&mut self) -> io::Error {
        self.is_down = true;
        Fault::Crash.error()
    }

    /// Returns the length of a short read or write: a random number in `1..count`, or `count` if it is below
    /// 2.
    pub(super) fn some_of(&mut self, count: usize) -> usize {
        if count < 2 { count } else { self.random.random_range(1..count) }
    }

    /// Returns how many pages can still be allocated.
    pub(super) fn free_pages(&self) -> u64 {
        let Some(capacity) = self.capacity_bytes else { return u64::MAX };
        capacity.saturating_sub(self.used_bytes()) / PAGE_BYTES as u64
    }

    /// Returns how many bytes are used by files that have a name or are open.
    pub(super) fn used_bytes(&self) -> u64 {
        let named: BTreeSet<_> =
            self.directories.values().flat_map(|names| names.cached.values().copied()).collect();
        let is_live = |file: &FileId| named.contains(&Target::File(*file)) || self.handles.contains_key(file);
        let live = self.files.iter().filter(|(file, _)| is_live(file));
        live.map(|(_, content)| content.cached().allocated()).sum()
    }

    pub(super) fn place(&self, path: &Path) -> io::Result<Place> {
        let path = normal(path);
        let (Some(directory), Some(name)) = (path.parent(), path.file_name()) else {
            return Err(io::Error::new(io::ErrorKind::IsADirectory, "the root is no file"));
        };
        Ok(Place { directory: directory.to_owned(), name: name.to_owned() })
    }

    pub(super) fn names(&mut self, directory: &Path) -> io::Result<&mut Names> {
        self.directories.get_mut(directory).ok_or_else(|| not_found(directory))
    }

    /// Returns the file at `path`, taking unsynced directory changes into account.
    pub(super) fn file_at(&self, path: &Path) -> io::Result<FileId> {
        let place = self.place(path)?;
        let names = self.directories.get(&place.directory).ok_or_else(|| not_found(path))?;
        match names.cached.get(&place.name) {
            Some(Target::File(file)) => Ok(*file),
            Some(Target::Directory) => Err(io::ErrorKind::IsADirectory.into()),
            None => Err(not_found(path)),
        }
    }

    pub(super) fn create_file(&mut self, place: Place) -> io::Result<FileId> {
        let file = FileId(self.next_file);
        self.names(&place.directory)?.create(place.name, Target::File(file));
        self.next_file += 1;
        self.files.insert(file, Content::default());
        Ok(file)
    }

    pub(super) fn create_directories(&mut self, path: &Path) -> io::Result<()> {
        let mut above = PathBuf::new();
        for name in &normal(path) {
            let names = self.names(&above)?;
            match names.cached.get(name) {
                Some(Target::Directory) => {}
                Some(Target::File(_)) => return Err(io::ErrorKind::NotADirectory.into()),
                None => names.create(name.to_owned(), Target::Directory),
            }
            above.push(name);
            self.directories.entry(above.clone()).or_default();
        }
        Ok(())
    }

    pub(super) fn content(&mut self, file: FileId) -> io::Result<&mut Content> {
        self.files.get_mut(&file).ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    pub(super) fn fail_sync(&mut self, file: FileId) {
        if let Some(content) = self.files.get_mut(&file) {
            let losses = content.fail_sync(&mut self.random);
            self.record(losses);
        }
    }

    /// Simulates the death of all processes: releases their locks and open files, but keeps the page cache.
    pub(super) fn end_processes(&mut self) {
        self.life += 1;
        self.locks.clear();
        self.handles.clear();
        self.drop_nameless();
    }

    /// Simulates a power failure, unless the machine is already down, and then restarts the machine.
    pub(super) fn restart(&mut self, unsynced: Unsynced) {
        self.is_down = false;
        for names in self.directories.values_mut() {
            self.statistics.names_undone += names.crash(unsynced, &mut self.random);
        }
        self.recover_moves(unsynced);
        self.drop_lost_directories();
        let mut losses = Losses::default();
        for content in self.files.values_mut() {
            let of_file = content.crash(unsynced, &mut self.random);
            losses.lost += of_file.lost;
            losses.torn += of_file.torn;
        }
        self.record(losses);
        self.end_processes();
    }

    fn record(&mut self, losses: Losses) {
        self.statistics.pages_lost += losses.lost;
        self.statistics.pages_torn += losses.torn;
    }

    /// Recursively removes the directories whose entry in their parent did not survive a crash.
    fn drop_lost_directories(&mut self) {
        let mut kept: BTreeMap<PathBuf, Names> = BTreeMap::new();
        // The order of the map guarantees that a directory comes after its parent.
        for (path, names) in std::mem::take(&mut self.directories) {
            let is_named = match (path.parent(), path.file_name()) {
                (Some(parent), Some(name)) => {
                    kept.get(parent).is_some_and(|above| above.durable.contains_key(name))
                }
                _ => true,
            };
            if is_named {
                kept.insert(path, names);
            }
        }
        self.directories = kept;
    }

    /// Frees files that are not open and have no directory entry, not even one that a crash could bring back.
    pub(super) fn drop_nameless(&mut self) {
        let named: BTreeSet<_> = self.directories.values().flat_map(Names::files).collect();
        let handles = &self.handles;
        self.files.retain(|file, _| named.contains(file) || handles.contains_key(file));
    }
}
