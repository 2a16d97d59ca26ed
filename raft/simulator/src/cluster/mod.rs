//! The simulation's main thread, which advances time while driving the operators and running the checks.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use quorate::{admin::AdminError, client::CallError};

use super::{
    Abort, Step, TICK,
    checks::{
        growth::Growth,
        liveness::{PROGRESS, backlog_time, liveness_phase, unserved, why_diverged, why_group_unsettled},
        repairs::{Repairs, await_repairs, check_log_before_start},
    },
    clients::{Caller, Clients, OneShot},
    execute_counted,
    history::TimeSample,
    hosts::{Directory, Hosts, RESTART_AFTER},
    ledger::View,
    names,
    operators::{AdminTask, Operators, advice::remove_lost_groups, failures::FailureOperator},
    program::STATUS_INTERVAL,
    require,
    scenarios::execute,
    shared::{Context, ProbeKind},
    workload,
};
use crate::{Random, counts::Count, os, violation::Violation};

/// The time limit for all clients to complete a probe, assuming no earlier commands are still in flight.
const PROBE_MAX: Duration = Duration::from_secs(60);

/// How long an action waits for the cluster to settle before it is skipped.
const SETTLE_WAIT: Duration = Duration::from_secs(8);

/// Executes a plan and simulates the operators.
pub(super) struct ServerCluster {
    pub(super) context: Context,
    pub(super) random: Random,
    pub(super) hosts: Hosts,
    pub(super) operators: Operators,
    pub(super) failures: FailureOperator,
    pub(super) clients: Clients,
    pub(super) repairs: Repairs,
    growth: Growth,
}

impl ServerCluster {
    pub(super) fn new(context: Context) -> Self {
        let hosts = Hosts::new(&context);
        let operators = Operators::new(&context);
        Self {
            random: Random::new(context.plan.seed, "scenarios"),
            clients: Clients::new(&context, &hosts, operators.machine.clone()),
            hosts,
            operators,
            failures: FailureOperator::new(&context),
            repairs: Repairs::new(&context),
            growth: Growth::new(&context),
            context,
        }
    }

    pub(super) fn run(&mut self) -> Step {
        let plan = Arc::clone(&self.context.plan);
        self.hosts.publish_addresses();
        self.clients.start();
        if workload::exists() {
            // Wait for the bootstrap first. Faults that only delay it would not test the user's state
            // machine.
            self.expect(Self::why_unsettled)?;
            self.context.lock().may_begin_tasks = true;
        }
        let mut previous = Duration::ZERO;
        for (number, planned) in plan.actions.iter().enumerate() {
            self.run_for(planned.at.saturating_sub(previous))?;
            previous = planned.at;
            let context = self.context.clone();
            execute_counted(&context, number, planned, || execute(self, planned.group, &planned.action))?;
            self.hosts.network.is_unreliable = true;
        }
        self.run_for(plan.fault_phase.saturating_sub(previous))?;
        liveness_phase(self)
    }

    pub(super) fn now(&self) -> Duration {
        self.context.now()
    }

    /// Runs the simulation for `time`.
    pub(super) fn run_for(&mut self, time: Duration) -> Step {
        if !time.is_zero() {
            self.run_until(time, |_| false)?;
        }
        Ok(())
    }

    /// Runs the simulation until `is_done` returns true or `limit` elapses. Returns the last result of
    /// `is_done`.
    pub(super) fn run_until(
        &mut self,
        limit: Duration,
        mut is_done: impl FnMut(&Self) -> bool,
    ) -> Step<bool> {
        let end = self.now() + limit;
        loop {
            self.tick()?;
            let is_done = is_done(self);
            let rest = end.saturating_sub(self.now());
            if is_done || rest.is_zero() {
                return Ok(is_done);
            }
            os::sleep(TICK.min(rest));
        }
    }

    pub(super) fn tick(&mut self) -> Step {
        self.hosts.faults.end_until(self.now());
        self.hosts.network.tick(&self.context, self.hosts.faults.conditions());
        self.tick_hosts()?;
        self.operators.tick(&mut self.hosts);
        self.failures.tick(&mut self.hosts, &self.operators, &self.clients);
        self.repairs.tick(&mut self.hosts, &self.operators);
        self.growth.tick(&self.hosts);
        remove_lost_groups(self);
        self.tick_settled();
        self.hosts.publish_addresses();
        if self.context.lock().violation.is_some() { Err(Abort::Violated) } else { Ok(()) }
    }

    fn tick_hosts(&mut self) -> Step {
        for at in 0..self.hosts.len() {
            if self.hosts.is_due(at) {
                check_log_before_start(&mut self.hosts, at);
                self.hosts.start(at, self.operators.is_replacement(at));
            } else if let Some(exit) = self.hosts.poll(at) {
                if self.repairs.waits_for_lost_voter(&self.hosts, &exit) {
                    self.context.count(Count::WaitsForLostVoter);
                    return Err(Abort::Ended);
                }
                self.operators.follow_advice(&mut self.hosts, &self.repairs, at, &exit);
            }
        }
        Ok(())
    }

    fn tick_settled(&mut self) {
        for group in 1..=self.context.plan.groups.len() {
            // A removed group can reappear: a server that was starting it during the removal may recreate it,
            // or a backup may restore it.
            let ids: Vec<_> =
                self.hosts.statuses().filter_map(|status| Some(status.group(group)?.id)).collect();
            let is_back = {
                let state = &mut self.context.lock().groups[group];
                state.id = ids.iter().max().copied();
                !state.is_wanted && ids.iter().any(|id| state.removed.last() < Some(id))
            };
            if is_back && !self.operators.is_removing_group(group) {
                self.context.want_group(group);
            }
        }
        let now = self.now();
        let is_settled = self.why_unsettled().is_none();
        let mut shared = self.context.lock();
        if is_settled {
            shared.settled_since.get_or_insert(now);
            self.hosts.was_settled = true;
            self.hosts.is_reconfiguring = false;
            self.hosts.lost_data_at = None;
        } else {
            shared.settled_since = None;
        }
    }

    /// Runs `steps` while the clients send only probe requests.
    pub(super) fn while_idle(&mut self, steps: impl FnOnce(&mut Self) -> Step) -> Step {
        let was_idle = std::mem::replace(&mut self.context.lock().is_idle, true);
        let result = steps(self);
        self.context.lock().is_idle = was_idle;
        result
    }

    /// Ends all faults and completes any partial upgrade. The cluster must then settle and repair all
    /// corruption.
    pub(super) fn heal(&mut self) -> Step {
        self.hosts.end_network_faults();
        let is_latest = workload::programs::has_earlier()
            || self.hosts.iter().any(|host| host.is_wanted && host.options.is_latest);
        for at in self.hosts.wanted() {
            let soon = self.now() + RESTART_AFTER;
            let host = &mut self.hosts[at];
            host.machine.disk().stop_failing();
            host.start_at = Some(host.start_at.map_or(soon, |start| start.min(soon)));
            host.downtime = None;
            if host.options.is_latest != is_latest {
                self.hosts.install(at, is_latest, RESTART_AFTER);
            }
        }
        self.expect(Self::why_unsettled)?;
        await_repairs(self)
    }

    /// Waits until `trouble` returns `None`. Reports a violation if that takes longer than the liveness
    /// phase.
    pub(super) fn expect(&mut self, trouble: impl Fn(&Self) -> Option<String>) -> Step {
        let limit = self.context.plan.liveness_phase;
        self.run_until(limit, |cluster| trouble(cluster).is_none())?;
        let Some(trouble) = trouble(self) else { return Ok(()) };
        Err(self.context.violate(
            0,
            Violation::RECOVERY,
            format!("{limit:?} after the last fault, {trouble}"),
        ))
    }

    /// Waits up to [`SETTLE_WAIT`] for the cluster to settle, and skips the action if it does not.
    pub(super) fn await_settled(&mut self) -> Step {
        let is_settled =
            self.run_until(SETTLE_WAIT, |cluster| cluster.context.lock().settled_since.is_some())?;
        require(is_settled, "the cluster has not settled")
    }

    /// Describes the first difference between the cluster's actual and desired state, if there is one.
    pub(super) fn why_unsettled(&self) -> Option<String> {
        if let Some(unfinished) = self.operators.unfinished().or_else(|| self.failures.unhandled(&self.hosts))
        {
            return Some(unfinished);
        }
        let fresh_since = self.hosts.last_action.max(self.now().saturating_sub(2 * STATUS_INTERVAL));
        let mut members = BTreeMap::new();
        let mut statuses = Vec::new();
        for at in self.hosts.wanted() {
            let Some(status) = self.hosts[at].status().filter(|status| status.at > fresh_since) else {
                return Some(format!("the server on {} has not started", names::server(at)));
            };
            members.insert(status.node, self.hosts[at].address());
            statuses.push((at, status));
        }
        let nodes = |is_learner: bool| -> BTreeSet<_> {
            let found = statuses.iter().filter(|(at, _)| self.hosts[*at].options.is_learner == is_learner);
            found.map(|(_, status)| status.node).collect()
        };
        let voters = nodes(false);
        let learners = nodes(true);
        statuses.iter().find_map(|(at, status)| {
            let trouble = if status.leader.is_none() {
                "no leader".to_owned()
            } else if status.is_full {
                "a full disk".to_owned()
            } else if status.is_changing {
                "an unfinished membership change".to_owned()
            } else if status.addresses != members || status.voters != voters || status.learners != learners {
                format!(
                    "servers {:?} and voters {:?} instead of {members:?} and {voters:?}",
                    status.addresses, status.voters
                )
            } else if status.has_vote && learners.contains(&status.node) {
                "a group in which it votes, although it is a read replica".to_owned()
            } else {
                (1..=self.context.plan.groups.len())
                    .find_map(|group| why_group_unsettled(&self.hosts, group, status))?
            };
            Some(format!("{} reports {trouble}", names::server(*at)))
        })
    }

    /// Makes all clients probe `groups`. Reports a violation if a client is not served in time.
    pub(super) fn probe(&mut self, kind: ProbeKind, groups: Vec<usize>) -> Step {
        self.operators.expectation = None;
        self.clients.begin_probe(kind, groups);
        let limit = PROBE_MAX + backlog_time(&self.hosts);
        self.run_until(limit, |cluster| unserved(cluster).is_none())?;
        let unserved = unserved(self);
        self.context.lock().probe = None;
        match unserved {
            Some(text) => Err(self.context.violate(0, PROGRESS, format!("after {limit:?}, {text}"))),
            None => Ok(()),
        }
    }

    /// Waits until all replicas of each group have the same state, and checks it against the client history.
    pub(super) fn converge(&mut self) -> Step {
        let was_idle = std::mem::replace(&mut self.context.lock().is_idle, true);
        self.expect(|cluster| {
            for running in cluster.hosts.iter().filter_map(|host| host.running.as_ref()) {
                running.output.lock().wants_positions = true;
            }
            if let Some(trouble) = cluster.why_unsettled() {
                return Some(trouble);
            }
            let groups = cluster.context.wanted_groups();
            groups.into_iter().find_map(|group| why_diverged(&cluster.hosts, group))
        })?;
        for running in self.hosts.iter().filter_map(|host| host.running.as_ref()) {
            let mut output = running.output.lock();
            output.wants_positions = false;
            for group in self.context.wanted_groups() {
                let Some(sample) = output.samples.get(&group).and_then(|samples| samples.front()) else {
                    continue;
                };
                let checked = self.context.lock().groups[group].history.check_end(&sample.contents);
                self.context.report(group, checked);
            }
        }
        for host in self.hosts.iter_mut().filter(|host| host.directory == Directory::Restored) {
            if let Some(status) = host.status() {
                host.directory = Directory::Of(status.node);
            }
        }
        self.context.lock().is_idle = was_idle;
        self.tick()
    }

    /// Waits for a one-shot client to finish. Reports a violation if it fails.
    pub(super) fn await_one_shot(&mut self, program: OneShot, what: &str) -> Step<TimeSample> {
        let OneShot { process, task, group } = program;
        self.expect(|_| (!task.is_finished()).then(|| format!("{what} has not completed")))?;
        let result = task.join().unwrap_or(Err(CallError::TimedOut));
        process.kill();
        result.map_err(|error| self.context.violate(group, PROGRESS, format!("{what} failed: {error}")))
    }

    /// Runs a one-shot client that knows the addresses of all servers, and waits for it to succeed.
    pub(super) fn run_one_shot(
        &mut self,
        group: usize,
        what: &str,
        run: impl FnOnce(&Caller) -> Result<View, CallError> + Send + 'static,
    ) -> Step<TimeSample> {
        let mut addresses = self.hosts.contact_addresses();
        // The leader comes first, so that no other server has to forward the request.
        let leader = self.hosts.leader_of(group).map(|at| self.hosts[at].address());
        addresses.sort_by_key(|address| Some(address) != leader.as_ref());
        let program = self.clients.start_one_shot(group, addresses, run);
        self.await_one_shot(program, what)
    }

    /// Waits for an admin task to finish, and returns its result.
    pub(super) fn await_admin<T: Send + 'static>(
        &mut self,
        (process, task): AdminTask<T>,
        what: &str,
    ) -> Step<Result<T, AdminError>> {
        self.expect(|_| (!task.is_finished()).then(|| format!("{what} has not completed")))?;
        let result = task.join().unwrap_or(Err(AdminError::Aborted));
        process.kill();
        let outcome = match &result {
            Ok(_) => "done".to_owned(),
            Err(error) => error.to_string(),
        };
        self.context.note(format!("{what}: {outcome}"));
        Ok(result)
    }
}
