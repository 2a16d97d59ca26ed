//! Checks the final state of a user's state machines.

use crate::{
    cluster::ServerCluster,
    context::Step,
    ledger::Contents,
    violation::BrokenGuarantee,
    workload::{self, UserState},
};

/// Calls each workload's `check_end` on its group's final state. The replicas must have converged.
pub(crate) fn check_workloads(cluster: &mut ServerCluster) -> Step {
    for group in 0..=cluster.context.plan.groups.len() {
        let Some(workload) = workload::get(group) else { break };
        let contents = cluster.hosts.iter().find_map(|host| {
            let output = host.running.as_ref()?.output.lock();
            let sample = output.samples.get(&group)?.front()?;
            Some(sample.contents.clone())
        });
        let checked = match contents {
            Some(Contents { user_view: Some(user), .. }) => workload.check_end(&*user.view.lock().as_any()),
            Some(Contents { user: Some(user), .. }) => workload.check_end(user.as_any()),
            // An operator has removed the group, because it lost its quorum.
            _ => match UserState::new(group) {
                Some(initial) => workload.check_end(initial.as_any()),
                None => break,
            },
        };
        let checked = checked.map_err(|what| BrokenGuarantee::new("the workload's end", what));
        cluster.context.report(group, checked);
        cluster.tick()?;
    }
    Ok(())
}
