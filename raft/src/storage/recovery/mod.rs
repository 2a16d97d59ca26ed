//! Reads a log's directory after a restart, and finds out what is damaged.
//!
//! Recovery replays the newest segments that have consecutive numbers, oldest first. An invalid frame is one of these:
//!
//! | what follows it | what it is | what recovery does |
//! |---|---|---|
//! | a frame or a segment which shows that it was durable | **damage** | replays its record in an index, and fails if there is none |
//! | only a trailer that describes it | **unconfirmed**: damaged or torn | the same, and marks its damaged entries. With [`OnDamage::Refuse`], takes it for torn |
//! | neither | a **torn tail**, which was never acknowledged | ends the log before it |

pub(crate) mod contents;
pub(crate) mod replay;
pub(super) mod salvage;
pub(crate) mod scan;
mod window;

use std::{
    collections::VecDeque,
    path::{Path, PathBuf},
    sync::Arc,
};

use super::{
    error::{Damage, IoContext, OpenError},
    format::{file_names::FileName, frame::FramePurpose},
    groups::{GroupLog, Groups},
    options::OnDamage,
    segment::{Segment, header_copy_offset, read_header},
    snapshot::file::{Owner, SnapshotFile},
};
use crate::{
    consensus::EntryId,
    env::{FileSystem, OpenMode},
    group::GroupId,
};
use replay::{Replay, Tail};
use scan::Scan;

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
    /// The damaged places that the replay could get past. A damaged header has the offset 0.
    pub(super) damage: Vec<Damage>,
}

/// The open segments of a log, before their frames are replayed.
pub(super) struct Opened {
    /// The id of the log.
    pub(super) log: u64,
    /// Oldest first.
    segments: Vec<Arc<Segment>>,
    on_damage: OnDamage,
    /// The damaged places that were found so far.
    pub(super) damage: Vec<Damage>,
    /// The number of the last file, if the log had not started to use it.
    not_begun: Option<u64>,
}

/// Reads the log in `directory`, which must contain segments. Changes nothing.
pub(super) fn recover(
    files: &dyn FileSystem,
    directory: &Path,
    listing: &Listing,
    mode: OpenMode,
    on_damage: OnDamage,
) -> Result<Recovered, OpenError> {
    let mut opened = Opened::open(files, directory, listing, mode, on_damage)?;
    let mut groups = Groups::new(FIRST_SEQUENCE);
    let tail = opened.replay(directory, &mut groups)?;
    for group in groups.iter() {
        check_group(directory, group)?;
        match check_snapshot(files, directory, group, opened.log) {
            Err(error) if on_damage == OnDamage::Refuse || !error.is_damage() => return Err(error),
            Ok(()) | Err(_) => {}
        }
    }
    groups.keep_needed_segments();
    let first = groups.first_segment();
    let mut unneeded = listing.segments.clone();
    unneeded.retain(|sequence| *sequence < first);
    unneeded.extend(opened.not_begun);
    let segments = opened.segments.into_iter().filter(|segment| segment.sequence >= first).collect();
    Ok(Recovered { log: opened.log, groups, segments, tail, unneeded, damage: opened.damage })
}

impl Opened {
    pub(super) fn open(
        files: &dyn FileSystem,
        directory: &Path,
        listing: &Listing,
        mode: OpenMode,
        on_damage: OnDamage,
    ) -> Result<Self, OpenError> {
        let mut damage = Vec::new();
        let open = |&sequence| open_segment(files, directory, sequence, mode, &mut damage).map(Arc::new);
        let mut segments = listing.run().iter().map(open).collect::<Result<Vec<_>, _>>()?;
        let not_begun = if was_rotating(&segments, on_damage)? { segments.pop() } else { None };
        let log = segments.first().ok_or_else(|| no_segments(directory))?.header.log;
        if let Some(foreign) = segments.iter().find(|segment| segment.header.log != log) {
            return Err(Damage::new(&foreign.path, 0, "this is a segment of another log").into());
        }
        Ok(Self { log, segments, on_damage, damage, not_begun: not_begun.map(|segment| segment.sequence) })
    }

    /// Replays all frames. After an error, `groups` contains the state before the damage that has caused it.
    pub(super) fn replay(&mut self, directory: &Path, groups: &mut Groups) -> Result<Tail, OpenError> {
        let last = self.segments.last().ok_or_else(|| no_segments(directory))?;
        for (segment, next) in self.segments.iter().zip(&self.segments[1..]) {
            Replay::new(groups, &mut self.damage, segment, self.on_damage)
                .sealed(next.header.previous_end)?;
        }
        let tail = Replay::new(groups, &mut self.damage, last, self.on_damage).last(directory)?;
        let first = groups.first_segment();
        if self.segments.first().is_some_and(|oldest| oldest.sequence > first) {
            let path = FileName::Segment(first).path(directory);
            return Err(Damage::new(&path, 0, "this segment, or one after it, is missing").into());
        }
        Ok(tail)
    }
}

/// Opens segment `sequence`. If its header is damaged, uses a copy, and adds that place to `damage`.
pub(super) fn open_segment(
    files: &dyn FileSystem,
    directory: &Path,
    sequence: u64,
    mode: OpenMode,
    damage: &mut Vec<Damage>,
) -> Result<Segment, OpenError> {
    let (segment, size) = open_any_size(files, directory, sequence, mode, damage)?;
    if size < segment.size {
        return Err(Damage::new(&segment.path, size, "the file is cut short").into());
    }
    Ok(segment)
}

/// Like [`open_segment`], but the file may be cut short. Also returns its size.
fn open_any_size(
    files: &dyn FileSystem,
    directory: &Path,
    sequence: u64,
    mode: OpenMode,
    damage: &mut Vec<Damage>,
) -> Result<(Segment, u64), OpenError> {
    let path = FileName::Segment(sequence).path(directory);
    let file = files.open(&path, mode).context("open", &path)?;
    let size = file.size().context("read the size of", &path)?;
    let header = read_header(&*file, &path, size, 0).or_else(|error| {
        let copy = read_header(&*file, &path, size, header_copy_offset(size)).ok();
        let copy = copy.or_else(|| Scan::find_header(&*file, size, sequence).ok()?).ok_or(error)?;
        damage.push(Damage::new(&path, 0, "the header cannot be read, but its copy can"));
        Ok::<_, OpenError>(copy)
    })?;
    if header.sequence != sequence {
        return Err(Damage::new(&path, 0, "the segment's number does not match the file's name").into());
    }
    Ok((Segment::new(path, file, header), size))
}

fn no_segments(directory: &Path) -> OpenError {
    Damage::new(directory, 0, "the segments of the log are missing").into()
}

/// Returns whether the server crashed while it was changing to the last segment. In that case, the previous segment is
/// not sealed, and the last one contains no frame.
///
/// The name of the new segment may then not be durable, and further flushes of the directory cannot guarantee it,
/// because an earlier flush may have failed. The log therefore continues in the old segment.
fn was_rotating(segments: &[Arc<Segment>], on_damage: OnDamage) -> Result<bool, OpenError> {
    let [.., old, new] = segments else { return Ok(false) };
    let mut scan = Scan::new(new, on_damage);
    let has_frames = scan.next(new.size).context("read", &new.path)?.is_some() || {
        let remains = scan.remains().context("read", &new.path)?;
        remains.durable.max(remains.described) > new.start
    };
    if has_frames {
        return Ok(false);
    }
    let seal =
        Scan::new(old, on_damage).at(new.header.previous_end).next(old.size).context("read", &old.path)?;
    Ok(seal.is_none_or(|head| head.purpose != FramePurpose::Seal))
}

/// Checks that no part of a group's log is missing. A single frame cannot show this.
pub(super) fn check_group(directory: &Path, group: &GroupLog) -> Result<(), OpenError> {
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
    Ok(())
}

/// Reads the whole current snapshot of a group. If it is damaged, also records that in the group's state.
pub(super) fn check_snapshot(
    files: &dyn FileSystem,
    directory: &Path,
    group: &GroupLog,
    log: u64,
) -> Result<(), OpenError> {
    let Some(last) = group.state.read().mark.snapshot() else { return Ok(()) };
    let path = FileName::Snapshot(group.id, last).path(directory);
    let checked =
        SnapshotFile::open(files, &path, Owner { log, group: group.id }, last).and_then(|file| file.check());
    if checked.as_ref().is_err_and(OpenError::is_damage) {
        group.state.write().set_damaged_snapshot(Some(last));
    }
    checked.map(drop)
}
