//! Removes workload requests that are not needed to reproduce the violation.
//!
//! Client code expects a reply to each request, so the unit of removal is the task. Each task has its own seed
//! and start time, and therefore behaves the same when other tasks are removed.

use std::ops::Range;

use super::Search;
use crate::plan::{Plan, Task};

/// The number of alternative task seeds to try per shrinking round.
const REDRAWS: usize = 50;

/// Stop trying other task seeds once a run has at most this many requests. Such a run is easy to read.
const FEW_REQUESTS: usize = 8;

impl Search<'_> {
    /// Copies the failed run's tasks into the plan, and then removes or shortens them.
    pub(super) fn shrink_tasks(&mut self) {
        let started = self.failed.activity.tasks.clone();
        if started.is_empty() {
            return;
        }
        self.keeps(|plan| plan.clients.tasks = Some(started));
        self.drop_items(|plan| tasks(plan).len(), remove_tasks);
        self.redraw_tasks();
    }

    /// Looks for task seeds that fail with fewer requests. This is the only way to shorten a task, because its
    /// requests cannot be removed individually.
    fn redraw_tasks(&mut self) {
        for index in (0..tasks(&self.plan).len()).cycle().take(REDRAWS) {
            let requests = self.failed.activity.requests;
            if requests <= FEW_REQUESTS {
                return;
            }
            let seed = self.runs;
            self.keeps_within(requests - 1, |plan| {
                if let Some(tasks) = &mut plan.clients.tasks {
                    tasks[index].seed = seed;
                }
            });
        }
    }
}

fn tasks(plan: &Plan) -> &[Task] {
    plan.clients.tasks.as_deref().unwrap_or_default()
}

fn remove_tasks(plan: &mut Plan, range: Range<usize>) {
    if let Some(tasks) = &mut plan.clients.tasks {
        tasks.drain(range);
    }
}
