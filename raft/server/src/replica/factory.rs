//! Opens a replica's state machine and log, and starts its node.

use std::sync::Arc;

use super::{Replicas, Runtime, replicas::remove_earlier_replica};
use crate::{
    consensus::{Envelope, Storage as _, StorageWriter as _},
    env::sync::Mutex,
    error::ServerError,
    group::GroupId,
    log::{OpenError, internals::LogRepair as _},
    node::{StartError, StateError, internals::HostExt as _},
    replica::{
        GroupConfig, Replica, ReplicaSlot,
        failure::ApplyGuard,
        machine::{GroupState, ReplicaMachine},
        metadata_cache::ReplicaSpec,
        slot::RunningReplica,
    },
    state::InitialState,
    transport::Transport,
};

impl Replicas {
    /// Starts a replica. Returns `None` if it must not run yet, in which case the start is retried once the
    /// cause clears.
    pub(super) fn start(
        &self,
        slot: &ReplicaSlot,
        spec: &ReplicaSpec,
    ) -> Result<Option<RunningReplica>, ServerError> {
        let group = slot.group;
        let Some(runtime) = self.runtime.read().clone() else { return Ok(None) };
        if runtime.log.is_corrupt(group) {
            return Ok(None);
        }
        self.versions.register(group, slot.state_type.version);
        self.learn_skips(group);
        let running = match self.start_node(slot, &runtime, spec) {
            Ok(running) => running,
            // The local metadata is stale: this replica was already removed.
            Err(ServerError::Log(OpenError::GroupRemoved { .. })) => return Ok(None),
            Err(ServerError::Log(OpenError::OtherReplica { held, .. }))
                if group.server_of(held) == group.server_of(spec.node) =>
            {
                return Ok(None);
            }
            // Starting the replica revealed new corruption.
            Err(_) if runtime.log.is_corrupt(group) => return Ok(None),
            Err(error) => {
                // If the stored state has a newer version, report that as the root cause.
                self.versions.check(group)?;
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
        slot: &ReplicaSlot,
        Runtime { log, host, session_limits, .. }: &Runtime,
        spec: &ReplicaSpec,
    ) -> Result<RunningReplica, ServerError> {
        let ReplicaSlot { group, ref name, state_type, .. } = *slot;
        self.versions.require(group, spec.system.version)?;
        self.versions.activate(group, spec.system.version);
        let user = slot.open.lock()(self.states.dir(group, spec.node));
        let user = user.map_err(|error| StartError::from(StateError::new(error)))?;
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
            guard: ApplyGuard::new(&self.failures, group, name, last),
            conditions: conditions.clone(),
            versions: Arc::clone(&self.versions),
            digests: Arc::clone(&self.digests),
            is_changed: false,
            last_at_start: last,
            is_digest_due: false,
            _alive: alive,
        });
        if let Some(limits) = *session_limits {
            machine.sessions.set_limits(limits);
        }
        let GroupConfig { raft, node: options } = self.config_of(slot, spec);
        // A quiesced group would not detect unresponsive members immediately.
        let host = if options.monitor_members { &host.without_quiescence() } else { host };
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
            state_type,
            versions: Arc::clone(&self.versions),
            failures: Arc::clone(&self.failures),
            read_threads: Arc::clone(&self.read_threads),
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
        options.monitor_state_machine = false;
        // The main group's status doubles as the server's.
        options.monitor_members = slot.group == GroupId::MAIN;
        options.overrides.clients_retry = true;
        GroupConfig { raft, node: options }
    }
}

/// A no-op transport for a standalone server that does not listen for peers.
struct NoNetwork(GroupId);

impl Transport for NoNetwork {
    fn send(&mut self, messages: &mut Vec<Envelope>) {
        messages.clear();
    }

    fn group(&self) -> GroupId {
        self.0
    }
}
