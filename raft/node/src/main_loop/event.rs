//! What the channel of a main loop carries, and the end at which other threads send it.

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

/// Identifies a node among those of its host.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub(crate) struct NodeKey(pub(crate) u64);

/// An event for one node of a loop.
///
/// The channel has no limit, so that a report is never lost or kept waiting. Senders of the first four kinds
/// check a [limit](crate::main_loop::shared::QueueLimit) first. The others only come in answer to the loop, or
/// from the node's owner.
pub(crate) enum Event {
    Request(Request),
    Commands(Arc<OpenProposal>),
    Message(Envelope),
    Transport(TransportReport),
    Written(WriteReport),
    Applied(Box<ApplyReport>),
    Control(Control),
    Start(Box<RunningNode>),
    /// Stop at once, because the owner wants it or because a part of the node has failed.
    Stop(StopReason),
    /// The host was dropped, so no more nodes will start.
    Close,
}

/// Single commands with an outcome each. Clients add to them until the loop takes them, so that a busy loop
/// handles one event for many commands.
pub(crate) type OpenProposal = Mutex<Option<Proposal>>;

/// The requests of clients: see the methods of [`Handle`](crate::Handle).
pub(crate) enum Request {
    Propose(Proposal),
    /// Single commands that share a batch.
    ProposeEach(Proposal),
    Read(Read),
    ChangeMembership(Box<MembershipChange>),
    TransferLeader(NodeId, Completion<()>),
    Snapshot(Completion<LogIndex>),
    Pause(Duration, Completion<LogIndex>),
}

/// What a transport has noticed: see [`Inbox`](crate::transport::Inbox). Any of these may be lost.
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
    /// The state machine has synced on another thread.
    Synced,
    /// The shared log has to keep old files only because of this node.
    CompactionNeeded,
    /// See [`Handle::discard_log`](crate::Handle::discard_log).
    DiscardLog(LogIndex, Completion<LogIndex>),
    /// A signal from the server's failure detector.
    Quiesce(QuiesceSignal),
    /// Transfer leadership if this node is the leader, and then stop.
    TransferAndStop,
}

impl Event {
    pub(super) const fn is_request(&self) -> bool {
        matches!(self, Self::Request(_) | Self::Commands(_))
    }

    /// Returns whether this is an event of the transport whose loss costs much time: the transport has
    /// acknowledged a whole snapshot, or will not report this again.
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
    /// Returns for how many calls of clients this stands.
    pub(crate) fn calls(&self) -> usize {
        if let Self::ProposeEach(proposal) = self { proposal.commands.len() } else { 1 }
    }

    /// Refuses the request: tells its client that it has had no effect and never will.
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
    /// Sends an event. If the node has stopped, it is dropped, which refuses a request.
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
