//! Runs a user's [`TypedWorkload`](crate::typed::TypedWorkload) on whole servers.
//!
//! The user's state is a part of the [ledger](super::ledger). So the servers are not compiled again for each type, and
//! the replies to the user's clients are checked like all others.

use std::{cell::RefCell, time::Duration};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{ServerCluster, Step, shared::Context};
use crate::{
    plan::{Action, AdminOp, Plan, ServerAction},
    simulation::fail,
    typed::{AnyState, AnyUsers},
    violation::{BrokenGuarantee, Violation, ensure},
};

thread_local! {
    /// The workload of each group that has one. All simulated threads run on this real thread. So a workload need not be
    /// `Send`, and a state that the library decodes can find its type.
    static WORKLOADS: RefCell<Vec<Option<Box<dyn AnyUsers>>>> = const { RefCell::new(Vec::new()) };
}

/// Makes these the workloads of the simulation on this thread.
pub(super) fn install(workloads: Vec<Option<Box<dyn AnyUsers>>>) {
    WORKLOADS.set(workloads);
}

/// Calls the workload of a group, if it has one. `call` must not block.
pub(super) fn with<T>(group: usize, call: impl FnOnce(&mut dyn AnyUsers) -> T) -> Option<T> {
    WORKLOADS.with_borrow_mut(|workloads| Some(call(&mut **workloads.get_mut(group)?.as_mut()?)))
}

/// Removes the actions that take acknowledged commands away from a workload, whose checks cannot expect that.
pub(super) fn restrict(plan: &mut Plan) {
    let has_workload = |group| with(group, |_| ()).is_some();
    plan.actions.retain_mut(|planned| match &mut planned.action {
        Action::Server(ServerAction::Disaster { .. } | ServerAction::RestoreBackup { .. }) => {
            !has_workload(0)
        }
        Action::Server(ServerAction::Admin { op: AdminOp::CreateGroup | AdminOp::RemoveGroup, .. }) => {
            !has_workload(planned.group)
        }
        Action::Server(ServerAction::Outage { during, .. }) => {
            during.retain(|op| *op != AdminOp::RemoveGroup || !has_workload(planned.group));
            true
        }
        _ => true,
    });
}

/// The user's state in one replica.
#[derive(Serialize, Deserialize)]
#[serde(from = "(usize, Bytes)", into = "(usize, Bytes)")]
pub(super) struct UserState {
    group: usize,
    state: Box<dyn AnyState>,
}

impl UserState {
    /// Returns the initial state of a group that has a workload.
    pub(super) fn new(group: usize) -> Self {
        let state = with(group, |workload| workload.state());
        Self { group, state: state.unwrap_or_else(|| fail("this group has no workload")) }
    }

    /// Applies a command. Returns its reply, and what the workload finds wrong with the state after it.
    pub(super) fn apply(&mut self, command: &Bytes) -> (Bytes, Option<String>) {
        let reply = self.state.apply(command);
        (reply, with(self.group, |workload| workload.check(self.state.as_any()).err()).flatten())
    }

    pub(super) fn query(&self, command: &Bytes) -> Option<Bytes> {
        self.state.query(command)
    }

    pub(super) fn advance_time(&mut self, passed: Duration) {
        self.state.advance_time(passed);
    }

    pub(super) fn next_deadline(&self) -> Option<Duration> {
        self.state.next_deadline()
    }

    fn encode(&self) -> Bytes {
        let mut bytes = Vec::new();
        self.state.snapshot()(&mut bytes).unwrap_or_else(|error| fail(&error.to_string()));
        bytes.into()
    }
}

impl Clone for UserState {
    fn clone(&self) -> Self {
        Self { group: self.group, state: self.state.boxed_clone() }
    }
}

impl From<UserState> for (usize, Bytes) {
    fn from(user: UserState) -> Self {
        (user.group, user.encode())
    }
}

impl From<(usize, Bytes)> for UserState {
    fn from((group, bytes): (usize, Bytes)) -> Self {
        let mut user = Self::new(group);
        user.state
            .restore(&mut &bytes[..])
            .unwrap_or_else(|error| fail(&format!("the state cannot be decoded: {error}")));
        user
    }
}

/// Returns the groups that have a workload.
pub(super) fn groups(context: &Context) -> Vec<usize> {
    (0..=context.plan.groups.len()).filter(|group| with(*group, |_| ()).is_some()).collect()
}

impl ServerCluster {
    /// Lets each workload check its state in the end. The replicas must have converged.
    pub(super) fn check_workloads(&mut self) -> Step {
        for group in groups(&self.context) {
            let of_host = |host: &super::Host| {
                let output = host.running.as_ref()?.output.lock();
                Some(
                    output
                        .samples
                        .get(&group)?
                        .front()?
                        .contents
                        .user
                        .clone()
                        .unwrap_or_else(|| UserState::new(group)),
                )
            };
            let states: Vec<_> = self.hosts.iter().filter_map(of_host).collect();
            let Some(first) = states.first() else { continue };
            let are_equal = states.iter().all(|state| state.encode() == first.encode());
            self.context.report(
                group,
                ensure(are_equal, Violation::EQUAL_STATES, || "two replicas have different states".into()),
            );
            let checked = with(group, |workload| workload.check_end(first.state.as_any())).unwrap_or(Ok(()));
            self.context
                .report(group, checked.map_err(|what| BrokenGuarantee::new("the workload's end", what)));
        }
        self.tick()
    }
}
