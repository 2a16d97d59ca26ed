//! Handles the client requests, transport reports and rare [`Control`] events that reach a driver between its turns.
//! Peer messages and the routine reports of the writer and the applier are handled elsewhere.

use std::time::Duration;

use super::{
    Driver, membership::MembershipChange, proposals::Proposal, reads::Read, transfers::TransferReason,
};
use crate::{
    consensus::{LogIndex, NodeId, SnapshotStatus, StateRole},
    fetcher::FetchReport,
    group::GroupId,
    request::{
        outcome::{Outcome, RejectionReason},
        ticket::Completion,
    },
    snapshotter::SnapshotMade,
};

/// A client request. See the methods of [`Handle`](crate::Handle).
pub(crate) enum Request {
    /// Commands with one outcome, as from [`Handle::propose_all`](crate::Handle::propose_all).
    Propose(Proposal),
    /// Independent commands that share a batch, each from one call of [`Handle::propose`](crate::Handle::propose).
    ProposeEach(Proposal),
    Read(Read),
    ChangeMembership(Box<MembershipChange>),
    TransferLeader(NodeId, Completion<()>),
    Snapshot(Completion<LogIndex>),
    /// For a [server](super::server).
    Pause(Duration, Completion<LogIndex>),
}

/// A report from the transport, which may be dropped. See [`Inbox`](crate::transport::Inbox).
#[derive(Clone, Copy)]
pub(crate) enum TransportReport {
    Unreachable(NodeId),
    Down(NodeId),
    Snapshot(NodeId, SnapshotStatus),
}

/// Rare events that must not be lost.
pub(crate) enum Control {
    /// Start an election now.
    Campaign,
    SnapshotMade(Box<SnapshotMade>),
    Fetched(FetchReport),
    /// The state machine's background sync completed.
    Synced,
    /// Take a snapshot, because only this node's entries prevent the shared log from deleting old segments.
    CompactionNeeded,
    /// See `HandleExt::discard_log`.
    DiscardLog(LogIndex, Completion<LogIndex>),
    /// Publish the status without waiting for the next tick.
    PublishStatus,
    /// Transfer leadership if this node is the leader, and then stop.
    TransferAndStop,
}

impl Request {
    /// Returns the number of client calls that this request represents.
    pub(crate) fn calls(&self) -> usize {
        if let Self::ProposeEach(proposal) = self { proposal.commands.len() } else { 1 }
    }

    /// Returns whether the driver acts on the request as soon as it admits it, rather than in the node's turn.
    pub(crate) const fn takes_effect_at_once(&self) -> bool {
        !matches!(self, Self::Propose(_) | Self::ProposeEach(_) | Self::Read(_))
    }

    /// Rejects the request, telling its client that it had no effect and never will.
    pub(crate) fn reject(self, reason: RejectionReason, leader: Option<NodeId>) {
        match self {
            Self::Propose(Proposal { waiter, .. })
            | Self::ProposeEach(Proposal { waiter, .. })
            | Self::Read(Read { waiter, .. }) => {
                waiter.fail(Outcome::rejected(reason, leader));
            }
            Self::ChangeMembership(change) => change.completion.complete(Outcome::rejected(reason, leader)),
            Self::TransferLeader(_, completion) => completion.complete(Outcome::rejected(reason, leader)),
            Self::Snapshot(completion) | Self::Pause(_, completion) => {
                completion.complete(Outcome::rejected(reason, leader));
            }
        }
    }
}

impl Driver {
    /// Returns why a stopping node rejects `request`, so that it can drain the accepted ones even under steady load.
    pub(crate) fn rejection_of(&self, request: &Request) -> Option<RejectionReason> {
        let is_command = matches!(request, Request::Propose(_) | Request::ProposeEach(_));
        if is_command && self.transfers.is_transferring_before_stop() {
            // Reject with a reason that makes the client wait for the next leader. On `Stopped`, the client
            // would retry on a follower, which would forward the command back here and might not learn the
            // outcome until the next leader commits.
            Some(RejectionReason::TransferringLeadership)
        } else if self.transfers.is_stopping() {
            Some(RejectionReason::Stopped)
        } else {
            None
        }
    }

    /// Takes a request that is not [rejected](Self::rejection_of).
    pub(crate) fn admit(&mut self, request: Request) {
        let Self { raw, context, proposals, reads, membership, transfers, dispatch, snapshots, .. } = self;
        match request {
            Request::Propose(proposal) => proposals.admit(proposal, raw, context),
            Request::ProposeEach(proposal) => proposals.admit_each(proposal, raw, context),
            Request::Read(read) => reads.admit(read, raw.leader(), context),
            Request::ChangeMembership(change) => {
                membership.propose(*change, raw, dispatch.last.index, context);
            }
            Request::TransferLeader(to, completion) => transfers.request(to, completion, raw, context),
            Request::Snapshot(completion) => snapshots.requests.push((dispatch.last.index, completion)),
            Request::Pause(time, completion) => proposals.pause(time, completion, raw, context),
        }
    }

    /// Handles a report from the transport of this node's `group`.
    pub(crate) fn on_transport_report(&mut self, report: TransportReport, group: GroupId) {
        match report {
            TransportReport::Unreachable(node) => self.raw.report_unreachable(node),
            TransportReport::Down(server) => self.report_down(group, server),
            TransportReport::Snapshot(node, status) => self.raw.report_snapshot(node, status),
        }
    }

    pub(crate) fn on_control(&mut self, control: Control) {
        match control {
            Control::Campaign => self.campaign(),
            Control::SnapshotMade(made) => self.on_snapshot_made(*made),
            Control::Fetched(report) => self.on_fetched(report),
            Control::Synced => self.dispatch.on_synced(),
            Control::CompactionNeeded => self.snapshots.compaction.force_snapshot(),
            Control::DiscardLog(last, completion) => {
                self.snapshots.compaction.discard_through(last);
                self.snapshots.requests.push((last, completion));
            }
            Control::PublishStatus => self.has_new_status = true,
            Control::TransferAndStop => self.begin_stop(),
        }
    }

    /// Handles a report that `server` appears to be down. `group` is this node's group.
    pub(super) fn report_down(&mut self, group: GroupId, server: NodeId) {
        let is_on_server = |node: &NodeId| group.server_of(*node) == server;
        self.contacts.on_down(is_on_server);
        if let Some(leader) = self.raw.leader().filter(is_on_server) {
            self.raw.report_down(leader);
        }
        if self.transfers.is_stopping() && self.raw.role() == StateRole::Leader {
            // Choose a successor again, because the failed server may have been the transfer's target.
            self.transfers.transfer_to_successor(
                TransferReason::Stop,
                &mut self.raw,
                &self.contacts,
                &self.context,
            );
        }
    }

    pub(super) fn on_snapshot_made(&mut self, made: SnapshotMade) {
        self.snapshots.on_made(made, &mut self.raw, &mut self.writes, &self.dispatch, &mut self.context);
    }

    fn on_fetched(&mut self, report: FetchReport) {
        if let Some(fetcher) = self.storage_reads.fetcher.get() {
            fetcher.on_fetched(report);
        }
        self.raw.on_entries_fetched();
    }

    /// Starts a graceful shutdown, including a leadership transfer. Keep driving the node until it [may
    /// stop](Self::may_stop).
    pub(super) fn begin_stop(&mut self) {
        if let Some(log_clock) = &mut self.log_clock {
            log_clock.before_stop(&mut self.raw);
        }
        self.transfers.begin_stop(&mut self.raw, &self.contacts, &self.context);
        self.report_fitness();
    }
}
