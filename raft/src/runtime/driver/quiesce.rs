//! Decides whether a node is idle, so that it may quiesce, and whether a follower misses its leader's heartbeats.

use super::Driver;
use crate::consensus::{LogIndex, NodeId, StateRole, Term};

impl Driver {
    /// Returns whether the node is idle: it has no work, and no client or operator waits for it.
    pub(crate) fn can_quiesce(&self) -> bool {
        self.unanswered.queries == 0 && self.can_stay_quiesced()
    }

    /// Like [`can_quiesce`](Self::can_quiesce), but ignores the queries that the applier has. It answers them without the
    /// loop, so they need not wake the node.
    pub(crate) fn can_stay_quiesced(&self) -> bool {
        let is_awaited = self.waiting_proposals() + self.queries.len() + self.waiting_exports() > 0;
        let is_working = self.has_work()
            || self.pending_writes.len() > 0
            || !self.write_jobs.is_empty()
            || !self.apply_jobs.is_empty()
            || self.applied != self.handed_out.index
            || self.pause.is_some()
            || (self.compaction.is_discard_due() && self.failure.is_none())
            || self.compaction.awaits_retry()
            || self.snapshot_task.is_some()
            || self.compaction.is_in_progress();
        !is_awaited
            && !is_working
            && !self.disk_full.is_short()
            && self.membership_changes.is_idle()
            && self.raw.can_quiesce(|node| self.is_silent(node))
    }

    /// Returns the term of an idle node and the last entry of its log, which is committed.
    pub(crate) fn position(&self) -> (Term, LogIndex) {
        let hard_state = self.raw.hard_state();
        (hard_state.term, hard_state.commit)
    }

    /// Returns whether nothing has arrived from `node` for an election timeout. A leader does not wait for such a node
    /// before it quiesces.
    pub(crate) fn is_silent(&self, node: NodeId) -> bool {
        self.last_contact
            .last(node)
            .is_none_or(|heard| self.counters.ticks > heard + self.last_contact.election_ticks)
    }

    /// Returns whether this node is not the leader and has missed some heartbeats.
    pub(crate) fn misses_its_leader(&self) -> bool {
        if self.raw.role() == StateRole::Leader {
            return false;
        }
        let heard = self.raw.leader().and_then(|leader| self.last_contact.last(leader));
        let since = heard.unwrap_or_default().max(self.last_contact.leadership_since);
        // The news that the leader has quiesced arrives up to one interval after a heartbeat was due, and later if the
        // delay of the network varies. A follower that gave up before that would wake the leader each time.
        let timeout = (3 * self.last_contact.heartbeat_ticks).max(self.last_contact.election_ticks / 3);
        self.counters.ticks > since + timeout
    }

    /// Returns the election timeout in ticks. A leader quiesces when it has been idle for that long. It is also the
    /// maximum number of missed ticks that a follower catches up on after it has woken up.
    pub(crate) const fn election_ticks(&self) -> u64 {
        self.last_contact.election_ticks
    }

    /// Makes up for ticks that the node has missed, so that it votes and starts an election as early as if it
    /// had been awake. Stops when the node starts an election, because the other nodes have to receive its messages
    /// first.
    pub(crate) fn catch_up(&mut self, ticks: u64) {
        for _ in 0..ticks {
            if self.raw.role() != StateRole::Follower {
                break;
            }
            self.raw.tick();
        }
    }
}
