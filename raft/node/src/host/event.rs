//! The events on a main loop's channel, and the sender that other threads use.

use std::sync::Arc;

use super::{quiesce::QuiesceSignal, running_node::RunningNode};
use crate::{
    applier::ApplyReport,
    consensus::{Envelope, Message, SnapshotStatus},
    driver::{
        inputs::{Control, Request, TransportReport},
        proposals::Proposal,
    },
    env::{channel::Sender, sync::Mutex},
    error::StopReason,
    report::Reporter,
    writer::WriteReport,
};

/// Identifies a node within its host.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub(crate) struct NodeKey(pub(crate) u64);

/// An event for one node of a loop.
///
/// The channel is unbounded, so that reports are never lost or blocked. Senders of the first four variants
/// check a [limit](super::shared::QueueLimit) first. The other variants are sent only in response
/// to the loop, or by the node's owner.
pub(crate) enum Event {
    Request(Request),
    /// Commands from [`Handle::propose`](crate::Handle::propose), which become a [`Request::ProposeEach`].
    Proposal(Arc<OpenProposal>),
    Message(Envelope),
    Transport(TransportReport),
    Written(WriteReport),
    Applied(Box<ApplyReport>),
    Control(Control),
    /// A signal from the server's failure detector.
    Signal(QuiesceSignal),
    Start(Box<RunningNode>),
    /// Stop immediately, at the owner's request or because a component failed.
    Stop(StopReason),
    /// The host was dropped, so no more nodes will start.
    Close,
}

/// A batch of independent commands, each with its own outcome. Clients add to it until the loop takes it, so
/// that a busy loop handles many commands in one event.
pub(crate) type OpenProposal = Mutex<Option<Proposal>>;

impl Event {
    pub(crate) const fn is_request(&self) -> bool {
        matches!(self, Self::Request(_) | Self::Proposal(_))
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
