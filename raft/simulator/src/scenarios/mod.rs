//! Executes the actions of a plan. Skips any action that the cluster is not guaranteed to survive.
//!
//! | file | |
//! |---|---|
//! | `endurance` | clients write during a lasting fault, congestion, a slow catch-up, or a failover on slow disks |
//! | `corruption` | flipped bits and lost pages, which the servers must repair automatically |
//! | `directories` | directories that are emptied, corrupted beyond repair, or replaced with a stale copy |
//! | `addresses` | servers that restart at new addresses |
//! | `outage` | a minority or a new server stops, and the others must continue |
//! | `joiner` | a slow new server is not promoted too early, so losing it is harmless |
//! | `slowness` | a slow query, and large messages on slow links |
//! | `pipeline` | pipelined requests complete promptly, regardless of how the client waits for them |
//! | `burst` | a deep pipeline wastes few log entries, and a read decides the commands that timed out |
//! | `overload` | clients that flood a server, never read replies, or disconnect abruptly |
//! | `health` | the status must detect problems and must not overstate fault tolerance |
//! | `greed` | one client opens many sessions; another still gets its reply unless its session is evicted |
//! | `idleness` | log time and membership changes while clients are idle |
//! | `divergence` | a nondeterministic command is detected, and replicas are rebuilt |
//! | `disaster` | a new cluster is recovered from the remaining disks or a backup |

mod addresses;
mod burst;
pub(super) mod corruption;
pub(super) mod directories;
pub(super) mod disaster;
pub(super) mod divergence;
mod endurance;
mod greed;
pub(super) mod health;
mod idleness;
mod joiner;
mod outage;
mod overload;
mod pipeline;
mod slowness;

use std::time::Duration;

use self::{
    addresses::{move_server, renumber},
    burst::burst,
    corruption::corrupt,
    directories::{
        copy_directory, corrupt_directory, delete_directory, empty_directory, lose_databases,
        restore_directory,
    },
    disaster::{depose_leader, lose_disks, restore_backup, test_backup},
    divergence::{diverge, rebuild_meanwhile},
    endurance::{catch_up, congest, fail_over_on_slow_disks, sustain_fault},
    greed::greedy_client,
    health::check_health,
    idleness::{migrate, quiet},
    outage::{cancel_replacement, change_before_outage, fail_join, lose_sole_voter, outage},
    overload::overload,
    pipeline::pipeline,
    slowness::{large_command, slow_query},
};
use super::{
    Step,
    api::Bootstrap,
    checks::repairs::require_no_corruption,
    clients::Caller,
    cluster::ServerCluster,
    hosts::{Host, Hosts},
    names,
    operators::begin_operation,
    require, tell_action,
};
use crate::{
    counts::Count,
    disk,
    plan::{Action, Fault, PowerLoss, Target},
};

/// After a cluster-wide power failure, all machines restart within this time of each other.
pub(super) const RESTART_SPREAD: Duration = Duration::from_millis(300);

pub(super) fn execute(cluster: &mut ServerCluster, group: usize, action: &Action) -> Step {
    match action {
        Action::Fault { target, fault, lasts } => inject(cluster, group, *target, *fault, *lasts),
        Action::SustainedFault { target, fault } => sustain_fault(cluster, *target, *fault),
        Action::SlowDisks { fsync, has_fast_disk } => {
            fail_over_on_slow_disks(cluster, *fsync, *has_fast_disk)
        }
        Action::CatchUp => cluster.while_idle(catch_up),
        Action::Congest(congestion) => cluster.while_idle(|cluster| congest(cluster, *congestion)),
        Action::Admin { op, via, interrupt } => begin_operation(cluster, group, *op, *via, *interrupt),
        Action::Outage { target, two, before, during, via } => {
            cluster.heal()?;
            let first = cluster.hosts.resolve(group, *target)?;
            change_before_outage(cluster, group, first, before, *via)?;
            outage(cluster, group, first, *two, during, *via)
        }
        Action::FailJoin { after, via } => fail_join(cluster, *after, *via),
        Action::LoseJoiner { is_promoted, down, delay, after, end } => {
            joiner::Joiner::start(cluster, *is_promoted, *down, *delay)?.lose(cluster, *after, *end)
        }
        Action::CancelReplace { target, via } => cancel_replacement(cluster, *target, *via),
        Action::Renumber { rotates, informs_all, has_latecomer, again } => {
            renumber(cluster, *rotates, *informs_all, *has_latecomer, *again)
        }
        Action::Migrate { via } => cluster.while_idle(|cluster| migrate(cluster, *via)),
        Action::SlowQuery { target } => cluster.while_idle(|cluster| slow_query(cluster, group, *target)),
        Action::Pipeline(drawn) => cluster.while_idle(|cluster| pipeline(cluster, group, *drawn)),
        Action::Burst(drawn) => cluster.while_idle(|cluster| burst(cluster, *drawn)),
        Action::Overload { target } => overload(cluster, group, *target),
        Action::CheckHealth { impairment, target, victim } => {
            check_health(cluster, group, *impairment, *target, *victim)
        }
        Action::KillAllUnderLoad { lasts } => kill_all_under_load(cluster, *lasts),
        Action::LargeCommand => cluster.while_idle(large_command),
        Action::GreedyClient => cluster.while_idle(greedy_client),
        Action::Quiet { lasts, then } => cluster.while_idle(|cluster| quiet(cluster, group, *lasts, *then)),
        Action::Corrupt(corruption) => corrupt(cluster, group, corruption),
        Action::Disaster { target, lost, corruption, after_election } => {
            require_no_corruption(cluster)?;
            let leader = if *after_election { depose_leader(cluster)? } else { None };
            let lost: Vec<_> = lost.iter().copied().filter(|machine| Some(*machine) != leader).collect();
            lose_disks(cluster, *target, &lost, *corruption)
        }
        Action::RestoreBackup { target } => restore_backup(cluster, *target),
        Action::TestBackup { target, lasts } => test_backup(cluster, *target, *lasts),
        Action::LoseSoleVoter { first, via } => lose_sole_voter(cluster, group, *first, *via),
        Action::LoseDatabases { count, truncates, interrupt } => {
            lose_databases(cluster, group, *count, *truncates, *interrupt)
        }
        Action::Diverge { target, verifies, interrupt } => {
            diverge(cluster, group, *target, *verifies, *interrupt)
        }
        Action::Rebuild { target } => rebuild_meanwhile(cluster, group, *target),
        Action::Panic { bug, corrected, after } => {
            let corrected = corrected.map(|target| (target, *after));
            cluster.failures.plant(&mut cluster.hosts, &cluster.clients, group, *bug, corrected)
        }
        Action::RestartClients => {
            cluster.clients.start();
            Ok(())
        }
        Action::Idle { lasts } => cluster.while_idle(|cluster| cluster.run_for(*lasts)),
    }
}

fn inject(cluster: &mut ServerCluster, group: usize, target: Target, fault: Fault, lasts: Duration) -> Step {
    let at = cluster.hosts.resolve(group, target)?;
    let role = if cluster.hosts.leader_of(group) == Some(at) { "the leader " } else { "" };
    let name = |number: u64| {
        let at = usize::try_from(number).ok()?.checked_sub(1)?;
        cluster.hosts.get(at).filter(|host| host.is_wanted).map(|_| names::server(at))
    };
    let text = fault.describe(&format!("{role}{}", names::server(at)), name, lasts);
    tell_action(&cluster.context.clone(), text, || inject_at(cluster, at, fault, lasts))
}

fn inject_at(cluster: &mut ServerCluster, at: usize, fault: Fault, lasts: Duration) -> Step {
    match fault {
        Fault::Crash(power) => cluster.hosts.crash(at, power, lasts),
        Fault::CrashAll => {
            for at in 0..cluster.hosts.len() {
                let later = cluster.random.duration(Duration::ZERO, RESTART_SPREAD);
                cluster.hosts.crash(at, PowerLoss::Whole, lasts + later);
            }
        }
        Fault::CrashInWrite(operation) => {
            let disk = cluster.hosts[at].machine.disk();
            disk.fail_at(disk.statistics().operations().saturating_add(operation), disk::Fault::Crash);
            cluster.hosts[at].downtime = Some(lasts);
        }
        Fault::FailSync => {
            cluster.hosts[at].machine.disk().fail_next(disk::Operation::SyncData, disk::Fault::IoError);
            cluster.hosts[at].downtime = Some(lasts);
        }
        Fault::Stop => cluster.hosts.stop(at, lasts),
        Fault::BlockLog => {
            let host = cluster.hosts[at].machine.host();
            cluster.context.lock().blocked_logs.insert(host);
        }
        Fault::ForeignServer => {
            cluster.await_settled()?;
            cluster.hosts.crash(at, PowerLoss::None, Duration::ZERO);
            cluster.hosts.start_foreign_server(at, lasts);
            cluster.context.count(Count::ForeignServers);
        }
        Fault::EmptyDirectory => empty_directory(cluster, at, lasts)?,
        Fault::CorruptDirectory { choice } => corrupt_directory(cluster, at, choice, lasts)?,
        Fault::DeleteDirectory => delete_directory(cluster, at, lasts)?,
        Fault::CopyDirectory => return copy_directory(cluster, at),
        Fault::RestoreDirectory => restore_directory(cluster, at, lasts)?,
        Fault::OmitInitialMember(initial_member) => {
            omit_initial_member(&mut cluster.hosts, at, initial_member)?;
        }
        Fault::Install { latest } => cluster.hosts.install(at, latest, lasts),
        Fault::Move { reused } => move_server(cluster, at, reused, lasts)?,
        lasting => cluster.hosts.add_fault(at, lasting, lasts),
    }
    cluster.hosts.disturb();
    Ok(())
}

/// Kills all servers at once while three clients write.
fn kill_all_under_load(cluster: &mut ServerCluster, downtime: Duration) -> Step {
    cluster.heal()?;
    let position = |cluster: &ServerCluster| cluster.context.lock().groups[0].history.latest;
    let before = position(cluster);
    let run = move |caller: &Caller| caller.append_until_error(downtime / 2);
    let mut programs = Vec::new();
    for _ in 0..3 {
        programs.push(cluster.clients.start_one_shot(0, cluster.hosts.contact_addresses(), run));
    }
    cluster.run_until(downtime, |cluster| position(cluster) >= before + 10)?;
    for at in cluster.hosts.wanted() {
        cluster.hosts.crash(at, PowerLoss::None, downtime);
    }
    cluster.hosts.disturb();
    cluster.run_for(downtime)?;
    for program in programs {
        program.kill();
    }
    Ok(())
}

/// Simulates a configuration mistake: the bootstrap list on host `at` omits machine number `initial_member`.
fn omit_initial_member(hosts: &mut Hosts, at: usize, initial_member: u64) -> Step {
    let initial_members = hosts.initial_members();
    require(hosts.context.now().is_zero(), "the initial members may have run before")?;
    let is_right = |host: &Host| host.options.bootstrap == Bootstrap::Create(initial_members.clone());
    let is_harmless =
        initial_members.len() >= 3 || (initial_members.len() == 2 && hosts.iter().all(is_right));
    require(is_harmless, "two servers would each create a cluster, as they are told to")?;
    let list = (1..).zip(&initial_members).filter(|(number, _)| *number != initial_member);
    hosts[at].options.bootstrap = Bootstrap::Create(list.map(|(_, address)| address.clone()).collect());
    Ok(())
}
