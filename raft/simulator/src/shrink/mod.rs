//! Shrinks a failing plan to make the failure easier to understand.
//!
//! The search removes or simplifies part of the plan and reruns it. If the same guarantee is still violated,
//! the change is kept. This repeats until no further change succeeds:
//!
//! | file | what it simplifies |
//! |---|---|
//! | `actions` | the actions: fewer of them, closer together, with rounded durations |
//! | `cluster` | the size: a shorter fault phase, fewer nodes, fewer clients with fewer requests |
//! | `tasks` | the tasks of a user's workload: fewer and shorter ones |
//! | `conditions` | the environment: a reliable network, constant disk latency, default settings |

mod actions;
mod cluster;
mod conditions;
mod tasks;
#[cfg(test)]
mod tests;

use std::ops::Range;

use super::{plan::Plan, trace::ClientActivity, trace::Report, violation::Violation};

/// A run that ended with a violation.
#[derive(Clone)]
pub(crate) struct FailedRun {
    pub(crate) violation: Violation,
    pub(crate) activity: ClientActivity,
}

impl FailedRun {
    /// Returns `None` if the run passed.
    pub(crate) fn from_report(report: Report) -> Option<Self> {
        Some(Self { violation: report.violation?, activity: report.trace.activity })
    }
}

/// The result of shrinking.
#[derive(Clone, Debug)]
pub(crate) struct Shrunk {
    pub(crate) plan: Plan,
    /// The violation that the shrunk plan causes.
    pub(crate) violation: Violation,
    /// How many plans were tried.
    pub(crate) runs: u64,
}

/// Shrinks the plan of a failed run.
///
/// `breaks` executes a plan, and returns the run if it fails. It must be deterministic. At most `runs` plans are
/// tried, in an order that depends only on the results of `breaks`. To stop early, for example after a timeout,
/// make `breaks` return `None` for every plan. The search then soon ends with the smallest plan so far.
pub(crate) fn shrink(
    plan: Plan,
    failed: FailedRun,
    runs: u64,
    mut breaks: impl FnMut(&Plan) -> Option<FailedRun>,
) -> Shrunk {
    let mut search = Search { plan, failed, runs: 0, runs_max: runs, breaks: &mut breaks };
    search.drop_all_faults();
    loop {
        let before = search.plan.clone();
        search.end_with_the_violation();
        search.drop_actions();
        search.shrink_cluster();
        search.shrink_tasks();
        // Shrinking may time out, so run the least useful steps last.
        search.close_gaps();
        search.shorten_run();
        search.simplify_conditions();
        search.simplify_actions();
        // A change that did not work before may work now, because the plan is different after each round.
        if search.plan == before {
            break;
        }
    }
    Shrunk { plan: search.plan, violation: search.failed.violation, runs: search.runs }
}

/// The state of a search: the smallest failing plan so far, its run, and the run budget.
struct Search<'a> {
    plan: Plan,
    failed: FailedRun,
    runs: u64,
    runs_max: u64,
    breaks: &'a mut dyn FnMut(&Plan) -> Option<FailedRun>,
}

impl Search<'_> {
    /// Tries a change. Keeps it and returns true if the same guarantee is still violated. If the plan has an
    /// explicit task list, the change must also not increase the request count.
    fn keeps(&mut self, change: impl FnOnce(&mut Plan)) -> bool {
        // Without a task list, accept changes that add requests. `shrink_tasks` removes the extra requests
        // later.
        let has_task_list = self.plan.clients.tasks.is_some();
        let requests_max = if has_task_list { self.failed.activity.requests } else { usize::MAX };
        self.keeps_within(requests_max, change)
    }

    /// Keeps a change and returns true if the same guarantee is violated within `requests_max` requests.
    fn keeps_within(&mut self, requests_max: usize, change: impl FnOnce(&mut Plan)) -> bool {
        let mut candidate = self.plan.clone();
        change(&mut candidate);
        if candidate == self.plan || self.runs == self.runs_max {
            return false;
        }
        self.runs += 1;
        let Some(failed) = (self.breaks)(&candidate) else { return false };
        if failed.violation.guarantee != self.failed.violation.guarantee
            || failed.activity.requests > requests_max
        {
            return false;
        }
        self.plan = candidate;
        self.failed = failed;
        true
    }

    /// Tries to remove items from a list in the plan: first all at once, then in chunks of half the list, a
    /// quarter, and so on down to single items.
    fn drop_items(&mut self, count: impl Fn(&Plan) -> usize, remove: impl Fn(&mut Plan, Range<usize>)) {
        let mut length = count(&self.plan);
        while length > 0 {
            let mut start = 0;
            while start < count(&self.plan) {
                let end = (start + length).min(count(&self.plan));
                if !self.keeps(|plan| remove(plan, start..end)) {
                    start = end;
                }
            }
            length /= 2;
        }
    }

    /// Minimizes a number while preserving the violation. Tries the minimum first, then uses binary search.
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
