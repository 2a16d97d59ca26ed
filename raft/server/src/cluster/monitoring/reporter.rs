//! Status reporting for this server, its replicas and the groups, plus the last observed cluster status.

mod metrics;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use slog::info;

use super::{
    event_log::EventLog,
    watchdog::{UnhealthyServers, Watchdog},
};
use crate::{
    NodeId,
    admin::{ClusterStatus, GroupStatus, Quorum, ReplicaStatus, ServerStatus},
    cluster::divergence::Verifier,
    consensus::LogIndex,
    env::{self, Instant, sync::Mutex},
    group::{GroupId, MAIN_NAME, METADATA_NAME, server_of},
    health::{Conditions, Kind},
    metadata::{Member, MemberState, Placement, ServerId},
    node::{NodeStatus, internals::HandleExt as _},
    protocol::ReplicaProgress,
    replica::{Failures, GroupConfig, Replica, Replicas, Versions},
    services::{MetadataStore, Peers, Services, Ticker},
    util::{list, millis},
};

/// Maximum number of failed replicas described in a status.
const FAILURES_MAX: usize = 20;

/// A server that is unhealthy in more groups than this is reported as unhealthy in all, so that a status
/// stays small.
const UNHEALTHY_GROUPS_MAX: usize = 100;

/// Interval between cluster status refreshes. `REFRESH_TIMEOUT` bounds the wait for peer responses.
const REFRESH_PAUSE: Duration = Duration::from_millis(1500);
const REFRESH_TIMEOUT: Duration = Duration::from_secs(1);

/// A cluster status is outdated after this time, for example because the process was frozen.
const STATUS_LIFETIME: Duration = Duration::from_secs(10);

/// The status of the whole cluster, as this server has collected it.
#[derive(Clone)]
pub(crate) struct Observation {
    /// When the collection began.
    pub(crate) at: Instant,
    pub(crate) status: Arc<ClusterStatus>,
}

impl Observation {
    pub(crate) fn is_outdated(&self) -> bool {
        self.at.elapsed() >= STATUS_LIFETIME
    }
}

/// Reports this server's status to operators and peers.
pub(crate) struct Reporter {
    metadata: Arc<MetadataStore>,
    replicas: Arc<Replicas>,
    config: Arc<GroupConfig>,
    versions: Arc<Versions>,
    failures: Arc<Failures>,
    peers: Arc<Peers>,
    watchdog: Arc<Watchdog>,
    verifier: Arc<Verifier>,
    conditions: Conditions,
    events: EventLog,
    started: Instant,
    /// Whether the metrics or the dashboard use the cluster status. If so, `observed` caches it.
    is_observed: AtomicBool,
    observed: Mutex<Option<Observation>>,
}

impl Reporter {
    pub(crate) fn new(
        services: &Services,
        watchdog: &Arc<Watchdog>,
        verifier: &Arc<Verifier>,
        events: EventLog,
    ) -> Self {
        let Services { metadata, replicas, config, peers, stores, conditions, .. } = services.clone();
        Self {
            metadata,
            replicas,
            config,
            versions: stores.versions,
            failures: stores.failures,
            peers,
            watchdog: Arc::clone(watchdog),
            verifier: Arc::clone(verifier),
            conditions,
            events,
            started: Instant::now(),
            is_observed: AtomicBool::new(false),
            observed: Mutex::default(),
        }
    }

    /// Logs a readiness message once the server first has its assigned role and a leader.
    pub(crate) async fn log_readiness(&self, ticker: &Ticker) {
        let metadata = &self.metadata;
        let is_learner = |member: &Member| member.is_learner && member.state == MemberState::Active;
        let ready = || {
            let main = metadata.has_synced().then(|| self.main_status().core)?;
            let has_role = main.membership.voters.contains(main.id)
                || metadata.snapshot().members.get(ServerId::of(main.id)).is_some_and(is_learner);
            (has_role && main.leader.is_some()).then_some(main)
        };
        let main = ticker.when(ready).await;
        let commit = self.main_status().leader_commit;
        ticker.when(|| (self.main_status().core.applied >= commit).then_some(())).await;
        let others = main.membership.voters.incoming.nodes().iter().filter(|node| **node != main.id);
        let others = list(others);
        let together = if others.is_empty() { others } else { format!(", together with {others}") };
        info!(self.conditions.logger(), "ready for commands and reads{together}");
        // The reconciler stops when one of its loops ends.
        std::future::pending::<()>().await;
    }

    /// Returns the main replica's status. It is reported as stopped only if the server has stopped, not
    /// during a replica restart.
    pub(crate) fn main_status(&self) -> NodeStatus {
        let mut status = self.replicas.main().cumulative_status();
        status.stopped = self.replicas.stop_reason();
        status
    }

    /// Returns this server's status without blocking.
    pub(crate) fn server_status(&self) -> ServerStatus {
        let unhealthy = self.watchdog.check_progress();
        let main = self.replicas.main();
        let node = self.main_status();
        let disk = self.watchdog.disk_usage();
        let (quorums, unhealthy) = self.quorums(&node, unhealthy);
        let has_joined = |state| matches!(state, MemberState::Active | MemberState::Changing);
        let read_replicas = self
            .metadata
            .snapshot()
            .members
            .matching(|it| it.is_learner && has_joined(it.state))
            .map(ServerId::node_id)
            .collect();
        ServerStatus {
            cluster: self.metadata.initial_members.cluster(),
            id: self.metadata.server.node_id(),
            address: self.metadata.address_of(self.metadata.server),
            library_version: env!("CARGO_PKG_VERSION").to_owned(),
            clock_ms: env::unix_millis(),
            uptime_ms: millis(self.started.elapsed()),
            priority: self.metadata.priority,
            main: self.replica_status(&main, &node),
            addresses: self.metadata.public_addresses(),
            read_replicas,
            log_bytes: disk.used_bytes,
            allocated_bytes: disk.allocated_bytes,
            free_bytes: disk.free_bytes,
            totals: main.node.totals(),
            conditions: self.conditions.list(),
            divergences: self.verifier.divergences(),
            replicas_without_digest: self.verifier.digests.without_digest(),
            failures: self
                .failures
                .halted()
                .into_values()
                .take(FAILURES_MAX)
                .map(Arc::unwrap_or_clone)
                .collect(),
            events: self.events.list(),
            connected: self
                .peers
                .transport
                .iter()
                .flat_map(|transport| transport.connected_peers())
                .collect(),
            quorums,
            unhealthy,
        }
    }

    /// Returns a replica's status. It uses server IDs, because replica IDs mean nothing to operators.
    pub(crate) fn replica_status(&self, replica: &Replica, node: &NodeStatus) -> ReplicaStatus {
        let core = &node.core;
        let mut members = node.members();
        for member in &mut members {
            member.id = server_of(member.id);
        }
        // A status can be a tick old, which is too coarse for an admin that looks for the latest metadata.
        let applied = if replica.group == GroupId::METADATA {
            replica.node.last_applied()
        } else {
            LogIndex(node.applied())
        };
        ReplicaStatus {
            server: self.metadata.server.node_id(),
            role: node.role_of(core.id),
            term: core.hard_state.term,
            leader: core.leader.map(server_of),
            is_quiesced: node.is_quiesced,
            state_version: replica.state_version(),
            known_state_version: replica.known_version(),
            last: core.last_index,
            committed: core.hard_state.commit,
            applied,
            members,
            failure: node.failure.as_deref().cloned(),
            // Read the digests after `applied`, so that every digest up to the applied index is included.
            digests: self.verifier.digests.of(replica.group),
            equal_at: self.verifier.equal_at(replica.group),
        }
    }

    /// Returns the progress of the local replicas of `groups`.
    pub(crate) fn progress(&self, groups: &[GroupId]) -> Vec<ReplicaProgress> {
        let mut stalls = self.conditions.list();
        stalls.retain(|condition| condition.kind == Kind::ReplicaStalled);
        let progress = |group: &GroupId| {
            let Some(replica) = self.replicas.running(*group) else { return ReplicaProgress::default() };
            let status = replica.node.status();
            let voters = &status.core.membership.voters;
            let hangs = stalls.iter().any(|stall| stall.group == Some(self.metadata.name_of(*group)));
            let works = voters.contains(replica.id()) && status.failure.is_none() && !hangs;
            // Use the applied index as a lower bound. The status may be up to one tick out of date, and
            // clients may already have received replies for later entries.
            let committed = status.core.hard_state.commit.max(replica.node.last_applied());
            let has_quorum = if replica.leads() {
                voters.is_quorum(|node| !status.unresponsive_members.contains(&node))
            } else {
                // With `check_quorum`, a known leader implies a quorum, because a leader without a majority
                // would have stepped down.
                status.core.leader.is_some() && self.config.raft.check_quorum
            };
            ReplicaProgress { applied: status.applied(), committed: works.then_some(committed.0), has_quorum }
        };
        groups.iter().map(progress).collect()
    }

    /// Returns up to `max` named groups with IDs greater than `after`.
    pub(crate) fn group_statuses(&self, after: GroupId, max: usize) -> Vec<GroupStatus> {
        let status = |(id, placement): (GroupId, &Placement)| {
            let replica = self.replicas.get(id).map(|replica| replica.node.status());
            GroupStatus {
                name: placement.name.clone(),
                id,
                servers: placement.members.iter().copied().map(server_of).collect(),
                learners: placement.learners.iter().copied().map(server_of).collect(),
                leader: replica.as_ref().and_then(|replica| replica.core.leader).map(server_of),
                applied: replica.map(|replica| replica.applied()),
                is_moving: !placement.is_converged,
            }
        };
        self.metadata.snapshot().groups.named().filter(|(id, _)| *id > after).take(max).map(status).collect()
    }

    /// Returns the voters of all groups, and the servers that are unhealthy in all of them.
    fn quorums(&self, main: &NodeStatus, mut unhealthy: UnhealthyServers) -> (Vec<Quorum>, Vec<NodeId>) {
        let mut counts = BTreeMap::<NodeId, usize>::new();
        for server in unhealthy.in_groups.values().flatten() {
            *counts.entry(*server).or_default() += 1;
        }
        counts.retain(|_, count| *count > UNHEALTHY_GROUPS_MAX);
        let everywhere: BTreeSet<_> = counts
            .into_keys()
            .chain(unhealthy.is_server_unhealthy.then_some(self.metadata.server.node_id()))
            .collect();
        let mut quorums = Vec::new();
        let mut seen = BTreeSet::new();
        let mut add = |group: GroupId, name: &str, voters: &[NodeId], outgoing: &[NodeId]| {
            let [voters, outgoing] =
                [voters, outgoing].map(|nodes| nodes.iter().copied().map(server_of).collect::<BTreeSet<_>>());
            let unhealthy: Vec<_> = unhealthy
                .in_groups
                .remove(&group)
                .unwrap_or_default()
                .difference(&everywhere)
                .copied()
                .collect();
            if !unhealthy.is_empty() || seen.insert((voters.clone(), outgoing.clone())) {
                let [voters, outgoing] = [voters, outgoing].map(Vec::from_iter);
                quorums.push(Quorum { group: name.to_owned(), voters, outgoing, unhealthy });
            }
        };
        let voters = &main.core.membership.voters;
        add(GroupId::MAIN, MAIN_NAME, voters.incoming.nodes(), voters.outgoing.nodes());
        let voters = self.metadata.status().core.membership.voters;
        add(GroupId::METADATA, METADATA_NAME, voters.incoming.nodes(), voters.outgoing.nodes());
        for (group, placement) in self.metadata.snapshot().groups.named() {
            // A group's voters differ from its placement only during a move, so ask the local replica only
            // then. Ignore a replica without a leader, because it may have missed the change.
            let moving = (!placement.is_converged)
                .then(|| self.replicas.get(group))
                .flatten()
                .map(|it| it.node.status().core);
            match moving.filter(|core| core.leader.is_some()).map(|core| core.membership.voters) {
                Some(voters) => add(group, &placement.name, voters.incoming.nodes(), voters.outgoing.nodes()),
                None => add(group, &placement.name, &placement.members, &[]),
            }
        }
        (quorums, Vec::from_iter(everywhere))
    }

    /// Refreshes the cluster status if it is stale and the metrics or the dashboard use it.
    pub(crate) fn refresh_status(&self) {
        let is_old = self.observed().is_none_or(|observed| observed.at.elapsed() >= REFRESH_PAUSE);
        if is_old && self.is_observed.load(Ordering::Relaxed) {
            let at = Instant::now();
            let status = Arc::new(self.peers.collect_status(REFRESH_TIMEOUT));
            *self.observed.lock() = Some(Observation { at, status });
        }
    }

    /// Enables refreshing the cluster status every few seconds.
    pub(crate) fn observe(&self) {
        self.is_observed.store(true, Ordering::Relaxed);
    }

    /// Returns the cached cluster status, without contacting any peer.
    pub(crate) fn observed(&self) -> Option<Observation> {
        self.observed.lock().clone()
    }
}
