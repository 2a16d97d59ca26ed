//! Checks the guide's guarantees for an idle cluster. No other faults are active.

use std::time::Duration;

use super::outage::{complete_operations, connect_before_growth};
use crate::{
    clients::{caller::Caller, probes::ProbeKind},
    cluster::ServerCluster,
    context::{Step, require},
    history::LOG_TIME,
    plan::{AdminOp, LeaderLoss, PowerLoss, Target, Via},
};

/// How long to wait for connected clients to learn new server addresses. Servers announce them within 250 ms.
const ANNOUNCEMENT: Duration = Duration::from_millis(500);

/// The duration of the power failure, crash or network outage.
const FAILURE: Duration = Duration::from_secs(8);

/// The time after which all servers know that they have no leader.
const DETECTION: Duration = Duration::from_secs(4);

/// The interval at which an idle leader writes timestamps. Log time may fall behind by this much when the
/// leader restarts or is partitioned.
const TIMESTAMP_INTERVAL: Duration = Duration::from_secs(5);

/// The time to replicate an entry to a follower, plus one tick.
const REPLICATION: Duration = Duration::from_millis(200);

/// Follows the steps under "Migrate to new machines" in the guide.
pub(super) fn migrate(cluster: &mut ServerCluster, via: Via) -> Step {
    cluster.heal()?;
    let old = cluster.hosts.wanted();
    require(2 * old.len() <= cluster.hosts.len(), "there are too few spare machines")?;
    connect_before_growth(cluster, old[0])?;
    let connected_at = cluster.now();
    complete_operations(cluster, 0, &vec![AdminOp::Add; old.len()], via)?;
    let has_restarted = cluster.hosts[old[0]].running.as_ref().is_none_or(|it| it.since > connected_at);
    if has_restarted {
        // The guide asks for a request from each idle client that has lost its connection.
        cluster.heal()?;
        cluster.probe(ProbeKind::Connect(old[0]), vec![0])?;
    }
    cluster.run_for(ANNOUNCEMENT)?;
    cluster.probe(ProbeKind::AddressesAnnounced, Vec::new())?;
    let removals: Vec<_> = old.iter().map(|at| AdminOp::Remove(Target::Machine(*at as u64 + 1))).collect();
    complete_operations(cluster, 0, &removals, via)?;
    cluster.probe(ProbeKind::Call, cluster.context.wanted_groups())?;
    Ok(())
}

/// Checks a lease in `group`, then checks how far the main group's log time falls behind when its leader
/// fails.
pub(crate) fn quiet(cluster: &mut ServerCluster, group: usize, lasts: Duration, then: LeaderLoss) -> Step {
    cluster.heal()?;
    if !cluster.context.plan.nodes.pre_vote {
        // Without pre-vote, a partitioned server deposes the leader when it reconnects. Log time stops during
        // that election, so wait for it before measuring.
        cluster.run_for(DETECTION)?;
        cluster.heal()?;
    }
    let first = cluster.run_one_shot(0, "a command", Caller::append)?;
    if cluster.context.wanted_groups().contains(&group) {
        cluster.run_one_shot(group, "a lease", Caller::check_long_lease)?;
    }
    cluster.run_for((first.answered + lasts).saturating_sub(cluster.now()))?;
    let failed = cluster.now();
    let servers = cluster.hosts.wanted();
    // Log time must fall behind by at least `standstill`, and by at most `delay` plus the time from the
    // failure to the next reply.
    let (standstill, delay) = match then {
        LeaderLoss::Crash if cluster.hosts.voters().len() >= 3 => {
            let leader = cluster.hosts.resolve(0, Target::Leader)?;
            cluster.hosts.crash(leader, PowerLoss::None, FAILURE);
            (Duration::ZERO, REPLICATION)
        }
        LeaderLoss::NetworkFailure
            if cluster.hosts.voters().len() >= 2 && cluster.context.plan.nodes.check_quorum =>
        {
            for at in servers {
                cluster.hosts.isolate(at, FAILURE);
            }
            (FAILURE - DETECTION, TIMESTAMP_INTERVAL + REPLICATION)
        }
        _ => {
            for at in servers {
                cluster.hosts.crash(at, PowerLoss::Whole, FAILURE);
            }
            (FAILURE, TIMESTAMP_INTERVAL + REPLICATION)
        }
    };
    cluster.hosts.disturb();
    if !standstill.is_zero() {
        cluster.run_for(FAILURE)?;
    }
    let last = cluster.run_one_shot(0, "a command", Caller::append)?;
    // Each command got its timestamp at some point between its request and its reply, so the lost log time
    // is only known to lie between `least` and `most`.
    let counted = last.time.saturating_sub(first.time);
    let least = (last.sent - first.answered).saturating_sub(counted);
    let most = (last.answered - first.sent).saturating_sub(counted);
    let allowed = standstill..=last.answered - failed + delay;
    if most < *allowed.start() || least > *allowed.end() {
        let message = format!("log time lost {least:?} to {most:?} in a {then:?}, expected {allowed:?}");
        return Err(cluster.context.violate(0, LOG_TIME, message));
    }
    Ok(())
}
