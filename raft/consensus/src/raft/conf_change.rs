//! Changes of membership: how they are proposed, and how they take effect (§6; thesis §4).
//!
//! Deviation: in the paper, a change takes effect when it is appended to the log. Here, as in etcd and
//! raft-rs, it takes effect when it is **applied**, which begins when a `Ready` hands out the committed
//! entry. This is just as safe under two conditions: the log has at most one change that is not applied yet,
//! and a node that has not applied a committed change does not start an election.
//!
//! When the leader has applied a change, the change is not done yet. If the leader dies at that moment, the
//! other nodes may still use the old membership, and wait for servers that were switched off. So a change
//! counts as done when it is **settled**: after the leader has applied it, the leader appends one more entry,
//! and that entry is committed by the new voters. Each append with that entry also says that the change is
//! committed, and a follower writes both to disk together. So then a majority of the new voters has the new
//! membership on disk. `docs/design.md` compares this with other ways.

use alloc::boxed::Box;

use slog::{debug, error, info};

use super::{
    Raft,
    role::{Leader, Role},
};
use crate::{
    entry::{Context, Entry, EntryKind, Proposal},
    error::{ConfChangeError, StepError, UsageError},
    progress::Progress,
    quorum::{ChangeError, ConfChange, Membership},
    ready::AppliedConfChange,
    types::{EntryId, LogIndex, NodeId, Term},
};

impl Raft {
    /// Checks that this node may propose a change now.
    pub(crate) fn check_conf_change(&self) -> Result<(), ConfChangeError> {
        let Role::Leader(leader) = &self.role else {
            return Err(ConfChangeError::NotLeader { leader: self.leader() });
        };
        let index = self.change_barrier(leader);
        let applied = self.log.applied();
        if index > applied {
            return Err(ConfChangeError::InFlight { index, applied });
        }
        // A leader that has committed nothing in its term does not know whether an earlier leader's change is
        // committed. Two different changes of the same membership, each with a majority of its own, would
        // make two clusters (thesis §4.1).
        if self.log.committed() < leader.first_of_term {
            return Err(ConfChangeError::TermNotCommitted);
        }
        if let Some(to) = leader.transfer_target() {
            return Err(ConfChangeError::TransferringLeadership { to });
        }
        Ok(())
    }

    /// Proposes a change on the leader.
    pub(crate) fn propose_conf_change(
        &mut self,
        context: Context,
        change: &ConfChange,
    ) -> Result<EntryId, ConfChangeError> {
        self.check_conf_change()?;
        self.membership.after(change)?;
        // Nodes that join with empty storage learn the members from the base.
        let data = ConfChange { base: Some(Box::new(self.membership.clone())), ..change.clone() }.to_data();
        let id = self.append_own(Proposal { kind: EntryKind::ConfChange, context, data });
        // Two changes that are not applied could be decided by majorities that have no node in common.
        debug_assert!(
            self.is_changing_membership(),
            "the change at {id} does not keep others from being proposed"
        );
        Ok(id)
    }

    /// Handles a change that a follower of another library has forwarded. Followers of this library refuse
    /// changes instead, because they could not find out what became of them.
    pub(crate) fn on_forwarded_change(&mut self, from: NodeId, proposal: &Proposal) {
        let Some(change) = ConfChange::from_data(&proposal.data) else {
            self.ignore(from, "propose", "it is no change of membership");
            return;
        };
        if let Err(error) = self.propose_conf_change(proposal.context.clone(), &change) {
            debug!(self.logger, "{error} -> refuse a change from {from}");
        }
    }

    /// A leader proposes no change before this entry is applied. It is the latest change in the log, or the
    /// last entry of earlier leaders, whatever that is.
    fn change_barrier(&self, leader: &Leader) -> LogIndex {
        self.log.latest_change().max(leader.first_of_term.previous())
    }

    /// Whether this node is a leader that waits for a change to be applied.
    pub(crate) fn is_changing_membership(&self) -> bool {
        self.role.as_leader().is_some_and(|leader| self.change_barrier(leader) > self.log.applied())
    }

    /// Whether this node has lost its vote, or has a change in its log that may have taken it.
    ///
    /// The other nodes may then have applied its removal, and forgotten its address. As a leader, it would
    /// never learn that the change is committed or settled, and its heartbeats would prevent an election. So
    /// it applies CheckQuorum, even if that is turned off.
    pub(crate) fn may_be_removed(&self) -> bool {
        !self.membership.voters.contains(self.id) || self.log.latest_change() > self.log.applying()
    }

    /// Refuses the leader of `term` if this node is a cluster of its own, so that it cannot have that leader.
    pub(crate) fn require_same_cluster(&self, leader: NodeId, term: Term) -> Result<(), StepError> {
        let is_alone =
            self.vote == Some(self.id) && self.membership.voters.is_quorum(|voter| voter == self.id);
        let may_have_changed = self.log.latest_change() > self.log.applying()
            || self.log.is_restoring()
            || self.has_lost_entries();
        if !is_alone || may_have_changed {
            return Ok(());
        }
        // A former voter may have led up to the current term. If only the snapshot could have its removal,
        // it is refused in that term all the same: this node can go on without it.
        let has_no_change = self.log.latest_change() == LogIndex::ZERO;
        let has_no_snapshot = self.log.stored_state()?.snapshot_index == LogIndex::ZERO;
        if term > self.term || (has_no_change && (term == self.term || has_no_snapshot)) {
            return Err(StepError::OtherCluster { from: leader });
        }
        Ok(())
    }

    /// Puts the committed change in `entry` in effect. This is called for each change, in their order.
    pub(crate) fn apply_conf_change(&mut self, entry: &Entry) -> Result<AppliedConfChange, UsageError> {
        debug_assert!(!self.log.is_restoring(), "{} would replace the membership of a snapshot", entry.id);
        let applied = self.membership.after_committed(entry)?;
        match &applied.result {
            Ok(membership) => {
                debug!(self.logger, "a change of membership is committed -> put it in force"; "membership" => %membership);
                self.put_in_effect(membership.clone(), entry.id.index);
            }
            Err(ChangeError::NotBootstrapped) => error!(
                self.logger,
                "this node does not know the members of its cluster, so it can never lead: a leader of raft-rs has \
                 added it, and its storage was empty -> start it with the initial members in its storage"
            ),
            Err(_) => {}
        }
        Ok(applied)
    }

    /// Creates the progress of new members, and removes that of former ones.
    fn adjust_progress(&mut self) {
        let id = self.id;
        let next = self.log.last_index().next();
        let membership = &self.membership;
        let Role::Leader(leader) = &mut self.role else { return };
        leader.progress.retain(|node| membership.contains(node));
        for node in membership.members().filter(|node| *node != id) {
            if leader.progress.of(node).is_none() {
                // The new member counts as active at first. Otherwise, CheckQuorum could make the leader step
                // down before it has reached that member.
                leader.progress.insert(node, Progress { recent_active: true, ..Progress::new(next) });
            }
        }
        let followers = leader.progress.iter().map(|(node, _)| node);
        debug_assert!(
            followers.eq(membership.members().filter(|node| *node != id)),
            "not every member of {membership} gets appends"
        );
    }

    /// Begins to use the membership as of the entry at `index`. Everything that waits for a quorum is checked
    /// again.
    pub(crate) fn put_in_effect(&mut self, membership: Membership, index: LogIndex) {
        self.membership = membership;
        self.adjust_progress();
        self.begin_settling(index);
        self.recount_votes();
        self.advance_commit(self.log.last_index());
        self.finish_reads();
        self.check_transfer_target();
    }

    /// On a leader, appends the entry that will settle the change at `change`, which has just taken effect.
    fn begin_settling(&mut self, change: LogIndex) {
        if !self.is_leader() {
            return;
        }
        self.settled = self.settled().min(change.previous());
        let by = self.append_own(Proposal::NOOP).index;
        if let Role::Leader(leader) = &mut self.role {
            leader.settling = Some(by);
        }
    }

    /// The index up to which all changes of membership are settled. If this node does not lead, this is as of
    /// the time when it last led.
    pub(crate) fn settled(&self) -> LogIndex {
        let is_all_settled = self.role.as_leader().is_some_and(|leader| leader.settling.is_none());
        if is_all_settled { self.log.applying() } else { self.settled }
    }

    /// The commit index has advanced. Checks whether this settles the latest changes.
    pub(crate) fn finish_settling(&mut self) {
        let committed = self.log.committed();
        let Role::Leader(leader) = &mut self.role else { return };
        if leader.settling.take_if(|by| *by <= committed).is_none() {
            return;
        }
        // §6: a leader that is not part of the new configuration steps down once that is committed.
        if !self.membership.voters.contains(self.id) {
            info!(self.logger, # "election", "no longer a voter, and the new voters know it -> step down");
            self.announce_commit();
            self.name_successor();
            self.become_follower(self.term, None);
        }
    }

    /// Makes the leader leave a joint configuration as soon as the change into it is applied. Returns whether
    /// that was due.
    ///
    /// This is checked whenever something is applied or committed. So it does not depend on the leader that
    /// has made the change: if that fails, the next one does it.
    pub(crate) fn leave_joint_if_due(&mut self) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        let is_due = self.membership.auto_leave
            && self.membership.voters.is_joint()
            && !self.is_changing_membership()
            && self.log.committed() >= leader.first_of_term;
        if is_due {
            debug!(self.logger, "the joint configuration is in force -> leave it");
            // Without a base, raft-rs sees no data in this entry, so its programs expect no context.
            let data = ConfChange::leave_joint().to_data();
            self.append_own(Proposal { kind: EntryKind::ConfChange, context: Context::NONE, data });
        }
        is_due
    }
}
