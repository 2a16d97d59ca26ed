//! Creates and deletes replicas: opens a replica's state machine and log, and starts its node.

use std::sync::Arc;

use super::{
    Digests, Failures, GroupConfig, MetadataCache, Replica, ReplicaSlot, Resources, Runtime, Versions,
    database::StoredState,
    digests::DigestTracker,
    failure::ApplyGuard,
    feed::Recorder,
    gaps::Gaps,
    machine::{GroupState, ReplicaMachine},
    metadata_cache::ReplicaSpec,
    slot::RunningReplica,
};
use crate::{
    consensus::{EntryId, Envelope, NodeId, Storage as _, StorageError, StorageWriter as _},
    data_dir::Skips,
    env::sync::Mutex,
    error::ServerError,
    group::GroupId,
    health::Conditions,
    log::{
        DiskLog, OpenError,
        internals::{LogRepair as _, ReaderRepair as _},
    },
    node::{
        StartError,
        internals::{HostExt as _, check_settings},
    },
    state::{InitialState, StateDirs},
    tcp::TcpTransport,
    transport::Transport,
    util::blocking_pool::BlockingPool,
};

/// The state that replicas share with controllers. It outlives any one replica.
#[derive(Clone)]
pub(crate) struct Stores {
    pub(crate) versions: Arc<Versions>,
    pub(crate) digests: Arc<Digests>,
    pub(crate) failures: Arc<Failures>,
    pub(crate) skips: Arc<Skips>,
    /// Thread pool for background reads.
    pub(crate) read_threads: Arc<BlockingPool>,
}

/// Everything that a replica is built from, apart from the state machine in its slot.
pub(crate) struct ReplicaFactory {
    pub(crate) metadata: Arc<MetadataCache>,
    pub(crate) runtime: Arc<Runtime>,
    pub(crate) stores: Stores,
    pub(crate) states: StateDirs,
    /// `None` for a standalone server that does not listen for peers.
    pub(crate) transport: Option<TcpTransport>,
    /// See [`set_session_limits`](crate::internals::set_session_limits).
    pub(crate) session_limits: Option<(usize, u64)>,
    pub(crate) conditions: Conditions,
}

impl ReplicaFactory {
    /// Checks that a replica can start with these settings.
    pub(crate) fn check_config(&self, config: &GroupConfig) -> Result<(), StartError> {
        let max_bytes = self.transport.as_ref().map_or(usize::MAX, |it| it.sender().max_message_bytes());
        check_settings(&config.raft, &config.node, max_bytes)
    }

    /// Records which versions of the slot's state machine the application supports. Peers ask for them before
    /// they place a replica here.
    pub(crate) fn register(&self, slot: &ReplicaSlot) {
        self.stores.versions.register_type(slot.state_type);
        self.stores.versions.register(slot.group, slot.state_type.version);
    }

    /// Deletes the data of the group's replicas that have left this server, and returns whether there were
    /// any such replicas. The metadata must be up to date. `slot` is `None` if the application has not started
    /// the group.
    pub(crate) fn delete_departed(
        &self,
        group: GroupId,
        slot: Option<&ReplicaSlot>,
    ) -> Result<bool, StorageError> {
        let server = self.metadata.server;
        let groups = &self.metadata.snapshot().groups;
        let is_here = groups.group(group).is_some_and(|placement| placement.replica_on(server).is_some());
        // The main replica starts whenever the server does, so its data is kept until the server is removed.
        if is_here || group == GroupId::MAIN || slot.is_some_and(|slot| !slot.is_empty()) {
            return Ok(false);
        }
        let (Some(last), Some(log)) = (groups.last_replica_on(group, server), self.runtime.log()) else {
            return Ok(false);
        };
        self.stores.versions.forget(group, slot.map(|slot| slot.state_type.version));
        self.stores.digests.forget(group);
        remove_earlier_replica(&log, group, last)?;
        log.remove_group(group, last)?;
        self.states.remove(group, None)?;
        Ok(true)
    }

    /// Starts a replica. Returns `None` if it must not run yet, in which case the start is retried once the
    /// cause clears.
    pub(super) fn start(
        &self,
        slot: &ReplicaSlot,
        spec: &ReplicaSpec,
    ) -> Result<Option<RunningReplica>, ServerError> {
        let group = slot.group;
        let Some(resources) = self.runtime.resources() else { return Ok(None) };
        if resources.log.is_corrupt(group) {
            return Ok(None);
        }
        self.stores.versions.register(group, slot.state_type.version);
        self.metadata.persist_skips(group, &self.stores.skips);
        let log = resources.log.reader(group).map_err(StartError::from)?;
        let log = log.filter(|log| log.summary().replica.is_none_or(|held| held == spec.node.0));
        let dir = self.states.dir(group, spec.node);
        let stored = StoredState { slot, dir, log, logger: self.conditions.logger() };
        let running = match self.start_node(&stored, &resources, spec) {
            Ok(running) => running,
            Err(ServerError::Node(StartError::StateLost { applied, log })) => {
                stored.lose(&format!("ends at entry {applied}, but was synced up to entry {log}"));
                return Ok(None);
            }
            // The local metadata is stale: this replica was already removed.
            Err(ServerError::Log(OpenError::GroupRemoved { .. })) => return Ok(None),
            Err(ServerError::Log(OpenError::OtherReplica { held, .. }))
                if group.server_of(held) == group.server_of(spec.node) =>
            {
                return Ok(None);
            }
            // Starting the replica revealed new corruption.
            Err(_) if resources.log.is_corrupt(group) => return Ok(None),
            Err(error) => {
                // If the stored state has a newer version, report that as the root cause.
                self.stores.versions.check(group)?;
                return Err(error);
            }
        };
        let node = running.node.handle();
        if spec.campaigns_first && node.status().core.last_index.0 == 0 {
            node.campaign();
        }
        match &self.transport {
            Some(transport) if group == GroupId::METADATA => transport.attach(node),
            Some(transport) => transport.attach_group(group, spec.node, node)?,
            None => {}
        }
        Ok(Some(running))
    }

    fn start_node(
        &self,
        stored: &StoredState<'_>,
        Resources { log, host, .. }: &Resources,
        spec: &ReplicaSpec,
    ) -> Result<RunningReplica, ServerError> {
        let slot = stored.slot;
        let ReplicaSlot { group, ref name, state_type, .. } = *slot;
        self.stores.versions.require(group, spec.system.version)?;
        self.stores.versions.activate(group, spec.system.version);
        let user = stored.open(spec.initial_state.as_ref())?;
        remove_earlier_replica(log, group, spec.node).map_err(StartError::from)?;
        let storage = log.group(group, spec.node, spec.initial_members.clone())?;
        let last = storage.reader().last_index().unwrap_or_default();
        let conditions = self.conditions.of_group(name);
        let alive = Arc::new(());
        let state = Arc::downgrade(&alive);
        let mut machine = ReplicaMachine::new(GroupState {
            group,
            user,
            state_type,
            system: spec.system,
            initial: spec.initial_state.clone(),
            guard: ApplyGuard::new(&self.stores.failures, group, name, last),
            feed: Recorder::new(Arc::clone(&slot.feed)),
            conditions: conditions.clone(),
            versions: Arc::clone(&self.stores.versions),
            digest: DigestTracker::new(&self.stores.digests, group),
            last_at_start: last,
            applied: EntryId::ZERO,
            _alive: alive,
        });
        if let Some(limits) = self.session_limits {
            machine.sessions.set_limits(limits);
        }
        let GroupConfig { raft, node: options } = self.config_of(slot, spec);
        // A quiesced group would not detect unresponsive members immediately.
        let host = if options.overrides.monitor_members { &host.without_quiescence() } else { host };
        let session_usage = Arc::clone(&machine.session_usage);
        let node = match &self.transport {
            Some(tcp) => {
                host.start_machine(raft, options, machine, storage, tcp.sender_of(group), &conditions)
            }
            None => host.start_machine(raft, options, machine, storage, NoNetwork(group), &conditions),
        }?;
        // A database is unchecked until the first entry. A later member may have joined a restored or imported
        // group, whose history begins with a snapshot and not with the record.
        let has_initial_state = matches!(spec.initial_state, Some(InitialState::InMemory(_)))
            && spec.initial_members.voters.contains(spec.node);
        let replica = Arc::new(Replica {
            group,
            node: node.handle(),
            metadata: Arc::clone(&self.metadata),
            gaps: Gaps::default(),
            state_type,
            versions: Arc::clone(&self.stores.versions),
            failures: Arc::clone(&self.stores.failures),
            read_threads: Arc::clone(&self.stores.read_threads),
            conditions,
            has_initial_state,
            latest_call: Mutex::default(),
            session_usage,
            earlier_status: slot.latest().map(|earlier| Box::new(earlier.cumulative_status())),
            earlier_evictions: slot.latest().map_or(0, |earlier| earlier.session_usage().evictions),
        });
        Ok(RunningReplica { replica, node, transport: self.transport.clone(), state })
    }

    /// Returns the group's configuration, with the settings that the server chooses itself.
    fn config_of(&self, slot: &ReplicaSlot, spec: &ReplicaSpec) -> GroupConfig {
        let GroupConfig { mut raft, node: mut options } = GroupConfig::clone(&slot.config);
        raft.id = spec.node;
        raft.election_priority = self.metadata.priority.into();
        // A server proposes through its own replica. Without this, calls and operations on a follower would
        // never succeed.
        raft.forward_proposals = true;
        // The initial state of a database is not recorded, so a new replica cannot replay the log from its start.
        raft.overrides.learners_need_snapshot = matches!(spec.initial_state, Some(InitialState::OnDisk(_)));
        options.overrides.is_managed = true;
        // The main group's status doubles as the server's.
        options.overrides.monitor_members = slot.group == GroupId::MAIN;
        GroupConfig { raft, node: options }
    }
}

/// Deletes the local replica that preceded `replica`, in case this server missed its removal.
fn remove_earlier_replica(log: &DiskLog, group: GroupId, replica: NodeId) -> Result<(), StorageError> {
    match log.replica(group)? {
        Some(held) if held < replica && group.server_of(held) == group.server_of(replica) => {
            log.remove_group(group, held)
        }
        _ => Ok(()),
    }
}

/// A no-op transport for a standalone server that does not listen for peers.
struct NoNetwork(GroupId);

impl Transport for NoNetwork {
    fn send(&mut self, messages: &mut Vec<Envelope>) {
        messages.clear();
    }

    fn max_message_bytes(&self) -> usize {
        usize::MAX
    }

    fn group(&self) -> GroupId {
        self.0
    }
}
