//! Paces server-to-server traffic on [client connections](super::client): forwarded requests, replies and
//! downloads.
//!
//! This traffic shares the network with heartbeats and must not build up a queue ahead of them. The client
//! connection itself cannot carry acknowledgments, because a busy server stops reading from it. Instead,
//! after each piece of data, a ping is sent on the peer connection to that server. This **probe** passes through the same
//! queues as heartbeats, and its pong serves as the acknowledgment for [flow control](FlowControl).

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
use crate::{consensus::NodeId, env::Instant, util::oneshot};

/// The initial window for [`FlowControl::new`]. Kept small, because the windows of all connections add up.
const INITIAL_WINDOW: u64 = 16 << 10;

/// The minimum round-trip time to a peer as reported by a busy pacer, and when it was reported. All pacers
/// for the peer share this value. Otherwise each new pacer would mistake the others' queuing delay for base
/// latency and add its own queue on top (the latecomer's advantage, RFC 6817 §4.4).
#[derive(Default)]
pub(super) struct BaseDelay(Option<(Duration, Instant)>);

impl BaseDelay {
    /// Stores and returns the base delay that a pacer should use. This is its own measurement, `quickest`,
    /// unless the pacer `is_new` and a recently stored value is lower. Established pacers detect latency
    /// increases on their own.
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
    election_timeout: Duration,
    flow_control: FlowControl,
    /// The number of bytes that were sent.
    position: u64,
    /// The position of each outstanding probe, and the receiver for the arrival time of its pong.
    probes: VecDeque<(u64, oneshot::Receiver<Instant>)>,
    /// The time of the last pong or reset.
    measured_at: Instant,
    /// True from a reset until the window first fills up.
    is_new: bool,
}

impl Pacer {
    pub(super) fn new(transport: &Arc<Shared>, receiver: NodeId) -> Self {
        let election_timeout = transport.options.overrides.election_timeout;
        Self {
            election_timeout,
            transport: Arc::downgrade(transport),
            receiver,
            flow_control: FlowControl::new(INITIAL_WINDOW, 0, election_timeout),
            position: 0,
            probes: VecDeque::new(),
            measured_at: Instant::now(),
            is_new: true,
        }
    }

    /// Polls until sending is allowed, then returns how many of the `wanted` bytes may be sent. The caller
    /// must send them before polling again.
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

    /// Feeds received pongs into flow control.
    fn poll_probes(&mut self, context: &mut Context<'_>) {
        while let Some((position, pong)) = self.probes.front_mut()
            && let Poll::Ready(answered_at) = Pin::new(pong).poll(context)
        {
            if let Some(answered_at) = answered_at {
                self.flow_control.on_answer(*position, answered_at);
                self.measured_at = answered_at;
                self.probes.pop_front();
            } else {
                // The probe failed because the heartbeat connection is down. There are then no heartbeats to
                // delay, so stop waiting for pongs.
                self.reset();
            }
        }
    }

    /// Sends a probe after all data sent so far. The probe fails if there is no connection.
    fn probe(&mut self) {
        let (sender, pong) = oneshot::channel();
        self.flow_control.on_sent(self.position, Instant::now());
        self.probes.push_back((self.position, pong));
        if let Some(transport) = self.transport.upgrade()
            && let Some(peer) = transport.peer(self.receiver)
        {
            // Share the round-trip time with other pacers only when the window is full. Light traffic builds
            // no queue and must not keep a stale measurement alive.
            if !self.flow_control.has_room() {
                self.flow_control.quickest =
                    peer.base_delay.lock().merge(self.flow_control.quickest, self.is_new);
                self.is_new = false;
            }
            if let Some(writer) = &mut *peer.writer.lock() {
                writer.probe(sender);
            }
            peer.needs_write.store(true, Ordering::SeqCst);
            transport.poller.wake();
        }
    }

    /// Discards all link measurements.
    fn reset(&mut self) {
        self.flow_control = FlowControl::new(INITIAL_WINDOW, self.position, self.election_timeout);
        self.probes.clear();
        self.measured_at = Instant::now();
        self.is_new = true;
    }
}
