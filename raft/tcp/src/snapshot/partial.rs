//! Keeps partially received snapshots when their connection breaks, so that the transfer can be resumed.
//!
//! Only leaders send snapshots, and a follower needs only one at a time, so a server receives at most one
//! snapshot per group. A new snapshot connection for the same group closes the older one, even if it comes
//! from a different server. If both carry the same snapshot, the new connection resumes where the old one
//! stopped.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use super::spool::Spool;
use crate::{
    consensus::{EntryId, NodeId},
    deadline::Deadline,
    env::sync::Mutex,
    group::GroupId,
    sockets::{Socket, WeakSocket},
};

/// How long a partial snapshot is kept for its sender to resume after a broken connection.
const RESUME_TIMEOUT: Duration = Duration::from_secs(600);

/// Partially received snapshots, at most one per group.
#[derive(Default)]
pub(crate) struct PartialSnapshots {
    slots: Mutex<BTreeMap<GroupId, Slot>>,
}

#[derive(Default)]
struct Slot {
    unfinished: Unfinished,
    /// The current or most recent connection for the snapshot.
    socket: WeakSocket,
}

/// A group's partially received snapshot. The receiving thread holds the lock.
pub(crate) type Unfinished = Arc<Mutex<Option<SnapshotTransfer>>>;

/// A partially received snapshot.
pub(crate) struct SnapshotTransfer {
    pub(crate) id: SnapshotId,
    pub(crate) spool: Spool,
    /// The snapshot is discarded if the transfer is not resumed by this deadline.
    deadline: Deadline,
}

/// The identity of a snapshot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct SnapshotId {
    pub(crate) sender: NodeId,
    /// The last entry that the snapshot contains.
    pub(crate) last: EntryId,
    /// The size of the snapshot data, in bytes.
    pub(crate) size: u64,
}

impl PartialSnapshots {
    /// Claims a group's partial snapshot for the thread receiving on `socket`. Closes the previous
    /// connection, so that its thread exits.
    pub(crate) fn enter(&self, group: GroupId, socket: &Socket) -> Unfinished {
        let mut slots = self.slots.lock();
        let slot = slots.entry(group).or_default();
        slot.socket.shut();
        slot.socket = socket.downgrade();
        Arc::clone(&slot.unfinished)
    }

    /// Removes snapshots that were not resumed in time. Dropping the result deletes their files.
    pub(crate) fn take_old(&self) -> Vec<Unfinished> {
        let mut old = Vec::new();
        self.slots.lock().retain(|_, slot| {
            let is_used = Arc::strong_count(&slot.unfinished) > 1;
            let is_recent = |arrival: &SnapshotTransfer| !arrival.deadline.has_passed();
            let is_kept = is_used || slot.unfinished.lock().as_ref().is_some_and(is_recent);
            if !is_kept {
                old.push(Arc::clone(&slot.unfinished));
            }
            is_kept
        });
        old
    }
}

impl SnapshotTransfer {
    /// Creates a snapshot whose data is stored in `spool`.
    pub(crate) fn new(id: SnapshotId, spool: Spool) -> Self {
        Self { id, spool, deadline: Deadline::after(RESUME_TIMEOUT) }
    }
}
