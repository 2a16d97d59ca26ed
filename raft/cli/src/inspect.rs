//! `quorate inspect`: shows the contents of a server's log, and whether it is damaged.

use std::{fs, path::Path};

use quorate::{
    HardState,
    storage::{
        Damage, DamagedEntries, GroupReport, Inspection, SegmentCondition, SegmentReport, SnapshotReport,
        inspect,
    },
};
use serde_json::{Value, json};

use crate::{
    failure::Failure,
    table::{bytes, or_unknown},
    terminal::{print, print_json},
};

const NOT_REPAIRED: &str = "\n\
this log has damage that is not repaired yet. The server repairs it when it runs, with the copies on the other servers. If none of
them has a copy, `quorate recover` shows what can be saved";

const REPAIRED: &str =
    "\nthe log does not need any of the damaged places; if there are more and more of them, replace the disk";

pub(crate) fn run(directory: &Path, json: bool) -> Result<(), Failure> {
    // The log of a server is in a subdirectory of the server's directory.
    let log = directory.join("log");
    let inspection = inspect(if log.is_dir() { &log } else { directory }).map_err(Failure::of)?;
    if inspection.segments.is_empty() && inspection.snapshots.is_empty() {
        return Err(Failure::Failed(format!(
            "{} holds no log: name the directory that was given to `Server::open`",
            directory.display()
        )));
    }
    let (states, beside) = (states(directory), damage_beside_log(directory, &inspection));
    if json {
        print_json(&to_json(&inspection, &states, beside.as_deref()))?;
    } else {
        print_inspection(&inspection, &states)?;
        if let Some(damage) = &beside {
            print(format_args!(
                "\nDAMAGED: {damage}. The server does not start; `quorate recover` can still use its log"
            ))?;
        }
    }
    if inspection.is_damaged() || beside.is_some() { Err(Failure::Unhealthy) } else { Ok(()) }
}

/// Returns why a server would not start although its log can be opened, for example because its `identity` is lost.
fn damage_beside_log(directory: &Path, inspection: &Inspection) -> Option<String> {
    let report = inspection.log.as_ref().ok().and_then(|_| quorate::recovery::inspect(directory).ok())?;
    report.damage().map(str::to_owned)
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

fn print_inspection(inspection: &Inspection, states: &[String]) -> Result<(), Failure> {
    inspection.segments.iter().try_for_each(|segment| print_segment(segment, &inspection.damage))?;
    for SnapshotReport { path, group, last, bytes: size, .. } in &inspection.snapshots {
        print(name(path))?;
        let condition = match size {
            Ok(size) => format!("{}, up to entry {last} of {group}\n  good", bytes(*size)),
            Err(error) => format!("DAMAGED: {error}"),
        };
        print(format_args!("  {condition}"))?;
    }
    for other in &inspection.others {
        print(format_args!("{}\n  not in use", name(other)))?;
    }
    for state in states {
        print(format_args!("{state}\n  a state on disk, not checked: only your program can read it"))?;
    }
    print("")?;
    match &inspection.log {
        Err(error) => print(format_args!("this log cannot be opened: {error}")),
        Ok(log) => {
            let condition = if log.is_closed { "closed" } else { "in use, or left by a crash" };
            print(format_args!("log {:016x}, {condition}", log.incarnation))?;
            log.groups.iter().try_for_each(print_group)?;
            match (inspection.is_damaged(), inspection.damage.is_empty()) {
                (true, _) => print(NOT_REPAIRED),
                (false, false) => print(REPAIRED),
                (false, true) => Ok(()),
            }
        }
    }
}

fn print_group(group: &GroupReport) -> Result<(), Failure> {
    let replica = group.replica.map(|replica| format!(" as {replica}")).unwrap_or_default();
    print(format_args!("group {}{replica}: entries {} to {}", group.group, group.first, group.last))?;
    let HardState { term, vote, commit, .. } = group.hard_state;
    let vote = vote.map_or("nobody".to_owned(), |node| node.to_string());
    print(format_args!("  term {term}, voted for {vote}, committed up to {commit}"))?;
    match group.snapshot {
        Some(last) => print(format_args!("  snapshot {last}, {}", group.membership))?,
        None => print(format_args!("  no snapshot, initial members: {}", group.membership))?,
    }
    if group.is_snapshot_damaged {
        print("  DAMAGED: the snapshot")?;
    }
    group.damaged.iter().try_for_each(|&DamagedEntries { first, last, is_unconfirmed, .. }| {
        let entries =
            if first == last { format!("entry {first}") } else { format!("entries {first} to {last}") };
        let cause = if is_unconfirmed { ", in the last write, which a crash may have cut off" } else { "" };
        print(format_args!("  DAMAGED: {entries}{cause}"))
    })
}

fn print_segment(segment: &SegmentReport, damage: &[Damage]) -> Result<(), Failure> {
    print(name(&segment.path))?;
    if !matches!(segment.condition, SegmentCondition::Damaged(_)) || segment.frames > 0 {
        print(format_args!("  {} frames up to offset {}", segment.frames, segment.end))?;
    }
    // Most segments have few runs. A segment with many groups, or from a time with many elections, would fill the
    // screen.
    const RUNS_MAX: usize = 10;
    for (group, first, last) in segment.runs.iter().take(RUNS_MAX) {
        print(format_args!("  {group}: entries {} to {} of term {}", first.index, last.index, first.term))?;
    }
    if let Some(more) = segment.runs.len().checked_sub(RUNS_MAX).filter(|&more| more > 0) {
        print(format_args!("  and {more} more runs of entries"))?;
    }
    for Damage { offset, what, .. } in damage.iter().filter(|place| place.path == segment.path) {
        print(format_args!("  damaged at offset {offset}: {what}"))?;
    }
    print(format_args!("  {}", segment.condition))
}

fn name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

fn to_json(inspection: &Inspection, states: &[String], beside: Option<&str>) -> Value {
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
            "damaged": group.damaged,
            "is_snapshot_damaged": group.is_snapshot_damaged,
        })
    };
    let place =
        |place: &Damage| json!({ "file": name(&place.path), "offset": place.offset, "what": place.what });
    let log = inspection.log.as_ref().ok();
    json!({
        "log": log.map(|log| format!("{:016x}", log.incarnation)),
        "is_closed": log.map(|log| log.is_closed),
        "error": inspection.log.as_ref().err().map(ToString::to_string).or(beside.map(str::to_owned)),
        "is_damaged": inspection.is_damaged() || beside.is_some(),
        "damage": inspection.damage.iter().map(place).collect::<Vec<_>>(),
        "groups": log.iter().flat_map(|log| &log.groups).map(group).collect::<Vec<_>>(),
        "segments": inspection.segments.iter().map(segment).collect::<Vec<_>>(),
        "snapshots": inspection.snapshots.iter().map(snapshot).collect::<Vec<_>>(),
        "states": states,
    })
}
