//! Transfers leadership: when an operator asks for it, before a leader stops, and when its state on disk hangs (thesis
//! §3.10).

use std::sync::atomic::Ordering;

use rand::{SeedableRng as _, seq::IndexedRandom as _};
use rand_pcg::Pcg64;
use slog::{debug, info, warn};

use super::Driver;
use crate::{
    consensus::{LogIndex, NodeId, StateRole, Transfer, TransferError, TransferOutcome},
    runtime::request::{
        completion::Completion,
        outcome::{Outcome, Refusal, RefusalReason},
    },
};

/// The time, in election timeouts, for which a leader's state machine may make no progress although it has work.
const STALL_TIMEOUTS: u64 = 5;

/// A leader's state machine that has work, and has not finished any of it for some ticks.
pub(crate) struct ApplyStall {
    /// The tick in which this began.
    since: u64,
    /// The last entry that was applied then.
    reached: u64,
}

impl Driver {
    /// Transfers leadership if the state machine hangs on a thread of its own, while the heartbeats go on. No other
    /// node would start an election, although this one can answer no client.
    pub(super) fn tick_apply_stall(&mut self) {
        let (now, reached) = (self.counters.ticks, self.reached.load(Ordering::Relaxed));
        let has_work = reached < self.handed_out.index.0 || self.unanswered.queries > 0;
        // A state machine that has failed does not hang, and its server finds a successor that has not failed.
        if self.failure.is_some() || !has_work || self.raw.role() != StateRole::Leader {
            self.apply_stall = None;
            return;
        }
        let stall = self.apply_stall.take().filter(|stall| stall.reached == reached);
        let since = self
            .apply_stall
            .insert(stall.unwrap_or_else(|| Box::new(ApplyStall { since: now, reached })))
            .since;
        let (ticks, timeout) = (now - since, STALL_TIMEOUTS * self.election_ticks());
        if ticks == 0 || !ticks.is_multiple_of(timeout) {
            return;
        }
        // The state machine of the successor may hang too, so do not choose the same one each time.
        let successors = self.successors();
        let mut chance = Pcg64::seed_from_u64(self.raw.hard_state().term.0.rotate_left(32) ^ now);
        if let Some(&(to, _)) = successors.choose(&mut chance)
            && self.raw.transfer_leader(to).is_ok()
        {
            warn!(
                self.logger,
                "the state machine has made no progress for {ticks} ticks -> transfer leadership to {to}; check its disk, \
                 and whether a command takes this long"
            );
        }
    }

    /// Transfers leadership to `to` for a client: see
    /// [`Handle::transfer_leader`](crate::runtime::Handle::transfer_leader).
    pub(crate) fn transfer_leader(&mut self, to: NodeId, mut completion: Completion<()>) {
        let leader = self.raw.leader();
        if leader == Some(to) {
            if self.raw.role() == StateRole::Leader && self.raw.transfer_leader(to).is_ok() {
                debug!(self.logger, "asked to stay the leader -> cancel the transfer of leadership");
            }
            return completion.complete(Outcome::Applied(()));
        }
        // A follower could forward the request to the leader, but would never learn the result. So it refuses.
        let begun = if self.raw.role() == StateRole::Leader {
            self.raw.transfer_leader(to)
        } else {
            Err(TransferError::NotLeader { leader })
        };
        match begun {
            Ok(()) => {
                completion.mark_in_doubt();
                self.membership_changes.transfers.push((to, completion));
            }
            Err(error) => completion.complete(Outcome::NotAccepted(Refusal::of_transfer(error, leader))),
        }
    }

    /// Handles the end of a transfer.
    pub(crate) fn on_transfer(&mut self, transfer: Transfer) {
        let leader = self.raw.leader();
        // If this node is stopping, it does not wait any longer. A cancelled transfer does not count, because
        // `begin_stop` may have replaced it with a transfer to another node.
        self.membership_changes.is_handing_over &= transfer.outcome == TransferOutcome::Cancelled;
        // If there are several transfers to the same target, the oldest one has ended.
        let transfers = &mut self.membership_changes.transfers;
        let ended =
            transfers.iter().position(|(to, _)| *to == transfer.to).map(|index| transfers.remove(index));
        if let Some((_, completion)) = ended {
            completion.complete(match transfer.outcome {
                TransferOutcome::Done => Outcome::Applied(()),
                outcome @ (TransferOutcome::TimedOut
                | TransferOutcome::NotVoter
                | TransferOutcome::OtherLeader(_)
                | TransferOutcome::Cancelled) => {
                    Outcome::refused(RefusalReason::NotTransferred(outcome), leader)
                }
            });
        }
    }

    /// Prepares to stop. A leader begins to transfer its leadership to the voter that has most of its log. Continue to
    /// drive the node until [`may_stop`](Self::may_stop) returns `true`.
    pub(crate) fn begin_stop(&mut self) {
        if !self.is_stopping() {
            let timeout = u64::from(self.options.stop_transfer_ticks);
            self.membership_changes.stop_deadline = Some(self.counters.ticks + timeout);
            self.hand_over();
        }
    }

    /// Returns whether [`begin_stop`](Self::begin_stop) was called.
    pub(crate) const fn is_stopping(&self) -> bool {
        self.membership_changes.stop_deadline.is_some()
    }

    /// Transfers the leadership of a node that is stopping, if there is a successor.
    pub(super) fn hand_over(&mut self) {
        self.membership_changes.is_handing_over = false;
        let Some(to) = self.successor().filter(|_| self.options.stop_transfer_ticks > 0) else { return };
        match self.raw.transfer_leader(to) {
            Ok(()) | Err(TransferError::InProgress { .. }) => {
                info!(self.logger, # "election", "transferring leadership to {to} before this node stops");
                self.membership_changes.is_handing_over = true;
            }
            Err(error) => debug!(self.logger, "{error} -> stop without transferring leadership"),
        }
    }

    /// Returns whether the node can stop now, after [`begin_stop`](Self::begin_stop): it has transferred its leadership and
    /// answered its clients, or the time for that is over. Without a leader, it does not wait for their answers.
    #[must_use]
    pub(crate) fn may_stop(&self) -> bool {
        let Some(deadline) = self.membership_changes.stop_deadline else { return false };
        let is_drained = self.waiting_proposals() + self.queries.len() == 0 || self.raw.leader().is_none();
        self.counters.ticks >= deadline || (is_drained && !self.membership_changes.is_handing_over)
    }

    /// Returns the voter with most of this leader's log, if there is another voter that is reachable.
    fn successor(&self) -> Option<NodeId> {
        self.successors().into_iter().max_by_key(|(_, matched)| *matched).map(|(node, _)| node)
    }

    /// Returns the other voters that have answered this leader recently, and how much of its log each of them has.
    pub(crate) fn successors(&self) -> Vec<(NodeId, LogIndex)> {
        let status = self.raw.status();
        // Each check for a quorum clears `recent_active`. Until the next answers arrive, use the time of the last message.
        let has_answers = status.progress.iter().any(|(_, progress)| progress.recent_active);
        let since = self.counters.ticks.saturating_sub(self.election_ticks());
        let voters = status.progress.iter().filter(|(node, progress)| {
            let was_heard = || self.last_contact.last(*node).is_some_and(|heard| heard >= since);
            let is_active = if has_answers { progress.recent_active } else { was_heard() };
            status.membership.voters.incoming.contains(*node)
                && is_active
                && !self.last_contact.is_down(*node)
        });
        voters.map(|(node, progress)| (*node, progress.matched)).collect()
    }
}
