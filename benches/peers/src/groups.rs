//! Many groups on three servers in one process, with disks and TCP, beside the same groups without what they share.
//!
//! - `busy=64`: every group has commands of 256 bytes in progress. Ours write into the log of their server; the others
//!   each have a log of their own and a thread that writes it, as nodes that are started by themselves.
//! - `one-busy`: one group is busy among 999 that are idle, beside a group that is alone on its servers.

use std::{fs, thread, time::Duration};

use quorate_benches::servers::{Logs, Servers};

use crate::{
    Failure, Options,
    report::{Better, Comparison, Row},
};

/// How long one side works in a round.
const TURN: Duration = Duration::from_millis(500);
/// After this time, groups that are idle sleep.
const REST: Duration = Duration::from_secs(5);

/// What is measured: the case, how many groups either side has, and how many of them are busy.
struct Case {
    name: &'static str,
    ours: (usize, Logs),
    theirs: (usize, Logs),
    busy: usize,
    outstanding: usize,
}

const CASES: [Case; 4] = [
    Case::busy("busy=64 outstanding=1", 1),
    Case::busy("busy=64 outstanding=16", 16),
    Case::one("one-busy outstanding=1", 1),
    Case::one("one-busy outstanding=64", 64),
];

impl Case {
    const fn busy(name: &'static str, outstanding: usize) -> Self {
        Self { name, ours: (64, Logs::Shared), theirs: (64, Logs::Separate), busy: 64, outstanding }
    }

    const fn one(name: &'static str, outstanding: usize) -> Self {
        Self { name, ours: (1_000, Logs::Shared), theirs: (1, Logs::Shared), busy: 1, outstanding }
    }
}

/// Measures commits a second.
///
/// # Errors
/// If no case is selected, or a group failed.
pub fn compare(options: &Options) -> Result<Comparison, Failure> {
    let selected = options.select(CASES.iter().map(|case| case.name))?;
    let cases = CASES.iter().filter(|case| selected.contains(&case.name));
    let rows = cases.map(|case| measure(case, options)).collect::<Result<_, _>>()?;
    let peer = "the same groups by themselves".to_owned();
    Ok(Comparison { name: "groups", peer, rows, notes: Vec::new() })
}

fn measure(case: &Case, options: &Options) -> Result<Row, Failure> {
    let directory = options.directory.join("groups");
    if directory.exists() {
        fs::remove_dir_all(&directory)?;
    }
    let start = |name, (groups, logs)| {
        let mut servers = Servers::start(&directory.join(name))?;
        servers.add_groups(groups, logs)?;
        Ok::<_, Failure>(servers)
    };
    let (ours, theirs) = (start("ours", case.ours)?, start("theirs", case.theirs)?);
    thread::sleep(REST);
    let load = |servers: &Servers| {
        let load = servers.load(0..case.busy, case.outstanding, options.turn(TURN))?;
        Ok::<_, Failure>(load.commits_per_second())
    };
    // Once to warm up.
    load(&ours)?;
    load(&theirs)?;
    let mut row = Row::new(case.name.to_owned(), "commits/s", Better::Higher);
    for _ in 0..options.rounds {
        row.ours.push(load(&ours)?);
        row.theirs.push(load(&theirs)?);
    }
    drop((ours, theirs));
    fs::remove_dir_all(&directory)?;
    Ok(row)
}
