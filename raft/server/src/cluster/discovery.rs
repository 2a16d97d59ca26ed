//! Finds the servers of the cluster after their addresses have changed.
//!
//! New addresses cannot come from the log, because nothing is committed until a majority has found each
//! other. So a server that misses another one asks at every address that it knows which server is there, and
//! tells its own address. It knows the addresses that the program has given, those that it uses, and those
//! that the servers which answered last time use. So it is enough that one of any two servers knows where the
//! other is, or where a third one is that has found it.
//!
//! Only servers of the same cluster answer, and each is believed only about its own address.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use super::{MetadataStore, PROBE_TIMEOUT, Peers, reconciler::tick};
use crate::{
    admin::rpc::{self, Rpc as _},
    client::{ConnectionPool, expand_seeds},
    metadata::{OptionalAddress, ServerId},
    protocol::{AnnounceReply, ErrorResponse, Response},
    replica::MetadataCache,
    task::{any, sleep},
    util::backoff::BackoffRange,
};

/// The backoff between two rounds. The pause grows while the rounds find nothing new.
const BACKOFF: BackoffRange = BackoffRange { min: Duration::from_millis(200), max: Duration::from_secs(5) };

/// Searches for the other servers whenever one of them is missing.
pub(crate) struct Discovery {
    metadata: Arc<MetadataStore>,
    peers: Arc<Peers>,
}

impl Discovery {
    pub(crate) fn new(metadata: &Arc<MetadataStore>, peers: &Arc<Peers>) -> Self {
        Self { metadata: Arc::clone(metadata), peers: Arc::clone(peers) }
    }

    /// Returns if a server says that this one, at `address`, was removed. The program has given the `seeds`.
    pub(crate) async fn run(&self, address: &OptionalAddress, seeds: &[String]) {
        let mut hints = BTreeSet::new();
        let mut backoff = BACKOFF.start();
        loop {
            while self.has_found_all() {
                backoff.reset();
                tick().await;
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

    /// Returns whether this server has a leader, and is connected to all others at the addresses in the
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

/// Asks which servers are at these addresses and at those that this server knows, and tells them that it is
/// at `own`. Returns the addresses that they use, or `None` if this server was removed.
pub(crate) async fn discover(
    pool: &ConnectionPool,
    metadata: &MetadataCache,
    own: &OptionalAddress,
    mut addresses: BTreeSet<String>,
) -> Option<BTreeSet<String>> {
    let known = metadata.latest_addresses().into_values().chain(metadata.listed_addresses().into_values());
    addresses.extend(known.filter_map(|address| address.0));
    // A server that has moved and connected to this one may have told only the transport its address.
    addresses.extend(pool.transport_addresses());
    addresses.retain(|address| !own.is(address));
    let request = &rpc::Announce(metadata.server, own.clone()).into();
    let mut hints = BTreeSet::new();
    let ask =
        |address: String| async move { (pool.to(&address).call(request, PROBE_TIMEOUT).await, address) };
    let was_removed = any(addresses.into_iter().map(ask), |(response, address)| {
        let was_removed = matches!(response, Ok(Response::Removed));
        if let Ok((server, addresses)) = response.and_then(rpc::Announce::decode)
            && server != metadata.server
        {
            // The server may advertise another address than the one that was asked, which may be a load
            // balancer's.
            metadata.on_announce(server, addresses.get(&server).unwrap_or(&address.into()));
            hints.extend(addresses.into_values().filter_map(|address| address.0));
        }
        was_removed
    });
    (!was_removed.await).then_some(hints)
}

/// Records the address of another server, and responds with the identity of this one. A server that was
/// removed hears no leader, so it learns that here.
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
