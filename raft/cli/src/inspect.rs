//! `quorate inspect`: shows the contents of a server's log, and whether it is damaged.

use std::{fs, path::Path};

use quorate::{
    HardState,
    storage::{GroupReport, Inspection, SegmentCondition, SegmentReport, SnapshotReport, inspect},
};
use serde_json::{Value, json};

use crate::{
    failure::Failure,
    terminal::{
        output::Output,
        table::{bytes, or_unknown},
    },
};

pub(crate) fn run(directory: &Path, json: bool, output: &mut Output) -> Result<(), Failure> {
    // The log of a server is in a subdirectory of the server's directory.
    let log = directory.join("log");
    let inspection = inspect(if log.is_dir() { &log } else { directory }).map_err(Failure::of)?;
    if inspection.segments.is_empty() && inspection.snapshots.is_empty() {
        return Err(Failure::Failed(format!(
            "{} holds no log: name the directory that was given to `Server::open`",
            directory.display()
        )));
    }
    let states = states(directory);
    if json {
        output.json(&to_json(&inspection, &states))?;
    } else {
        print(&inspection, &states, output)?;
    }
    if inspection.log.is_ok() { Ok(()) } else { Err(Failure::Wrong) }
}

/// Returns the directories of states that are durable by themselves. The log only has checkpoint markers instead of their
/// snapshots.
fn states(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory.join("states")).into_iter().flatten().flatten();
    let folders = entries.filter(|entry| entry.path().is_dir());
    let mut names: Vec<_> =
        folders.map(|folder| format!("states/{}", folder.file_name().to_string_lossy())).collect();
    names.sort();
    names
}

fn print(inspection: &Inspection, states: &[String], output: &mut Output) -> Result<(), Failure> {
    inspection.segments.iter().try_for_each(|segment| print_segment(segment, output))?;
    for SnapshotReport { path, group, last, bytes: size, .. } in &inspection.snapshots {
        output.line(name(path))?;
        let condition = match size {
            Ok(size) => format!("{}, up to entry {last} of {group}\n  good", bytes(*size)),
            Err(error) => format!("DAMAGED: {error}"),
        };
        output.line(format_args!("  {condition}"))?;
    }
    for other in &inspection.others {
        output.line(format_args!("{}\n  not in use", name(other)))?;
    }
    for state in states {
        output
            .line(format_args!("{state}\n  a state on disk, not checked: only your program can read it"))?;
    }
    output.line("")?;
    match &inspection.log {
        Err(error) => output.line(format_args!("this log cannot be opened: {error}")),
        Ok(log) => {
            let condition = if log.is_closed { "closed" } else { "in use, or left by a crash" };
            output.line(format_args!("log {:016x}, {condition}", log.incarnation))?;
            log.groups.iter().try_for_each(|group| print_group(group, output))
        }
    }
}

fn print_group(group: &GroupReport, output: &mut Output) -> Result<(), Failure> {
    let replica = group.replica.map(|replica| format!(" as {replica}")).unwrap_or_default();
    output.line(format_args!("group {}{replica}: entries {} to {}", group.group, group.first, group.last))?;
    let HardState { term, vote, commit, .. } = group.hard_state;
    let vote = vote.map_or("nobody".to_owned(), |node| node.to_string());
    output.line(format_args!("  term {term}, voted for {vote}, committed up to {commit}"))?;
    match group.snapshot {
        Some(last) => output.line(format_args!("  snapshot {last}, {}", group.membership)),
        None => output.line(format_args!("  no snapshot, initial members: {}", group.membership)),
    }
}

fn print_segment(segment: &SegmentReport, output: &mut Output) -> Result<(), Failure> {
    output.line(name(&segment.path))?;
    if !matches!(segment.condition, SegmentCondition::Damaged(_)) || segment.frames > 0 {
        output.line(format_args!("  {} frames up to offset {}", segment.frames, segment.end))?;
    }
    // Most segments have few runs. A segment with many groups, or from a time with many elections, would fill the
    // screen.
    const RUNS_MAX: usize = 10;
    for (group, first, last) in segment.runs.iter().take(RUNS_MAX) {
        output.line(format_args!(
            "  {group}: entries {} to {} of term {}",
            first.index, last.index, first.term
        ))?;
    }
    if let Some(more) = segment.runs.len().checked_sub(RUNS_MAX).filter(|&more| more > 0) {
        output.line(format_args!("  and {more} more runs of entries"))?;
    }
    output.line(format_args!("  {}", segment.condition))
}

fn name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

fn to_json(inspection: &Inspection, states: &[String]) -> Value {
    let segment = |segment: &SegmentReport| {
        let damage = if let SegmentCondition::Damaged(error) = &segment.condition {
            Some(error.to_string())
        } else {
            None
        };
        json!({ "file": name(&segment.path), "frames": segment.frames, "end": segment.end, "damage": damage })
    };
    let snapshot = |snapshot: &SnapshotReport| {
        json!({
            "file": name(&snapshot.path),
            "group": snapshot.group,
            "last": snapshot.last.index.0,
            "bytes": snapshot.bytes.as_ref().ok(),
            "damage": snapshot.bytes.as_ref().err().map(ToString::to_string),
        })
    };
    let group = |group: &GroupReport| {
        json!({
            "group": group.group,
            "replica": group.replica.map(|replica| replica.0),
            "term": group.hard_state.term.0,
            "vote": group.hard_state.vote.map(|vote| vote.0),
            "commit": group.hard_state.commit.0,
            "first": group.first.0,
            "last": group.last.index.0,
            "snapshot": group.snapshot.map(|snapshot| snapshot.index.0),
            "members": or_unknown(Some(&group.membership)),
        })
    };
    let log = inspection.log.as_ref().ok();
    json!({
        "log": log.map(|log| format!("{:016x}", log.incarnation)),
        "is_closed": log.map(|log| log.is_closed),
        "error": inspection.log.as_ref().err().map(ToString::to_string),
        "groups": log.iter().flat_map(|log| &log.groups).map(group).collect::<Vec<_>>(),
        "segments": inspection.segments.iter().map(segment).collect::<Vec<_>>(),
        "snapshots": inspection.snapshots.iter().map(snapshot).collect::<Vec<_>>(),
        "states": states,
    })
}
