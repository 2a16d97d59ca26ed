//! The phases of a run, and when clients send requests in each of them.
//!
//! Some workloads have final requests, for example to read the contents of a set. In this case, clients stop,
//! all faults end, the nodes have time to exchange what they have missed, and then the clients send their
//! final requests. Other workloads only have one phase.

use std::sync::Arc;
use std::time::{Duration, Instant};

use rand::Rng as _;
use serde_json::Value;

use super::Run;
use crate::network::{
    Message, Place,
    wire::{Body, request_line},
};

/// What clients do.
#[derive(Debug, Clone, Copy)]
pub(super) enum Phase {
    /// They send requests at the configured rate.
    Regular { end: Instant },
    /// They wait.
    Recovery { end: Instant },
    /// They send the final requests of the workload, until this deadline.
    Last { end: Instant },
}

/// The maximum length of the last phase. Maelstrom gives its kafka clients the same time.
const LAST_PHASE: Duration = Duration::from_secs(10);

/// How many requests each client sends per second in the last phase, on average.
const LAST_RATE: f64 = 10.0;

/// The exact time of a request does not matter, so requests that are due within this time are handled in the
/// same turn of the loop.
const REQUEST_GRAIN: Duration = Duration::from_micros(500);

/// If requests are late by more than this, they are left out.
const CATCH_UP: Duration = Duration::from_millis(10);

impl Phase {
    /// Returns when the phase ends, if it has not ended yet.
    pub(super) fn end(self, now: Instant) -> Option<Instant> {
        let (Self::Regular { end } | Self::Recovery { end } | Self::Last { end }) = self;
        Some(end).filter(|end| *end > now)
    }
}

impl Run<'_> {
    /// Begins the next phase if it is time. Returns whether the run is over.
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
                // The next phase may be over at once.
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

    /// Returns how many requests are sent per second.
    fn rate(&self, now: Instant) -> f64 {
        match self.phase {
            _ if self.phase.end(now).is_none() => 0.0,
            Phase::Regular { .. } => self.options.rate,
            Phase::Recovery { .. } => 0.0,
            Phase::Last { .. } => LAST_RATE * f64::from(self.clients.count()),
        }
    }

    /// Lets idle clients send the requests that are due.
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
            // As in Jepsen, the pauses are random, from zero to twice the mean.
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
        self.network.journal.beside(now, &message, &kind);
        self.cluster.send(node, message.line());
    }
}
