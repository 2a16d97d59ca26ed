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
//! Each rule is checked against a fresh storage instance. The result lists every violated rule and the
//! observed behavior. A panic counts as a violation of the current rule. The checks never decrease the term
//! or the commit index, and never overwrite committed entries. Some make invalid calls that the storage must
//! reject.
//!
//! These checks do not simulate power failures, full disks or corruption. For that, use `SimulatedFileSystem`
//! from the `quorate-simulator` crate.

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

/// Checks a volatile storage implementation. `new` creates an empty instance with the given initial members.
///
/// # Errors
/// Returns the violated rules. `unwrap` prints them in a readable form.
pub fn check<W: StorageWriter>(mut new: impl FnMut(Membership) -> W) -> Result<(), Violations> {
    run(false, &mut |_, initial_members| new(initial_members))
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
    for (number, Rule(rule, check)) in rules.iter().enumerate() {
        let mut subject = Subject::new(format!("{:02}", number + 1), is_durable, open);
        let finding = catch_unwind(AssertUnwindSafe(|| check(&mut subject)));
        let difference = match finding {
            Ok(Ok(())) => continue,
            Ok(Err(difference)) => difference,
            Err(payload) => Difference::panicked(payload.as_ref()),
        };
        broken.push(Violation { rule, observed: difference.to_string() });
    }
    if broken.is_empty() { Ok(()) } else { Err(Violations { rules: broken, checked: rules.len() }) }
}

/// The contract rules that a storage implementation violates.
#[derive(thiserror::Error)]
pub struct Violations {
    rules: Vec<Violation>,
    checked: usize,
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
        writeln!(f, "storage violates {} of {} rules:", self.rules.len(), self.checked)?;
        for violation in &self.rules {
            writeln!(f, "- {}\n    {}", violation.rule, violation.observed)?;
        }
        Ok(())
    }
}
