//! Checks that hold only for the bare ledger.
//!
//! | file | |
//! |---|---|
//! | `feed` | a change feed reports what its replica applied |
//! | `counters` | counter metrics never decrease |

pub(crate) mod counters;
pub(crate) mod feed;

use quorate_simulator::{
    checks::{
        digests::{DIVERGENCE_DETECTION, check_digests},
        leaders::await_preferred_leaders,
        repairs::check_repairs_last,
    },
    clients::probes::ProbeKind,
    cluster::ServerCluster,
    context::Step,
};

use crate::scenarios::{failures::check_skips, health::await_health};

/// Ends all faults, and runs the final checks.
pub(crate) fn liveness_phase(cluster: &mut ServerCluster) -> Step {
    cluster.context.note("the liveness phase begins");
    cluster.heal()?;
    check_repairs_last(cluster)?;
    cluster.context.lock().is_idle = true;
    cluster.probe(ProbeKind::Requests, cluster.context.wanted_groups())?;
    let group = cluster.random.pick(&cluster.context.wanted_groups()).copied();
    cluster.probe(ProbeKind::Notification, group.into_iter().collect())?;
    cluster.converge()?;
    check_skips(&cluster.hosts)?;
    for comparison in check_digests(cluster)? {
        let has_one_replica = comparison.states.is_empty() && comparison.unchecked.len() == 1;
        if !comparison.unchecked.is_empty() && !has_one_replica {
            let message = format!("incomplete comparison in a healthy cluster: {comparison}");
            return Err(cluster.context.violate(0, DIVERGENCE_DETECTION, message));
        }
    }
    await_health(cluster)?;
    await_preferred_leaders(cluster)
}
