//! Runs a user's [`TypedWorkload`](crate::typed::TypedWorkload) on the servers.
//!
//! The user's state is a part of the [ledger](super::ledger). So the servers are not compiled again for each
//! type, and the replies to the user's clients are checked like all others.

pub(super) mod comparison;
mod extreme_arguments;
pub(super) mod leadership;
mod mirror;
pub(super) mod on_disk;
pub(super) mod programs;

use std::{any::Any, cell::RefCell, time::Duration};

use bytes::Bytes;
use quorate::state::Digest;
use serde::{Deserialize, Serialize};

use self::comparison::Cause;
use super::{
    Step,
    cluster::ServerCluster,
    ledger::{Contents, View},
    shared::Context,
};
use crate::{
    os::{self, Process},
    plan::{Action, AdminOp, Plan},
    simulation::fail,
    trace::What,
    typed::{AnyState, AnyTypedWorkload, Initial},
    violation::BrokenGuarantee,
};

thread_local! {
    /// The workload of each group, or none at all. All simulated threads run on this real thread. So a
    /// workload need not be `Send`, and a state that the library decodes can find its type.
    static WORKLOADS: RefCell<Vec<Box<dyn AnyTypedWorkload>>> = const { RefCell::new(Vec::new()) };
    static CONTEXT: RefCell<Option<Context>> = const { RefCell::new(None) };
}

/// Makes these the workloads of the simulation on this thread.
pub(super) fn install(context: Option<Context>, workloads: Vec<Box<dyn AnyTypedWorkload>>) {
    CONTEXT.set(context);
    WORKLOADS.set(workloads);
    mirror::reset();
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

/// Adapts a plan of any profile to workloads for the main group and for further ones, if there are any.
pub(super) fn adapt(plan: &mut Plan, workloads: &[Box<dyn AnyTypedWorkload>]) {
    let Some((main, others)) = workloads.split_first() else { return };
    let (named, is_on_disk) = (others.len(), main.state().is_on_disk());
    if others.iter().any(|workload| workload.state().is_on_disk() != is_on_disk) {
        fail("the states of all groups must be in memory, or all on disk");
    }
    if plan.groups.iter().skip(named).any(|group| group.is_needed) {
        fail("`Simulation::groups` needs a workload with `for_another_group`");
    }
    plan.groups.truncate(named);
    (plan.bare_nodes, plan.keeps_guard, plan.on_disk) = (false, true, is_on_disk);
    plan.load = None;
    plan.client_programs.clear();
    plan.actions.retain_mut(|planned| {
        planned.group = if planned.group <= named { planned.group } else { 0 };
        let is_restore = matches!(planned.action, Action::RestoreBackup { .. });
        keeps_commands(&mut planned.action) || is_restore && plan.clients.expect_restores
    });
    if workloads.iter().any(|workload| workload.earlier().is_some()) {
        programs::plan_rolling_update(plan);
    }
}

/// Returns false for an action that takes acknowledged commands or calls in progress away from a workload,
/// whose checks cannot expect that.
fn keeps_commands(action: &mut Action) -> bool {
    let is_harmless = |op: &AdminOp| !matches!(op, AdminOp::CreateGroup | AdminOp::RemoveGroup);
    match action {
        Action::Disaster { .. }
        | Action::RestoreBackup { .. }
        | Action::RestartClients
        | Action::Panic { .. } => false,
        Action::Admin { op, .. } => is_harmless(op),
        Action::Outage { during, .. } => {
            during.retain(is_harmless);
            true
        }
        _ => true,
    }
}

/// Takes as long as a command takes on this machine now.
pub(super) fn delay() {
    let host = Process::current().machine().host();
    let delay = CONTEXT.with_borrow(|context| context.as_ref()?.lock().apply_times.get(&host).copied());
    if let Some(delay) = delay.filter(|delay| !delay.is_zero()) {
        os::sleep(delay);
    }
}

/// Takes as long as this machine needs to decode a large state.
pub(super) fn delay_restore() {
    let host = Process::current().machine().host();
    let delay = CONTEXT.with_borrow(|context| context.as_ref()?.lock().restore_times.get(&host).copied());
    if let Some(delay) = delay {
        os::sleep(delay);
    }
}

fn describe_applied(workload: &dyn AnyTypedWorkload, command: &Bytes, reply: &Bytes) -> String {
    format!("applies {}: {}", workload.command_text(command), workload.reply_text(reply))
}

/// Lets the workload check the state after a change. `describe` returns a line for the trace.
fn check(group: usize, state: &dyn Any, describe: impl FnOnce(&dyn AnyTypedWorkload) -> Option<String>) {
    let process = Process::current();
    let Some(context) = CONTEXT.with_borrow(Clone::clone).filter(|_| process.is_alive()) else { return };
    let place = || process.machine().name();
    with(group, |workload| {
        let keeps_records = context.lock().trace.keeps_records();
        if let Some(text) = keeps_records.then(|| describe(workload)).flatten() {
            let (now, text) = (context.now(), format!("{}, g{group}: {text}", place()));
            context.lock().trace.annotate(now, What::Action(text));
        }
        let broken =
            |what| BrokenGuarantee::new("the workload's invariant", format!("{what} (on {})", place()));
        context.report(group, workload.check(state).map_err(broken));
    });
}

/// The user's state in one replica, if it is in memory. Its [versions](programs) begin with those of the
/// ledger.
#[derive(Serialize, Deserialize)]
#[serde(from = "(usize, Bytes)", into = "(usize, Bytes)")]
pub(super) struct UserState {
    group: usize,
    state: Box<dyn AnyState>,
    /// The bytes that the state was decoded from, until it changes. A server verifies that a snapshot is
    /// encoded in the same way again, and cannot see that these bytes are a `HashMap` in another order.
    decoded_from: Option<Bytes>,
}

impl UserState {
    /// Returns the initial state of a group, if it has a workload.
    pub(super) fn new(group: usize) -> Option<Self> {
        let Initial::InMemory(mut state) = programs::initial_state(group)? else { return None };
        programs::versions(group, 1).for_each(|version| state.begin_version(version));
        Some(Self { group, state, decoded_from: None })
    }

    fn state_mut(&mut self) -> &mut dyn AnyState {
        self.decoded_from = None;
        &mut *self.state
    }

    pub(super) fn apply(&mut self, view: &View, command: &Bytes) -> Bytes {
        self.try_extreme_arguments(command);
        let reply = self.state_mut().apply(command);
        programs::compare_reply(self.group, view, command, &reply);
        self.check(|workload| Some(describe_applied(workload, command, &reply)));
        reply
    }

    pub(super) fn query(&self, command: &Bytes) -> Option<Bytes> {
        self.state.query(command)
    }

    pub(super) fn begin_version(&mut self, of_ledger: u32) {
        for version in programs::versions(self.group, of_ledger) {
            self.state_mut().begin_version(version);
            self.check(|_| Some(format!("begins version {version}")));
        }
    }

    pub(super) fn begin_epoch(&mut self, epoch: u64) {
        self.state_mut().begin_epoch(epoch);
    }

    pub(super) fn advance_time(&mut self, passed: Duration) {
        self.state_mut().advance_time(passed);
        self.check(|_| None);
    }

    pub(super) fn next_deadline(&self) -> Option<Duration> {
        self.state.next_deadline()
    }

    pub(super) fn digest(&self) -> Option<Digest> {
        self.state.digest()
    }

    /// Compares this state, which is a part of `contents`, with those of the other replicas.
    pub(super) fn compare(&self, contents: &Contents, cause: Cause<'_>) {
        comparison::compare(self.group, contents, cause, || self.digest(), || Some(self.state.encode()));
    }

    fn check(&self, describe: impl FnOnce(&dyn AnyTypedWorkload) -> Option<String>) {
        check(self.group, self.state.as_any(), describe);
    }
}

impl Clone for UserState {
    fn clone(&self) -> Self {
        Self { group: self.group, state: self.state.boxed_clone(), decoded_from: self.decoded_from.clone() }
    }
}

impl From<UserState> for (usize, Bytes) {
    fn from(user: UserState) -> Self {
        (user.group, user.decoded_from.unwrap_or_else(|| user.state.encode()))
    }
}

impl From<(usize, Bytes)> for UserState {
    fn from((group, bytes): (usize, Bytes)) -> Self {
        let mut user = Self::new(group).unwrap_or_else(|| fail("this group has no workload"));
        user.state.restore(&bytes);
        Self { decoded_from: Some(bytes), ..user }
    }
}

/// Lets each workload check its state in the end. The replicas must have converged.
pub(super) fn check_workloads(cluster: &mut ServerCluster) -> Step {
    for group in 0..=cluster.context.plan.groups.len() {
        let contents = cluster.hosts.iter().find_map(|host| {
            Some(host.running.as_ref()?.output.lock().samples.get(&group)?.front()?.contents.clone())
        });
        let (user, user_view) = contents.map_or((None, None), |contents| (contents.user, contents.user_view));
        let check = |state: &dyn Any| with(group, |workload| workload.check_end(state)).unwrap_or(Ok(()));
        let checked = match (user_view, user.or_else(|| UserState::new(group))) {
            (Some(view), _) => check(view.lock().as_any()),
            (None, Some(user)) => check(user.state.as_any()),
            (None, None) => break,
        };
        cluster
            .context
            .report(group, checked.map_err(|what| BrokenGuarantee::new("the workload's end", what)));
        cluster.tick()?;
    }
    Ok(())
}
