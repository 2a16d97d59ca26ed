//! Committing entries: an entry is committed when a quorum has it on disk (§5.3, §5.4.2).

use slog::debug;

use super::{Raft, role::Role};
use crate::types::LogIndex;

impl Raft {
    /// Advances the leader's commit index, now that one more copy of the log is durable up to `reached`.
    #[inline]
    pub(crate) fn advance_commit(&mut self, reached: LogIndex) {
        let last = self.log.last_index();
        debug_assert!(reached <= last, "a copy has entry {reached}, and the leader's log ends at {last}");
        // Usually this acknowledgement comes from the slowest follower, and the entry is already committed.
        // Then there is nothing to do.
        if self.is_leader() && reached > self.log.committed() {
            self.count_copies();
        }
    }

    // Kept out of its callers, as `RawNode::verify_and_count_write` is. The two save 2 % of the instructions
    // for a single entry.
    #[inline(never)]
    fn count_copies(&mut self) {
        let Role::Leader(leader) = &mut self.role else { return };
        let id = self.id;
        let own = self.log.durable();
        let before = self.log.committed();
        // Usually the leader's own disk is the first that has a new entry. A single copy is no majority,
        // unless there is only one voter.
        let is_first = leader.progress.iter().all(|(_, progress)| progress.matched <= before);
        if is_first && self.membership.voters.incoming.majority() > 1 {
            return;
        }
        // The leader counts as one copy. As for the others, only what is on its disk counts.
        let held_by = |node| {
            if node == id { own.0 } else { leader.progress.of(node).map_or(0, |progress| progress.matched.0) }
        };
        let held = LogIndex(self.membership.voters.quorum_value(held_by));
        // §5.4.2: only entries of the leader's own term are committed by counting copies. Earlier entries are
        // committed together with them.
        if held <= before || held < leader.first_of_term {
            return;
        }
        debug_assert!(
            self.log.term(held).is_ok_and(|term| term == Some(self.term)),
            "entry {held} is committed in term {}, and is not of this term",
            self.term
        );
        self.log.commit_to(held);
        self.release_uncommitted_bytes();
        debug!(self.logger, "a quorum holds entry {held} -> commit"; "term" => %self.term);
        self.begin_early_reads();
        self.leave_joint_if_due();
        self.finish_settling();
    }

    /// The state machine has applied all entries up to `index`. Returns whether this has produced new work.
    #[inline]
    pub(crate) fn on_applied(&mut self, index: LogIndex) -> bool {
        self.log.on_applied(index);
        self.leave_joint_if_due() || self.log.has_applicable() || self.log.has_restore()
    }

    /// Whether a write is in progress that changes the log or the vote. Other writes have no consequences.
    #[inline]
    pub(crate) fn awaits_write(&self) -> bool {
        self.log.has_writes_in_progress() || self.vote_write.is_some()
    }

    /// The write with this number is durable, and so are all earlier ones. Returns whether this has produced
    /// new work.
    #[inline]
    pub(crate) fn on_persisted(&mut self, number: u64) -> bool {
        let is_more_durable = self.log.on_persisted(number);
        let is_vote_durable = self.on_vote_persisted(number);
        let before = self.log.committed();
        if is_more_durable {
            self.advance_commit(self.log.durable());
            self.release_uncommitted_bytes();
        }
        is_vote_durable
            || self.log.committed() > before
            || self.log.has_applicable()
            || self.log.has_restore()
    }
}
