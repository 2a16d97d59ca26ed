//! The simulation's main thread, which advances time while driving the hosts and the operators.
//!
//! | file | |
//! |---|---|
//! | `operations` | starts the admin operations of a plan |
//! | `settling` | waits until the cluster is as the operators want it, and until its replicas agree |
//! | `progress` | checks that clients are served |
//! | `growth` | checks that the log stays small |

mod growth;
pub(crate) mod operations;
pub mod progress;
mod settling;

use std::{cell::RefCell, rc::Rc, sync::Arc, time::Duration};

use quorate::admin::AdminError;

use self::{growth::Growth, operations::remove_lost_groups};
use crate::{
    Random,
    clients::machines::{Clients, Roster},
    context::{Abort, Context, Step, TICK, execute_counted},
    corruption::repairs::{Repairs, check_log_before_start},
    counts::Count,
    operators::{AdminTask, Operators},
    os,
    plan::Action,
    servers::{
        hosts::{Hosts, RESTART_AFTER},
        program::Application,
    },
    violation::Violation,
    workload::releases,
};

/// The servers, clients and operators of a simulation, as seen by its main thread.
pub struct ServerCluster {
    pub context: Context,
    pub random: Random,
    pub hosts: Hosts,
    pub operators: Operators,
    /// An operator that belongs to a scenario outside this crate.
    pub extra_operator: Option<Rc<RefCell<dyn Operator>>>,
    pub clients: Clients,
    pub repairs: Repairs,
    growth: Growth,
}

/// An operator who keeps working while the plan's other actions run.
pub trait Operator {
    /// Called on each tick of the main thread.
    fn tick(&mut self, hosts: &mut Hosts, operators: &Operators, clients: &Clients);

    /// Describes work that remains, if there is any. The cluster is not settled until then.
    fn unfinished(&self, hosts: &Hosts) -> Option<String>;
}

impl ServerCluster {
    pub fn new(context: Context, application: Arc<dyn Application>, roster: Roster) -> Self {
        let hosts = Hosts::new(&context, application);
        let operators = Operators::new(&context);
        Self {
            random: Random::new(context.plan.seed, "scenarios"),
            clients: Clients::new(&context, operators.machine.clone(), roster),
            hosts,
            operators,
            extra_operator: None,
            repairs: Repairs::new(&context),
            growth: Growth::new(&context),
            context,
        }
    }

    /// Starts the clients. The servers start as soon as time passes.
    pub fn start(&self) {
        self.hosts.publish_addresses();
        self.clients.start();
    }

    /// Runs the plan's fault phase. Calls `execute` with the group and the action when each action is due.
    pub fn run_actions(&mut self, execute: impl Fn(&mut Self, usize, &Action) -> Step) -> Step {
        let context = self.context.clone();
        let mut previous = Duration::ZERO;
        for (number, planned) in context.plan.actions.iter().enumerate() {
            self.run_for(planned.at.saturating_sub(previous))?;
            previous = planned.at;
            execute_counted(&context, number, planned, || execute(self, planned.group, &planned.action))?;
            self.hosts.network.is_unreliable = true;
        }
        self.run_for(context.plan.fault_phase.saturating_sub(previous))
    }

    pub fn now(&self) -> Duration {
        self.context.now()
    }

    /// Runs the simulation for `time`.
    pub fn run_for(&mut self, time: Duration) -> Step {
        if !time.is_zero() {
            self.run_until(time, |_| false)?;
        }
        Ok(())
    }

    /// Runs the simulation until `is_done` returns true or `limit` elapses. Returns the last result of
    /// `is_done`.
    pub fn run_until(&mut self, limit: Duration, mut is_done: impl FnMut(&Self) -> bool) -> Step<bool> {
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

    pub(crate) fn tick(&mut self) -> Step {
        self.hosts.faults.end_until(self.now());
        self.hosts.network.tick(&self.context, self.hosts.faults.conditions());
        self.tick_hosts()?;
        self.operators.tick(&mut self.hosts);
        if let Some(operator) = &self.extra_operator {
            operator.borrow_mut().tick(&mut self.hosts, &self.operators, &self.clients);
        }
        self.repairs.tick(&mut self.hosts, |at| self.operators.is_removing(at));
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

    /// Runs `steps` while the clients send only probe requests.
    pub fn while_idle(&mut self, steps: impl FnOnce(&mut Self) -> Step) -> Step {
        let was_idle = std::mem::replace(&mut self.context.lock().is_idle, true);
        let result = steps(self);
        self.context.lock().is_idle = was_idle;
        result
    }

    /// Ends all faults and completes any partial upgrade. The cluster must then settle and repair all
    /// corruption.
    pub fn heal(&mut self) -> Step {
        self.hosts.end_faults();
        let is_latest =
            releases::has_earlier() || self.hosts.iter().any(|host| host.is_wanted && host.options.is_latest);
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
        self.await_repairs()
    }

    /// Waits until `trouble` returns `None`. Reports a violation if that takes longer than the liveness
    /// phase.
    pub fn expect(&mut self, trouble: impl Fn(&Self) -> Option<String>) -> Step {
        let limit = self.context.plan.liveness_phase;
        self.run_until(limit, |cluster| trouble(cluster).is_none())?;
        let Some(trouble) = trouble(self) else { return Ok(()) };
        Err(self.context.violate(
            0,
            Violation::RECOVERY,
            format!("{limit:?} after the last fault, {trouble}"),
        ))
    }

    /// Waits for an admin task to finish, and returns its result.
    pub fn await_admin<T: Send + 'static>(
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
