//! The on-disk Raft log. Start with [`DiskLog`].
//!
#![doc = include_str!("../README.md")]
//!
//! # How it works
//!
//! A [`DiskLog`] is the log of one server. It is a directory that all Raft groups of the server share. For
//! each group, a [`DiskStorage`] keeps the hard state, the entries and the snapshots there.
//! `docs/disk-format.md` specifies the file format. This page explains how the parts work together.
//!
//! # Layout
//!
//! ```text
//! lock                          held by the process that has the log open
//! segment-0000000000000007      sealed: the next segment's header records where it ends
//! segment-0000000000000008      index zone: record record …  │  data zone: record entries record entries …
//! spare-0000000000000003        ready to be the next segment
//! snapshot-<group>-<entry>      the state machine as of that entry
//! ```
//!
//! Segments have a fixed size and are fully written once before use. Later writes therefore change neither
//! the file size nor the block map, and need only **one** device flush to become durable. Writes that extend
//! a file need two.
//!
//! # How a write becomes durable
//!
//! 1. [`stage`](crate::consensus::StorageWriter::stage) validates a `Ready` and appends its entries to a
//!    buffer. A **frame** describes the rest: the hard state, the entry IDs and sizes, and a reference to a
//!    snapshot if there is one. If the segment is full, the writer first rotates to the next one (see below).
//!    A snapshot from the leader is saved to its own file first.
//! 2. [`sync`](crate::consensus::StorageWriter::sync) combines all staged frames into one **record**. It
//!    writes the record and the entries to the segment's data zone, writes a copy of the record to the index
//!    zone, and fsyncs the file once. Readers see the staged data only after the fsync.
//! 3. If the fsync fails, the log enters a **failed state**: every later call returns an error until the log
//!    is reopened. Retrying would be unsafe, because the kernel may drop the pages it could not write and
//!    report success the next time. On reopening, recovery rewrites the data that may not have reached the
//!    disk. A failed write also puts the log in the failed state, unless the cause is a full disk (see
//!    below).
//!
//! # Many groups
//!
//! All groups on a server write to the same segments, so they share writes and fsyncs. The first
//! [`sync`](crate::consensus::StorageWriter::sync) persists the staged data of all groups, leaving nothing
//! for the others to do. A failed fsync affects all groups. Each frame carries its group ID, and everything
//! else on this page applies to each group separately.
//!
//! Groups can be created and [removed](DiskLog::remove_group) while others are being written. The log keeps a
//! permanent tombstone for every removed replica. That replica has voted and acknowledged entries, so
//! restarting it with an empty log would be unsafe.
//!
//! # Segment rotation
//!
//! The writer rotates segments in the following order, so that a crash at any point is safe:
//!
//! 1. Fsync the old segment.
//! 2. Write the spare file's header, which records where the old segment ends.
//! 3. Rename the spare file to the new segment's name, and fsync the directory.
//! 4. Seal the old segment.
//! 5. Start writing to the new segment.
//!
//! The background thread provides spare files by recycling segments that a snapshot has made obsolete. If
//! there is no spare file when a segment is half full, the thread creates and zero-fills one, which is
//! expensive. A recycled file still contains stale records. Recovery ignores them, because checksums are
//! seeded with the log ID and the segment number.
//!
//! # A full disk
//!
//! The log survives running out of disk space or file descriptors. Both are first detected when a segment is
//! half full and no spare file can be created. From then on,
//! [`check_space`](crate::consensus::StorageWriter::check_space) returns an error and the node rejects
//! commands. The other half of the segment remains available for elections and for commands that were already
//! accepted. Once that fills up, [`stage`](crate::consensus::StorageWriter::stage) fails with
//! [`StorageError::Full`](crate::consensus::StorageError::Full) and leaves the log unchanged. A partial write
//! is later retried at the same offset.
//!
//! An early warning is logged when the disk has room for fewer than eight more segments.
//!
//! # Compaction
//!
//! A snapshot is written to a temporary file, which is renamed once it is durable. The snapshot takes effect
//! when a frame refers to it. The next write then frees obsolete segments as whole files, oldest first. The
//! previous snapshot is also kept.
//!
//! A mostly idle or failed group could keep an old segment from being freed just because it holds the group's
//! last vote. When old segments hold little other live data, `segment_gc` copies such groups to the end of
//! the log.
//!
//! # Recovery
//!
//! Opening a log replays its records. Each record has two copies, stored far apart, and either is sufficient.
//! No matter which pages are lost in one zone, the log therefore still has its votes and every entry's index
//! and term. If both copies of a record may have been lost, opening fails.
//!
//! A `Server` fetches corrupt entries from its peers. Without a server, opening a log with corrupt entries
//! fails with an error that gives the file and offset, because other nodes rely on this node's copies. The
//! exception is corruption in the last write: that write is discarded, because a power failure may have torn
//! it. An idle log **confirms** its last write within half a second by appending another record, so that
//! later corruption is not mistaken for a torn write.
//!
//! # Limitations
//!
//! There is no compression and no encryption.
//!
//! Paths that start with `docs` refer to [the documents in the `quorate` package](https://docs.rs/crate/quorate/latest/source/docs/).

#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]

mod contents;
mod disk_log;
mod disk_reader;
mod disk_storage;
mod error;
mod format;
mod groups;
mod inspect;
mod log_state;
mod offline;
mod open;
mod options;
mod recovery;
mod repair;
mod segment;
mod shared;
mod snapshot;
mod summary;
#[cfg(test)]
pub(crate) mod tests;
mod writer;

pub use quorate_consensus as consensus;
use quorate_env::{self as env, group, health, util};
#[allow(clippy::disallowed_types, reason = "only re-exported for applications")]
pub use quorate_env::{File, FileSystem, LocalFileSystem, OpenMode, group::GroupId, logging};

pub use self::{
    disk_log::{DiskLog, DiskUsage},
    disk_reader::DiskReader,
    disk_storage::DiskStorage,
    error::{Corruption, OpenError},
    inspect::{GroupReport, Inspection, LogReport, SegmentCondition, SegmentReport, SnapshotReport, inspect},
    options::DiskOptions,
    summary::CorruptEntries,
};

/// Log repair and recovery APIs for the `quorate` crate only. They may change in any release.
#[doc(hidden)]
pub mod internals {
    pub use crate::{
        contents::{GroupContents, LogContents, StoredEntry},
        disk_reader::ReaderRepair,
        format::codec::checksum,
        inspect::inspect_in,
        offline::OfflineLog,
        open::open_log,
        options::{OnCorruption, Overrides},
        repair::{LogRepair, SegmentCheck},
        summary::{LogSummary, describe_entries},
    };
}
