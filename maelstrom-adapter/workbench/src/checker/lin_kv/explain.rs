//! Explains a conflict with the smallest window of operations that cannot be ordered.
//!
//! Each reduction only removes requirements, so the remaining operations are also a conflict in the whole
//! history:
//!
//! 1. The end: the first answer that makes the history impossible, which the search has found. Operations
//!    that were not answered by then count as pending.
//! 2. The start: as late as possible. The register may have any value there.
//! 3. The middle: reads are removed, and writes are allowed to have no effect, as long as the rest still
//!    cannot be ordered.

use std::collections::BTreeSet;
use std::time::Duration;

use linearizability::is_linearizable;

use super::model::{Action, Operation, Register};

#[cfg(test)]
mod tests;

/// Operations that have no valid order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Conflict {
    /// The operations that contradict each other, ordered by their calls.
    pub(crate) core: Vec<Operation>,
    /// The other operations of the window. They do not resolve the conflict, wherever they are in the order.
    pub(crate) others: Vec<Operation>,
    /// Whether the window begins at the start of the history, where the key does not exist.
    pub(crate) from_start: bool,
}

/// The maximum number of the other operations in the description.
const OTHERS_LISTED: usize = 12;

impl Conflict {
    /// Describes the window. `line` describes an operation.
    pub(crate) fn describe(&self, line: impl Fn(&Operation) -> String) -> String {
        let start = if self.from_start { "the key is missing" } else { "the key may hold anything" };
        let core: String = self.core.iter().map(&line).collect();
        let mut text = format!("before the window {start}; these operations cannot be ordered:\n{core}");
        if !self.others.is_empty() {
            text += "these overlap, and do not explain it wherever they are put:\n";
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
        // The reduction has made these pending. The description shows the answers that the client has
        // received.
        if let Some(original) = operations.iter().find(|o| is_same_call(o, operation)) {
            operation.answer = original.answer;
        }
    }
    Conflict { core, others, from_start }
}

fn is_same_call(left: &Operation, right: &Operation) -> bool {
    (left.client, left.call) == (right.client, right.call)
}

/// Returns the operations after `start`. An operation that was running at that time may have taken effect
/// before.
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

/// Returns the window with the latest start, the possible states at its beginning, and whether it begins with
/// the history.
fn latest_start(prefix: &[Operation]) -> (Vec<Operation>, Vec<Register>, bool) {
    let anything = possible_states(prefix);
    let cuts: Vec<Duration> =
        prefix.iter().filter_map(|o| o.answer).collect::<BTreeSet<_>>().into_iter().collect();
    // A later start has fewer requirements. So if there is a valid order for one start, there is one for
    // every later start.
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

/// Divides the window into the operations that are necessary for the conflict, and the others.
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

/// Returns the window with fewer requirements for one operation: a read is removed, and any other operation
/// may have had no effect.
fn relaxed(window: &[Operation], index: usize) -> Vec<Operation> {
    let mut without = window.to_vec();
    if matches!(without[index].action, Action::Read(_)) {
        without.remove(index);
    } else {
        without[index].answer = None;
    }
    without
}
