//! `quorate inspect`: shows the contents of a server's log and reports any corruption.

use std::{fmt, fs, path::Path};

use quorate::{
    consensus::HardState,
    log::{
        CorruptEntries, Corruption, GroupReport, Inspection, SegmentCondition, SegmentReport, SnapshotReport,
        inspect,
    },
    recovery::corruption_outside_log,
};
use serde::Serialize;

use crate::{
    failure::Failure,
    table::bytes,
    terminal::{print, print_json},
};

const NOT_REPAIRED: &str = "\n\
this log has unrepaired corruption. A running server repairs it automatically from the other servers. If none of
them has a copy, `quorate recover` shows what can be saved";

const REPAIRED: &str =
    "\nthe log does not need any of the corrupt data; replace the disk if the corruption keeps growing";

/// The contents of a server's data directory.
#[derive(Serialize)]
struct Report {
    is_corrupt: bool,
    /// Corruption that prevents the server from starting even though its log can be opened.
    corruption_outside_log: Option<String>,
    states: Vec<String>,
    #[serde(flatten)]
    inspection: Inspection,
}

pub(crate) fn run(directory: &Path, json: bool) -> Result<(), Failure> {
    // A server keeps its log in a subdirectory of its data directory.
    let log = directory.join("log");
    let inspection = inspect(if log.is_dir() { &log } else { directory }).map_err(Failure::of)?;
    if inspection.segments.is_empty() && inspection.snapshots.is_empty() {
        return Err(Failure::Failed(format!(
            "no log found in {}; specify the directory that was passed to `Server::builder`",
            directory.display()
        )));
    }
    let outside =
        inspection.log.as_ref().ok().and_then(|log| corruption_outside_log(directory, log.incarnation));
    let is_corrupt = inspection.is_corrupt() || outside.is_some();
    let report =
        Report { is_corrupt, corruption_outside_log: outside, states: states(directory), inspection };
    if json { print_json(&report) } else { print(report.to_string().trim_end()) }?;
    if is_corrupt { Err(Failure::Unhealthy) } else { Ok(()) }
}

/// Returns the directories of on-disk state machines, for which the log stores checkpoint markers instead of
/// snapshots.
fn states(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory.join("states")).into_iter().flatten().flatten();
    let directories = entries.filter(|entry| entry.path().is_dir());
    let mut names: Vec<_> =
        directories.map(|directory| format!("states/{}", directory.file_name().to_string_lossy())).collect();
    names.sort();
    names
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { inspection, states, .. } = self;
        for segment in &inspection.segments {
            write_segment(f, segment, &inspection.corruption)?;
        }
        for SnapshotReport { path, group, last, bytes: size, .. } in &inspection.snapshots {
            writeln!(f, "{}", name(path))?;
            match size {
                Ok(size) => writeln!(f, "  {}, up to entry {last} of {group}\n  good", bytes(*size))?,
                Err(error) => writeln!(f, "  CORRUPT: {error}")?,
            }
        }
        for other in &inspection.others {
            writeln!(f, "{}\n  not in use", name(other))?;
        }
        for state in states {
            writeln!(f, "{state}\n  on-disk state machine, not checked: only the application can read it")?;
        }
        let log = match &inspection.log {
            Ok(log) => log,
            Err(error) => return writeln!(f, "\nthis log cannot be opened: {error}"),
        };
        let condition = if log.is_closed { "closed" } else { "in use, or not closed cleanly" };
        writeln!(f, "\nlog {:016x}, {condition}", log.incarnation)?;
        for group in &log.groups {
            write_group(f, group)?;
        }
        if inspection.is_corrupt() {
            writeln!(f, "{NOT_REPAIRED}")?;
        } else if !inspection.corruption.is_empty() {
            writeln!(f, "{REPAIRED}")?;
        }
        if let Some(corruption) = &self.corruption_outside_log {
            writeln!(f, "\nCORRUPT: {corruption}. The server will not start; see `quorate recover`")?;
        }
        Ok(())
    }
}

fn write_group(f: &mut fmt::Formatter<'_>, group: &GroupReport) -> fmt::Result {
    let replica = group.replica.map(|replica| format!(" as {replica}")).unwrap_or_default();
    writeln!(f, "group {}{replica}: entries {} to {}", group.group, group.first, group.last)?;
    let HardState { term, vote, commit, .. } = group.hard_state;
    let vote = vote.map_or("nobody".to_owned(), |node| node.to_string());
    writeln!(f, "  term {term}, voted for {vote}, committed up to {commit}")?;
    match group.snapshot {
        Some(last) => writeln!(f, "  snapshot {last}, {}", group.membership)?,
        None => writeln!(f, "  no snapshot, initial members: {}", group.membership)?,
    }
    if group.is_snapshot_corrupt {
        writeln!(f, "  CORRUPT: snapshot")?;
    }
    group.corrupt.iter().try_for_each(|&CorruptEntries { first, last, is_unconfirmed, .. }| {
        let entries =
            if first == last { format!("entry {first}") } else { format!("entries {first} to {last}") };
        let cause =
            if is_unconfirmed { " (in the last write, which may have been torn by a crash)" } else { "" };
        writeln!(f, "  CORRUPT: {entries}{cause}")
    })
}

fn write_segment(
    f: &mut fmt::Formatter<'_>,
    segment: &SegmentReport,
    corruption: &[Corruption],
) -> fmt::Result {
    writeln!(f, "{}", name(&segment.path))?;
    if !matches!(segment.condition, SegmentCondition::Corrupt(_)) || segment.frames > 0 {
        writeln!(f, "  {} frames up to offset {}", segment.frames, segment.end)?;
    }
    for Corruption { offset, reason, .. } in corruption.iter().filter(|place| place.path == segment.path) {
        writeln!(f, "  corrupt at offset {offset}: {reason}")?;
    }
    writeln!(f, "  {}", segment.condition)
}

fn name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}
