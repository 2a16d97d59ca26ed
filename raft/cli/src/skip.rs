//! `quorate skip`: lets a group continue whose state machine has failed.

use quorate::{client::Admin, runtime};

use crate::{
    cluster::Cluster,
    failure::Failure,
    terminal::{confirm::Confirmation, output, progress::Spinner},
};

pub(crate) fn skip(
    admin: &Admin,
    (group, index): (Option<&str>, u64),
    choice: Confirmation,
    waiting: &Spinner,
) -> Result<(), Failure> {
    let cluster = Cluster(admin.reports()?);
    let mut failures = cluster.reports().flat_map(|report| &report.failures);
    let failure =
        failures.find(|failure| failure.group == group.unwrap_or_default() && failure.index == index);
    let entry = format!("index {index} of {}", describe(group));
    let consequences = match failure {
        Some(runtime::Failure { command: Some(command), .. }) => {
            format!("The command at {entry} will never take effect, even with a corrected program: {command}")
        }
        _ => format!("If all replicas have failed at {entry}, that command will never take effect."),
    };
    let voided = "If a server that was removed has applied it, its replies since then are void.";
    choice.confirm(&format!("{consequences}\n{voided}"), "Skip it?")?;

    waiting.for_end_of(admin.skip(group, index), &format!("skipping {entry}"), || None)?;
    output::line(format_args!("skipped {entry}. Check with `quorate status` that no later command fails"))
}

/// Returns one line for each command at which a replica has failed.
pub(crate) fn failed_commands(cluster: &Cluster) -> Vec<String> {
    let describe = |failure: &runtime::Failure| {
        let group = describe(Some(&failure.group[..]).filter(|name| !name.is_empty()));
        Some(format!("the command at index {} of {group}: {}", failure.index, failure.command.as_ref()?))
    };
    let mut lines: Vec<_> =
        cluster.reports().flat_map(|report| &report.failures).filter_map(describe).collect();
    lines.sort();
    lines.dedup();
    lines
}

fn describe(group: Option<&str>) -> String {
    group.map_or_else(|| "the main group".to_owned(), |name| format!("the group {name}"))
}
