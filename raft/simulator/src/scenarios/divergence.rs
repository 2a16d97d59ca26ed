//! Checks that divergence caused by a nondeterministic command is detected, and that a rebuild repairs it.
//! Without such a command, no server may report divergence.

use std::{
    cell::Cell,
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    time::Duration,
};

use quorate::admin::Comparison;

use super::outage::complete_operations;
use crate::{
    counts::Count,
    os::Process,
    plan::{AdminOp, PowerLoss, Target, Via},
    servers::{
        Abort, Step,
        api::Request,
        cluster::ServerCluster,
        hosts::RESTART_AFTER,
        ledger::Command,
        names,
        operators::AdminTask,
        require,
        shared::{Context, name_of},
        workload,
    },
    violation::ensure,
};

const NO_FALSE_ALARMS: &str = "absence of false alarms";
const DETECTION: &str = "divergence detection";
const REBUILD: &str = "effect of a rebuild";

/// The maximum number of attempts for a rebuild or a comparison in a healthy cluster.
const ATTEMPTS: usize = 3;

/// After the clients stop, a group keeps appending entries for this long, to expire leases and compare replicas.
const SETTLE_TIME: Duration = Duration::from_secs(15);

thread_local! {
    /// The command number of the nondeterministic command, and the machine on which its effect differs. All
    /// simulated threads run on one OS thread, so they share this value.
    static PLANTED: Cell<Option<(u64, IpAddr)>> = const { Cell::new(None) };
}

/// Returns whether the command with this number has a different effect on the current machine.
pub(in crate::servers) fn is_planted(number: u64) -> bool {
    PLANTED
        .get()
        .is_some_and(|(planted, host)| planted == number && Process::current().machine().host() == host)
}

/// Fixes the simulated application, so that replaying the command has the same effect on every replica.
pub(in crate::servers) fn correct_program() {
    PLANTED.set(None);
}

/// Reports a violation if a comparison shows divergence in a group without a nondeterministic command.
pub(in crate::servers) fn check_alarms(context: &Context, comparisons: &[Comparison]) {
    let planted = context.lock().diverged.map(name_of);
    for comparison in comparisons.iter().filter(|comparison| comparison.differs()) {
        let is_planted = planted.as_ref() == Some(&comparison.group);
        context.report(0, ensure(is_planted, NO_FALSE_ALARMS, || comparison.to_string()));
    }
}

/// For each host with a replica, whether the nondeterministic command has made its state diverge.
type Marks = BTreeMap<usize, bool>;

/// Makes one replica diverge, waits until the servers detect that, and repairs the replica.
pub(super) fn diverge(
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
    cluster.context.lock().diverged = Some(group);
    let host = cluster.hosts[at].machine.host();
    cluster.run_one_shot(group, "a nondeterministic command", move |caller| {
        let number = caller.next_number();
        PLANTED.set(Some((number, host)));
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
    correct_program();
    cluster.expect(|cluster| {
        let difference = cluster.hosts.statuses().find_map(|status| status.divergences.first().cloned());
        difference.map(|difference| format!("a server still reports that {difference}"))
    })?;
    cluster.context.lock().diverged = None;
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
            DETECTION,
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
            DETECTION,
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

/// Checks that a comparison finds all replicas equal. Call this only after the replicas have converged.
pub(in crate::servers) fn check_digests(cluster: &mut ServerCluster) -> Step {
    for comparison in verify(cluster)? {
        // Comparisons of a user's state machine may be incomplete: it may have no digest, or be too large for
        // the plan's network.
        let has_one_replica = comparison.states.is_empty() && comparison.unchecked.len() == 1;
        if !comparison.unchecked.is_empty() && !has_one_replica && !workload::exists() {
            return Err(cluster.context.violate(
                0,
                DETECTION,
                format!("incomplete comparison in a healthy cluster: {comparison}"),
            ));
        }
        cluster.context.lock().counts.add(Count::Comparisons, comparison.states.len() as u64);
    }
    cluster.tick()
}

/// Compares the replicas of all groups, and retries if a server was left unchecked.
fn verify(cluster: &mut ServerCluster) -> Step<Vec<Comparison>> {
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
