//! Finds replicas whose states differ although they applied the same log, usually because `apply` is not deterministic.
//!
//! 1. A batch that changes a replica's state makes its group due for a comparison (`replica/digests.rs`).
//! 2. [`Verifier::run`] proposes a `Digest` entry for a due group, usually on its leader. `quorate verify` does so at
//!    once.
//! 3. Each replica that applies the entry hashes its state on another thread, unless it is busy with other digests or
//!    is replaying its log (`replica/digests.rs`). It shows its last few digests in its status.
//! 4. [`Verifier::compare_new_digests`] fetches the statuses of the group's replicas, and groups them by their digest
//!    at that entry (`admin/comparison.rs`). Unequal digests count only if both come from the same state machine
//!    version, and from the same binary or the same layout of types.
//! 5. [`CheckResults`] keeps a divergence in memory until the replicas match again, and
//!    [`monitoring`](super::monitoring) reports it as `replicas_diverged`. After a restart, a server's replicas are
//!    compared anew.
//!
//! The metadata group is not compared. Nothing is corrected automatically: the operator chooses the correct replica,
//! and [rebuilds](super::repair) the others.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use crate::{
    NodeId,
    admin::Comparison,
    env::sync::Mutex,
    group::{GroupId, server_of},
    metadata::{Placement, ServerId},
    metrics::Encoder,
    protocol::ErrorResponse,
    replica::{Digests, Replicas},
    services::{MetadataStore, PROBE_TIMEOUT, Peers, Services, Ticker},
    sessions::SystemCommand,
    task::{TaskSet, timeout},
};

/// Maximum number of divergences reported in a status and in the metrics.
const DIVERGENCES_MAX: usize = 20;

/// The maximum number of comparisons in progress.
const RUNNING_MAX: usize = 64;

/// Operator advice for diverged replicas.
pub(super) const ADVICE: &str = "fix the nondeterminism in the state machine, then run `quorate rebuild` for the incorrect replicas \
     (but not if a directory was replaced by an older copy: one replica may then have the only copy of \
     some commands)";

/// Results of the comparisons that this server took part in.
#[derive(Default)]
struct CheckResults {
    /// The last index at which each replica matched the others.
    equal_at: BTreeMap<GroupId, u64>,
    /// For each group, the comparison that first revealed the current divergence.
    divergences: BTreeMap<GroupId, Comparison>,
    equal: u64,
    different: u64,
    unchecked: u64,
}

impl CheckResults {
    /// Records a comparison result. `own` is this server.
    fn record(&mut self, group: GroupId, own: NodeId, comparison: &Comparison) {
        let is_compared = comparison.states.iter().flatten().any(|server| *server == own);
        let counter = match (is_compared, comparison.differs()) {
            (false, _) => &mut self.unchecked,
            (true, false) => &mut self.equal,
            (true, true) => &mut self.different,
        };
        *counter += 1;
        let known = self.divergences.get(&group);
        // A recorded divergence is resolved only if none of its servers went unchecked, because an unchecked
        // replica may be the one that diverged.
        let is_complete = known
            .iter()
            .flat_map(|known| known.states.concat())
            .all(|it| !comparison.unchecked.contains_key(&it));
        // Keep the first comparison that shows a divergence, because it has the narrowest range of suspect
        // entries.
        if comparison.differs() && known.is_none_or(|known| known.states != comparison.states) {
            self.divergences.insert(group, Comparison { unchecked: BTreeMap::new(), ..comparison.clone() });
        } else if comparison.is_alone() || (comparison.states.len() == 1 && is_complete) {
            self.divergences.remove(&group);
            if is_compared {
                self.equal_at.insert(group, comparison.index.0);
            }
        }
    }
}

/// Compares the replicas on this server with the others.
pub(crate) struct Verifier {
    metadata: Arc<MetadataStore>,
    replicas: Arc<Replicas>,
    peers: Arc<Peers>,
    pub(super) digests: Arc<Digests>,
    results: Mutex<CheckResults>,
}

impl Verifier {
    pub(crate) fn new(services: &Services) -> Self {
        let Services { metadata, replicas, peers, stores, .. } = services.clone();
        Self { metadata, replicas, peers, digests: stores.digests, results: Mutex::default() }
    }

    /// Proposes a `Digest` entry through the local replica. Returns the index of that entry or a later
    /// `Digest` entry.
    pub(crate) async fn add_digest_entry(&self, group: GroupId) -> Result<u64, ErrorResponse> {
        let replica = self.replicas.running(group).filter(|replica| replica.group != GroupId::METADATA);
        let replica = replica.ok_or_else(|| self.metadata.no_replica(group))?;
        let outcome = timeout(PROBE_TIMEOUT, replica.submit(SystemCommand::Digest.encode_plain())).await;
        let _response = self.metadata.result_of(outcome.ok_or(ErrorResponse::Unknown)?)?;
        Ok(self.digests.of(group).last().ok_or(ErrorResponse::Unknown)?.index)
    }

    /// Compares new local digests with the other servers' digests. A hung digest computation delays only its
    /// own group.
    pub(crate) async fn compare_new_digests(&self, ticker: &Ticker) {
        let mut uncompared = BTreeSet::new();
        let mut running = TaskSet::new();
        loop {
            uncompared.extend(self.digests.take_uncompared());
            uncompared.retain(|group| {
                let must_wait = running.len() >= RUNNING_MAX || running.contains(*group);
                if !must_wait {
                    running.spawn(*group, Box::pin(self.compare(*group)));
                }
                must_wait
            });
            ticker.tick_with(&mut running).await;
        }
    }

    /// Triggers digests for groups whose state has changed, one group at a time.
    pub(crate) async fn run(&self, ticker: &Ticker) {
        loop {
            ticker.tick().await;
            self.begin_if_due().await;
        }
    }

    async fn begin_if_due(&self) {
        let digests = &self.digests;
        let due = digests.take_due(|group| self.replicas.get(group).is_some_and(|replica| replica.leads()));
        let Some(replica) =
            due.and_then(|group| self.replicas.running(group)).filter(|it| it.failed_at().is_none())
        else {
            return;
        };
        if replica.node.status().core.membership.members().count() == 1 {
            // A sole replica needs no digest. Comparing it anyway clears any recorded divergence from
            // replicas that have since left.
            return self.compare(replica.group).await;
        }
        // Schedule a retry in case the `Digest` entry is lost. Computing the digest cancels the retry.
        digests.retry_later(replica.group);
        let _index = self.add_digest_entry(replica.group).await;
    }

    /// Compares a group's replicas at the index of the latest local digest, and records the result.
    async fn compare(&self, group: GroupId) {
        let Some(replica) = self.replicas.running(group) else { return };
        let index = self.digests.of(group).last().map_or(0, |digest| digest.index);
        let Some(admin) = self.peers.admin(PROBE_TIMEOUT) else { return };
        let address = |node| (server_of(node), self.metadata.address_of(ServerId::of(node)));
        let addresses = BTreeMap::from_iter(replica.node.status().core.membership.members().map(address));
        let replicas = admin.replicas(addresses.clone(), group).await;
        let comparison =
            admin.compare(group, &self.metadata.name_of(group), index, replicas, &addresses).await;
        let own = self.metadata.server.node_id();
        let mut results = self.results.lock();
        // The replica may have left this server in the meantime.
        if self.replicas.get(group).is_some() {
            results.record(group, own, &comparison);
        }
        if results.divergences.contains_key(&group)
            || (!comparison.is_alone() && comparison.unchecked.contains_key(&own))
        {
            self.digests.retry_later(group);
        }
    }

    /// Discards the comparison results of a replica that has left this server.
    pub(super) fn forget(&self, group: GroupId) {
        let mut results = self.results.lock();
        results.equal_at.remove(&group);
        results.divergences.remove(&group);
    }

    /// Returns the last index at which the replica matched the others, or 0.
    pub(super) fn equal_at(&self, group: GroupId) -> u64 {
        self.results.lock().equal_at.get(&group).copied().unwrap_or(0)
    }

    /// Returns up to `DIVERGENCES_MAX` of the divergences known to this server. Those of single-replica groups
    /// come first, because they must be seen to block a promotion.
    pub(super) fn divergences(&self) -> Vec<Comparison> {
        let metadata = self.metadata.snapshot();
        let results = self.results.lock();
        let mut divergences = Vec::from_iter(&results.divergences);
        divergences.sort_by_key(|(group, _)| {
            !metadata.groups.group(**group).is_some_and(Placement::is_single_replica)
        });
        divergences.into_iter().take(DIVERGENCES_MAX).map(|(_, divergence)| divergence.clone()).collect()
    }

    pub(super) fn collect_comparisons(&self, out: &mut Encoder<'_>) {
        let (outcomes, differing) = {
            let CheckResults { equal, different, unchecked, divergences, .. } = &*self.results.lock();
            ([("equal", *equal), ("different", *different), ("unchecked", *unchecked)], divergences.len())
        };
        let help = "Comparisons of local replicas with replicas on other servers, by outcome";
        out.counters("quorate_comparisons", help, "outcome", outcomes);
        let help = "Groups hosted on this server whose replicas have diverged";
        out.gauge("quorate_groups_diverged", help, differing as u64);
        let help =
            "Replicas on this server that are never compared because their state machine supplies no digest";
        out.gauge("quorate_replicas_without_digest", help, self.digests.without_digest());
        let labels = |it: Comparison| {
            vec![("group", it.group.clone()), ("servers", it.servers()), ("entries", it.suspects())]
        };
        let help = "1 for each `group` whose replicas have diverged, labeled with the `servers` grouped by state \
             and the suspect `entries`";
        let divergences = self.divergences().into_iter().map(|divergence| (labels(divergence), 1));
        out.labeled_gauges("quorate_replicas_diverged", help, divergences);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consensus::LogIndex;

    fn at(index: u64, states: &[&[u64]], unchecked: &[u64]) -> Comparison {
        let states = states.iter().map(|servers| servers.iter().copied().map(NodeId).collect()).collect();
        let unchecked = unchecked.iter().map(|server| (NodeId(*server), String::new())).collect();
        Comparison { index: LogIndex(index), states, unchecked, ..Comparison::default() }
    }

    #[test]
    fn divergence_clears_when_all_servers_match_or_leave() {
        let mut results = CheckResults::default();
        let mut record = |comparison| {
            results.record(GroupId::MAIN, NodeId(1), &comparison);
            results.divergences.get(&GroupId::MAIN).map(|divergence| divergence.index.0)
        };
        assert_eq!(record(at(5, &[&[1, 2], &[3]], &[])), Some(5));
        assert_eq!(record(at(6, &[&[1, 2], &[3]], &[])), Some(5), "the divergence is already known");
        assert_eq!(record(at(7, &[&[1, 2]], &[3])), Some(5), "n3 is only down");
        assert_eq!(record(at(8, &[&[1, 2]], &[4])), None, "n3 was removed");
        assert_eq!(record(at(9, &[&[1], &[2]], &[])), Some(9));
        let reason = "there is no other replica to compare it with".to_owned();
        assert_eq!(
            record(Comparison { unchecked: [(NodeId(1), reason)].into(), ..at(0, &[], &[]) }),
            None,
            "n1 is the last replica"
        );
    }
}
