//! Tests a storage implementation against the [`Storage`](crate::Storage) and [`StorageWriter`] contracts.
//!
//! Requires the `conformance` feature.
//!
//! For volatile storage, the test is a single line:
//!
//! ```
//! # use quorate_consensus::MemStorage;
//! quorate_consensus::conformance::check(MemStorage::with_membership).unwrap();
//! ```
//!
//! For durable storage, the closure also receives a name. When called again with the same name, it must
//! reopen the same storage:
//!
//! ```
//! # use std::collections::HashMap;
//! # use quorate_consensus::MemStorage;
//! # let mut disks = HashMap::new();
//! # let mut open = |place: &str, initial_members| {
//! #     disks.entry(place.to_owned()).or_insert_with(|| MemStorage::with_membership(initial_members)).clone()
//! # };
//! // For example: |place, initial_members| MyStorage::open(directory.join(place), initial_members).unwrap()
//! quorate_consensus::conformance::check_durable(&mut open).unwrap();
//! ```
//!
//! Also run [`check_sync`], because `check_durable` accepts a storage that writes its files only when it is
//! closed.
//!
//! Each rule is checked against a fresh storage instance. The result lists every violated rule and the
//! observed behavior. A panic counts as a violation of the current rule. The checks never decrease the term
//! or the commit index, and never overwrite committed entries. Some make invalid calls that the storage must
//! reject. One installs snapshots at indexes up to 10<sup>14</sup>, so it hangs if the storage loops over
//! indexes that it never held.
//!
//! # What these checks cannot find
//!
//! - **A missing fsync** of a file or its directory. The data survives everything but a power failure.
//! - **A write that is not atomic** if the process dies in the middle of `stage`, `sync` or `compact`.
//! - Races between the writer and readers on other threads.
//! - Wrong handling of full disks, I/O errors and corruption.

mod comparison;
mod files;
mod reading;
mod reopening;
mod restarts;
mod snapshots;
mod subject;
mod writing;

use std::{
    fmt,
    panic::{AssertUnwindSafe, catch_unwind},
    path::Path,
};

use comparison::{Difference, Finding};
use subject::{Restart, Subject};

use crate::{Membership, StorageWriter};

/// Checks a volatile storage implementation. `new` creates an empty instance with the given initial members.
///
/// # Errors
/// Returns the violated rules. `unwrap` prints them in a readable form.
pub fn check<W: StorageWriter>(mut new: impl FnMut(Membership) -> W) -> Result<(), Violations> {
    run(Restart::Never, &mut |_, initial_members| new(initial_members))
}

/// Checks a durable storage implementation. `open` opens the named instance, or creates it with the given
/// initial members. The name is short and is a valid directory name.
///
/// An instance is reopened only after it and all its readers are dropped. It must then keep the members it
/// was created with, even if different ones are passed.
///
/// # Errors
/// Returns the violated rules. `unwrap` prints them in a readable form.
pub fn check_durable<W: StorageWriter>(
    mut open: impl FnMut(&str, Membership) -> W,
) -> Result<(), Violations> {
    run(Restart::Close, &mut open)
}

/// Checks that the writes of a durable storage survive `kill -9` once `sync` or `compact` has returned. It
/// cannot detect a missing fsync.
///
/// The check copies the storage's files while it is open, and reopens the storage from the copy. `open` is
/// like that of [`check_durable`], but receives an existing subdirectory of `directory`, in which the storage
/// must keep all its files.
///
/// This check is separate because it can reject a correct storage: background compaction can tear the copy
/// without being noticed, and Windows cannot copy a locked file.
///
/// # Errors
/// Returns the violated rules. `unwrap` prints them in a readable form.
pub fn check_sync<W: StorageWriter>(
    directory: &Path,
    mut open: impl FnMut(&Path, Membership) -> W,
) -> Result<(), Violations> {
    run(Restart::Kill(directory), &mut |place, initial_members| open(&directory.join(place), initial_members))
}

/// One rule of the contract, with the function that checks it.
struct Rule<W>(&'static str, fn(&mut Subject<'_, W>) -> Finding);

fn run<W: StorageWriter>(
    restart: Restart<'_>,
    open: &mut dyn FnMut(&str, Membership) -> W,
) -> Result<(), Violations> {
    let common = [reading::rules(), writing::rules(), snapshots::rules(), restarts::rules()];
    let rules: Vec<_> = match restart {
        Restart::Never => common.into_iter().flatten().collect(),
        Restart::Close => common.into_iter().flatten().chain(reopening::rules()).collect(),
        Restart::Kill(_) => reopening::rules(),
    };
    let is_killed = matches!(restart, Restart::Kill(_));
    // Both checks of a durable storage may use the same directory.
    let prefix = if is_killed { "sync-" } else { "" };
    let mut broken = Vec::new();
    for (number, Rule(rule, check)) in rules.iter().enumerate() {
        let place = format!("{prefix}{:02}", number + 1);
        let finding = catch_unwind(AssertUnwindSafe(|| check(&mut Subject::new(place, restart, open)?)));
        let difference = match finding {
            Ok(Ok(())) => continue,
            Ok(Err(difference)) => difference,
            Err(payload) => Difference::panicked(payload.as_ref()),
        };
        broken.push(Violation { rule, observed: difference.to_string() });
    }
    if broken.is_empty() {
        Ok(())
    } else {
        Err(Violations { rules: broken, checked: rules.len(), is_killed })
    }
}

/// The contract rules that a storage implementation violates.
#[derive(thiserror::Error)]
pub struct Violations {
    rules: Vec<Violation>,
    checked: usize,
    is_killed: bool,
}

crate::debug_with_message!(Violations);

/// A violated rule and the observed behavior.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Violation {
    /// The violated rule.
    pub rule: &'static str,
    /// The observed behavior.
    pub observed: String,
}

impl Violations {
    /// Returns the violations in the order they were found. Never empty.
    #[must_use]
    pub fn rules(&self) -> &[Violation] {
        &self.rules
    }
}

impl fmt::Display for Violations {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let when = if self.is_killed { " if its process is killed after `sync` or `compact`" } else { "" };
        writeln!(f, "storage violates {} of {} rules{when}:", self.rules.len(), self.checked)?;
        for violation in &self.rules {
            writeln!(f, "- {}\n    {}", violation.rule, violation.observed)?;
        }
        Ok(())
    }
}
