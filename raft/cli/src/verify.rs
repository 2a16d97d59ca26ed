//! `quorate verify` and `quorate rebuild`: find replicas whose states differ, and repair them.

use quorate::{client::Admin, server::Comparison};

use crate::{
    failure::Failure,
    terminal::{confirm::Confirmation, output, progress::Spinner},
};

pub(crate) fn run(admin: &Admin, group: Option<&str>, json: bool) -> Result<(), Failure> {
    let comparisons = match group {
        Some(group) => vec![admin.verify_group(group)?],
        None => admin.verify()?,
    };
    if json {
        output::json(&comparisons)?;
    } else {
        print(&comparisons)?;
    }
    if comparisons.iter().all(is_verified) { Ok(()) } else { Err(Failure::Wrong) }
}

/// Returns whether all replicas are known to be equal. A single replica has nothing to differ from.
fn is_verified(comparison: &Comparison) -> bool {
    let is_alone = comparison.states.is_empty() && comparison.unchecked.len() == 1;
    is_alone || (comparison.states.len() == 1 && comparison.unchecked.is_empty())
}

/// Prints the groups that need attention, and only counts the others, because there may be thousands.
fn print(comparisons: &[Comparison]) -> Result<(), Failure> {
    let (verified, others): (Vec<_>, Vec<_>) = comparisons.iter().partition(|it| is_verified(it));
    let (equal, alone): (Vec<_>, Vec<_>) = verified.into_iter().partition(|it| it.unchecked.is_empty());
    match equal[..] {
        [] => {}
        [comparison] => output::line(comparison)?,
        _ => output::line(format_args!("the replicas of {} groups are equal", equal.len()))?,
    }
    if !alone.is_empty() {
        output::line(format_args!("groups with only one replica, which were not compared: {}", alone.len()))?;
    }
    others.iter().try_for_each(|comparison| output::line(format_args!("! {comparison}")))?;
    if others.iter().any(|comparison| comparison.differs()) {
        output::line(
            "\nCorrect what is not deterministic in the state machine. Then choose a server whose state is right, and run\n\
             `quorate rebuild SERVER --from RIGHT [--group NAME]` for each server with another state",
        )?;
    }
    Ok(())
}

pub(crate) fn rebuild(
    admin: &Admin,
    group: Option<&str>,
    [server, from]: [&str; 2],
    choice: &Confirmation,
    waiting: &Spinner,
) -> Result<(), Failure> {
    let of = group.map_or_else(|| "the main group".to_owned(), |group| format!("the group {group}"));
    let replica = format!("the replica of {of} on {server}");
    let consequences = format!("The state of {replica} will be lost, and replaced by a copy from {from}.");
    choice.confirm(&consequences, &format!("Rebuild {server}?"))?;
    waiting.for_end_of(admin.rebuild(group, server, from), &format!("rebuilding {replica}"), || None)?;
    output::line(format_args!("rebuilt {replica} from {from}"))
}
