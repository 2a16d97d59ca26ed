//! Tests logs with flipped bits, zeroed pages and missing files. A log must either be intact or report the
//! corruption.

use std::{collections::BTreeMap, ops::Range, path::PathBuf};

use quorate::log::{FileSystem as _, OpenError};
use quorate_simulator::disk::SimulatedFileSystem;

use crate::{
    model::{Model, State},
    node::{self, Node},
    sweep::{at_each, is_replay, seeds},
    workload::Workload,
};

/// The maximum log size for the exhaustive bit-flip tests. Each flip rereads the whole log, so the cost is
/// quadratic.
const EVERY_BYTE_MAX: usize = 60 << 10;

/// A log that was closed, or whose process was killed, with its expected contents.
struct Specimen {
    files: SimulatedFileSystem,
    /// All states that the log has had. The last one is the current one.
    states: Vec<State>,
    /// How many of these states came before the last sync.
    synced_before: usize,
    /// The bytes of each file that the last write may have written. This is the write of the last sync, or of
    /// closing the log.
    last_write: BTreeMap<PathBuf, Range<usize>>,
}

/// Outcome counts for opening corrupt logs.
#[derive(Default, Debug)]
struct Outcomes {
    intact: u64,
    rejected: u64,
    unreadable: u64,
    end_lost: u64,
}

fn contents(files: &SimulatedFileSystem) -> BTreeMap<PathBuf, Vec<u8>> {
    files.files().into_iter().map(|path| (path.clone(), files.contents(&path).unwrap())).collect()
}

/// Creates a log with some actions from a seed, each followed by a sync if necessary.
fn specimen(seed: u64, parts: u64, is_closed: bool) -> Specimen {
    let mut node = Node::on(SimulatedFileSystem::new(seed), Model::new());
    let (mut states, mut synced_before, mut last_write) = (vec![State::new()], 0, BTreeMap::new());
    for part in 0..=parts {
        let (count, before) = (states.len(), contents(&node.files));
        if part < parts {
            let actions = Workload::from(seed << 8 | part, node.model.latest().clone()).actions(1);
            let mut state = node.model.latest().clone();
            states.extend(actions.iter().map(|action| {
                state.act(action);
                state.clone()
            }));
            node.run(&actions).unwrap();
        } else if is_closed {
            node.close();
        } else {
            node.kill();
        }
        // Some actions write nothing, for example closing a log that was only opened.
        let now = contents(&node.files);
        if now != before {
            (synced_before, last_write) = (count, changes(&before, &now));
        }
    }
    Specimen { files: node.files.fork(seed), states, synced_before, last_write }
}

/// Returns where files have changed, with a margin. The margin is necessary because writing zeros over zeros
/// at the ends of a frame is not visible.
fn changes(
    before: &BTreeMap<PathBuf, Vec<u8>>,
    now: &BTreeMap<PathBuf, Vec<u8>>,
) -> BTreeMap<PathBuf, Range<usize>> {
    let changed = now.iter().filter_map(|(path, now)| {
        let before = before.get(path).map_or(&[][..], Vec::as_slice);
        let is_changed = |at: &usize| before.get(*at) != Some(&now[*at]);
        let first = (0..now.len()).find(is_changed)?;
        let last = (0..now.len()).rev().find(is_changed)?;
        Some((path.clone(), first.saturating_sub(64)..last + 65))
    });
    changed.collect()
}

impl Specimen {
    /// Returns whether the log is small, and still has all parts: a sealed segment, an open one, a snapshot,
    /// and a spare file.
    fn has_all_in_little(&self) -> bool {
        let files = self.files.files();
        let size: usize = files.iter().map(|path| self.files.contents(path).unwrap().len()).sum();
        let count = |kind: &str| {
            let is_kind = |path: &&PathBuf| path.file_name().unwrap().to_str().unwrap().starts_with(kind);
            files.iter().filter(is_kind).count()
        };
        size <= EVERY_BYTE_MAX && count("segment") > 1 && count("snapshot") > 0 && count("spare") > 0
    }

    /// Opens a corrupt copy and compares it with the original. `states` lists earlier contents that are also
    /// allowed, because the log cannot detect the difference.
    fn check(&self, corrupt: SimulatedFileSystem, states: &[State], outcomes: &mut Outcomes) {
        let storage = match node::open(&corrupt) {
            Ok(storage) => storage,
            Err(error) => {
                assert!(!matches!(error, OpenError::InUse(_)), "{error}");
                outcomes.rejected += 1;
                return;
            }
        };
        let Ok(found) = State::read(&storage) else {
            outcomes.unreadable += 1;
            return;
        };
        drop(storage);
        if Some(&found) == self.states.last() {
            outcomes.intact += 1;
        } else {
            let state = self.states.last();
            assert!(
                states.contains(&found),
                "opened without an error, the log holds\n  {found:?}\nnot\n  {state:?}"
            );
            outcomes.end_lost += 1;
        }
        // Check that the log is still usable for only a sample of the cases.
        if !(outcomes.intact + outcomes.end_lost).is_multiple_of(8) {
            return;
        }
        let mut model = Model::new();
        model.attempt(|state| *state = found);
        model.acknowledge();
        Node::on(corrupt, model).go_on_closed();
    }

    /// Returns whether the last write overlaps these bytes. Corruption there is undetectable, because no
    /// later write follows it.
    fn is_of_last_write(&self, path: &PathBuf, bytes: Range<usize>) -> bool {
        let written = self.last_write.get(path);
        written.is_some_and(|written| written.start < bytes.end && bytes.start < written.end)
    }
}

impl Node {
    /// Opens the log, and continues to use it.
    fn go_on_closed(&mut self) {
        self.open().expect("a log that was opened opens again");
        self.go_on(1);
    }
}

/// Returns the offsets at which to flip a bit: all data bytes, plus a sample of the unused, zero-filled
/// space.
fn offsets(contents: &[u8]) -> impl Iterator<Item = usize> {
    const NEAR: usize = 32;
    (0..contents.len()).filter(|offset| {
        let near = &contents[offset.saturating_sub(NEAR)..contents.len().min(offset + NEAR)];
        offset.is_multiple_of(NEAR) || near.iter().any(|byte| *byte != 0)
    })
}

/// Flips a bit in each data byte, one at a time.
fn flip_every_byte(test: &str, is_closed: bool) {
    let mut outcomes = Outcomes::default();
    for seed in seeds(1) {
        let mut specimens = (seed..).step_by(1000).map(|seed| specimen(seed, 8, is_closed));
        let specimen = specimens.find(Specimen::has_all_in_little).unwrap();
        let files = specimen.files.files();
        let bytes = files.iter().flat_map(|path| {
            let offsets: Vec<_> = offsets(&specimen.files.contents(path).unwrap()).collect();
            offsets.into_iter().map(move |offset| (path, offset))
        });
        let bytes: Vec<_> = bytes.collect();
        at_each(test, seed, bytes.len() as u64, |number| {
            let (path, offset) = bytes[usize::try_from(number).unwrap() - 1];
            let corrupt = specimen.files.fork(number);
            corrupt.flip_bit(path, offset as u64, u8::try_from(number % 8).unwrap()).unwrap();
            // If the log was closed, the last write only marks it as closed.
            let may_be_torn = !is_closed && specimen.is_of_last_write(path, offset..offset + 1);
            let states = if may_be_torn { &specimen.states[specimen.synced_before - 1..] } else { &[] };
            specimen.check(corrupt, states, &mut outcomes);
        });
    }
    println!("{outcomes:?}");
    assert!(is_replay() || (outcomes.intact > 0 && outcomes.rejected > 0), "{outcomes:?}");
}

#[test]
fn flipped_bit_in_a_closed_log_is_rejected_or_harmless() {
    flip_every_byte("flipped_bit_in_a_closed_log", true);
}

#[test]
fn flipped_bit_in_a_killed_log_loses_at_most_the_last_sync() {
    flip_every_byte("flipped_bit_in_a_killed_log", false);
}

#[test]
fn zeroed_page_is_rejected_or_harmless() {
    let mut outcomes = Outcomes::default();
    for seed in seeds(8) {
        let specimen = specimen(seed, 25, seed % 2 == 0);
        let pages = specimen.files.files().into_iter().flat_map(|path| {
            let length = specimen.files.contents(&path).unwrap().len();
            (0..length).step_by(4096).map(move |offset| (path.clone(), offset))
        });
        let pages: Vec<_> = pages.collect();
        at_each("zeroed_page", seed, pages.len() as u64, |number| {
            let (path, offset) = &pages[usize::try_from(number).unwrap() - 1];
            let corrupt = specimen.files.fork(number);
            corrupt.zero_page(path, *offset as u64).unwrap();
            // The page may contain the last write together with earlier ones.
            let may_be_torn = specimen.is_of_last_write(path, *offset..*offset + 4096);
            let states = if may_be_torn { &*specimen.states } else { &[] };
            specimen.check(corrupt, states, &mut outcomes);
        });
    }
    println!("{outcomes:?}");
    assert!(is_replay() || (outcomes.intact > 0 && outcomes.rejected > 0), "{outcomes:?}");
}

#[test]
fn missing_file_is_rejected_or_harmless() {
    let mut outcomes = Outcomes::default();
    for seed in seeds(8) {
        let specimen = specimen(seed, 25, true);
        let files = specimen.files.files();
        at_each("missing_file", seed, files.len() as u64, |number| {
            let corrupt = specimen.files.fork(number);
            corrupt.remove(&files[usize::try_from(number).unwrap() - 1]).unwrap();
            specimen.check(corrupt, &[], &mut outcomes);
        });
    }
    println!("{outcomes:?}");
    assert!(is_replay() || (outcomes.intact > 0 && outcomes.rejected > 0), "{outcomes:?}");
}
