//! Finds the servers of the cluster after their addresses have changed.
//!
//! New addresses cannot come from the log, because nothing is committed until a majority has found each other. So a server
//! that misses another one asks at every address that it knows which server is there, and tells its own address. It knows
//! the addresses that the program has given, those that it uses, and those that the servers which answered last time use. So it
//! is enough that one of any two servers knows where the other is, or where a third one is that has found it.
//!
//! Only servers of the same cluster answer, and each is believed only about its own address.

use std::{
    collections::BTreeSet,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use super::periodic::Periodic;
use crate::{
    client::ConnectionPool,
    cluster::{Cluster, PROBE_TIMEOUT},
    consensus::NodeId,
    protocol::{Request, Response},
    replica::ServerContext,
    task::any,
};

/// The shortest and the longest pause between two rounds. The pause grows while the rounds find nothing new.
const PAUSE: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(5));

/// Searches for the other servers while one of them is missing.
pub(super) struct Discovery {
    cluster: Arc<Cluster>,
    /// The address of this server.
    address: String,
    /// The addresses that the program has given.
    seeds: Vec<String>,
    round: Periodic<Found>,
    last: Found,
}

/// The result of one round.
#[derive(Default)]
pub(crate) struct Found {
    /// The addresses at which other servers of the cluster have answered.
    reached: Vec<String>,
    /// The addresses that those servers use.
    pub(crate) hints: BTreeSet<String>,
}

impl Discovery {
    pub(super) fn new(cluster: &Arc<Cluster>, address: String, seeds: Vec<String>) -> Self {
        let round = Periodic::new(PAUSE, cluster.context.seed);
        Self { cluster: Arc::clone(cluster), address, seeds, round, last: Found::default() }
    }

    /// Returns the addresses at which other servers have answered in the last round.
    pub(super) fn reached(&self) -> &[String] {
        &self.last.reached
    }

    pub(super) fn poll(&mut self, context: &mut Context<'_>) {
        let Poll::Ready(found) = self.round.poll(context) else { return };
        if !found.hints.is_subset(&self.last.hints) {
            self.round.reset();
        }
        self.last = found;
    }

    pub(super) fn reconcile(&mut self) {
        if !self.round.is_due() {
            return;
        }
        if self.is_complete() {
            return self.round.reset();
        }
        let (cluster, own) = (Arc::clone(&self.cluster), self.address.clone());
        let addresses = self.seeds.iter().chain(&self.last.hints).cloned().collect();
        self.round.start(async move { discover(&cluster.pool, &cluster.context, &own, addresses).await });
    }

    /// Returns whether this server has a leader, and is connected to all others at the addresses in the table.
    fn is_complete(&self) -> bool {
        let context = &self.cluster.context;
        let Some(transport) = &context.transport else { return true };
        let listed = context.metadata.listed_addresses();
        self.cluster.metadata_replica.node.status().core.leader.is_some()
            && listed == context.metadata.addresses()
            && listed.keys().all(|node| *node == context.server || transport.is_connected(*node))
    }
}

/// Asks which servers are at these addresses and at those that this server knows, and tells them that it is at `own`.
pub(crate) async fn discover(
    pool: &ConnectionPool,
    context: &ServerContext,
    own: &str,
    mut addresses: BTreeSet<String>,
) -> Found {
    addresses.extend(context.metadata.latest_addresses().into_values());
    addresses.extend(context.metadata.listed_addresses().into_values());
    addresses.retain(|address| !address.is_empty() && address != own);
    let mut found = Found::default();
    let request = &Request::Locate { server: context.server.0, address: own.to_owned() };
    let ask = |address: String| async move {
        let response = pool.to(&address).call(request, PROBE_TIMEOUT).await;
        (address, response)
    };
    any(addresses.into_iter().map(ask), |(address, response)| {
        if let Ok(Response::Located { server, addresses }) = response
            && server != context.server.0
        {
            // The server may advertise another address than the one that was asked, which may be a load balancer's.
            context.metadata.locate(NodeId(server), addresses.get(&server).unwrap_or(&address));
            found.reached.push(address);
            found.hints.extend(addresses.into_values());
        }
        false
    })
    .await;
    found.reached.sort_unstable();
    found
}
