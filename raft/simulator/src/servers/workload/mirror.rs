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

/// The names of the simulator's own files begin with this.
pub(super) const PREFIX: &str = "simulator-";
const IMAGE: &str = "simulator-image";
const MARKER: &str = "simulator-marker";

/// The files and directories below a directory. A directory has no contents, and comes before those in it.
type Files = Vec<(PathBuf, Option<Bytes>)>;

thread_local! {
    /// The last unique number assigned to an image or marker.
    static LAST_NUMBER: Cell<u64> = const { Cell::new(0) };
    /// The files that processes have left, by the numbers of their last image and their last marker.
    static LEFT: RefCell<BTreeMap<(Option<u64>, u64), Files>> = const { RefCell::new(BTreeMap::new()) };
}

/// Forgets everything about the simulation on this thread.
pub(super) fn reset() {
    LAST_NUMBER.set(0);
    LEFT.take();
}

fn next_number() -> u64 {
    LAST_NUMBER.replace(LAST_NUMBER.get() + 1) + 1
}

/// The real directory of a state, for as long as it is open.
pub(super) struct Mirror {
    simulated: PathBuf,
    real: TempDir,
    image: Option<u64>,
    marker: Option<u64>,
}

impl Mirror {
    /// Creates the real directory for a `simulated` one.
    pub(super) fn open(simulated: &Path) -> Result<Self, DatabaseError> {
        let image =
            read(&simulated.join(IMAGE))?.map(|image| state::decode::<(u64, Files)>(&image)).transpose()?;
        let (image, synced) = image.unzip();
        let marker =
            read(&simulated.join(MARKER))?.and_then(|marker| marker.try_into().ok()).map(u64::from_le_bytes);
        let left = marker.and_then(|marker| LEFT.with_borrow(|left| left.get(&(image, marker)).cloned()));
        let real = tempfile::tempdir()?;
        for (name, contents) in left.or(synced).map_or_else(|| files_of_snapshot(simulated), Ok)? {
            let path = real.path().join(name);
            contents
                .map_or_else(|| std::fs::create_dir(&path), |contents| std::fs::write(&path, contents))?;
        }
        Ok(Self { simulated: simulated.to_owned(), real, image, marker: None })
    }

    pub(super) fn path(&self) -> &Path {
        self.real.path()
    }

    /// Writes a new marker. Called before the database commits.
    pub(super) fn mark(&mut self) -> io::Result<()> {
        let (files, path, number) = (os::file_system(), self.simulated.join(MARKER), next_number());
        let file =
            files.open(&path, OpenMode::ReadWrite).or_else(|_| files.open(&path, OpenMode::CreateNew))?;
        file.write_all_at(&number.to_le_bytes(), 0)?;
        self.marker = Some(number);
        Ok(())
    }

    /// Writes a new image after the database syncs. The library then fsyncs the simulated directory.
    pub(super) fn sync(&mut self) -> Result<(), DatabaseError> {
        let (files, new, number) =
            (os::file_system(), self.simulated.join(IMAGE).with_extension("new"), next_number());
        let image = state::encode(&(number, self.files()?))?;
        // A crash may have left it behind.
        let _unused = files.remove(&new);
        let file = files.open(&new, OpenMode::CreateNew)?;
        file.write_all_at(&image, 0)?;
        file.sync_all()?;
        files.rename(&new, &self.simulated.join(IMAGE))?;
        self.image = Some(number);
        Ok(())
    }

    /// Keeps the files as they are now for the next process. Is called before the database is closed.
    pub(super) fn leave(&self) {
        if let (Some(marker), Ok(files)) = (self.marker, self.files()) {
            LEFT.with_borrow_mut(|left| left.insert((self.image, marker), files));
        }
    }

    fn files(&self) -> io::Result<Files> {
        let (mut files, mut directories) = (Files::new(), vec![PathBuf::new()]);
        while let Some(directory) = directories.pop() {
            for entry in std::fs::read_dir(self.path().join(&directory))? {
                let name = directory.join(entry?.file_name());
                let path = self.path().join(&name);
                directories.extend(path.is_dir().then(|| name.clone()));
                files
                    .push((name, path.is_file().then(|| std::fs::read(&path)).transpose()?.map(Bytes::from)));
            }
        }
        files.sort();
        Ok(files)
    }
}

/// Returns the files that the library has written into a simulated directory, from a snapshot.
fn files_of_snapshot(directory: &Path) -> io::Result<Files> {
    let names = os::file_system().list(directory)?.into_iter();
    let names = names.filter(|name| !name.to_string_lossy().starts_with(PREFIX));
    names.map(|name| Ok((name.clone(), read(&directory.join(name))?.map(Bytes::from)))).collect()
}

/// Returns the contents of a simulated file, or `None` if it does not exist.
pub(super) fn read(path: &Path) -> io::Result<Option<Vec<u8>>> {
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
            let (machine, directory) = (os.add_machine("m", [10, 0, 0, 1].into()), Path::new("/"));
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
