//! The replicas on this server.
//!
//! A replica runs on this server if the placement table assigns it here and the application has started its
//! group with [`Server::group`](crate::Server::group). The main group has a replica on every server.

use std::{
    collections::BTreeMap,
    io,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
};

use slog::error;

use super::{
    CloseReason, MetadataCache, Replica, ReplicaFactory, ReplicaSlot, Runtime, named_group_config, slot::HUNG,
};
use crate::{
    consensus::{NodeId, StorageError},
    env::sync::RwLock,
    error::ServerError,
    group::GroupId,
    node::{StateError, StopReason, internals::HandleExt as _},
    util::{blocking_pool::BlockingPool, latch::LatchGuard, oneshot},
};

/// The service that starts, finds and stops the replicas on this server.
pub(crate) struct Replicas {
    /// Determines which replicas must run.
    metadata: Arc<MetadataCache>,
    runtime: Arc<Runtime>,
    pub(crate) factory: ReplicaFactory,
    /// The groups that the application has started, plus the main and metadata groups.
    slots: RwLock<BTreeMap<GroupId, Arc<ReplicaSlot>>>,
    main: Arc<ReplicaSlot>,
    /// Set once the server stops, for any reason. Slots that are added later are closed at once.
    is_closed: AtomicBool,
    /// The first reason passed to [`fail`](Self::fail). The nodes learn it only after requests have begun to fail.
    failure: OnceLock<StopReason>,
    /// The threads that start and stop replicas.
    threads: Arc<BlockingPool>,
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
    pub(crate) fn new(main: Arc<ReplicaSlot>, factory: ReplicaFactory) -> Self {
        let metadata = Arc::clone(&factory.metadata);
        let own = Arc::new(ReplicaSlot::of_metadata(Arc::clone(&metadata), named_group_config(&main.config)));
        Self {
            metadata,
            runtime: Arc::clone(&factory.runtime),
            factory,
            slots: RwLock::new([own, Arc::clone(&main)].map(|slot| (slot.group, slot)).into()),
            main,
            is_closed: AtomicBool::new(false),
            failure: OnceLock::new(),
            threads: BlockingPool::elastic("quorate-replicas".to_owned(), 1),
        }
    }

    /// Returns whether the server has started stopping its replicas, on request or on its own.
    pub(crate) fn is_stopping(&self) -> bool {
        self.is_closed.load(Ordering::SeqCst) || self.runtime.is_closed()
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

    /// Returns why the server stopped. A server stops when its metadata replica stops, or when its main
    /// replica stops on its own.
    pub(crate) fn stop_reason(&self) -> Option<StopReason> {
        let main = self.main().node.stop_reason().filter(|it| !matches!(it, StopReason::Requested));
        main.or_else(|| self.slot(GroupId::METADATA)?.latest()?.node.stop_reason())
    }

    /// Returns the error that has stopped the server, or is stopping it.
    pub(crate) fn fatal_error(&self) -> Option<StopReason> {
        let reason = self.failure.get().cloned().or_else(|| self.stop_reason());
        reason.filter(|reason| !matches!(reason, StopReason::Requested))
    }

    /// Stops all replicas without waiting for them. The metadata and main nodes log the reason.
    pub(crate) fn fail(&self, reason: &StopReason) {
        self.failure.get_or_init(|| reason.clone());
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

    /// Starts an existing group in the slot `new`. Returns the earlier slot if the application already
    /// started the group.
    pub(crate) fn register(&self, new: ReplicaSlot) -> Result<Arc<ReplicaSlot>, ServerError> {
        let new = Arc::new(new);
        let ReplicaSlot { group, ref name, state_type, .. } = *new;
        let slot = Arc::clone(self.slots.write().entry(group).or_insert(Arc::clone(&new)));
        if slot.state_type.id != state_type.id {
            return Err(ServerError::TypeMismatch {
                group: name.clone(),
                running: (slot.state_type.name)(),
                requested: (state_type.name)(),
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
        self.factory.register(&slot);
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
            if let Some(in_use) = replicas.runtime.use_directory() {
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
            return slot.reconcile(&self.metadata, |spec| self.factory.start(&slot, spec));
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
        let in_use = self.runtime.use_directory()?;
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
        error!(self.factory.conditions.logger(), "the replica of {what} cannot be started; it {reason}");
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

    /// Stops all replicas. Leaders first transfer leadership, all concurrently.
    ///
    /// # Errors
    /// [`StopReason`] if the server had already stopped on its own, or if any group is hung.
    pub(crate) fn stop_all(&self) -> Result<(), StopReason> {
        // Close the runtime first, so that no replica can start during shutdown.
        self.runtime.close();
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
        self.replicas.factory.states.dir(self.slot.group, node).discard()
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
