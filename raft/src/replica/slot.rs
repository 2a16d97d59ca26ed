//! A group that the program has started on this server. The slot contains the group's replica while one must run here.

use std::{
    any::TypeId,
    sync::{Arc, OnceLock},
};

use super::{
    Replica,
    context::{GroupConfig, NodeResources, ReplicaSpec, ServerContext},
    failure::{Calls, ReplicaSupervisor},
    machine::{ErasedMachine, ReplicaMachine, System},
    state_type::StateType,
};
use crate::{
    consensus::{Membership, StorageWriter as _},
    env::sync::{Mutex, RwLock},
    error::ProgramTooOld,
    group::GroupId,
    health::Conditions,
    metadata::SystemState,
    runtime::{Handle, RefusalReason, StartError, StopReason},
    sessions::Sessions,
    storage::OpenError,
    typed::{MachineOf as _, State},
};

/// Why a replica does not start.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StartReplicaError {
    #[error(transparent)]
    ProgramTooOld(#[from] ProgramTooOld),
    #[error(transparent)]
    Log(#[from] OpenError),
    #[error(transparent)]
    Node(#[from] StartError),
}

/// One group on this server.
pub(crate) struct ReplicaSlot {
    pub(crate) group: GroupId,
    /// Empty for the main group.
    pub(crate) name: String,
    state_type: StateType,
    /// Locked while a replica starts or stops.
    runner: Mutex<Runner>,
    /// Separate from `runner`, so that clients do not wait for its lock.
    replica: RwLock<Option<Arc<Replica>>>,
    /// Why this group refuses all requests on this server. Empty while it accepts them.
    end: OnceLock<RefusalReason>,
}

/// Starts and stops the nodes of one group. Its functions hide the type of the state.
struct Runner {
    start: Box<StartNode>,
    stop: Option<Box<StopNode>>,
}

type StartNode =
    dyn FnMut(&ServerContext, &NodeResources, &ReplicaSpec) -> Result<StartedNode, StartReplicaError> + Send;

/// Stops a node. The argument says whether to wait until it has ended.
type StopNode = dyn FnOnce(bool) -> Result<(), StopReason> + Send;

type StartedNode = (Handle<Sessions<ErasedMachine>>, Box<StopNode>);

impl ReplicaSlot {
    /// Returns an empty slot. Each of its replicas begins with the state `initial`.
    pub(crate) fn new<S: State>(
        context: &ServerContext,
        group: GroupId,
        name: &str,
        config: GroupConfig,
        initial: S,
    ) -> Self {
        let conditions = context.conditions.of_group(name);
        let initial = Arc::new(Mutex::new(initial));
        let start = move |context: &ServerContext, resources: &NodeResources, spec: &ReplicaSpec| {
            start_node(context, resources, group, spec, &initial, &config, &conditions)
        };
        Self {
            group,
            name: name.to_owned(),
            state_type: StateType::of::<S>(),
            runner: Mutex::new(Runner { start: Box::new(start), stop: None }),
            replica: RwLock::default(),
            end: OnceLock::new(),
        }
    }

    /// Returns the replica on this server, if there is one.
    pub(crate) fn replica(&self) -> Option<Arc<Replica>> {
        self.replica.read().clone()
    }

    /// Returns why this group refuses all requests on this server, or `None` while it accepts them.
    pub(crate) fn ended(&self) -> Option<RefusalReason> {
        self.end.get().copied()
    }

    /// Returns the name of the state's type, unless that is `S`.
    pub(crate) fn other_type_than<S: State>(&self) -> Option<&'static str> {
        (self.state_type.id != TypeId::of::<S>()).then_some(self.state_type.name)
    }

    /// Returns the latest version of the group's state that the program supports.
    pub(crate) fn known_version(&self) -> u32 {
        self.state_type.version
    }

    /// Starts the replica that must run on this server according to the metadata, and stops any other one.
    pub(crate) fn reconcile(&self, context: &ServerContext) -> Result<(), StartReplicaError> {
        let mut runner = self.runner.lock();
        // Read the metadata with the lock held, so that a slow thread cannot undo the work of a faster one.
        let spec = context.spec(self.group).filter(|_| self.ended().is_none());
        if spec.as_ref().map(|spec| spec.node) == self.replica().map(|replica| replica.id()) {
            return Ok(());
        }
        // The node has logged the reason if it had stopped by itself.
        let _reason = self.stop(&mut runner, context, true);
        let (Some(spec), Some(resources)) = (spec, context.resources()) else { return Ok(()) };
        if resources.log.is_damaged(self.group) {
            // This is called again after the repair.
            return Ok(());
        }
        context.versions.register(self.group, self.known_version());
        let (node, stop) = match (runner.start)(context, &resources, &spec) {
            Ok(started) => started,
            // The metadata on this server are outdated: this replica was already removed.
            Err(StartReplicaError::Log(OpenError::GroupRemoved { .. })) => return Ok(()),
            // The start has found new damage.
            Err(_) if resources.log.is_damaged(self.group) => return Ok(()),
            Err(error) => {
                // If the stored state has a later version, the start has failed only because of that.
                context.versions.check(self.group)?;
                return Err(error);
            }
        };
        let core = node.status().core;
        // A node that is the only voter need not wait for an election timeout.
        if core.membership.voters == Membership::of_voters([spec.node]).voters
            || (spec.campaigns_first && core.last_index.0 == 0)
        {
            node.campaign();
        }
        match (&context.transport, self.group) {
            (Some(transport), GroupId::MAIN) => transport.attach(node.clone()),
            (Some(transport), group) => transport.attach_group(group, spec.node, node.clone()),
            (None, _) => {}
        }
        let (state_type, versions) = (self.state_type, Arc::clone(&context.versions));
        let (failures, read_threads) = (Arc::clone(&context.failures), Arc::clone(&context.read_threads));
        *self.replica.write() =
            Some(Arc::new(Replica { group: self.group, node, state_type, versions, read_threads, failures }));
        runner.stop = Some(stop);
        Ok(())
    }

    /// Tells the replica to transfer its leadership and then to stop. [`end`](Self::end) waits for that.
    pub(crate) fn begin_stop(&self) {
        self.end.get_or_init(|| RefusalReason::Stopped);
        self.replica().iter().for_each(|replica| replica.node.begin_stop());
    }

    /// Stops the replica, and refuses all further requests for this reason. Unless it `waits`, a replica that has not
    /// ended yet counts as hung.
    ///
    /// # Errors
    /// [`StopReason`] if the replica had already stopped by itself, or hangs.
    pub(crate) fn end(
        &self,
        reason: RefusalReason,
        context: &ServerContext,
        waits: bool,
    ) -> Result<(), StopReason> {
        self.end.get_or_init(|| reason);
        self.stop(&mut self.runner.lock(), context, waits)
    }

    fn stop(&self, runner: &mut Runner, context: &ServerContext, waits: bool) -> Result<(), StopReason> {
        let Some(stop) = runner.stop.take() else { return Ok(()) };
        // From now on, requests go to other servers.
        *self.replica.write() = None;
        // A leader transfers its leadership while it stops, so it must receive messages until the end.
        let stopped = stop(waits);
        context.transport.iter().for_each(|transport| transport.detach_group(self.group));
        stopped
    }
}

fn start_node<S: State>(
    context: &ServerContext,
    resources: &NodeResources,
    group: GroupId,
    spec: &ReplicaSpec,
    initial: &Arc<Mutex<S>>,
    config: &GroupConfig,
    conditions: &Conditions,
) -> Result<StartedNode, StartReplicaError> {
    let state = initial.lock().clone();
    let user = S::Machine::begin(state, context.states.place(group, spec.node)).map_err(StartError::from)?;
    let is_main = group == GroupId::MAIN;
    let mut system = System {
        group,
        state: SystemState::new(spec.epoch),
        metadata: is_main.then(|| Arc::clone(&context.metadata)),
        versions: Arc::clone(&context.versions),
        digests: Arc::clone(&context.digests),
        calls: Calls::default(),
    };
    let storage = resources.log.group(group, spec.node, spec.initial_members.clone())?;
    let supervisor =
        ReplicaSupervisor::new(&context.failures, &mut system, Arc::clone(initial), storage.reader());
    let mut machine = Sessions::new(ReplicaMachine::<S>::new(user, system));
    let GroupConfig { mut raft, node: options } = config.clone();
    if let Some(limits) = options.overrides.session_limits {
        machine.set_limits(limits);
    }
    (raft.id, raft.seed) = (spec.node, context.seed ^ u64::from(group.0).rotate_left(32));
    // A server proposes through its own replica. Without this, calls and operations on a follower would never succeed.
    raft.forward_proposals = true;
    let node = resources.host.start_supervised(
        raft,
        options,
        (machine, Some(Box::new(supervisor))),
        storage,
        context.network(group),
        conditions,
    )?;
    Ok((
        node.handle().cast(),
        Box::new(|waits| if waits { node.stop() } else { node.stop_without_waiting() }),
    ))
}
