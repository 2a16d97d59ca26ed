//! The phases of a run and the request rate in each.
//!
//! Some workloads end with final requests, for example to read the contents of a set. For these, the clients
//! stop, all faults heal, the nodes get time to converge, and the clients then send their final requests.
//! Other workloads have a single phase.

use std::sync::Arc;
use std::time::{Duration, Instant};

use rand::RngExt as _;
use serde_json::Value;

use super::Run;
use crate::network::{
    Message, Place,
    wire::{Body, request_line},
};

/// A phase of a run, with its deadline.
#[derive(Debug, Clone, Copy)]
pub(super) enum Phase {
    /// Clients send requests at the configured rate.
    Regular { end: Instant },
    /// Clients wait for the nodes to recover.
    Recovery { end: Instant },
    /// Clients send the workload's final requests.
    Last { end: Instant },
}

/// The maximum duration of the final phase. Maelstrom uses the same limit for its kafka clients.
const LAST_PHASE: Duration = Duration::from_secs(10);

/// The mean number of requests per second per client in the final phase.
const LAST_RATE: f64 = 10.0;

/// Requests due within this interval are sent in the same loop iteration, since their exact timing does not
/// matter.
const REQUEST_GRAIN: Duration = Duration::from_micros(500);

/// Requests that fall further behind schedule than this are skipped.
const CATCH_UP: Duration = Duration::from_millis(10);

impl Phase {
    /// Returns when the phase ends, if it has not ended yet.
    pub(super) fn end(self, now: Instant) -> Option<Instant> {
        let (Self::Regular { end } | Self::Recovery { end } | Self::Last { end }) = self;
        Some(end).filter(|end| *end > now)
    }
}

impl Run<'_> {
    /// Advances to the next phase when it is due. Returns whether the run is over.
    pub(super) fn is_over(&mut self, now: Instant) -> bool {
        if self.clients.any_outstanding() || self.cluster.any_starting().is_some() {
            return false;
        }
        let is_in_time = self.phase.end(now).is_some();
        match self.phase {
            // Clients that have no more final requests do not count as idle.
            Phase::Last { .. } => !is_in_time || !self.clients.any_idle(),
            Phase::Regular { .. } | Phase::Recovery { .. } if is_in_time => false,
            Phase::Regular { .. } if self.adapter.has_final_reads() => {
                self.phase =
                    Phase::Recovery { end: now + Duration::from_secs_f64(self.options.recovery_time) };
                // The recovery phase may have zero length.
                self.is_over(now)
            }
            Phase::Regular { .. } => true,
            Phase::Recovery { .. } => {
                self.phase = Phase::Last { end: now + LAST_PHASE };
                false
            }
        }
    }

    /// Returns when the next request is due, if there is an idle client.
    pub(super) fn next_request_due(&self, now: Instant) -> Option<Instant> {
        let is_asking = self.rate(now) > 0.0 && self.clients.any_idle();
        is_asking.then(|| self.next_request.max(now + REQUEST_GRAIN))
    }

    /// Returns the current rate in requests per second.
    fn rate(&self, now: Instant) -> f64 {
        match self.phase {
            _ if self.phase.end(now).is_none() => 0.0,
            Phase::Regular { .. } => self.options.rate,
            Phase::Recovery { .. } => 0.0,
            Phase::Last { .. } => LAST_RATE * f64::from(self.clients.count()),
        }
    }

    /// Sends the requests that are due, using idle clients.
    pub(super) fn send_requests(&mut self, now: Instant) {
        let rate = self.rate(now);
        while rate > 0.0 && self.next_request <= now {
            let Some(row) = self.clients.draw_idle() else { break };
            let asked = match self.phase {
                Phase::Last { .. } => self.adapter.final_request(row),
                Phase::Regular { .. } | Phase::Recovery { .. } => Some(self.adapter.ask(row)),
            };
            // If a client has no more final requests, it does not become idle again.
            if let Some(body) = asked {
                self.send_request(row, body);
            }
            // As in Jepsen, the interval between requests is uniform between zero and twice the mean.
            self.next_request += Duration::from_secs_f64(self.random.random_range(0.0..2.0 / rate));
        }
        self.next_request = self.next_request.max(now.checked_sub(CATCH_UP).unwrap_or(now));
    }

    fn send_request(&mut self, row: usize, body: Body) {
        let kind = body.get("type").and_then(Value::as_str).unwrap_or_default().to_owned();
        let (now, node) = (Instant::now(), row % self.names.count());
        let (client, msg_id) = self.clients.send(row, now, kind.clone());
        let (line, body) = request_line(client, self.names.of(node), msg_id, body);
        let (from, to, range) = (Place::Client(client), Place::Node(node), 0..line.len());
        let message = Message { from, to, bytes: Arc::new(line.into_bytes()), range, body, number: 0 };
        self.network.journal.record_client_message(now, &message, &kind);
        self.cluster.send(node, message.line());
    }
}
