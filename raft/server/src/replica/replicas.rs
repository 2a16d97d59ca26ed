//! The replicas on this server.
//!
//! A replica runs on this server if the placement table assigns it here and the application has started its
//! group with [`Server::group`](crate::Server::group). The main group has a replica on every server.

use std::{
    collections::BTreeMap,
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use slog::{Logger, error};

use super::{
    CloseReason, Failures, GroupConfig, MetadataCache, Replica, ReplicaSlot, digests::Digests,
    reads::read_threads, slot::HUNG, versions::Versions,
};
use crate::{
    consensus::{NodeId, StorageError},
    data_dir::{DataDir, Skips},
    env::sync::RwLock,
    error::ServerError,
    group::GroupId,
    health::Conditions,
    log::DiskLog,
    metadata::ServerId,
    node::{Failure, Host, NodeStatus, StartError, StateError, StopReason, internals::check_settings},
    protocol::{Topology, VersionSupport},
    state::StateDirs,
    tcp::TcpTransport,
    transport::Transport as _,
    util::{blocking_pool::BlockingPool, latch::LatchGuard, oneshot},
};

/// The log and the threads that all nodes share.
#[derive(Clone)]
pub(crate) struct Runtime {
    pub(crate) log: DiskLog,
    pub(crate) host: Host,
    /// See [`set_session_limits`](crate::internals::set_session_limits).
    pub(crate) session_limits: Option<(usize, u64)>,
    /// Shutdown waits until all clones are dropped, because their owners may be using the data directory.
    pub(crate) in_use: Arc<LatchGuard>,
}

/// The service that starts, finds and stops the replicas on this server.
pub(crate) struct Replicas {
    /// Determines which replicas must run.
    pub(crate) metadata: Arc<MetadataCache>,
    pub(super) versions: Arc<Versions>,
    pub(super) digests: Arc<Digests>,
    pub(super) failures: Arc<Failures>,
    /// The groups that the application has started, plus the main and metadata groups.
    slots: RwLock<BTreeMap<GroupId, Arc<ReplicaSlot>>>,
    main: Arc<ReplicaSlot>,
    /// Set once the server stops, for any reason. Slots that are added later are closed at once.
    is_closed: AtomicBool,
    /// `None` once the server has stopped, so that remaining handles do not keep the directory locked.
    pub(super) runtime: RwLock<Option<Runtime>>,
    /// `None` for a standalone server that does not listen for peers.
    pub(super) transport: Option<TcpTransport>,
    pub(crate) states: StateDirs,
    /// Thread pool for background reads.
    pub(super) read_threads: Arc<BlockingPool>,
    /// The threads that start and stop replicas.
    threads: Arc<BlockingPool>,
    pub(super) conditions: Conditions,
}

/// A replica that is stopped, and so does not vote, while its data is replaced. Dropping this guard restarts
/// it.
pub(crate) struct Suspended<'a> {
    replicas: &'a Replicas,
    slot: Arc<ReplicaSlot>,
    _in_use: Arc<LatchGuard>,
}

impl Replicas {
    /// Creates the service with empty slots for the metadata and main groups.
    pub(crate) fn new(
        main: Arc<ReplicaSlot>,
        metadata: &Arc<MetadataCache>,
        runtime: Runtime,
        transport: Option<TcpTransport>,
        directory: &DataDir,
        verify_interval: Option<Duration>,
        conditions: &Conditions,
    ) -> Result<Self, ServerError> {
        let own = Arc::new(ReplicaSlot::of_metadata(Arc::clone(metadata), main.config.for_named_group()));
        let versions = Versions::default();
        versions.register_type(main.state_type);
        Ok(Self {
            metadata: Arc::clone(metadata),
            versions: Arc::new(versions),
            digests: Digests::new(verify_interval),
            failures: Arc::new(Failures::open(directory, conditions.logger())?),
            slots: RwLock::new([own, Arc::clone(&main)].map(|slot| (slot.group, slot)).into()),
            main,
            is_closed: AtomicBool::new(false),
            runtime: RwLock::new(Some(runtime)),
            transport,
            states: directory.states(),
            read_threads: read_threads(),
            threads: BlockingPool::elastic("quorate-replicas".to_owned(), 1),
            conditions: conditions.clone(),
        })
    }

    /// Returns the versions of the state machines, for the controller that upgrades them.
    pub(crate) fn versions(&self) -> Arc<Versions> {
        Arc::clone(&self.versions)
    }

    /// Returns the digests of the replicas, for the controller that compares them.
    pub(crate) fn digests(&self) -> Arc<Digests> {
        Arc::clone(&self.digests)
    }

    /// Returns the skip decisions and promises, for the controller that skips commands.
    pub(crate) fn skips(&self) -> Arc<Skips> {
        self.failures.skips()
    }

    /// Returns the active version of the group's state machine.
    pub(crate) fn state_version(&self, group: GroupId) -> u32 {
        self.versions.active(group)
    }

    pub(crate) fn version_support(&self, groups: &[GroupId]) -> Vec<VersionSupport> {
        self.versions.support(groups)
    }

    /// Returns why the group's replica is halted, if it is.
    pub(crate) fn failure_of(&self, group: GroupId) -> Option<Arc<Failure>> {
        self.failures.of(group)
    }

    pub(crate) fn halted(&self) -> BTreeMap<GroupId, Arc<Failure>> {
        self.failures.halted()
    }

    /// Returns the last index that the group's replica had applied when it was last stopped, or 0.
    pub(crate) fn applied_before_stop(&self, group: GroupId) -> u64 {
        self.failures.applied_before_stop(group)
    }

    /// Rewrites the `skips` file if it is corrupt. Returns a message if it remains corrupt.
    pub(crate) fn repair_skips(&self, logger: &Logger) -> Option<String> {
        self.skips().repair(logger)
    }

    /// Returns the number of background reads that are running or queued.
    pub(crate) fn background_reads(&self) -> usize {
        self.read_threads.tasks()
    }

    /// Returns the number of background reads completed so far, or `None` if none is running.
    pub(crate) fn background_read_progress(&self) -> Option<u64> {
        self.read_threads.progress()
    }

    /// Frees the `applying` records of removed groups.
    pub(crate) fn forget_removed_groups(&self) {
        let groups = &self.metadata.snapshot().groups;
        self.failures.forget_groups(|group| groups.was_removed(group));
    }

    /// Returns the settings of the main group.
    pub(crate) fn config(&self) -> &GroupConfig {
        &self.main.config
    }

    /// Checks that a replica can start with these settings.
    pub(crate) fn check_config(&self, config: &GroupConfig) -> Result<(), StartError> {
        let max_bytes = self.transport.as_ref().map_or(usize::MAX, |it| it.sender().max_message_bytes());
        check_settings(&config.raft, &config.node, max_bytes)
    }

    /// Returns the log, unless the server has stopped.
    pub(crate) fn log(&self) -> Option<DiskLog> {
        Some(self.runtime.read().as_ref()?.log.clone())
    }

    /// Returns a guard that delays shutdown until it is dropped, or `None` if shutdown has already started.
    pub(crate) fn use_directory(&self) -> Option<Arc<LatchGuard>> {
        Some(Arc::clone(&self.runtime.read().as_ref()?.in_use))
    }

    /// Returns whether the server has started stopping its replicas, on request or on its own.
    pub(crate) fn is_stopping(&self) -> bool {
        self.is_closed.load(Ordering::SeqCst) || self.runtime.read().is_none()
    }

    pub(crate) fn slot(&self, group: GroupId) -> Option<Arc<ReplicaSlot>> {
        self.slots.read().get(&group).cloned()
    }

    pub(crate) fn slots(&self) -> Vec<Arc<ReplicaSlot>> {
        self.slots.read().values().cloned().collect()
    }

    /// Returns the group's replica on this server, if there is one.
    pub(crate) fn get(&self, group: GroupId) -> Option<Arc<Replica>> {
        self.slots.read().get(&group)?.replica()
    }

    /// Like [`get`](Self::get), but returns `None` if the replica has stopped on its own.
    pub(crate) fn running(&self, group: GroupId) -> Option<Arc<Replica>> {
        self.get(group).filter(|replica| replica.node.stop_reason().is_none())
    }

    /// Returns all replicas on this server.
    pub(crate) fn all(&self) -> Vec<Arc<Replica>> {
        self.slots.read().values().filter_map(|slot| slot.replica()).collect()
    }

    /// Returns the main group's current or most recent replica.
    #[expect(clippy::expect_used, reason = "a server cannot start without a main replica")]
    pub(crate) fn main(&self) -> Arc<Replica> {
        self.main.latest().expect("the main group has started")
    }

    /// Returns the main replica's status. It is reported as stopped only if the server has stopped, not
    /// during a replica restart.
    pub(crate) fn main_status(&self) -> NodeStatus {
        let mut status = self.main().cumulative_status();
        status.stopped = self.stop_reason();
        status
    }

    /// Returns why the server stopped. A server stops when its metadata replica stops, or when its main
    /// replica stops on its own.
    pub(crate) fn stop_reason(&self) -> Option<StopReason> {
        let main = self.main().node.stop_reason().filter(|it| !matches!(it, StopReason::Requested));
        main.or_else(|| self.slot(GroupId::METADATA)?.latest()?.node.stop_reason())
    }

    /// Stops all replicas without waiting for them. The metadata and main nodes log the reason.
    pub(crate) fn fail(&self, reason: &StopReason) {
        self.main().node.fail(reason.clone());
        if let Some(metadata) = self.get(GroupId::METADATA) {
            metadata.node.fail(reason.clone());
        }
        self.close_all();
    }

    /// Tells all replicas to stop, and makes all groups reject requests, which ends their waiters.
    fn close_all(&self) {
        self.is_closed.store(true, Ordering::SeqCst);
        for slot in self.slots() {
            slot.close(CloseReason::Stopped);
        }
    }

    /// Returns a group's routing information for clients.
    pub(crate) fn topology(&self, group: GroupId) -> Topology {
        let metadata = &self.metadata;
        let has_synced = metadata.has_synced();
        let addresses = metadata.known_addresses();
        let address = |node: NodeId| addresses.get(&ServerId::of(node)).cloned();
        let members: Vec<_> = addresses.values().cloned().collect();
        let replicas = match metadata.snapshot().groups.group(group) {
            Some(placement) => placement.replicas().filter_map(address).collect(),
            None => members.clone(),
        };
        let replica = self.running(group);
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

    /// Persists a group's skip decisions from the metadata, if the group has a replica on this server.
    pub(crate) fn learn_skips(&self, group: GroupId) {
        let placement = self.metadata.snapshot().groups.group(group).filter(|it| it.skip_round > 0).cloned();
        if let Some(placement) = placement.filter(|it| it.replica_on(self.metadata.server).is_some()) {
            self.skips().learn(group, placement.skip_round, &placement.skipped);
        }
    }

    /// Starts an existing group in the slot `new`. Returns the earlier slot if the application already
    /// started the group.
    pub(crate) fn register(&self, new: ReplicaSlot) -> Result<Arc<ReplicaSlot>, ServerError> {
        let new = Arc::new(new);
        let ReplicaSlot { group, ref name, state_type, .. } = *new;
        let slot = Arc::clone(self.slots.write().entry(group).or_insert(Arc::clone(&new)));
        if slot.state_type.id != state_type.id {
            return Err(ServerError::TypeMismatch {
                group: name.clone(),
                running: slot.state_type.name,
                requested: state_type.name,
            });
        }
        if self.is_stopping() {
            slot.close(CloseReason::Stopped);
        }
        // An earlier start may still be in progress, but the handles need not wait for it.
        let is_new = Arc::ptr_eq(&slot, &new);
        if !is_new && !slot.is_empty() {
            return Ok(slot);
        }
        self.versions.register_type(state_type);
        self.versions.register(group, state_type.version);
        let Err(mut error) = self.reconcile(group) else { return Ok(slot) };
        // Keep an existing slot, because handles from an earlier start still use it.
        if is_new && slot.is_empty() {
            self.slots.write().remove(&group);
        }
        if let ServerError::ApplicationTooOld { group, .. } = &mut error {
            *group = Some(name.clone());
        }
        Err(error)
    }

    /// Runs `work` on another thread, so that a slow state machine delays only its own group. The result is
    /// `None` if no thread can be spawned or the server is stopping.
    pub(crate) fn spawn<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> oneshot::Receiver<T> {
        let (sender, result) = oneshot::channel();
        let replicas = Arc::clone(self);
        let _started = self.threads.run(Box::new(move || {
            if let Some(in_use) = replicas.use_directory() {
                sender.send(work(&replicas));
                drop((replicas, in_use));
            }
        }));
        result
    }

    /// Starts the replica that the metadata assigns to this server, and stops any other local replica of the
    /// group. Blocks for as long as the state machine takes.
    pub(crate) fn reconcile(&self, group: GroupId) -> Result<(), ServerError> {
        let Some(slot) = self.slot(group) else { return Ok(()) };
        if !self.metadata.snapshot().groups.was_removed(group) {
            return slot.reconcile(&self.metadata, |spec| self.start(&slot, spec));
        }
        slot.close(CloseReason::GroupRemoved);
        // The group is gone, so its replica's stop reason no longer matters.
        let _reason = slot.join(true);
        if !slot.is_empty() {
            return Err(ServerError::Stopped(HUNG));
        }
        self.slots.write().remove(&group);
        Ok(())
    }

    /// Stops the group's replica. Returns `None` if it is not running or is hung.
    pub(crate) fn suspend(&self, group: GroupId) -> Option<Suspended<'_>> {
        let slot = self.slot(group)?;
        let in_use = self.use_directory()?;
        let was_running = slot.suspend().inspect_err(|hung| self.on_start_failed(group, hung)).ok()?;
        was_running.then(|| Suspended { replicas: self, slot, _in_use: in_use })
    }

    /// Stops the group's replica, and restarts it unless its log is corrupt.
    pub(crate) fn restart(&self, group: GroupId) {
        drop(self.suspend(group));
    }

    /// Logs why a replica failed to start. If it is the main replica, the server stops.
    pub(crate) fn on_start_failed(&self, group: GroupId, reason: &StopReason) {
        let what = self.metadata.describe(group);
        error!(self.conditions.logger(), "the replica of {what} cannot be started; it {reason}");
        let is_exhausted =
            matches!(reason, StopReason::Storage(error) if matches!(**error, StorageError::Full(_)));
        if group == GroupId::MAIN && !is_exhausted {
            self.fail(reason);
        }
        if !matches!(reason, StopReason::Panicked { .. }) {
            // Let the reconciler retry.
            self.metadata.mark_changed(group);
        }
    }

    /// Deletes the data of the group's replicas that have left this server, and returns whether there were
    /// any such replicas. The metadata must be up to date.
    pub(crate) fn delete_departed(&self, group: GroupId) -> Result<bool, StorageError> {
        let server = self.metadata.server;
        let groups = &self.metadata.snapshot().groups;
        let slot = self.slot(group);
        let is_here = groups.group(group).is_some_and(|placement| placement.replica_on(server).is_some());
        // The main replica starts whenever the server does, so its data is kept until the server is removed.
        if is_here || group == GroupId::MAIN || slot.as_ref().is_some_and(|slot| !slot.is_empty()) {
            return Ok(false);
        }
        let (Some(last), Some(log)) = (groups.last_replica_on(group, server), self.log()) else {
            return Ok(false);
        };
        self.versions.forget(group, slot.map(|slot| slot.state_type.version));
        self.digests.forget(group);
        remove_earlier_replica(&log, group, last)?;
        log.remove_group(group, last)?;
        self.states.remove(group, None)?;
        Ok(true)
    }

    /// Stops all replicas. Leaders first transfer leadership, all concurrently.
    ///
    /// # Errors
    /// [`StopReason`] if the server had already stopped on its own, or if any group is hung.
    pub(crate) fn stop_all(&self) -> Result<(), StopReason> {
        // Take the runtime first, so that no replica can start during shutdown.
        let runtime = self.runtime.write().take();
        // Dropping the runtime may close the log, which must not happen under the lock.
        drop(runtime);
        self.close_all();
        let slots = self.slots();
        let mut failed = Ok(());
        let mut hung = Ok(());
        // Once one group exceeds the stop timeout, do not wait for the others: they have had just as long.
        for slot in slots.iter().rev() {
            match slot.join(hung.is_ok()) {
                end @ Err(StopReason::Hung(_)) => hung = end,
                end if !slot.group.is_named() => failed = failed.and(end),
                _ => {}
            }
        }
        hung.and(failed)
    }
}

impl Suspended<'_> {
    /// Deletes the on-disk state of replica `node`, so that it starts from its snapshot.
    pub(crate) fn discard_state(&self, node: NodeId) -> io::Result<()> {
        self.replicas.states.dir(self.slot.group, node).discard()
    }
}

impl Drop for Suspended<'_> {
    fn drop(&mut self) {
        let group = self.slot.group;
        self.slot.resume();
        let reason = match self.replicas.reconcile(group) {
            // If the replica left this server while suspended, its data can now be deleted.
            Ok(()) => return self.replicas.metadata.mark_changed(group),
            Err(ServerError::Stopped(reason)) => reason,
            Err(ServerError::Node(error)) => error.into(),
            Err(error) => StateError::new(error).into(),
        };
        self.replicas.on_start_failed(group, &reason);
    }
}

/// Deletes the local replica that preceded `replica`, in case this server missed its removal.
pub(super) fn remove_earlier_replica(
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
