//! Starts and deletes the replicas on this server when the placement table changes. Idle groups cost nothing.

use std::{collections::BTreeSet, mem, sync::Arc};

use crate::{
    cluster::Cluster,
    group::GroupId,
    health::{Kind, raise},
};

/// Makes the replicas on this server match the placement table.
pub(super) struct Replicas {
    cluster: Arc<Cluster>,
    /// Groups that have changed in the table, or that still have data on this server.
    due: BTreeSet<GroupId>,
    /// Whether the log was searched for groups that were removed while this server was down.
    has_searched: bool,
}

impl Replicas {
    pub(super) fn new(cluster: &Arc<Cluster>) -> Self {
        Self { cluster: Arc::clone(cluster), due: BTreeSet::new(), has_searched: false }
    }

    pub(super) fn reconcile(&mut self) {
        let context = &self.cluster.context;
        // An outdated table may lack a replica that was moved to this server.
        if !context.metadata.is_current() {
            return;
        }
        self.due.extend(context.metadata.take_changed());
        let is_first = !mem::replace(&mut self.has_searched, true);
        if is_first {
            self.due.extend(
                context.resources().and_then(|resources| resources.log.groups().ok()).unwrap_or_default(),
            );
        }
        let due = mem::take(&mut self.due);
        due.iter().for_each(|group| self.reconcile_group(*group));
        let context = &self.cluster.context;
        let groups = &context.metadata.read().groups;
        if is_first || due.iter().any(|group| groups.was_removed(*group)) {
            context.failures.applying.forget(|group| groups.was_removed(group));
        }
    }

    fn reconcile_group(&mut self, group: GroupId) {
        let (cluster, conditions) = (&self.cluster, &self.cluster.context.conditions);
        cluster.context.learn_skips(group);
        let started = cluster.reconcile_replica(group).map_err(|error| error.to_string());
        match started.and_then(|()| cluster.delete_departed(group).map_err(|error| error.to_string())) {
            Ok(()) if self.due.is_empty() => drop(conditions.clear(Kind::ReplicaNotReconciled)),
            Ok(()) => {}
            Err(reason) => {
                self.due.insert(group);

                raise!(
                    conditions,
                    Kind::ReplicaNotReconciled,
                    "cannot start or delete this server's replica of {group}, and will try again: {reason}"
                );
            }
        }
    }
}
