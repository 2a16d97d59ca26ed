//! The Raft log on disk. Start with [`DiskLog`].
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
//! lock                          held by the process that works on the log
//! segment-0000000000000007      sealed: it ends where the next one's header says
//! segment-0000000000000008      index zone: record record …  │  data zone: record entries record entries …
//! spare-0000000000000003        ready to be the next segment
//! snapshot-<group>-<entry>      the state machine as of that entry
//! ```
//!
//! A segment has a fixed size, and all its blocks are written once before the segment is used. Later writes
//! therefore change neither the file's size nor its block map, and need only **one** flush of the device to
//! become durable. Writes that make a file grow need two.
//!
//! # How a write becomes durable
//!
//! 1. [`stage`](crate::consensus::StorageWriter::stage) checks a `Ready` and appends its entries to a buffer.
//!    A **frame** describes the rest: the hard state, the ids and sizes of the entries, and a reference to a
//!    snapshot if there is one. If the segment is full, the writer first moves on to the next one (see
//!    below). A snapshot from the leader is saved to its own file first.
//! 2. [`sync`](crate::consensus::StorageWriter::sync) puts all staged frames into one **record**. It writes
//!    the record and the entries to the segment's data zone, writes the record again to its index zone, and
//!    flushes the file once. Readers see the staged data only after the flush.
//! 3. If the flush fails, the log **fails for good**: every later call returns an error until the log is
//!    opened again. A retry would not be safe, because the kernel may drop the pages that it could not write,
//!    and report success the next time. When the log is opened again, recovery rewrites the data that may not
//!    have reached the disk. The same applies to a write that fails for any reason other than a full disk
//!    (see below).
//!
//! # Many groups
//!
//! All groups of a server write into the same segments, so that they share writes and flushes. The first
//! [`sync`](crate::consensus::StorageWriter::sync) makes durable what all groups have staged, and the others
//! find nothing left to do. If a flush fails, it fails for all groups. Each frame names its group, and
//! everything else on this page applies to each group separately.
//!
//! Groups can be created and [removed](DiskLog::remove_group) while others are being written. The log keeps a
//! permanent record of every removed replica. That replica has voted and acknowledged entries, so it would be
//! unsafe to start it again with an empty log.
//!
//! # Changing to the next segment
//!
//! The writer changes to the next segment in this order, so that a crash at any point is safe:
//!
//! 1. It flushes the old segment.
//! 2. It writes the header of the spare file, which records where the old segment ends.
//! 3. It renames the spare file to the name of the new segment, and flushes the directory.
//! 4. It seals the old segment.
//! 5. It writes to the new segment.
//!
//! Spare files are made by the background thread, which reuses old segments that a snapshot has made
//! obsolete. If there is no spare file when a segment is half full, the thread creates one and fills it with
//! zeros, which is expensive. A reused file still contains records from its earlier use. Recovery ignores
//! them, because the checksums are seeded with the log's id and the segment's number.
//!
//! # A full disk
//!
//! The log survives a full disk, and a process that runs out of file descriptors. Both show first when no
//! spare file can be made for a segment that is half full. From then on,
//! [`check_space`](crate::consensus::StorageWriter::check_space) returns an error and the node refuses
//! commands. The other half of the segment still has room for commands that were already accepted, and for
//! elections. When it is full too, [`stage`](crate::consensus::StorageWriter::stage) fails with
//! [`StorageError::Full`](crate::consensus::StorageError::Full) and leaves the log unchanged. If the disk
//! accepts only a part of a write, the writer later writes it to the same place again.
//!
//! The log warns operators earlier: when the disk has room for fewer than eight more segments.
//!
//! # Compaction
//!
//! A snapshot is saved to a temporary file, which gets its final name when it is durable. The snapshot takes
//! effect when a frame refers to it. With the next write, the segments that are no longer needed are removed
//! as whole files, oldest first. The previous snapshot is kept as well.
//!
//! A group that has few writes, or has failed, could keep old segments alive for a single vote. When little
//! else in the old segments is needed, `segment_gc` copies the data of such groups to the end of the log.
//!
//! # Recovery
//!
//! Opening a log replays its records. One copy of each is enough, and the two are far apart. So whichever
//! pages are lost in one zone, the log still knows its votes, and the index and the term of each entry. If it
//! may have lost both copies of a record, it refuses to open.
//!
//! A `Server` fetches damaged entries from the others. Without a server, opening a log with damaged entries
//! fails, with the file and the offset, because other nodes rely on its copies. The exception is the last
//! write, which a power failure may have torn: it is discarded. An idle log confirms its last write within
//! half a second by writing another record, so that damage to it is not taken for that.
//!
//! # What is not here
//!
//! There is no compression and no encryption.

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
#[allow(clippy::disallowed_types, reason = "this is where users find it")]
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

/// What only the crate `quorate` needs, to repair and to recover logs. It may change in every version.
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
