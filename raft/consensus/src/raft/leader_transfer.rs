//! Transfer of leadership (thesis §3.10).
//!
//! This file follows the order of events: a transfer is requested, the target catches up, it receives the
//! message to start an election, and the outcome is reported.

use slog::{debug, info};

use super::{Raft, role::Role};
use crate::{
    error::TransferError,
    message::Message,
    ready::{Transfer, TransferOutcome},
    types::{LogIndex, NodeId, Tick},
};

/// A transfer that is in progress.
pub(crate) struct PendingTransfer {
    pub(crate) to: NodeId,
    /// When the target has this entry, it has nearly caught up. From then on the leader refuses new
    /// proposals, until the target has the rest too.
    catch_up: LogIndex,
    /// Whether the leader refuses new proposals.
    pub(crate) is_closing: bool,
    /// When the transfer has begun.
    since: Tick,
}

impl Raft {
    /// Starts a transfer to `to`, and cancels another one that is in progress. If the leader names itself,
    /// the transfer is only cancelled. A follower can ask its leader for a transfer to itself.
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
            let is_under_way = leader.transfer.is_some();
            self.abort_transfer(TransferOutcome::Cancelled);
            return if is_under_way { Ok(()) } else { Err(TransferError::AlreadyLeader) };
        }
        if !self.membership.voters.contains(to) || leader.progress.of(to).is_none() {
            return Err(TransferError::NotVoter { to });
        }
        if leader.transfer_target() == Some(to) {
            return Err(TransferError::InProgress { to });
        }
        self.abort_transfer(TransferOutcome::Cancelled);
        debug!(self.logger, "leadership is to go to {to} -> bring it up to {last}");
        let Role::Leader(leader) = &mut self.role else { return Ok(()) };
        leader.transfer = Some(PendingTransfer { to, catch_up: last, is_closing: false, since: self.now });
        self.advance_transfer();
        Ok(())
    }

    /// A follower asks for leadership.
    pub(crate) fn on_transfer_request(&mut self, from: NodeId) {
        if let Err(error) = self.transfer_leader(from) {
            debug!(self.logger, "{error} -> refuse to hand over to {from}");
        }
    }

    /// Continues a transfer when the target has acknowledged more entries. If it has nearly caught up, the
    /// leader refuses new proposals. If it has the whole log, the leader tells it to start an election.
    ///
    /// So clients can go on writing while a target that is far behind catches up. They only wait for the last
    /// entries.
    pub(crate) fn advance_transfer(&mut self) {
        let last = self.log.last_index();
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(transfer) = &mut leader.transfer else { return };
        let to = transfer.to;
        let matched = leader.progress.of(to).map_or(LogIndex::ZERO, |progress| progress.matched);
        debug_assert!(
            matched <= last,
            "{to} has everything up to {matched}, and the leader's log ends at {last}"
        );
        debug_assert!(
            transfer.catch_up <= last,
            "{to} waits for {}, and the log ends at {last}",
            transfer.catch_up
        );
        transfer.is_closing |= matched >= transfer.catch_up;
        if matched == last {
            leader.has_sent_timeout_now = true;
            debug!(self.logger, "{to} has the whole log -> let it stand for election");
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

    /// The leader tells this node to start an election now.
    pub(crate) fn on_timeout_now(&mut self, from: NodeId) {
        match self.campaign_for_transfer() {
            Ok(()) => info!(self.logger, # "election", "{from} hands leadership over -> stand for election"),
            Err(error) => debug!(self.logger, "{error} -> do not take leadership from {from}"),
        }
    }

    /// Gives a transfer up that has taken longer than an election timeout.
    pub(crate) fn tick_transfer(&mut self) {
        let Some(transfer) = self.role.as_leader().and_then(|leader| leader.transfer.as_ref()) else {
            return;
        };
        if self.now >= transfer.since + self.config.election_ticks {
            self.abort_transfer(TransferOutcome::TimedOut);
        }
    }

    /// Cancels a transfer if the target has lost its vote by a change of membership.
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
            debug!(self.logger, "handing over to {to} ended: {outcome} -> go on leading");
            self.transfers.push(Transfer { to, outcome });
        }
    }

    /// After this node has stepped down for a transfer, there is a leader again. Reports whether it is the
    /// target.
    pub(crate) fn conclude_transfer(&mut self) {
        let (Some(awaited_transfer), Some(leader)) = (&self.awaited_transfer, self.leader()) else { return };
        let to = awaited_transfer.to;
        debug_assert!(to != self.id, "{to} has transferred leadership to itself");
        let outcome = if leader == to { TransferOutcome::Done } else { TransferOutcome::OtherLeader(leader) };
        self.awaited_transfer = None;
        self.transfers.push(Transfer { to, outcome });
    }

    /// Gives up waiting for the outcome of a transfer if there is still no leader after a while.
    pub(crate) fn tick_awaited_transfer(&mut self) {
        let Some(PendingTransfer { to, since, .. }) = self.awaited_transfer else { return };
        debug_assert!(!self.is_leader(), "the leader waits to hear whether {to} leads");
        debug_assert!(since <= self.now, "the transfer to {to} began at {since:?}, and it is {:?}", self.now);
        if self.now > since + self.config.election_ticks.saturating_mul(2) {
            self.awaited_transfer = None;
            self.transfers.push(Transfer { to, outcome: TransferOutcome::TimedOut });
        }
    }
}
