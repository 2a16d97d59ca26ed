//! Brings a log into its steady state, in which it is compacted regularly and recycles its files.
//!
//! Writing to a new file costs more, because the file system must also persist the block allocation.

use std::{
    collections::BTreeSet,
    fs, io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use bytes::Bytes;

use super::{ENTRY_BYTES, Payloads, Writer};
use crate::Failure;

/// Like a node with default options, compact after 64 MiB, and keep the entries since the last compaction.
const COMPACT_AFTER_ENTRIES: u64 = (64 << 20) / ENTRY_BYTES as u64;

/// The number of compactions after which both logs have created all the files that they need.
const WARM_UP_COMPACTIONS: u64 = 24;
const WARM_UP_BATCH: usize = 2_048;

/// Smaller files, such as locks and snapshots, contain no entries.
const LOG_FILE_BYTES_MIN: u64 = 1 << 20;

/// A log that can be compacted.
pub(super) trait Compact: Writer {
    /// Discards all entries but the last `keep`, and frees their files.
    fn compact(&mut self, keep: u64) -> Result<(), Failure>;
}

/// Identifies a file even if it is renamed. The inode is not enough, because a new file may get an old one.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct FileId {
    inode: u64,
    created: Option<SystemTime>,
}

/// Compacts a log while it is written, and watches its files.
pub(super) struct SteadyLog<L> {
    log: L,
    directory: PathBuf,
    entries_since_compaction: u64,
    compactions: u64,
    /// All files that the log has had so far.
    files: BTreeSet<FileId>,
    files_after_warm_up: usize,
}

impl<L: Compact> SteadyLog<L> {
    /// Writes to the new log in `directory` until it is in its steady state.
    pub(super) fn warm_up(log: L, directory: &Path, payloads: &mut Payloads) -> Result<Self, Failure> {
        let mut steady = Self {
            log,
            directory: directory.to_owned(),
            entries_since_compaction: 0,
            compactions: 0,
            files: BTreeSet::new(),
            files_after_warm_up: 0,
        };
        while steady.compactions < WARM_UP_COMPACTIONS {
            steady.write(payloads.take(WARM_UP_BATCH).collect())?;
        }
        steady.files_after_warm_up = steady.files.len();
        // A log that reuses nothing needs a new file for each compaction. raft-engine begins with 13 files.
        if steady.files.len() as u64 > WARM_UP_COMPACTIONS * 2 / 3 {
            return Err(format!("the log in {} does not reuse its files", directory.display()).into());
        }
        Ok(steady)
    }

    /// Returns a note that shows whether the log has stayed in its steady state.
    pub(super) fn finish(mut self) -> io::Result<String> {
        self.record_files()?;
        Ok(format!(
            "{WARM_UP_COMPACTIONS} compactions and {} new files in the warm-up, {} and {} afterwards",
            self.files_after_warm_up,
            self.compactions - WARM_UP_COMPACTIONS,
            self.files.len() - self.files_after_warm_up,
        ))
    }

    fn record_files(&mut self) -> io::Result<()> {
        for entry in fs::read_dir(&self.directory)? {
            // A background thread may have renamed the file meanwhile. The next call finds it.
            let Ok(metadata) = entry?.metadata() else { continue };
            if metadata.len() >= LOG_FILE_BYTES_MIN {
                self.files.insert(FileId { inode: metadata.ino(), created: metadata.created().ok() });
            }
        }
        Ok(())
    }
}

impl<L: Compact> Writer for SteadyLog<L> {
    fn write(&mut self, payloads: Vec<Bytes>) -> Result<Duration, Failure> {
        self.entries_since_compaction += payloads.len() as u64;
        let time = self.log.write(payloads)?;
        if self.entries_since_compaction >= COMPACT_AFTER_ENTRIES {
            self.record_files()?;
            self.log.compact(self.entries_since_compaction)?;
            self.entries_since_compaction = 0;
            self.compactions += 1;
        }
        Ok(time)
    }
}
