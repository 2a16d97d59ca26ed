//! Saves, opens and removes the snapshots of a log.
//!
//! A snapshot file is renamed into place once it is fully durable. It becomes the current snapshot when a log
//! frame refers to it.

pub(crate) mod file;

use std::{
    io::{self, Read, Write},
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    sync::atomic::Ordering,
};

use super::{
    disk_reader::DiskReader,
    error::{IoContext, OpenError},
    format::file_names::{FileName, unfinished_copy},
    options::OnCorruption,
    segment::remove_if_exists,
    shared::Shared,
};
use crate::{
    consensus::{
        EntryId, Membership, Snapshot, SnapshotData, SnapshotSaver, SnapshotSource, StorageError,
        WriteSnapshotFn,
    },
    env::OpenMode,
    group::GroupId,
    util::checked_write::checked_write,
};
use file::{CHUNK_BYTES, Owner, SnapshotFile, SnapshotFileWriter};

impl DiskReader {
    /// Creates a snapshot file with the contents produced by `write`, and makes it durable. Leaves no file if
    /// a write fails, or if `write` fails or panics.
    pub(super) fn save_snapshot(
        &self,
        last: EntryId,
        membership: &Membership,
        write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> Result<(), OpenError> {
        let Self { shared, group } = self;
        let path = FileName::Snapshot(group.id, last).path(&shared.directory);
        let number = shared.snapshots_begun.fetch_add(1, Ordering::Relaxed);
        let temporary = unfinished_copy(&path, number);
        let files = &*shared.files;
        let file = files.open(&temporary, OpenMode::CreateNew).context("create", &temporary)?;
        let owner = Owner { log: shared.log, group: group.id };
        let saved = catch_unwind(AssertUnwindSafe(|| {
            let output = SnapshotFileWriter::new(&*file, owner, last, membership);
            let mut output = output.context("write", &temporary)?;
            checked_write(&mut output, write).context("write", &temporary)?;
            output.finish().context("write", &temporary)?;
            files.rename(&temporary, &path).context("rename", &temporary)
        }));
        if !matches!(saved, Ok(Ok(()))) {
            // Best-effort cleanup: a leftover file only wastes space, and is removed when the log is reopened.
            let _removed = files.remove(&temporary);
        }
        saved.unwrap_or_else(|panic| resume_unwind(panic))?;
        shared.sync_directory()?;
        group.add_snapshot(last);
        Ok(())
    }

    /// Returns the current snapshot. Its contents stay readable after a newer one has replaced it.
    pub(super) fn current_snapshot(&self) -> Result<Option<Snapshot>, StorageError> {
        loop {
            let Some(last) = self.group.state.read().start.snapshot() else { return Ok(None) };
            match self.open_snapshot(last) {
                Ok(snapshot) => return Ok(Some(snapshot)),
                // The file was removed because two newer snapshots were saved in the meantime. Retry with the
                // current one.
                Err(_) if self.group.state.read().start.snapshot != last => {}
                Err(error) => return Err(error.into_retryable()),
            }
        }
    }

    /// Opens the snapshot whose last entry is `last`.
    pub(super) fn open_snapshot(&self, last: EntryId) -> Result<Snapshot, OpenError> {
        let owner = Owner { log: self.shared.log, group: self.group.id };
        let file = SnapshotFile::open(&*self.shared.files, &self.shared.directory, owner, last);
        let file = file.inspect_err(|error| self.record_snapshot_corruption(last, error))?;
        let membership = file.membership.clone();
        let data = SnapshotData::from_source(CorruptionReporter { file, reader: self.clone(), last });
        Ok(Snapshot { last, membership, data })
    }

    /// Marks the group's snapshot as corrupt if `error` indicates corruption and the snapshot at `last` is
    /// still current.
    fn record_snapshot_corruption(&self, last: EntryId, error: &OpenError) {
        let mut state = self.group.state.write();
        if self.shared.on_corruption == OnCorruption::Repair
            && error.is_corruption()
            && state.start.snapshot == last
        {
            state.corrupt_snapshot = Some(last);
            self.shared.may_be_corrupt.store(true, Ordering::Release);
        }
    }
}

/// Wraps a snapshot file, and records any corruption found while reading it in the group's state.
#[derive(Clone)]
struct CorruptionReporter {
    file: SnapshotFile,
    reader: DiskReader,
    last: EntryId,
}

impl SnapshotSource for CorruptionReporter {
    fn size(&self) -> u64 {
        self.file.size
    }

    fn open(&self) -> io::Result<Box<dyn Read + Send>> {
        Ok(Box::new(Chunks { source: self.clone(), next: 0, bytes: io::Cursor::default() }))
    }
}

/// A snapshot reader that verifies each chunk before returning any of its bytes.
struct Chunks {
    source: CorruptionReporter,
    /// The number of the next chunk.
    next: u64,
    /// The current chunk.
    bytes: io::Cursor<Vec<u8>>,
}

impl Read for Chunks {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let CorruptionReporter { file, reader, last } = &self.source;
        if self.bytes.position() == self.bytes.get_ref().len() as u64 && self.next <= file.size / CHUNK_BYTES
        {
            let chunk =
                file.chunk(self.next).inspect_err(|error| reader.record_snapshot_corruption(*last, error));
            self.bytes = io::Cursor::new(chunk.map_err(io::Error::other)?);
            self.next += 1;
        }
        self.bytes.read(buffer)
    }
}

/// Removes snapshots of a group. If that fails, their files remain until the log is opened again.
pub(super) fn remove(shared: &Shared, group: GroupId, snapshots: &[EntryId]) {
    let mut paths = snapshots.iter().map(|last| FileName::Snapshot(group, *last).path(&shared.directory));
    let removed = paths.try_for_each(|path| remove_if_exists(&*shared.files, &path));
    removed.and_then(|()| shared.sync_directory()).unwrap_or_else(|error| shared.record_leftover(&error));
}

/// Saves snapshots concurrently with log writes.
pub(super) struct DiskSaver(pub(super) DiskReader);

impl SnapshotSaver for DiskSaver {
    fn save(
        &self,
        last: EntryId,
        membership: Membership,
        write: WriteSnapshotFn,
    ) -> Result<Snapshot, StorageError> {
        self.0.shared.check()?;
        let saved = self.0.save_snapshot(last, &membership, write).and_then(|()| self.0.open_snapshot(last));
        saved.map_err(|error| {
            if self.0.shared.has_failed() || error.is_exhausted() {
                error.into_retryable()
            } else {
                StorageError::SnapshotNotSaved(error.into_io())
            }
        })
    }
}
