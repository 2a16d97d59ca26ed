//! Simulated operators who reconfigure the cluster. They follow the guide and the error messages, so that advice is
//! tested too.
//!
//! | file | |
//! |---|---|
//! | `attempts` | runs an operation through any server or a remote `Admin`, and retries it |
//! | `effects` | checks that a successful operation has taken effect |
//! | `roles` | decides whether the cluster can do without a server |
//! | `advice` | follows the advice of a server that has exited |

mod advice;
mod attempts;
mod effects;
mod roles;

use std::{collections::BTreeSet, time::Duration};

use quorate::{
    GroupId,
    admin::{Admin, AdminError},
};

use self::effects::Expectation;
use crate::{
    Random,
    context::{Abort, Context, Step, names::ip},
    counts::Count,
    history::History,
    os::{Machine, Process, Task},
    plan::{Target, Via},
    servers::{
        api::{self, AdminRequest, Placement},
        hosts::Hosts,
    },
};

/// A running admin operation: its process, and the task that returns its result.
pub type AdminTask<T> = (Process, Task<Result<T, AdminError>>);

/// The state of the simulated operators, including their operations in progress.
pub struct Operators {
    context: Context,
    random: Random,
    /// The machine on which each `Admin` runs. It never fails.
    pub machine: Machine,
    jobs: Vec<Job>,
    /// The operation whose effect has yet to appear in the server statuses.
    pub(crate) expectation: Option<Expectation>,
    pub backups: Vec<Backup>,
    /// The number of attempts that the library rejected.
    pub(crate) rejections: u64,
    /// The hosts whose servers were promoted or demoted.
    pub(crate) changed_roles: BTreeSet<usize>,
    /// Rebuilds that run concurrently with other actions.
    pub(crate) rebuilds: Vec<AdminTask<()>>,
}

/// A backup that completed successfully.
#[derive(Clone)]
pub struct Backup {
    pub file: Vec<u8>,
    pub(crate) began: Duration,
    /// Each group's client history when the backup started.
    pub(crate) histories: Vec<History>,
}

/// The goal of an operation. Hosts are identified by index.
#[derive(Clone, Debug)]
pub(crate) enum Goal {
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
pub(crate) struct Job {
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
    pub(crate) fn new(context: &Context) -> Self {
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
    pub(crate) fn unfinished(&self) -> Option<String> {
        let job = self.jobs.first()?;
        Some(format!("{:?} in group {} has not finished in {} attempts", job.goal, job.group, job.attempts))
    }

    pub fn is_removing(&self, at: usize) -> bool {
        self.jobs
            .iter()
            .any(|job| matches!(job.goal, Goal::Remove(old) | Goal::Replace { old, .. } if old == at))
    }

    fn is_adding(&self, at: usize) -> bool {
        self.jobs
            .iter()
            .any(|job| matches!(job.goal, Goal::Add(new) | Goal::Replace { new, .. } if new == at))
    }

    /// Returns whether the server on this host is about to replace another one.
    pub(crate) fn is_replacement(&self, at: usize) -> bool {
        self.jobs.iter().any(|job| matches!(job.goal, Goal::Replace { new, .. } if new == at))
    }

    fn is_changing_role(&self, at: usize) -> bool {
        self.jobs.iter().any(|job| matches!(job.goal, Goal::Promote(host) | Goal::Demote(host) if host == at))
    }

    pub(crate) fn is_removing_group(&self, group: usize) -> bool {
        self.jobs.iter().any(|job| job.group == group && matches!(job.goal, Goal::RemoveGroup(_)))
    }

    /// Abandons all operations for which `is_over` returns true.
    pub(crate) fn abandon(&mut self, is_over: impl Fn(&Goal) -> bool) {
        for job in self.jobs.extract_if(.., |job| is_over(&job.goal)) {
            // Kill the process only for a remote `Admin`. Any other attempt runs inside a server's process.
            if let Some(attempt) = job.attempt
                && attempt.host.is_none()
            {
                attempt.process.kill();
            }
        }
    }

    pub(crate) fn begin_job(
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

    pub(crate) fn prepare_move(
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
    pub(crate) fn removable(&self, hosts: &mut Hosts, group: usize, target: Target) -> Step<usize> {
        let at = hosts.resolve(group, target)?;
        self.check_dispensable(hosts, at)?;
        Ok(at)
    }

    /// Shuts down a removed server and wipes its disk, which makes its host a spare.
    pub(crate) fn retire(&mut self, hosts: &mut Hosts, at: usize) {
        self.context.count(Count::ServersRemoved);
        hosts.empty(at, Duration::ZERO);
        hosts[at].is_wanted = false;
        if self.random.per_mille(500) {
            hosts[at].machine.power_on();
        }
        self.abandon(|goal| matches!(goal, Goal::Remove(old) | Goal::Replace { old, .. } if *old == at));
    }

    pub fn start_admin<T: Send + 'static>(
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
            run(api::admin(&plan, &addresses, cluster))
        });
        (process, task)
    }
}
