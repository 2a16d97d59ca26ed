//! Reduces the cluster size, request count and fault phase length.

use std::time::Duration;

use super::Search;
use crate::plan::Plan;

impl Search<'_> {
    /// Ends the fault phase at the time of the violation, and removes all later actions.
    pub(super) fn end_with_the_violation(&mut self) {
        let end = self.failed.violation.at + Duration::from_millis(1);
        self.keeps(|plan| end_fault_phase(plan, end.min(plan.fault_phase)));
        // With a user's workload, the fault phase begins only after the bootstrap, so it may still be much
        // too long.
        let half =
            |plan: &mut Plan| end_fault_phase(plan, Duration::from_secs(plan.fault_phase.as_secs() / 2));
        while self.keeps(half) {}
    }

    /// Tries a shorter fault phase and a lower request limit.
    pub(super) fn shorten_run(&mut self) {
        let fault_phase = u64::try_from(self.plan.fault_phase.as_millis()).unwrap_or(u64::MAX);
        self.lower(fault_phase, 0, |plan, millis| end_fault_phase(plan, Duration::from_millis(millis)));
        self.lower(self.plan.clients.requests, 0, |plan, requests| plan.clients.requests = requests);
    }

    /// Tries fewer groups, fewer nodes, and fewer clients.
    pub(super) fn shrink_cluster(&mut self) {
        // Keep groups that the user requested: removing them would change the test instead of shrinking it.
        if !self.plan.groups.iter().any(|group| group.is_needed) {
            self.keeps(drop_groups);
            for number in (0..self.plan.groups.len()).rev() {
                self.keeps(|plan| drop_group(plan, number));
            }
        }
        self.lower(self.plan.spares, 0, |plan, spares| plan.spares = spares);
        self.lower(self.plan.voters, 1, |plan, voters| plan.voters = voters);
        self.lower(self.plan.clients.count as u64, 0, |plan, count| {
            plan.clients.count = usize::try_from(count).unwrap_or(usize::MAX);
        });
    }
}

/// Removes all named groups, and redirects their actions to the main group.
fn drop_groups(plan: &mut Plan) {
    plan.groups.clear();
    for planned in &mut plan.actions {
        planned.group = 0;
    }
}

/// Removes a named group and its actions.
fn drop_group(plan: &mut Plan, number: usize) {
    plan.groups.remove(number);
    // In actions, named groups are numbered from 1, because 0 is the main group.
    let removed = number + 1;
    plan.actions.retain(|planned| planned.group != removed);
    for planned in &mut plan.actions {
        if planned.group > removed {
            planned.group -= 1;
        }
    }
}

fn end_fault_phase(plan: &mut Plan, end: Duration) {
    plan.fault_phase = end;
    plan.actions.retain(|planned| planned.at < end);
}
