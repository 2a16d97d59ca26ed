//! Records and checks the effects of operations that reported success.

use std::{collections::BTreeSet, path::Path, time::Duration};

use super::{Goal, Job, Operators};
use crate::{
    counts::Count,
    disk::Unsynced,
    os::Machine,
    servers::{api, history::History, hosts::Hosts, program::STATUS_INTERVAL, scenarios::disaster::Backup},
};

/// The guarantee that an operation which was reported as done has had its effect.
pub(super) const EFFECT: &str = "effect of an operation";

/// The time in which the statuses of the servers must show such an effect.
const VISIBLE_AFTER: Duration = STATUS_INTERVAL.saturating_mul(5);

/// Without pre-vote, a server that was cut off has a high term. It learns that it was demoted only after an
/// election.
const DISRUPTION: Duration = Duration::from_secs(3);

impl Operators {
    pub(super) fn on_done(&mut self, hosts: &mut Hosts, job: &Job) {
        match job.goal {
            Goal::Remove(old) | Goal::Replace { old, .. } => self.retire(hosts, old),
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
                self.context.violate(
                    0,
                    EFFECT,
                    format!("{request:?} reported success although it targets a server of another cluster"),
                );
            }
            _ => {}
        }
        if job.undisturbed_since.is_some_and(|since| since >= hosts.last_action) {
            let may_disrupt = matches!(job.goal, Goal::Demote(_)) && !self.context.plan.nodes.pre_vote;
            let at = self.context.now() + if may_disrupt { DISRUPTION } else { Duration::ZERO };
            self.expectation = Some((job.goal.clone(), job.group, self.context.now(), at + VISIBLE_AFTER));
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
            self.context.violate(0, EFFECT, format!("the backup {path} is not durable"));
            return;
        };
        let shared = self.context.lock();
        let histories = histories.into_iter().zip(&shared.groups).map(|((incarnation, history), state)| {
            if state.is_wanted && state.incarnation == incarnation { history } else { History::default() }
        });
        let clusters: BTreeSet<_> = shared.predecessors.iter().copied().chain(shared.cluster).collect();
        self.backups.push(Backup { file, began, histories: histories.collect(), clusters });
    }

    /// Checks that the servers show the effect of the last operation, unless an action has disturbed them
    /// since.
    pub(super) fn check_expectation(&mut self, hosts: &Hosts) {
        let Some((goal, group, done, deadline)) = self.expectation.take() else { return };
        if hosts.last_action >= done {
            return;
        }
        let has_replica = |at: usize| {
            let address = hosts[at].address();
            hosts
                .statuses()
                .all(|status| status.group(group).is_some_and(|overview| overview.servers.contains(&address)))
        };
        let is_visible = match goal {
            Goal::Transfer(to) => hosts.leader_of(group) == Some(to),
            Goal::MoveReplica { old, new } => has_replica(new) && (old == new || !has_replica(old)),
            Goal::Promote(at) => hosts[at].status().is_some_and(|status| status.is_voter()),
            Goal::Demote(at) => hosts[at].status().is_some_and(|status| !status.has_vote),
            Goal::BalanceLeaders => are_leaders_balanced(hosts),
            _ => true,
        };
        if !is_visible && self.context.now() > deadline {
            self.context.violate(
                group,
                EFFECT,
                format!("{goal:?} reported success, but the servers do not show its effect"),
            );
        } else if !is_visible {
            self.expectation = Some((goal, group, done, deadline));
        }
    }
}

/// Returns false if a server leads a group, and another server with a replica of it leads two groups fewer.
/// Only the servers with the highest priority in that group count. The main group may count or not.
fn are_leaders_balanced(hosts: &Hosts) -> bool {
    let Some(status) = hosts.statuses().next() else { return true };
    let leaders: Vec<_> = (0..=hosts.context.plan.groups.len()).map(|group| hosts.leader_of(group)).collect();
    (0..2).any(|first| {
        let led = |at: usize| leaders[first..].iter().filter(|leader| **leader == Some(at)).count();
        (1..leaders.len()).filter_map(|group| Some((leaders[group]?, status.group(group)?))).all(
            |(leader, overview)| {
                let mut replicas = hosts.wanted();
                replicas.retain(|at| overview.servers.contains(&hosts[*at].address()));
                let priority = |at: &usize| api::priority(&hosts.context.plan, *at);
                let highest = replicas.iter().map(priority).max();
                replicas.iter().all(|at| Some(priority(at)) < highest || led(*at) + 1 >= led(leader))
            },
        )
    })
}
