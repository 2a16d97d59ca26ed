//! Reduces the number of actions, and simplifies them.

use std::time::Duration;

use super::Search;
use crate::plan::{Action, Fault, Plan, PowerLoss};

/// The units to which durations are rounded, in milliseconds. The largest one that works is used.
const ROUND: [u64; 5] = [1000, 500, 100, 10, 1];

impl Search<'_> {
    /// Removes the actions that are not needed to reproduce the violation.
    pub(super) fn drop_actions(&mut self) {
        self.drop_items(
            |plan| plan.actions.len(),
            |plan, range| {
                plan.actions.drain(range);
            },
        );
    }

    /// Shortens the gap before each action by moving that action and all later ones earlier.
    pub(super) fn close_gaps(&mut self) {
        for number in 0..self.plan.actions.len() {
            let before = if number == 0 { Duration::ZERO } else { self.plan.actions[number - 1].at };
            let gap = self.plan.actions[number].at.saturating_sub(before);
            let millis = u64::try_from(gap.as_millis()).unwrap_or(u64::MAX);
            self.lower(millis, 0, |plan, millis| {
                let sooner = gap.saturating_sub(Duration::from_millis(millis));
                for planned in &mut plan.actions[number..] {
                    planned.at = planned.at.saturating_sub(sooner);
                }
                plan.fault_phase = plan.fault_phase.saturating_sub(sooner);
            });
        }
    }

    /// Rounds the times and durations of actions, and replaces power failures with plain process crashes.
    pub(super) fn simplify_actions(&mut self) {
        for number in 0..self.plan.actions.len() {
            self.keeps(|plan| keep_power(&mut plan.actions[number].action));
            self.round(|plan| Some(&mut plan.actions[number].at));
            for which in 0..self.plan.actions[number].action.times().len() {
                self.round(|plan| plan.actions[number].action.times().into_iter().nth(which));
            }
        }
        self.keeps(|plan| plan.actions.sort_by_key(|planned| planned.at));
    }

    /// Rounds the selected duration down to a multiple of the largest unit that still reproduces the
    /// violation.
    fn round(&mut self, duration: impl Fn(&mut Plan) -> Option<&mut Duration>) {
        for unit in ROUND {
            let round = |plan: &mut Plan| {
                if let Some(duration) = duration(plan)
                    && let Ok(units) = u64::try_from(duration.as_millis() / u128::from(unit))
                {
                    // A duration is not rounded down to zero, because that would be a different action.
                    *duration = Duration::from_millis(units.max(1) * unit).min(*duration);
                }
            };
            if self.keeps(round) {
                return;
            }
        }
    }
}

fn keep_power(action: &mut Action) {
    if let Action::Fault { fault: Fault::Crash(power), .. } = action {
        *power = PowerLoss::None;
    }
}
