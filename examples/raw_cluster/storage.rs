//! Single-file log storage, mirrored in a `MemStorage` that the core reads from.
//!
//! The file is a sequence of length-prefixed, checksummed records, one per `Ready`. This makes writing a
//! `Ready` atomic across crashes.
//!
//! The storage tolerates crashes and power failures, but not corruption of fsynced data: it truncates the log
//! at the first bad record, wherever that is. `quorate_log::DiskStorage` distinguishes torn writes from
//! corruption.

use std::{
    fs::{self, File},
    io::{self, Write as _},
    path::{Path, PathBuf},
};

use quorate_consensus::{
    Bytes, EntryId, LogIndex, MemStorage, Membership, Ready, Snapshot, SnapshotData, Storage as _,
    StorageError, StorageWriter, wire,
};

use crate::Result;

// A record consists of parts, each starting with one of these tags.
const INITIAL_MEMBERS: u64 = 1;
const SNAPSHOT_REPLACING_LOG: u64 = 2;
const SNAPSHOT_WITHIN_LOG: u64 = 3;
const ENTRY: u64 = 4;
const HARD_STATE: u64 = 5;

pub(crate) struct FileStorage {
    memory: MemStorage,
    file: File,
    directory: PathBuf,
}

impl FileStorage {
    /// Opens the log in `directory`, or creates one with the `initial` membership.
    pub(crate) fn open(directory: &Path, initial: &Membership) -> Result<Self> {
        let path = directory.join("log");
        let empty_log = record(&frame(INITIAL_MEMBERS, &wire::encode_membership(initial)));
        let contents = if path.try_exists()? { fs::read(&path)? } else { empty_log };
        let mut memory = MemStorage::new();
        let mut rest = contents.as_slice();
        while let Some((sum, parts, after)) = split_frame(rest)
            && sum == checksum(parts)
        {
            replay(parts, &mut memory)?;
            rest = after;
        }
        // The first record is written atomically, so a crash cannot tear it.
        if rest.len() == contents.len() {
            return Err(format!("{} is corrupt: invalid first record", path.display()).into());
        }
        fs::create_dir_all(directory)?;
        sync_directory(&directory.join(".."))?;
        // Rewriting the file truncates a torn tail. It also fsyncs records that a killed process left in the
        // page cache, which the node would otherwise acknowledge before they are durable.
        let file = write_new_log(directory, &contents[..contents.len() - rest.len()])?;
        replace_log(directory)?;
        Ok(Self { memory, file, directory: directory.to_owned() })
    }

    /// Encodes the entire in-memory log and hard state. `snapshot` must be the latest snapshot.
    fn encode_all(&self, snapshot: &Snapshot) -> Result<Vec<u8>, StorageError> {
        let mut next = self.memory.first_index()?;
        let last = self.memory.last_index()?;
        let index = next.previous();
        let base = EntryId { term: self.memory.term(index)?, index };
        let mut all = Ready { hard_state: Some(self.memory.hard_state()), ..Ready::default() };
        while next <= last {
            let run = self.memory.entries(next, last, usize::MAX)?;
            next = LogIndex(next.0 + run.len() as u64);
            all.entries.push(run);
        }
        if base == snapshot.last {
            return encode(&Ready { snapshot: Some(Box::new(snapshot.clone())), ..all });
        }
        // The log retains entries that the snapshot also covers. An empty snapshot marks where they start.
        let marker = Snapshot { last: base, data: SnapshotData::default(), ..snapshot.clone() };
        all.snapshot = (base != EntryId::ZERO).then(|| Box::new(marker));
        Ok([encode(&all)?, frame(SNAPSHOT_WITHIN_LOG, &wire::encode_snapshot(snapshot)?)].concat())
    }
}

impl StorageWriter for FileStorage {
    type Reader = MemStorage;

    fn reader(&self) -> MemStorage {
        self.memory.clone()
    }

    fn stage(&mut self, ready: &Ready) -> Result<(), StorageError> {
        // Update `MemStorage` first, because it rejects entries that would leave a gap.
        self.memory.stage(ready)?;
        let parts = encode(ready)?;
        if !parts.is_empty() {
            self.file.write_all(&record(&parts))?;
        }
        Ok(())
    }

    fn sync(&mut self) -> Result<(), StorageError> {
        Ok(self.file.sync_data()?)
    }

    fn compact(&mut self, snapshot: Snapshot, keep: u64) -> Result<(), StorageError> {
        self.memory.compact(snapshot.clone(), keep)?;
        // Close the old file first: not every Windows file system can replace an open file.
        self.file = write_new_log(&self.directory, &record(&self.encode_all(&snapshot)?))?;
        replace_log(&self.directory)?;
        Ok(())
    }
}

/// Writes and fsyncs the next version of the log under a temporary name. Returns it, open for appending.
fn write_new_log(directory: &Path, contents: &[u8]) -> io::Result<File> {
    // A crash may have left the temporary file behind. Unlike `create`, `create_new` never follows a symlink.
    let _absent = fs::remove_file(directory.join("log.new"));
    let mut file = File::create_new(directory.join("log.new"))?;
    file.write_all(contents)?;
    file.sync_all()?;
    Ok(file)
}

/// Atomically replaces the log with its next version. A crash leaves either the old or the new contents.
fn replace_log(directory: &Path) -> io::Result<()> {
    fs::rename(directory.join("log.new"), directory.join("log"))?;
    sync_directory(directory)
}

/// Fsyncs a directory to make its entries durable. The standard library supports this only on Unix.
fn sync_directory(directory: &Path) -> io::Result<()> {
    if cfg!(unix) { File::open(directory)?.sync_all() } else { Ok(()) }
}

fn encode(ready: &Ready) -> Result<Vec<u8>, StorageError> {
    let mut parts = Vec::new();
    if let Some(snapshot) = &ready.snapshot {
        parts.extend(frame(SNAPSHOT_REPLACING_LOG, &wire::encode_snapshot(snapshot)?));
    }
    for entry in ready.entries.iter().flatten() {
        parts.extend(frame(ENTRY, &wire::encode_entry(entry)));
    }
    if let Some(hard_state) = &ready.hard_state {
        parts.extend(frame(HARD_STATE, &wire::encode_hard_state(hard_state)));
    }
    Ok(parts)
}

fn replay(mut parts: &[u8], memory: &mut MemStorage) -> Result<()> {
    while let Some((tag, bytes, after)) = split_frame(parts) {
        let bytes = Bytes::copy_from_slice(bytes);
        match tag {
            INITIAL_MEMBERS => *memory = MemStorage::with_membership(wire::decode_membership(bytes)?),
            SNAPSHOT_REPLACING_LOG => {
                let snapshot = Some(Box::new(wire::decode_snapshot(bytes)?));
                memory.stage(&Ready { snapshot, ..Ready::default() })?;
            }
            SNAPSHOT_WITHIN_LOG => memory.compact(wire::decode_snapshot(bytes)?, u64::MAX)?,
            ENTRY => memory.append(&vec![wire::decode_entry(bytes)?].try_into()?)?,
            HARD_STATE => memory.set_hard_state(wire::decode_hard_state(bytes)?),
            _ => return Err(format!("unknown tag {tag} in the log").into()),
        }
        parts = after;
    }
    Ok(())
}

fn record(parts: &[u8]) -> Vec<u8> {
    frame(checksum(parts), parts)
}

/// Prefixes `body` with a header and its length. The header is the checksum for a record, or the tag for a
/// part.
fn frame(header: u64, body: &[u8]) -> Vec<u8> {
    [&header.to_le_bytes(), &(body.len() as u64).to_le_bytes(), body].concat()
}

/// Splits off the first frame as `(header, body, rest)`. Returns `None` if the frame is incomplete.
fn split_frame(bytes: &[u8]) -> Option<(u64, &[u8], &[u8])> {
    let (header, bytes) = bytes.split_first_chunk()?;
    let (length, bytes) = bytes.split_first_chunk()?;
    let (body, after) = bytes.split_at_checked(u64::from_le_bytes(*length).try_into().ok()?)?;
    Some((u64::from_le_bytes(*header), body, after))
}

/// Computes FNV-1a. The hash of an empty body is nonzero, so a zero-filled tail is not a valid record.
fn checksum(bytes: &[u8]) -> u64 {
    let add = |sum: u64, byte: &u8| (sum ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, add)
}
