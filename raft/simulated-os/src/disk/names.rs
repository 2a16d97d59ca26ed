//! A directory's cached entries, durable entries and unsynced changes.

use std::{
    collections::BTreeMap,
    ffi::{OsStr, OsString},
};

use rand::RngExt as _;
use rand_pcg::Pcg64Mcg;

use super::Unsynced;

/// Identifies a file, even if it is renamed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct FileId(pub(super) u64);

/// The file or directory that a name refers to.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Target {
    Directory,
    File(FileId),
}

/// A directory's entries.
#[derive(Clone, Default)]
pub(super) struct Names {
    /// The entries visible to processes.
    pub(super) cached: BTreeMap<OsString, Target>,
    /// The entries that survive a crash.
    pub(super) durable: BTreeMap<OsString, Target>,
    /// The changes since the last sync, oldest first.
    pending: Vec<Change>,
}

/// A change to a directory: a creation sets `added`, a removal sets `removed`, and a rename sets both.
#[derive(Clone)]
struct Change {
    target: Target,
    removed: Option<OsString>,
    added: Option<OsString>,
}

impl Change {
    fn apply(&self, names: &mut BTreeMap<OsString, Target>) {
        // If an earlier change was undone, the name may refer to another file now.
        if let Some(name) = &self.removed
            && names.get(name) == Some(&self.target)
        {
            names.remove(name);
        }
        if let Some(name) = &self.added {
            names.insert(name.clone(), self.target);
        }
    }
}

impl Names {
    pub(super) fn create(&mut self, name: OsString, target: Target) {
        self.change(Change { target, removed: None, added: Some(name) });
    }

    pub(super) fn remove(&mut self, name: OsString, target: Target) {
        self.change(Change { target, removed: Some(name), added: None });
    }

    pub(super) fn rename(&mut self, from: OsString, to: OsString, target: Target) {
        self.change(Change { target, removed: Some(from), added: Some(to) });
    }

    fn change(&mut self, change: Change) {
        change.apply(&mut self.cached);
        self.pending.push(change);
    }

    /// Removes a durable entry whose target was moved to another directory.
    pub(super) fn release(&mut self, name: &OsStr, target: Target) {
        self.pending.retain(|change| change.target != target || change.added.as_deref() != Some(name));
        if self.durable.get(name) == Some(&target) {
            self.durable.remove(name);
        }
    }

    pub(super) fn sync(&mut self) {
        self.pending.clear();
        self.durable = self.cached.clone();
    }

    /// Simulates a failed fsync: only some changes become durable. The next fsync persists the rest, because
    /// a journaling file system does not drop directory changes while it is mounted.
    pub(super) fn fail_sync(&mut self, random: &mut Pcg64Mcg) {
        for change in &self.pending {
            if random.random() {
                change.apply(&mut self.durable);
            }
        }
    }

    /// Simulates a power failure and a restart. Any of the changes may be lost, but a rename is never half
    /// done. Returns how many changes were undone.
    pub(super) fn crash(&mut self, unsynced: Unsynced, random: &mut Pcg64Mcg) -> u64 {
        let mut undone = 0;
        for change in std::mem::take(&mut self.pending) {
            let survives = match unsynced {
                Unsynced::Lost => false,
                Unsynced::Kept => true,
                Unsynced::Random => random.random(),
            };
            if survives {
                change.apply(&mut self.durable);
            } else {
                undone += 1;
            }
        }
        self.cached = self.durable.clone();
        undone
    }

    /// Returns the files that are visible in this directory, or could reappear in it after a crash.
    pub(super) fn files(&self) -> impl Iterator<Item = FileId> {
        let pending = self.pending.iter().map(|change| change.target);
        let named = self.cached.values().chain(self.durable.values()).copied();
        named.chain(pending).filter_map(|target| match target {
            Target::File(file) => Some(file),
            Target::Directory => None,
        })
    }
}
