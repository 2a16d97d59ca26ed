//! Inspects a log without changing it, even if it is damaged or in use.

use std::{
    fmt,
    path::{Path, PathBuf},
};

use super::{
    error::{Damage, IoContext, OpenError},
    format::{file_names::FileName, frame::FramePurpose},
    options::OnDamage,
    recovery::{self, Listing, Recovered, open_segment, scan::Scan},
    segment::Segment,
    snapshot::file::{Owner, SnapshotFile},
};
use crate::{
    consensus::{EntryId, HardState, LogIndex, Membership, NodeId},
    env::{FileSystem, OpenMode, file_system},
    group::GroupId,
};

/// The contents of a log's directory.
#[derive(Debug)]
#[non_exhaustive]
pub struct Inspection {
    /// The segments, oldest first.
    pub segments: Vec<SegmentReport>,
    /// The snapshots, oldest first.
    pub snapshots: Vec<SnapshotReport>,
    /// Spare files, and files that were not finished.
    pub others: Vec<PathBuf>,
    /// The result that opening the log would have.
    pub log: Result<LogReport, OpenError>,
}

/// A log that can be opened.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct LogReport {
    /// The id of the log.
    pub incarnation: u64,
    /// Whether the log was closed cleanly.
    pub is_closed: bool,
    /// The groups, ordered by id.
    pub groups: Vec<GroupReport>,
}

/// One group of a log that can be opened.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct GroupReport {
    /// The id of the group.
    pub group: GroupId,
    /// The id of the group's replica on this server, if it was recorded when the group was created.
    pub replica: Option<NodeId>,
    /// The term, the vote and the commit index.
    pub hard_state: HardState,
    /// The index of the first entry in the log.
    pub first: LogIndex,
    /// The last entry.
    pub last: EntryId,
    /// The last entry of the current snapshot.
    pub snapshot: Option<EntryId>,
    /// The membership in that snapshot or, without one, when the group was created.
    pub membership: Membership,
}

/// One segment.
#[derive(Debug)]
#[non_exhaustive]
pub struct SegmentReport {
    /// The file.
    pub path: PathBuf,
    /// The number of valid frames.
    pub frames: u64,
    /// The end of the last valid frame, in bytes from the beginning of the file.
    pub end: u64,
    /// The entries, as runs of one group and one term: the group, and the first and the last entry of each run. They
    /// include entries that were replaced later.
    pub runs: Vec<(GroupId, EntryId, EntryId)>,
    /// The state of the segment.
    pub condition: SegmentCondition,
}

/// The state of a single segment.
#[derive(Debug)]
#[non_exhaustive]
pub enum SegmentCondition {
    /// The log continues in the next segment.
    Sealed,
    /// The log was closed here.
    Closed,
    /// The segment ends with a valid frame. It is in use, or the server crashed between two writes.
    Open,
    /// The segment ends with an incomplete frame. In the last segment, this is a write that was cut off by a crash, and
    /// nothing of it was acknowledged.
    Torn,
    /// Acknowledged data is missing, or the file belongs to another log.
    Damaged(OpenError),
}

/// One snapshot.
#[derive(Debug)]
#[non_exhaustive]
pub struct SnapshotReport {
    /// The file.
    pub path: PathBuf,
    /// The group of the snapshot.
    pub group: GroupId,
    /// The last entry that the snapshot contains, according to the file's name.
    pub last: EntryId,
    /// The size of the state machine's data, or the error with which the file could not be read.
    pub bytes: Result<u64, OpenError>,
}

/// Inspects the log in `directory`. This only reads files, takes no lock, and needs little memory.
///
/// # Errors
/// Returns [`OpenError::Io`] if the directory cannot be listed. Problems of the log itself are part of the returned
/// [`Inspection`].
pub fn inspect(directory: &Path) -> Result<Inspection, OpenError> {
    inspect_in(&*file_system(), directory)
}

/// Does the same as [`inspect`], in the given file system.
///
/// # Errors
/// Returns the same errors as [`inspect`].
pub fn inspect_in(files: &dyn FileSystem, directory: &Path) -> Result<Inspection, OpenError> {
    // If a server writes to the log at the same time, the log can look damaged, because some files are read before a
    // write and others after it. Real damage is still there at the next attempt.
    const ATTEMPTS: usize = 5;
    let mut inspection = inspect_once(files, directory)?;
    for _ in 1..ATTEMPTS {
        if inspection.log.is_ok() {
            break;
        }
        inspection = inspect_once(files, directory)?;
    }
    Ok(inspection)
}

/// The number of other runs that may lie between two parts of the same run.
const GROUPS_APART: usize = 100;

fn inspect_once(files: &dyn FileSystem, directory: &Path) -> Result<Inspection, OpenError> {
    let listing = Listing::read(files, directory)?;
    let recovered = recovery::recover(files, directory, &listing, OpenMode::Read, OnDamage::Repair);
    let log = recovered.map(|found| LogReport::of(&found));
    let id = listing.segments.iter().find_map(|&sequence| {
        open_segment(files, directory, sequence, OpenMode::Read, &mut Vec::new())
            .ok()
            .map(|segment| segment.header.log)
    });
    let segments =
        listing.segments.iter().map(|&sequence| inspect_segment(files, directory, sequence)).collect();
    let snapshots = listing
        .snapshots
        .iter()
        .map(|&(group, last)| {
            let path = FileName::Snapshot(group, last).path(directory);
            let owner = Owner { log: id.unwrap_or_default(), group };
            let bytes = SnapshotFile::open(files, &path, owner, last).and_then(|file| file.check());
            SnapshotReport { path, group, last, bytes }
        })
        .collect();
    let spares = listing.spares.iter().map(|&number| FileName::Spare(number).path(directory));
    let others = spares.chain(listing.unfinished.iter().cloned()).collect();
    Ok(Inspection { segments, snapshots, others, log })
}

fn inspect_segment(files: &dyn FileSystem, directory: &Path, sequence: u64) -> SegmentReport {
    let mut report = SegmentReport {
        path: FileName::Segment(sequence).path(directory),
        frames: 0,
        end: 0,
        runs: Vec::new(),
        condition: SegmentCondition::Open,
    };
    let scanned = open_segment(files, directory, sequence, OpenMode::Read, &mut Vec::new())
        .and_then(|segment| report.scan(&segment));
    report.condition = scanned.unwrap_or_else(SegmentCondition::Damaged);
    report
}

impl LogReport {
    fn of(found: &Recovered) -> Self {
        let groups = found.groups.iter().map(|log| {
            let state = log.state.read();
            GroupReport {
                group: log.id,
                replica: state.description.replica,
                hard_state: state.hard_state,
                first: state.base().index.next(),
                last: state.last_id(),
                snapshot: state.mark.snapshot(),
                membership: state.description.membership.clone(),
            }
        });
        Self { incarnation: found.log, is_closed: found.tail.is_closed, groups: groups.collect() }
    }
}

impl SegmentReport {
    fn scan(&mut self, segment: &Segment) -> Result<SegmentCondition, OpenError> {
        let mut scan = Scan::new(segment, OnDamage::Repair);
        let mut last = None;
        while let Some(head) = scan.next(segment.size).context("read", &self.path)? {
            self.frames += 1;
            for entry in scan.entries() {
                self.metadata(head.group, entry.id);
            }
            last = Some(head.purpose).filter(|purpose| *purpose != FramePurpose::Index).or(last);
        }
        self.end = scan.offset();
        let remains = scan.remains().context("read", &self.path)?;
        if remains.durable > self.end {
            let what = format!("acknowledged data up to offset {} is missing", remains.durable);
            return Err(Damage::new(&self.path, self.end, what).into());
        }
        Ok(match last {
            Some(FramePurpose::Seal) => SegmentCondition::Sealed,
            _ if remains.frames_end > 0 || remains.described > self.end => SegmentCondition::Torn,
            Some(FramePurpose::Close) => SegmentCondition::Closed,
            _ => SegmentCondition::Open,
        })
    }

    fn metadata(&mut self, group: GroupId, id: EntryId) {
        // The frames of different groups are mixed, so search some of the earlier runs too.
        let run = self.runs.iter_mut().rev().take(GROUPS_APART).find(|(of, ..)| *of == group);
        match run {
            Some((_, _, last)) if last.term == id.term && last.index.next() == id.index => *last = id,
            _ => self.runs.push((group, id, id)),
        }
    }
}

impl fmt::Display for SegmentCondition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Sealed => f.write_str("sealed"),
            Self::Closed => f.write_str("closed"),
            Self::Open => f.write_str("open"),
            Self::Torn => f.write_str("ends with a write that was cut off"),
            Self::Damaged(error) => write!(f, "DAMAGED: {error}"),
        }
    }
}
