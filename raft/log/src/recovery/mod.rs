//! Replays a log directory without modifying it, skipping over any corruption. Used when opening a log, by
//! [`inspect`](super::inspect()), and for cluster recovery.
//!
//! Segments are replayed oldest first. A log may have **gaps**, whose contents are unknown because a segment
//! is missing or both copies of a record are lost. The writes between two gaps are replayed independently,
//! like a log whose older segments were deleted. A log can be opened if there is no gap in the segments that
//! it still needs.

mod tail;
pub(super) mod walk;
mod window;

use std::{
    collections::BTreeMap,
    mem,
    path::{Path, PathBuf},
    sync::Arc,
};

use self::walk::{Findings, Step, Walk, Write};
use super::{
    error::{Corruption, IoContext, OpenError},
    format::{
        file_names::FileName,
        record::{Frame, Offsets},
    },
    groups::{GroupLog, Groups},
    options::OnCorruption,
    segment::{Header, Segment},
    snapshot::file::{Owner, SnapshotFile},
};
use crate::{
    consensus::EntryId,
    env::{FileSystem, OpenMode},
    group::GroupId,
};

/// The sequence number of a log's first segment.
pub(super) const FIRST_SEQUENCE: u64 = 1;

/// The files in a log's directory.
#[derive(Default)]
pub(super) struct Listing {
    pub(super) directory: PathBuf,
    /// Segment sequence numbers, in ascending order.
    pub(super) segments: Vec<u64>,
    /// Spare file numbers, in ascending order.
    pub(super) spares: Vec<u64>,
    /// Snapshots, sorted by group and index.
    pub(super) snapshots: Vec<(GroupId, EntryId)>,
    pub(super) unfinished: Vec<PathBuf>,
}

impl Listing {
    pub(super) fn read(files: &dyn FileSystem, directory: &Path) -> Result<Self, OpenError> {
        let mut listing = Self { directory: directory.to_owned(), ..Self::default() };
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
}

/// Options for replaying a log.
#[derive(Clone, Copy)]
pub(super) struct ReadOptions {
    pub(super) mode: OpenMode,
    pub(super) on_corruption: OnCorruption,
    /// The expected log ID. Used if segment headers are lost or belong to different logs.
    pub(super) expected: Option<u64>,
}

impl ReadOptions {
    /// Replays the log as a server would, but opens it read-only.
    pub(super) const READ_ONLY: Self =
        Self { mode: OpenMode::Read, on_corruption: OnCorruption::Repair, expected: None };
}

/// The result of replaying everything readable in a log.
#[derive(Default)]
pub(super) struct Replay {
    /// The log's ID, if known.
    pub(super) log: Option<u64>,
    /// The state after the last gap.
    pub(super) groups: Groups,
    /// The state before each gap, oldest first.
    pub(super) earlier: Vec<Groups>,
    /// The first gap in each live segment, keyed by sequence number.
    pub(super) gaps: BTreeMap<u64, OpenError>,
    /// The segments that were read, oldest first.
    pub(super) segments: Vec<Findings>,
    /// The oldest segment that the log needs, according to its last record.
    pub(super) first_segment: u64,
    /// Whether the last write has no entries, and so needs no confirming write.
    pub(super) is_confirmed: bool,
    /// Whether the last write records that the log was closed.
    pub(super) is_closed: bool,
    has_foreign_segment: bool,
}

impl Replay {
    /// Replays the segments in `listing`, and calls `visit` for each write.
    ///
    /// # Errors
    /// Returns only errors that do not indicate corruption, such as missing permissions or file descriptor
    /// exhaustion.
    pub(super) fn read(
        files: &dyn FileSystem,
        listing: &Listing,
        options: ReadOptions,
        visit: &mut dyn FnMut(&Segment, &Write),
    ) -> Result<Self, OpenError> {
        let mut replay = Self::default();
        let mut segments = replay.open_segments(files, listing, options)?;
        if was_rotating(&segments, options.on_corruption)? {
            segments.pop();
        }
        let mut expected = FIRST_SEQUENCE;
        for (at, segment) in segments.iter().enumerate() {
            if segment.sequence() > expected {
                let missing = FileName::Segment(segment.sequence() - 1).path(&listing.directory);
                replay.split(segment.sequence() - 1, Corruption::new(&missing, 0, "this segment is missing"));
            }
            expected = segment.sequence().saturating_add(1);
            let next = segments.get(at + 1).filter(|next| next.sequence() == expected);
            let walk =
                Walk::new(segment, next.map(|next| next.header.previous_end.data), options.on_corruption)?;
            replay.replay_segment(segment, walk, visit)?;
        }
        // If a later segment is missing or could not be opened, the log may end there, so its end is unknown.
        if replay.gaps.range(expected..).next().is_some() {
            for findings in &mut replay.segments {
                findings.end = None;
            }
        }
        if !replay.has_foreign_segment {
            replay.gaps = replay.gaps.split_off(&replay.first_segment);
        }
        Ok(replay)
    }

    /// Determines the log's ID and opens the segments that belong to it.
    fn open_segments(
        &mut self,
        files: &dyn FileSystem,
        listing: &Listing,
        options: ReadOptions,
    ) -> Result<Vec<Arc<Segment>>, OpenError> {
        let mut opened = Vec::new();
        for &sequence in &listing.segments {
            let path = FileName::Segment(sequence).path(&listing.directory);
            let file = files.open(&path, options.mode).and_then(|file| Ok((file.size()?, file)));
            let Some((size, file)) = self.or_gap(sequence, file.context("open", &path))? else { continue };
            let header = self.or_gap(sequence, Header::read(&*file, &path, size, sequence))?;
            opened.push((sequence, path, file, size, header));
        }
        let logs: Vec<_> = opened.iter().filter_map(|(.., header)| Some(header.as_ref()?.log)).collect();
        let expected = options.expected.filter(|expected| logs.is_empty() || logs.contains(expected));
        self.log = expected.or(logs.first().copied());
        let mut segments = Vec::new();
        for (sequence, path, file, size, header) in opened {
            let previous_end = Offsets { index: 0, data: u64::MAX };
            let Some(header) = header.or(self.log.map(|log| Header { log, sequence, size, previous_end }))
            else {
                continue;
            };
            if Some(header.log) == self.log {
                segments.push(Arc::new(Segment::new(path, file, header)));
            } else {
                self.has_foreign_segment = true;
                self.gaps.insert(
                    sequence,
                    Corruption::new(&path, 0, "this segment belongs to another log").into(),
                );
            }
        }
        Ok(segments)
    }

    /// Records an error as a gap in segment `sequence` if it indicates corruption.
    fn or_gap<T>(&mut self, sequence: u64, result: Result<T, OpenError>) -> Result<Option<T>, OpenError> {
        match result {
            Err(error) if error.is_corruption() => drop(self.gaps.insert(sequence, error)),
            result => return result.map(Some),
        }
        Ok(None)
    }

    /// Records a gap in segment `sequence` and continues the replay from an empty state.
    fn split(&mut self, sequence: u64, gap: Corruption) {
        self.gaps.entry(sequence).or_insert(gap.into());
        self.earlier.push(mem::take(&mut self.groups));
    }

    fn replay_segment(
        &mut self,
        segment: &Arc<Segment>,
        mut walk: Walk,
        visit: &mut dyn FnMut(&Segment, &Write),
    ) -> Result<(), OpenError> {
        let mut is_sealed = false;
        self.is_confirmed = true;
        self.is_closed = false;
        while let Some(step) = walk.next()? {
            let write = match step {
                Step::Write(write) => write,
                Step::Gap(gap) => {
                    self.split(segment.sequence(), gap);
                    continue;
                }
            };
            visit(segment, &write);
            let Write { record, entries, end, defects, .. } = &write;
            self.first_segment = record.first_segment.min(segment.sequence());
            self.is_confirmed = *entries == end.data;
            self.is_closed = record.frames == [Frame::Close];
            is_sealed = record.frames == [Frame::Seal];
            if let Err(reason) = self.groups.apply(record, segment, *entries, defects) {
                self.split(segment.sequence(), Corruption::new(&segment.path, *entries, reason.to_string()));
            }
        }
        if is_sealed {
            let next = segment.sequence().saturating_add(1);
            let path = FileName::Segment(next).path(segment.path.parent().unwrap_or(&segment.path));
            self.gaps.entry(next).or_insert(Corruption::new(&path, 0, "this segment is missing").into());
        }
        let findings = walk.finish();
        if let Some(corruption) = &findings.truncation {
            self.gaps.insert(segment.sequence(), corruption.clone().into());
        }
        self.segments.push(findings);
        Ok(())
    }

    /// Returns the findings in the segments that the log still needs.
    pub(super) fn needed(&self) -> impl Iterator<Item = &Findings> {
        self.segments.iter().filter(|findings| findings.segment.sequence() >= self.first_segment)
    }

    /// Returns the last segment and the log's end offsets within it, if known.
    pub(super) fn end(&self) -> Option<(&Findings, Offsets)> {
        self.segments.last().and_then(|last| Some((last, last.end?)))
    }

    /// Takes the corruption that prevents the whole log from being opened, if any.
    pub(super) fn take_gap(&mut self, directory: &Path) -> Option<OpenError> {
        let missing = || Corruption::new(directory, 0, "all log segments are missing").into();
        self.gaps.pop_last().map(|(_, gap)| gap).or_else(|| self.segments.is_empty().then(missing))
    }

    /// Checks that the log can be opened and verifies its current snapshots. Returns the log's ID.
    pub(super) fn check(
        &mut self,
        files: &dyn FileSystem,
        directory: &Path,
        on_corruption: OnCorruption,
    ) -> Result<u64, OpenError> {
        self.take_gap(directory).map_or(Ok(()), Err)?;
        let log = self.log.unwrap_or_default();
        for group in self.groups.iter() {
            check_group(directory, group)?;
            let mut state = group.state.write();
            if let Some(index) = state.corrupt.keys().next()
                && on_corruption == OnCorruption::Reject
                && let Some((segment, position)) = state.place(*index)
            {
                let reason = format!("entry {index} of {} does not match its checksum", group.id);
                return Err(Corruption::new(&segment.path, position.offset(), reason).into());
            }
            let Some(last) = state.start.snapshot() else { continue };
            match SnapshotFile::open(files, directory, Owner { log, group: group.id }, last)
                .and_then(|file| file.check())
            {
                Err(error) if on_corruption == OnCorruption::Repair && error.is_corruption() => {
                    state.corrupt_snapshot = Some(last);
                }
                checked => drop(checked?),
            }
        }
        Ok(log)
    }
}

/// Returns whether the server crashed during segment rotation, leaving the previous segment unsealed and the
/// last one empty.
///
/// In that case the new segment's directory entry may not be durable. Fsyncing the directory again would not
/// help: if an earlier fsync failed, a later one can succeed without writing the entry. The log therefore
/// continues in the old segment.
fn was_rotating(segments: &[Arc<Segment>], on_corruption: OnCorruption) -> Result<bool, OpenError> {
    let [.., old, new] = segments else { return Ok(false) };
    let seal = Walk::new(old, None, on_corruption)?.record_at(new.header.previous_end)?;
    Ok(old.sequence() + 1 == new.sequence()
        && seal.is_none_or(|seal| seal.frames != [Frame::Seal])
        && Walk::new(new, None, on_corruption)?.next()?.is_none())
}

/// Checks that no part of a group's log is missing, which cannot be detected frame by frame.
pub(super) fn check_group(directory: &Path, group: &GroupLog) -> Result<(), OpenError> {
    let mut state = group.state.write();
    let corruption = |reason| Err(Corruption::new(directory, 0, format!("{}: {reason}", group.id)).into());
    if !state.is_complete() {
        let expected = state.start.base;
        let found = state.base();
        return corruption(format!(
            "expected the log to start after entry {expected}, but it starts after {found}"
        ));
    }
    let commit = state.hard_state.commit;
    let last = state.last_id().index;
    if commit > last {
        return corruption(format!("entry {commit} is committed, but the log ends at {last}"));
    }
    Ok(())
}
