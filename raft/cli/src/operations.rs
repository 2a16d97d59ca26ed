//! The commands that change a cluster. Each asks for confirmation if it cannot be undone, waits for its operation, and says what
//! has happened.

#![expect(clippy::wildcard_enum_match_arm, reason = "most commands need neither a question nor a comment")]

use quorate::client::Admin;

use crate::{
    cluster::{Cluster, group_name},
    failure::Failure,
    options::{OperationCommand, Options},
    terminal::{confirm, print, progress_bar, wait},
};

pub(crate) fn run(options: &Options, command: &OperationCommand) -> Result<(), Failure> {
    let admin = options.admin()?;
    if let Some(consequences) = consequences(&admin, command)? {
        confirm(options, &consequences, "Go on?")?;
    }
    let (operation, done) = match command {
        OperationCommand::Promote { server } => (admin.promote(server), format!("{server} is a voter")),
        OperationCommand::Demote { server } => (admin.demote(server), format!("{server} is a read replica")),
        OperationCommand::Remove { server } => {
            (admin.remove(server), format!("removed {server}. It may be switched off"))
        }
        OperationCommand::Replace { old, new, group: None } => {
            (admin.replace(old, new), format!("replaced {old} by {new}. {old} may be switched off"))
        }
        OperationCommand::Replace { old, new, group: Some(group) } => {
            (admin.move_replica(group, old, new), format!("moved the replica of {group} from {old} to {new}"))
        }
        OperationCommand::Transfer { server, group: None } => {
            (admin.transfer(server), format!("{server} leads"))
        }
        OperationCommand::Transfer { server, group: Some(group) } => {
            (admin.transfer_group(group, server), format!("{server} leads the group {group}"))
        }
        OperationCommand::BalanceLeaders => {
            (admin.balance_leaders(), "all servers lead about the same number of groups".to_owned())
        }
        OperationCommand::Rebuild { server, from, group } => (
            admin.rebuild(group.as_deref(), server, from),
            format!("rebuilt the replica of {} on {server} from {from}", group_name(group.as_deref())),
        ),
        OperationCommand::Skip { index, group } => (
            admin.skip(group.as_deref(), *index),
            format!(
                "skipped index {index} of {}. Check with `quorate status` that no later command fails",
                group_name(group.as_deref())
            ),
        ),
    };
    wait(options, operation, &progress_bar("{spinner} {msg} ({elapsed})"))?;
    match command {
        OperationCommand::Promote { server } | OperationCommand::Demote { server } => {
            let votes = matches!(command, OperationCommand::Promote { .. });
            print(format_args!("{done}. {}", Cluster(admin.reports()?).tolerance_if(server, votes)))
        }
        _ => print(done),
    }
}

/// Describes what a command destroys, or returns `None` if it can be undone.
fn consequences(admin: &Admin, command: &OperationCommand) -> Result<Option<String>, Failure> {
    Ok(Some(match command {
        OperationCommand::Remove { server } => format!(
            "{server} will leave the cluster for good: it cannot come back with its data. {}",
            Cluster(admin.reports()?).tolerance_if(server, false)
        ),
        OperationCommand::Replace { old, new, group: None } => format!(
            "{new} will take the place of {old}. When it has all data, {old} will leave for good: it cannot come back with its data."
        ),
        OperationCommand::Rebuild { server, from, group } => format!(
            "The state of the replica of {} on {server} will be lost, and replaced by a copy from {from}.",
            group_name(group.as_deref())
        ),
        OperationCommand::Skip { index, group } => {
            let (cluster, name) = (Cluster(admin.reports()?), group.as_deref().unwrap_or_default());
            let mut failures = cluster.reports().flat_map(|report| &report.failures);
            let failure = failures.find(|failure| failure.group == name && failure.index == *index);
            format!(
                "The command at index {index} of {} will never take effect, even with a corrected program: {}\n\
                 If a server that was removed has applied it, its replies since then are void.",
                group_name(group.as_deref()),
                failure
                    .and_then(|failure| failure.command.as_deref())
                    .unwrap_or("no server reports a failure there")
            )
        }
        _ => return Ok(None),
    }))
}
