//! Runs and checks a user's state machine on each replica.
//!
//! The state machine is embedded in the [ledger](crate::ledger). This avoids recompiling the servers for each type, and
//! subjects replies to the user's clients to the same checks as any other reply.
//!
//! | file | |
//! |---|---|
//! | `state`, `input` | **calls the user's in-memory state machine** |
//! | `replica`, `steps` | checks the workload's invariant, and records the step that broke it |
//! | `comparison` | checks that all replicas reach equal states |
//! | `snapshot_check` | repeats each step on a copy that was restored from a snapshot |
//! | `extreme_arguments` | tries commands with boundary values |
//! | `releases` | the previous and the latest release of the user's application |
//! | `mirror`, `contract` | connect a user's database to the simulated disk, and check its contract |
//! | `adaptation` | removes from a plan what a workload does not support |

mod adaptation;
pub(crate) mod comparison;
pub(crate) mod contract;
pub(crate) mod extreme_arguments;
pub(crate) mod input;
pub(crate) mod mirror;
pub(crate) mod releases;
mod replica;
pub(crate) mod snapshot_check;
mod state;
pub(crate) mod steps;

use std::{rc::Rc, time::Duration};

pub(crate) use self::{adaptation::adapt, replica::Replica, state::UserState};
use crate::{context::local, typed::AnyTypedWorkload};

/// The workload of each group. It is a [`local()`], so that a workload need not be `Send`, and so that [`UserState`]
/// can look up its concrete type when the library deserializes it.
#[derive(Default)]
struct Workloads {
    by_group: Vec<Rc<dyn AnyTypedWorkload>>,
}

/// Sets the workloads of the running simulation, in group order.
pub(crate) fn install(by_group: Vec<Rc<dyn AnyTypedWorkload>>) {
    local().replace(Workloads { by_group });
}

/// Returns the workloads in group order.
pub(crate) fn all() -> Vec<Rc<dyn AnyTypedWorkload>> {
    local::<Workloads>().borrow().by_group.clone()
}

/// Returns the workload of a group, if there is one.
pub(crate) fn get(group: usize) -> Option<Rc<dyn AnyTypedWorkload>> {
    local::<Workloads>().borrow().by_group.get(group).cloned()
}

/// Notifies all workloads that the backup made at time `taken` is being restored.
pub(crate) fn on_restore(taken: Duration) {
    for workload in all() {
        workload.on_restore(taken);
    }
}
