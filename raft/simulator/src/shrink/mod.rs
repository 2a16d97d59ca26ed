//! Makes a plan that causes a violation as small as possible, so that a person can understand it.
//!
//! The search removes or simplifies a part of the plan, and carries the plan out again. If the same guarantee
//! is still violated, the change is kept. This is repeated until no change works any more:
//!
//! | file | what it simplifies |
//! |---|---|
//! | `actions` | the actions: fewer of them, with shorter pauses and round durations |
//! | `cluster` | the size: a shorter fault phase, fewer nodes, fewer clients with fewer requests |
//! | `conditions` | the conditions: a good network, constant disks, default settings |

mod actions;
mod cluster;
mod conditions;
#[cfg(test)]
mod tests;

use super::{plan::Plan, violation::Violation};

/// A plan that was made smaller.
#[derive(Clone, Debug)]
pub struct Shrunk {
    /// The plan.
    pub plan: Plan,
    /// The violation that it causes.
    pub violation: Violation,
    /// How many plans were tried.
    pub runs: u64,
}

/// Makes a plan smaller that causes `violation`.
///
/// `breaks` executes a plan, and returns the violation that it causes. It must be deterministic. At most
/// `runs` plans are tried. Their order depends only on the results of `breaks`. To stop early, for example
/// after a timeout, `breaks` can return that there was no violation. Then the search soon ends with the
/// smallest plan so far.
pub fn shrink(
    plan: Plan,
    violation: Violation,
    runs: u64,
    mut breaks: impl FnMut(&Plan) -> Option<Violation>,
) -> Shrunk {
    let mut search = Search { plan, violation, runs: 0, runs_max: runs, breaks: &mut breaks };
    search.drop_all_faults();
    loop {
        let before = search.plan.clone();
        search.end_with_the_violation();
        search.drop_actions();
        search.close_gaps();
        search.shrink_cluster();
        search.simplify_conditions();
        search.simplify_actions();
        // A change that did not work before may work now, because the plan is different after each round.
        if search.plan == before {
            break;
        }
    }
    Shrunk { plan: search.plan, violation: search.violation, runs: search.runs }
}

/// The smallest plan so far.
struct Search<'a> {
    plan: Plan,
    violation: Violation,
    runs: u64,
    runs_max: u64,
    breaks: &'a mut dyn FnMut(&Plan) -> Option<Violation>,
}

impl Search<'_> {
    /// Tries a change. Keeps it and returns true if the same guarantee is still violated.
    fn keeps(&mut self, change: impl FnOnce(&mut Plan)) -> bool {
        let mut candidate = self.plan.clone();
        change(&mut candidate);
        if candidate == self.plan || self.runs == self.runs_max {
            return false;
        }
        self.runs += 1;
        match (self.breaks)(&candidate) {
            Some(violation) if violation.guarantee == self.violation.guarantee => {
                (self.plan, self.violation) = (candidate, violation);
                true
            }
            _ => false,
        }
    }

    /// Makes a number as small as possible while the violation stays. Tries the minimum first, and then a
    /// binary search.
    fn lower(&mut self, present: u64, least: u64, change: impl Fn(&mut Plan, u64)) {
        if present <= least || self.keeps(|plan| change(plan, least)) {
            return;
        }
        let (mut too_low, mut lowest) = (least, present);
        while lowest - too_low > 1 {
            let middle = too_low + (lowest - too_low) / 2;
            if self.keeps(|plan| change(plan, middle)) {
                lowest = middle;
            } else {
                too_low = middle;
            }
        }
    }
}
