//! What a replica does when the user's state fails, and why it is safe to skip the call that has failed.
//!
//! # A replica halts
//! If a [call](crate::metadata::Call) to the state panics or returns an error, the state may be half changed. The replica
//! then **halts**: it no longer applies commands, answers reads, commits its state or makes snapshots. It still stores the
//! log and votes, and it still looks at each committed entry. The main group's metadata do not depend on the user's state,
//! so they are applied as usual, and the other groups and the operations of operators continue.
//!
//! A halt is not stored. After a restart the replica makes the call again, so a corrected program simply continues.
//!
//! # The decision to skip a call
//! The leader, which has halted too, waits until its whole log is committed. Let `L` be the last index.
//!
//! 1. It asks every member for a **promise**. A member gives it only if it has halted at exactly that call, and has seen the
//!    log up to `L`. The promise is durable, and says: "I do not make this call before I have seen entry `L + 1`."
//! 2. It proposes the [decision](crate::metadata::Skip), which is valid only if it becomes entry `L + 1`.
//! 3. A replica that sees a valid decision stores it, **reloads** its state from its last snapshot or commit, and applies the
//!    log again without that call. The state records each call that it has skipped.
//!
//! # Why it is safe
//! *No member makes a call that is skipped.* When it promises, it has not made the call, because it is halted there. Until it
//! sees entry `L + 1`, it stays halted: in this process because it has failed, and after a restart because of its promise,
//! whatever the program is. No snapshot takes it past the call either, because it has the log up to `L` already. If entry
//! `L + 1` is the decision, the member stores that before it forgets the promise. The membership cannot change in between,
//! because there is no entry in between. So no client has seen an effect of the call, or of any command after it.
//!
//! *An interrupted skip blocks nothing.* Any other entry at `L + 1` ends all promises, and makes the decision invalid wherever
//! it may still appear in the log. The leader adds such an entry if it gives up, and a new leader adds one anyway.
//!
//! *All replicas end with the same state.* Some replicas have promised nothing: those that the operator has overridden, those
//! that join later, and those of a recovered cluster. Their program may be able to make the call, and they learn only later
//! that it is skipped. One rule covers all of them: **a state that has passed a skipped call without recording it is never
//! used once the decision is known.** A replica checks this whenever it sees a decision or loads a state. It reloads the
//! state. If its snapshot or commit already contains the call, it halts as `diverged`, and is rebuilt from another replica.
//! The decision is committed before a skip is reported as done, so a linearizable read that begins later comes after it.
//!
//! # What is not covered
//! A new program may fail at a command that an earlier one has applied and acknowledged. A replica refuses to promise then, but a
//! state in memory knows how far it had got only as of its last orderly stop. If all replicas were killed, such a command can be
//! skipped.

mod calls;
mod supervisor;

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use slog::Logger;

pub(super) use self::{calls::Calls, supervisor::ReplicaSupervisor};
use super::MetadataCache;
use crate::{
    data_dir::{Applying, DataDir, Skips},
    env::sync::Mutex,
    error::ServerError,
    group::GroupId,
    metadata::{Admission, Suspended},
};

/// What the replicas on a server share to handle failures.
pub(crate) struct Failures {
    pub(crate) skips: Skips,
    pub(crate) applying: Arc<Applying>,
    /// The replicas that are halted, each with the index at which it has failed.
    halted: Mutex<BTreeMap<GroupId, u64>>,
    /// Whether `halted` has any entry, so that the usual request needs no lock.
    is_any_halted: AtomicBool,
    /// The replicas in which a method is suspended.
    suspended: Mutex<BTreeMap<GroupId, Suspended>>,
    /// The metadata that the rest of the server sees.
    metadata: Arc<MetadataCache>,
    /// What the metadata began with.
    admission: Admission,
    logger: Logger,
}

impl Failures {
    pub(crate) fn open(
        directory: &DataDir,
        admission: &Admission,
        metadata: &Arc<MetadataCache>,
        logger: &Logger,
    ) -> Result<Self, ServerError> {
        Ok(Self {
            skips: directory.skips()?,
            applying: Arc::new(directory.applying()),
            halted: Mutex::default(),
            is_any_halted: AtomicBool::new(false),
            suspended: Mutex::default(),
            metadata: Arc::clone(metadata),
            admission: admission.clone(),
            logger: logger.clone(),
        })
    }

    /// Returns the index at which the group's replica has failed, if it is halted.
    pub(crate) fn failed_at(&self, group: GroupId) -> Option<u64> {
        if self.is_any_halted.load(Ordering::Acquire) {
            self.halted.lock().get(&group).copied()
        } else {
            None
        }
    }

    /// Returns the groups whose replicas are halted.
    pub(crate) fn halted(&self) -> Vec<GroupId> {
        self.halted.lock().keys().copied().collect()
    }

    /// Returns the groups in which a method is suspended.
    pub(crate) fn suspended(&self) -> Vec<GroupId> {
        self.suspended.lock().keys().copied().collect()
    }

    pub(crate) fn suspended_in(&self, group: GroupId) -> Suspended {
        self.suspended.lock().get(&group).copied().unwrap_or_default()
    }

    fn set_halted(&self, group: GroupId, index: Option<u64>) {
        let mut halted = self.halted.lock();
        halted.remove(&group);
        halted.extend(index.map(|index| (group, index)));
        self.is_any_halted.store(!halted.is_empty(), Ordering::Release);
    }

    fn set_suspended(&self, group: GroupId, methods: Suspended) {
        let mut suspended = self.suspended.lock();
        suspended.remove(&group);
        suspended.extend((methods != Suspended::default()).then_some((group, methods)));
    }
}
