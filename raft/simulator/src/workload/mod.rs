//! Runs a user's [`TypedWorkload`](crate::typed::TypedWorkload) on the servers.
//!
//! The user's state machine is embedded in the [ledger](super::ledger). This avoids recompiling the servers
//! for each type, and subjects replies to the user's clients to the same checks as any other reply.

pub(super) mod comparison;
pub(super) mod contract;
mod extreme_arguments;
pub(super) mod leadership;
mod mirror;
pub(super) mod on_disk;
pub(super) mod programs;
mod snapshot_check;
pub(super) mod steps;

use std::{any::Any, cell::RefCell, rc::Rc, time::Duration};

use bytes::Bytes;
use quorate::{
    server::{JoinError, ServerError},
    state::Digest,
};
use serde::{Deserialize, Serialize};

use self::{
    comparison::Cause,
    snapshot_check::{Input, TakenStep, check_unchanged},
};
use super::{
    Step,
    cluster::ServerCluster,
    ledger::{Contents, View},
    names,
    program::Exit,
    shared::{Context, name_of},
};
use crate::{
    os::{self, Process},
    plan::{Action, AdminOp, NodeSettings, Plan},
    simulation::fail,
    trace::RecordKind,
    typed::{AnyState, AnyTypedWorkload, Initial},
    violation::BrokenGuarantee,
};

thread_local! {
    /// The workload of each group. Empty if the simulation uses the built-in state machine.
    ///
    /// All simulated threads run on one OS thread, so a thread-local works and workloads need not be `Send`.
    /// It also lets [`UserState`] look up its concrete type when the library deserializes it.
    static WORKLOADS: RefCell<Vec<Rc<dyn AnyTypedWorkload>>> = const { RefCell::new(Vec::new()) };
    static CONTEXT: RefCell<Option<Context>> = const { RefCell::new(None) };
}

/// Sets the context and workloads for the simulation on this thread.
pub(super) fn install(context: Option<Context>, workloads: Vec<Rc<dyn AnyTypedWorkload>>) {
    CONTEXT.set(context);
    WORKLOADS.set(workloads);
    mirror::reset();
}

/// Returns whether the simulation runs a user's workload.
pub(super) fn exists() -> bool {
    WORKLOADS.with_borrow(|workloads| !workloads.is_empty())
}

/// Returns the workload of a group, if there is one.
pub(super) fn get(group: usize) -> Option<Rc<dyn AnyTypedWorkload>> {
    WORKLOADS.with_borrow(|workloads| workloads.get(group).cloned())
}

/// Notifies all workloads that the backup made at time `taken` is being restored.
pub(super) fn on_restore(taken: Duration) {
    for workload in WORKLOADS.with_borrow(Clone::clone) {
        workload.on_restore(taken);
    }
}

/// Adapts a plan to the user's workloads: removes the groups, load and actions that they do not support. The
/// first workload belongs to the main group. Does nothing if there are no workloads.
pub(super) fn adapt(plan: &mut Plan, workloads: &[Rc<dyn AnyTypedWorkload>]) {
    let Some((main, others)) = workloads.split_first() else { return };
    let named = others.len();
    let is_on_disk = main.state().is_on_disk();
    if others.iter().any(|workload| workload.state().is_on_disk() != is_on_disk) {
        fail("the state machines of all groups must be either all in memory or all on disk");
    }
    if plan.groups.iter().skip(named).any(|group| group.is_needed) {
        fail("`Simulation::groups` needs a workload with `for_another_group`");
    }
    plan.groups.truncate(named);
    // Any workload may have leader-only code.
    for group in &mut plan.groups {
        group.keeps_guard = true;
    }
    plan.bare_nodes = false;
    plan.keeps_guard = true;
    plan.on_disk = is_on_disk;
    // A named group's initial state must fit into an entry, so a lower limit would reject valid states.
    plan.nodes.max_entry_bytes = plan.nodes.max_entry_bytes.max(NodeSettings::default().max_entry_bytes);
    plan.load = None;
    plan.watch_loop = false;
    plan.client_programs.clear();
    plan.actions.retain_mut(|planned| {
        if planned.group > named {
            planned.group = 0;
        }
        let is_restore = matches!(planned.action, Action::RestoreBackup { .. });
        keeps_commands(&mut planned.action) || (is_restore && plan.clients.expect_restores)
    });
    if workloads.iter().any(|workload| workload.earlier().is_some()) {
        programs::plan_rolling_upgrade(plan);
    }
}

/// Returns false for actions that lose acknowledged commands or in-flight calls, which a workload's checks do
/// not expect. Also removes group creations and removals from an outage's operations.
fn keeps_commands(action: &mut Action) -> bool {
    let is_harmless = |op: &AdminOp| !matches!(op, AdminOp::CreateGroup | AdminOp::RemoveGroup);
    match action {
        Action::Disaster { .. }
        | Action::RestoreBackup { .. }
        | Action::TestBackup { .. }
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

/// Describes the problem if a server exits because the library rejects a workload's initial state.
pub(super) fn explain_rejected_state(exit: &Exit) -> Option<String> {
    if !exists() {
        return None;
    }
    match exit {
        Exit::NotStarted(ServerError::InitialStateTooLarge { max_bytes })
        | Exit::GroupNotStarted(ServerError::InitialStateTooLarge { max_bytes }) => Some(format!(
            "`TypedWorkload::state` returns more than the {max_bytes} bytes that a group can start with; return \
             a smaller state"
        )),
        Exit::NotStarted(ServerError::Join(JoinError::InitialStatesDiffer { .. })) => Some(
            "the servers cannot create a cluster from different initial states; return equal states from \
             `TypedWorkload::state`"
                .to_owned(),
        ),
        _ => None,
    }
}

/// Sleeps for this machine's current apply delay.
pub(super) fn delay() {
    let host = Process::current().machine().host();
    let delay = CONTEXT.with_borrow(|context| context.as_ref()?.lock().apply_times.get(&host).copied());
    if let Some(delay) = delay
        && !delay.is_zero()
    {
        os::sleep(delay);
    }
}

/// Sleeps for this machine's restore delay.
pub(super) fn delay_restore() {
    let host = Process::current().machine().host();
    let delay = CONTEXT.with_borrow(|context| context.as_ref()?.lock().restore_times.get(&host).copied());
    if let Some(delay) = delay {
        os::sleep(delay);
    }
}

/// A handle for tracing and checking the current server's replica of a workload's group.
struct Replica {
    context: Context,
    workload: Rc<dyn AnyTypedWorkload>,
    group: usize,
}

impl Replica {
    /// Returns `None` if the current process was killed. A killed process's threads keep running briefly.
    fn new(group: usize) -> Option<Self> {
        if !Process::current().is_alive() {
            return None;
        }
        let context = CONTEXT.with_borrow(Clone::clone)?;
        Some(Self { context, workload: get(group)?, group })
    }

    /// Records that this replica has applied the commands in `view` and advanced to `time`. Returns whether it
    /// is the first replica to reach that state.
    fn reach(&self, view: &View, time: Duration) -> bool {
        self.context.lock().reached.insert((self.group, view.digest, time))
    }

    /// Returns whether steps are recorded. Recording stops at the first violation, to preserve the failing step.
    fn records_steps(&self) -> bool {
        let shared = self.context.lock();
        shared.trace.keeps_records() && shared.violation.is_none()
    }

    fn begin_step(&self, input: Input<'_>, is_new: bool, encode: impl FnOnce() -> Option<Bytes>) {
        if self.records_steps() {
            let step = steps::Step {
                at: self.context.now(),
                server: self.name(),
                input: input.describe(&*self.workload),
                is_new_command: is_new && matches!(input, Input::Command(_)),
                before: encode(),
                end: None,
            };
            self.context.lock().steps.begin(step);
        }
    }

    fn end_step(&self, input: Input<'_>, reply: Option<&Bytes>, encode: impl FnOnce() -> Option<Bytes>) {
        if self.records_steps() {
            let reply = reply.map(|reply| input.output_text(&*self.workload, reply));
            let after = encode();
            self.context.lock().steps.end(reply, after);
        }
    }

    /// Records an applied command or a version activation in the trace.
    fn note(&self, input: Input<'_>, reply: Option<&Bytes>) {
        if !self.context.lock().trace.keeps_records() {
            return;
        }
        let what = match (input, reply) {
            (Input::Command(command), Some(reply)) => {
                format!(
                    "applies {}: {}",
                    self.workload.command_text(command),
                    self.workload.reply_text(reply)
                )
            }
            (Input::Version(version), _) => format!("begins version {version}"),
            _ => return,
        };
        let now = self.context.now();
        let text = format!("{} {what}", self.name());
        self.context.lock().trace.annotate(now, RecordKind::Action(text));
    }

    /// Checks the workload's invariant on `state`, and reports a violation.
    fn check(&self, state: &dyn Any) {
        let broken = |what| {
            BrokenGuarantee::new(
                "the workload's invariant",
                format!("{what} (on {})", names::current_server()),
            )
        };
        self.context.report(self.group, self.workload.check(state).map_err(broken));
    }

    fn name(&self) -> String {
        match self.group {
            0 => names::current_server(),
            group => format!("{} {}", names::current_server(), name_of(group)),
        }
    }
}

/// One replica of a user's in-memory state machine. Its [versions](programs) are activated together with the
/// ledger's.
#[derive(Serialize, Deserialize)]
#[serde(from = "(usize, Bytes)", into = "(usize, Bytes)")]
pub(super) struct UserState {
    group: usize,
    state: Box<dyn AnyState>,
    /// The bytes that the state was decoded from, kept until the state changes. A server verifies that a
    /// snapshot re-encodes identically. These bytes are opaque to it, so a different `HashMap` order would
    /// fail that check.
    decoded_from: Option<Bytes>,
}

impl UserState {
    /// Returns the initial state of a group, if it has a workload.
    pub(super) fn new(group: usize) -> Option<Self> {
        let Initial::InMemory(mut state) = programs::initial_state(group)? else { return None };
        for version in programs::versions(group, 1) {
            state.begin_version(version);
        }
        Some(Self { group, state, decoded_from: None })
    }

    pub(super) fn apply(&mut self, view: &View, command: &Bytes) -> Bytes {
        self.try_extreme_arguments(command);
        let reply = self.step(Input::Command(command), |replica| replica.reach(view, view.time));
        let reply = reply.unwrap_or_default();
        programs::compare_reply(self.group, view, command, &reply);
        programs::check_snapshot(self.group, view, &*self.state);
        reply
    }

    pub(super) fn query(&self, query: &Bytes) -> Bytes {
        // Clone, because `step` needs mutable access even for a query.
        self.clone().step(Input::Query(query), |_| true).unwrap_or_default()
    }

    pub(super) fn begin_version(&mut self, of_ledger: u32) {
        for version in programs::versions(self.group, of_ledger) {
            self.step(Input::Version(version), |_| true);
        }
    }

    pub(super) fn begin_epoch(&mut self, epoch: u64) {
        self.step(Input::Epoch(epoch), |_| true);
    }

    /// Advances the state machine's time by `passed`, to `clock`. `view` identifies the commands applied so far.
    pub(super) fn advance_time(&mut self, view: &View, clock: Duration, passed: Duration) {
        self.step(Input::Time(passed), |replica| replica.reach(view, clock));
    }

    /// Passes `input` to the state machine, and checks the workload's invariant. If `is_new` returns true, also
    /// replays the step on a copy restored from a snapshot. Callers use `is_new` to skip that check for steps
    /// that another replica has already taken.
    fn step(&mut self, input: Input<'_>, is_new: impl FnOnce(&Replica) -> bool) -> Option<Bytes> {
        self.decoded_from = None;
        let state = &mut *self.state;
        let Some(replica) = Replica::new(self.group) else { return input.give_to(state) };
        let before = if is_new(&replica) { Some(state.boxed_clone()) } else { None };
        let digest = before.as_ref().and_then(|before| before.full_digest());
        replica.begin_step(input, before.is_some(), || Some(state.encode()));
        let reply = input.give_to(state);
        replica.end_step(input, reply.as_ref(), || Some(state.encode()));
        replica.note(input, reply.as_ref());
        // Check this first, because shared data can make any other check fail.
        if let Some(before) = &before {
            replica.context.report(self.group, check_unchanged(&**before, digest.as_ref()));
        }
        replica.check(state.as_any());
        if let Some(before) = &before {
            let workload = &*replica.workload;
            let step = TakenStep { workload, before: &**before, input, after: state, reply: reply.as_ref() };
            replica.context.report(self.group, step.check());
        }
        reply
    }

    pub(super) fn time_until_deadline(&self) -> Option<Duration> {
        self.state.time_until_deadline()
    }

    pub(super) fn digest(&self) -> Option<Digest> {
        self.state.digest()
    }

    /// Compares this state with the other replicas' states. `contents` is the ledger that contains it.
    pub(super) fn compare(&self, contents: &Contents, cause: Cause<'_>) {
        comparison::compare(self.group, contents, cause, || self.digest(), || Some(self.state.encode()));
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
        user.state.restore(&bytes).unwrap_or_else(|error| fail(&format!("cannot load a snapshot: {error}")));
        Self { decoded_from: Some(bytes), ..user }
    }
}

/// Calls each workload's `check_end` on its group's final state. The replicas must have converged.
pub(super) fn check_workloads(cluster: &mut ServerCluster) -> Step {
    for group in 0..=cluster.context.plan.groups.len() {
        let contents = cluster.hosts.iter().find_map(|host| {
            let output = host.running.as_ref()?.output.lock();
            let sample = output.samples.get(&group)?.front()?;
            Some(sample.contents.clone())
        });
        let (user, user_view) = match contents {
            Some(contents) => (contents.user, contents.user_view),
            None => (None, None),
        };
        let check = |state: &dyn Any| get(group).map_or(Ok(()), |workload| workload.check_end(state));
        let checked = match (user_view, user.or_else(|| UserState::new(group))) {
            (Some(user), _) => check(&*user.view.lock().as_any()),
            (None, Some(user)) => check(user.state.as_any()),
            (None, None) => break,
        };
        let checked = checked.map_err(|what| BrokenGuarantee::new("the workload's end", what));
        cluster.context.report(group, checked);
        cluster.tick()?;
    }
    Ok(())
}
