//! Explains a linearizability violation by finding the smallest window of operations that cannot be ordered.
//!
//! Each reduction step only relaxes constraints, so a conflict among the remaining operations is also a
//! conflict in the full history:
//!
//! 1. End the window at the first response that makes the history non-linearizable, as found by the search.
//!    Operations still in flight at that point count as pending.
//! 2. Start the window as late as possible, allowing the register any initial value.
//! 3. Within the window, remove reads and make writes optional as long as the rest still cannot be ordered.

use std::collections::BTreeSet;
use std::time::Duration;

use linearizability::is_linearizable;

use super::model::{Action, Operation, Register};

#[cfg(test)]
mod tests;

/// Operations that have no valid order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Conflict {
    /// The conflicting operations, sorted by invocation time.
    pub(crate) core: Vec<Operation>,
    /// The remaining operations in the window. No ordering of them resolves the conflict.
    pub(crate) others: Vec<Operation>,
    /// Whether the window starts at the beginning of the history, when the key does not exist yet.
    pub(crate) from_start: bool,
}

/// The maximum number of `others` listed in a description.
const OTHERS_LISTED: usize = 12;

impl Conflict {
    /// Describes the window, using `line` to format each operation.
    pub(crate) fn describe(&self, line: impl Fn(&Operation) -> String) -> String {
        let start = if self.from_start { "the key is missing" } else { "the key may hold any value" };
        let core: String = self.core.iter().map(&line).collect();
        let mut text = format!("before this window, {start}; these operations cannot be ordered:\n{core}");
        if !self.others.is_empty() {
            text += "these concurrent operations do not resolve the conflict in any order:\n";
        }
        text.extend(self.others.iter().take(OTHERS_LISTED).map(line));
        if self.others.len() > OTHERS_LISTED {
            text += &format!("  … and {} more\n", self.others.len() - OTHERS_LISTED);
        }
        text
    }
}

/// Returns the smallest window of `operations` that cannot be ordered. `prefix` is their shortest prefix that
/// cannot be ordered.
pub(super) fn conflict(operations: &[Operation], prefix: &[Operation]) -> Conflict {
    let (window, starts, from_start) = latest_start(prefix);
    let (core, mut others) = essential(window, &starts);
    for operation in &mut others {
        // The reduction marked these operations as pending. Restore their response times for the report.
        if let Some(original) = operations.iter().find(|o| is_same_call(o, operation)) {
            operation.answer = original.answer;
        }
    }
    Conflict { core, others, from_start }
}

fn is_same_call(left: &Operation, right: &Operation) -> bool {
    (left.client, left.call) == (right.client, right.call)
}

/// Returns the operations after `start`. Writes in flight at `start` become pending, because they may already
/// have taken effect.
fn since(operations: &[Operation], start: Duration) -> Vec<Operation> {
    let relevant = operations.iter().filter(|operation| operation.answer.is_none_or(|at| at > start));
    relevant
        .filter(|operation| operation.call > start || !matches!(operation.action, Action::Read(_)))
        .map(|operation| Operation {
            answer: operation.answer.filter(|_| operation.call > start),
            ..*operation
        })
        .collect()
}

/// Returns the latest-starting window that still has a conflict, its possible initial states, and whether it
/// starts at the beginning of the history.
fn latest_start(prefix: &[Operation]) -> (Vec<Operation>, Vec<Register>, bool) {
    let anything = possible_states(prefix);
    let cuts: Vec<Duration> =
        prefix.iter().filter_map(|o| o.answer).collect::<BTreeSet<_>>().into_iter().collect();
    // A later start imposes fewer constraints, so if the window is linearizable from one start, it is
    // linearizable from every later start.
    let good = cuts.partition_point(|cut| !is_linearizable::<Register>(&since(prefix, *cut), &anything));
    match good.checked_sub(1).and_then(|last_bad| cuts.get(last_bad)) {
        Some(cut) => (since(prefix, *cut), anything, false),
        None if !is_linearizable::<Register>(prefix, &anything) => (prefix.to_vec(), anything, false),
        None => (prefix.to_vec(), vec![Register::MISSING], true),
    }
}

fn possible_states(operations: &[Operation]) -> Vec<Register> {
    let mut values = BTreeSet::new();
    for operation in operations {
        match operation.action {
            Action::Read(seen) => values.extend(seen),
            Action::Write(value) => values.extend([value]),
            Action::Cas { from, to } => values.extend([from, to]),
        }
    }
    let holding = values.into_iter().map(Register::holding);
    std::iter::once(Register::MISSING).chain(holding).collect()
}

/// Splits the window into the operations needed to reproduce the conflict and the rest.
fn essential(mut window: Vec<Operation>, starts: &[Register]) -> (Vec<Operation>, Vec<Operation>) {
    window.sort_by_key(|operation| operation.call);
    let mut index = 0;
    while index < window.len() {
        let operation = window[index];
        let without = relaxed(&window, index);
        if operation.answer.is_none() || is_linearizable::<Register>(&without, starts) {
            index += 1;
            continue;
        }
        let is_left_out = without.len() < window.len();
        window = without;
        index += usize::from(!is_left_out);
    }
    window.into_iter().partition(|operation| operation.answer.is_some())
}

/// Returns the window with one operation relaxed: a read is removed, and any other operation becomes
/// optional.
fn relaxed(window: &[Operation], index: usize) -> Vec<Operation> {
    let mut without = window.to_vec();
    if matches!(without[index].action, Action::Read(_)) {
        without.remove(index);
    } else {
        without[index].answer = None;
    }
    without
}
