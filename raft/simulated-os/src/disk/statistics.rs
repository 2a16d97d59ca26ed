//! Statistics about operations and faults.

use std::collections::BTreeMap;

use super::{Fault, Operation};

/// Operation and fault counts for a simulated file system.
///
/// Fault injection tests should check these counts to verify that the intended faults actually occurred.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Statistics {
    operations: BTreeMap<Operation, u64>,
    faults: BTreeMap<Fault, u64>,
    /// Pages whose latest version was lost in a crash or a failed fsync.
    pub pages_lost: u64,
    /// Lost pages that were torn, meaning that some of their sectors are newer than others.
    pub pages_torn: u64,
    /// Creations, renames and removals undone by a crash.
    pub names_undone: u64,
}

impl Statistics {
    /// Returns the total number of operations, including failed ones. This is also the latest operation's
    /// sequence number.
    #[must_use]
    pub fn operations(&self) -> u64 {
        self.operations.values().sum()
    }

    /// Returns the number of operations of this kind.
    #[must_use]
    pub fn count(&self, operation: Operation) -> u64 {
        self.operations.get(&operation).copied().unwrap_or_default()
    }

    /// Returns how many times this fault was injected.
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
