//! Checks the guide's guarantees for an idle cluster. No other faults are active.

use std::time::Duration;

use super::outage::{complete_operations, connect_before_growth};
use crate::{
    plan::{AdminOp, LeaderLoss, PowerLoss, Target, Via},
    servers::{Step, clients::Caller, cluster::ServerCluster, history::LOG_TIME, require, shared::ProbeKind},
};

/// The servers tell connected clients the new addresses within a quarter of a second.
const ANNOUNCEMENT: Duration = Duration::from_millis(500);

/// How long the power or the network fails.
const FAILURE: Duration = Duration::from_secs(8);

/// The time after which all servers know that they have no leader.
const DETECTION: Duration = Duration::from_secs(4);

/// The interval at which an idle leader writes timestamps. A leader that was restarted or cut off may lose
/// this much.
const TIMESTAMP_INTERVAL: Duration = Duration::from_secs(5);

/// The time that an entry needs to reach a follower, and a tick.
const REPLICATION: Duration = Duration::from_millis(200);

/// Follows the steps under "Migrate to new machines" in the guide.
pub(super) fn migrate(cluster: &mut ServerCluster, via: Via) -> Step {
    cluster.heal()?;
    let old = cluster.hosts.wanted();
    require(2 * old.len() <= cluster.hosts.len(), "there are too few spare machines")?;
    connect_before_growth(cluster, old[0])?;
    complete_operations(cluster, 0, &vec![AdminOp::Add; old.len()], via)?;
    cluster.run_for(ANNOUNCEMENT)?;
    cluster.probe(ProbeKind::AddressesAnnounced, Vec::new())?;
    let removals: Vec<_> = old.iter().map(|at| AdminOp::Remove(Target::Machine(*at as u64 + 1))).collect();
    complete_operations(cluster, 0, &removals, via)?;
    cluster.probe(ProbeKind::Call, cluster.context.wanted_groups())?;
    Ok(())
}

/// Checks a lease in `group`, then checks how much log time the main group loses when its leader fails.
pub(super) fn quiet(cluster: &mut ServerCluster, group: usize, lasts: Duration, then: LeaderLoss) -> Step {
    cluster.heal()?;
    if !cluster.context.plan.nodes.pre_vote {
        // A server that was cut off deposes the leader when it is connected again, and the log's time stands
        // still meanwhile.
        cluster.run_for(DETECTION)?;
        cluster.heal()?;
    }
    let first = cluster.run_one_shot(0, "a command", Caller::append)?;
    if cluster.context.wanted_groups().contains(&group) {
        cluster.run_one_shot(group, "a lease", Caller::check_long_lease)?;
    }
    cluster.run_for((first.answered + lasts).saturating_sub(cluster.now()))?;
    let (failed, servers) = (cluster.now(), cluster.hosts.wanted());
    let (standstill, delay) = match then {
        LeaderLoss::Crash if cluster.hosts.voters().len() >= 3 => {
            let leader = cluster.hosts.resolve(0, Target::Leader)?;
            cluster.hosts.crash(leader, PowerLoss::None, FAILURE);
            (Duration::ZERO, REPLICATION)
        }
        LeaderLoss::NetworkFailure
            if cluster.hosts.voters().len() >= 2 && cluster.context.plan.nodes.check_quorum =>
        {
            servers.into_iter().for_each(|at| cluster.hosts.isolate(at, FAILURE));
            (FAILURE - DETECTION, TIMESTAMP_INTERVAL + REPLICATION)
        }
        _ => {
            servers.into_iter().for_each(|at| cluster.hosts.crash(at, PowerLoss::Whole, FAILURE));
            (FAILURE, TIMESTAMP_INTERVAL + REPLICATION)
        }
    };
    cluster.hosts.disturb();
    if !standstill.is_zero() {
        cluster.run_for(FAILURE)?;
    }
    let last = cluster.run_one_shot(0, "a command", Caller::append)?;
    // The commands were stamped between their requests and their replies, so only bounds of the loss are
    // known.
    let counted = last.time.saturating_sub(first.time);
    let [least, most] =
        [last.sent - first.answered, last.answered - first.sent].map(|passed| passed.saturating_sub(counted));
    let allowed = standstill..=last.answered - failed + delay;
    if most < *allowed.start() || least > *allowed.end() {
        let message = format!("log time lost {least:?} to {most:?} in a {then:?}, expected {allowed:?}");
        return Err(cluster.context.violate(0, LOG_TIME, message));
    }
    Ok(())
}
