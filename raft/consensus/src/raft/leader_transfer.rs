//! Leadership transfer (thesis §3.10).
//!
//! The code is in protocol order: a transfer is requested, the target catches up, it receives `TimeoutNow`,
//! and the outcome is reported.

use slog::{debug, info};

use super::{Raft, role::Role};
use crate::{
    error::TransferError,
    message::Message,
    ready::{Transfer, TransferOutcome},
    types::{LogIndex, NodeId, Tick},
};

/// A leadership transfer in progress.
pub(crate) struct PendingTransfer {
    pub(crate) to: NodeId,
    /// The index at which the target counts as nearly caught up. From then on, the leader rejects new
    /// proposals so that the target can catch up fully.
    catch_up: LogIndex,
    /// Whether the leader is rejecting new proposals.
    pub(crate) is_closing: bool,
    /// When the transfer started.
    since: Tick,
}

impl Raft {
    /// Starts a leadership transfer to `to`, canceling any other transfer in progress. Passing the leader's
    /// own ID only cancels. A follower may pass its own ID to request leadership.
    pub(crate) fn transfer_leader(&mut self, to: NodeId) -> Result<(), TransferError> {
        let id = self.id;
        let last = self.log.last_index();
        let known_leader = self.leader();
        let Role::Leader(leader) = &mut self.role else {
            return match known_leader {
                Some(leader) if to == id => {
                    self.send(leader, Message::TransferRequest);
                    Ok(())
                }
                leader => Err(TransferError::NotLeader { leader }),
            };
        };
        if to == id {
            let is_in_progress = leader.transfer.is_some();
            self.abort_transfer(TransferOutcome::Cancelled);
            return if is_in_progress { Ok(()) } else { Err(TransferError::AlreadyLeader) };
        }
        if !self.membership.voters.contains(to) || leader.progress.of(to).is_none() {
            return Err(TransferError::NotVoter { to });
        }
        if leader.transfer_target() == Some(to) {
            return Err(TransferError::InProgress { to });
        }
        self.abort_transfer(TransferOutcome::Cancelled);
        debug!(self.logger, "transferring leadership to {to} -> replicate up to {last}");
        let Role::Leader(leader) = &mut self.role else { return Ok(()) };
        leader.transfer = Some(PendingTransfer { to, catch_up: last, is_closing: false, since: self.now });
        self.advance_transfer();
        Ok(())
    }

    /// Handles a follower's request for leadership.
    pub(crate) fn on_transfer_request(&mut self, from: NodeId) {
        if let Err(error) = self.transfer_leader(from) {
            debug!(self.logger, "{error} -> reject leadership transfer to {from}");
        }
    }

    /// Advances a transfer as the target acknowledges entries. Once the target has nearly caught up, the
    /// leader rejects new proposals. Once it has the whole log, the leader sends `TimeoutNow`.
    ///
    /// Clients can thus keep writing while a lagging target catches up, and are blocked only for the last
    /// entries.
    pub(crate) fn advance_transfer(&mut self) {
        let last = self.log.last_index();
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(transfer) = &mut leader.transfer else { return };
        let to = transfer.to;
        let matched = leader.progress.of(to).map_or(LogIndex::ZERO, |progress| progress.matched);
        debug_assert!(
            matched <= last,
            "match index {matched} of {to} is beyond the leader's last index {last}"
        );
        debug_assert!(
            transfer.catch_up <= last,
            "catch-up index {} for {to} is beyond last index {last}",
            transfer.catch_up
        );
        transfer.is_closing |= matched >= transfer.catch_up;
        if matched == last {
            leader.has_sent_timeout_now = true;
            debug!(self.logger, "{to} has the whole log -> tell it to campaign");
            self.send(to, Message::TimeoutNow);
        }
    }

    /// Thesis §4.2.2: tells a voter with the whole log to campaign, before a removed leader steps down. If
    /// that fails, the election timeouts apply as usual.
    pub(crate) fn name_successor(&mut self) {
        let Role::Leader(leader) = &self.role else { return };
        let matched = |node| leader.progress.of(node).map(|progress| progress.matched);
        let successor =
            self.membership.voters.nodes().find(|node| matched(*node) == Some(self.log.last_index()));
        if let Some(to) = successor {
            self.send(to, Message::TimeoutNow);
        }
    }

    /// Handles the leader's request to start an election immediately.
    pub(crate) fn on_timeout_now(&mut self, from: NodeId) {
        match self.campaign_for_transfer() {
            Ok(()) => {
                info!(self.logger, # "election", "starting an election: {from} is transferring leadership to this node");
            }
            Err(error) => debug!(self.logger, "{error} -> do not take leadership from {from}"),
        }
    }

    /// Aborts a transfer that takes longer than an election timeout.
    pub(crate) fn tick_transfer(&mut self) {
        let Some(transfer) = self.role.as_leader().and_then(|leader| leader.transfer.as_ref()) else {
            return;
        };
        if self.now >= transfer.since + self.config.election_ticks {
            self.abort_transfer(TransferOutcome::TimedOut);
        }
    }

    /// Aborts a transfer if a membership change removed the target from the voters.
    pub(crate) fn check_transfer_target(&mut self) {
        let Role::Leader(leader) = &self.role else { return };
        let is_voter = |node| self.membership.voters.contains(node);
        if leader.transfer_target().is_some_and(|to| !is_voter(to)) {
            self.abort_transfer(TransferOutcome::NotVoter);
        }
    }

    fn abort_transfer(&mut self, outcome: TransferOutcome) {
        let Role::Leader(leader) = &mut self.role else { return };
        if let Some(PendingTransfer { to, .. }) = leader.transfer.take() {
            debug!(self.logger, "leadership transfer to {to} aborted: {outcome} -> remain leader");
            self.transfers.push(Transfer { to, outcome });
        }
    }

    /// Reports the transfer's outcome once this node has stepped down and learned who the new leader is.
    pub(crate) fn conclude_transfer(&mut self) {
        let (Some(awaited_transfer), Some(leader)) = (&self.awaited_transfer, self.leader()) else { return };
        let to = awaited_transfer.to;
        debug_assert!(to != self.id, "{to} has transferred leadership to itself");
        let outcome = if leader == to { TransferOutcome::Done } else { TransferOutcome::OtherLeader(leader) };
        self.awaited_transfer = None;
        self.transfers.push(Transfer { to, outcome });
    }

    /// Times out a transfer if this node stepped down and no new leader has emerged.
    pub(crate) fn tick_awaited_transfer(&mut self) {
        let Some(PendingTransfer { to, since, .. }) = self.awaited_transfer else { return };
        debug_assert!(
            !self.is_leader(),
            "leader is still awaiting the outcome of an earlier transfer to {to}"
        );
        debug_assert!(
            since <= self.now,
            "transfer to {to} started in the future: {since:?} > {:?}",
            self.now
        );
        if self.now > since + self.config.election_ticks.saturating_mul(2) {
            self.awaited_transfer = None;
            self.transfers.push(Transfer { to, outcome: TransferOutcome::TimedOut });
        }
    }
}
