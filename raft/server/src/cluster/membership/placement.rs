//! Starts and deletes the replicas on this server when the placement table changes. Idle groups cost nothing.

use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    mem,
    sync::Arc,
    task::Poll,
};

use crate::{
    cluster::divergence::Verifier,
    consensus::StorageError,
    env::Instant,
    error::ServerError,
    group::GroupId,
    health::{Conditions, Kind, raise},
    node::StopReason,
    replica::{Failures, Replicas, Runtime, STOP_TIMEOUT},
    services::{CHECK_INTERVAL, MetadataStore, Services, Ticker},
    util::oneshot,
};

/// Why a replica was not started or deleted.
#[derive(Debug, thiserror::Error)]
enum ReconcileError {
    #[error("its state machine is hung or slow, so its data is still in use")]
    Hangs,
    #[error("failed to spawn a thread")]
    NoThread,
    #[error(transparent)]
    Start(#[from] ServerError),
    #[error(transparent)]
    Delete(#[from] StorageError),
}

/// Reconciles the local replicas with the placement table.
pub(crate) struct PlacementController {
    metadata: Arc<MetadataStore>,
    replicas: Arc<Replicas>,
    runtime: Arc<Runtime>,
    failures: Arc<Failures>,
    verifier: Arc<Verifier>,
    conditions: Conditions,
}

impl PlacementController {
    pub(crate) fn new(services: &Services, verifier: &Arc<Verifier>) -> Self {
        let Services { metadata, replicas, runtime, stores, conditions, .. } = services.clone();
        Self {
            metadata,
            replicas,
            runtime,
            failures: stores.failures,
            verifier: Arc::clone(verifier),
            conditions,
        }
    }

    /// Runs the controller. It first syncs the metadata, which other controllers also wait for.
    pub(crate) async fn run(&self, ticker: &Ticker) {
        // Act only on synced metadata, because a stale placement table may lack a replica that was moved to
        // this server.
        while !self.metadata.has_synced() {
            ticker.tick().await;
            if self.metadata.has_leader() {
                self.metadata.sync().await;
            }
        }
        // Reconcile every group in the log once, because groups may have been removed while this server was
        // down.
        let stored = self.runtime.log().and_then(|log| log.groups().ok());
        let mut due = BTreeSet::from_iter(stored.unwrap_or_default());
        let mut has_deleted = true;
        let mut failed = BTreeSet::new();
        let mut retried = Instant::now();
        let mut running =
            BTreeMap::<GroupId, (oneshot::Receiver<Result<bool, ReconcileError>>, Instant)>::new();
        loop {
            running.retain(|group, (task, begun)| {
                let outcome = task.try_recv();
                let reason = match &outcome {
                    Poll::Ready(Some(Ok(has_left))) => {
                        if *has_left {
                            self.verifier.forget(*group);
                            has_deleted = true;
                        }
                        failed.remove(group);
                        return false;
                    }
                    Poll::Ready(Some(Err(reason))) => reason,
                    Poll::Ready(None) if self.replicas.is_stopping() => return false,
                    Poll::Ready(None) => &ReconcileError::NoThread,
                    Poll::Pending if due.contains(group) && begun.elapsed() >= STOP_TIMEOUT => {
                        &ReconcileError::Hangs
                    }
                    Poll::Pending => return true,
                };
                failed.insert(*group);
                let group = self.metadata.describe(*group);
                raise!(
                    self.conditions,
                    Kind::ReplicaNotReconciled,
                    "cannot start or delete this server's replica of {group} (will retry): {reason}"
                );
                outcome.is_pending()
            });
            due.extend(self.metadata.take_changed());
            if retried.elapsed() >= CHECK_INTERVAL {
                due.extend(&failed);
                retried = Instant::now();
            }
            for group in mem::take(&mut due) {
                if let Entry::Vacant(entry) = running.entry(group) {
                    entry.insert((self.spawn_reconcile(group), Instant::now()));
                } else {
                    due.insert(group);
                }
            }
            if failed.is_empty() {
                self.conditions.clear(Kind::ReplicaNotReconciled);
            }
            if mem::take(&mut has_deleted) {
                let metadata = self.metadata.snapshot();
                self.failures.applying.forget(|group| metadata.groups.was_removed(group));
            }
            ticker.tick().await;
        }
    }

    /// Starts or deletes the group's local replica as needed, on another thread. The result is whether the
    /// replica has left this server. The caller must retry on error.
    fn spawn_reconcile(&self, group: GroupId) -> oneshot::Receiver<Result<bool, ReconcileError>> {
        self.replicas.spawn(move |replicas| {
            let factory = &replicas.factory;
            factory.metadata.persist_skips(group, &factory.stores.skips);
            match replicas.reconcile(group) {
                Ok(()) => Ok(factory.delete_departed(group, replicas.slot(group).as_deref())?),
                // The replica has failed, which the watchdog reports.
                Err(ServerError::Stopped(panic @ StopReason::Panicked { .. })) => {
                    replicas.on_start_failed(group, &panic);
                    Ok(false)
                }
                Err(ServerError::Stopped(StopReason::Hung(_))) => Err(ReconcileError::Hangs),
                Err(error) => Err(error.into()),
            }
        })
    }
}
