//! Checks what nodes write, and keeps track of the logs that result from it.

use super::{
    Checker,
    invariants::{LEADER_APPEND_ONLY, LOG_MATCHING, SNAPSHOTS, STATE_MACHINE_SAFETY},
    main_loop::{Before, NodeView},
    model::{disk::Write, log::Log},
};
use crate::violation::{BrokenGuarantee, ensure};
use quorate::{Entry, EntryKind, LogIndex, NodeId, Ready, Snapshot, Term, internals::WriteJob};

impl Checker {
    /// Records a write that was requested. If it shows that the node was elected, returns the term.
    pub(super) fn stage(
        &mut self,
        id: NodeId,
        before: &Before,
        shown: &NodeView<'_>,
        job: &WriteJob,
    ) -> Result<Option<Term>, BrokenGuarantee> {
        let mut elected = None;
        match job {
            WriteJob::Compact { snapshot, .. } => {
                self.stage_own_snapshot(id, snapshot)?;
            }
            WriteJob::ReclaimSpace => {}
            WriteJob::Write(ready) => {
                self.stage_snapshot(id, ready)?;
                let leads = before.leads.filter(|term| *term == shown.hard_state.term);
                for entry in ready.entries.iter().flat_map(|run| run.iter()) {
                    elected = self.stage_entry(id, entry, leads, before.hard_state.commit)?.or(elected);
                }
            }
        }
        self.node(id).disk.stage(Write::of(job));
        Ok(elected)
    }

    fn stage_own_snapshot(&mut self, id: NodeId, snapshot: &Snapshot) -> Result<(), BrokenGuarantee> {
        let last = snapshot.last;
        self.check_snapshot(id, last, &snapshot.membership)?;
        let given_out = self.node(id).handed_out;
        ensure(last.index <= given_out.index, SNAPSHOTS, || {
            format!(
                "snapshot {last} is saved, but the state machine has only received the log up to {given_out}"
            )
        })
    }

    fn stage_snapshot(&mut self, id: NodeId, ready: &Ready) -> Result<(), BrokenGuarantee> {
        let Some(snapshot) = &ready.snapshot else { return Ok(()) };
        self.check_snapshot(id, snapshot.last, &snapshot.membership)?;
        let node = self.node(id);
        node.log = Log::after(snapshot.last);
        node.installed = snapshot.last.index;
        node.lacks_membership = false;
        node.changes.clear();
        Ok(())
    }

    fn stage_entry(
        &mut self,
        id: NodeId,
        entry: &Entry,
        leads: Option<Term>,
        commit: LogIndex,
    ) -> Result<Option<Term>, BrokenGuarantee> {
        // Only the leader of a term creates its entries.
        let is_new = !self.entries.may_know(entry.id);
        let elected = if is_new { self.record_leader(id, entry.id.term)? } else { None };
        self.limits.weigh(entry);
        let node = self.node(id);
        if entry.id.index <= node.log.last().index {
            ensure(leads.is_none(), LEADER_APPEND_ONLY, || {
                format!("the log of the leader ends with {}, and it writes {}", node.log.last(), entry.id)
            })?;
            ensure(entry.id.index > commit, STATE_MACHINE_SAFETY, || {
                format!("{} replaces a committed entry", entry.id)
            })?;
            node.changes.retain(|change| *change < entry.id.index);
        }
        let follows = node.log.append(entry.id).map_err(|gap| {
            BrokenGuarantee::new(
                LOG_MATCHING,
                format!("{} is written after {}, which leaves a gap in the log of {id}", entry.id, gap.last),
            )
        })?;
        node.changes.extend((entry.kind() == EntryKind::ConfChange).then_some(entry.id.index));
        self.entries.check_matching(follows, entry)?;
        Ok(elected)
    }
}
