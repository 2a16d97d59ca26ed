//! Proposing and applying membership changes (§6; thesis §4).
//!
//! Deviation: in the paper, a change takes effect when it is appended. Here, as in etcd and raft-rs, it takes
//! effect when it is **applied**, that is, when a `Ready` dispatches the committed entry. This is equally
//! safe under two conditions: the log has at most one unapplied change, and a node with a committed but
//! unapplied change does not campaign.
//!
//! A change is not complete just because the leader has applied it. If the leader crashes at that point,
//! other nodes may still use the old membership, and wait for servers that have been shut down. A change is
//! complete once it is **settled**: after applying it, the leader appends one more entry, and the new voters
//! commit that entry. Every append carrying that entry also carries a commit index that covers the change,
//! and followers persist both together. A majority of the new voters then has the new membership on disk.
//! Every majority therefore includes such a node, which can start an election. If a candidate has a longer log but does
//! not know that the change is committed, that node rejects the vote request and informs the candidate of the commit.
//!
//! `docs/design.md` discusses the alternatives.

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
        // Until it commits an entry in its term, a leader cannot know whether an earlier leader's change is
        // committed. Two competing changes with disjoint majorities would cause split brain (thesis §4.1).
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
        // Include the current membership as `base`, from which nodes that join with empty storage learn the
        // members.
        let data = ConfChange { base: Some(Box::new(self.membership.clone())), ..change.clone() }.to_data();
        let proposal = Proposal { kind: EntryKind::ConfChange, context, data };
        let size = proposal.size();
        let max = self.config.max_payload_bytes();
        if size > max {
            return Err(ConfChangeError::TooLarge { size, max });
        }
        let id = self.append_own(proposal);
        // Two concurrent membership changes could be committed by disjoint majorities.
        debug_assert!(
            self.is_changing_membership(),
            "pending membership change {id} does not block further changes"
        );
        Ok(id)
    }

    /// Handles a membership change forwarded by another Raft implementation. Quorate followers reject changes
    /// instead of forwarding them, because they could not track the outcome.
    pub(crate) fn on_forwarded_change(&mut self, from: NodeId, proposal: &Proposal) {
        let Some(change) = ConfChange::from_data(&proposal.data) else {
            self.ignore(from, "propose", "malformed membership change");
            return;
        };
        if let Err(error) = self.propose_conf_change(proposal.context.clone(), &change) {
            debug!(self.logger, "{error} -> reject membership change from {from}");
        }
    }

    /// The index that must be applied before the leader may propose a change: the latest change in the log or
    /// the last entry from earlier terms, whichever is higher.
    fn change_barrier(&self, leader: &Leader) -> LogIndex {
        self.log.latest_change().max(leader.first_of_term.previous())
    }

    /// Whether this node is a leader that waits for a change to be applied.
    pub(crate) fn is_changing_membership(&self) -> bool {
        self.role.as_leader().is_some_and(|leader| self.change_barrier(leader) > self.log.applied())
    }

    /// Whether this node is not a voter, or has a pending membership change that may remove it.
    ///
    /// Other nodes may already have applied the removal and dropped this node's address. As leader, this node
    /// would then never learn that the change is committed or settled, while its heartbeats suppress
    /// elections. Such a leader therefore runs CheckQuorum even if that is disabled.
    pub(crate) fn may_be_removed(&self) -> bool {
        !self.membership.voters.contains(self.id) || self.log.latest_change() > self.log.applying()
    }

    /// Rejects the leader of `term` if this node is the sole voter of its own cluster, and so cannot have
    /// another leader.
    pub(crate) fn require_same_cluster(&self, leader: NodeId, term: Term) -> Result<(), StepError> {
        let is_alone =
            self.vote == Some(self.id) && self.membership.voters.is_quorum(|voter| voter == self.id);
        let may_have_changed = self.log.latest_change() > self.log.applying()
            || self.log.is_restoring()
            || self.has_lost_entries();
        if !is_alone || may_have_changed {
            return Ok(());
        }
        // The sender may be a removed voter that was leader in any term up to the current one, so tolerate it
        // if the log has a membership change. If only the snapshot could contain the removal, tolerate older
        // terms but reject the current one: this node does not need that leader to make progress.
        let has_no_change = self.log.latest_change() == LogIndex::ZERO;
        let has_no_snapshot = self.log.stored_state()?.snapshot_index == LogIndex::ZERO;
        if term > self.term || (has_no_change && (term == self.term || has_no_snapshot)) {
            return Err(StepError::OtherCluster { from: leader });
        }
        Ok(())
    }

    /// Applies the committed membership change in `entry`. Called for each change, in log order.
    pub(crate) fn apply_conf_change(&mut self, entry: &Entry) -> Result<AppliedConfChange, UsageError> {
        debug_assert!(
            !self.log.is_restoring(),
            "entry {} would overwrite the membership of a pending snapshot",
            entry.id
        );
        let applied = self.membership.after_committed(entry)?;
        match &applied.result {
            Ok(membership) => {
                debug!(self.logger, "membership change is committed -> apply it"; "membership" => %membership);
                self.put_in_effect(membership.clone(), entry.id.index);
            }
            Err(ChangeError::NotBootstrapped) => error!(
                self.logger,
                "this node can never become leader: it joined a raft-rs cluster with empty storage, so it \
                 does not know the members; start it with the initial members in storage"
            ),
            Err(_) => {}
        }
        Ok(applied)
    }

    /// Starts tracking new members, and stops tracking removed ones.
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
            "tracked followers do not match membership {membership}"
        );
    }

    /// Switches to the membership as of `index`, and re-evaluates everything that is waiting for a quorum.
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

    /// The index up to which all membership changes are settled. On a non-leader, the value from when it was
    /// last leader.
    pub(crate) fn settled(&self) -> LogIndex {
        let is_all_settled = self.role.as_leader().is_some_and(|leader| leader.settling.is_none());
        if is_all_settled { self.log.applying() } else { self.settled }
    }

    /// Checks whether the new commit index settles the latest membership changes.
    pub(crate) fn finish_settling(&mut self) {
        let committed = self.log.committed();
        let Role::Leader(leader) = &mut self.role else { return };
        if leader.settling.take_if(|by| *by <= committed).is_none() {
            return;
        }
        // §6: a leader that is not part of the new configuration steps down once that is committed.
        if !self.membership.voters.contains(self.id) {
            info!(self.logger, # "election", "stepping down: this node is no longer a voter, and the new voters know it");
            self.announce_commit();
            self.name_successor();
            self.become_follower(self.term, None);
        }
    }

    /// Proposes leaving an auto-leave joint configuration once it is applied. Returns whether it did so.
    ///
    /// This runs on every commit and apply, so if the leader that proposed the change fails, its successor
    /// completes the transition.
    pub(crate) fn leave_joint_if_due(&mut self) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        let is_due = self.membership.auto_leave
            && self.membership.voters.is_joint()
            && !self.is_changing_membership()
            && self.log.committed() >= leader.first_of_term;
        if is_due {
            debug!(self.logger, "joint configuration is applied -> leave it");
            // Omit the base, so that raft-rs sees an empty entry. raft-rs applications do not expect a
            // context in an empty entry.
            let data = ConfChange::leave_joint().to_data();
            self.append_own(Proposal { kind: EntryKind::ConfChange, context: Context::NONE, data });
        }
        is_due
    }
}
