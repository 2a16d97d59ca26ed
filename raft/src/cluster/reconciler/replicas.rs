//! Starts and deletes the replicas on this server when the placement table changes. Idle groups cost nothing.

use std::collections::BTreeSet;

use super::{Reconciler, tick, when};
use crate::{
    group::GroupId,
    health::{Kind, raise},
};

impl Reconciler {
    /// Makes the replicas on this server match the placement table.
    pub(super) async fn reconcile_replicas(&self) {
        let context = &self.cluster.context;
        // An outdated table may lack a replica that was moved to this server.
        when(|| context.metadata.is_current().then_some(())).await;
        // Groups may have been removed while this server was down.
        let stored = context.log().and_then(|log| log.groups().ok());
        let (mut due, mut has_removed) = (BTreeSet::from_iter(stored.unwrap_or_default()), true);
        loop {
            due.extend(context.metadata.take_changed());
            has_removed |= due.iter().any(|group| context.metadata.read().groups.was_removed(*group));
            due.retain(|group| !self.reconcile_group(*group));
            if due.is_empty() {
                context.conditions.clear(Kind::ReplicaNotReconciled);
            }
            if std::mem::take(&mut has_removed) {
                let groups = &context.metadata.read().groups;
                context.failures.applying.forget(|group| groups.was_removed(group));
            }
            tick().await;
        }
    }

    /// Returns whether it has succeeded.
    fn reconcile_group(&self, group: GroupId) -> bool {
        let cluster = &self.cluster;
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
}
