//! `quorate verify`: finds replicas whose states differ.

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

/// Returns whether all replicas are known to be equal. A single replica has nothing to differ from.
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
        print(format_args!("groups with only one replica, which were not compared: {}", alone.len()))?;
    }
    for comparison in &others {
        print(format_args!("! {comparison}"))?;
    }
    if others.iter().any(|comparison| comparison.differs()) {
        print(
            "\nCorrect what is not deterministic in the state machine. Then choose a server whose state is right, and run\n\
             `quorate rebuild SERVER --from RIGHT [--group NAME]` for each server with another state.\n\
             But if a directory was replaced by an older copy, rebuild nothing: one replica may have the only copy of some commands",
        )?;
    }
    Ok(())
}
