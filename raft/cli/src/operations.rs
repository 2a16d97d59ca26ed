//! `quorate remove`, `replace`, `promote`, `demote`, `transfer` and `balance-leaders`.

use quorate::client::Admin;

use crate::{
    cluster::Cluster,
    failure::Failure,
    terminal::{confirm::Confirmation, output, progress::Spinner},
};

pub(crate) fn promote(admin: &Admin, server: &str, waiting: &Spinner) -> Result<(), Failure> {
    waiting.for_end_of(admin.promote(server), &format!("promoting {server}"), || {
        describe_progress(admin, server)
    })?;
    let cluster = Cluster(admin.reports()?);
    let address = cluster.find(server).map_or(server, |member| &member.address);
    output::line(format_args!("{server} is a voter. {}", cluster.tolerance_with(address)))
}

pub(crate) fn demote(admin: &Admin, server: &str, waiting: &Spinner) -> Result<(), Failure> {
    waiting.for_end_of(admin.demote(server), &format!("demoting {server}"), || None)?;
    let cluster = Cluster(admin.reports()?);
    output::line(format_args!(
        "{server} is a read replica. {}",
        cluster.tolerance_without(cluster.find(server))
    ))
}

pub(crate) fn remove(
    admin: &Admin,
    server: &str,
    choice: &Confirmation,
    waiting: &Spinner,
) -> Result<(), Failure> {
    let cluster = Cluster(admin.reports()?);
    let leaving = cluster.find(server);
    let consequences = format!(
        "{server} will leave the cluster for good: it cannot come back with its data. {}",
        cluster.tolerance_without(leaving)
    );
    choice.confirm(&consequences, &format!("Remove {server}?"))?;
    waiting.for_end_of(admin.remove(server), &format!("removing {server}"), || None)?;
    output::line(format_args!("removed {server}. It may be switched off"))
}

pub(crate) fn replace(
    admin: &Admin,
    old: &str,
    new: &str,
    choice: &Confirmation,
    waiting: &Spinner,
) -> Result<(), Failure> {
    let consequences = format!(
        "{new} will take the place of {old}. When it has all data, {old} will leave for good: it cannot come back with its data."
    );
    choice.confirm(&consequences, &format!("Replace {old}?"))?;
    let what = format!("replacing {old} by {new}");
    waiting.for_end_of(admin.replace(old, new), &what, || describe_progress(admin, new))?;
    output::line(format_args!("replaced {old} by {new}. {old} may be switched off"))
}

pub(crate) fn move_replica(
    admin: &Admin,
    group: &str,
    old: &str,
    new: &str,
    waiting: &Spinner,
) -> Result<(), Failure> {
    let what = format!("moving a replica of {group} from {old} to {new}");
    waiting.for_end_of(admin.move_replica(group, old, new), &what, || None)?;
    output::line(format_args!("moved the replica of {group} from {old} to {new}"))
}

pub(crate) fn transfer(
    admin: &Admin,
    server: &str,
    group: Option<&str>,
    waiting: &Spinner,
) -> Result<(), Failure> {
    let what = format!("transferring leadership to {server}");
    let operation = match group {
        Some(group) => admin.transfer_group(group, server),
        None => admin.transfer(server),
    };
    waiting.for_end_of(operation, &what, || None)?;
    let of = group.map_or_else(String::new, |group| format!(" the group {group}"));
    output::line(format_args!("{server} leads{of}"))
}

pub(crate) fn balance_leaders(admin: &Admin, waiting: &Spinner) -> Result<(), Failure> {
    waiting.for_end_of(admin.balance_leaders(), "distributing the leaders of the groups", || None)?;
    output::line("all servers lead about the same number of groups")
}

/// Describes what the leader is doing with a new server.
fn describe_progress(admin: &Admin, server: &str) -> Option<String> {
    let cluster = Cluster(admin.reports().ok()?);
    let member = cluster.leader().and(cluster.find(server))?;
    let behind = member.behind.map(|behind| format!(", {behind} entries behind")).unwrap_or_default();
    Some(format!("{}{behind}", member.state))
}
