//! Has an operator compare the replicas of all groups.

use quorate::admin::Comparison;

use crate::{cluster::ServerCluster, context::Step, counts::Count, ledger::bugs::check_alarms};

/// The guarantee that servers notice when their replicas differ.
pub const DIVERGENCE_DETECTION: &str = "divergence detection";

/// The maximum number of attempts for a comparison in a healthy cluster.
const ATTEMPTS: usize = 3;

/// Checks that no comparison finds different replicas, and returns the comparisons. They may be incomplete: a user's state
/// machine may have no digest, or be too large for the plan's network. Call this only after the replicas have converged.
pub fn check_digests(cluster: &mut ServerCluster) -> Step<Vec<Comparison>> {
    let comparisons = verify(cluster)?;
    for comparison in &comparisons {
        cluster.context.lock().counts.add(Count::Comparisons, comparison.states.len() as u64);
    }
    cluster.tick()?;
    Ok(comparisons)
}

/// Compares the replicas of all groups, and retries if a server was left unchecked.
pub(crate) fn verify(cluster: &mut ServerCluster) -> Step<Vec<Comparison>> {
    let mut comparisons = Vec::new();
    for _ in 0..ATTEMPTS {
        let task = cluster.operators.start_admin(&cluster.hosts, |admin| admin.verify());
        comparisons = cluster.await_admin(task, "a comparison")?.unwrap_or_default();
        check_alarms(&cluster.context, &comparisons);
        let is_complete = |it: &Comparison| it.unchecked.len() <= usize::from(it.states.is_empty());
        if !comparisons.is_empty() && comparisons.iter().all(is_complete) {
            break;
        }
    }
    Ok(comparisons)
}
