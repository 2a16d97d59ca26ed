//! Statistics about operations and faults.

use std::collections::BTreeMap;

use super::{Fault, Operation};

/// How many operations a simulated file system has executed, and how many faults there were.
///
/// A test that tries many faults should check these numbers. If a fault never happened, the test has proved
/// nothing about it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Statistics {
    operations: BTreeMap<Operation, u64>,
    faults: BTreeMap<Fault, u64>,
    /// Pages whose latest version was lost in a crash or a failed sync.
    pub pages_lost: u64,
    /// How many of these pages were torn: some of their sectors are newer than others.
    pub pages_torn: u64,
    /// Creations, renames and removals that a crash has undone.
    pub names_undone: u64,
}

impl Statistics {
    /// Returns how many operations there were, of all kinds, including failed ones. This is also the number
    /// of the latest operation.
    #[must_use]
    pub fn operations(&self) -> u64 {
        self.operations.values().sum()
    }

    /// Returns how many operations of this kind there were.
    #[must_use]
    pub fn count(&self, operation: Operation) -> u64 {
        self.operations.get(&operation).copied().unwrap_or_default()
    }

    /// Returns to how many operations this fault has happened.
    #[must_use]
    pub fn injected(&self, fault: Fault) -> u64 {
        self.faults.get(&fault).copied().unwrap_or_default()
    }

    pub(super) fn on_operation(&mut self, operation: Operation) {
        *self.operations.entry(operation).or_default() += 1;
    }

    pub(super) fn on_fault(&mut self, fault: Fault) {
        *self.faults.entry(fault).or_default() += 1;
    }
}
