//! Opens a log: creates a new one, or recovers an existing one after a crash.

use std::{
    collections::VecDeque,
    io,
    path::{Path, PathBuf},
    sync::{Arc, atomic::AtomicBool},
};

use slog::{Logger, debug, info, warn};

use super::{
    DiskStorage,
    disk_log::DiskLog,
    error::{Damage, IoContext, OpenError},
    format::{
        file_names::{FileName, LOCK, unfinished},
        frame::{FramePurpose, Head},
        segment_header::Header,
    },
    groups::Groups,
    options::{DiskOptions, OnDamage},
    recovery::{
        self, FIRST_SEQUENCE, Listing, Recovered,
        replay::{Rest, Tail},
    },
    segment::{Segment, SpareFile, remove_if_there},
    shared::Shared,
    summary::LogSummary,
    writer::{
        LogWriter, SEAL_BYTES,
        background::{BackgroundWorker, spares_max},
        open_log::OpenLog,
        segment_gc::SegmentGc,
        staged_frames::StagedFrames,
    },
};
use crate::{
    consensus::{LogIndex, Membership, StorageError, StorageWriter as _},
    env::{FileSystem, OpenMode, file_system, random_u64, sync_directories_above},
    group::GroupId,
    health::Conditions,
    logging,
};

impl DiskLog {
    /// Opens the log in `directory`, or creates one if there is none.
    ///
    /// The log keeps some file descriptors in reserve, so that it can continue when the rest of the process has used up
    /// all others.
    ///
    /// # Errors
    /// Returns an [`OpenError`]. After [`OpenError::Damaged`], the server must not start with the remaining data.
    pub fn open(
        directory: impl Into<PathBuf>,
        options: DiskOptions,
        logger: Logger,
    ) -> Result<Self, OpenError> {
        Self::open_in(file_system(), directory, options, logger)
    }

    /// Does the same as [`open`](Self::open), in the given file system.
    ///
    /// # Errors
    /// Returns the same errors as [`open`](Self::open).
    pub fn open_in(
        files: Arc<dyn FileSystem>,
        directory: impl Into<PathBuf>,
        options: DiskOptions,
        logger: Logger,
    ) -> Result<Self, OpenError> {
        let opened = Self::open_with(
            files,
            directory.into(),
            options,
            OnDamage::Refuse,
            Conditions::new(logging::non_blocking(logger)),
        );
        logging::flush();
        opened
    }

    /// Like [`open_in`](Self::open_in), for the log of a server.
    pub(crate) fn open_with(
        files: Arc<dyn FileSystem>,
        directory: PathBuf,
        options: DiskOptions,
        on_damage: OnDamage,
        conditions: Conditions,
    ) -> Result<Self, OpenError> {
        let (bytes, min) = (options.segment_bytes, DiskOptions::SEGMENT_BYTES_MIN);
        if bytes < min {
            return Err(OpenError::SegmentTooSmall { bytes, min });
        }
        files.create_directories(&directory).context("create", &directory)?;
        let lock = files.lock(&directory.join(LOCK)).map_err(|source| {
            if source.kind() == io::ErrorKind::WouldBlock {
                return OpenError::InUse(directory.clone());
            }
            OpenError::Io { action: "lock", path: directory.join(LOCK), source }
        })?;
        let mut listing = Listing::read(&*files, &directory)?;
        if listing.segments.is_empty() && listing.snapshots.is_empty() {
            sync_directories_above(&*files, &directory).map_err(|(path, source)| OpenError::Io {
                action: "flush directory",
                path,
                source,
            })?;
            let first = FileName::Segment(FIRST_SEQUENCE).path(&directory);
            if listing.unfinished.contains(&unfinished(&first)) {
                // A crash has interrupted `rename_again`. The log is empty, but a server may have recorded its id.
                files.rename(&unfinished(&first), &first).context("rename to", &first)?;
            } else {
                create(&*files, &directory, options)?;
            }
            listing = Listing::read(&*files, &directory)?;
        }
        let writer = recover(files, directory, &listing, options, on_damage, conditions)?;
        let mut open = OpenLog::new(writer, lock);
        if options.background || on_damage == OnDamage::Repair {
            open.start_confirmer().context("start a thread for", &open.shared.directory)?;
        }
        Ok(Self { open: Arc::new(open) })
    }
}

impl DiskStorage {
    /// Opens the log of a node in `directory`, or creates one if there is none. `initial` is the membership with which
    /// the cluster was created, and all of these first members must be given the same one. A node that joins later passes
    /// `Membership::default()`, and [learns the members from the log](crate::RawNode::new). If a log already exists,
    /// `initial` is ignored.
    ///
    /// This is the [`DiskLog`] of a server with only one group, [`GroupId::MAIN`].
    ///
    /// # Errors
    /// Returns an [`OpenError`]. After [`OpenError::Damaged`], the node must not start with the remaining data.
    pub fn open(
        directory: impl Into<PathBuf>,
        initial: Membership,
        options: DiskOptions,
        logger: Logger,
    ) -> Result<Self, OpenError> {
        Self::open_in(file_system(), directory, initial, options, logger)
    }

    /// Does the same as [`open`](Self::open), in the given file system.
    ///
    /// # Errors
    /// Returns the same errors as [`open`](Self::open).
    pub fn open_in(
        files: Arc<dyn FileSystem>,
        directory: impl Into<PathBuf>,
        initial: Membership,
        options: DiskOptions,
        logger: Logger,
    ) -> Result<Self, OpenError> {
        let log = DiskLog::open_in(files, directory, options, logger)?;
        let mut storage = log.open_group(GroupId::MAIN, None, initial)?;
        // If the group was just created, make that durable.
        let synced = storage.sync();
        synced.map_err(|error| OpenError::from_storage(&log.open.shared.directory, error))?;
        Ok(storage)
    }
}

/// Recovers an existing log: reads it, repairs its end after a crash, and removes files that are no longer needed.
fn recover(
    files: Arc<dyn FileSystem>,
    directory: PathBuf,
    listing: &Listing,
    options: DiskOptions,
    on_damage: OnDamage,
    conditions: Conditions,
) -> Result<LogWriter, OpenError> {
    let Recovered { log, groups, segments, tail, unneeded, damage } =
        recovery::recover(&*files, &directory, listing, OpenMode::ReadWrite, on_damage)?;
    let Some(segment) = segments.back().map(Arc::clone) else {
        return Err(Damage::new(&directory, 0, "the segments of the log are missing").into());
    };
    log_damage(conditions.logger(), &segment, &tail, &damage);
    repair_headers(&segments, &damage, conditions.logger())?;
    repair_tail(&segment, &tail)?;
    remove_leftovers(&*files, &directory, listing, &unneeded, &groups)?;
    files.sync_directory(&directory).context("flush directory", &directory)?;
    if segment.sequence == FIRST_SEQUENCE && tail.end == segment.start {
        rename_again(&*files, &segment.path)?;
        files.sync_directory(&directory).context("flush directory", &directory)?;
    }
    log_recovery(conditions.logger(), &directory, &groups);
    let (spares, next_number) = reusable_spares(&*files, &directory, listing, options.segment_bytes);
    let (is_closed, has_lost_trailer) =
        (tail.is_closed, matches!(tail.rest, Rest::Torn(..)) && !damage.is_empty());
    let staged = StagedFrames::new(segment, tail);
    let shared = Shared::new(files, directory, log, on_damage, conditions);
    let (bytes, background) = (options.segment_bytes, options.background);
    let background = BackgroundWorker::new(Arc::clone(&shared), bytes, background, spares, next_number)?;
    if staged.is_half_full() {
        background.request_spare();
    }
    let mut writer = LogWriter {
        shared,
        background,
        staged,
        groups,
        segments,
        segment_gc: SegmentGc::default(),
        is_closed,
    };
    // Only the trailer may know what a damaged frame held, so one that was overwritten is written again at once.
    match record_unconfirmed(&mut writer)
        .and_then(|()| if has_lost_trailer { writer.confirm() } else { Ok(()) })
    {
        // The next recovery may then take these entries for confirmed, which only makes a repair more careful.
        Ok(()) | Err(StorageError::Full(_)) => Ok(writer),
        Err(error) => Err(OpenError::from_storage(&writer.shared.directory, error)),
    }
}

/// Records which damaged entries are unconfirmed, because the next write would confirm them.
fn record_unconfirmed(writer: &mut LogWriter) -> Result<(), StorageError> {
    let damaged: Vec<_> = writer.groups.iter().filter(|log| log.state.read().is_damaged()).cloned().collect();
    for log in damaged {
        let (hard_state, summary) = {
            let state = log.state.read();
            (state.hard_state, LogSummary::of(&state))
        };
        for entries in summary.damaged.iter().filter(|entries| entries.is_unconfirmed) {
            writer.reserve_space(Head::BYTES_MAX as u64, SEAL_BYTES)?;
            let purpose = FramePurpose::Unconfirmed(LogIndex(entries.first), LogIndex(entries.last));
            writer.staged.put_without_entries(log.id, hard_state, purpose, None);
        }
    }
    writer.flush()?;
    writer.staged.confirm_all();
    Ok(())
}

fn log_damage(logger: &Logger, last: &Segment, tail: &Tail, damage: &[Damage]) {
    if let Some(Damage { path, offset, what }) = damage.last() {
        let (count, path) = (damage.len(), path.display());
        info!(
            logger,
            "recovery has got past {count} invalid places in the log; the last one is at offset {offset} of {path}: {what}"
        );
    }
    if let Rest::Torn(..) | Rest::TornAndKept = tail.rest {
        warn!(
            logger,
            "discarding the incomplete write at offset {} of {}, which is normal after a power failure; otherwise check the disk",
            tail.end,
            last.path.display()
        );
    }
}

/// Writes the damaged headers again.
fn repair_headers(
    segments: &VecDeque<Arc<Segment>>,
    damage: &[Damage],
    logger: &Logger,
) -> Result<(), OpenError> {
    let is_damaged =
        |segment: &&Arc<Segment>| damage.iter().any(|place| place.offset == 0 && place.path == segment.path);
    segments.iter().filter(is_damaged).try_for_each(|segment| {
        warn!(logger, "the header of {} was damaged, and is restored from a copy; if this happens again, replace the disk", segment.path.display());
        let written = segment.file.write_all_at(&segment.header.encode(), 0);
        written.and_then(|()| segment.file.sync_data()).context("write to", &segment.path)
    })
}

fn log_recovery(logger: &Logger, directory: &Path, groups: &Groups) {
    let path = directory.display();
    let count = groups.iter().count();
    let main = groups.get(GroupId::MAIN).map(|log| {
        let state = log.state.read();
        (state.hard_state, state.base().index.next(), state.last_id())
    });
    match main {
        None if count == 0 => debug!(logger, "created a log in {path}"),
        None => info!(logger, "opened the log in {path}, which contains {count} groups"),
        Some((hard_state, first, last)) => {
            info!(logger, "opened the log in {path}, which ends with entry {last}"; "first" => %first,
                "term" => %hard_state.term, "commit" => %hard_state.commit, "groups" => count);
        }
    }
}

/// Creates a log.
fn create(files: &dyn FileSystem, directory: &Path, options: DiskOptions) -> Result<(), OpenError> {
    let log = match options.seed {
        Some(seed) => seed,
        None => random_u64(),
    };
    let (sequence, size) = (FIRST_SEQUENCE, options.segment_bytes);
    let header = Header { log, sequence, size, previous_end: 0 };
    let prepared = SpareFile::new(files, directory, 0, size, &AtomicBool::new(false))?;
    prepared.write_header(&header)?;
    prepared.sync()?;
    prepared.rename(files, directory, sequence)?;
    files.sync_directory(directory).context("flush directory", directory)
}

/// Renames a file and then renames it back. If an earlier process failed to make the name durable, a flush of the
/// directory alone might report success without writing it. After the renames, the flush really has to write the name.
fn rename_again(files: &dyn FileSystem, path: &Path) -> Result<(), OpenError> {
    // After a crash between the two renames, the next opening does the second one.
    let other = unfinished(path);
    files.rename(path, &other).context("rename", path)?;
    files.rename(&other, path).context("rename", &other)
}

/// Makes the recovered data durable, and overwrites the remains of a write that was cut off.
fn repair_tail(segment: &Segment, tail: &Tail) -> Result<(), OpenError> {
    let (file, path) = (&*segment.file, &*segment.path);
    for (offset, bytes) in &tail.unsynced {
        file.write_all_at(bytes, *offset).context("write to", path)?;
    }
    if let Rest::Torn(start, end) = tail.rest {
        let zeros = vec![0; usize::try_from(end.saturating_sub(start)).unwrap_or_default()];
        file.write_all_at(&zeros, start).context("write zeros to", path)?;
    }
    file.sync_all().context("flush", path)
}

/// Removes files that nothing refers to.
fn remove_leftovers(
    files: &dyn FileSystem,
    directory: &Path,
    listing: &Listing,
    unneeded: &[u64],
    groups: &Groups,
) -> Result<(), OpenError> {
    for path in &listing.unfinished {
        remove_if_there(files, path)?;
    }
    for &sequence in unneeded {
        remove_if_there(files, &FileName::Segment(sequence).path(directory))?;
    }
    for &(group, last) in &listing.snapshots {
        let log = groups.get(group);
        let current = log.map(|log| log.state.read().mark.snapshot).unwrap_or_default();
        match log {
            Some(log) if last.index < current.index || last == current => log.add_snapshot(last),
            // This snapshot was saved but never became the current one, or its group was removed.
            _ => remove_if_there(files, &FileName::Snapshot(group, last).path(directory))?,
        }
    }
    Ok(())
}

/// Returns the spare files from before that can be used, and a number that no file has. The other spare files are
/// removed, if possible.
fn reusable_spares(
    files: &dyn FileSystem,
    directory: &Path,
    listing: &Listing,
    segment_bytes: u64,
) -> (VecDeque<SpareFile>, u64) {
    let mut spares = VecDeque::new();
    for &number in &listing.spares {
        let path = FileName::Spare(number).path(directory);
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
