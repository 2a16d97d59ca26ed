//! Starts and deletes the replicas on this server when the placement table changes. Idle groups cost nothing.
//!
//! Also helps the replicas on this server that have [halted](crate::replica::failure). A replica is restarted when it may pass its
//! command, and a leader hands its leadership to a replica that has got further.

use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    sync::Arc,
    time::Duration,
};

use super::{Reconciler, pause, tick, when};
use crate::{
    admin::ReplicaStatus,
    cluster::{ClusterAgent, PROBE_TIMEOUT, RESPONSE_TIMEOUT},
    env::Instant,
    group::{GroupId, server_of},
    health::{Kind, raise},
    metadata::{GroupChange, MetadataCommand},
    node::{FailureCause, Method, Outcome, Ticket, internals::Completion},
    protocol::AdminRequest,
    task::timeout,
    util::backoff::Backoff,
};

/// The shortest and the longest pause before the other replicas of a halted one are asked again how far they have got.
const PAUSE: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(2));

/// The time after which a replica is tried again that could not be started or deleted.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

impl Reconciler {
    /// Runs `work` on another thread, so that a slow state delays only its own group. If there is no thread,
    /// the ticket is refused.
    fn spawn<T: Send + 'static>(&self, work: impl FnOnce(&ClusterAgent) -> T + Send + 'static) -> Ticket<T> {
        let (completion, ticket) = Completion::ticket();
        let cluster = Arc::clone(&self.cluster);
        let alive = Arc::clone(&self.alive);
        let _started = self.pool.run(Box::new(move || {
            completion.complete(Outcome::Applied(work(&cluster)));
            drop((cluster, alive));
        }));
        ticket
    }

    /// Makes the replicas on this server match the placement table.
    pub(super) async fn reconcile_replicas(&self) {
        let context = &self.cluster.context;
        // An outdated table may lack a replica that was moved to this server.
        when(|| context.metadata.has_synced().then_some(())).await;
        // Groups may have been removed while this server was down.
        let stored = context.log().and_then(|log| log.groups().ok());
        let (mut due, mut has_removed) = (BTreeSet::from_iter(stored.unwrap_or_default()), true);
        let (mut failed, mut retried) = (BTreeSet::new(), Instant::now());
        let mut running = BTreeMap::<GroupId, Ticket<bool>>::new();
        loop {
            running.retain(|group, ticket| {
                let Some(outcome) = ticket.try_take() else { return true };
                if outcome == Outcome::Applied(true) {
                    failed.remove(group);
                } else {
                    failed.insert(*group);
                }
                has_removed |= context.metadata.read().groups.was_removed(*group);
                false
            });
            due.extend(context.metadata.take_changed());
            if retried.elapsed() >= RETRY_INTERVAL {
                due.extend(&failed);
                retried = Instant::now();
            }
            for group in std::mem::take(&mut due) {
                if let Entry::Vacant(entry) = running.entry(group) {
                    entry.insert(self.spawn(move |cluster| reconcile_group(cluster, group)));
                } else {
                    due.insert(group);
                }
            }
            if failed.is_empty() {
                context.conditions.clear(Kind::ReplicaNotReconciled);
            }
            if std::mem::take(&mut has_removed) {
                let groups = &context.metadata.read().groups;
                context.failures.applying.forget(|group| groups.was_removed(group));
            }
            tick().await;
        }
    }

    /// Restarts the replicas that are halted at a command that was skipped, or that they have promised to await.
    pub(super) async fn restart_unblocked(&self) {
        let (cluster, failures) = (&self.cluster, &self.cluster.context.failures);
        let mut running = BTreeMap::<GroupId, Ticket<_>>::new();
        loop {
            running.retain(|_, ticket| ticket.try_take().is_none());
            for (group, failure) in failures.halted() {
                cluster.context.learn_skips(group);
                let may_restart = match failures.skips.is_skipped(group, failure.index) {
                    Some(true) => failure.method == Method::Apply,
                    Some(false) => failure.cause == FailureCause::Promise,
                    None => false,
                };
                if may_restart {
                    let restart = move |cluster: &ClusterAgent| cluster.restart_replica(group, || {});
                    running.entry(group).or_insert_with(|| self.spawn(restart));
                }
            }
            tick().await;
        }
    }

    pub(super) async fn unblock_halted(&self) {
        loop {
            let mut pauses = Backoff::new(PAUSE.0, PAUSE.1, self.cluster.context.seed);
            while !self.cluster.context.failures.halted().is_empty() {
                unblock_halted(&self.cluster).await;
                pause(pauses.next()).await;
            }
            tick().await;
        }
    }
}

/// Returns whether it has succeeded.
fn reconcile_group(cluster: &ClusterAgent, group: GroupId) -> bool {
    cluster.context.learn_skips(group);
    let started = cluster.reconcile_replica(group).map_err(|error| error.to_string());
    let Err(reason) =
        started.and_then(|()| cluster.delete_departed(group).map_err(|error| error.to_string()))
    else {
        return true;
    };
    raise!(
        cluster.context.conditions,
        Kind::ReplicaNotReconciled,
        "cannot start or delete this server's replica of {group}, and will try again: {reason}"
    );
    false
}

/// Ends the rounds that halted replicas wait for, and transfers their leadership. What fails is repeated by the next call.
async fn unblock_halted(cluster: &ClusterAgent) {
    for (group, failure) in cluster.context.failures.halted() {
        let promised = cluster.context.failures.skips.of(group).promises.remove(&failure.index);
        if let Some(round) = promised.filter(|_| failure.cause == FailureCause::Promise) {
            let command = MetadataCommand::Groups(GroupChange::EndSkipRound { group, round });
            drop(cluster.metadata_replica.submit(command.encode()));
        }
        let Some(replica) = cluster.running_replica(group).filter(|replica| replica.leads()) else {
            continue;
        };
        let (admin, voters) = (cluster.admin(PROBE_TIMEOUT), replica.node.status().core.membership.voters);
        let answers = admin
            .ask_all::<ReplicaStatus>(cluster.addresses_of(&replica), &AdminRequest::ReplicaStatus(group))
            .await;
        let applied = |node| Some((answers.get(&server_of(node))?.as_ref().ok()?.applied, node));
        let further = voters.nodes().filter(|node| *node != replica.id()).filter_map(applied).max();
        if let Some((_, node)) = further.filter(|(applied, _)| *applied >= failure.index) {
            timeout(RESPONSE_TIMEOUT, replica.node.transfer_leader(node)).await;
        }
    }
}
