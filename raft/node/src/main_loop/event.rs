//! The events on a main loop's channel, and the sender that other threads use.

use std::{sync::Arc, time::Duration};

use crate::{
    applier::ApplyReport,
    consensus::{Envelope, LogIndex, Message, NodeId, SnapshotStatus},
    driver::{membership::MembershipChange, proposals::Proposal, reads::Read},
    env::{channel::Sender, sync::Mutex},
    error::StopReason,
    fetcher::FetchReport,
    main_loop::running_node::RunningNode,
    quiesce::QuiesceSignal,
    report::Reporter,
    request::{
        outcome::{Outcome, RejectionReason},
        ticket::Completion,
    },
    snapshotter::SnapshotMade,
    writer::WriteReport,
};

/// Identifies a node within its host.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub(crate) struct NodeKey(pub(crate) u64);

/// An event for one node of a loop.
///
/// The channel is unbounded, so that reports are never lost or blocked. Senders of the first four variants
/// check a [limit](crate::main_loop::shared::QueueLimit) first. The other variants are sent only in response
/// to the loop, or by the node's owner.
pub(crate) enum Event {
    Request(Request),
    Commands(Arc<OpenProposal>),
    Message(Envelope),
    Transport(TransportReport),
    Written(WriteReport),
    Applied(Box<ApplyReport>),
    Control(Control),
    Start(Box<RunningNode>),
    /// Stop immediately, at the owner's request or because a component failed.
    Stop(StopReason),
    /// The host was dropped, so no more nodes will start.
    Close,
}

/// A batch of independent commands, each with its own outcome. Clients add to it until the loop takes it, so
/// that a busy loop handles many commands in one event.
pub(crate) type OpenProposal = Mutex<Option<Proposal>>;

/// A client request. See the methods of [`Handle`](crate::Handle).
pub(crate) enum Request {
    Propose(Proposal),
    /// Independent commands that share a batch.
    ProposeEach(Proposal),
    Read(Read),
    ChangeMembership(Box<MembershipChange>),
    TransferLeader(NodeId, Completion<()>),
    Snapshot(Completion<LogIndex>),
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
    /// A signal from the server's failure detector.
    Quiesce(QuiesceSignal),
    /// Transfer leadership if this node is the leader, and then stop.
    TransferAndStop,
}

impl Event {
    pub(super) const fn is_request(&self) -> bool {
        matches!(self, Self::Request(_) | Self::Commands(_))
    }

    /// Returns whether this is a transport event that is expensive to lose: a complete snapshot that the
    /// transport has already acknowledged, or a report that is sent only once.
    pub(super) const fn is_sent_once(&self) -> bool {
        matches!(
            self,
            Self::Message(Envelope { message: Message::SnapshotRequest { .. }, .. })
                | Self::Transport(TransportReport::Snapshot(
                    _,
                    SnapshotStatus::Finish | SnapshotStatus::Failure
                ))
                | Self::Transport(TransportReport::Down(_))
        )
    }
}

impl Request {
    /// Returns the number of client calls that this request represents.
    pub(crate) fn calls(&self) -> usize {
        if let Self::ProposeEach(proposal) = self { proposal.commands.len() } else { 1 }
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

/// Sends events for one node to its loop.
#[derive(Clone)]
pub(crate) struct LoopSender {
    pub(crate) node: NodeKey,
    pub(crate) events: Sender<(NodeKey, Event)>,
}

impl LoopSender {
    /// Sends an event. If the node has stopped, the event is dropped, which rejects any request in it.
    pub(crate) fn send(&self, event: Event) {
        let _has_ended = self.events.send((self.node, event));
    }

    pub(crate) fn control(&self, control: Control) {
        self.send(Event::Control(control));
    }

    /// Returns the reporter for a worker, which sends each report as an `event`. A failure stops the node.
    pub(crate) fn reporter<R: 'static>(&self, event: fn(R) -> Event) -> Reporter<R> {
        let to_loop = self.clone();
        Arc::new(move |result| match result {
            Ok(report) => to_loop.send(event(report)),
            Err(reason) => to_loop.send(Event::Stop(reason)),
        })
    }
}
