//! What a server does as a member of its cluster, besides running replicas.
//!
//! | module | what |
//! |---|---|
//! | [`startup`] | creates or joins a cluster, before the server runs |
//! | [`registration`] | adds servers to the table of members, and records their new addresses |
//! | [`groups`] | starts and deletes the replicas on this server |
//! | [`admin`] | executes the operations of operators, by changing the [metadata](crate::metadata) |
//! | [`reconciler`] | makes the replicas and their Raft memberships match the metadata |
//! | [`upgrade`] | switches groups to new versions of their states |
//! | [`verification`] | compares the states of replicas |
//! | [`repair`] | replaces damaged entries and snapshots, and finds them in time |
//! | [`watchdog`] | notices what has stopped making progress |
//! | [`requests`] | serves operators and other servers, and asks those |
//! | [`backup`], [`status`], [`metrics`], [`event_log`] | what operators can read |

#![expect(clippy::wildcard_enum_match_arm, reason = "all unexpected responses are treated alike")]

mod admin;
mod backup;
mod event_log;
mod groups;

mod metrics;
mod reconciler;
mod registration;
mod repair;
mod requests;
mod startup;
mod state_copy;
mod status;
mod upgrade;
mod verification;
mod watchdog;
mod workers;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Weak, atomic::AtomicBool},
    time::Duration,
};

pub(crate) use self::{
    event_log::EventLog,
    reconciler::discovery::discover,
    registration::serve_announce,
    repair::{RemotePeers, RepairSource},
    startup::{Join, JoinService},
    workers::Workers,
};
use crate::{
    admin::{AdminError, ClusterStatus},
    client::{Connection, ConnectionPool},
    consensus::NodeId,
    env::{
        Instant,
        sync::{Mutex, RwLock},
        thread,
    },
    group::{GroupId, server_of},
    metadata::{MetadataCommand, MetadataReply},
    metrics::Metrics,
    node::{NodeStatus, Outcome, Refusal, StopReason},
    protocol::{GroupRequest, Reply, Response, Topology},
    replica::{GroupConfig, Replica, ReplicaSlot, ServerContext},
    sessions::SessionResponse,
    task::{block_on, join_all, timeout},
    typed::CallError,
    util::{backoff::Backoff, codec},
};

/// The timeout for the response of another server, and for the decision of the cluster on a command.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// A server counts as down if it does not respond within this time.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The shortest and the longest pause between two attempts.
const PAUSE: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(500));

/// The part of a running server that manages its replicas, and does its share of managing the cluster.
pub(crate) struct ClusterAgent {
    this: Weak<Self>,
    pub(crate) context: Arc<ServerContext>,
    /// The replica of the metadata. It is never restarted, and the server stops with it.
    pub(crate) metadata_replica: Arc<Replica>,
    pub(crate) main: Arc<ReplicaSlot>,
    pub(crate) pool: Arc<ConnectionPool>,
    /// The settings of the main group.
    pub(crate) config: GroupConfig,
    /// The groups that the program has started, the main group, and that of the metadata.
    slots: RwLock<BTreeMap<GroupId, Arc<ReplicaSlot>>>,
    pub(crate) metrics: Metrics,
    events: EventLog,
    started: Instant,
    disk: Mutex<watchdog::DiskStatus>,
    watchdog: Mutex<watchdog::Watchdog>,
    results: Mutex<verification::CheckResults>,
    operations: Mutex<admin::Operations>,
    /// Whether the metrics or the dashboard show the status of the cluster, and the last one with its time.
    is_observed: AtomicBool,
    observed: Mutex<Option<(Instant, Arc<ClusterStatus>)>>,
}

impl ClusterAgent {
    /// Returns the cluster of a server whose metadata and main group run in these slots.
    pub(crate) fn new(
        context: Arc<ServerContext>,
        [metadata, main]: [Arc<ReplicaSlot>; 2],
        metadata_replica: Arc<Replica>,
        pool: Arc<ConnectionPool>,
        config: GroupConfig,
        events: EventLog,
    ) -> Arc<Self> {
        let (slots, started) = (
            RwLock::new([(GroupId::METADATA, metadata), (GroupId::MAIN, Arc::clone(&main))].into()),
            Instant::now(),
        );
        Arc::new_cyclic(|cluster| Self {
            metrics: Metrics::new(
                context.server,
                Arc::new(metrics::ClusterMetrics(cluster.clone())),
                Arc::default(),
            ),
            watchdog: Mutex::new(watchdog::Watchdog::new(&config)),
            context,
            metadata_replica,
            main,
            pool,
            config,
            slots,
            events,
            started,
            disk: Mutex::default(),
            results: Mutex::default(),
            operations: Mutex::default(),
            is_observed: AtomicBool::new(false),
            observed: Mutex::default(),
            this: cluster.clone(),
        })
    }

    /// Returns the replica of the main group that runs, or has run last.
    pub(crate) fn main_replica(&self) -> Arc<Replica> {
        // A server does not start without one.
        self.main.latest().unwrap_or_else(|| Arc::clone(&self.metadata_replica))
    }

    /// Returns the status of the replica of the main group. It has stopped only if the server has, and not while it is restarted.
    pub(crate) fn main_status(&self) -> NodeStatus {
        let mut status = self.main_replica().node.status();
        status.stopped = self.stop_reason();
        status
    }

    /// Returns why the server has stopped. It stops with the metadata, and if the main group stops by itself.
    pub(crate) fn stop_reason(&self) -> Option<StopReason> {
        let main = self.main_replica().node.stop_reason().filter(|it| !matches!(it, StopReason::Requested));
        main.or_else(|| self.metadata_replica.node.stop_reason())
    }

    /// Stops the metadata and the main group. The nodes log the reason.
    fn fail(&self, reason: &StopReason) {
        [&self.main_replica(), &self.metadata_replica]
            .iter()
            .for_each(|replica| replica.node.fail(reason.clone()));
        self.main.begin_stop();
    }

    /// Waits until this server has applied all metadata that were committed before this call. Returns false
    /// if no leader has confirmed it in time.
    pub(crate) async fn sync_metadata(&self) -> bool {
        let has_synced = matches!(
            timeout(RESPONSE_TIMEOUT, self.metadata_replica.read_barrier()).await,
            Some(Outcome::Applied(()))
        );
        if has_synced {
            self.context.metadata.mark_synced();
        }
        has_synced
    }

    /// Like [`sync_metadata`](Self::sync_metadata), but blocks, and repeats it until it succeeds or `limit` is over.
    fn sync_metadata_within(&self, limit: Duration) -> Result<(), AdminError> {
        self.retry(limit, |rest| block_on(timeout(rest, self.sync_metadata()))?.then_some(Ok(())))
    }

    /// Proposes commands to the metadata, which are applied in this order. Returns their replies.
    pub(crate) async fn propose(&self, commands: &[MetadataCommand]) -> Outcome<Vec<MetadataReply>> {
        let reply = |response| match response {
            SessionResponse::Applied(Reply::User(reply)) => codec::decode(&reply).ok(),
            _ => None,
        };
        let commands = commands.iter().map(MetadataCommand::encode);
        let ticket = self.metadata_replica.node.propose_all(commands);
        ticket.await.map(|responses| responses.into_iter().map_while(reply).collect())
    }

    /// Like [`propose`](Self::propose), but blocks, and repeats the commands until their outcome is known. This is safe
    /// for all commands that change the tables. Fails if the placement table refuses one of them.
    fn commit(
        &self,
        commands: &[MetadataCommand],
        limit: Duration,
    ) -> Result<Vec<MetadataReply>, AdminError> {
        let replies = self.retry(limit, |rest| {
            block_on(timeout(rest.min(RESPONSE_TIMEOUT), self.propose(commands)))?.applied().map(Ok)
        })?;
        if replies.len() < commands.len() {
            return Err(AdminError::Aborted);
        }
        for reply in &replies {
            if let MetadataReply::Groups(reply) = reply {
                self.check_reply(*reply)?;
            }
        }
        Ok(replies)
    }

    /// Repeats `attempt` until it returns a result, the server stops, or `limit` is over. Passes the remaining time to it.
    fn retry<T>(
        &self,
        limit: Duration,
        mut attempt: impl FnMut(Duration) -> Option<Result<T, AdminError>>,
    ) -> Result<T, AdminError> {
        let (begin, mut pauses) = (Instant::now(), Backoff::new(PAUSE.0, PAUSE.1, self.context.seed));
        loop {
            if let Some(end) = attempt(limit.saturating_sub(begin.elapsed())) {
                return end;
            }
            if begin.elapsed() >= limit || self.stop_reason().is_some() {
                return Err(AdminError::Aborted);
            }
            thread::sleep(pauses.next());
        }
    }

    /// Returns the connection to the server on which `node` runs. It fails if no address is known.
    fn connection_to(&self, node: NodeId) -> Arc<Connection> {
        self.pool.to_node(server_of(node), &self.context.metadata.address_of(node).unwrap_or_default())
    }

    /// Returns whether the server of `node` responds, and runs a replica of the group.
    async fn is_running(&self, group: GroupId, node: NodeId) -> bool {
        let response = self.call(node, GroupRequest::Topology.to(group), PROBE_TIMEOUT).await;
        matches!(response, Some(Response::Topology(topology)) if topology.has_replica)
    }

    /// Returns those of these servers that are running.
    async fn running_servers(&self, servers: impl IntoIterator<Item = NodeId>) -> BTreeSet<NodeId> {
        let probe =
            |server| async move { self.is_running(GroupId::METADATA, server).await.then_some(server) };
        join_all(servers.into_iter().map(probe)).await.into_iter().flatten().collect()
    }

    /// Returns where a group runs, for its clients.
    pub(crate) fn topology(&self, group: GroupId) -> Topology {
        let metadata = &self.context.metadata;
        let (has_synced, addresses) = (metadata.has_synced(), metadata.latest_addresses());
        let address = |node: NodeId| addresses.get(&server_of(node)).cloned();
        let members: Vec<_> = addresses.values().cloned().collect();
        let replicas = match metadata.read().groups.group(group) {
            Some(placement) => placement.replicas().filter_map(address).collect(),
            None => members.clone(),
        };
        let replica = self.running_replica(group);
        let leader = replica.as_ref().and_then(|replica| replica.node.status().core.leader);
        let leads = replica.as_ref().is_some_and(|replica| leader == Some(replica.id()));
        Topology {
            members,
            has_synced,
            replicas,
            leader: leader.and_then(address),
            has_replica: replica.is_some(),
            leads,
        }
    }

    /// Returns the response to a request for a group that has no replica on this server.
    pub(crate) fn no_replica(&self, group: GroupId) -> Response {
        let was_removed = self.context.metadata.read().groups.was_removed(group);
        if was_removed { Response::GroupRemoved } else { Response::NoReplica }
    }

    /// Converts an outcome into a response.
    pub(crate) fn response_of<T>(
        &self,
        outcome: Outcome<T>,
        respond: impl FnOnce(T) -> Response,
    ) -> Response {
        match outcome {
            Outcome::Applied(result) => respond(result),
            Outcome::Refused(Refusal { reason, leader }) => {
                let redirect = leader.and_then(|leader| self.context.metadata.address_of(leader));
                Response::Refused { reason, redirect }
            }
            Outcome::Unknown(_) => Response::Unknown,
        }
    }

    /// Stops all replicas. The leaders among them transfer their leadership first, all at the same time.
    ///
    /// # Errors
    /// [`StopReason`] if the server had already stopped by itself, or if any group hangs.
    pub(crate) fn stop_replicas(&self) -> Result<(), StopReason> {
        // Do this first, so that no replica is started meanwhile.
        let resources = self.context.resources.write().take();
        // This may close the log, which must not hold the lock.
        drop(resources);
        let slots: Vec<_> = self.slots.read().values().cloned().collect();
        slots.iter().for_each(|slot| slot.begin_stop());
        let (mut failed, mut hung) = (Ok(()), Ok(()));
        // When one group has used up the time for its end, all others have had as much.
        for slot in slots.iter().rev() {
            match slot.end(CallError::STOPPED, hung.is_ok()) {
                end @ Err(StopReason::Hung(_)) => hung = end,
                end if slot.group <= GroupId::MAIN => failed = failed.and(end),
                _ => {}
            }
        }
        hung.and(failed)
    }
}
