//! What a process finds on its disk.

use super::{
    Checker,
    invariants::{RECOVERY, SNAPSHOTS},
    model::{disk::Contents, log::Log},
};
use crate::violation::{BrokenGuarantee, ensure};
use quorate::{
    Entries, EntryId, EntryKind, HardState, LogIndex, Membership, NodeId, Storage, StorageError,
    StorageWriter, storage::DiskStorage,
};

/// What a process finds on its disk.
pub(super) struct Found {
    pub(super) contents: Contents,
    /// The entries themselves, or none if they cannot be read because the disk fails at this moment.
    pub(super) entries: Entries,
    /// The membership of the snapshot, if there is a snapshot.
    pub(super) membership: Option<Membership>,
}

/// The state with which a node starts.
pub(super) struct RecoveredState {
    pub(super) hard_state: HardState,
    /// The last entry that its state machine has applied.
    pub(super) applied: LogIndex,
    /// Whether the state machine stores its state durably by itself.
    pub(super) is_durable: bool,
    /// Whether the node knows no membership.
    pub(super) lacks_membership: bool,
}

impl Found {
    /// Reads a log through the public interface.
    pub(super) fn on(storage: &DiskStorage) -> Result<Self, StorageError> {
        let reader = storage.reader();
        let (first, last) = (reader.first_index()?, reader.last_index()?);
        let base = first.previous();
        let mut log = Log::after(EntryId { term: reader.term(base)?, index: base });
        for index in (first.0..=last.0).map(LogIndex) {
            // An entry that cannot follow is left out here. The comparison with the expected contents will then fail.
            let _gap = log.append(EntryId { term: reader.term(index)?, index });
        }
        let entries = reader.entries(first, last, usize::MAX).unwrap_or_default();
        let snapshot = reader.snapshot()?;
        let last = snapshot.as_ref().map_or(EntryId::ZERO, |snapshot| snapshot.last);
        let contents = Contents { hard_state: reader.hard_state(), log, snapshot: last };
        Ok(Self { contents, entries, membership: snapshot.map(|snapshot| snapshot.membership) })
    }
}

impl Checker {
    /// Checks what a process has read from its disk. It must be everything that was durable, and nothing that was never
    /// written.
    pub(super) fn recover_state(
        &mut self,
        id: NodeId,
        found: &Found,
        taken: &RecoveredState,
    ) -> Result<(), BrokenGuarantee> {
        let Contents { hard_state, log, snapshot } = &found.contents;
        let node = self.nodes.entry(id).or_default();
        if std::mem::take(&mut node.is_restored) || node.may_be_damaged {
            node.disk.replace(found.contents.clone());
        } else {
            node.disk.recover(&found.contents)?;
        }
        let mut follows = log.base();
        for entry in &found.entries {
            ensure(self.entries.may_know(entry.id), RECOVERY, || {
                format!("the disk contains {}, which was never written", entry.id)
            })?;
            self.entries.check_matching(follows, entry)?;
            follows = entry.id;
        }
        if let Some(membership) = &found.membership {
            self.check_snapshot(id, *snapshot, membership)?;
        }
        // A state machine that is durable by itself may have applied more than the snapshot contains.
        let is_restored =
            taken.applied == snapshot.index || (taken.is_durable && taken.applied > snapshot.index);
        ensure(is_restored, SNAPSHOTS, || {
            format!(
                "the state machine was restored from snapshot {snapshot}, but starts at {}",
                taken.applied
            )
        })?;
        let (has, gets) = (hard_state, taken.hard_state);
        let is_kept = (has.term, has.vote) == (gets.term, gets.vote) && gets.commit >= has.commit;
        ensure(is_kept, RECOVERY, || {
            format!("the disk contains {has:?}, but the node starts with {gets:?}")
        })?;
        if let Some(committed) = log.id_at(gets.commit) {
            self.commits.check(committed)?;
        }
        self.on_boot(id, found, taken);
        Ok(())
    }

    fn on_boot(&mut self, id: NodeId, found: &Found, taken: &RecoveredState) {
        let node = self.nodes.entry(id).or_default();
        node.hard_state = taken.hard_state;
        (node.role, node.leader) = (None, None);
        node.log = found.contents.log.clone();
        let changes = found.entries.iter().filter(|entry| entry.kind() == EntryKind::ConfChange);
        let uncommitted =
            changes.map(|entry| entry.id.index).filter(|index| *index > taken.hard_state.commit);
        node.changes = uncommitted.collect();
        node.installed = LogIndex::ZERO;
        node.handed_out = found.contents.log.id_at(taken.applied).unwrap_or(found.contents.snapshot);
        node.applied = Some(taken.applied);
        node.applying.clear();
        node.lacks_membership = taken.lacks_membership;
    }
}
