//! The results of the main thread's actions, and their bookkeeping.

use std::time::Duration;

use super::{Context, name_of};
use crate::plan::{Action, Planned};

/// The interval at which the main thread polls the server processes and the admin operations.
pub const TICK: Duration = Duration::from_millis(20);

/// The reason why an action ended early.
pub enum Abort {
    /// The action is not applicable now, or the cluster could not survive it. The simulation continues.
    Skipped(&'static str),
    /// A guarantee is violated, which ends the simulation. The violation is in [`Shared`](super::Shared).
    Violated,
    /// Nothing more can be checked, which ends the simulation.
    Ended,
}

/// The result of an action, or of a part of one.
pub type Step<T = ()> = Result<T, Abort>;

/// Skips the current action with `reason` unless `condition` holds.
pub const fn require(condition: bool, reason: &'static str) -> Step {
    if condition { Ok(()) } else { Err(Abort::Skipped(reason)) }
}

/// Executes action `number` of the plan, and counts it as executed or skipped. A skip is not an error.
pub fn execute_counted(
    context: &Context,
    number: usize,
    planned: &Planned,
    action: impl FnOnce() -> Step,
) -> Step {
    let text = match planned.group {
        0 => planned.action.to_string(),
        group => format!("in {}, {}", name_of(group), planned.action),
    };
    context.note(format!("#{number} {text}"));
    // Faults are added to the story by `inject` instead, once it has chosen the target server.
    let is_fault = matches!(planned.action, Action::Fault { .. });
    let result = if is_fault { action() } else { tell_action(context, text, action) };
    let skipped = if let Err(Abort::Skipped(reason)) = result { Some(reason) } else { None };
    context.lock().counts.count_action(&planned.action, skipped);
    let Some(reason) = skipped else { return result };
    context.note(format!("#{number} is skipped: {reason}"));
    Ok(())
}

/// Executes an action and records it in the story.
pub(crate) fn tell_action(context: &Context, text: String, action: impl FnOnce() -> Step) -> Step {
    let told = context.tell(|story, now| story.add_fault(now, text));
    let result = action();
    if let (Some(event), Err(Abort::Skipped(reason))) = (told, &result) {
        context.tell(|story, _| story.amend(event, &format!(" (skipped, because {reason})")));
    }
    result
}
