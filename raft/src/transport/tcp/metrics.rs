//! Exports the transport's statistics as metrics.

use super::{
    security::reload::CredentialStatus,
    state::Shared,
    statistics::{ConnectionRefusal, Dropped, PeerStatistics, TransportStatistics, read},
};
use crate::{
    consensus::NodeId,
    metrics::{MetricSource, Page},
};
use std::{fmt, sync::Arc};

impl MetricSource for TcpStatistics {
    fn describe(&self, page: &mut Page<'_>) {
        let peers = self.peers();
        describe_links(&peers, page);
        describe_traffic(&peers, page);
        describe_transport(&self.transport(), page);
        if let Some(status) = self.shared.options.credential_status() {
            describe_credentials(&status, page);
        }
    }
}

fn describe_credentials(status: &CredentialStatus, page: &mut Page<'_>) {
    let help = "How often the secret or the certificates were replaced since the start";
    page.counter("quorate_credentials_reloads", help, status.reloads);
    let help = "1 while the files of the secret or the certificates cannot be used, and the earlier ones are";
    page.gauge("quorate_credentials_reload_failed", help, status.error.is_some().into());
    if let Some(expiry) = status.expiry {
        let help = "When the certificate of this server expires, in seconds since 1970";
        page.gauge("quorate_certificate_expiry_timestamp_seconds", help, expiry.at.as_secs());
    }
}

/// Returns one value for each peer.
fn each<'p>(
    peers: &'p [PeerStatistics],
    number: impl Fn(&PeerStatistics) -> u64 + 'p,
) -> impl Iterator<Item = (NodeId, u64)> + 'p {
    peers.iter().map(move |peer| (peer.node, number(peer)))
}

fn describe_links(peers: &[PeerStatistics], page: &mut Page<'_>) {
    let help = "1 for each peer to which messages can be sent now";
    page.gauges("quorate_tcp_connected", help, "peer", each(peers, |peer| u64::from(peer.is_connected)));
    let help = "Successful attempts to connect to the peer";
    page.counters("quorate_tcp_connections", help, "peer", each(peers, |peer| peer.connections));
    let help = "Failed attempts to connect to the peer";
    page.counters("quorate_tcp_failed_attempts", help, "peer", each(peers, |peer| peer.failed_attempts));
    let help = "Failed attempts to connect to peers, by reason";
    let refused =
        |reason: &ConnectionRefusal| (reason.name(), peers.iter().map(|peer| peer.refused(*reason)).sum());
    page.counters("quorate_tcp_attempts_refused", help, "reason", ConnectionRefusal::ALL.iter().map(refused));
    let help = "Latest round-trip time to the peer; absent if it is not known";
    let known = peers.iter().filter_map(|peer| Some((peer.node, peer.round_trip?)));
    page.durations("quorate_tcp_round_trip_seconds", help, "peer", known);
}

fn describe_traffic(peers: &[PeerStatistics], page: &mut Page<'_>) {
    let help = "Messages sent to the peer, without snapshots";
    page.counters("quorate_tcp_messages_sent", help, "peer", each(peers, |peer| peer.messages_sent));
    page.counters(
        "quorate_tcp_sent_bytes",
        "Bytes sent to the peer",
        "peer",
        each(peers, |peer| peer.bytes_sent),
    );
    let help = "Messages received from the peer, without snapshots";
    page.counters("quorate_tcp_messages_received", help, "peer", each(peers, |peer| peer.messages_received));
    let help = "Bytes received from the peer";
    page.counters("quorate_tcp_received_bytes", help, "peer", each(peers, |peer| peer.bytes_received));
    let help = "Messages to peers that were dropped, by reason";
    let dropped = |reason: &Dropped| (reason.name(), peers.iter().map(|peer| peer.dropped(*reason)).sum());
    page.counters("quorate_tcp_messages_dropped", help, "reason", Dropped::ALL.iter().map(dropped));
    let help = "Messages that wait to be sent to the peer";
    page.gauges("quorate_tcp_queued_messages", help, "peer", each(peers, |peer| peer.queue_messages as u64));
    let help = "Size of the messages that wait to be sent to the peer";
    page.gauges("quorate_tcp_queued_bytes", help, "peer", each(peers, |peer| peer.queue_bytes as u64));
    let help = "Snapshots that the peer has acknowledged";
    page.counters("quorate_tcp_snapshots_sent", help, "peer", each(peers, |peer| peer.snapshots_sent));
    let help = "How often sending a snapshot to the peer was interrupted";
    page.counters("quorate_tcp_snapshots_failed", help, "peer", each(peers, |peer| peer.snapshots_failed));
    let help = "Snapshots received from the peer";
    page.counters(
        "quorate_tcp_snapshots_received",
        help,
        "peer",
        each(peers, |peer| peer.snapshots_received),
    );
}

fn describe_transport(transport: &TransportStatistics, page: &mut Page<'_>) {
    page.counter("quorate_tcp_accepted", "Accepted connections", transport.accepted);
    let help = "Open connections from peers";
    page.gauge("quorate_tcp_incoming", help, transport.connections as u64);
    let help = "Open connections whose caller has not introduced itself";
    page.gauge("quorate_tcp_unauthenticated", help, transport.unauthenticated as u64);
    let help = "Refused connections, by reason";
    let refused = |reason: &ConnectionRefusal| (reason.name(), transport.refused(*reason));
    page.counters("quorate_tcp_incoming_refused", help, "reason", ConnectionRefusal::ALL.iter().map(refused));
    let help = "Connections that were closed because there were too many of their kind";
    let crowded =
        [("unauthenticated", transport.unauthenticated_closed), ("peers", transport.connections_refused)];
    page.counters("quorate_tcp_unauthenticated_closed", help, "kind", crowded);
    let help =
        "Messages that were dropped because no inbox was attached, or because the node has no known address";
    let lost = [("unattached", transport.unattached), ("unaddressed", transport.unaddressed)];
    page.counters("quorate_tcp_messages_lost", help, "reason", lost);
    let help = "Connections that were closed because of invalid data";
    page.counter("quorate_tcp_malformed", help, transport.malformed);
    page.counter("quorate_tcp_panics", "Panics in the transport's threads", transport.panics);
}

/// The statistics of a transport. Clones refer to the same counters. Reading them is cheap, and does not block the
/// transport. The statistics do not keep the transport running.
#[derive(Clone)]
pub struct TcpStatistics {
    shared: Arc<Shared>,
}

impl TcpStatistics {
    pub(super) fn new(shared: Arc<Shared>) -> Self {
        Self { shared }
    }

    /// Returns the statistics of all peers, ordered by id.
    #[must_use]
    pub fn peers(&self) -> Vec<PeerStatistics> {
        self.shared.peers.read().values().map(|peer| peer.statistics()).collect()
    }

    /// Returns the statistics of one peer, or `None` if the node is not a peer.
    #[must_use]
    pub fn peer(&self, node: NodeId) -> Option<PeerStatistics> {
        self.shared.peers.read().get(&node).map(|peer| peer.statistics())
    }

    /// Returns the statistics of the whole transport.
    #[must_use]
    pub fn transport(&self) -> TransportStatistics {
        let counters = &self.shared.counters;
        TransportStatistics {
            accepted: read(&counters.accepted),
            connections: self.shared.incoming.len(),
            unauthenticated: self.shared.unauthenticated.len(),
            unauthenticated_closed: read(&counters.unauthenticated_closed),
            connections_refused: read(&counters.connections_refused),
            unattached: read(&counters.unattached),
            unaddressed: read(&counters.unaddressed),
            malformed: read(&counters.malformed),
            panics: read(&self.shared.threads.panics),
            refused: std::array::from_fn(|at| counters.refused.count(ConnectionRefusal::ALL[at].code())),
        }
    }
}

impl fmt::Debug for TcpStatistics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (transport, peers) = (self.transport(), self.peers());
        f.debug_struct("TcpStatistics").field("transport", &transport).field("peers", &peers).finish()
    }
}
