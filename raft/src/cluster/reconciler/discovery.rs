//! Finds the servers of the cluster after their addresses have changed.
//!
//! New addresses cannot come from the log, because nothing is committed until a majority has found each other. So a server
//! that misses another one asks at every address that it knows which server is there, and tells its own address. It knows
//! the addresses that the program has given, those that it uses, and those that the servers which answered last time use. So it
//! is enough that one of any two servers knows where the other is, or where a third one is that has found it.
//!
//! Only servers of the same cluster answer, and each is believed only about its own address.

use std::{collections::BTreeSet, time::Duration};

use super::{Reconciler, pause, tick};
use crate::{
    client::{ConnectionPool, value_in},
    cluster::PROBE_TIMEOUT,
    protocol::{AnnounceReply, PeerRequest, Response},
    replica::ServerContext,
    task::any,
    util::backoff::Backoff,
};

/// The shortest and the longest pause between two rounds. The pause grows while the rounds find nothing new.
const PAUSE: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(5));

impl Reconciler {
    /// Searches for the other servers whenever one of them is missing. Returns if one says that this server was removed. `seeds`
    /// are the addresses that the program has given.
    pub(super) async fn find_servers(&self, seeds: &[String]) {
        let (cluster, mut hints) = (&self.cluster, BTreeSet::new());
        let mut pauses = Backoff::new(PAUSE.0, PAUSE.1, cluster.context.seed);
        loop {
            while self.has_found_all() {
                pauses.reset();
                tick().await;
            }
            let addresses = seeds.iter().chain(&hints).cloned().collect();
            let Some(found) = discover(&cluster.pool, &cluster.context, &self.address, addresses).await
            else {
                return;
            };
            if !found.is_subset(&hints) {
                pauses.reset();
            }
            hints = found;
            pause(pauses.next()).await;
        }
    }

    /// Returns whether this server has a leader, and is connected to all others at the addresses in the table.
    fn has_found_all(&self) -> bool {
        let context = &self.cluster.context;
        let Some(transport) = &context.transport else { return true };
        let (listed, connected) = (context.metadata.listed_addresses(), transport.connected_peers());
        self.has_leader()
            && listed == context.metadata.addresses()
            && listed.keys().all(|node| *node == context.server || connected.contains(node))
    }
}

/// Asks which servers are at these addresses and at those that this server knows, and tells them that it is at `own`. Returns the
/// addresses that they use, or `None` if this server was removed.
pub(crate) async fn discover(
    pool: &ConnectionPool,
    context: &ServerContext,
    own: &str,
    mut addresses: BTreeSet<String>,
) -> Option<BTreeSet<String>> {
    addresses.extend(context.metadata.latest_addresses().into_values());
    addresses.extend(context.metadata.listed_addresses().into_values());
    addresses.retain(|address| !address.is_empty() && address != own);
    let (request, mut hints) =
        (&PeerRequest::Announce { server: context.server, address: own.to_owned() }.into(), BTreeSet::new());
    let ask =
        |address: String| async move { (pool.to(&address).call(request, PROBE_TIMEOUT).await, address) };
    let was_removed = any(addresses.into_iter().map(ask), |(response, address)| {
        let was_removed = matches!(response, Ok(Response::Removed));
        if let Ok((server, addresses)) = response.and_then(value_in::<AnnounceReply>)
            && server != context.server
        {
            // The server may advertise another address than the one that was asked, which may be a load balancer's.
            context.metadata.on_announce(server, addresses.get(&server).unwrap_or(&address));
            hints.extend(addresses.into_values());
        }
        was_removed
    });
    (!was_removed.await).then_some(hints)
}
