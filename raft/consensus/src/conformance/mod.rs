//! Checks whether your own storage fulfills the contracts of [`Storage`](crate::Storage) and
//! [`StorageWriter`].
//!
//! This module needs the feature `conformance`.
//!
//! It takes one line in a test. For a storage that keeps nothing when it is dropped:
//!
//! ```
//! # use quorate_consensus::MemStorage;
//! quorate_consensus::conformance::check(MemStorage::with_membership).unwrap();
//! ```
//!
//! For a durable storage, the closure gets a name. If it is called again with the same name, it must open the
//! same storage again:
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
//! Every rule of the contract is checked with a new storage. The result lists all rules that are broken, and
//! what was seen instead. If the storage panics, the rule that was being checked counts as broken. Terms and
//! commit indexes never go down in these checks, and committed entries are never replaced. Some checks make
//! calls that a storage must refuse.
//!
//! These checks do not simulate power failures, full disks or damage. Use
//! `SimulatedFileSystem` of the crate `quorate-simulator` for that.

mod comparison;
mod reading;
mod reopening;
mod restarts;
mod snapshots;
mod subject;
mod writing;

use std::{
    fmt,
    panic::{AssertUnwindSafe, catch_unwind},
};

use comparison::{Difference, Finding};
use subject::Subject;

use crate::{Membership, StorageWriter};

/// Checks a storage that keeps nothing when it is dropped. `new` creates an empty one, for a cluster with
/// these initial members.
///
/// # Errors
/// Returns the rules that the storage breaks. `unwrap` prints them in a readable form.
pub fn check<W: StorageWriter>(mut new: impl FnMut(Membership) -> W) -> Result<(), Violations> {
    run(false, &mut |_, initial_members| new(initial_members))
}

/// Checks a durable storage. `open` opens the storage with this name, or creates it for a cluster with these
/// initial members. The name is short and can be used for a directory.
///
/// A storage is opened again only after the earlier one and all its readers were dropped. It must then keep
/// the members with which it was created, even if others are passed.
///
/// # Errors
/// Returns the rules that the storage breaks. `unwrap` prints them in a readable form.
pub fn check_durable<W: StorageWriter>(
    mut open: impl FnMut(&str, Membership) -> W,
) -> Result<(), Violations> {
    run(true, &mut open)
}

/// One rule of the contract, with the function that checks it.
struct Rule<W>(&'static str, fn(&mut Subject<'_, W>) -> Finding);

fn run<W: StorageWriter>(
    is_durable: bool,
    open: &mut dyn FnMut(&str, Membership) -> W,
) -> Result<(), Violations> {
    let common = [reading::rules(), writing::rules(), snapshots::rules(), restarts::rules()];
    let rules: Vec<_> = common.into_iter().chain(is_durable.then(reopening::rules)).flatten().collect();
    let mut broken = Vec::new();
    for (number, Rule(words, check)) in rules.iter().enumerate() {
        let mut subject = Subject::new(format!("{:02}", number + 1), is_durable, open);
        let finding = catch_unwind(AssertUnwindSafe(|| check(&mut subject)));
        let difference = match finding {
            Ok(Ok(())) => continue,
            Ok(Err(difference)) => difference,
            Err(payload) => Difference::panicked(payload.as_ref()),
        };
        broken.push(Violation { words, seen: difference.to_string() });
    }
    if broken.is_empty() { Ok(()) } else { Err(Violations { rules: broken, checked: rules.len() }) }
}

/// The rules of the contract that a storage breaks.
#[derive(thiserror::Error)]
pub struct Violations {
    rules: Vec<Violation>,
    checked: usize,
}

crate::debug_with_message!(Violations);

/// A rule of the contract, and what was seen instead.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Violation {
    /// The rule.
    pub words: &'static str,
    /// What was seen.
    pub seen: String,
}

impl Violations {
    /// Returns the broken rules, in the order in which they were checked. There is at least one.
    #[must_use]
    pub fn rules(&self) -> &[Violation] {
        &self.rules
    }
}

impl fmt::Display for Violations {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "the storage breaks {} of {} sentences:", self.rules.len(), self.checked)?;
        for rule in &self.rules {
            writeln!(f, "- {}\n    {}", rule.words, rule.seen)?;
        }
        Ok(())
    }
}
