//! Removes from a plan what a user's workload does not support.

use std::rc::Rc;

use super::releases;
use crate::{
    plan::{Action, AdminOp, NodeSettings, Plan},
    typed::AnyTypedWorkload,
    violation::fail,
};

/// Adapts a plan to the user's workloads: removes the groups, load and actions that they do not support. The
/// first workload belongs to the main group.
pub(crate) fn adapt(plan: &mut Plan, workloads: &[Rc<dyn AnyTypedWorkload>]) {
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
        releases::plan_rolling_upgrade(plan);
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
