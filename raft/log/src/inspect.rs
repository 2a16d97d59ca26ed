//! Read-only inspection of a log, even one that is corrupt or in use.

use std::{
    collections::BTreeMap,
    fmt,
    path::{Path, PathBuf},
};

use serde::{Serialize, Serializer};

use super::{
    error::{Corruption, OpenError},
    format::{entry::Defect, file_names::FileName, record::Frame},
    groups::GroupLog,
    options::OnCorruption,
    recovery::{Listing, ReadOptions, Replay, walk::Write},
    snapshot::file::{Owner, SnapshotFile},
    summary::{CorruptEntries, LogSummary},
};
use crate::{
    consensus::{EntryId, HardState, LogIndex, Membership, NodeId},
    env::{FileSystem, file_system},
    group::GroupId,
    util::hexadecimal,
};

/// The contents of a log's directory. `quorate inspect --json` prints its serialized form.
#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct Inspection {
    /// The segments, oldest first.
    pub segments: Vec<SegmentReport>,
    /// The snapshots, oldest first.
    pub snapshots: Vec<SnapshotReport>,
    /// Spare files and incomplete temporary files.
    pub others: Vec<PathBuf>,
    /// The corruption found in the segments. This includes corrupt entries that are no longer part of the
    /// log. Those are never repaired, so they stay listed until their segment is removed.
    pub corruption: Vec<Corruption>,
    /// The outcome of opening the log as a `Server` would. A server can repair corrupt entries and snapshots,
    /// so they do not make this an error.
    #[serde(serialize_with = "value_or_error")]
    pub log: Result<LogReport, OpenError>,
    has_lost_copies: bool,
}

impl Inspection {
    /// Returns whether the log cannot be opened or has unrepaired corruption.
    #[must_use]
    pub fn is_corrupt(&self) -> bool {
        let is_intact = |group: &GroupReport| group.corrupt.is_empty() && !group.is_snapshot_corrupt;
        self.has_lost_copies || !self.log.as_ref().is_ok_and(|log| log.groups.iter().all(is_intact))
    }
}

/// The inspection report for a log that can be opened.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
#[non_exhaustive]
pub struct LogReport {
    /// The log's ID. Serialized as a string, because many JSON parsers round large integers.
    #[serde(serialize_with = "hexadecimal::serialize")]
    pub incarnation: u64,
    /// Whether the log was closed cleanly.
    pub is_closed: bool,
    /// The groups, ordered by ID.
    pub groups: Vec<GroupReport>,
}

/// The inspection report for one group.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
#[non_exhaustive]
pub struct GroupReport {
    /// The group ID.
    pub group: GroupId,
    /// The ID of the group's replica on this server.
    pub replica: Option<NodeId>,
    /// The term, the vote and the commit index.
    pub hard_state: HardState,
    /// The index of the first entry in the log.
    pub first: LogIndex,
    /// The last entry.
    pub last: EntryId,
    /// The last entry of the current snapshot.
    pub snapshot: Option<EntryId>,
    /// The current snapshot's membership, or the initial membership if there is no snapshot.
    pub membership: Membership,
    /// The unreadable entries that have not been repaired yet, in ascending order.
    pub corrupt: Vec<CorruptEntries>,
    /// Whether the current snapshot is unreadable.
    pub is_snapshot_corrupt: bool,
}

/// The inspection report for one segment.
#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct SegmentReport {
    /// The path of the segment file.
    pub path: PathBuf,
    /// The number of valid frames.
    pub frames: u64,
    /// The file offset at which the last write ends.
    pub end: u64,
    /// The state of the segment.
    pub condition: SegmentCondition,
}

/// The state of a single segment.
#[derive(Debug, Serialize)]
#[non_exhaustive]
#[serde(rename_all = "snake_case")]
pub enum SegmentCondition {
    /// The log continues in the next segment.
    Sealed,
    /// The log was closed cleanly in this segment.
    Closed,
    /// The segment ends with a valid frame. It is in use, or the server crashed between two writes.
    Open,
    /// The segment ends with an incomplete, unconfirmed write. Usually it was torn by a crash and never
    /// acknowledged.
    Torn,
    /// The file is unreadable, or acknowledged data is missing along with the records that describe it.
    Corrupt(String),
}

/// The inspection report for one snapshot.
#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct SnapshotReport {
    /// The path of the snapshot file.
    pub path: PathBuf,
    /// The group that the snapshot belongs to.
    pub group: GroupId,
    /// The last entry that the snapshot contains, according to the file's name.
    pub last: EntryId,
    /// The size of the state machine data, or the error from reading the file.
    #[serde(serialize_with = "value_or_error")]
    pub bytes: Result<u64, OpenError>,
}

/// Inspects the log in `directory`. This only reads files, takes no lock, and needs little memory.
///
/// # Errors
/// Returns [`OpenError::Io`] if the directory cannot be listed. Problems with the log itself are reported in
/// the [`Inspection`].
pub fn inspect(directory: &Path) -> Result<Inspection, OpenError> {
    inspect_in(&*file_system(), directory)
}

/// Like [`inspect`], but uses the given file system.
///
/// # Errors
/// Returns the same errors as [`inspect`].
pub fn inspect_in(files: &dyn FileSystem, directory: &Path) -> Result<Inspection, OpenError> {
    // A concurrent writer can make the log look corrupt, because some files are read before a write and
    // others after it. Real corruption persists across retries.
    const ATTEMPTS: usize = 5;
    let mut inspection = inspect_once(files, directory)?;
    for _ in 1..ATTEMPTS {
        if inspection.corruption.is_empty() && !inspection.is_corrupt() {
            break;
        }
        let before = std::mem::replace(&mut inspection, inspect_once(files, directory)?);
        if !before.corruption.is_empty() && before.corruption == inspection.corruption {
            break;
        }
    }
    Ok(inspection)
}

fn inspect_once(files: &dyn FileSystem, directory: &Path) -> Result<Inspection, OpenError> {
    let listing = Listing::read(files, directory)?;
    let report = |&sequence: &u64| {
        let path = FileName::Segment(sequence).path(directory);
        (sequence, SegmentReport { path, frames: 0, end: 0, condition: SegmentCondition::Open })
    };
    let mut segments: BTreeMap<_, _> = listing.segments.iter().map(report).collect();
    let mut replay = Replay::read(files, &listing, ReadOptions::READ_ONLY, &mut |segment, write| {
        segments.entry(segment.sequence()).and_modify(|report| report.add(write));
    })?;
    for (at, findings) in replay.segments.iter().rev().enumerate() {
        segments.entry(findings.segment.sequence()).and_modify(|report| match at {
            0 if findings.is_torn => report.condition = SegmentCondition::Torn,
            0 => {}
            _ => report.condition = SegmentCondition::Sealed,
        });
    }
    for (sequence, gap) in &replay.gaps {
        let what =
            if let OpenError::Corrupt(corruption) = gap { corruption.to_string() } else { gap.to_string() };
        segments.entry(*sequence).and_modify(|report| report.condition = SegmentCondition::Corrupt(what));
    }
    let snapshot = |&(group, last): &(GroupId, EntryId)| {
        let path = FileName::Snapshot(group, last).path(directory);
        let log = replay.log.unwrap_or_default();
        let bytes =
            SnapshotFile::open(files, directory, Owner { log, group }, last).and_then(|file| file.check());
        SnapshotReport { path, group, last, bytes }
    };
    let spares = listing.spares.iter().map(|&number| FileName::Spare(number).path(directory));
    let has_lost_copies = replay.needed().any(|findings| findings.has_lost_copies);
    Ok(Inspection {
        segments: segments.into_values().collect(),
        snapshots: listing.snapshots.iter().map(snapshot).collect(),
        others: spares.chain(listing.unfinished.iter().cloned()).collect(),
        corruption: replay.needed().flat_map(|findings| findings.corruption.clone()).collect(),
        has_lost_copies,
        log: replay.check(files, directory, OnCorruption::Repair).map(|incarnation| {
            let groups = replay.groups.iter().map(|log| GroupReport::of(log)).collect();
            LogReport { incarnation, is_closed: replay.is_closed, groups }
        }),
    })
}

impl GroupReport {
    pub(super) fn of(log: &GroupLog) -> Self {
        let state = log.state.read();
        Self {
            group: log.id,
            replica: state.start.replica,
            hard_state: state.hard_state,
            first: state.base().index.next(),
            last: state.last_id(),
            snapshot: state.start.snapshot(),
            membership: state.start.membership.clone(),
            corrupt: LogSummary::of(&state).corrupt,
            is_snapshot_corrupt: state.is_snapshot_corrupt(),
        }
    }
}

impl SegmentReport {
    fn add(&mut self, write: &Write) {
        self.frames += write.record.frames.len() as u64;
        self.end = write.end.data;
        self.condition = match write.record.frames[..] {
            [Frame::Seal] => SegmentCondition::Sealed,
            [Frame::Close] => SegmentCondition::Closed,
            _ if write.defects.values().any(|defect| *defect == Defect::Unconfirmed) => {
                SegmentCondition::Torn
            }
            _ => SegmentCondition::Open,
        };
    }
}

/// Serializes an error as `{"error": "its message"}`.
fn value_or_error<S: Serializer>(
    result: &Result<impl Serialize, OpenError>,
    to: S,
) -> Result<S::Ok, S::Error> {
    match result {
        Ok(value) => value.serialize(to),
        Err(error) => to.collect_map([("error", error.to_string())]),
    }
}

impl fmt::Display for SegmentCondition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Sealed => f.write_str("sealed"),
            Self::Closed => f.write_str("closed"),
            Self::Open => f.write_str("open"),
            Self::Torn => f.write_str("ends with a torn write"),
            Self::Corrupt(error) => write!(f, "CORRUPT: {error}"),
        }
    }
}
