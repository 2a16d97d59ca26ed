//! Runs a user's [`TypedWorkload`](crate::typed::TypedWorkload) on whole servers.
//!
//! The user's state is a part of the [ledger](super::ledger). So the servers are not compiled again for each type, and
//! the replies to the user's clients are checked like all others.

mod extreme_arguments;
pub(super) mod leadership;

use std::{cell::RefCell, time::Duration};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{ServerCluster, Step, ledger::LATEST, shared::Context};
use crate::{
    os::{self, Process},
    plan::{Action, AdminOp, MachineFault, Plan, ServerAction},
    simulation::fail,
    trace::What,
    typed::{AnyState, AnyTypedWorkload},
    violation::BrokenGuarantee,
};

thread_local! {
    /// The workload of each group, or none at all. All simulated threads run on this real thread. So a workload need not
    /// be `Send`, and a state that the library decodes can find its type.
    static WORKLOADS: RefCell<Vec<Box<dyn AnyTypedWorkload>>> = const { RefCell::new(Vec::new()) };
    static CONTEXT: RefCell<Option<Context>> = const { RefCell::new(None) };
}

/// Makes these the workloads of the simulation on this thread.
pub(super) fn install(context: Option<Context>, workloads: Vec<Box<dyn AnyTypedWorkload>>) {
    CONTEXT.set(context);
    WORKLOADS.set(workloads);
}

/// Returns whether the simulation runs a user's workload.
pub(super) fn exists() -> bool {
    WORKLOADS.with_borrow(|workloads| !workloads.is_empty())
}

/// Calls the workload of a group, if there is one. `call` must not block.
pub(super) fn with<T>(group: usize, call: impl FnOnce(&mut dyn AnyTypedWorkload) -> T) -> Option<T> {
    WORKLOADS.with_borrow_mut(|workloads| Some(call(&mut **workloads.get_mut(group)?)))
}

/// Tells all workloads that a backup from the time `taken` is restored.
pub(super) fn on_restore(taken: Duration) {
    WORKLOADS
        .with_borrow_mut(|workloads| workloads.iter_mut().for_each(|workload| workload.on_restore(taken)));
}

/// Adapts a plan of any profile to workloads for the main group and for `named` further ones.
pub(super) fn adapt(plan: &mut Plan, named: usize) {
    if plan.groups.iter().skip(named).any(|group| group.is_needed) {
        fail("`Simulation::groups` needs a workload with `for_another_group`");
    }
    plan.groups.truncate(named);
    if std::mem::replace(&mut plan.servers, true) {
        plan.groups.iter_mut().for_each(|group| group.clients = plan.clients.count);
    } else {
        let newcomers = plan.actions.iter().filter(|planned| planned.action.newcomers().next().is_some());
        (plan.learners, plan.spares) = (0, newcomers.count().min(4) as u64);
        plan.liveness_phase = plan.liveness_phase.max(Plan::SERVERS_LIVENESS_PHASE);
    }
    // Servers depend on reads of their own. A plan for a slow network may have a read timeout that no read can meet.
    plan.nodes.read_timeout_ticks = plan.nodes.read_timeout_ticks.max(2 * plan.nodes.election_ticks);
    plan.machines.durable = 0;
    plan.client_programs.clear();
    plan.actions.retain_mut(|planned| {
        let is_kept = planned.group <= named
            || !matches!(
                planned.action,
                Action::AddVoter { .. } | Action::Remove { .. } | Action::Replace { .. }
            );
        planned.group = if planned.group <= named { planned.group } else { 0 };
        let is_restore = matches!(planned.action, Action::Server(ServerAction::RestoreBackup { .. }));
        is_kept && (keeps_commands(&mut planned.action) || is_restore && plan.clients.expect_restores)
    });
}

/// Returns false for an action that takes acknowledged commands or calls in progress away from a workload, whose checks
/// cannot expect that.
fn keeps_commands(action: &mut Action) -> bool {
    let is_harmless = |op: &AdminOp| !matches!(op, AdminOp::CreateGroup | AdminOp::RemoveGroup);
    match action {
        Action::CreateGroup
        | Action::RemoveGroup
        | Action::Server(
            ServerAction::Disaster { .. } | ServerAction::RestoreBackup { .. } | ServerAction::RestartClients,
        ) => false,
        Action::Server(ServerAction::Admin { op, .. }) => is_harmless(op),
        Action::Server(ServerAction::Outage { during, .. }) => {
            during.retain(is_harmless);
            true
        }
        _ => true,
    }
}

/// Returns whether the servers begin with the latest program, or `None` without a workload. They do if a workload needs
/// that, unless the plan upgrades them.
pub(super) fn starts_with_latest(plan: &Plan) -> Option<bool> {
    let is_upgrade = |action: &Action| {
        matches!(
            action,
            Action::Upgrade { .. }
                | Action::Server(ServerAction::Machine { fault: MachineFault::Install { latest: true }, .. })
        )
    };
    let version = WORKLOADS.with_borrow(|all| all.iter().map(|workload| workload.version()).max())?;
    Some(version > 1 && !plan.actions.iter().any(|planned| is_upgrade(&planned.action)))
}

/// The user's state in one replica. Its version is that of the ledger, except that the ledger's latest version stands
/// for all from there on.
#[derive(Serialize, Deserialize)]
#[serde(from = "(usize, Bytes)", into = "(usize, Bytes)")]
pub(super) struct UserState {
    group: usize,
    state: Box<dyn AnyState>,
}

impl UserState {
    /// Returns the initial state of a group, if it has a workload.
    pub(super) fn new(group: usize) -> Option<Self> {
        Some(Self { group, state: with(group, |workload| workload.state())? })
    }

    pub(super) fn apply(&mut self, command: &Bytes) -> Bytes {
        let host = Process::current().machine().host();
        let delay = CONTEXT.with_borrow(|context| context.as_ref()?.lock().apply_times.get(&host).copied());
        if let Some(delay) = delay.filter(|delay| !delay.is_zero()) {
            os::sleep(delay);
        }
        self.try_extreme_arguments(command);
        let reply = self.state.apply(command);
        self.check(|workload| {
            Some(format!("applies {}: {}", workload.command_text(command), workload.reply_text(&reply)))
        });
        reply
    }

    pub(super) fn query(&self, command: &Bytes) -> Option<Bytes> {
        self.state.query(command)
    }

    pub(super) fn begin_version(&mut self, of_ledger: u32) {
        let latest = with(self.group, |workload| workload.version()).unwrap_or(1);
        for version in (of_ledger..=latest).filter(|version| *version == of_ledger || of_ledger == LATEST) {
            self.state.begin_version(version);
            self.check(|_| Some(format!("begins version {version}")));
        }
    }

    pub(super) fn begin_epoch(&mut self, epoch: u64) {
        self.state.begin_epoch(epoch);
    }

    pub(super) fn advance_time(&mut self, passed: Duration) {
        self.state.advance_time(passed);
        self.check(|_| None);
    }

    pub(super) fn next_deadline(&self) -> Option<Duration> {
        self.state.next_deadline()
    }

    pub(super) fn checksum(&self) -> u32 {
        crc32fast::hash(&self.state.encode())
    }

    /// Lets the workload check the state after a change. `describe` returns a line for the trace.
    fn check(&self, describe: impl FnOnce(&dyn AnyTypedWorkload) -> Option<String>) {
        let process = Process::current();
        let Some(context) = CONTEXT.with_borrow(Clone::clone).filter(|_| process.is_alive()) else { return };
        let place = || process.machine().name();
        with(self.group, |workload| {
            let keeps_records = context.lock().trace.keeps_records();
            if let Some(text) = keeps_records.then(|| describe(workload)).flatten() {
                let (now, text) = (context.now(), format!("{}, g{}: {text}", place(), self.group));
                context.lock().trace.annotate(now, What::Action(text));
            }
            let broken =
                |what| BrokenGuarantee::new("the workload's invariant", format!("{what} (on {})", place()));
            context.report(self.group, workload.check(self.state.as_any()).map_err(broken));
        });
    }
}

impl Clone for UserState {
    fn clone(&self) -> Self {
        Self { group: self.group, state: self.state.boxed_clone() }
    }
}

impl From<UserState> for (usize, Bytes) {
    fn from(user: UserState) -> Self {
        (user.group, user.state.encode())
    }
}

impl From<(usize, Bytes)> for UserState {
    fn from((group, bytes): (usize, Bytes)) -> Self {
        let mut user = Self::new(group).unwrap_or_else(|| fail("this group has no workload"));
        user.state.restore(&bytes);
        user
    }
}

impl ServerCluster {
    /// Lets each workload check its state in the end. The replicas must have converged.
    pub(super) fn check_workloads(&mut self) -> Step {
        for group in 0..=self.context.plan.groups.len() {
            let user = self.hosts.iter().find_map(|host| {
                host.running.as_ref()?.output.lock().samples.get(&group)?.front()?.contents.user.clone()
            });
            let Some(user) = user.or_else(|| UserState::new(group)) else { break };
            let checked = with(group, |workload| workload.check_end(user.state.as_any())).unwrap_or(Ok(()));
            self.context
                .report(group, checked.map_err(|what| BrokenGuarantee::new("the workload's end", what)));
            self.tick()?;
        }
        Ok(())
    }
}
