//! `quorate members`: shows the members of the cluster or of a group, and how far each member is.

use quorate::{client::Admin, runtime::MemberReport};

use crate::{
    cluster::Cluster,
    failure::Failure,
    table::{Table, number, or_unknown},
    terminal::{print, print_json},
};

pub(crate) fn run(admin: &Admin, group: Option<&str>, json: bool) -> Result<(), Failure> {
    let members = match group {
        Some(group) => admin.group(group)?.members,
        None => Cluster(admin.reports()?).members().to_vec(),
    };
    if json { print_json(&members) } else { print(table(&members)) }
}

fn table(members: &[MemberReport]) -> Table {
    let mut table = Table::new(["server", "address", "role", ">matched", ">behind", ">last heard", "state"]);
    for member in members {
        let heard = member.last_heard_ms.map(|time| format!("{}.{} s", time / 1_000, time % 1_000 / 100));
        table.row([
            format!("n{}", member.node),
            or_unknown(Some(&member.address)),
            member.role.clone(),
            or_unknown(member.matched.map(number)),
            or_unknown(member.behind.map(number)),
            or_unknown(heard),
            or_unknown(Some(&member.state)),
        ]);
    }
    table
}
