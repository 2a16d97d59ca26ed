//! Saves, opens and removes the snapshots of a log.
//!
//! The file of a snapshot gets its final name when all of it is durable. It becomes the current snapshot when a frame
//! of the log refers to it.

pub(crate) mod file;

use std::{
    io::{self, BufReader, Read, Write},
    sync::{Arc, atomic::Ordering},
};

use super::{
    error::{IoContext, OpenError},
    format::file_names::{FileName, unfinished_copy},
    groups::GroupLog,
    options::OnDamage,
    segment::remove_if_there,
    shared::Shared,
};
use crate::{
    consensus::{
        EntryId, Membership, Snapshot, SnapshotData, SnapshotSaver, SnapshotSource, SnapshotWriter,
        StorageError,
    },
    env::OpenMode,
    group::GroupId,
};
use file::{CHUNK_BYTES, Owner, SnapshotFile, SnapshotFileWriter};

/// The size of the pieces in which a snapshot is copied.
const COPY_BYTES: usize = 256 << 10;

/// Copies a snapshot to a file in the log's directory, piece by piece, and makes it durable.
pub(super) fn save_copy(shared: &Shared, group: &GroupLog, snapshot: &Snapshot) -> Result<(), OpenError> {
    save(shared, group, snapshot.last, &snapshot.membership, |output| {
        io::copy(&mut BufReader::with_capacity(COPY_BYTES, snapshot.data.open()?), output).map(|_| ())
    })
}

/// Creates the file of a snapshot, whose contents `write` writes, and makes it durable.
pub(super) fn save(
    shared: &Shared,
    group: &GroupLog,
    last: EntryId,
    membership: &Membership,
    write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> Result<(), OpenError> {
    let path = FileName::Snapshot(group.id, last).path(&shared.directory);
    let number = shared.snapshots_begun.fetch_add(1, Ordering::Relaxed);
    let temporary = unfinished_copy(&path, number);
    let files = &*shared.files;
    let file = files.open(&temporary, OpenMode::CreateNew).context("create", &temporary)?;
    let output =
        SnapshotFileWriter::new(&*file, Owner { log: shared.log, group: group.id }, last, membership);
    let written = output
        .and_then(|mut output| write(&mut output).and_then(|()| output.finish()))
        .context("write", &temporary);
    let named = written.and_then(|()| files.rename(&temporary, &path).context("rename", &temporary));
    // The file only uses disk space. If it cannot be removed now, the next opening of the log removes it.
    named.inspect_err(|_| drop(files.remove(&temporary)))?;
    shared.sync_directory()?;
    group.add_snapshot(last);
    Ok(())
}

/// Returns the current snapshot. Its contents stay readable after a newer one has replaced it.
pub(super) fn current(shared: &Arc<Shared>, group: &Arc<GroupLog>) -> Result<Option<Snapshot>, StorageError> {
    loop {
        let Some(last) = group.state.read().mark.snapshot() else { return Ok(None) };
        match open(shared, group, last) {
            Ok(snapshot) => return Ok(Some(snapshot)),
            // The file was removed, because two newer snapshots have been saved in the meantime. Try again with the
            // current one.
            Err(_) if group.state.read().mark.snapshot != last => {}
            Err(error) => return Err(error.into_retryable()),
        }
    }
}

/// Opens the snapshot whose last entry is `last`.
pub(super) fn open(
    shared: &Arc<Shared>,
    group: &Arc<GroupLog>,
    last: EntryId,
) -> Result<Snapshot, OpenError> {
    let monitor = Monitor { shared: Arc::clone(shared), group: Arc::clone(group), last };
    let file = SnapshotFile::open(
        &*shared.files,
        &shared.directory,
        Owner { log: shared.log, group: group.id },
        last,
    );
    let file = file.inspect_err(|error| monitor.record(error))?;
    Ok(Snapshot {
        last,
        membership: file.membership.clone(),
        data: SnapshotData::from_source(Monitored(file, monitor)),
    })
}

/// Removes the current snapshot from the cache of the operating system.
pub(super) fn evict(shared: &Shared, group: &GroupLog) {
    let path = FileName::Snapshot(group.id, group.state.read().mark.snapshot).path(&shared.directory);
    if let Ok(file) = shared.files.open(&path, OpenMode::Read) {
        file.evict(0, file.size().unwrap_or_default());
    }
}

/// Records in a group that its snapshot is damaged, whoever has found that out.
#[derive(Clone)]
struct Monitor {
    shared: Arc<Shared>,
    group: Arc<GroupLog>,
    last: EntryId,
}

impl Monitor {
    fn record(&self, error: &OpenError) {
        let mut state = self.group.state.write();
        if self.shared.on_damage == OnDamage::Repair && error.is_damage() && state.mark.snapshot == self.last
        {
            state.damaged_snapshot = Some(self.last);
            self.shared.may_be_damaged.store(true, Ordering::Release);
        }
    }
}

/// The file of a snapshot, with its monitor.
#[derive(Clone)]
struct Monitored(SnapshotFile, Monitor);

impl SnapshotSource for Monitored {
    fn size(&self) -> u64 {
        self.0.size
    }

    fn open(&self) -> io::Result<Box<dyn Read + Send>> {
        Ok(Box::new(Chunks { source: self.clone(), next: 0, bytes: io::Cursor::default() }))
    }
}

/// Reads the data of a snapshot. It verifies each chunk before it returns any of its bytes.
struct Chunks {
    source: Monitored,
    /// The number of the next chunk.
    next: u64,
    /// The current chunk.
    bytes: io::Cursor<Vec<u8>>,
}

impl Read for Chunks {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Monitored(file, monitor) = &self.source;
        if self.bytes.position() == self.bytes.get_ref().len() as u64 && self.next <= file.size / CHUNK_BYTES
        {
            let chunk = file.chunk(self.next).inspect_err(|error| monitor.record(error));
            self.bytes = io::Cursor::new(chunk.map_err(io::Error::other)?);
            self.next += 1;
        }
        self.bytes.read(buffer)
    }
}

/// Removes snapshots of a group.
pub(super) fn remove(shared: &Shared, group: GroupId, snapshots: &[EntryId]) -> Result<(), OpenError> {
    for &last in snapshots {
        remove_if_there(&*shared.files, &FileName::Snapshot(group, last).path(&shared.directory))?;
    }
    shared.sync_directory()
}

/// Saves snapshots while the log is being written.
pub(super) struct DiskSaver(pub(super) Arc<Shared>, pub(super) Arc<GroupLog>);

impl SnapshotSaver for DiskSaver {
    fn save(
        &self,
        last: EntryId,
        membership: Membership,
        write: SnapshotWriter,
    ) -> Result<Snapshot, StorageError> {
        let Self(shared, group) = self;
        shared.check()?;
        save(shared, group, last, &membership, write).map_err(OpenError::into_retryable)?;
        open(shared, group, last).map_err(OpenError::into_retryable)
    }
}
