//! Starts and deletes the replicas on this server when the placement table changes. Idle groups cost nothing.

use std::{collections::BTreeSet, mem, sync::Arc, time::Duration};

use slog::{info, warn};

use crate::{cluster::Cluster, group::GroupId, util::alarm::Alarm};

/// The time that a program has to start the groups that have replicas on its server, before a warning is logged.
const START_ALARM: Duration = Duration::from_secs(60);

/// The interval of the checks for groups that were not started, and of the free disk space.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Makes the replicas on this server match the placement table.
pub(super) struct Replicas {
    cluster: Arc<Cluster>,
    /// Groups that have changed in the table, or that still have data on this server.
    due: BTreeSet<GroupId>,
    /// Whether the log was searched for groups that were removed while this server was down.
    has_searched: bool,
    /// Raised if a replica cannot be started or deleted.
    failure_alarm: Alarm,
    /// Raised if the program has not started a group that has a replica on this server.
    unstarted_alarm: Alarm,
    next_check: Duration,
}

impl Replicas {
    pub(super) fn new(cluster: &Arc<Cluster>) -> Self {
        Self {
            cluster: Arc::clone(cluster),
            due: BTreeSet::new(),
            has_searched: false,
            failure_alarm: Alarm::default(),
            unstarted_alarm: Alarm::after(START_ALARM),
            next_check: Duration::ZERO,
        }
    }

    pub(super) fn reconcile(&mut self) {
        let (context, now) = (&self.cluster.context, self.cluster.uptime());
        let checks = now >= self.next_check;
        if checks {
            self.next_check = now + CHECK_INTERVAL;
            self.cluster.check_disk();
        }
        // An outdated table may lack a replica that was moved to this server.
        if !context.metadata.is_current() {
            return;
        }
        self.due.extend(context.metadata.take_changed());
        if !mem::replace(&mut self.has_searched, true) {
            self.due.extend(
                context.resources().and_then(|resources| resources.log.groups().ok()).unwrap_or_default(),
            );
        }
        for group in mem::take(&mut self.due) {
            self.reconcile_group(group, now);
        }
        if checks {
            self.check_unstarted(now);
        }
    }

    fn reconcile_group(&mut self, group: GroupId, now: Duration) {
        let (cluster, logger) = (&self.cluster, &self.cluster.context.logger);
        let started = cluster.reconcile_replica(group).map_err(|error| error.to_string());
        match started.and_then(|()| cluster.delete_departed(group).map_err(|error| error.to_string())) {
            Ok(()) if self.due.is_empty() && self.failure_alarm.clear(now).is_some() => {
                info!(logger, # "resolved", "the replicas on this server can be started and deleted again");
            }
            Ok(()) => {}
            Err(reason) => {
                self.due.insert(group);
                if self.failure_alarm.raise(now) {
                    warn!(
                        logger,
                        "cannot start or delete this server's replica of {group}, and will try again: {reason}"
                    );
                }
            }
        }
    }

    /// Logs a warning if the program has not started a group that has a replica on this server.
    fn check_unstarted(&mut self, now: Duration) {
        let context = &self.cluster.context;
        let name = {
            let groups = &context.metadata.read().groups;
            let mut here =
                groups.groups().filter(|(_, placement)| placement.replica_on(context.server).is_some());
            here.find(|(group, _)| self.cluster.slot(*group).is_none())
                .map(|(_, placement)| placement.name.clone())
        };
        match name {
            Some(name) if self.unstarted_alarm.raise(now) => warn!(
                context.logger,
                "the group {name} must have a replica on this server, but this program does not start it: call \
                `server.group({name:?}).start(…)` on every server"
            ),
            Some(_) => {}
            None => drop(self.unstarted_alarm.clear(now)),
        }
    }
}
