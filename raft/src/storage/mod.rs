//! The Raft log on disk.
//!
//! A [`DiskLog`] is the log of one server. It is a directory that all Raft groups of the server share. For each group,
//! a [`DiskStorage`] keeps the hard state, the entries and the snapshots there. `docs/disk-format.md` specifies the
//! file format. This page explains how the parts work together.
//!
//! # Layout
//!
//! ```text
//! lock                          held by the process that works on the log
//! segment-0000000000000007      header │ frame frame frame …         sealed: it ends where the next one's header says
//! segment-0000000000000008      header │ frame frame …   zeros or old bytes          this one is being written
//! spare-0000000000000003        ready to be the next segment
//! snapshot-<index>-<term>       the state machine as of that entry
//! ```
//!
//! A segment has a fixed size, and all its blocks are written once before the segment is used. Later writes therefore
//! change neither the file's size nor its block map, and need only **one** flush of the device to become durable.
//! Writes that make a file grow need two.
//!
//! # How a write becomes durable
//!
//! 1. [`stage`](crate::StorageWriter::stage) checks a `Ready` and appends it to a buffer as one **frame**, which
//!    contains the hard state, the entries, and a reference to a snapshot if there is one. If the segment is full, the
//!    writer first moves on to the next one (see below). A snapshot from the leader is saved to its own file first.
//! 2. [`sync`](crate::StorageWriter::sync) writes the buffer with one system call and flushes the file. All `Ready`s
//!    that were staged share this flush (group commit). Readers see the staged data only after the flush.
//! 3. If the flush fails, the log **fails for good**: every later call returns an error until the log is opened again.
//!    A retry would not be safe, because the kernel may drop the pages that it could not write, and report success the
//!    next time. When the log is opened again, recovery rewrites the data that may not have reached the disk. The same
//!    applies to a write that fails for any reason other than a full disk (see below).
//!
//! A frame is atomic: one checksum covers the whole `Ready`, so recovery finds either all of it or nothing. Each frame
//! also records how much of the segment was **durable** when the frame was written. With this, recovery can tell damage
//! from a write that was cut off by a crash.
//!
//! # Many groups
//!
//! All groups of a server write into the same segments, so that they share writes and flushes. The first
//! [`sync`](crate::StorageWriter::sync) makes durable what all groups have staged, and the others find nothing left to
//! do. If a flush fails, it fails for all groups. Each frame names its group, and everything else on this page applies
//! to each group separately.
//!
//! Groups can be created and [removed](DiskLog::remove_group) while others are being written. The log keeps a permanent
//! record of every removed replica. That replica has voted and acknowledged entries, so it would be unsafe to start it
//! again with an empty log.
//!
//! # Changing to the next segment
//!
//! The writer changes to the next segment in this order, so that a crash at any point is safe:
//!
//! 1. It flushes the old segment.
//! 2. It writes the header of the spare file, which records where the old segment ends.
//! 3. It renames the spare file to the name of the new segment, and flushes the directory.
//! 4. It seals the old segment.
//! 5. It writes the first frame to the new segment.
//!
//! Spare files are made by a background thread (`housekeeping`), which reuses old segments that a snapshot has made
//! obsolete. If there is no spare file when a segment is half full, the thread creates one and fills it with zeros,
//! which is expensive. A reused file still contains frames from its earlier use. Recovery ignores them, because each
//! frame names its segment, and the checksums are seeded with the log's id and the segment's number.
//!
//! # A full disk
//!
//! The log survives a full disk, and a process that runs out of file descriptors. Both show first when no spare file
//! can be made for a segment that is half full. From then on, [`check_space`](crate::StorageWriter::check_space) returns
//! an error and the node refuses commands. The other half of the segment still has room for commands that were already
//! accepted, and for elections. When it is full too, [`stage`](crate::StorageWriter::stage) fails with
//! [`StorageError::Full`](crate::StorageError::Full) and leaves the log unchanged. If the disk accepts only a part of a
//! frame, the writer later writes the same frame to the same place again.
//!
//! The log warns operators earlier: when the disk has room for fewer than eight more segments.
//!
//! # Compaction
//!
//! A snapshot is saved to a temporary file, which gets its final name when it is durable. The snapshot takes effect
//! when a frame refers to it. As soon as that frame is durable, the segments that are no longer needed are removed as
//! whole files, oldest first. The previous snapshot is kept as well.
//!
//! A group with few writes could keep old segments alive for a few entries or a single vote. When little else in the
//! old segments is needed, `segment_gc` copies the data of such groups to the end of the log.
//!
//! # Recovery
//!
//! Opening a log replays its segments. An invalid frame is **damage** if anything after it records that it was durable.
//! Otherwise it is a **torn tail**: a write that was cut off by a crash and never acknowledged. New frames overwrite it,
//! after everything before it has been flushed. An idle log confirms its last write within half a second, so that damage
//! to it is not taken for a torn tail.
//!
//! Each write also contains an **index** of the frames in earlier pages. So the log knows the votes in a damaged frame, and
//! the index and the term of each entry. A [`Server`](crate::Server) then [fetches these entries](crate::guide::damage)
//! from the others. Without a server, opening a log with damaged entries fails, with the file and the offset. The node
//! must not start without them, because other nodes rely on its copies.
//!
//! # What is not here
//!
//! There is no compression and no encryption.

mod disk_log;
mod disk_reader;
mod disk_storage;
mod error;
pub(crate) mod format;
mod groups;
pub(crate) mod inspect;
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

pub(crate) use self::recovery::contents;
pub(crate) use crate::env::sync_directories_above;
pub use crate::env::{File, FileSystem, LocalFileSystem, OpenMode};
pub use disk_log::DiskLog;
pub use disk_reader::DiskReader;
pub use disk_storage::DiskStorage;
pub use error::{Damage, OpenError};
pub(crate) use format::codec::checksum;
pub use inspect::{
    GroupReport, Inspection, LogReport, SegmentCondition, SegmentReport, SnapshotReport, inspect,
};
pub(crate) use offline::OfflineLog;
pub use options::DiskOptions;
pub(crate) use options::OnDamage;
pub use summary::DamagedEntries;
pub(crate) use summary::{LogSummary, describe_entries};
