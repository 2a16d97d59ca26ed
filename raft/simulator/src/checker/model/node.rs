//! The last known state of a node.

use std::collections::{BTreeMap, VecDeque};

use super::{disk::Disk, log::Log};
use quorate::{EntryId, HardState, LogIndex, NodeId, StateRole, Term};

/// The last known state of a node.
#[derive(Default)]
pub(crate) struct Observed {
    pub(crate) disk: Disk,
    /// The durable log of the disk that the node has lost. Other nodes still rely on it, and Raft survives the loss of
    /// a minority of such logs.
    pub(crate) lost: Option<Log>,
    pub(crate) hard_state: HardState,
    /// `None` if the node has no process, or has done nothing yet.
    pub(crate) role: Option<StateRole>,
    pub(crate) leader: Option<NodeId>,
    /// Its log, including the entries of its last `Ready`.
    pub(crate) log: Log,
    /// The changes of membership in its log that it does not know to be committed.
    pub(crate) changes: Vec<LogIndex>,
    /// The last snapshot that it has received from a leader. The membership in the snapshot is in effect at once.
    pub(crate) installed: LogIndex,
    /// The last entry that was given out to be applied.
    pub(crate) handed_out: EntryId,
    /// The last entry that its state machine has applied, or `None` if the node has no process.
    pub(crate) applied: Option<LogIndex>,
    /// What it had applied when its last process ended. A node that stops answers reads in its last turn.
    pub(crate) applied_at_stop: Option<LogIndex>,
    /// The batches that are not applied yet, each with its last entry and its size in bytes.
    pub(crate) applying: VecDeque<(LogIndex, usize)>,
    /// The node was created without a membership, and no snapshot has brought one yet.
    pub(crate) lacks_membership: bool,
    /// Its disk was replaced by an older backup, and no process has opened it yet.
    pub(crate) is_restored: bool,
    /// Its disk was damaged, or lost.
    pub(crate) may_be_damaged: bool,
    /// For each follower, the term in which the node has last sent entries to it, with the first and the last of them.
    pub(crate) sent: BTreeMap<NodeId, (Term, LogIndex, LogIndex)>,
    /// Counts the turns of its loop.
    pub(crate) turns: u64,
}

impl Observed {
    /// Returns the entry up to which changes of membership are in effect.
    pub(crate) fn effective(&self) -> LogIndex {
        self.handed_out.index.max(self.installed)
    }

    /// Returns the term that it was leading when it was last seen, if any.
    pub(crate) fn leads(&self) -> Option<Term> {
        (self.role == Some(StateRole::Leader)).then_some(self.hard_state.term)
    }

    /// Returns whether the node has acknowledged an entry, so that others may rely on it. This is also true if the node
    /// has lost it since.
    pub(crate) fn has_acknowledged(&self, id: EntryId) -> bool {
        let logs = self.lost.iter().chain([&self.disk.durable().log]);
        logs.into_iter().any(|log| log.may_hold(id))
    }

    /// Returns how many bytes wait for its state machine.
    pub(crate) fn applying_bytes(&self) -> usize {
        self.applying.iter().map(|(_, bytes)| bytes).sum()
    }
}
