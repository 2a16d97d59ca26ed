//! Transport metrics.

use std::{fmt, sync::Arc, time::Duration};

use super::{
    peer::Peer,
    state::Shared,
    statistics::{ConnectionRefusal, Counters, CountsByReason, Dropped, PeerCounters, read},
};
use quorate_node::metrics::{Encoder, MetricSource, Metrics};

/// A transport's metrics, as listed in `docs/metrics.md`. [Add](Metrics::add) them to a node's metrics, or
/// print them on their own. Holding this value does not keep the transport running.
#[derive(Clone)]
pub struct TcpMetrics(pub(super) Arc<Shared>);

impl MetricSource for TcpMetrics {
    fn collect(&self, out: &mut Encoder<'_>) {
        let shared = &self.0;
        collect_peers(shared, out);
        for (name, help, value) in Counters::ALL {
            out.counter(name, help, value(&shared.counters));
        }
        out.counter("quorate_tcp_panics", "Panics in the transport's threads", read(&shared.threads.panics));
        out.gauge("quorate_tcp_incoming", "Open connections from peers", shared.incoming.len() as u64);
        let help = "Open connections that have not completed the handshake";
        out.gauge("quorate_tcp_unauthenticated", help, shared.unauthenticated.len() as u64);
        let refused = ConnectionRefusal::ALL
            .iter()
            .map(|reason| (reason.name(), shared.counters.refused.count(reason.code())));
        out.counters("quorate_tcp_incoming_refused", "Refused connections, by reason", "reason", refused);

        let Some(status) = shared.options.credential_status() else { return };
        let help = "Number of times the secret or certificates were replaced since startup";
        out.counter("quorate_credentials_reloads", help, status.reloads);
        let help = "1 while the secret or certificate files are unusable and the previous credentials remain in \
             use";
        out.gauge("quorate_credentials_reload_failed", help, status.error.is_some().into());
        if let Some(expiry) = status.expiry {
            let help = "Expiry time of this server's certificate, in seconds since the Unix epoch";
            out.gauge("quorate_certificate_expiry_timestamp_seconds", help, expiry.at.as_secs());
        }
    }
}

fn collect_peers(shared: &Shared, out: &mut Encoder<'_>) {
    let peers = shared.all_peers();
    for (name, help, value) in PeerCounters::ALL {
        out.counters(name, help, "peer", peers.iter().map(|peer| (peer.id, value(&peer.counters))));
    }
    let mut gauge = |name, help, value: fn(&Peer) -> usize| {
        out.gauges(name, help, "peer", peers.iter().map(|peer| (peer.id, value(peer) as u64)));
    };
    gauge("quorate_tcp_connected", "1 if the outgoing connection to the peer is up", |peer| {
        peer.is_connected().into()
    });
    gauge("quorate_tcp_queued_messages", "Messages queued for the peer", |peer| peer.queue.lock().length().0);
    gauge("quorate_tcp_queued_bytes", "Total size of the messages queued for the peer", |peer| {
        peer.queue.lock().length().1
    });
    let round_trips = peers.iter().map(|peer| (peer.id, Duration::from_micros(read(&peer.round_trip))));
    let help = "Latest round-trip time to the peer; absent if it is not known";
    out.durations(
        "quorate_tcp_round_trip_seconds",
        help,
        "peer",
        round_trips.filter(|(_, time)| !time.is_zero()),
    );

    let sum = |counts: fn(&PeerCounters) -> &CountsByReason, code| {
        shared.known_peers.read().values().map(|counters| counts(counters).count(code)).sum()
    };
    let refused =
        ConnectionRefusal::ALL.iter().map(|reason| (reason.name(), sum(|all| &all.refused, reason.code())));
    out.counters(
        "quorate_tcp_attempts_refused",
        "Failed attempts to connect to peers, by reason",
        "reason",
        refused,
    );
    let dropped = Dropped::ALL.iter().map(|reason| (reason.name(), sum(|all| &all.dropped, reason.code())));
    out.counters(
        "quorate_tcp_messages_dropped",
        "Messages to peers that were dropped, by reason",
        "reason",
        dropped,
    );
}

/// Renders the metrics in the Prometheus text format.
impl fmt::Display for TcpMetrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&Metrics::new(self.0.identity.node, self.clone()).render())
    }
}

impl fmt::Debug for TcpMetrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
