//! Tests recycled log segments, which still contain valid stale frames after the end of the new data.

use std::path::Path;

use quorate::{
    NodeId,
    consensus::{Entry, EntryId, HardState, LogIndex, Snapshot, Term},
    internals::inspect_in,
    log::{FileSystem as _, OpenMode, SegmentCondition},
};
use quorate_simulator::disk::{Fault, SimulatedFileSystem};

use crate::{
    model::{Action, Write, initial_members, unique_bytes},
    node::{DIRECTORY, Node},
    sweep::{after_power_failed, at_each, is_replay, node, seeds},
};

/// Enough entries to fill several segments and a quarter of the next. No spare file exists when the full
/// segments are compacted away, so they are recycled one after another.
const FIRST_LIFE: u64 = 128;
const SECOND_LIFE: u64 = 60;

/// Returns a write with a single entry. All have the same size, so that frames of different uses begin at the
/// same offsets.
fn write(index: u64) -> [Action; 2] {
    let hard_state = HardState {
        term: Term(1),
        vote: Some(NodeId(1)),
        commit: LogIndex(index - 1),
        ..HardState::default()
    };
    let entries = vec![Entry::command(EntryId::new(1, index), unique_bytes(index, 300))];
    [Action::Stage(Write { entries, hard_state: Some(hard_state), snapshot: None }), Action::Sync]
}

fn first_life() -> Vec<Action> {
    let last = EntryId::new(1, FIRST_LIFE - 1);
    let snapshot = Snapshot { last, membership: initial_members(), data: unique_bytes(0, 100).into() };
    (1..=FIRST_LIFE).flat_map(write).chain([Action::Compact(snapshot, 0)]).collect()
}

fn second_life() -> Vec<Action> {
    (FIRST_LIFE + 1..=FIRST_LIFE + SECOND_LIFE).flat_map(write).collect()
}

/// Returns whether stale frames follow the end of the log. Unless `cut_off` is set, log inspection must not
/// report a torn write.
fn ends_before_old_frames(files: &SimulatedFileSystem, cut_off: bool) -> bool {
    let found = inspect_in(files, Path::new(DIRECTORY)).expect("the directory is there");
    let last = found.segments.last().expect("there is a segment");
    assert!(cut_off || matches!(last.condition, SegmentCondition::Open), "{}", last.condition);
    let file = files.open(&last.path, OpenMode::Read).unwrap();
    let mut behind = vec![0; usize::try_from(file.size().unwrap() - last.end).unwrap()];
    file.read_exact_at(&mut behind, last.end).unwrap();
    // Each write fills its last page with zeros, and the following ones were never written or are old.
    !cut_off && behind.iter().skip(4096 + 16).any(|byte| *byte != 0)
}

/// Simulates a power failure at every operation while writing to recycled segments. Unsynced data is either
/// lost (so stale frames follow the last new one), kept, or torn at page and sector boundaries.
#[test]
fn stale_frames_in_recycled_segment_never_reappear() {
    let mut old_frames_behind = 0_u64;
    for seed in seeds(2) {
        let mut whole = node(seed);
        whole.run(&first_life()).expect("nothing fails");
        let first = whole.files.statistics().operations();
        whole.run(&second_life()).expect("nothing fails");
        let operations = whole.files.statistics().operations() - first;
        at_each("stale_frames_in_recycled", seed, operations, |operation| {
            let mut node = node(seed);
            node.run(&first_life()).expect("nothing fails");
            node.files.fail_at(first + operation, Fault::Crash);
            let _ = node.run(&second_life());
            node.close();
            for (outcome, files) in after_power_failed(&node.files, seed << 32 | operation << 8) {
                old_frames_behind += u64::from(ends_before_old_frames(&files, outcome > 1));
                let mut node = Node::on(files, node.model.clone());
                node.open().expect("a log that crashed opens");
                // The next write ends where an old frame begins.
                let next = node.model.latest().last().index.next().0;
                node.run(&write(next)).expect("a log that crashed goes on");
                node.kill();
                node.open().expect("a log that went on opens again");
                node.go_on(seed ^ operation);
            }
        });
    }
    println!("logs that ended before old frames: {old_frames_behind}");
    assert!(is_replay() || old_frames_behind > 100, "no segment was recycled");
}
