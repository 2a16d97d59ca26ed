//! Runs each attempt at an operation through a server or a remote `Admin`, and decides whether to retry.

use std::time::Duration;

use quorate::admin::AdminError;

use super::{Attempt, Goal, Job, Operators, effects::EFFECT};
use crate::{
    context::{name_of, names},
    counts::Count,
    plan::{PowerLoss, Via},
    servers::{
        api::{self, AdminRequest},
        hosts::{Directory, Hosts, RESTART_AFTER},
    },
};

/// The backoff before an operation is retried.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// The maximum number of attempts for a nonessential operation.
const ATTEMPTS_MAX: u32 = 3;

impl Operators {
    pub(crate) fn tick(&mut self, hosts: &mut Hosts) {
        self.follow_update_advice(hosts);
        let mut number = 0;
        while number < self.jobs.len() {
            let now = self.context.now();
            let job = &mut self.jobs[number];
            match job.attempt.take_if(|attempt| attempt.task.is_finished()) {
                Some(attempt) => {
                    let job = self.jobs.remove(number);
                    if let Some(job) = self.end_attempt(hosts, job, attempt) {
                        self.jobs.insert(number, job);
                    }
                }
                None if job.attempt.is_some() => self.interrupt_if_due(hosts, number),
                None if job.retry_at <= now => self.begin_attempt(hosts, number),
                None => {}
            }
            number += 1;
        }
        self.check_expectation(hosts);
    }

    /// Kills the process that runs a job's attempt, if the planned interruption is due.
    fn interrupt_if_due(&mut self, hosts: &mut Hosts, number: usize) {
        let now = self.context.now();
        let job = &mut self.jobs[number];
        let Some(attempt) = &job.attempt else { return };
        if job.interrupt.is_zero() || now < attempt.began + job.interrupt {
            return;
        }
        job.interrupt = Duration::ZERO;
        match attempt.host {
            Some(at) => hosts.crash(at, PowerLoss::None, RESTART_AFTER),
            None => attempt.process.kill(),
        }
        hosts.disturb();
    }

    fn begin_attempt(&mut self, hosts: &Hosts, number: usize) {
        let job = &self.jobs[number];
        let request = request(hosts, job);
        let via = job.via;
        let began = self.context.now();

        let backup = if let AdminRequest::Backup(path) = &request {
            let shared = self.context.lock();
            let histories = shared
                .groups
                .iter()
                .map(|state| (state.incarnation, state.history.truncated(state.history.latest)));
            Some((path.clone(), histories.collect()))
        } else {
            None
        };
        let running: Vec<_> = hosts.wanted().into_iter().filter(|at| hosts[*at].status().is_some()).collect();
        let Some(at) = self.random.pick(&running).copied() else { return };
        let Some(running) = &hosts[at].running else { return };
        let Some(cluster) = self.context.lock().cluster else { return };
        self.context.note(format!("{request:?} via {via:?}, {}", names::server(at)));
        let attempt = if via == Via::Server {
            let process = running.process.clone();
            let program = running.output.lock().program.clone();
            let task = process.spawn("operator", move || {
                program.upgrade().ok_or(AdminError::Aborted)?.administer(&request)
            });
            Attempt { task, process, host: Some(at), began, backup }
        } else {
            let addresses = if self.random.per_mille(500) {
                vec![hosts[at].address()]
            } else {
                hosts.contact_addresses()
            };
            let plan = self.context.plan.clone();
            let process = self.machine.start_process("admin");
            let task = process.spawn("operator", move || {
                api::administer(&api::admin(&plan, &addresses, cluster), &request).map(|()| false)
            });
            Attempt { task, process, host: None, began, backup }
        };
        let job = &mut self.jobs[number];
        job.attempt = Some(attempt);
        job.attempts += 1;
        if job.attempts == 2 {
            self.context.count(Count::OperationsRetried);
        }
    }

    /// Handles a finished attempt. Returns the job if it must be retried.
    fn end_attempt(&mut self, hosts: &mut Hosts, mut job: Job, attempt: Attempt) -> Option<Job> {
        let Attempt { task, process, host, began, backup } = attempt;
        let result = task.join().unwrap_or(Err(AdminError::Aborted));
        if host.is_none() {
            process.kill();
        }
        let text = match &result {
            Ok(_) => "done".to_owned(),
            Err(error) => error.to_string(),
        };
        self.context.note(format!("{:?}: {text}", job.goal));
        let is_rejected = matches!(result, Err(AdminError::Rejected { .. }));
        if is_rejected {
            self.rejections += 1;
        }
        let is_undisturbed = job.undisturbed_since.is_some_and(|since| since >= hosts.last_action);
        let must_be_settled = matches!(job.goal, Goal::Add(_) | Goal::MoveReplica { .. });
        if result == Ok(true) && is_undisturbed && must_be_settled {
            self.context.violate(
                job.group,
                EFFECT,
                format!("{:?} reported success while replicas were still moving", job.goal),
            );
        }
        if result.is_ok() || (is_rejected && was_done_before(hosts, &job)) {
            if let Some((path, histories)) = backup {
                self.keep_backup(&process.machine(), &path, began, histories);
            }
            self.on_done(hosts, &job);
            return None;
        }
        job.retry_at = self.context.now() + RETRY_AFTER;
        job.interrupt = Duration::ZERO;
        match job.goal {
            // The cluster cannot settle until these operations complete, so retry them until they succeed.
            Goal::Add(_)
            | Goal::Replace { .. }
            | Goal::Promote(_)
            | Goal::Demote(_)
            | Goal::Remove(_)
            | Goal::RemoveGroup(_) => {}
            // These operations must never fail in a healthy cluster.
            Goal::Backup | Goal::Inspect | Goal::BalanceLeaders if is_undisturbed => {
                self.context.violate(
                    0,
                    EFFECT,
                    format!("{:?} failed in a healthy cluster: {text}", job.goal),
                );
            }
            Goal::Backup if job.attempts < ATTEMPTS_MAX => {}
            _ if is_rejected || job.attempts == ATTEMPTS_MAX => return None,
            _ => {}
        }
        Some(job)
    }
}

fn request(hosts: &Hosts, job: &Job) -> AdminRequest {
    let address = |at: &usize| hosts[*at].address();
    let group = name_of(job.group);
    match &job.goal {
        Goal::Add(at) | Goal::Promote(at) => AdminRequest::Promote(address(at)),
        Goal::Demote(at) => AdminRequest::Demote(address(at)),
        Goal::Remove(old) => AdminRequest::Remove(address(old)),
        Goal::Replace { old, new } => AdminRequest::Replace { old: address(old), new: address(new) },
        Goal::Transfer(to) => AdminRequest::Transfer { group, to: address(to) },
        Goal::RemoveGroup(_) => AdminRequest::RemoveGroup(group),
        Goal::MoveReplica { old, new } => {
            AdminRequest::MoveReplica { group, old: address(old), new: address(new) }
        }
        Goal::BalanceLeaders => AdminRequest::BalanceLeaders,
        Goal::Inspect => AdminRequest::Inspect { servers: hosts.wanted().len() },
        Goal::Backup => AdminRequest::Backup(format!("/backup-{}", hosts.context.now().as_micros())),
        Goal::Misdirected(request) => request.clone(),
    }
}

/// Returns whether an operation was rejected because an earlier attempt already succeeded.
fn was_done_before(hosts: &Hosts, job: &Job) -> bool {
    let statuses: Vec<_> = hosts.statuses().collect();
    match job.goal {
        Goal::Remove(old) | Goal::Replace { old, .. } => {
            let (Directory::Of(node) | Directory::Corrupt(node)) = hosts[old].directory else {
                return false;
            };
            let mut others =
                statuses.iter().filter(|status| status.is_voter() && status.node != node).peekable();
            others.peek().is_some() && others.all(|status| !status.addresses.contains_key(&node))
        }
        Goal::RemoveGroup(_) => true,
        _ => false,
    }
}
