//! Paces what a server sends to another one on a [client connection](super::client): forwarded requests,
//! replies and downloads.
//!
//! These share the network with the heartbeats, and must not build up a queue in front of them. Their own
//! connection cannot carry acknowledgements, because a server stops reading it while it is busy. So after
//! each piece, a ping is sent on the connection of the heartbeats. This **probe** waits in the same queues as
//! they do, and its pong takes the place of an acknowledgement in the [flow control](FlowControl).

use std::{
    collections::VecDeque,
    pin::Pin,
    sync::{Arc, Weak, atomic::Ordering},
    task::{Context, Poll},
    time::Duration,
};

use super::{
    flow_control::{FlowControl, IDLE_TIME},
    state::Shared,
};
use crate::{consensus::NodeId, env::Instant};
use quorate_node::{Completion, Ticket};

/// See [`FlowControl::new`]. This is small, because those of all connections add up.
const INITIAL_WINDOW: u64 = 16 << 10;

/// The quickest round trip of a busy pacer of one peer, and when it has reported that. Without it, each new
/// pacer would take the queue of the others for the latency of the link, and add its own (the latecomer's
/// advantage, RFC 6817 §4.4).
#[derive(Default)]
pub(super) struct BaseDelay(Option<(Duration, Instant)>);

impl BaseDelay {
    /// Records the measurement of one pacer. Returns it, or the known one if that is quicker and the pacer
    /// `is_new`. Later, each pacer finds out by itself whether the latency has grown.
    fn merge(&mut self, mut quickest: Duration, is_new: bool) -> Duration {
        if let Some((known, merged_at)) = self.0
            && is_new
            && merged_at.elapsed() <= IDLE_TIME
        {
            quickest = quickest.min(known);
        }
        self.0 = Some((quickest, Instant::now()));
        quickest
    }
}

/// Decides when the next piece may be sent on one connection.
pub(super) struct Pacer {
    transport: Weak<Shared>,
    receiver: NodeId,
    flow_control: FlowControl,
    /// The number of bytes that were sent.
    position: u64,
    /// The position of each unanswered probe, and a ticket for the time at which its pong arrives.
    probes: VecDeque<(u64, Ticket<Instant>)>,
    /// The time of the last pong or reset.
    measured_at: Instant,
    /// Whether the window has not been full since the last reset.
    is_new: bool,
}

impl Pacer {
    pub(super) fn new(transport: &Arc<Shared>, receiver: NodeId) -> Self {
        Self {
            transport: Arc::downgrade(transport),
            receiver,
            flow_control: FlowControl::new(INITIAL_WINDOW, 0),
            position: 0,
            probes: VecDeque::new(),
            measured_at: Instant::now(),
            is_new: true,
        }
    }

    /// Returns how many of `wanted` bytes may be sent, as soon as any may. The caller sends them before it
    /// asks again.
    pub(super) fn poll_piece(&mut self, context: &mut Context<'_>, wanted: usize) -> Poll<usize> {
        if self.flow_control.has_room() && self.measured_at.elapsed() > IDLE_TIME {
            self.reset();
        }
        if self.position - self.flow_control.sent >= self.flow_control.piece() {
            self.probe();
        }
        self.poll_probes(context);
        if !self.flow_control.has_room() {
            return Poll::Pending;
        }
        let size = usize::try_from(self.flow_control.piece()).unwrap_or(usize::MAX).min(wanted);
        self.position += size as u64;
        Poll::Ready(size)
    }

    /// Passes the answers that have arrived to the flow control.
    fn poll_probes(&mut self, context: &mut Context<'_>) {
        while let Some((position, ticket)) = self.probes.front_mut()
            && let Poll::Ready(outcome) = Pin::new(ticket).poll(context)
        {
            if let Some(answered_at) = outcome.applied() {
                self.flow_control.on_answer(*position, answered_at);
                self.measured_at = answered_at;
                self.probes.pop_front();
            } else {
                // There is no connection for heartbeats, so none can be delayed.
                self.reset();
            }
        }
    }

    /// Sends a probe behind everything so far. Without a connection, its ticket fails.
    fn probe(&mut self) {
        let (completion, ticket) = Completion::ticket();
        self.flow_control.on_sent(self.position, Instant::now());
        self.probes.push_back((self.position, ticket));
        if let Some(transport) = self.transport.upgrade()
            && let Some(peer) = transport.peer(self.receiver)
        {
            // A trickle builds no queue, and must not keep an old measurement alive.
            if !self.flow_control.has_room() {
                self.flow_control.quickest =
                    peer.base_delay.lock().merge(self.flow_control.quickest, self.is_new);
                self.is_new = false;
            }
            if let Some(writer) = &mut *peer.writer.lock() {
                writer.probe(completion);
            }
            peer.needs_write.store(true, Ordering::SeqCst);
            transport.poller.wake();
        }
    }

    /// Forgets what is known about the link.
    fn reset(&mut self) {
        self.flow_control = FlowControl::new(INITIAL_WINDOW, self.position);
        self.probes.clear();
        self.measured_at = Instant::now();
        self.is_new = true;
    }
}
