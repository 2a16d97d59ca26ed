//! Records and checks the effect of an operation that was reported as done.

use std::{collections::BTreeSet, path::Path, time::Duration};

use super::{Goal, Job};
use crate::{
    counts::Count,
    disk::Unsynced,
    os::Machine,
    servers::{ServerCluster, faults::disaster::Backup, history::History, program::STATUS_INTERVAL},
};

/// The guarantee that an operation which was reported as done has had its effect.
pub(super) const EFFECT: &str = "effect of an operation";

impl ServerCluster {
    pub(super) fn on_done(&mut self, job: &Job) {
        match job.goal {
            Goal::Remove(old) | Goal::Replace { old, .. } => self.retire(old),
            Goal::RemoveGroup(id) => {
                self.context.count(Count::GroupsRemoved);
                let state = &mut self.context.lock().groups[job.group];
                state.removed.insert(id);
                state.history = History::default();
            }
            Goal::MoveReplica { .. } => self.context.count(Count::ReplicasMoved),
            Goal::Promote(_) => self.context.count(Count::Promotions),
            Goal::Demote(_) => self.context.count(Count::Demotions),
            Goal::Transfer(_) => self.context.count(Count::Transfers),
            Goal::Misdirected(ref request) => {
                self.violate(
                    0,
                    EFFECT,
                    format!("{request:?} names a server of another cluster, but is reported as done"),
                );
            }
            _ => {}
        }
        if job.undisturbed_since.is_some_and(|since| since >= self.last_action) {
            self.operators.expectation =
                Some((job.goal.clone(), job.group, self.now() + 5 * STATUS_INTERVAL));
        }
    }

    /// Copies the file of a backup, as a power failure would leave it.
    pub(super) fn keep_backup(
        &mut self,
        machine: &Machine,
        path: &str,
        began: Duration,
        histories: Vec<(u64, History)>,
    ) {
        let disk = machine.disk().fork(0);
        disk.stop_failing();
        disk.restart_with(Unsynced::Lost);
        let Ok(file) = disk.contents(Path::new(path)) else {
            self.violate(0, EFFECT, format!("the backup {path} is not durable"));
            return;
        };
        let shared = self.context.lock();
        let histories = histories.into_iter().zip(&shared.groups).map(|((incarnation, history), state)| {
            if state.is_wanted && state.incarnation == incarnation { history } else { History::default() }
        });
        let clusters: BTreeSet<_> = shared.predecessors.iter().copied().chain(shared.cluster).collect();
        self.operators.backups.push(Backup { file, began, histories: histories.collect(), clusters });
    }

    /// Checks that the servers show the effect of the last operation.
    pub(super) fn check_expectation(&mut self) {
        let Some((goal, group, deadline)) = self.operators.expectation.take() else { return };
        let has_replica = |at: usize| {
            let address = self.hosts[at].address();
            self.statuses()
                .all(|status| status.group(group).is_some_and(|overview| overview.servers.contains(&address)))
        };
        let is_visible = match goal {
            Goal::Transfer(to) => self.leader_of(group) == Some(to),
            Goal::MoveReplica { old, new } => has_replica(new) && (old == new || !has_replica(old)),
            Goal::Promote(at) => self.hosts[at].status().is_some_and(|status| status.is_voter()),
            Goal::Demote(at) => self.hosts[at].status().is_some_and(|status| !status.has_vote),
            Goal::BalanceLeaders => self.are_leaders_balanced(),
            _ => true,
        };
        if !is_visible && self.now() > deadline {
            self.violate(
                group,
                EFFECT,
                format!("{goal:?} was reported as done, but the servers do not show it"),
            );
        } else if !is_visible {
            self.operators.expectation = Some((goal, group, deadline));
        }
    }

    /// Returns false if a server leads a group, and another server with a replica of it leads two groups fewer. The main
    /// group may count or not.
    fn are_leaders_balanced(&self) -> bool {
        let Some(status) = self.statuses().next() else { return true };
        let leaders: Vec<_> =
            (0..=self.context.plan.groups.len()).map(|group| self.leader_of(group)).collect();
        (0..2).any(|first| {
            let led = |at: usize| leaders[first..].iter().filter(|leader| **leader == Some(at)).count();
            (1..leaders.len()).filter_map(|group| Some((leaders[group]?, status.group(group)?))).all(
                |(leader, overview)| {
                    let mut replicas = self
                        .wanted()
                        .into_iter()
                        .filter(|at| overview.servers.contains(&self.hosts[*at].address()));
                    replicas.all(|at| led(at) + 1 >= led(leader))
                },
            )
        })
    }
}
