//! Checks that divergence caused by a nondeterministic command is detected, and that a rebuild repairs it.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use quorate::admin::Comparison;

use super::outage::complete_operations;
use crate::{
    checks::digests::{DIVERGENCE_DETECTION, verify},
    cluster::ServerCluster,
    commands::Command,
    context::{Abort, Step, local, name_of, names, require},
    counts::Count,
    ledger::bugs::Divergence,
    operators::AdminTask,
    plan::{AdminOp, PowerLoss, Target, Via},
    servers::{handle::Request, hosts::RESTART_AFTER},
};

const REBUILD: &str = "effect of a rebuild";

/// The maximum number of attempts for a rebuild in a healthy cluster.
const ATTEMPTS: usize = 3;

/// After the clients stop, a group keeps appending entries for this long, to expire leases and compare replicas.
const SETTLE_TIME: Duration = Duration::from_secs(15);

/// For each host with a replica, whether the nondeterministic command has made its state diverge.
type Marks = BTreeMap<usize, bool>;

/// Makes one replica diverge, waits until the servers detect that, and repairs the replica.
pub(crate) fn diverge(
    cluster: &mut ServerCluster,
    group: usize,
    target: Target,
    verifies: bool,
    interrupt: Duration,
) -> Step {
    cluster.heal()?;
    cluster.expect(|cluster| {
        let is_rebuilding = cluster.operators.rebuilds.iter().any(|(_, task)| !task.is_finished());
        is_rebuilding.then(|| "a rebuild has not completed".to_owned())
    })?;
    let at = cluster.hosts.resolve(group, target)?;
    let replicas = cluster.hosts.replica_hosts(group);
    let group = if replicas.len() > 1 && replicas.contains(&at) { group } else { 0 };
    require(cluster.hosts.wanted().len() > 1, "a single replica cannot differ")?;
    local::<Divergence>().borrow_mut().group = Some(group);
    let host = cluster.hosts[at].machine.host();
    cluster.run_one_shot(group, "a nondeterministic command", move |caller| {
        let number = caller.next_number();
        local::<Divergence>().borrow_mut().command = Some((number, host));
        caller.send(Request::Call(Command::Append(number)))
    })?;
    // A snapshot may have copied the diverged state to other replicas, or overwritten it.
    let marks = marks(cluster, group)?;
    let wrong: Vec<_> = marks.iter().filter_map(|(at, is_marked)| is_marked.then_some(*at)).collect();
    // If every replica has the wrong state, they all agree, but a new replica might differ from them. Later
    // divergence reports would prove nothing, so end the simulation.
    let from = marks.keys().copied().find(|at| !wrong.contains(at)).ok_or(Abort::Ended)?;
    if !wrong.is_empty() {
        expect_difference(cluster, group, &marks, verifies)?;
        repair(cluster, group, &wrong, from, interrupt)?;
    }
    // Fix the application, so that replaying the command has the same effect on every replica.
    local::<Divergence>().borrow_mut().command = None;
    cluster.expect(|cluster| {
        let difference = cluster.hosts.statuses().find_map(|status| status.divergences.first().cloned());
        difference.map(|difference| format!("a server still reports that {difference}"))
    })?;
    local::<Divergence>().borrow_mut().group = None;
    Ok(())
}

/// Checks that every server in the group reports the divergence, and correctly partitions the servers by
/// state.
fn expect_difference(cluster: &mut ServerCluster, group: usize, marks: &Marks, verifies: bool) -> Step {
    let servers = |mark: bool| {
        let hosts = marks.iter().filter(|(_, is_marked)| **is_marked == mark);
        hosts.filter_map(|(at, _)| Some(cluster.hosts[*at].status()?.node)).collect::<BTreeSet<_>>()
    };
    let name = name_of(group);
    let expected = BTreeSet::from([servers(true), servers(false)]);
    let is_right = |it: &Comparison| {
        it.group == name
            && it.states.iter().map(|servers| servers.iter().copied().collect()).collect::<BTreeSet<_>>()
                == expected
    };
    if verifies && !verify(cluster)?.iter().any(is_right) {
        return Err(cluster.context.violate(
            group,
            DIVERGENCE_DETECTION,
            format!("`verify` does not show the states {expected:?}"),
        ));
    }
    let unaware = |cluster: &ServerCluster| {
        let knows =
            |at: &usize| cluster.hosts[*at].status().is_some_and(|it| it.divergences.iter().any(is_right));
        marks.keys().copied().find(|at| !knows(at))
    };
    cluster.run_until(cluster.context.plan.liveness_phase, |cluster| unaware(cluster).is_none())?;
    if let Some(at) = unaware(cluster) {
        return Err(cluster.context.violate(
            group,
            DIVERGENCE_DETECTION,
            format!("{} does not report the states {expected:?}", names::server(at)),
        ));
    }
    cluster.context.count(Count::DifferencesFound);
    Ok(())
}

/// Rebuilds the diverged replicas while clients keep sending requests.
fn repair(
    cluster: &mut ServerCluster,
    group: usize,
    wrong: &[usize],
    from: usize,
    interrupt: Duration,
) -> Step {
    for at in wrong.iter().copied() {
        if !interrupt.is_zero() {
            let task = start_rebuild(cluster, group, at, from);
            cluster.run_for(interrupt)?;
            cluster.hosts.crash(at, PowerLoss::Whole, RESTART_AFTER);
            cluster.hosts.disturb();
            let _interrupted = cluster.await_admin(task, "a rebuild")?;
        }
        rebuild(cluster, group, at, from)?;
        // Cut the power as soon as the rebuild completes. The application still has its bug, so the replica
        // diverges again if it restarts from its old log or snapshot. Skip this if another diverged replica
        // exists, because that one could become the leader and send its snapshot.
        if wrong.len() == 1 {
            cluster.hosts.crash(at, PowerLoss::Whole, RESTART_AFTER);
            cluster.hosts.disturb();
        }
    }
    match marks(cluster, group)?.into_iter().find(|(_, is_marked)| *is_marked) {
        Some((at, _)) => Err(cluster.context.violate(
            group,
            REBUILD,
            format!("{} still has the wrong state after the rebuild", names::server(at)),
        )),
        None => Ok(()),
    }
}

/// Rebuilds the replica on host `at`. If the rebuild is rejected because the replica is the group's only
/// voter, follows the advice in the error message.
fn rebuild(cluster: &mut ServerCluster, group: usize, at: usize, from: usize) -> Step {
    let mut failures = 0;
    loop {
        cluster.expect(ServerCluster::why_unsettled)?;
        let task = start_rebuild(cluster, group, at, from);
        let Err(error) = cluster.await_admin(task, "a rebuild")? else {
            cluster.context.count(Count::Rebuilds);
            return Ok(());
        };
        let message = error.to_string();
        if message.contains("promote the read replica") && cluster.hosts[from].options.is_learner {
            let promotion = AdminOp::Promote(Target::Machine(from as u64 + 1));
            complete_operations(cluster, 0, &[promotion], Via::Admin)?;
        } else if message.contains("stop the group's clients") && !cluster.context.lock().is_idle {
            return cluster.while_idle(|cluster| {
                cluster.run_for(SETTLE_TIME)?;
                rebuild(cluster, group, at, from)
            });
        }
        failures += 1;
        if failures == ATTEMPTS {
            return Err(cluster.context.violate(
                group,
                REBUILD,
                format!("the rebuild keeps failing: {error}"),
            ));
        }
    }
}

/// Starts rebuilding a healthy replica. The plan's faults continue, so the rebuild may fail.
pub(super) fn rebuild_meanwhile(cluster: &mut ServerCluster, group: usize, target: Target) -> Step {
    let at = cluster.hosts.resolve(group, target)?;
    let mut others = cluster.hosts.replica_hosts(group);
    others.retain(|other| *other != at);
    let from = *cluster.random.pick(&others).ok_or(Abort::Skipped("there is no other replica"))?;
    let task = start_rebuild(cluster, group, at, from);
    cluster.operators.rebuilds.push(task);
    cluster.hosts.disturb();
    Ok(())
}

/// Waits until the replicas have applied the same commands, and returns which of them have diverged.
fn marks(cluster: &mut ServerCluster, group: usize) -> Step<Marks> {
    for running in cluster.hosts.iter().filter_map(|host| host.running.as_ref()) {
        running.output.lock().samples.clear();
    }
    cluster.converge()?;
    let mark = |at: usize| {
        let output = cluster.hosts[at].running.as_ref()?.output.lock();
        Some((at, output.samples.get(&group)?.front()?.contents.is_marked))
    };
    Ok(cluster.hosts.wanted().into_iter().filter_map(mark).collect())
}

fn start_rebuild(cluster: &ServerCluster, group: usize, at: usize, from: usize) -> AdminTask<()> {
    let [server, from] = [at, from].map(|at| cluster.hosts[at].address());
    cluster.context.note(format!("rebuild group {group} on {server} from {from}"));
    cluster.operators.start_admin(&cluster.hosts, move |admin| {
        admin.group(name_of(group)).replica(server).rebuild_from(from).wait(Duration::MAX)
    })
}
