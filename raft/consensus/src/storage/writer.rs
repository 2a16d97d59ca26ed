//! The write side of a node's storage, used by the driver.

use alloc::boxed::Box;

use super::{Snapshot, Storage, StorageError};
use crate::ready::Ready;

/// The write side of a node's storage.
///
/// The writer and the core's [`Storage`] are two handles to the same log.
///
/// Test implementations with the `conformance` module (feature `conformance`). It checks the contract of
/// both traits, and lists the bugs that it cannot find, such as a missing fsync.
pub trait StorageWriter: Send {
    /// The read side of the same log.
    type Reader: Storage + 'static;

    /// Returns a handle through which the core reads.
    fn reader(&self) -> Self::Reader;

    /// Writes [`Ready::snapshot`], [`Ready::entries`] and [`Ready::hard_state`] atomically: after a crash,
    /// either all or none are present. They need not be durable until [`sync`](Self::sync) returns.
    ///
    /// Several `Ready`s may be staged in order before one `sync`, so that a busy node persists them with a
    /// single fsync (group commit).
    ///
    /// # Errors
    /// [`StorageError::Full`] if storage is out of space. The call then has no effect, and the same `Ready`
    /// can be retried, but must be staged before any later one. After any other [`StorageError`], the durable
    /// state is unknown: stop the node and do not write again. Entries that would leave a gap in the log are
    /// also an error.
    fn stage(&mut self, ready: &Ready) -> Result<(), StorageError>;

    /// Makes all staged writes durable and visible to readers. Does nothing if none are staged.
    ///
    /// # Errors
    /// [`StorageError::Full`] if storage is out of space. The writes then remain staged but not durable, and
    /// `sync` can be retried. After any other [`StorageError`], the durable state is unknown: stop the node
    /// and do not write again.
    fn sync(&mut self) -> Result<(), StorageError>;

    /// Writes one `Ready`: calls [`stage`](Self::stage), then [`sync`](Self::sync) if [`Ready::must_sync`] is
    /// set. Otherwise, the data becomes durable with the next `sync`.
    ///
    /// # Errors
    /// [`StorageError`] from either call. There is no way to tell which one failed, so stop the node and do
    /// not write again.
    fn write(&mut self, ready: &Ready) -> Result<(), StorageError> {
        self.stage(ready)?;
        if ready.must_sync { self.sync() } else { Ok(()) }
    }

    /// Whether [`sync`](Self::sync) may block on device I/O. If so, the runtime calls it on a separate thread,
    /// so that the node keeps processing messages. If not, a separate thread would cost more than it saves.
    fn may_block(&self) -> bool {
        true
    }

    /// Checks that there is space for new commands. If not, the node rejects client commands but otherwise
    /// keeps running.
    ///
    /// Called after each batch of writes, so it must be fast. Return an error before the disk is completely
    /// full, because elections also need space. The default implementation always succeeds.
    ///
    /// # Errors
    /// [`StorageError::Full`], with a message that explains the cause.
    fn check_space(&self) -> Result<(), StorageError> {
        Ok(())
    }

    /// Tries to free space. Called periodically while storage is full. Does nothing by default.
    fn reclaim_space(&mut self) {}

    /// Returns a handle that saves snapshots on another thread, concurrently with log writes.
    ///
    /// By default, a snapshot stays in memory until it is passed to [`compact`](Self::compact), which must
    /// then persist it. This is fine for small state machines, but a large snapshot would block log writes.
    #[cfg(feature = "std")]
    fn snapshot_saver(&self) -> Box<dyn super::SnapshotSaver> {
        Box::new(super::saver::MemorySaver)
    }

    /// Registers a non-blocking callback, for storage shared by several groups. The storage invokes it when
    /// compacting this group would free significant space, because this group's long log pins old files that
    /// no other group needs. The group then takes a snapshot soon, even if it is idle. Does nothing by
    /// default.
    fn on_compaction_needed(&mut self, _call: Box<dyn Fn() + Send + Sync>) {}

    /// Protects the entries kept by [`compact`](Self::compact) while a follower needs them to catch up.
    /// Storage that would delete them to free space must now retain them, unless they use more than
    /// `max_bytes` of disk space. Called before each compaction; `max_bytes` is 0 if no follower is catching
    /// up. Does nothing by default.
    fn retain_kept_entries(&mut self, _max_bytes: u64) {}

    /// Durably replaces a log prefix with `snapshot`, which comes from
    /// [`RawNode::create_snapshot`](crate::RawNode::create_snapshot) or the [snapshot
    /// saver](Self::snapshot_saver). The last `keep` entries that it covers stay in the log, for slightly
    /// lagging followers.
    ///
    /// # Errors
    /// [`StorageError::Compacted`] if storage already has this snapshot or a newer one, such as one just
    /// received from the leader, or [`StorageError::Full`] if it is out of space. In both cases the call has
    /// no effect. Also fails if the log does not contain the snapshot's last entry. After a
    /// [fatal](StorageError::is_fatal) error, stop the node and do not write again.
    fn compact(&mut self, snapshot: Snapshot, keep: u64) -> Result<(), StorageError>;
}
