//! Keeps partly received snapshots when their connection breaks, so that the transfer can be resumed.
//!
//! Only leaders send snapshots, and a follower needs one at a time. So a server receives at most one snapshot
//! for each group. A new connection with a snapshot for the same group closes the older connection, even if
//! it comes from another server. If both carry the same snapshot, the new connection continues where the old
//! one stopped.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use super::spool::Spool;
use crate::{
    consensus::{EntryId, NodeId},
    deadline::Deadline,
    env::sync::Mutex,
    group::GroupId,
    sockets::{Socket, WeakSocket},
};

/// How long a partly received snapshot is kept, so that its sender can continue after a broken connection.
const RESUME_TIMEOUT: Duration = Duration::from_secs(600);

/// The partly received snapshots, one for each group.
#[derive(Default)]
pub(crate) struct PartialSnapshots {
    slots: Mutex<BTreeMap<GroupId, Slot>>,
}

#[derive(Default)]
struct Slot {
    unfinished: Unfinished,
    /// The connection that receives the snapshot, or that received it last.
    socket: WeakSocket,
}

/// The partly received snapshot of a group. The thread that receives it holds the lock.
pub(crate) type Unfinished = Arc<Mutex<Option<SnapshotTransfer>>>;

/// A partly received snapshot.
pub(crate) struct SnapshotTransfer {
    pub(crate) id: SnapshotId,
    pub(crate) spool: Spool,
    /// When the snapshot is dropped, unless its sender continues before.
    deadline: Deadline,
}

/// The identity of a snapshot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct SnapshotId {
    pub(crate) sender: NodeId,
    /// The last entry that the snapshot contains.
    pub(crate) last: EntryId,
    /// The size of its data, in bytes.
    pub(crate) size: u64,
}

impl PartialSnapshots {
    /// Returns the partly received snapshot of a group, for the thread that receives one on `socket`. Closes
    /// the connection that received it before, so that the thread of that connection ends.
    pub(crate) fn enter(&self, group: GroupId, socket: &Socket) -> Unfinished {
        let mut slots = self.slots.lock();
        let slot = slots.entry(group).or_default();
        slot.socket.shut();
        slot.socket = socket.downgrade();
        Arc::clone(&slot.unfinished)
    }

    /// Removes the snapshots that no sender has continued in time. Dropping the result deletes their files.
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
