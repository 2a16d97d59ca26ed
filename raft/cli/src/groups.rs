//! `quorate groups`: shows where the groups of the cluster are, and which servers lead them.

use quorate::client::Admin;

use crate::{
    failure::Failure,
    table::{Table, number, or_unknown},
    terminal::{print, print_json},
};

pub(crate) fn run(admin: &Admin, json: bool) -> Result<(), Failure> {
    let groups = admin.groups()?;
    if json {
        return print_json(&groups);
    }
    if groups.is_empty() {
        return print("the servers have no groups in addition to their own state");
    }
    let mut table = Table::new(["group", "name", "leader", ">applied", "replicas on", "state"]);
    for group in &groups {
        table.row([
            group.id.to_string(),
            group.name.clone(),
            or_unknown(group.leader.as_ref()),
            or_unknown(group.applied.map(number)),
            group.servers.join(" "),
            if group.is_moving { "moving".to_owned() } else { String::new() },
        ]);
    }
    print(table)
}
