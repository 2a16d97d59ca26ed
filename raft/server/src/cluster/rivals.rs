//! Detects split brain between clusters: this server runs alone while its intended peers form a different
//! cluster.
//!
//! This happens if a backup is restored on several machines, or if a server with an empty directory is started
//! without `join`. Each cluster is consistent by itself, so Raft cannot notice it. There are two kinds of
//! evidence:
//!
//! - Another cluster responds at one of the configured addresses.
//! - Servers of another cluster keep dialing this one as their member.
//!
//! With a secret or TLS, only authenticated peers count. A predecessor cluster is not a rival, because this
//! cluster replaces it.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use super::{MetadataStore, PROBE_TIMEOUT, Peers};
use crate::{
    client::{ConnectionPool, RpcError, expand_seeds},
    group::GroupId,
    health::{Conditions, Kind},
    protocol::GroupRequest,
    task::{join_all, sleep},
    tcp::{internals::ConnectError, internals::TransportExt as _},
    util::backoff::BackoffRange,
};

/// Backoff between checks. It starts short, because rival clusters usually appear right after startup. Later
/// checks are less frequent, because each one dials all seeds.
const BACKOFF: BackoffRange = BackoffRange { min: Duration::from_millis(200), max: Duration::from_secs(3) };

/// A server of another cluster at one of the configured addresses.
pub(crate) struct Rival {
    pub(crate) address: String,
    pub(crate) cluster: u64,
}

/// Raises and clears the `rival_cluster` condition.
pub(crate) struct RivalDetector {
    metadata: Arc<MetadataStore>,
    peers: Arc<Peers>,
    conditions: Conditions,
}

impl RivalDetector {
    pub(crate) fn new(metadata: &Arc<MetadataStore>, peers: &Arc<Peers>, conditions: &Conditions) -> Self {
        Self { metadata: Arc::clone(metadata), peers: Arc::clone(peers), conditions: conditions.clone() }
    }

    /// Checks for rival clusters periodically. `seeds` are the addresses that were passed to `cluster` or
    /// `join`.
    pub(crate) async fn run(&self, seeds: &[String]) {
        let mut backoff = BACKOFF.start();
        loop {
            let message = self.find_evidence(seeds).await.map(|evidence| {
                format!(
                    "this server runs a cluster of its own, but {evidence}, so clients may see different data; \
                     keep one cluster, and restart all other servers with `join` and a new directory"
                )
            });
            self.conditions.set(Kind::RivalCluster, message);
            sleep(backoff.next()).await;
        }
    }

    async fn find_evidence(&self, seeds: &[String]) -> Option<String> {
        // Only a single-server cluster is checked, and only once the metadata is synced. During log replay,
        // the metadata may still lack members and predecessors.
        if !self.metadata.has_synced() || self.metadata.listed_addresses().len() > 1 {
            return None;
        }
        let predecessors = &self.metadata.snapshot().predecessors;
        if let Some(Rival { address, cluster }) = find_rival(&self.peers.pool, seeds, predecessors).await {
            return Some(format!("its configured peer {address} belongs to cluster {cluster:016x}"));
        }
        let cluster = self.peers.transport.as_ref()?.persistently_claimed_by()?;
        Some(format!("cluster {cluster:016x} keeps dialing it as a member"))
    }
}

/// Probes the seeds for a cluster other than `pool`'s own cluster and its `predecessors`.
pub(crate) async fn find_rival(
    pool: &ConnectionPool,
    seeds: &[String],
    predecessors: &BTreeSet<u64>,
) -> Option<Rival> {
    let addresses = expand_seeds(seeds).await;
    let found = join_all(addresses.into_iter().map(|address| probe(pool, address))).await;
    let rivals = found.into_iter().flatten().filter(|rival| !predecessors.contains(&rival.cluster));
    // Keep the message independent of the response order.
    rivals.min_by(|one, other| one.address.cmp(&other.address))
}

async fn probe(pool: &ConnectionPool, address: String) -> Option<Rival> {
    let request = GroupRequest::Topology.to(GroupId::MAIN);
    let response = pool.to(&address).call(&request, PROBE_TIMEOUT).await;
    if let Err(RpcError::Unreachable(error)) = response
        && let ConnectError::OtherCluster { found, .. } = *error
    {
        return Some(Rival { address, cluster: found });
    }
    None
}
