//! Tries commands with [extreme arguments](crate::Simulation::extreme_arguments) on a copy of a replica's
//! state.

use std::{
    collections::BTreeMap,
    panic::{AssertUnwindSafe, catch_unwind},
    time::Duration,
};

use bytes::Bytes;

use super::{get, snapshot_check::check_unchanged, steps::Steps};
use crate::{
    Random,
    context::{Context, local, names},
    panics,
    typed::AnyState,
    violation::{BrokenGuarantee, Violation},
};

/// How many of every 1,000 applied commands, on average, are also tried with extreme arguments.
const SHARE: u32 = 100;

/// How far to advance time in the copied state after applying the commands, to fire any timers that they set.
const LATER: Duration = Duration::from_secs(3600);

/// The seed from which each command's extreme arguments are generated. The last task to send a command picks its seed.
#[derive(Default)]
pub(crate) struct ArgumentSeeds {
    pub(crate) by_command: BTreeMap<Bytes, u64>,
}

/// For a random sample of commands, applies two extreme variants of `command` and then `command` itself to a copy of
/// the state. Reports any panic as a violation.
pub(super) fn try_extreme_arguments(group: usize, state: &dyn AnyState, command: &Bytes) {
    let Some(context) = Context::current() else { return };
    if !context.plan.clients.extreme_arguments {
        return;
    }
    // Use a per-command seed. A time-based seed would change whenever shrinking removes an earlier
    // request.
    let seed =
        local::<ArgumentSeeds>().borrow().by_command.get(command).copied().unwrap_or(context.plan.seed);
    let mut random = Random::new(seed, &names::current_server());
    if !random.per_mille(SHARE) {
        return;
    }
    let mut commands = Vec::new();
    for _ in 0..2 {
        if let Some(workload) = get(group)
            && let Some(variant) = workload.extreme_variant(command, &mut random)
        {
            commands.push(variant);
        }
    }
    commands.push(command.clone());
    let digest = state.full_digest();
    let mut copy = state.boxed_clone();
    let tried = catch_unwind(AssertUnwindSafe(|| {
        for command in &commands {
            copy.apply(command);
            copy.time_until_deadline();
        }
        copy.advance_time(LATER);
        copy.time_until_deadline();
    }));
    context.report(group, check_unchanged(state, digest.as_ref()));
    if tried.is_err() {
        let text = |command| Some(get(group)?.command_text(command));
        let texts: Vec<_> = commands.iter().filter_map(text).collect();
        let message =
            format!("{}, with the commands {}", panics::take().unwrap_or_default(), texts.join(", "));
        // The panic occurred in the copy, so the report must not show one of the replica's steps.
        local::<Steps>().take();
        context.report(group, Err(BrokenGuarantee::new(Violation::NO_PANIC, message)));
    }
}
