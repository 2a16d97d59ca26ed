//! The write side of a node's storage, which is used by the program that drives the core.

use alloc::boxed::Box;

use super::{Snapshot, Storage, StorageError};
use crate::ready::Ready;

/// The write side of a node's storage.
///
/// A writer and the [`Storage`] of the core are two handles to the same log: the core reads what the writer
/// has written.
///
/// If you implement these traits, test them with the module `conformance`, behind the feature of that name.
/// It checks their documentation, except for what a power failure leaves behind.
pub trait StorageWriter: Send {
    /// The read side of the same log.
    type Reader: Storage + 'static;

    /// Returns a handle through which the core reads.
    fn reader(&self) -> Self::Reader;

    /// Writes [`Ready::snapshot`], [`Ready::entries`] and [`Ready::hard_state`]. They belong together: after
    /// a crash, either all of them are there, or none. They need not be durable before [`sync`](Self::sync)
    /// returns.
    ///
    /// Several `Ready`s may be staged in their order before one `sync`. This way, a busy node writes many of
    /// them with one flush of the disk (group commit).
    ///
    /// # Errors
    /// [`StorageError::Full`] if there is no room. Nothing has changed then, and the same `Ready` can be
    /// staged again later, but no later one before it. After any other [`StorageError`], it is unknown what
    /// is durable. Stop the node, and write nothing more. Entries that would leave a gap in the log are an
    /// error too.
    fn stage(&mut self, ready: &Ready) -> Result<(), StorageError>;

    /// Makes everything durable that was staged, and lets the reader see it. If nothing was staged, this does
    /// nothing.
    ///
    /// # Errors
    /// [`StorageError::Full`] if there is no room. Nothing more is durable than before, everything stays
    /// staged, and `sync` can be called again later. After any other [`StorageError`], it is unknown what is
    /// durable. Stop the node, and write nothing more.
    fn sync(&mut self) -> Result<(), StorageError>;

    /// Writes one `Ready`: calls [`stage`](Self::stage), and also [`sync`](Self::sync) if
    /// [`Ready::must_sync`] is set. Otherwise, the data become durable with the next `sync`.
    ///
    /// # Errors
    /// [`StorageError`]. It does not say which of the two calls has failed, so stop the node, and write
    /// nothing more.
    fn write(&mut self, ready: &Ready) -> Result<(), StorageError> {
        self.stage(ready)?;
        if ready.must_sync { self.sync() } else { Ok(()) }
    }

    /// Whether [`sync`](Self::sync) waits for a device. If so, the runtime calls it on a separate thread, so
    /// that the node can receive and send meanwhile. If not, a separate thread would cost more than it saves.
    fn waits_for_device(&self) -> bool {
        true
    }

    /// Checks whether there is room for new commands. If there is none, the node refuses the commands of its
    /// clients, and everything else goes on.
    ///
    /// This is called after each batch of writes, so it must be fast. Report an error before the disk is
    /// completely full, because elections need some room too. By default, there always is room.
    ///
    /// # Errors
    /// [`StorageError::Full`], with a text that says why.
    fn check_space(&self) -> Result<(), StorageError> {
        Ok(())
    }

    /// Tries to free some room. While there is none, this is called from time to time. It does nothing by
    /// default.
    fn reclaim_space(&mut self) {}

    /// Returns a handle that saves snapshots on another thread, while this writer goes on writing.
    ///
    /// By default, a snapshot stays in memory until [`compact`](Self::compact) is called with it. `compact`
    /// must then make it durable. That is enough for small states. With a large one, `compact` would hold up
    /// the log.
    #[cfg(feature = "std")]
    fn snapshot_saver(&self) -> Box<dyn super::SnapshotSaver> {
        Box::new(super::saver::MemorySaver)
    }

    /// For storage that several groups share. From now on, it calls `call` when a snapshot of this group
    /// would free much room: the group's log is long, and keeps old files that no other group needs. The
    /// group then makes a snapshot soon, even if it has nothing else to do. `call` returns at once. This
    /// method does nothing by default.
    fn on_compaction_needed(&mut self, _call: Box<dyn Fn() + Send + Sync>) {}

    /// For storage that frees room by deleting entries which [`compact`](Self::compact) has kept. From now
    /// on, it must leave them alone unless they cost more than `max_bytes` of the disk, because a follower is
    /// catching up with them. This is called before each compaction, with 0 if there is no such follower. It
    /// does nothing by default.
    fn retain_kept_entries(&mut self, _max_bytes: u64) {}

    /// Replaces a part of the log by `snapshot`, and makes that durable. The snapshot comes from
    /// [`RawNode::create_snapshot`](crate::RawNode::create_snapshot), or was [saved](Self::snapshot_saver)
    /// before. The last `keep` entries that it contains stay in the log, for followers that are a little
    /// behind.
    ///
    /// # Errors
    /// [`StorageError::Compacted`] if storage already has this snapshot or a later one, such as one that has
    /// just come from the leader, and [`StorageError::Full`] if there is no room. Nothing has changed then.
    /// It is an error too if the log does not have the snapshot's last entry. After a
    /// [fatal](StorageError::is_fatal) one, stop the node, and write nothing more.
    fn compact(&mut self, snapshot: Snapshot, keep: u64) -> Result<(), StorageError>;
}
