//! Detects a second cluster where this server expects its own.
//!
//! This happens if the same data is imported or restored on several machines, if the resulting directory is
//! copied before its first start, or if a server once ran without `join`. Each cluster is consistent by itself,
//! so Raft cannot notice it. There are two kinds of evidence:
//!
//! - Another cluster responds at one of the configured addresses.
//! - Servers of another cluster keep dialing this one as their member.
//!
//! The evidence is critical on a server that created its cluster by itself or is its only member. On any other
//! server, the likely cause is a stale address, which must not make a whole healthy cluster unready.
//!
//! With a secret or TLS, only authenticated peers count. A predecessor cluster is not a rival, because this
//! cluster replaces it.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use crate::{
    connection::{ConnectionPool, expand_seeds},
    group::GroupId,
    health::{Conditions, Kind},
    protocol::rpc,
    services::{MetadataStore, PROBE_TIMEOUT, Peers, Services},
    task::{join_all, sleep},
    tcp::internals::TransportExt as _,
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

/// Raises and clears the `rival_cluster` and `seeds_misconfigured` conditions.
pub(crate) struct RivalDetector {
    metadata: Arc<MetadataStore>,
    peers: Arc<Peers>,
    conditions: Conditions,
    /// Whether this server's settings would make it create a cluster by itself if its directory were empty.
    creates_alone: bool,
}

impl RivalDetector {
    pub(crate) fn new(services: &Services, creates_alone: bool) -> Self {
        let Services { metadata, peers, conditions, .. } = services.clone();
        Self { metadata, peers, conditions, creates_alone }
    }

    /// Checks for rival clusters periodically. `seeds` are the addresses that were passed to `cluster` or
    /// `join`.
    pub(crate) async fn run(&self, seeds: &[String]) {
        let mut backoff = BACKOFF.start();
        loop {
            // During log replay, the metadata may still lack members and predecessors.
            if self.metadata.has_synced() {
                self.check(seeds).await;
            }
            sleep(backoff.next()).await;
        }
    }

    async fn check(&self, seeds: &[String]) {
        let is_alone = self.metadata.listed_addresses().len() == 1;
        let is_critical = is_alone || self.metadata.initial_members.is_only(self.metadata.server);
        let mut foreign_seed = self.find_foreign_seed(seeds, is_critical).await;
        let mut evidence = None;
        if is_critical {
            evidence = foreign_seed.take().or_else(|| self.find_claim());
        }
        self.conditions.set(Kind::RivalCluster, evidence.as_deref().map(describe_rival));
        self.conditions.set(Kind::SeedsMisconfigured, self.describe_seeds(is_alone, foreign_seed));
    }

    /// Returns what is wrong with this server's `cluster` or `join` list, if anything.
    fn describe_seeds(&self, is_alone: bool, foreign_seed: Option<String>) -> Option<String> {
        if self.creates_alone && !is_alone {
            return Some(
                "this server has peers but is configured to run alone, so it could create a second, empty \
                 cluster after losing its disk; pass another server's address to `join`"
                    .to_owned(),
            );
        }
        let evidence = foreign_seed?;
        let cluster = self.metadata.initial_members.cluster();
        Some(format!(
            "this server stays in cluster {cluster:016x}, although {evidence}; remove that address from \
             `cluster` or `join`"
        ))
    }

    /// Probes the seeds that are not the addresses of members. With `probes_own`, this server's address is
    /// probed too, because it may be a DNS name under which other servers have also created clusters.
    async fn find_foreign_seed(&self, seeds: &[String], probes_own: bool) -> Option<String> {
        let mut members = self.metadata.listed_addresses();
        if probes_own {
            members.remove(&self.metadata.server);
        }
        let is_member = |seed: &String| members.values().any(|address| address.is(seed));
        let others: Vec<_> = seeds.iter().filter(|seed| !is_member(seed)).cloned().collect();
        let predecessors = &self.metadata.snapshot().predecessors;
        let Rival { address, cluster } = find_rival(&self.peers.pool, &others, predecessors).await?;
        Some(format!("its configured peer {address} belongs to cluster {cluster:016x}"))
    }

    fn find_claim(&self) -> Option<String> {
        let cluster = self.peers.transport.as_ref()?.persistently_claimed_by()?;
        Some(format!("cluster {cluster:016x} keeps dialing it as a member"))
    }
}

fn describe_rival(evidence: &str) -> String {
    format!(
        "this server runs a cluster of its own, but {evidence}, so clients may see different data; unless that \
         is an unrelated cluster at a stale address, keep one cluster (either may hold newer data), move the \
         other's directories aside and restart its servers with `join`"
    )
}

/// Probes the seeds for a cluster other than `pool`'s own cluster and its `predecessors`.
pub(crate) async fn find_rival(
    pool: &ConnectionPool,
    seeds: &[String],
    predecessors: &BTreeSet<u64>,
) -> Option<Rival> {
    let probe = async |address: String| {
        // The handshake identifies the cluster, so the response itself does not matter.
        let response = pool.to(&address).call(rpc::GetTopology(GroupId::MAIN), PROBE_TIMEOUT).await;
        let cluster = response.err()?.other_cluster()?;
        if predecessors.contains(&cluster) { None } else { Some(Rival { address, cluster }) }
    };
    let rivals = join_all(expand_seeds(seeds).await.into_iter().map(&probe)).await;
    // Keep the message independent of the response order.
    rivals.into_iter().flatten().min_by(|one, other| one.address.cmp(&other.address))
}
