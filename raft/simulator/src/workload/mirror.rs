//! A real directory whose contents reflect a simulated machine's crashes and power failures.
//!
//! A database such as SQLite calls the real operating system, so it gets a new temporary directory each time
//! it is opened. The state machine's directory on the simulated disk determines the initial contents:
//!
//! - After each `sync`, all database files are written to the simulated disk as one durable **image**.
//! - Before each commit, a **marker** is written to the simulated disk without an fsync. When the process
//!   exits, the real files are saved as they are, without closing the database. If the marker survives, the
//!   next process gets these files.
//!
//! As a result, killing the process loses nothing that the database wrote, and a power failure loses either
//! nothing or everything since the last sync. A full, broken, emptied or restored disk affects the database
//! like any other file.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use quorate::{
    log::OpenMode,
    state::{self, DatabaseError},
};
use tempfile::TempDir;

use crate::os;

/// The name prefix of the simulator's own files.
pub(crate) const PREFIX: &str = "simulator-";
const IMAGE: &str = "simulator-image";
const MARKER: &str = "simulator-marker";

/// How often files that keep changing are read again.
const READINGS_MAX: usize = 20;

/// A directory tree, as pairs of relative path and file contents. A subdirectory has `None` as its contents
/// and is listed before its children.
type Files = Vec<(PathBuf, Option<Bytes>)>;

thread_local! {
    /// The last unique number assigned to an image or marker.
    static LAST_NUMBER: Cell<u64> = const { Cell::new(0) };
    /// The database files as of each process exit, keyed by the numbers of the last image and the last marker.
    static LEFT: RefCell<BTreeMap<(Option<u64>, u64), Files>> = const { RefCell::new(BTreeMap::new()) };
}

/// Clears the thread-local state of the previous simulation.
pub(crate) fn reset() {
    LAST_NUMBER.set(0);
    LEFT.take();
}

fn next_number() -> u64 {
    let number = LAST_NUMBER.get() + 1;
    LAST_NUMBER.set(number);
    number
}

/// The real temporary directory of an open database. It is deleted on drop.
pub(crate) struct Mirror {
    simulated: PathBuf,
    real: TempDir,
    image: Option<u64>,
    marker: Option<u64>,
}

impl Mirror {
    /// Creates and populates the real directory for a `simulated` one. Uses the files from the last process exit
    /// if their marker survived, else the last image, else the files of a snapshot.
    pub(crate) fn open(simulated: &Path) -> Result<Self, DatabaseError> {
        let (image, synced) = match read(&simulated.join(IMAGE))? {
            Some(encoded) => {
                let (number, files): (u64, Files) = state::decode(&encoded)?;
                (Some(number), Some(files))
            }
            None => (None, None),
        };
        let marker =
            read(&simulated.join(MARKER))?.and_then(|marker| marker.try_into().ok()).map(u64::from_le_bytes);
        let left = marker.and_then(|marker| LEFT.with_borrow(|left| left.get(&(image, marker)).cloned()));
        let files = match left.or(synced) {
            Some(files) => files,
            None => files_of_snapshot(simulated)?,
        };
        let real = write_files(files)?;
        Ok(Self { simulated: simulated.to_owned(), real, image, marker: None })
    }

    pub(crate) fn path(&self) -> &Path {
        self.real.path()
    }

    /// Writes a new marker. Called before the database commits.
    pub(crate) fn mark(&mut self) -> io::Result<()> {
        let files = os::file_system();
        let path = self.simulated.join(MARKER);
        let number = next_number();
        let file =
            files.open(&path, OpenMode::ReadWrite).or_else(|_| files.open(&path, OpenMode::CreateNew))?;
        file.write_all_at(&number.to_le_bytes(), 0)?;
        self.marker = Some(number);
        Ok(())
    }

    /// Writes a new image after the database syncs. The library then fsyncs the simulated directory.
    pub(crate) fn sync(&mut self) -> Result<(), DatabaseError> {
        let files = os::file_system();
        let new = self.simulated.join(IMAGE).with_extension("new");
        let number = next_number();
        let image = state::encode(&(number, read_files(self.path())?))?;
        // A crash may have left the temporary file behind.
        let _unused = files.remove(&new);
        let file = files.open(&new, OpenMode::CreateNew)?;
        file.write_all_at(&image, 0)?;
        file.sync_all()?;
        files.rename(&new, &self.simulated.join(IMAGE))?;
        self.image = Some(number);
        Ok(())
    }

    /// Saves the current files for the next process. Called before the database is closed, so that the next
    /// process sees no clean shutdown.
    pub(crate) fn leave(&self) {
        if let (Some(marker), Ok(files)) = (self.marker, read_files(self.path())) {
            LEFT.with_borrow_mut(|left| left.insert((self.image, marker), files));
        }
    }
}

/// Reads the files of an open database. Its background threads may change them, so this waits until two
/// consecutive readings agree.
pub(super) fn read_settled_files(root: &Path) -> io::Result<Files> {
    let mut files = read_files(root);
    for _ in 0..READINGS_MAX {
        let again = read_files(root);
        if files.is_ok() && files.as_ref().ok() == again.as_ref().ok() {
            break;
        }
        files = again;
    }
    files
}

fn read_files(root: &Path) -> io::Result<Files> {
    let mut files = Files::new();
    let mut directories = vec![PathBuf::new()];
    while let Some(directory) = directories.pop() {
        for entry in std::fs::read_dir(root.join(&directory))? {
            let name = directory.join(entry?.file_name());
            let path = root.join(&name);
            if path.is_dir() {
                directories.push(name.clone());
            }
            let contents = if path.is_file() { Some(Bytes::from(std::fs::read(&path)?)) } else { None };
            files.push((name, contents));
        }
    }
    files.sort();
    Ok(files)
}

/// Writes `files` to a new temporary directory.
pub(super) fn write_files(files: Files) -> io::Result<TempDir> {
    let root = tempfile::tempdir()?;
    for (name, contents) in files {
        let path = root.path().join(name);
        match contents {
            Some(contents) => std::fs::write(&path, contents)?,
            None => std::fs::create_dir(&path)?,
        }
    }
    Ok(root)
}

/// Returns the snapshot files that the library installed in a simulated directory.
fn files_of_snapshot(directory: &Path) -> io::Result<Files> {
    let names = os::file_system().list(directory)?;
    let mut files = Files::new();
    for name in names {
        if !name.to_string_lossy().starts_with(PREFIX) {
            let contents = read(&directory.join(&name))?;
            files.push((name, contents.map(Bytes::from)));
        }
    }
    Ok(files)
}

/// Returns the contents of a simulated file, or `None` if it does not exist.
pub(crate) fn read(path: &Path) -> io::Result<Option<Vec<u8>>> {
    let file = match os::file_system().open(path, OpenMode::Read) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        file => file?,
    };
    let mut bytes = vec![0; usize::try_from(file.size()?).map_err(io::Error::other)?];
    file.read_exact_at(&mut bytes, 0)?;
    Ok(Some(bytes))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::disk::Unsynced;

    /// Writes a file, syncs, writes it again and commits. Returns what the next process finds.
    fn after(seed: u64, loses_power: bool) -> String {
        let outcome = os::run(os::Config::new(seed), |os| {
            let machine = os.add_machine("m", [10, 0, 0, 1].into());
            let directory = Path::new("/");
            let process = machine.start_process("first");
            let write = move || {
                let mut mirror = Mirror::open(directory).unwrap();
                std::fs::create_dir(mirror.path().join("tables")).unwrap();
                std::fs::write(mirror.path().join("tables/1"), "synced").unwrap();
                mirror.mark().unwrap();
                mirror.sync().unwrap();
                os::file_system().sync_directory(directory).unwrap();
                mirror.mark().unwrap();
                std::fs::write(mirror.path().join("tables/1"), "committed").unwrap();
                mirror.leave();
            };
            process.spawn("main", write).join();
            if loses_power {
                machine.power_off(Unsynced::Random);
            } else {
                process.kill();
            }
            let read =
                move || std::fs::read_to_string(Mirror::open(directory).unwrap().path().join("tables/1"));
            machine.start_process("second").spawn("main", read).join().unwrap().unwrap()
        });
        outcome.result.unwrap()
    }

    #[test]
    fn unsynced_writes_are_lost_only_on_power_failure() {
        let found = |loses_power| (1..=20).map(|seed| after(seed, loses_power)).collect::<BTreeSet<_>>();
        assert!(found(false).iter().eq(["committed"]));
        assert!(found(true).iter().eq(["committed", "synced"]));
    }
}
