//! `quorate verify`: detects diverged replicas.

use quorate::admin::{Admin, Comparison};

use crate::{
    failure::Failure,
    terminal::{print, print_json},
};

pub(crate) fn run(admin: &Admin, group: Option<&str>, json: bool) -> Result<(), Failure> {
    let comparisons = match group {
        Some(group) => vec![admin.group(group).verify()?],
        None => admin.verify()?,
    };
    if json {
        print_json(&comparisons)?;
    } else {
        print_comparisons(&comparisons)?;
    }
    if comparisons.iter().all(is_verified) { Ok(()) } else { Err(Failure::Unhealthy) }
}

/// Returns whether all replicas are known to match, which is trivially true for a single replica.
fn is_verified(comparison: &Comparison) -> bool {
    comparison.is_alone() || (comparison.states.len() == 1 && comparison.unchecked.is_empty())
}

/// Prints the groups that need attention, and only counts the others, because there may be thousands.
fn print_comparisons(comparisons: &[Comparison]) -> Result<(), Failure> {
    let (verified, others): (Vec<_>, Vec<_>) = comparisons.iter().partition(|it| is_verified(it));
    let (equal, alone): (Vec<_>, Vec<_>) = verified.into_iter().partition(|it| it.unchecked.is_empty());
    match equal[..] {
        [] => {}
        [comparison] => print(comparison)?,
        _ => print(format_args!("the replicas of {} groups are equal", equal.len()))?,
    }
    if !alone.is_empty() {
        print(format_args!("single-replica groups (not compared): {}", alone.len()))?;
    }
    for comparison in &others {
        print(format_args!("! {comparison}"))?;
    }
    if others.iter().any(|comparison| comparison.differs()) {
        print(
            "\nFix the nondeterminism in the state machine, then run\n`quorate rebuild SERVER --from \
             CORRECT_SERVER [--group NAME]` for each diverged server.\nDo not rebuild if a data directory \
             was replaced with an older copy: one replica may hold the only copy of some commands",
        )?;
    }
    Ok(())
}
