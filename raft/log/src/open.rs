//! Opens a log: creates a new one, or recovers an existing one after a crash.

use std::{
    collections::VecDeque,
    io,
    ops::RangeInclusive,
    path::{Path, PathBuf},
    sync::{Arc, atomic::AtomicBool},
};

use slog::{Logger, debug, info, warn};

use super::{
    disk_log::DiskLog,
    error::{Corruption, IoContext, OpenError},
    format::{
        codec::PAGE,
        entry::Defect,
        file_names::{FileName, unfinished},
        record::Offsets,
    },
    groups::Groups,
    options::{DiskOptions, OnCorruption},
    recovery::{FIRST_SEQUENCE, Listing, ReadOptions, Replay, walk::Findings},
    segment::{Header, SpareFile, remove_if_exists},
    shared::Shared,
    writer::{
        LogWriter,
        background::{BackgroundWorker, spares_max},
        open_log::OpenLog,
        segment_gc::SegmentGc,
        staged_write::StagedWrite,
    },
};
use crate::{
    consensus::EntryId,
    env::{FileSystem, OpenMode, random_u64, sync_directories_above},
    health::Conditions,
    logging,
};

impl DiskLog {
    /// Opens the log in `directory`, or creates one if there is none.
    ///
    /// # Errors
    /// Returns an [`OpenError`]. After [`OpenError::Corrupt`], the server must not start with the remaining
    /// data.
    pub fn open(
        directory: impl Into<PathBuf>,
        options: DiskOptions,
        logger: Logger,
    ) -> Result<Self, OpenError> {
        let conditions = Conditions::new(logging::non_blocking(logger));
        let opened = Self::open_with(&directory.into(), options, OnCorruption::Reject, conditions);
        logging::flush();
        opened
    }

    fn open_with(
        directory: &Path,
        mut options: DiskOptions,
        on_corruption: OnCorruption,
        conditions: Conditions,
    ) -> Result<Self, OpenError> {
        if !(DiskOptions::SEGMENT_BYTES_MIN..=DiskOptions::SEGMENT_BYTES_MAX).contains(&options.segment_bytes)
        {
            return Err(OpenError::SegmentSize(options.segment_bytes));
        }
        options.segment_bytes = options.segment_bytes.next_multiple_of(PAGE);
        let files = &*options.file_system;
        let directory = &*files.absolute(directory);
        files.create_directories(directory).context("create", directory)?;
        let lock = files.lock(directory).map_err(|cause| {
            if cause.kind() == io::ErrorKind::WouldBlock {
                return OpenError::InUse(directory.to_owned());
            }
            OpenError::Io { action: "lock", path: directory.to_owned(), cause }
        })?;
        let mut listing = Listing::read(files, directory)?;
        if listing.segments.is_empty() && listing.snapshots.is_empty() {
            sync_directories_above(files, directory).map_err(|(path, cause)| OpenError::Io {
                action: "fsync directory",
                path,
                cause,
            })?;
            let first = FileName::Segment(FIRST_SEQUENCE).path(directory);
            if listing.unfinished.contains(&unfinished(&first)) {
                // A crash interrupted `rename_again`. Finish the rename instead of creating a new log,
                // because a server may already have recorded this empty log's ID.
                files.rename(&unfinished(&first), &first).context("rename to", &first)?;
            } else {
                create(directory, &options)?;
            }
            listing = Listing::read(files, directory)?;
        }
        let mut open = OpenLog::new(recover(&listing, &options, on_corruption, conditions)?, lock);
        if options.overrides.log_seed.is_none() {
            open.start_thread().context("start a thread for", directory)?;
        }
        let resumed = open.writer().and_then(|mut writer| {
            if writer.staged.is_half_full() {
                writer.background.request_spare();
            }
            writer.confirm()
        });
        resumed.map_err(|error| OpenError::from_storage(directory, error))?;
        Ok(Self { open: Arc::new(open) })
    }
}

/// Recovers an existing log: replays it, restores record copies lost to a crash or corruption, and removes
/// obsolete files.
fn recover(
    listing: &Listing,
    options: &DiskOptions,
    on_corruption: OnCorruption,
    conditions: Conditions,
) -> Result<LogWriter, OpenError> {
    let files = &*options.file_system;
    let directory = &*listing.directory;
    let read_options = ReadOptions { mode: OpenMode::ReadWrite, on_corruption, expected: None };
    let mut replay = Replay::read(files, listing, read_options, &mut |_, _| {})?;
    let log = replay.check(files, directory, on_corruption)?;
    let (last, end) =
        replay.end().ok_or_else(|| Corruption::new(directory, 0, "the end of the log is missing"))?;
    let segment = Arc::clone(&last.segment);
    let may_clear = !replay.groups.has_corrupt_entries();
    let mut staged = StagedWrite::new(end, Arc::clone(&segment));
    staged.is_blocked = !may_clear && last.unreadable.contains(&(end.data / PAGE));
    let is_confirmed = replay.is_confirmed && !last.is_torn;
    let Replay { groups, segments: mut findings, first_segment, is_closed, .. } = replay;
    // Keep released segments that a group still needs. If a crash tore the copy of the group's entries, those
    // segments hold the only intact originals.
    let needed = first_segment.min(groups.first_needed(segment.sequence()))..=segment.sequence();
    findings.retain(|findings| needed.contains(&findings.segment.sequence()));
    for findings in &mut findings {
        log_findings(&conditions, findings);
        plan_placeholders(findings, &groups);
        findings.write_patches(may_clear)?;
    }
    remove_leftovers(files, listing, &needed, &groups)?;
    files.sync_directory(directory).context("fsync directory", directory)?;
    if segment.sequence() == FIRST_SEQUENCE && end == segment.zones().first_write() {
        rename_again(files, &segment.path)?;
        files.sync_directory(directory).context("fsync directory", directory)?;
    }
    match groups.iter().count() {
        0 => debug!(conditions.logger(), "created a log in {}", directory.display()),
        count => info!(conditions.logger(), "opened the log in {}", directory.display(); "groups" => count),
    }
    let (spares, next_number) = reusable_spares(files, listing, options.segment_bytes);
    let shared =
        Shared::new(Arc::clone(&options.file_system), directory.to_owned(), log, on_corruption, conditions);
    let background = BackgroundWorker::new(Arc::clone(&shared), options.segment_bytes, spares, next_number);
    let segments = findings.into_iter().map(|findings| findings.segment).collect();
    let segment_gc = SegmentGc::default();
    Ok(LogWriter { shared, background, staged, groups, segments, segment_gc, is_confirmed, is_closed })
}

/// Queues a placeholder for each unconfirmed entry in a segment. Otherwise the next write would make those
/// entries look confirmed.
fn plan_placeholders(findings: &mut Findings, groups: &Groups) {
    // Skip a segment that had read errors: its entries may only appear corrupt, so they must not be
    // overwritten. Without a placeholder, an entry may later be treated as confirmed, but that only makes
    // repair more conservative.
    if findings.end.is_some() && findings.unreadable.is_empty() {
        for log in groups.iter() {
            let state = log.state.read();
            for (&index, _) in state.corrupt.iter().filter(|(_, defect)| **defect == Defect::Unconfirmed) {
                if let (Some((segment, position)), Ok(term)) = (state.place(index), state.term(index))
                    && Arc::ptr_eq(segment, &findings.segment)
                {
                    let placeholder =
                        segment.codec(log.id).placeholder(EntryId { term, index }, Defect::Unconfirmed);
                    findings.restore(position.offset(), placeholder.to_vec(), None);
                }
            }
        }
    }
}

fn log_findings(conditions: &Conditions, findings: &Findings) {
    let logger = conditions.logger();
    let path = findings.segment.path.display();
    if findings.has_lost_copies {
        findings.report(conditions);
    }
    if let Some(corruption) = findings.corruption.last() {
        info!(
            logger,
            "log recovery skipped {} corrupt regions (last: {corruption})",
            findings.corruption.len()
        );
    }
    if let Some(end) = findings.end
        && findings.is_torn
    {
        warn!(
            logger,
            "discarding torn write at offset {} of {path}; check the disk unless there was a power failure",
            end.data
        );
    }
}

/// Creates a new log with its first segment.
fn create(directory: &Path, options: &DiskOptions) -> Result<(), OpenError> {
    let files = &*options.file_system;
    let sequence = FIRST_SEQUENCE;
    let size = options.segment_bytes;
    let header = Header {
        log: options.overrides.log_seed.unwrap_or_else(random_log_id),
        sequence,
        size,
        previous_end: Offsets::default(),
    };
    let prepared = SpareFile::new(files, directory, 0, size, &AtomicBool::new(false))?;
    prepared.write_header(&header)?;
    prepared.sync()?;
    prepared.rename(files, directory, sequence)?;
    files.sync_directory(directory).context("fsync directory", directory)
}

/// Returns an ID for a new log. Applications use it as a node ID, so it is nonzero, and has only the 53 bits that
/// JavaScript reads exactly from a JSON number.
fn random_log_id() -> u64 {
    (random_u64() >> 11).max(1)
}

/// Renames a file away and back to mark its directory entry dirty. If an earlier process failed to persist
/// the entry, a directory fsync alone might report success without writing it.
fn rename_again(files: &dyn FileSystem, path: &Path) -> Result<(), OpenError> {
    // After a crash between the two renames, reopening the log completes the second one.
    let other = unfinished(path);
    files.rename(path, &other).context("rename", path)?;
    files.rename(&other, path).context("rename", &other)
}

/// Removes unreferenced files, including the last segment if the log never started using it.
fn remove_leftovers(
    files: &dyn FileSystem,
    listing: &Listing,
    needed: &RangeInclusive<u64>,
    groups: &Groups,
) -> Result<(), OpenError> {
    let directory = &*listing.directory;
    for path in &listing.unfinished {
        remove_if_exists(files, path)?;
    }
    for &sequence in listing.segments.iter().filter(|sequence| !needed.contains(sequence)) {
        remove_if_exists(files, &FileName::Segment(sequence).path(directory))?;
    }
    for &(group, last) in &listing.snapshots {
        let log = groups.get(group);
        let current = log.map(|log| log.state.read().start.snapshot).unwrap_or_default();
        match log {
            Some(log) if last.index < current.index || last == current => log.add_snapshot(last),
            // This snapshot was saved but never became the current one, or its group was removed.
            _ => remove_if_exists(files, &FileName::Snapshot(group, last).path(directory))?,
        }
    }
    Ok(())
}

/// Returns the existing spare files that can be reused, and the next unused spare number. Other spare files
/// are removed on a best-effort basis.
fn reusable_spares(
    files: &dyn FileSystem,
    listing: &Listing,
    segment_bytes: u64,
) -> (VecDeque<SpareFile>, u64) {
    let mut spares = VecDeque::new();
    for &number in &listing.spares {
        let path = FileName::Spare(number).path(&listing.directory);
        let opened = files.open(&path, OpenMode::ReadWrite).and_then(|file| Ok((file.size()?, file)));
        match opened {
            Ok((size, file)) if size == segment_bytes && spares.len() < spares_max(segment_bytes) => {
                spares.push_back(SpareFile { path, file, size });
            }
            _ => drop(files.remove(&path)),
        }
    }
    (spares, listing.spares.last().map_or(1, |number| number.saturating_add(1)))
}

/// Like [`DiskLog::open`], but lets a server enable corruption repair and share its condition registry.
pub fn open_log(
    directory: &Path,
    options: DiskOptions,
    on_corruption: OnCorruption,
    conditions: Conditions,
) -> Result<DiskLog, OpenError> {
    DiskLog::open_with(directory, options, on_corruption, conditions)
}
