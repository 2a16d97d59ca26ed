//! Checks what state machines are given, what they contain, and what they answer.

use super::{
    Checker,
    invariants::{DURABLE_ON_QUORUM, MONOTONIC, READS, SNAPSHOTS, STATE_MACHINE_SAFETY},
};
use crate::{
    counts::{Count, Counts},
    violation::{BrokenGuarantee, ensure},
};
use quorate::{Entries, EntryId, LogIndex, NodeId};

/// Something that is given out to a state machine.
pub(super) enum ApplyInput<'a> {
    Entries(&'a [Entries]),
    Snapshot(EntryId),
}

impl Checker {
    /// Checks what is given out to a state machine. It must be the next part of the log, and it must be committed and
    /// durable on this node.
    pub(super) fn on_apply_job(
        &mut self,
        id: NodeId,
        commit: LogIndex,
        given: &ApplyInput<'_>,
        counts: &mut Counts,
    ) -> Result<(), BrokenGuarantee> {
        let last = match given {
            ApplyInput::Snapshot(last) => {
                counts.count(Count::SnapshotsInstalled);
                self.on_snapshot_job(id, *last)?
            }
            ApplyInput::Entries(runs) => self.on_entries_job(id, runs)?,
        };
        ensure(last.index <= commit, STATE_MACHINE_SAFETY, || {
            format!("{last} is handed out to be applied, but the commit index is only {commit}")
        })?;
        let durable = self.node(id).disk.durable();
        ensure(durable.log.may_hold(last), DURABLE_ON_QUORUM, || {
            format!("{last} is handed out to be applied on {id}, but is not durable there: {durable}")
        })?;
        self.commits.check(last)
    }

    fn on_snapshot_job(&mut self, id: NodeId, last: EntryId) -> Result<EntryId, BrokenGuarantee> {
        let node = self.node(id);
        ensure(last.index > node.handed_out.index, SNAPSHOTS, || {
            format!(
                "snapshot {last} is handed out to be restored, but the log was already handed out up to {}",
                node.handed_out
            )
        })?;
        let held = node.disk.durable().snapshot;
        ensure(held.index >= last.index, SNAPSHOTS, || {
            format!("snapshot {last} is handed out to be restored, but the disk contains {held}")
        })?;
        node.applying.push_back((last.index, 0));
        node.handed_out = last;
        Ok(last)
    }

    fn on_entries_job(&mut self, id: NodeId, runs: &[Entries]) -> Result<EntryId, BrokenGuarantee> {
        let node = self.nodes.entry(id).or_default();
        let (mut last, mut bytes) = (node.handed_out, 0);
        for entry in runs.iter().flat_map(|run| run.iter()) {
            ensure(entry.id.index == last.index.next(), STATE_MACHINE_SAFETY, || {
                format!("{} is handed out to be applied directly after {last}", entry.id)
            })?;
            self.entries.check_matching(last, entry)?;
            (last, bytes) = (entry.id, bytes + entry.size());
        }
        self.limits.check_batch(runs, bytes, node.applying_bytes())?;
        node.applying.push_back((last.index, bytes));
        node.handed_out = last;
        Ok(last)
    }

    /// Records that a state machine has applied everything up to `index`.
    pub(crate) fn on_applied(&mut self, id: NodeId, index: LogIndex) -> Result<(), BrokenGuarantee> {
        let node = self.node(id);
        let before = node.applied.replace(index);
        while node.applying.front().is_some_and(|(last, _)| *last <= index) {
            node.applying.pop_front();
        }
        let given_out = node.handed_out;
        ensure(index <= given_out.index, STATE_MACHINE_SAFETY, || {
            format!("entry {index} is applied, but only {given_out} was handed out")
        })?;
        ensure(before <= Some(index), MONOTONIC, || {
            format!("the applied index goes back: {before:?} -> {index}")
        })
    }

    /// Records that a state machine has failed after it had applied everything up to `reached`. It may have answered
    /// reads in the same turn.
    pub(crate) fn on_apply_failed(&mut self, id: NodeId, reached: LogIndex) {
        let node = self.node(id);
        // A state machine that stores its state itself may be ahead of a log that has lost entries.
        node.applied = node.applied.max(Some(reached.min(node.handed_out.index)));
    }

    /// Returns the last entry that a node's state machine has applied.
    pub(crate) fn applied(&self, id: NodeId) -> Option<LogIndex> {
        self.nodes.get(&id)?.applied
    }

    /// Returns the last entry that any node knows to be committed.
    pub(crate) fn last_committed(&self) -> EntryId {
        self.commits.last()
    }

    /// Returns the index of that entry. A linearizable read that begins now must see its effect.
    pub(crate) fn committed(&self) -> LogIndex {
        self.commits.last().index
    }

    /// Checks the answer to a linearizable read. Everything up to `committed` was committed when the read began.
    pub(crate) fn on_answered(&self, id: NodeId, committed: LogIndex) -> Result<(), BrokenGuarantee> {
        let applied = self.nodes.get(&id).and_then(|node| node.applied.or(node.applied_at_stop));
        ensure(applied >= Some(committed), READS, || {
            format!(
                "the answer contains the log up to {applied:?}, but {committed} was committed when the read began"
            )
        })
    }
}
