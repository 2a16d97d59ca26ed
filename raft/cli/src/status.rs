//! `quorate status`, `quorate members` and `quorate groups`.

use std::{collections::BTreeSet, time::Duration};

use quorate::{
    NodeId,
    admin::{Admin, ClusterStatus, GroupAdmin, ReplicaRole, ReplicaStatus, ServerStatus, Severity},
};

use crate::{
    failure::Failure,
    table::{age, bytes, number, or_unknown, table},
    terminal::{print, print_json},
};

/// Shows the status of all servers and any problems.
pub(crate) fn servers(admin: &Admin, json: bool) -> Result<(), Failure> {
    let status = admin.status()?;
    if json { print_json(&status) } else { print_status(&status) }?;
    if status.health.problems.is_empty() { Ok(()) } else { Err(Failure::Unhealthy) }
}

fn print_status(status: &ClusterStatus) -> Result<(), Failure> {
    let ClusterStatus { health, leader, addresses, servers, .. } = status;
    let id = servers.values().next().map_or(0, |server| server.cluster);
    let count =
        if addresses.len() == 1 { "1 server".to_owned() } else { format!("{} servers", addresses.len()) };
    let leader = leader.and_then(|leader| servers.get(&leader));
    let led = leader.map_or("no leader".to_owned(), |it| {
        format!("led by {} at {} (term {})", it.id, it.address.as_deref().unwrap_or("-"), it.main.term)
    });
    print(format_args!("cluster {id:016x}: {count}, {led}\n{health}\n"))?;

    let headings = [
        "server",
        "address",
        "role",
        ">applied",
        ">behind",
        ">log",
        ">disk free",
        ">up",
        "release",
        "version",
        "state",
    ];
    print(table(headings, addresses.keys().map(|id| row(status, *id, leader))))?;

    if servers.values().any(|server| server.replicas_without_digest > 0) {
        print(
            "\nSome replicas are not checked for divergence because their state machines provide no \
             digest; run `quorate verify` to list them",
        )?;
    }
    if !health.problems.is_empty() {
        print(format_args!("\n! {}", health.problems.join("\n! ")))?;
    }
    let failures = servers.values().flat_map(|server| &server.failures);
    let commands: BTreeSet<_> =
        failures.filter_map(|it| Some((&it.group, it.index, it.command.as_ref()?))).collect();
    commands.into_iter().try_for_each(|(group, index, command)| {
        print(format_args!("  command at index {index} in group {group}: {command}"))
    })
}

fn row(status: &ClusterStatus, id: NodeId, leader: Option<&ServerStatus>) -> [String; 11] {
    let server = status.servers.get(&id);
    let reported = |cell: fn(&ServerStatus) -> String| or_unknown(server.map(cell));
    // The state column shows the first critical condition, or else the leader's replication state for this
    // server.
    let critical = server.and_then(|it| it.conditions.first()).filter(|it| it.severity == Severity::Critical);
    let member = leader.and_then(|leader| leader.main.members.iter().find(|member| member.id == id));
    let state =
        member.and_then(|it| if it.role == ReplicaRole::Leader { Some("leading") } else { it.state() });
    [
        id.to_string(),
        server.map_or(&status.addresses[&id], |server| &server.address).as_deref().unwrap_or("-").to_owned(),
        server.map_or("no response".to_owned(), role),
        reported(|server| number(server.main.applied.0)),
        or_unknown(status.health.behind.get(&id).copied().map(number)),
        reported(|server| bytes(server.log_bytes)),
        reported(|server| or_unknown(server.free_bytes.map(bytes))),
        reported(|server| age(Duration::from_millis(server.uptime_ms))),
        reported(|server| server.library_version.clone()),
        reported(|server| version(&server.main)),
        critical.map_or_else(|| or_unknown(state), |condition| condition.kind.to_string().replace('_', " ")),
    ]
}

fn role(ServerStatus { main, priority, .. }: &ServerStatus) -> String {
    if *priority == 0 { main.role.to_string() } else { format!("{} (priority {priority})", main.role) }
}

/// Formats the active state machine version, plus the latest version the application supports if that
/// differs.
fn version(
    ReplicaStatus { state_version: active, known_state_version: known, .. }: &ReplicaStatus,
) -> String {
    if known == active { active.to_string() } else { format!("{active} (supports {known})") }
}

/// Shows a group's members and their replication progress.
pub(crate) fn members(group: &GroupAdmin, json: bool) -> Result<(), Failure> {
    let ReplicaStatus { members, last, leader, failure, .. } = group.status()?;
    let rows = members.iter().map(|member| {
        [
            member.id.to_string(),
            member.role.to_string(),
            or_unknown(member.matched.map(number)),
            or_unknown(member.matched.map(|matched| number(last.0.saturating_sub(matched)))),
            or_unknown(member.last_heard_ms.map(|time| format!("{}.{} s", time / 1_000, time % 1_000 / 100))),
            or_unknown(member.state()),
        ]
    });
    let table = table(["server", "role", ">matched", ">behind", ">last heard", "state"], rows);
    let has_problem = leader.is_none() || failure.is_some();
    let hint = if has_problem {
        "\n\n! the group has no leader or has failed; run `quorate status` for details"
    } else {
        ""
    };
    if json { print_json(&members) } else { print(format_args!("{table}{hint}")) }
}

/// Lists the named groups with their replica placement and leaders.
pub(crate) fn groups(admin: &Admin, json: bool) -> Result<(), Failure> {
    let groups = admin.groups()?;
    if groups.is_empty() && !json {
        return print("the cluster has no groups other than the main group");
    }
    let rows = groups.iter().map(|group| {
        [
            group.id.to_string(),
            group.name.clone(),
            or_unknown(group.leader),
            or_unknown(group.applied.map(number)),
            group.servers.iter().map(NodeId::to_string).collect::<Vec<_>>().join(" "),
            if group.is_moving { "moving".to_owned() } else { String::new() },
        ]
    });
    let table = table(["group", "name", "leader", ">applied", "replicas on", "state"], rows);
    if json { print_json(&groups) } else { print(table) }
}
