//! Operators who change the cluster. They repeat an operation that has failed, through any server or an `Admin`.

mod attempts;
mod effects;
mod roles;

use std::{collections::BTreeSet, time::Duration};

use quorate::{GroupId, client::OperationError, server::GroupOverview};

use super::{
    Abort, ServerCluster, Step, api::AdminRequest, faults::disaster::Backup, history::History, hosts::ip,
    require, shared::Context,
};
use crate::{
    counts::Count,
    os::{Machine, Process, Task},
    plan::{AdminOp, Target, Via},
};

/// The operations in progress.
pub(super) struct Operators {
    /// The machine on which each `Admin` runs. It never fails.
    pub(super) machine: Machine,
    jobs: Vec<Job>,
    /// An operation that was done while nothing else happened, and the time by which its effect must be visible.
    pub(super) expectation: Option<(Goal, usize, Duration)>,
    pub(super) backups: Vec<Backup>,
    /// How many attempts the library has refused.
    pub(super) refusals: u64,
    /// The hosts whose servers were promoted or demoted.
    pub(super) changed_roles: BTreeSet<usize>,
}

/// What an operation should achieve. Hosts are given by their indexes.
#[derive(Clone, Debug)]
pub(super) enum Goal {
    /// The join of a voter has ended. The operator waits for that with `promote`.
    Add(usize),
    Promote(usize),
    Demote(usize),
    Remove(usize),
    Replace {
        old: usize,
        new: usize,
    },
    Transfer(usize),
    RemoveGroup(GroupId),
    MoveReplica {
        old: usize,
        new: usize,
    },
    BalanceLeaders,
    Inspect,
    Backup,
    /// Nothing: the request must fail.
    Misdirected(AdminRequest),
}

/// An operation, with all its attempts.
struct Job {
    goal: Goal,
    group: usize,
    via: Via,
    /// The time after which the process of the first attempt is killed, or zero.
    interrupt: Duration,
    attempts: u32,
    attempt: Option<Attempt>,
    retry_at: Duration,
    /// When the operation began, if the cluster was settled and without faults then.
    undisturbed_since: Option<Duration>,
}

struct Attempt {
    /// Returns whether replicas are known to be moving when the operation is done.
    task: Task<Result<bool, OperationError>>,
    process: Process,
    /// The host of the server that runs it, unless an `Admin` does.
    host: Option<usize>,
    began: Duration,
    /// For a backup: its file, and the incarnation and the history of each group when it began.
    backup: Option<(String, Vec<(u64, History)>)>,
}

impl Operators {
    pub(super) fn new(context: &Context) -> Self {
        let machine = context.os.add_machine("admin", ip(1, 1));
        Self {
            machine,
            jobs: Vec::new(),
            expectation: None,
            backups: Vec::new(),
            refusals: 0,
            changed_roles: BTreeSet::new(),
        }
    }

    /// Describes an operation that is in progress, if there is one.
    pub(super) fn unfinished(&self) -> Option<String> {
        let job = self.jobs.first()?;
        Some(format!("{:?} in group {} has not finished in {} attempts", job.goal, job.group, job.attempts))
    }

    pub(in crate::servers) fn is_removing(&self, at: usize) -> bool {
        self.jobs
            .iter()
            .any(|job| matches!(job.goal, Goal::Remove(old) | Goal::Replace { old, .. } if old == at))
    }

    pub(super) fn is_adding(&self, at: usize) -> bool {
        self.jobs
            .iter()
            .any(|job| matches!(job.goal, Goal::Add(new) | Goal::Replace { new, .. } if new == at))
    }

    /// Returns whether the server on this host is about to replace another one.
    pub(super) fn is_replacement(&self, at: usize) -> bool {
        self.jobs.iter().any(|job| matches!(job.goal, Goal::Replace { new, .. } if new == at))
    }

    fn is_changing_role(&self, at: usize) -> bool {
        self.jobs.iter().any(|job| matches!(job.goal, Goal::Promote(host) | Goal::Demote(host) if host == at))
    }

    pub(super) fn is_removing_group(&self, group: usize) -> bool {
        self.jobs.iter().any(|job| job.group == group && matches!(job.goal, Goal::RemoveGroup(_)))
    }

    /// Gives up all operations for which `is_over` returns true.
    pub(super) fn abandon(&mut self, is_over: impl Fn(&Goal) -> bool) {
        for job in self.jobs.extract_if(.., |job| is_over(&job.goal)) {
            job.attempt
                .filter(|attempt| attempt.host.is_none())
                .iter()
                .for_each(|attempt| attempt.process.kill());
        }
    }
}

impl ServerCluster {
    /// Begins an operation of the plan.
    pub(super) fn begin_operation(
        &mut self,
        group: usize,
        op: AdminOp,
        via: Via,
        interrupt: Duration,
    ) -> Step {
        if !self.was_settled && !matches!(op, AdminOp::Join | AdminOp::JoinLearner | AdminOp::CreateGroup) {
            self.await_settled()?;
        }
        // The effect of this operation can only be checked if nothing else happens until it is visible.
        let is_checked = op == AdminOp::BalanceLeaders
            && interrupt.is_zero()
            && self.hosts.iter().all(|host| host.start_at.is_some());
        if is_checked {
            self.heal()?;
        }
        let is_undisturbed = self.context.lock().settled_since.is_some() && self.is_without_faults();
        let goal = self.prepare(group, op)?;
        self.disturb();
        if let Some(goal) = goal {
            self.begin_job(group, goal, via, interrupt, is_undisturbed);
        }
        if is_checked {
            self.expect(|cluster| cluster.operators.unfinished())?;
            self.run_until(Duration::from_secs(2), |cluster| cluster.operators.expectation.is_none())?;
        }
        Ok(())
    }

    pub(super) fn begin_job(
        &mut self,
        group: usize,
        goal: Goal,
        via: Via,
        interrupt: Duration,
        is_undisturbed: bool,
    ) {
        self.context.note(format!("an operator begins {goal:?}"));
        let (retry_at, undisturbed_since) = (self.now(), is_undisturbed.then(|| self.now()));
        self.operators.jobs.push(Job {
            goal,
            group,
            via,
            interrupt,
            attempts: 0,
            attempt: None,
            retry_at,
            undisturbed_since,
        });
        self.is_reconfiguring = true;
    }

    /// Does what an operator does before the operation itself. Returns `None` if that is all.
    fn prepare(&mut self, group: usize, op: AdminOp) -> Step<Option<Goal>> {
        let overview = self.statuses().find_map(|status| status.group(group).cloned());
        let is_wanted = self.context.lock().groups[group].is_wanted;
        Ok(Some(match op {
            AdminOp::Join | AdminOp::JoinLearner => {
                return self.set_up_as(op == AdminOp::JoinLearner).map(|_| None);
            }
            AdminOp::Add => {
                let at = self.set_up_as(false)?;
                self.operators.changed_roles.insert(at);
                Goal::Add(at)
            }
            AdminOp::Promote(target) => self.prepare_promotion(group, target)?,
            AdminOp::Demote(target) => self.prepare_demotion(group, target)?,
            AdminOp::Remove(target) => Goal::Remove(self.removable(group, target)?),
            AdminOp::Replace(target) => self.prepare_replacement(group, target)?,
            AdminOp::Transfer(target) => Goal::Transfer(self.resolve(group, target)?),
            AdminOp::CreateGroup => {
                self.run_until(Duration::from_secs(5), |cluster| {
                    !cluster.operators.is_removing_group(group)
                })?;
                require(!self.context.lock().groups[group].is_wanted, "the group exists")?;
                require(!self.operators.is_removing_group(group), "the group is being removed")?;
                self.want_group(group);
                return Ok(None);
            }
            AdminOp::RemoveGroup => {
                let id = overview.filter(|_| is_wanted).ok_or(Abort::Skipped("there is no such group"))?.id;
                let state = &mut self.context.lock().groups[group];
                require(!state.removed.contains(&id), "the group was not created again yet")?;
                (state.is_wanted, state.incarnation) = (false, state.incarnation + 1);
                Goal::RemoveGroup(id)
            }
            AdminOp::MoveReplica(target) => self.prepare_move(group, target, overview)?,
            AdminOp::BalanceLeaders => Goal::BalanceLeaders,
            AdminOp::Inspect => Goal::Inspect,
            AdminOp::Backup => Goal::Backup,
            AdminOp::Misdirected(choice) => {
                let (wrong, old) =
                    (self.network.foreign_address(&self.context), self.contact_addresses().remove(0));
                Goal::Misdirected(match choice % 4 {
                    0 => AdminRequest::Promote(wrong),
                    1 => AdminRequest::Remove(wrong),
                    2 => AdminRequest::Replace { old, new: wrong },
                    _ => AdminRequest::Transfer { group: None, to: wrong },
                })
            }
        }))
    }

    fn prepare_move(&mut self, group: usize, target: Target, overview: Option<GroupOverview>) -> Step<Goal> {
        let mut servers = overview.ok_or(Abort::Skipped("there is no such group"))?.servers;
        // The overview may not show the operator's own latest moves yet.
        for job in self.operators.jobs.iter().filter(|job| job.group == group) {
            if let Goal::MoveReplica { old, new } = job.goal
                && let Some(server) = servers.iter_mut().find(|server| **server == self.hosts[old].address())
            {
                *server = self.hosts[new].address();
            }
        }
        let (with, without): (Vec<_>, Vec<_>) =
            self.wanted().into_iter().partition(|at| servers.contains(&self.hosts[*at].address()));
        let old = self.resolve(group, target)?;
        let old = if with.contains(&old) { old } else { with.first().copied().unwrap_or(old) };
        // If all servers have a replica, the operator names one of them by mistake.
        Ok(Goal::MoveReplica { old, new: self.random.pick(&without).or(with.last()).copied().unwrap_or(old) })
    }

    /// Returns the addresses of the members, or those of the initial members if there are none yet.
    pub(super) fn contact_addresses(&self) -> Vec<String> {
        let mut members = self.members_except(usize::MAX);
        members.retain(|address| !self.network.has_foreign_server(address));
        if members.is_empty() { self.initial_members() } else { members }
    }

    /// Returns a server that the operators may ask to remove. The library must refuse if the others need it now.
    fn removable(&mut self, group: usize, target: Target) -> Step<usize> {
        let at = self.resolve(group, target)?;
        self.check_dispensable(at).map(|()| at)
    }

    /// Lets the programs start a group.
    pub(super) fn want_group(&self, group: usize) {
        self.context.count(Count::GroupsCreated);
        let state = &mut self.context.lock().groups[group];
        (state.is_wanted, state.incarnation) = (true, state.incarnation + 1);
    }

    /// Switches off a server that was removed.
    pub(super) fn retire(&mut self, at: usize) {
        self.context.count(Count::ServersRemoved);
        self.empty(at, Duration::ZERO);
        self.hosts[at].is_wanted = false;
        if self.random.per_mille(500) {
            self.hosts[at].machine.power_on();
        }
        self.operators
            .abandon(|goal| matches!(goal, Goal::Remove(old) | Goal::Replace { old, .. } if *old == at));
    }
}
