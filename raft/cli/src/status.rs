//! `quorate status`: shows the state of the servers.

use std::time::Duration;

use quorate::{
    client::{Admin, Health, ServerStatus},
    server::ServerReport,
};
use serde_json::json;

use crate::{
    cluster::Cluster,
    failure::Failure,
    table::{Table, age, bytes, number, or_unknown},
    terminal::{print, print_json},
};

pub(crate) fn run(admin: &Admin, json: bool) -> Result<(), Failure> {
    let cluster = Cluster(admin.reports()?);
    let health = Health::of(&cluster.0);
    let Health { problems, notices, .. } = &health;
    if json {
        let leader = cluster.leader().map(|leader| leader.node);
        let mut status = json!(health);
        status["leader"] = json!(leader);
        status["summary"] = json!(health.to_string());
        status["servers"] = cluster.json();
        print_json(&status)?;
    } else {
        print(format_args!("{}\n{health}\n", cluster.headline()))?;
        print(table(&cluster, &health))?;
        if cluster.reports().any(|report| report.replicas_without_digest > 0) {
            print(
                "\nSome replicas are unchecked, because their states supply no digest. `quorate verify` names them",
            )?;
        }
        if !problems.is_empty() || !notices.is_empty() {
            print("")?;
        }
        problems.iter().try_for_each(|problem| print(format_args!("! {problem}")))?;
        cluster.failed_commands().iter().try_for_each(|command| print(format_args!("  {command}")))?;
        notices.iter().try_for_each(|notice| print(format_args!("notice: {notice}")))?;
    }
    if problems.is_empty() { Ok(()) } else { Err(Failure::Unhealthy) }
}

fn table(cluster: &Cluster, health: &Health) -> Table {
    let mut table = Table::new([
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
    ]);
    for server in &cluster.0 {
        table.row(row(server, cluster, health));
    }
    table
}

fn row(server: &ServerStatus, cluster: &Cluster, health: &Health) -> [String; 11] {
    let report = server.report.as_ref().ok();
    let reported = |cell: fn(&ServerReport) -> String| or_unknown(report.map(cell));
    [
        or_unknown(server.node.map(|node| format!("n{node}"))),
        report.map_or(&server.address, |report| &report.address).clone(),
        report.map_or("no answer", |report| report.role.as_str()).to_owned(),
        reported(|report| number(report.applied)),
        or_unknown(server.node.and_then(|node| health.behind.get(&node)).copied().map(number)),
        reported(|report| bytes(report.disk.log_bytes)),
        reported(|report| or_unknown(report.disk.free_bytes.map(bytes))),
        reported(|report| age(Duration::from_millis(report.uptime_ms))),
        reported(|report| report.library_version.clone()),
        reported(|report| version(report.state_version, report.known_state_version)),
        cluster.state(server),
    ]
}

/// Shows the active version of the state, and the latest one that the server's program supports if that is another.
fn version(active: u32, known: u32) -> String {
    if known == active { active.to_string() } else { format!("{active} (knows {known})") }
}
