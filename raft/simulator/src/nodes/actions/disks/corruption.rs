//! Decides what a damaged log should be able to recover.
//!
//! If an entry in the last write of a log is damaged, it looks like a write that a crash has torn. A node without a server cannot
//! ask the others for it, so its log is opened without that write. If it was acknowledged, the node has forgotten what it promised.
//! So the simulator does not cause such damage. In every other place, the log must either detect the damage or not be affected by it.

use std::path::PathBuf;

use bytes::Bytes;
use quorate::{
    DiskLog, Entries, GroupId, Membership, NodeId, RaftState, Storage as _, StorageWriter as _, logging,
};

use crate::{disk::SimulatedFileSystem, nodes::DIRECTORY, plan::NodeSettings};

/// The position of one bit on a disk.
pub(crate) struct BitPosition {
    path: PathBuf,
    offset: u64,
    bit: u8,
}

/// The effect of damage on a log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Effect {
    /// The log still has the same contents.
    Sound,
    /// The log cannot be opened, a part of it cannot be read, or it is a new one.
    Refused,
    /// The log is opened, but with fewer contents than before.
    Forgetful,
}

/// Chooses a bit of a log, in a byte that is not zero or shortly after one. Most of a segment is not written yet, so
/// a bit that is drawn from the whole file would hardly ever matter.
pub(crate) fn choose(files: &SimulatedFileSystem, choice: u64) -> Option<BitPosition> {
    let of_log = files.files().into_iter().filter(|path| path.starts_with(DIRECTORY));
    let all: Vec<_> = of_log
        .filter_map(|path| Some((files.contents(&path).ok()?, path)))
        .filter(|(contents, _)| contents.iter().any(|byte| *byte != 0))
        .collect();
    let below = |bound: usize, shift: u32| usize::try_from((choice >> shift) % bound.max(1) as u64).ok();
    let (contents, path) = all.get(below(all.len(), 0)?)?;
    let written: Vec<usize> = (0..contents.len()).filter(|offset| contents[*offset] != 0).collect();
    let offset = (written[below(written.len(), 16)?] + below(16, 48)?).min(contents.len() - 1);
    Some(BitPosition { path: path.clone(), offset: offset as u64, bit: u8::try_from(below(8, 56)?).ok()? })
}

impl BitPosition {
    /// Flips the bit. A second call flips it back.
    pub(crate) fn flip(&self, files: &SimulatedFileSystem) {
        // The file was there when the bit was chosen, and nobody else uses the disk.
        let _found = files.flip_bit(&self.path, self.offset, self.bit);
    }
}

/// Compares the damaged log of `node` with the log before that. Opens copies of both.
pub(crate) fn effect(
    before: &SimulatedFileSystem,
    after: &SimulatedFileSystem,
    node: NodeId,
    settings: &NodeSettings,
) -> Effect {
    let contents = |files: &SimulatedFileSystem| {
        let copy = files.fork(1);
        // The faults that affect the process at the moment have nothing to do with the contents of the log.
        copy.stop_failing();
        contents(&copy, node, settings)
    };
    match (contents(before), contents(after)) {
        (Some(before), Some(after)) if before == after => Effect::Sound,
        // If the only segment is lost, a new log is created. Its id shows that it is not the same one.
        (Some((before, ..)), Some((after, ..))) if before != after => Effect::Refused,
        (Some(_), Some(_)) => Effect::Forgetful,
        (_, None) => Effect::Refused,
        // The log could not be opened before the damage either, so nothing was lost.
        (None, Some(_)) => Effect::Sound,
    }
}

/// The id of a log, and all its contents.
type Log = (u64, RaftState, Entries, Option<Bytes>);

/// Returns all the contents of the log on a disk, or `None` if any part of it cannot be read.
fn contents(files: &SimulatedFileSystem, node: NodeId, settings: &NodeSettings) -> Option<Log> {
    let log = DiskLog::open(DIRECTORY, settings.disk_options(files, 0), logging::discard()).ok()?;
    let storage = log.group(GroupId::MAIN, node, Membership::default()).ok()?;
    let reader = storage.reader();
    let (first, last) = (reader.first_index().ok()?, reader.last_index().ok()?);
    let entries =
        if first <= last { reader.entries(first, last, usize::MAX).ok()? } else { Entries::default() };
    let snapshot = match reader.snapshot().ok()? {
        Some(snapshot) => Some(snapshot.data.to_bytes().ok()?),
        None => None,
    };
    Some((storage.incarnation(), reader.initial_state().ok()?, entries, snapshot))
}
