//! Commands that change a cluster. Each asks for confirmation if it is irreversible, waits for the operation
//! to complete, and prints the outcome.

#![expect(clippy::wildcard_enum_match_arm, reason = "most commands need no confirmation or warning")]

use std::time::Duration;

use quorate::{
    LogIndex, NodeId,
    admin::{Admin, ClusterStatus, Health, ReplicaRole, ServerStatus},
};

use crate::{
    failure::Failure,
    options::{OperationCommand, Options},
    terminal::{confirm, print, wait},
};

pub(crate) fn run(options: &Options, command: &OperationCommand) -> Result<(), Failure> {
    let admin = options.admin()?;
    if let Some(consequences) = consequences(&admin, command)? {
        confirm(options, &consequences, "Continue?")?;
    }
    let (operation, done) = match command {
        OperationCommand::Promote { server } => (admin.promote(server), format!("{server} is a voter")),
        OperationCommand::Demote { server } => (admin.demote(server), format!("{server} is a read replica")),
        OperationCommand::Remove { server } => {
            (admin.remove(server), format!("removed {server}; it can now be shut down"))
        }
        OperationCommand::Replace { old, new, group: None } => {
            (admin.replace(old, new), format!("replaced {old} with {new}; {old} can now be shut down"))
        }
        OperationCommand::Replace { old, new, group: Some(group) } => (
            admin.group(group).replica(old).move_to(new),
            format!("moved the replica of {group} from {old} to {new}"),
        ),
        OperationCommand::Transfer { server, group } => {
            (admin.group(group).transfer(server), format!("{server} is now the leader of group {group}"))
        }
        OperationCommand::BalanceLeaders => (
            admin.balance_leaders(),
            "group leaders are now balanced across servers of equal priority".to_owned(),
        ),
        OperationCommand::Rebuild { server, from, group } => (
            admin.group(group).replica(server).rebuild_from(from),
            format!("rebuilt the replica of group {group} on {server} from {from}"),
        ),
        OperationCommand::Skip { index, group } => (
            admin.group(group).skip(LogIndex(*index)),
            format!(
                "skipped index {index} in group {group}; run `quorate status` to check that no later \
                 command fails"
            ),
        ),
    };
    wait(options, operation)?;
    if let OperationCommand::Transfer { server, group } = command
        && is_another_preferred(&admin, server, group) == Some(true)
    {
        eprintln!("warning: leadership will return to a server with a higher priority");
    }
    if !matches!(command, OperationCommand::Promote { .. } | OperationCommand::Demote { .. }) {
        return print(done);
    }
    // Give the change a moment to reach all servers.
    let settled = admin.with_timeout(Duration::from_secs(2)).wait_until(|status| {
        let main = |server: &ServerStatus| server.quorums.first().cloned();
        status.health.problems.is_empty() && status.servers.values().map(main).is_sorted_by(PartialEq::eq)
    });
    match settled.or_else(|_| admin.status()) {
        Ok(status) => print(format_args!("{done}. {}", status.health)),
        // The operation succeeded even though the status is unavailable.
        Err(_) => print(done),
    }
}

/// Describes what a command destroys, or returns `None` if it can be undone.
fn consequences(admin: &Admin, command: &OperationCommand) -> Result<Option<String>, Failure> {
    Ok(Some(match command {
        OperationCommand::Remove { server } => {
            let after = afterwards(&admin.status()?, server);
            format!(
                "{server} will be permanently removed from the cluster and cannot rejoin with its \
                 data.{after}"
            )
        }
        OperationCommand::Replace { old, new, group: None } => {
            let status = admin.status()?;
            let is_voter = |id| {
                status.servers.values().flat_map(|it| it.quorums.first()).any(|it| it.voters.contains(&id))
            };
            let what = if find(&status, new).is_some_and(is_voter) {
                format!("{new} is already a voter, so this only removes {old}.{}\n", afterwards(&status, old))
            } else {
                format!("{new} will replace {old}. ")
            };
            format!(
                "{what}Once {new} has caught up, {old} will be permanently removed and cannot rejoin with \
                 its data."
            )
        }
        OperationCommand::Rebuild { server, from, group } => format!(
            "The state of group {group} on {server} will be lost and replaced with a copy from {from}."
        ),
        OperationCommand::Skip { index, group } => {
            let mut failures = admin.status()?.servers.into_values().flat_map(|server| server.failures);
            let command = failures
                .find(|failure| failure.group == *group && failure.index == LogIndex(*index))
                .and_then(|it| it.command);
            format!(
                "The command at index {index} in group {group} will never be applied, even after the \
                 application is fixed: {}\nIf a removed server applied it, all replies that server has \
                 sent since are invalid.",
                command.as_deref().unwrap_or("no server reports a failure at that index")
            )
        }
        _ => return Ok(None),
    }))
}

/// Returns whether a voter of the group has a higher priority than `server`, if that is known.
fn is_another_preferred(admin: &Admin, server: &str, group: &str) -> Option<bool> {
    let status = admin.status().ok()?;
    let members = admin.group(group).status().ok()?.members;
    let voters = members.iter().filter(|member| member.role != ReplicaRole::Learner);
    let best = voters.filter_map(|voter| status.servers.get(&voter.id)).max_by_key(|it| it.priority)?;
    Some(best.priority > status.servers.get(&find(&status, server)?)?.priority)
}

/// Resolves a server ID or address to a node ID.
fn find(status: &ClusterStatus, server: &str) -> Option<NodeId> {
    status
        .addresses
        .iter()
        .find(|(id, address)| address.as_deref() == Some(server) || id.to_string() == server)
        .map(|it| *it.0)
}

/// Returns a line describing what the cluster's health would be without `server`.
fn afterwards(status: &ClusterStatus, server: &str) -> String {
    find(status, server)
        .map(|id| format!("\nAfterwards: {}.", Health::without(status, id)))
        .unwrap_or_default()
}
