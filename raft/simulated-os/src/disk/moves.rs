//! Cross-directory renames.
//!
//! A cross-directory rename changes two directories, and file systems journal both changes atomically. After
//! a power failure, the file is therefore at either its old or its new path. If a rename survives, all
//! earlier ones do too.

use std::{
    io,
    path::{Path, PathBuf},
};

use rand::RngExt as _;

use super::{
    Unsynced,
    machine::{Machine, Place},
    names::Target,
};

/// A cross-directory rename, or the rename of a directory, that is not durable yet.
#[derive(Clone)]
pub(super) struct Move {
    from: Place,
    to: Place,
    target: Target,
}

impl Machine {
    /// Moves a file or a directory. Fails if the destination exists.
    pub(super) fn move_to(&mut self, from: Place, to: Place, target: Target) -> io::Result<()> {
        if self.names(&to.directory)?.cached.contains_key(&to.name) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        self.names(&from.directory)?.cached.remove(&from.name);
        self.names(&to.directory)?.cached.insert(to.name.clone(), target);
        if target == Target::Directory {
            self.relocate(&from.path(), &to.path());
        }
        self.moves.push(Move { from, to, target });
        Ok(())
    }

    /// Handles an fsync of `directory`: if any pending move touches it, all pending moves become durable.
    pub(super) fn sync_moves(&mut self, directory: &Path) {
        let touches = |moved: &Move| moved.from.directory == directory || moved.to.directory == directory;
        if self.moves.iter().any(touches) {
            for moved in std::mem::take(&mut self.moves) {
                self.keep(&moved);
            }
        }
    }

    /// Chooses which moves survive a power failure and undoes the others. Each directory must already be
    /// reset to its durable entries.
    pub(super) fn recover_moves(&mut self, unsynced: Unsynced) {
        let mut moves = std::mem::take(&mut self.moves);
        let survive = match unsynced {
            Unsynced::Lost => 0,
            Unsynced::Kept => moves.len(),
            Unsynced::Random if moves.is_empty() => 0,
            Unsynced::Random => self.random.random_range(0..=moves.len()),
        };
        let undone = moves.split_off(survive);
        for moved in undone.iter().rev().filter(|moved| moved.target == Target::Directory) {
            self.relocate(&moved.to.path(), &moved.from.path());
        }
        for moved in &moves {
            self.keep(moved);
        }
        for names in self.directories.values_mut() {
            names.cached = names.durable.clone();
        }
    }

    /// Makes a move durable, along with the destination's ancestor directories.
    fn keep(&mut self, moved: &Move) {
        if let Some(names) = self.directories.get_mut(&moved.from.directory) {
            names.release(&moved.from.name, moved.target);
        }
        let mut place = moved.to.clone();
        let mut target = moved.target;
        while let Some(names) = self.directories.get_mut(&place.directory) {
            names.durable.insert(place.name, target);
            let Ok(parent) = self.place(&place.directory) else { break };
            place = parent;
            target = Target::Directory;
        }
    }

    /// Re-keys the directory `from` and its subdirectories under `to`, replacing any directories there.
    fn relocate(&mut self, from: &Path, to: &Path) {
        let all = std::mem::take(&mut self.directories);
        let (moved, mut others): (Vec<_>, Vec<_>) =
            all.into_iter().partition(|(path, _)| path.starts_with(from));
        others.retain(|(path, _)| !path.starts_with(to));
        let moved = moved.into_iter().map(|(path, names)| {
            let within = path.strip_prefix(from).map(Path::to_owned).unwrap_or_default();
            (to.iter().chain(&within).collect::<PathBuf>(), names)
        });
        self.directories = others.into_iter().chain(moved).collect();
    }
}

#[cfg(test)]
mod tests {
    use quorate_env::{FileSystem as _, OpenMode};

    use super::{super::SimulatedFileSystem, *};

    #[test]
    fn cross_directory_rename_is_atomic_across_crash() {
        let mut moved = 0;
        let mut stayed = 0;
        for seed in 0..40 {
            let files = SimulatedFileSystem::new(seed);
            files.create_directories(Path::new("/data/log")).unwrap();
            for (name, contents) in [("/data/identity", "1"), ("/data/log/segment", "2")] {
                let file = files.open(Path::new(name), OpenMode::CreateNew).unwrap();
                file.write_all_at(contents.as_bytes(), 0).unwrap();
                file.sync_all().unwrap();
            }
            for path in ["/", "/data", "/data/log"] {
                files.sync_directory(Path::new(path)).unwrap();
            }
            files.create_directories(Path::new("/data/old")).unwrap();
            for name in ["identity", "log"] {
                files.rename(&Path::new("/data").join(name), &Path::new("/data/old").join(name)).unwrap();
            }
            let is_synced = seed % 4 == 0;
            if is_synced {
                files.sync_directory(Path::new("/data/old")).unwrap();
            }
            files.restart();
            let place = |name: &str, contents: &str| {
                let found =
                    ["/data", "/data/old"].map(|place| files.contents(&Path::new(place).join(name)).ok());
                let is_moved = found[1].is_some();
                assert_eq!(
                    found.into_iter().flatten().collect::<Vec<_>>(),
                    [contents.as_bytes()],
                    "seed {seed}"
                );
                is_moved
            };
            // If the second move has survived, the first one has too.
            let places = (place("identity", "1"), place("log/segment", "2"));
            assert!(
                places != (false, true) && (!is_synced || places == (true, true)),
                "seed {seed}: {places:?}"
            );
            let (_, is_log_moved) = places;
            if is_log_moved {
                moved += 1;
            } else {
                stayed += 1;
            }
        }
        assert!(moved > 10 && stayed > 0);
    }
}
