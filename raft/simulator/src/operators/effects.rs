//! Records and checks the effects of operations that reported success.

use std::{path::Path, time::Duration};

use super::{Backup, Goal, Job, Operators};
use crate::{
    counts::Count,
    disk::Unsynced,
    history::History,
    os::Machine,
    servers::{config, hosts::Hosts, program::STATUS_INTERVAL},
};

/// The guarantee that an operation has taken effect when it reports success.
pub(super) const EFFECT: &str = "effect of an operation";

/// The time within which the server statuses must show the effect of a successful operation.
const VISIBLE_AFTER: Duration = STATUS_INTERVAL.saturating_mul(5);

/// The extra time allowed for a demotion to become visible when pre-vote is disabled. A server that was
/// partitioned then has a higher term, so it learns of its demotion only after an election.
const DISRUPTION: Duration = Duration::from_secs(3);

/// An admin operation that completed while no fault or other action disrupted the cluster. Its effect must
/// appear in the server statuses by `deadline`.
pub(crate) struct Expectation {
    goal: Goal,
    group: usize,
    completed_at: Duration,
    deadline: Duration,
}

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
            let disruption = if may_disrupt { DISRUPTION } else { Duration::ZERO };
            let now = self.context.now();
            self.expectation = Some(Expectation {
                goal: job.goal.clone(),
                group: job.group,
                completed_at: now,
                deadline: now + disruption + VISIBLE_AFTER,
            });
        }
    }

    /// Saves a completed backup for a later restore, and checks that its file would survive a power failure.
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
        self.backups.push(Backup { file, began, histories: histories.collect() });
    }

    /// Checks that the server statuses reflect the last operation, unless another action has since disrupted
    /// the cluster.
    pub(super) fn check_expectation(&mut self, hosts: &Hosts) {
        let Some(expectation) = self.expectation.take() else { return };
        let Expectation { ref goal, group, completed_at, deadline } = expectation;
        if hosts.last_action >= completed_at {
            return;
        }
        let has_replica = |at: usize| {
            let address = hosts[at].address();
            hosts
                .statuses()
                .all(|status| status.group(group).is_some_and(|overview| overview.servers.contains(&address)))
        };
        let is_visible = match *goal {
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
            self.expectation = Some(expectation);
        }
    }
}

/// Returns whether leadership is balanced: no named group has a replica whose server leads at least two
/// groups fewer than the group's leader does. Only replicas with the group's highest priority are considered.
/// The leader counts may either include or exclude the main group.
fn are_leaders_balanced(hosts: &Hosts) -> bool {
    let Some(status) = hosts.statuses().next() else { return true };
    let leaders: Vec<_> = (0..=hosts.context.plan.groups.len()).map(|group| hosts.leader_of(group)).collect();
    let priority = |at: &usize| config::priority(&hosts.context.plan, *at);
    let is_balanced = |counted: &[Option<usize>]| {
        let groups_led = |at: usize| counted.iter().filter(|leader| **leader == Some(at)).count();
        (1..leaders.len()).all(|group| {
            let Some(leader) = leaders[group] else { return true };
            let Some(overview) = status.group(group) else { return true };
            let mut candidates = hosts.wanted();
            candidates.retain(|at| overview.servers.contains(&hosts[*at].address()));
            let highest = candidates.iter().map(priority).max();
            candidates.retain(|at| Some(priority(at)) == highest);
            candidates.iter().all(|at| groups_led(*at) + 1 >= groups_led(leader))
        })
    };
    is_balanced(&leaders) || is_balanced(&leaders[1..])
}
