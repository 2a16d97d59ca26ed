//! A group that the program has started on this server. The slot contains the group's replica while one must run here.

use std::{
    any::TypeId,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Arc, OnceLock},
    time::Duration,
};

use super::{
    Replica,
    context::{GroupConfig, NoNetwork, NodeResources, ReplicaSpec, ServerContext},
    failure::ApplyGuard,
    machine::{GroupState, ReplicaMachine},
    state_type::StateType,
};
use crate::{
    consensus::{Membership, NodeId, Storage as _, StorageError, StorageWriter as _},
    env::{
        self, Instant,
        sync::{Mutex, RwLock},
    },
    error::ServerError,
    group::{GroupId, METADATA_NAME},
    log::{DiskLog, OpenError},
    node::{Component, Node, StartError, StateError, StopReason, internals::panic_message},
    sessions::SessionUsage,
    typed::{CallError, DatabaseError, State, StateDir, UserState},
};

/// How long the end of a slot waits for a replica that is starting.
const START_TIMEOUT: Duration = Duration::from_secs(10);

/// One group on this server.
pub(crate) struct ReplicaSlot {
    pub(crate) group: GroupId,
    pub(crate) name: String,
    state_type: StateType,
    context: Arc<ServerContext>,
    /// Locked while a replica starts or stops.
    runner: Mutex<Runner>,
    /// Separate from `runner`, so that clients do not wait for its lock.
    replica: RwLock<Option<Arc<Replica>>>,
    /// The replica of the main group that was started last. It stays here after it has stopped, for the status of the server.
    latest: Mutex<Option<Arc<Replica>>>,
    /// Why this group refuses all requests on this server. Empty while it accepts them.
    end: OnceLock<CallError>,
}

/// Starts and stops the nodes of one group.
struct Runner {
    open: Box<OpenState>,
    config: GroupConfig,
    node: Option<Node<ReplicaMachine>>,
    /// Whether the replica is in the middle of a [restart](ReplicaSlot::restart).
    is_restarting: bool,
}

/// Returns the state with which a replica begins.
type OpenState = dyn Fn(StateDir) -> Result<Box<dyn UserState>, DatabaseError> + Send;

impl ReplicaSlot {
    /// Returns an empty slot. Each of its replicas begins with the state `initial`.
    pub(crate) fn new<S: State>(
        context: &Arc<ServerContext>,
        group: GroupId,
        name: &str,
        config: GroupConfig,
        initial: S,
    ) -> Self {
        let state_type = StateType::of::<S>();
        if S::VERSION > 1 {
            context.versions.types.lock().insert(state_type.name.to_owned(), S::VERSION);
        }
        let open = move |dir| initial.clone().open_in(dir);
        Self::of(context, group, name, state_type, config, Box::new(open))
    }

    /// Returns the slot for the metadata.
    pub(crate) fn of_metadata(context: &Arc<ServerContext>, config: &GroupConfig) -> Self {
        let (cache, mut config) = (Arc::clone(&context.metadata), config.for_named_group());
        config.node.overrides.syncs_commit_index = true;
        // This group is nearly always idle, and never quiesces.
        config.raft.heartbeat_ticks = config.raft.heartbeat_ticks.max(config.raft.election_ticks / 4);
        let open = move |_| Ok(Box::new(Arc::clone(&cache)) as _);
        Self::of(context, GroupId::METADATA, METADATA_NAME, StateType::of_metadata(), config, Box::new(open))
    }

    fn of(
        context: &Arc<ServerContext>,
        group: GroupId,
        name: &str,
        state_type: StateType,
        config: GroupConfig,
        open: Box<OpenState>,
    ) -> Self {
        let runner = Mutex::new(Runner { open, config, node: None, is_restarting: false });
        Self {
            group,
            name: name.to_owned(),
            state_type,
            context: Arc::clone(context),
            runner,
            replica: RwLock::default(),
            latest: Mutex::default(),
            end: OnceLock::new(),
        }
    }

    /// Returns the replica on this server, if there is one.
    pub(crate) fn replica(&self) -> Option<Arc<Replica>> {
        self.replica.read().clone()
    }

    /// Returns the replica of the main group that runs, or has run last.
    pub(crate) fn latest(&self) -> Option<Arc<Replica>> {
        self.latest.lock().clone()
    }

    /// Returns why this group refuses all requests on this server, or `None` while it accepts them.
    pub(crate) fn ended(&self) -> Option<CallError> {
        self.end.get().cloned()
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
    pub(crate) fn reconcile(&self) -> Result<(), ServerError> {
        let (context, runner) = (&self.context, &mut *self.runner.lock());
        if self.ended().is_some() {
            // `end` stops the replica, and reports it if that hangs.
            return Ok(());
        }
        // Read the metadata with the lock held, so that a slow thread cannot undo the work of a faster one.
        let spec = context.spec(self.group).filter(|_| !runner.is_restarting);
        if spec.as_ref().map(|spec| spec.node) == self.replica().map(|replica| replica.id()) {
            return Ok(());
        }
        // The node has logged the reason if it had stopped by itself.
        let _reason = self.stop(runner, true);
        let (Some(spec), Some(resources)) = (spec, context.resources()) else { return Ok(()) };
        if resources.log.is_damaged(self.group) {
            // This is called again after the repair.
            return Ok(());
        }
        context.versions.register(self.group, self.known_version());
        context.learn_skips(self.group);
        // This clones or opens the state of the user, which may panic.
        let started = catch_unwind(AssertUnwindSafe(|| self.start_node(runner, &resources, &spec)));
        let panicked = |payload: Box<_>| {
            Err(ServerError::Stopped(StopReason::Panicked {
                part: Component::StateMachine,
                message: panic_message(&*payload).into(),
            }))
        };
        let (owner, session_usage) = match started.unwrap_or_else(panicked) {
            // The slot has ended while the start was slow.
            Ok(_) if self.ended().is_some() => return Ok(()),
            Ok(started) => started,
            // The metadata on this server are outdated: this replica was already removed.
            Err(ServerError::Log(OpenError::GroupRemoved { .. })) => return Ok(()),
            Err(ServerError::Log(OpenError::OtherReplica { held, .. }))
                if self.group.server_of(held) == context.server =>
            {
                return Ok(());
            }
            // The start has found new damage.
            Err(_) if resources.log.is_damaged(self.group) => return Ok(()),
            Err(error) => {
                // If the stored state has a later version, the start has failed only because of that.
                context.versions.check(self.group)?;
                return Err(error);
            }
        };
        let node = owner.handle();
        let core = node.status().core;
        // A node that is the only voter need not wait for an election timeout.
        if core.membership.voters == Membership::of_voters([spec.node]).voters
            || (spec.campaigns_first && core.last_index.0 == 0)
        {
            node.campaign();
        }
        match (&context.transport, self.group) {
            (Some(transport), GroupId::METADATA) => transport.attach(node.clone()),
            (Some(transport), group) => transport.attach_group(group, spec.node, node.clone())?,
            (None, _) => {}
        }
        let (state_type, context) = (self.state_type, Arc::clone(context));
        *self.replica.write() =
            Some(Arc::new(Replica { group: self.group, node, state_type, context, session_usage }));
        runner.node = Some(owner);
        *self.latest.lock() = self.replica().filter(|_| self.group == GroupId::MAIN);
        Ok(())
    }

    /// Stops the replica, calls `meanwhile`, and starts it again. It does not vote until then. Returns `None` if it is not
    /// running.
    ///
    /// # Errors
    /// If it does not start again. If its state hangs, it never does in this process.
    pub(crate) fn restart<T>(&self, meanwhile: impl FnOnce() -> T) -> Result<Option<T>, StopReason> {
        debug_assert!(self.group != GroupId::METADATA, "the metadata of a server never go back");
        let mut runner = self.runner.lock();
        if runner.node.is_none() {
            return Ok(None);
        }

        if let Err(hung @ StopReason::Hung(_)) = self.stop(&mut runner, true) {
            // The old state may still write to its directory.
            self.end.get_or_init(|| CallError::STOPPED);
            return Err(hung);
        }
        runner.is_restarting = true;
        // The server must be able to stop meanwhile.
        drop(runner);
        let result = meanwhile();
        self.runner.lock().is_restarting = false;
        match self.reconcile() {
            Ok(()) => Ok(Some(result)),
            Err(ServerError::Stopped(reason)) => Err(reason),
            Err(ServerError::Node(error)) => Err(error.into()),
            Err(error) => Err(StateError::new(error).into()),
        }
    }

    /// Returns whether a start or a [restart](Self::restart) is in progress, which may still use the server's directory.
    pub(crate) fn is_restarting(&self) -> bool {
        self.runner.try_lock().is_none_or(|runner| runner.is_restarting)
    }

    /// Tells the replica to transfer its leadership and then to stop. [`end`](Self::end) waits for that.
    pub(crate) fn begin_stop(&self) {
        self.end.get_or_init(|| CallError::STOPPED);
        self.replica().iter().for_each(|replica| replica.node.begin_stop());
    }

    /// Stops the replica, and refuses all further requests for this reason. Unless it `waits`, a replica that has not
    /// ended yet counts as hung.
    ///
    /// # Errors
    /// [`StopReason`] if the replica had already stopped by itself, or hangs.
    pub(crate) fn end(&self, reason: CallError, waits: bool) -> Result<(), StopReason> {
        self.end.get_or_init(|| reason);
        // Another thread may hang while it starts the replica.
        let begin = Instant::now();
        loop {
            if let Some(mut runner) = self.runner.try_lock() {
                return self.stop(&mut runner, waits);
            }
            if !waits || begin.elapsed() >= START_TIMEOUT {
                return Err(StopReason::Hung(Component::StateMachine));
            }
            env::thread::sleep(Duration::from_millis(5));
        }
    }

    fn stop(&self, runner: &mut Runner, waits: bool) -> Result<(), StopReason> {
        let Some(node) = runner.node.take() else { return Ok(()) };
        // From now on, requests go to other servers.
        *self.replica.write() = None;
        // A leader transfers its leadership while it stops, so it must receive messages until the end.
        let stopped = if waits { node.stop() } else { node.stop_without_waiting() };
        self.context.transport.iter().for_each(|transport| transport.detach_group(self.group));
        stopped
    }

    fn start_node(
        &self,
        runner: &Runner,
        resources: &NodeResources,
        spec: &ReplicaSpec,
    ) -> Result<(Node<ReplicaMachine>, Arc<Mutex<SessionUsage>>), ServerError> {
        let Self { group, ref name, state_type, ref context, .. } = *self;
        context.versions.require(group, spec.system.version)?;
        context.versions.activate(group, spec.system.version);
        let user = (runner.open)(context.states.dir(group, spec.node));
        let user = user.map_err(|error| StartError::from(StateError::new(error)))?;
        remove_earlier_replica(&resources.log, group, spec.node).map_err(StartError::from)?;
        let storage = resources.log.group(group, spec.node, spec.initial_members.clone())?;
        let last = storage.reader().last_index().unwrap_or_default();
        let conditions = context.conditions.of_group(name);
        let mut machine = ReplicaMachine::new(GroupState {
            group,
            user,
            state_type,
            system: spec.system,
            guard: ApplyGuard::new(&context.failures, group, name, last),
            conditions: conditions.clone(),
            versions: Arc::clone(&context.versions),
            digests: Arc::clone(&context.digests),
            is_changed: false,
            last_at_start: last,
            is_digest_due: false,
        });
        let GroupConfig { mut raft, node: options } = runner.config.clone();
        if let Some(limits) = options.overrides.session_limits {
            machine.sessions.set_limits(limits);
        }
        raft.id = spec.node;
        // A server proposes through its own replica. Without this, calls and operations on a follower would never succeed.
        raft.forward_proposals = true;
        // The status of the main group is that of the server, so it must notice at once when a member is silent.
        let host =
            if group == GroupId::MAIN { &resources.host.without_quiescence() } else { &resources.host };
        let session_usage = Arc::clone(&machine.session_usage);
        let node = match &context.transport {
            Some(tcp) => {
                host.start_machine(raft, options, machine, storage, tcp.sender_of(group), &conditions)
            }
            None => host.start_machine(raft, options, machine, storage, NoNetwork(group), &conditions),
        }?;
        Ok((node, session_usage))
    }
}

/// Deletes the replica that this server had before `replica`, if the server has missed its removal.
pub(crate) fn remove_earlier_replica(
    log: &DiskLog,
    group: GroupId,
    replica: NodeId,
) -> Result<(), StorageError> {
    match log.replica(group)? {
        Some(held) if held < replica && group.server_of(held) == group.server_of(replica) => {
            log.remove_group(group, held)
        }
        _ => Ok(()),
    }
}
