//! Inspects a log without changing it, even if it is damaged or in use.

use std::{
    fmt, io,
    path::{Path, PathBuf},
};

use super::{
    error::{Damage, IoContext, OpenError},
    format::{file_names::FileName, frame::FramePurpose},
    options::OnDamage,
    recovery::{self, Listing, Recovered, open_segment, salvage::salvage, scan::Scan},
    segment::Segment,
    snapshot::file::{Owner, SnapshotFile},
    summary::{DamagedEntries, LogSummary},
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
    /// The damaged places in the segments. A repair writes the entries to a new place, so the old one is listed until
    /// its segment is removed.
    pub damage: Vec<Damage>,
    /// The result that opening the log would have for a [`Server`](crate::Server), which repairs damaged entries and
    /// snapshots.
    pub log: Result<LogReport, OpenError>,
}

impl Inspection {
    /// Returns whether the log cannot be opened, or has damage that is not repaired yet.
    #[must_use]
    pub fn is_damaged(&self) -> bool {
        let is_intact = |group: &GroupReport| group.damaged.is_empty() && !group.is_snapshot_damaged;
        // A header is repaired in place.
        self.damage.iter().any(|place| place.offset == 0)
            || !self.log.as_ref().is_ok_and(|log| log.groups.iter().all(is_intact))
    }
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
    /// The entries that cannot be read and are not repaired yet, in ascending order.
    pub damaged: Vec<DamagedEntries>,
    /// Whether the current snapshot cannot be read.
    pub is_snapshot_damaged: bool,
}

/// One segment.
#[derive(Debug)]
#[non_exhaustive]
pub struct SegmentReport {
    /// The file.
    pub path: PathBuf,
    /// The number of valid frames.
    pub frames: u64,
    /// The end of the last frame, in bytes from the beginning of the file.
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
    /// The segment ends with an incomplete write that nothing has confirmed. Usually a crash has cut it off, and
    /// nothing of it was acknowledged.
    Torn,
    /// The file cannot be read, or acknowledged data is missing and no index says what it was.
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
        if inspection.damage.is_empty() && !inspection.is_damaged() {
            break;
        }
        let before = std::mem::replace(&mut inspection, inspect_once(files, directory)?);
        if !before.damage.is_empty() && before.damage == inspection.damage {
            break;
        }
    }
    Ok(inspection)
}

/// The number of other runs that may lie between two parts of the same run.
const GROUPS_APART: usize = 100;

fn inspect_once(files: &dyn FileSystem, directory: &Path) -> Result<Inspection, OpenError> {
    let listing = Listing::read(files, directory)?;
    let recovered = recovery::recover(files, directory, &listing, OpenMode::Read, OnDamage::Repair);
    let (log, damage) = match recovered {
        Ok(found) => (Ok(LogReport::of(&found)), found.damage),
        Err(error) => (
            Err(error),
            salvage(files, directory, &listing, None).map(|found| found.damage).unwrap_or_default(),
        ),
    };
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
    Ok(Inspection { segments, snapshots, others, damage, log })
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
        .and_then(|segment| report.scan(&segment).context("read", &segment.path));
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
                damaged: LogSummary::of(&state).damaged,
                is_snapshot_damaged: state.is_snapshot_damaged(),
            }
        });
        Self { incarnation: found.log, is_closed: found.tail.is_closed, groups: groups.collect() }
    }
}

impl SegmentReport {
    /// Reads all frames, and continues after damaged ones.
    fn scan(&mut self, segment: &Segment) -> io::Result<SegmentCondition> {
        let mut scan = Scan::new(segment, OnDamage::Repair);
        let (mut last, mut gap, mut durable, mut is_torn) = (None, None, 0, false);
        while last != Some(FramePurpose::Seal) {
            let start = scan.offset();
            let (group, purpose) = if let Some(head) = scan.next(segment.size)? {
                self.frames += 1;
                (head.group, head.purpose)
            } else {
                if start >= durable {
                    let remains = scan.remains()?;
                    durable = remains.durable;
                    is_torn |= start >= durable && (remains.frames_end > 0 || remains.described > start);
                }
                if let Some(record) = scan.find_record(segment.size)? {
                    scan.salvage(&record)?;
                    (record.group, record.purpose)
                } else if start < durable {
                    let what = format!("acknowledged data up to offset {durable} is missing");
                    gap.get_or_insert_with(|| Damage::new(&self.path, start, what));
                    let Some(next) = scan.find_frame()? else { break };
                    scan = scan.at(next);
                    continue;
                } else {
                    break;
                }
            };
            scan.entries().iter().for_each(|entry| self.add_entry(group, entry.id));
            if !matches!(purpose, FramePurpose::Index | FramePurpose::Trailer) {
                last = Some(purpose);
            }
        }
        self.end = scan.offset();
        Ok(match (gap, last) {
            (Some(gap), _) => SegmentCondition::Damaged(gap.into()),
            (None, Some(FramePurpose::Seal)) => SegmentCondition::Sealed,
            _ if is_torn => SegmentCondition::Torn,
            (None, Some(FramePurpose::Close)) => SegmentCondition::Closed,
            _ => SegmentCondition::Open,
        })
    }

    fn add_entry(&mut self, group: GroupId, id: EntryId) {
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
            Self::Damaged(OpenError::Damaged(damage)) => write!(f, "DAMAGED: {damage}"),
            Self::Damaged(error) => write!(f, "DAMAGED: {error}"),
        }
    }
}
