//! Reads the numbers of a transport from its page of metrics.

use std::time::Duration;

use quorate::{
    NodeId,
    transport::tcp::{ConnectionRefusal, TcpMetrics},
};

#[derive(Clone)]
pub(crate) struct PeerStatistics {
    pub(crate) is_connected: bool,
    pub(crate) round_trip: Option<Duration>,
    pub(crate) connections: u64,
    pub(crate) failed_attempts: u64,
    pub(crate) bytes_sent: u64,
    pub(crate) bytes_received: u64,
    pub(crate) messages_sent: u64,
    pub(crate) messages_received: u64,
    pub(crate) snapshots_sent: u64,
    pub(crate) snapshots_received: u64,
    pub(crate) queue_messages: u64,
    pub(crate) queue_bytes: u64,
    page: String,
}

pub(crate) struct TransportStatistics {
    pub(crate) connections: u64,
    pub(crate) unauthenticated: u64,
    pub(crate) unauthenticated_closed: u64,
    pub(crate) connections_refused: u64,
    pub(crate) unattached: u64,
    pub(crate) unaddressed: u64,
    pub(crate) malformed: u64,
    pub(crate) panics: u64,
    page: String,
}

/// Returns the value of the metric `quorate_tcp_…` in the line that contains `label`.
fn value<T: std::str::FromStr>(page: &str, name: &str, label: &str) -> Option<T> {
    let start = format!("quorate_tcp_{name}{{");
    page.lines()
        .find(|line| line.starts_with(&start) && line.contains(label))?
        .rsplit(' ')
        .next()?
        .parse()
        .ok()
}

fn by_reason(page: &str, name: &str, reason: &str) -> u64 {
    value(page, name, &format!("reason=\"{reason}\"")).unwrap()
}

impl PeerStatistics {
    pub(crate) fn of(metrics: &TcpMetrics, peer: NodeId) -> Option<Self> {
        let (page, label) = (metrics.to_string(), format!("peer=\"{peer}\""));
        let number = |name| value::<u64>(&page, name, &label);
        Some(Self {
            is_connected: number("connected")? == 1,
            round_trip: value(&page, "round_trip_seconds", &label).map(Duration::from_secs_f64),
            connections: number("connections_total")?,
            failed_attempts: number("failed_attempts_total")?,
            bytes_sent: number("sent_bytes_total")?,
            bytes_received: number("received_bytes_total")?,
            messages_sent: number("messages_sent_total")?,
            messages_received: number("messages_received_total")?,
            snapshots_sent: number("snapshots_sent_total")?,
            snapshots_received: number("snapshots_received_total")?,
            queue_messages: number("queued_messages")?,
            queue_bytes: number("queued_bytes")?,
            page,
        })
    }

    /// Returns how many messages to any peer were dropped for this reason.
    pub(crate) fn dropped(&self, reason: &str) -> u64 {
        by_reason(&self.page, "messages_dropped_total", reason)
    }

    /// Returns how many attempts to connect to any peer have failed for this reason.
    pub(crate) fn refused(&self, reason: ConnectionRefusal) -> u64 {
        by_reason(&self.page, "attempts_refused_total", reason.name())
    }
}

impl TransportStatistics {
    pub(crate) fn of(metrics: &TcpMetrics) -> Self {
        let page = metrics.to_string();
        let number = |name| value(&page, name, "").unwrap();
        Self {
            connections: number("incoming"),
            unauthenticated: number("unauthenticated"),
            unauthenticated_closed: number("unauthenticated_closed_total"),
            connections_refused: number("incoming_closed_total"),
            unattached: number("messages_unattached_total"),
            unaddressed: number("messages_unaddressed_total"),
            malformed: number("malformed_total"),
            panics: number("panics_total"),
            page,
        }
    }

    pub(crate) fn refused(&self, reason: ConnectionRefusal) -> u64 {
        by_reason(&self.page, "incoming_refused_total", reason.name())
    }
}
