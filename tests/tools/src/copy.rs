//! The working copy of the repository to which mutations are applied.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use crate::{Error, catalogue::Mutant, switches};

/// A copy of all files that git tracks, with its own target directory.
pub(crate) struct WorkingCopy {
    pub(crate) repository: PathBuf,
    pub(crate) target: PathBuf,
    /// The temporary directory for tests, which cannot clean up after themselves when killed.
    pub(crate) temporary: PathBuf,
    /// The original contents of each mutated file, keyed by repository path.
    originals: BTreeMap<String, String>,
    /// The names of the mutants that are compiled in behind a runtime switch.
    switched: BTreeSet<String>,
}

impl WorkingCopy {
    /// Creates or updates the working copy. Skips unchanged files so that cargo does not rebuild them.
    pub(crate) fn of(root: &Path, mutants: &[Mutant]) -> Result<Self, Error> {
        let [repository, target, temporary] =
            ["repository", "target", "tmp"].map(|name| root.join("target/mutants").join(name));
        let mut copy =
            Self { repository, target, temporary, originals: BTreeMap::new(), switched: BTreeSet::new() };
        let mut wanted = BTreeSet::new();
        for path in tracked_files(root)? {
            // A tracked file may have been deleted without a commit.
            if let Ok(contents) = fs::read(root.join(&path)) {
                let to = copy.repository.join(&path);
                write_if_changed(&to, &copy.with_switches(path, contents, mutants)?)?;
                wanted.insert(to);
            }
        }
        remove_others(&copy.repository, &wanted)?;
        Ok(copy)
    }

    /// Returns a file's contents with all of its switchable mutants inserted.
    fn with_switches(
        &mut self,
        path: String,
        contents: Vec<u8>,
        mutants: &[Mutant],
    ) -> Result<Vec<u8>, Error> {
        let own: Vec<_> = mutants.iter().filter(|mutant| mutant.file == path).collect();
        if own.is_empty() {
            return Ok(contents);
        }
        let original = String::from_utf8_lossy(&contents).into_owned();
        let changed = own.iter().map(|mutant| Ok((mutant.name.as_str(), mutant.change(&original)?)));
        let (text, names) = switches::insert(&original, &changed.collect::<Result<Vec<_>, Error>>()?);
        self.switched.extend(names.into_iter().map(str::to_owned));
        self.originals.insert(path, original);
        Ok(text.into_bytes())
    }

    /// Returns whether the mutant is compiled in behind a runtime switch.
    pub(crate) fn has_switch(&self, mutant: &Mutant) -> bool {
        self.switched.contains(&mutant.name)
    }

    /// Applies a mutant that has no runtime switch. Dropping the returned guard reverts the change.
    pub(crate) fn change(&self, mutant: &Mutant) -> Result<Changed, Error> {
        let path = self.repository.join(&mutant.file);
        let original = fs::read_to_string(&path).map_err(Error::at(&path))?;
        let changed = mutant.change(self.originals.get(&mutant.file).unwrap_or(&original))?;
        write_if_changed(&path, changed.as_bytes())?;
        Ok(Changed { path, original })
    }

    /// Empties the temporary directory.
    pub(crate) fn clear_temporary(&self) -> Result<(), Error> {
        // The directory may not exist yet, or a process spawned by a test may still be writing to it.
        let _ = fs::remove_dir_all(&self.temporary);
        fs::create_dir_all(&self.temporary).map_err(Error::at(&self.temporary))
    }
}

/// A guard that restores a mutated file on drop.
pub(crate) struct Changed {
    path: PathBuf,
    original: String,
}

impl Drop for Changed {
    fn drop(&mut self) {
        // If this fails, the next run writes the file again.
        let _ = fs::write(&self.path, &self.original);
    }
}

fn tracked_files(root: &Path) -> Result<Vec<String>, Error> {
    let no_checkout = || Error::NoCheckout { path: root.display().to_string() };
    let listed = Command::new("git").args(["ls-files", "-z"]).current_dir(root).output();
    let listed = listed.ok().filter(|output| output.status.success()).ok_or_else(no_checkout)?;
    let names = listed.stdout.split(|byte| *byte == 0).filter(|name| !name.is_empty());
    Ok(names.map(|name| String::from_utf8_lossy(name).into_owned()).collect())
}

/// Removes files left over from an earlier copy, so that deleted tests do not run.
fn remove_others(directory: &Path, wanted: &BTreeSet<PathBuf>) -> Result<(), Error> {
    for entry in fs::read_dir(directory).map_err(Error::at(directory))? {
        let path = entry.map_err(Error::at(directory))?.path();
        if path.is_dir() {
            remove_others(&path, wanted)?;
        } else if !wanted.contains(&path) {
            fs::remove_file(&path).map_err(Error::at(&path))?;
        }
    }
    Ok(())
}

fn write_if_changed(path: &Path, contents: &[u8]) -> Result<(), Error> {
    if fs::read(path).is_ok_and(|held| held == contents) {
        return Ok(());
    }
    if let Some(directory) = path.parent() {
        fs::create_dir_all(directory).map_err(Error::at(directory))?;
    }
    fs::write(path, contents).map_err(Error::at(path))
}
