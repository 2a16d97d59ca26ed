//! `quorate skip` and `resume`: lets a group continue whose state machine has failed.

use quorate::{client::Admin, runtime};

use crate::{
    cluster::Cluster,
    failure::Failure,
    terminal::{confirm::Confirmation, output::Output, progress::Spinner},
};

pub(crate) fn skip(
    admin: &Admin,
    (group, index): (Option<&str>, u64),
    without: &[String],
    choice: Confirmation,
    waiting: &Spinner,
    output: &mut Output,
) -> Result<(), Failure> {
    let cluster = Cluster(admin.reports()?);
    let mut failures = cluster.reports().flat_map(|report| &report.failures);
    let failure =
        failures.find(|failure| failure.group == group.unwrap_or_default() && failure.index == index);
    let entry = format!("index {index} of {}", describe(group));
    let mut consequences = match failure {
        Some(runtime::Failure { command: Some(command), .. }) => {
            format!("The command at {entry} will never take effect, even with a corrected program: {command}")
        }
        Some(runtime::Failure { method, .. }) if method == "advance_time" || method == "begin_version" => {
            format!("`{method}` at {entry} is skipped, and is not called again before `quorate resume`.")
        }
        _ => format!("If all replicas have failed at {entry}, that call will never take effect."),
    };
    if !without.is_empty() {
        consequences = format!(
            "{consequences}\nIf {} has applied it, that replica is rebuilt, and its replies since then are void.",
            without.join(" or ")
        );
    }
    choice.confirm(&consequences, "Skip it?")?;
    let without: Vec<_> = without.iter().map(String::as_str).collect();
    waiting.for_end_of(admin.skip(group, index, &without), &format!("skipping {entry}"), || None)?;
    output.line(format_args!("skipped {entry}. Check with `quorate status` that no later command fails"))
}

pub(crate) fn resume(
    admin: &Admin,
    group: Option<&str>,
    waiting: &Spinner,
    output: &mut Output,
) -> Result<(), Failure> {
    let name = describe(group);
    waiting.for_end_of(admin.resume(group), &format!("resuming {name}"), || None)?;
    output.line(format_args!("time passes and new versions begin in {name}"))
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
