//! Finds the servers of the cluster after their addresses have changed.
//!
//! New addresses cannot be distributed through the log, because nothing commits until a majority is
//! connected. Instead, a server that cannot reach a peer probes every address it knows, asking which server
//! is there and announcing its own address. It tries the seeds configured by the application, its own peer
//! addresses, and those reported by servers that responded in the previous round. Two servers therefore find
//! each other if one of them knows the address of the other, or of a third server that has found the other.
//!
//! Only servers of the same cluster respond, and each is trusted only about its own address.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use crate::{
    connection::{ConnectionPool, expand_seeds},
    metadata::{OptionalAddress, ServerId},
    protocol::{AnnounceReply, ErrorResponse, RpcError, rpc},
    replica::MetadataCache,
    services::{MetadataStore, PROBE_TIMEOUT, Peers, Services, Ticker},
    task::{any, sleep},
    util::backoff::BackoffRange,
};

/// Backoff between discovery rounds. It grows as long as no new address is found.
const BACKOFF: BackoffRange = BackoffRange { min: Duration::from_millis(200), max: Duration::from_secs(5) };

/// Searches for the other servers whenever one of them is missing.
pub(crate) struct Discovery {
    metadata: Arc<MetadataStore>,
    peers: Arc<Peers>,
}

impl Discovery {
    pub(crate) fn new(services: &Services) -> Self {
        let Services { metadata, peers, .. } = services.clone();
        Self { metadata, peers }
    }

    /// Runs until a peer reports that this server was removed. `address` is this server's own, and `seeds`
    /// come from the application.
    pub(crate) async fn run(&self, ticker: &Ticker, address: &OptionalAddress, seeds: &[String]) {
        let mut hints = BTreeSet::new();
        let mut backoff = BACKOFF.start();
        loop {
            while self.has_found_all() {
                backoff.reset();
                ticker.tick().await;
            }
            let mut addresses = hints.clone();
            addresses.extend(expand_seeds(seeds).await);
            let Some(found) = discover(&self.peers.pool, &self.metadata, address, addresses).await else {
                return;
            };
            if !found.is_subset(&hints) {
                backoff.reset();
            }
            hints = found;
            sleep(backoff.next()).await;
        }
    }

    /// Returns whether this server knows a leader and is connected to every peer at its address in the member
    /// table.
    fn has_found_all(&self) -> bool {
        let Some(transport) = &self.peers.transport else { return true };
        let listed = self.metadata.listed_addresses();
        let connected = transport.connected_peers();
        self.metadata.has_leader()
            && listed == self.metadata.addresses()
            && listed.keys().all(|node| *node == self.metadata.server || connected.contains(&node.node_id()))
    }
}

/// Probes `addresses` and all known peer addresses, announcing `own` as this server's address. Returns the
/// addresses that the responding servers use, or `None` if this server was removed.
pub(crate) async fn discover(
    pool: &ConnectionPool,
    metadata: &MetadataCache,
    own: &OptionalAddress,
    mut addresses: BTreeSet<String>,
) -> Option<BTreeSet<String>> {
    let known = metadata.latest_addresses().into_values().chain(metadata.listed_addresses().into_values());
    addresses.extend(known.filter_map(|address| address.0));
    // If a peer moved and then connected to this server, only the transport may know its new address.
    addresses.extend(pool.transport_addresses());
    addresses.retain(|address| !own.is(address));
    let request = &rpc::Announce(metadata.server, own.clone());
    let mut hints = BTreeSet::new();
    let ask = |address: String| async move {
        (pool.to(&address).call(request.clone(), PROBE_TIMEOUT).await, address)
    };
    let was_removed = any(addresses.into_iter().map(ask), |(response, address)| {
        let was_removed = matches!(response, Err(RpcError::Server(ErrorResponse::Removed)));
        if let Ok((server, addresses)) = response
            && server != metadata.server
        {
            // The advertised address may differ from the probed one, which could be a load balancer's.
            metadata.on_announce(server, addresses.get(&server).unwrap_or(&address.into()));
            hints.extend(addresses.into_values().filter_map(|address| address.0));
        }
        was_removed
    });
    (!was_removed.await).then_some(hints)
}

/// Records a peer's address and responds with this server's identity. This is also how a removed server
/// learns of its removal, since no leader contacts it anymore.
pub(crate) fn serve_announce(
    metadata: &MetadataCache,
    server: ServerId,
    address: &OptionalAddress,
) -> Result<AnnounceReply, ErrorResponse> {
    if metadata.snapshot().members.was_removed(server) {
        return Err(ErrorResponse::Removed);
    }
    metadata.on_announce(server, address);
    Ok((metadata.server, metadata.latest_addresses()))
}
