//! Reads a log's directory after a restart, and decides whether the log is complete.
//!
//! Recovery replays the newest segments that have consecutive numbers, oldest first. In all segments but the last,
//! every frame must be valid up to the end that the next segment's header records. In the last segment, the first
//! invalid frame is either a **torn tail**, which was never acknowledged, or **damage**. It is damage if anything after
//! it shows that it was durable. If the log is damaged, opening it fails. A torn tail is overwritten.

pub(crate) mod scan;

use std::{
    collections::VecDeque,
    path::{Path, PathBuf},
    sync::Arc,
};

use super::{
    error::{Damage, IoContext, OpenError},
    format::{
        file_names::FileName,
        frame::{FramePurpose, Head},
        segment_header::Header,
    },
    groups::{DurableFrame, GroupLog, Groups},
    segment::Segment,
    snapshot::file::{Owner, SnapshotFile},
};
use crate::{
    consensus::EntryId,
    env::{FileSystem, OpenMode},
    group::GroupId,
};
use scan::{Remains, Scan};

/// The number of the first segment of a log.
pub(super) const FIRST_SEQUENCE: u64 = 1;

/// The files in a log's directory.
#[derive(Default)]
pub(super) struct Listing {
    /// In ascending order.
    pub(super) segments: Vec<u64>,
    /// In ascending order.
    pub(super) spares: Vec<u64>,
    /// In ascending order.
    pub(super) snapshots: Vec<(GroupId, EntryId)>,
    pub(super) unfinished: Vec<PathBuf>,
}

impl Listing {
    pub(super) fn read(files: &dyn FileSystem, directory: &Path) -> Result<Self, OpenError> {
        let mut listing = Self::default();
        for path in files.list(directory).context("list", directory)? {
            match FileName::of(&path) {
                Some(FileName::Segment(sequence)) => listing.segments.push(sequence),
                Some(FileName::Spare(number)) => listing.spares.push(number),
                Some(FileName::Snapshot(group, last)) => listing.snapshots.push((group, last)),
                Some(FileName::Unfinished) => {
                    listing.unfinished.extend(path.file_name().map(|name| directory.join(name)));
                }
                None => {}
            }
        }
        listing.segments.sort_unstable();
        listing.spares.sort_unstable();
        listing.snapshots.sort_unstable_by_key(|(group, last)| (*group, last.index));
        Ok(listing)
    }

    /// Returns the newest segments that have consecutive numbers.
    fn run(&self) -> &[u64] {
        let gap = self.segments.windows(2).rposition(|pair| pair[0].checked_add(1) != Some(pair[1]));
        &self.segments[gap.map_or(0, |gap| gap + 1)..]
    }
}

/// The state of a log after recovery.
pub(super) struct Recovered {
    /// The id of the log.
    pub(super) log: u64,
    pub(super) groups: Groups,
    /// The segments that the log needs, oldest first. The last one is the one that was being written.
    pub(super) segments: VecDeque<Arc<Segment>>,
    pub(super) tail: Tail,
    /// Segments to remove: those that the log no longer needed, and one that was created but never written.
    pub(super) unneeded: Vec<u64>,
}

/// The end of the log, where the writer continues.
pub(super) struct Tail {
    /// The end of the last valid frame.
    pub(super) end: u64,
    /// The valid bytes before `end` that may not be durable. They have to be written again. If a flush failed before
    /// the crash, the kernel may consider them written although they never reached the disk.
    pub(super) unsynced: Vec<u8>,
    /// The writer must overwrite the bytes from `end` to here, because they could later be mistaken for valid frames.
    pub(super) torn_end: u64,
    /// Whether the last frame records that the log was closed.
    pub(super) is_closed: bool,
}

/// The open segments of a log, before their frames are replayed.
pub(super) struct Opened {
    /// The id of the log.
    pub(super) log: u64,
    /// The segments with their headers, oldest first.
    segments: Vec<(Arc<Segment>, Header)>,
    /// The number of the last file, if the log had not started to use it.
    not_begun: Option<u64>,
}

/// Reads the log in `directory`, which must contain segments. Changes nothing.
pub(super) fn recover(
    files: &dyn FileSystem,
    directory: &Path,
    listing: &Listing,
    mode: OpenMode,
) -> Result<Recovered, OpenError> {
    let opened = Opened::open(files, directory, listing, mode)?;
    let mut groups = Groups::new(FIRST_SEQUENCE);
    let tail = opened.replay(directory, &mut groups)?;
    for group in groups.iter() {
        check_group(files, directory, group, opened.log)?;
    }
    let first = groups.first_segment();
    let mut unneeded = listing.segments.clone();
    unneeded.retain(|sequence| *sequence < first);
    unneeded.extend(opened.not_begun);
    let segments = opened.segments.into_iter().map(|(segment, _)| segment);
    let segments = segments.filter(|segment| segment.sequence >= first).collect();
    Ok(Recovered { log: opened.log, groups, segments, tail, unneeded })
}

impl Opened {
    pub(super) fn open(
        files: &dyn FileSystem,
        directory: &Path,
        listing: &Listing,
        mode: OpenMode,
    ) -> Result<Self, OpenError> {
        let opened: Result<Vec<_>, _> =
            listing.run().iter().map(|&sequence| Segment::open(files, directory, sequence, mode)).collect();
        let mut opened = opened?;
        let not_begun = if was_rotating(&opened)? { opened.pop() } else { None };
        let Some((_, oldest)) = opened.first() else { return Err(no_segments(directory)) };
        let log = oldest.log;
        if let Some((foreign, _)) = opened.iter().find(|(_, header)| header.log != log) {
            return Err(Damage::new(&foreign.path, 0, "this is a segment of another log").into());
        }
        let segments = opened.into_iter().map(|(segment, header)| (Arc::new(segment), header)).collect();
        Ok(Self { log, segments, not_begun: not_begun.map(|(segment, _)| segment.sequence) })
    }

    /// Replays all frames. After an error, `groups` contains the state before the damage.
    pub(super) fn replay(&self, directory: &Path, groups: &mut Groups) -> Result<Tail, OpenError> {
        let Some(((last, _), sealed)) = self.segments.split_last() else {
            return Err(no_segments(directory));
        };
        for ((segment, _), (_, next)) in sealed.iter().zip(&self.segments[1..]) {
            replay_sealed(groups, segment, next)?;
        }
        let tail = replay_last(groups, last, directory)?;
        let first = groups.first_segment();
        if self.segments.first().is_some_and(|(oldest, _)| oldest.sequence > first) {
            let path = FileName::Segment(first).path(directory);
            return Err(Damage::new(&path, 0, "this segment, or one after it, is missing").into());
        }
        Ok(tail)
    }
}

fn no_segments(directory: &Path) -> OpenError {
    Damage::new(directory, 0, "the segments of the log are missing").into()
}

/// Returns whether the server crashed while it was changing to the last segment. In that case, the previous segment is
/// not sealed, and the last one contains no frame.
///
/// The name of the new segment may then not be durable, and further flushes of the directory cannot guarantee it,
/// because an earlier flush may have failed. The log therefore continues in the old segment.
fn was_rotating(opened: &[(Segment, Header)]) -> Result<bool, OpenError> {
    let [.., (old, _), (new, header)] = opened else { return Ok(false) };
    let mut scan = Scan::new(new);
    let has_frames = scan.next(new.size).context("read", &new.path)?.is_some()
        || scan.remains().context("read", &new.path)?.durable > new.start;
    Ok(!has_frames && !is_sealed(old, header.previous_end)?)
}

fn is_sealed(segment: &Segment, end: u64) -> Result<bool, OpenError> {
    let head = Scan::from(segment, end).next(segment.size).context("read", &segment.path)?;
    Ok(head.is_some_and(|head| head.purpose == FramePurpose::Seal))
}

/// Replays a segment that has a successor.
fn replay_sealed(groups: &mut Groups, segment: &Arc<Segment>, next: &Header) -> Result<(), OpenError> {
    let mut scan = Scan::new(segment);
    // The writer starts the next segment only when this one is durable, so all frames up to `end` must be valid.
    let end = next.previous_end;
    while replay_frame(groups, segment, &mut scan, end)?.is_some() {}
    if scan.offset() != end {
        let what = format!("acknowledged data up to offset {end} is missing");
        return Err(Damage::new(&segment.path, scan.offset(), what).into());
    }
    // The seal may be missing. If its flush failed, a later process may still have found it in the kernel's cache, and
    // continued the log.
    Ok(())
}

/// Replays the last segment.
fn replay_last(groups: &mut Groups, segment: &Arc<Segment>, directory: &Path) -> Result<Tail, OpenError> {
    let mut scan = Scan::new(segment);
    let (mut durable, mut is_closed) = (segment.start, false);
    while let Some((purpose, known)) = replay_frame(groups, segment, &mut scan, segment.size)? {
        if purpose == FramePurpose::Seal {
            let next = FileName::Segment(segment.sequence.saturating_add(1)).path(directory);
            return Err(Damage::new(&next, 0, "the last segment is missing").into());
        }
        (durable, is_closed) = (known, purpose == FramePurpose::Close);
    }
    let end = scan.offset();
    let Remains { durable: shown, end: torn_end } = scan.remains().context("read", &segment.path)?;
    if shown > end {
        let what = format!("acknowledged data up to offset {shown} is missing");
        return Err(Damage::new(&segment.path, end, what).into());
    }
    let unsynced = scan.read(durable.clamp(segment.start, end)).context("read", &segment.path)?;
    Ok(Tail { end, unsynced, torn_end, is_closed })
}

/// Replays the next frame, if it is valid. Returns its purpose, and the end of the data that was durable when it was
/// written.
fn replay_frame(
    groups: &mut Groups,
    segment: &Arc<Segment>,
    scan: &mut Scan<'_>,
    limit: u64,
) -> Result<Option<(FramePurpose, u64)>, OpenError> {
    let start = scan.offset();
    let Some(Head { group, hard_state, purpose, durable, .. }) =
        scan.next(limit).context("read", &segment.path)?
    else {
        return Ok(None);
    };
    let metadata = scan.take_metadata();
    let frame = DurableFrame { group, hard_state, purpose, metadata, entries: scan.entries() };
    groups.apply(frame, segment).map_err(|what| Damage::new(&segment.path, start, what))?;
    Ok(Some((purpose, durable)))
}

/// Checks that no part of a group's log is missing. A single frame cannot show this.
pub(super) fn check_group(
    files: &dyn FileSystem,
    directory: &Path,
    group: &GroupLog,
    log: u64,
) -> Result<(), OpenError> {
    let mut state = group.state.write();
    let damage = |what| Err(Damage::new(directory, 0, format!("{}: {what}", group.id)).into());
    if !state.is_whole() {
        let (expected, found) = (state.mark.base, state.base());
        return damage(format!("the log should continue after {expected}, but continues after {found}"));
    }
    let (commit, last) = (state.hard_state.commit, state.last_id().index);
    if commit > last {
        return damage(format!("entry {commit} is committed, but the log ends at {last}"));
    }
    if let Some(last) = state.mark.snapshot() {
        let path = FileName::Snapshot(group.id, last).path(directory);
        let file = SnapshotFile::open(files, &path, Owner { log, group: group.id }, last)?;
        file.check()?;
        state.description.membership = file.membership;
    }
    Ok(())
}
