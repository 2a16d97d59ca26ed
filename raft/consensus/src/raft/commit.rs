//! Committing entries: an entry is committed when a quorum has it on disk (§5.3, §5.4.2).

use slog::debug;

use super::{Raft, role::Role};
use crate::types::LogIndex;

impl Raft {
    /// Advances the leader's commit index after a replica has persisted the log up to `reached`.
    #[inline]
    pub(crate) fn advance_commit(&mut self, reached: LogIndex) {
        let last = self.log.last_index();
        debug_assert!(reached <= last, "a replica has entry {reached}, but the leader's log ends at {last}");
        // Fast path: acknowledgments from the slowest follower are usually for entries that are already
        // committed.
        if self.is_leader() && reached > self.log.committed() {
            self.count_copies();
        }
    }

    // Keeping this and `RawNode::verify_and_count_write` out of line saves 2% of the instructions for a
    // single entry.
    #[inline(never)]
    fn count_copies(&mut self) {
        let Role::Leader(leader) = &mut self.role else { return };
        let id = self.id;
        let own = self.log.durable();
        let before = self.log.committed();
        // Fast path: the leader usually persists a new entry before any follower does. Its own copy is not a
        // majority unless there is only one voter.
        let is_first = leader.progress.iter().all(|(_, progress)| progress.matched <= before);
        if is_first && self.membership.voters.incoming.majority() > 1 {
            return;
        }
        // Like any other replica, the leader counts only its durable entries.
        let held_by = |node| {
            if node == id { own.0 } else { leader.progress.of(node).map_or(0, |progress| progress.matched.0) }
        };
        let held = LogIndex(self.membership.voters.quorum_value(held_by));
        // §5.4.2: only entries from the leader's own term are committed by counting replicas. Earlier entries
        // are committed indirectly.
        if held <= before || held < leader.first_of_term {
            return;
        }
        debug_assert!(
            self.log.term(held).is_ok_and(|term| term == Some(self.term)),
            "committing entry {held}, which is not from current term {}",
            self.term
        );
        self.log.commit_to(held);
        self.release_uncommitted_bytes();
        debug!(self.logger, "a quorum holds entry {held} -> commit"; "term" => %self.term);
        self.begin_early_reads();
        self.leave_joint_if_due();
        self.finish_settling();
    }

    /// Advances the applied index to `index`. Returns whether this produced new work.
    #[inline]
    pub(crate) fn on_applied(&mut self, index: LogIndex) -> bool {
        self.log.on_applied(index);
        self.leave_joint_if_due() || self.log.has_applicable() || self.log.has_restore()
    }

    /// Whether a write to the log or the vote is in flight. Other writes trigger nothing when they complete.
    #[inline]
    pub(crate) fn awaits_write(&self) -> bool {
        self.log.has_writes_in_progress() || self.vote_write.is_some()
    }

    /// Marks all writes up to `number` as durable. Returns whether this produced new work.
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
