//! Checks that [`Health`] reports no problems in a healthy cluster, detects every impairment, and does not
//! overstate the cluster's fault tolerance.

use std::{sync::Arc, time::Duration};

use quorate::{
    Consistency,
    admin::{ClusterStatus, Health, MAIN_GROUP},
};
use quorate_simulator::{
    Count, Violation,
    clients::machines::OneShot,
    cluster::ServerCluster,
    commands::{Command, Query},
    context::{Step, require},
    ledger::load,
    plan::{AdminOp, Fault, Impairment, PowerLoss, Target, Via},
    scenarios::outage::complete_operations,
    servers::{handle::Request, injector::UNTIL_ENDED, program::Status},
};

const TRUTH: &str = "status accuracy";

/// The interval between status requests.
const INTERVAL: Duration = Duration::from_secs(2);

/// The number of status requests sent to a healthy cluster. They span enough time to catch a replica being
/// wrongly reported as stalled.
const QUESTIONS: usize = 4;

/// The time within which the status must report every impairment, according to the guide.
const DETECTION: Duration = Duration::from_secs(10);

/// The minimum number of voters that a group needs to tolerate a failure.
const VOTERS_MIN: usize = 3;

/// Optionally impairs a server, then kills as many voters as the reported fault tolerance allows, starting
/// with `victim`. The cluster must still commit commands.
pub(crate) fn check_health(
    cluster: &mut ServerCluster,
    group: usize,
    impairment: Option<Impairment>,
    target: Target,
    victim: Target,
) -> Step {
    cluster.heal()?;
    let additions = vec![AdminOp::Add; VOTERS_MIN.saturating_sub(cluster.hosts.voters().len())];
    complete_operations(cluster, 0, &additions, Via::Admin)?;
    cluster.heal()?;
    await_health(cluster)?;
    let impaired = cluster.hosts.resolve(group, target)?;
    let programs = match impairment {
        Some(impairment) => impair(cluster, group, impairment, impaired)?,
        None => {
            expect_lasting_health(cluster)?;
            Vec::new()
        }
    };
    let mut promised = usize::MAX;
    for _ in 0..2 {
        let mut status = status(cluster)?;
        if impairment.is_some() && status.health.problems.is_empty() {
            return Err(cluster.context.violate(
                group,
                TRUTH,
                format!("the status reports no problem after {impairment:?}"),
            ));
        }
        // The cluster's fault tolerance is the minimum over its groups. Most plans have a named group with
        // fewer than three voters, so ignore such groups, or the result would nearly always be 0.
        for server in status.servers.values_mut() {
            server.quorums.retain(|quorum| quorum.group == MAIN_GROUP || quorum.voters.len() >= VOTERS_MIN);
        }
        promised = promised.min(Health::of(&status).fault_tolerance.unwrap_or(0));
        cluster.run_for(INTERVAL)?;
    }
    if promised > 0 {
        // Only the loss of a healthy voter tests the fault tolerance, so the impaired server comes last.
        let first = cluster.hosts.resolve(group, victim)?;
        let mut victims = cluster.hosts.voters();
        victims.sort_by_key(|at| (impairment.is_some() && *at == impaired, *at != first));
        let mut groups = cluster.context.wanted_groups();
        groups.retain(|group| {
            cluster
                .hosts
                .statuses()
                .all(|status| status.group(*group).is_none_or(|it| it.servers.len() >= VOTERS_MIN))
        });
        for at in victims.into_iter().take(promised) {
            cluster.hosts.keep_down(at, PowerLoss::None);
        }
        for group in groups {
            let what = "a command after failures within the reported fault tolerance";
            cluster.run_one_shot(group, what, |caller| {
                caller.send(Request::Call(Command::Append(caller.next_number())))
            })?;
        }
        cluster.context.count(Count::FailuresTolerated);
    }
    load::release_queries();
    for program in programs {
        program.kill();
    }
    cluster.hosts.disturb();
    cluster.heal()?;
    Ok(())
}

/// Injects `impairment` and waits long enough for it to be detected. Returns the clients whose requests may
/// be stuck.
fn impair(
    cluster: &mut ServerCluster,
    group: usize,
    impairment: Impairment,
    at: usize,
) -> Step<Vec<OneShot>> {
    let mut programs = Vec::new();
    match impairment {
        Impairment::Down => {
            require(cluster.hosts.wanted().len() > 1, "no server would respond")?;
            cluster.hosts.keep_down(at, PowerLoss::None);
        }
        Impairment::StalledDisk => cluster.hosts.add_fault(at, Fault::StallDisk, UNTIL_ENDED),
        Impairment::LinkBetweenFollowers => {
            let leader = cluster.hosts.leader_of(0);
            let mut followers = cluster.hosts.wanted();
            followers.retain(|other| Some(*other) != leader);
            followers.sort_by_key(|other| *other != at);
            require(followers.len() >= 2, "there are fewer than two followers")?;
            cluster.hosts.add_fault(followers[0], Fault::Cut(followers[1] as u64 + 1), UNTIL_ENDED);
        }
        Impairment::StuckQuery => {
            let group = if cluster.hosts.replica_hosts(group).contains(&at) { group } else { 0 };
            load::hold_queries();
            let request = Request::Query(Consistency::Local, Query::SlowGet);
            let address = cluster.hosts[at].address();
            programs.push(
                cluster.clients.start_one_shot(group, vec![address.clone()], |caller| caller.send(request)),
            );
            cluster
                .expect(|_| (load::query_runs() == 0).then(|| "a slow query has not started".to_owned()))?;
            if cluster.context.is_on_disk() {
                // An on-disk state machine is read on another thread, so nothing is stuck until a command
                // waits for the query's lock.
                programs.push(cluster.clients.start_one_shot(group, vec![address], |caller| {
                    caller.send(Request::Call(Command::Append(caller.next_number())))
                }));
            }
        }
    }
    cluster.hosts.disturb();
    cluster.run_for(DETECTION)?;
    Ok(programs)
}

/// Waits until the status reports no problems. Call this only while no faults are active.
pub(crate) fn await_health(cluster: &mut ServerCluster) -> Step {
    let end = cluster.now() + cluster.context.plan.liveness_phase;
    loop {
        let problems = status(cluster)?.health.problems;
        if problems.is_empty() {
            return Ok(());
        }
        if cluster.now() >= end {
            return Err(cluster.context.violate(
                0,
                Violation::RECOVERY,
                format!("the status still reports {problems:?}"),
            ));
        }
        cluster.run_for(INTERVAL / 2)?;
    }
}

/// Checks that a healthy cluster keeps reporting no problems, and a fault tolerance equal to the largest
/// minority of its smallest group.
fn expect_lasting_health(cluster: &mut ServerCluster) -> Step {
    // The last faults may have left connections behind that have yet to time out.
    cluster.run_for(DETECTION / 2)?;
    cluster.heal()?;

    await_health(cluster)?;
    for _ in 0..QUESTIONS {
        let leaders = cluster.context.lock().counts.of(Count::Leaders);
        cluster.run_for(INTERVAL)?;
        let health = status(cluster)?.health;
        // The guide allows a group to report a problem during an election, including one that a leadership
        // transfer triggers. Ignore the report if a new leader was indeed elected.
        let is_of_election = |problem: &String| problem.contains("there is no leader");
        if !health.problems.is_empty() && health.problems.iter().all(is_of_election) {
            cluster.run_for(INTERVAL)?;
            if cluster.context.lock().counts.of(Count::Leaders) > leaders {
                continue;
            }
        }
        let fewest_voters = |status: Arc<Status>| {
            status.groups.iter().map(|group| group.servers.len()).fold(status.voters.len(), usize::min)
        };
        let smallest_group = cluster.hosts.statuses().map(fewest_voters).min();
        let expected = smallest_group.map(|voters| voters.saturating_sub(1) / 2);
        if !health.problems.is_empty() || health.fault_tolerance != expected {
            return Err(cluster.context.violate(
                0,
                TRUTH,
                format!(
                    "a healthy cluster reports {health:?}, expected no problems and fault tolerance \
                     {expected:?}"
                ),
            ));
        }
    }
    Ok(())
}

fn status(cluster: &mut ServerCluster) -> Step<ClusterStatus> {
    let task = cluster.operators.start_admin(&cluster.hosts, |admin| admin.status());
    let status = cluster.await_admin(task, "the status request")?;
    let status = status
        .map_err(|error| cluster.context.violate(0, TRUTH, format!("cannot get the status: {error}")))?;
    cluster.context.note(format!("{}: {:?}", status.health, status.health.problems));
    Ok(status)
}
