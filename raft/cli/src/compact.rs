//! `quorate compact`: frees the disk space of deleted data.

use quorate::admin::{Admin, Compaction};

use crate::{
    failure::Failure,
    table::{bytes, or_unknown, table},
    terminal::{print, print_json},
};

pub(crate) fn run(admin: &Admin, json: bool) -> Result<(), Failure> {
    let servers = admin.compact()?;
    if json {
        print_json(&servers)?;
    } else {
        let row = |it: &Compaction| {
            [
                it.server.to_string(),
                or_unknown(it.bytes_before.map(bytes)),
                or_unknown(it.bytes_after.map(bytes)),
            ]
        };
        print(table(["SERVER", ">BEFORE", ">AFTER"], servers.iter().map(row)))?;
        for Compaction { server, error, .. } in &servers {
            error
                .iter()
                .try_for_each(|error| print(format_args!("! {server} is not fully compacted: {error}")))?;
        }
    }
    if servers.iter().all(|it| it.error.is_none()) { Ok(()) } else { Err(Failure::Unhealthy) }
}
