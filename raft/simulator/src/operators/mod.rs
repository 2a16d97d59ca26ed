//! Simulated operators who reconfigure the cluster. They retry failed operations through any server or a
//! remote `Admin`.

pub(super) mod advice;
mod attempts;
mod effects;
pub(super) mod failures;
mod roles;

use std::{collections::BTreeSet, time::Duration};

use quorate::{
    GroupId,
    admin::{Admin, AdminError},
};

use self::{
    effects::Expectation,
    roles::{prepare_demotion, prepare_promotion},
};
use super::{
    Abort, Step,
    api::AdminRequest,
    cluster::ServerCluster,
    history::History,
    hosts::{Hosts, ip},
    require,
    scenarios::disaster::Backup,
    shared::Context,
};
use crate::{
    Random,
    counts::Count,
    os::{Machine, Process, Task},
    plan::{AdminOp, Target, Via},
    servers::{api::Placement, shared::name_of},
};

/// A running admin operation: its process, and the task that returns its result.
pub(super) type AdminTask<T> = (Process, Task<Result<T, AdminError>>);

/// The state of the simulated operators, including their operations in progress.
pub(super) struct Operators {
    context: Context,
    random: Random,
    /// The machine on which each `Admin` runs. It never fails.
    pub(super) machine: Machine,
    jobs: Vec<Job>,
    /// The operation whose effect has yet to appear in the server statuses.
    pub(super) expectation: Option<Expectation>,
    pub(super) backups: Vec<Backup>,
    /// The number of attempts that the library rejected.
    pub(super) rejections: u64,
    /// The hosts whose servers were promoted or demoted.
    changed_roles: BTreeSet<usize>,
    /// Rebuilds that run concurrently with other actions.
    pub(super) rebuilds: Vec<AdminTask<()>>,
}

/// The goal of an operation. Hosts are identified by index.
#[derive(Clone, Debug)]
pub(super) enum Goal {
    /// Wait for a new voter to finish joining, which the operator does by calling `promote`.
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
    /// A request that targets another cluster's server and must fail.
    Misdirected(AdminRequest),
}

/// An admin operation and its retry state.
struct Job {
    goal: Goal,
    group: usize,
    via: Via,
    /// How long the first attempt runs before its process is killed. Zero means that it is not interrupted.
    interrupt: Duration,
    attempts: u32,
    attempt: Option<Attempt>,
    retry_at: Duration,
    /// The start time of the operation, or `None` if the cluster was unsettled or had faults at that time.
    undisturbed_since: Option<Duration>,
}

struct Attempt {
    /// The task that runs the attempt. On success, it returns `true` if it saw replica moves still in
    /// progress.
    task: Task<Result<bool, AdminError>>,
    process: Process,
    /// The host whose server runs the attempt, or `None` for a remote `Admin`.
    host: Option<usize>,
    began: Duration,
    /// For a backup: the file path, and each group's incarnation and history when the attempt started.
    backup: Option<(String, Vec<(u64, History)>)>,
}

impl Operators {
    pub(super) fn new(context: &Context) -> Self {
        let machine = context.os.add_machine("admin", ip(1, 1));
        Self {
            context: context.clone(),
            random: Random::new(context.plan.seed, "operators"),
            rebuilds: Vec::new(),
            machine,
            jobs: Vec::new(),
            expectation: None,
            backups: Vec::new(),
            rejections: 0,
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

    /// Abandons all operations for which `is_over` returns true.
    pub(super) fn abandon(&mut self, is_over: impl Fn(&Goal) -> bool) {
        for job in self.jobs.extract_if(.., |job| is_over(&job.goal)) {
            // Kill the process only for a remote `Admin`. Any other attempt runs inside a server's process.
            if let Some(attempt) = job.attempt
                && attempt.host.is_none()
            {
                attempt.process.kill();
            }
        }
    }

    pub(super) fn begin_job(
        &mut self,
        hosts: &mut Hosts,
        group: usize,
        goal: Goal,
        via: Via,
        interrupt: Duration,
        is_undisturbed: bool,
    ) {
        self.context.note(format!("an operator begins {goal:?}"));
        if let Goal::Remove(old) | Goal::Replace { old, .. } = goal {
            self.context.lock().removals.insert(old);
        }
        let now = self.context.now();
        let undisturbed_since = if is_undisturbed { Some(now) } else { None };
        self.jobs.push(Job {
            goal,
            group,
            via,
            interrupt,
            attempts: 0,
            attempt: None,
            retry_at: now,
            undisturbed_since,
        });
        hosts.is_reconfiguring = true;
    }

    fn prepare_move(
        &mut self,
        hosts: &mut Hosts,
        group: usize,
        target: Target,
        overview: Option<Placement>,
    ) -> Step<Goal> {
        let mut servers = overview.ok_or(Abort::Skipped("there is no such group"))?.servers;
        // The reported placement may not reflect the operator's own pending moves yet.
        for job in self.jobs.iter().filter(|job| job.group == group) {
            if let Goal::MoveReplica { old, new } = job.goal
                && let Some(server) = servers.iter_mut().find(|server| **server == hosts[old].address())
            {
                *server = hosts[new].address();
            }
        }
        let (with, without): (Vec<_>, Vec<_>) =
            hosts.wanted().into_iter().partition(|at| servers.contains(&hosts[*at].address()));
        let old = hosts.resolve(group, target)?;
        let old = if with.contains(&old) { old } else { with.first().copied().unwrap_or(old) };
        // If every server already has a replica, simulate an operator who picks one of them by mistake.
        let new = self.random.pick(&without).or(with.last()).copied().unwrap_or(old);
        Ok(Goal::MoveReplica { old, new })
    }

    /// Returns a server that the operators may try to remove. The library must reject the removal if the
    /// server is still needed.
    fn removable(&self, hosts: &mut Hosts, group: usize, target: Target) -> Step<usize> {
        let at = hosts.resolve(group, target)?;
        self.check_dispensable(hosts, at)?;
        Ok(at)
    }

    /// Shuts down a removed server and wipes its disk, which makes its host a spare.
    pub(super) fn retire(&mut self, hosts: &mut Hosts, at: usize) {
        self.context.count(Count::ServersRemoved);
        hosts.empty(at, Duration::ZERO);
        hosts[at].is_wanted = false;
        if self.random.per_mille(500) {
            hosts[at].machine.power_on();
        }
        self.abandon(|goal| matches!(goal, Goal::Remove(old) | Goal::Replace { old, .. } if *old == at));
    }

    pub(super) fn start_admin<T: Send + 'static>(
        &self,
        hosts: &Hosts,
        run: impl FnOnce(Admin) -> Result<T, AdminError> + Send + 'static,
    ) -> AdminTask<T> {
        let addresses = hosts.contact_addresses();
        let cluster = self.context.lock().cluster;
        let plan = self.context.plan.clone();
        let process = self.machine.start_process("admin");
        let task = process.spawn("operator", move || {
            let cluster = cluster.ok_or(AdminError::Aborted)?;
            run(crate::servers::api::admin(&plan, &addresses, cluster))
        });
        (process, task)
    }
}

/// Starts an admin operation from the plan.
pub(super) fn begin_operation(
    cluster: &mut ServerCluster,
    group: usize,
    op: AdminOp,
    via: Via,
    interrupt: Duration,
) -> Step {
    if !cluster.hosts.was_settled
        && !matches!(op, AdminOp::Join | AdminOp::JoinLearner | AdminOp::CreateGroup)
    {
        cluster.await_settled()?;
    }
    // Leader balance can only be checked if no other action intervenes, so heal first and await the result.
    let is_checked = op == AdminOp::BalanceLeaders
        && interrupt.is_zero()
        && cluster.hosts.iter().all(|host| host.start_at.is_some());
    if is_checked {
        cluster.heal()?;
    }
    let is_undisturbed = cluster.context.lock().settled_since.is_some() && cluster.hosts.is_without_faults();
    let goal = prepare(cluster, group, op)?;
    cluster.hosts.disturb();
    if let Some(goal) = goal {
        cluster.operators.begin_job(&mut cluster.hosts, group, goal, via, interrupt, is_undisturbed);
    }
    if is_checked {
        cluster.expect(|cluster| cluster.operators.unfinished())?;
        cluster.run_until(Duration::from_secs(2), |cluster| cluster.operators.expectation.is_none())?;
    }
    Ok(())
}

/// Performs the preparatory steps for an operation and returns its goal, or `None` if those steps already
/// complete the operation.
fn prepare(cluster: &mut ServerCluster, group: usize, op: AdminOp) -> Step<Option<Goal>> {
    let overview = cluster.hosts.statuses().find_map(|status| status.group(group).cloned());
    let is_wanted = cluster.context.lock().groups[group].is_wanted;
    let goal = match op {
        AdminOp::Join | AdminOp::JoinLearner => {
            cluster.hosts.set_up_as(op == AdminOp::JoinLearner)?;
            return Ok(None);
        }
        AdminOp::Add => {
            let at = cluster.hosts.set_up_as(false)?;
            cluster.operators.changed_roles.insert(at);
            Goal::Add(at)
        }
        AdminOp::Promote(target) => prepare_promotion(cluster, group, target)?,
        AdminOp::Demote(target) => prepare_demotion(cluster, group, target)?,
        AdminOp::Remove(target) => {
            Goal::Remove(cluster.operators.removable(&mut cluster.hosts, group, target)?)
        }
        AdminOp::Replace(target) => {
            cluster.operators.prepare_replacement(&mut cluster.hosts, group, target)?
        }
        AdminOp::Transfer(target) => Goal::Transfer(cluster.hosts.resolve(group, target)?),
        AdminOp::CreateGroup => {
            cluster
                .run_until(Duration::from_secs(5), |cluster| !cluster.operators.is_removing_group(group))?;
            require(!cluster.context.lock().groups[group].is_wanted, "the group exists")?;
            require(!cluster.operators.is_removing_group(group), "the group is being removed")?;
            cluster.context.want_group(group);
            return Ok(None);
        }
        AdminOp::RemoveGroup => {
            require(is_wanted, "there is no such group")?;
            let id = overview.ok_or(Abort::Skipped("there is no such group"))?.id;
            let state = &mut cluster.context.lock().groups[group];
            require(!state.removed.contains(&id), "the group was not created again yet")?;
            state.is_wanted = false;
            state.incarnation += 1;
            Goal::RemoveGroup(id)
        }
        AdminOp::MoveReplica(target) => {
            cluster.operators.prepare_move(&mut cluster.hosts, group, target, overview)?
        }
        AdminOp::BalanceLeaders => Goal::BalanceLeaders,
        AdminOp::Inspect => Goal::Inspect,
        AdminOp::Backup => Goal::Backup,
        AdminOp::Misdirected(choice) => {
            let wrong = cluster.hosts.network.foreign_address(&cluster.context);
            let old = cluster.hosts.contact_addresses().remove(0);
            Goal::Misdirected(match choice % 4 {
                0 => AdminRequest::Promote(wrong),
                1 => AdminRequest::Remove(wrong),
                2 => AdminRequest::Replace { old, new: wrong },
                _ => AdminRequest::Transfer { group: name_of(0), to: wrong },
            })
        }
    };
    Ok(Some(goal))
}
