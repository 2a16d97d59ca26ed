//! Disasters that destroy the cluster. The operators create a new cluster from the remaining disks or a
//! backup, following the recovery guide.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use quorate::{
    GroupId,
    log::{self as storage, GroupReport},
    recovery::{GroupPlan, RecoveryError, RecoveryPlan},
};
use quorate_simulator::{
    Count,
    clients::caller::Caller,
    cluster::ServerCluster,
    commands::Command,
    context::{Abort, Context, Step, names, require},
    disk::SimulatedFileSystem,
    history::History,
    os,
    plan::{AdminOp, PowerLoss, Target, Via},
    scenarios::{
        directories::{after_power_failure, corrupt},
        outage::complete_operations,
        restore::{OldServer, RECOVERY, choose_backup, continue_on, restore, run_tool, stop_all, write},
    },
    servers::{
        api::{self, Bootstrap, DIRECTORY},
        handle::Request,
        hosts::{Directory, Host, Hosts},
    },
};

use crate::application::start_server;

/// The data directory for a server of the previous cluster that restarts after the recovery.
const OLD: &str = "/earlier";

/// The maximum time to wait for a new leader after isolating the old one.
const ELECTION_MAX: Duration = Duration::from_secs(5);

/// The host index and the disk of a stopped server.
type OldDisk = (usize, SimulatedFileSystem);

/// The set of surviving servers whose committed entries the recovered cluster must contain.
#[derive(Clone, Copy)]
enum Promise {
    /// The recovery plan reports no data loss, so entries on survivors with corrupt files must be kept too.
    AllSurvivors,
    /// The operators accepted data loss, so only entries on intact survivors must be kept.
    IntactSurvivors,
    /// The operators accepted data loss, and even the supposedly intact survivors had unrepaired corruption,
    /// so no entries are guaranteed.
    Nothing,
}

/// Stops all servers, destroys some of their disks, and recovers a cluster from the remaining disks.
pub(super) fn lose_disks(
    cluster: &mut ServerCluster,
    target: Target,
    lost: &[u64],
    corruption: Option<u64>,
) -> Step {
    if !cluster.hosts.was_settled {
        cluster.await_settled()?;
    }
    let mut survivors = cluster.hosts.wanted();
    survivors
        .retain(|at| !lost.contains(&(*at as u64 + 1)) && cluster.hosts[*at].directory != Directory::New);
    let is_intact = |at: &usize| {
        cluster.hosts[*at].is_established && matches!(cluster.hosts[*at].directory, Directory::Of(_))
    };
    let mut intact: Vec<_> = survivors.iter().copied().filter(is_intact).collect();
    // Corrupt one survivor only if another one stays intact.
    let hit = match corruption {
        Some(choice) if intact.len() > 1 => {
            let position = cluster.random.index(intact.len());
            Some((intact.remove(position), choice))
        }
        _ => None,
    };
    // Recovery needs the disk of an established member. A server that is being removed may no longer be a
    // member.
    require(intact.iter().any(|at| !cluster.operators.is_removing(*at)), "nothing would survive")?;
    let all: Vec<_> = intact.iter().copied().chain(hit.map(|(at, _)| at)).collect();
    // Compute the required history for each possible `Promise` now, while the servers are still running.
    let histories_of = |hosts: &[usize]| -> Vec<History> {
        let groups = 0..=cluster.context.plan.groups.len();
        groups.map(|group| surviving_history(&cluster.hosts, group, hosts)).collect()
    };
    let of_all = histories_of(&all);
    let of_intact = histories_of(&intact);
    let of_none = histories_of(&[]);
    let first = cluster.hosts.resolve(0, target)?;
    stop_all(cluster);
    let mut disks: Vec<_> = survivors.iter().map(|at| old_disk(&cluster.hosts, *at)).collect();
    let old = disks.iter().filter(|(at, _)| intact.contains(at)).cloned().map(old_server).collect();
    if let Some((at, choice)) = hit
        && let Some((_, disk)) = disks.iter_mut().find(|(other, _)| *other == at)
        && let Ok((copy, corruption)) = corrupt(disk, choice)
    {
        cluster.context.note(format!("{}: {corruption:?}", names::server(at)));
        *disk = copy;
    }
    let promise = recover(cluster, first, &disks, &intact)
        .map_err(|error| cluster.context.violate(0, RECOVERY, error))?;
    let histories = match promise {
        Promise::AllSurvivors => of_all,
        Promise::IntactSurvivors => of_intact,
        Promise::Nothing => of_none,
    };
    cluster.context.count(Count::Disasters);
    continue_on(cluster, first, histories, old)
}

/// Isolates the leader while new clients send requests to it, and waits for a new leader. The longest log is
/// then not the most up-to-date one. Returns the old leader's machine number.
pub(super) fn depose_leader(cluster: &mut ServerCluster) -> Step<Option<u64>> {
    cluster.heal()?;
    let Some(old) = cluster.hosts.leader_of(0) else { return Ok(None) };
    if cluster.hosts.voters().len() < 3 {
        return Ok(None);
    }
    cluster.hosts.isolate(old, ELECTION_MAX);
    cluster.hosts.disturb();
    cluster.while_idle(|cluster| {
        let mut programs = Vec::new();
        for _ in 0..3 {
            let addresses = vec![cluster.hosts[old].address()];
            programs.push(cluster.clients.start_one_shot(0, addresses, Caller::append));
        }
        cluster.run_for(Duration::from_millis(300))?;
        for program in programs {
            program.kill();
        }
        let leads = |at: usize, host: &Host| {
            at != old && host.status().is_some_and(|status| status.leader == Some(status.node))
        };
        cluster.run_until(ELECTION_MAX, |cluster| {
            cluster.hosts.iter().enumerate().any(|(at, host)| leads(at, host))
        })?;
        Ok(())
    })?;
    Ok(Some(old as u64 + 1))
}

/// Stops all servers, and restores a backup. Some of the old servers return.
pub(super) fn restore_beside_old_servers(cluster: &mut ServerCluster, target: Target) -> Step {
    let backup = choose_backup(cluster)?;
    let first = cluster.hosts.resolve(0, target)?;
    let mut members = cluster.hosts.wanted();
    members.retain(|at| cluster.hosts[*at].is_established);
    stop_all(cluster);
    let old = members.into_iter().map(|at| old_server(old_disk(&cluster.hosts, at))).collect();
    restore(cluster, first, backup, old)
}

fn old_disk(hosts: &Hosts, at: usize) -> OldDisk {
    (at, after_power_failure(&hosts[at].machine.disk(), 0))
}

fn old_server((host, disk): OldDisk) -> OldServer {
    OldServer { host, start: Box::new(move |cluster, least| bring_back(cluster, host, &disk, least)) }
}

/// Tests a backup while the cluster keeps running: stops one server, and runs a cluster that is restored from the
/// backup at its address for `lasts`. The clients know that address, but must not move to the restored cluster.
pub(super) fn test_backup(cluster: &mut ServerCluster, target: Target, lasts: Duration) -> Step {
    cluster.heal()?;
    complete_operations(cluster, 0, &[AdminOp::Backup], Via::Admin)?;
    let backup = cluster.operators.backups.last().cloned().ok_or(Abort::Skipped("there is no backup"))?;
    cluster.await_settled()?;
    let at = cluster.hosts.resolve(0, target)?;
    cluster.hosts.crash(at, PowerLoss::None, Duration::ZERO);
    cluster.hosts.disturb();
    cluster.context.count(Count::ForeignServers);

    let host = &cluster.hosts[at];
    let address = host.address();
    let directory = format!("/test-{}", cluster.now().as_micros());
    let file = format!("{directory}.backup");
    let process = host.machine.start_process("backup test");
    write(&host.machine.disk(), Path::new(&file), &backup.file)
        .map_err(|_| Abort::Skipped("the backup cannot be copied"))?;
    let options = api::ServerOptions {
        bootstrap: Bootstrap::Join(Vec::new()),
        is_learner: false,
        is_latest: true,
        ..host.options.clone()
    };
    let context = cluster.context.clone();
    process.spawn("main", move || {
        if quorate::recovery::Backup::open(file).and_then(|backup| backup.restore(&directory, |_| ())).is_ok()
        {
            context.count(Count::BackupsTested);
            run_other_cluster(&context, (at, &directory), &options);
        }
    });
    let end = cluster.now() + lasts;
    cluster.hosts.network.add_foreign_server(process, address, end);
    Ok(())
}

/// Returns the part of a group's history that a cluster must contain if it is recovered from the `intact`
/// hosts.
fn surviving_history(hosts: &Hosts, group: usize, intact: &[usize]) -> History {
    let state = hosts.context.lock().groups[group].clone();
    let servers = match hosts.statuses().find_map(|status| status.group(group).cloned()) {
        Some(overview) if state.is_wanted && !hosts.is_reconfiguring => overview.servers,
        _ if group == 0 => hosts.voters().into_iter().map(|at| hosts[at].address()).collect(),
        _ => return History::default(),
    };
    let replicas: Vec<_> = intact.iter().filter(|at| servers.contains(&hosts[**at].address())).collect();
    if !hosts.is_reconfiguring && 2 * replicas.len() >= servers.len() {
        // Every majority contains one of the survivors.
        return state.history.truncated(state.history.latest);
    }
    // A replica may apply an entry up to a second before it is durable on its own disk. So use the third
    // newest sample, which is at least that old.
    let durable = replicas.into_iter().filter_map(|at| {
        let output = hosts[*at].running.as_ref()?.output.lock();
        let sample =
            output.samples.get(&group)?.get(2).filter(|sample| sample.incarnation == state.incarnation)?;
        let view = &sample.contents.view;
        if view.origin == state.history.origin { Some(view.position) } else { None }
    });
    state.history.truncated(durable.max().unwrap_or_default())
}

/// Copies the surviving data directories to a new disk on host `first`, and runs the recovery there.
fn recover(
    cluster: &mut ServerCluster,
    first: usize,
    disks: &[OldDisk],
    intact: &[usize],
) -> Result<Promise, String> {
    let new = SimulatedFileSystem::new(cluster.random.number());
    let mut places = Vec::new();
    for (at, disk) in disks {
        let place = PathBuf::from(format!("/old/m{}", at + 1));
        for path in disk.files() {
            let Ok(name) = path.strip_prefix(DIRECTORY) else { continue };
            let copied = disk.contents(&path).and_then(|contents| write(&new, &place.join(name), &contents));
            copied.map_err(|error| error.to_string())?;
        }
        places.push((place, intact.contains(at)));
    }
    let context = cluster.context.clone();
    run_tool(&mut cluster.hosts, first, new, move || run_recovery(&context, &places))
}

/// Runs a server of the previous cluster from a separate data directory, for a random duration between
/// `least` and 8 seconds.
fn bring_back(cluster: &mut ServerCluster, at: usize, disk: &SimulatedFileSystem, least: Duration) {
    cluster.context.note(format!("{} comes back with its old data", names::server(at)));
    cluster.context.count(Count::OldServersReturned);
    let context = cluster.context.clone();
    let host = &cluster.hosts[at];
    let new = host.machine.disk();
    let options = api::ServerOptions { is_latest: true, ..host.options.clone() };
    let process = host.machine.start_process("old server");
    for path in disk.files() {
        let Ok(name) = path.strip_prefix(DIRECTORY) else { continue };
        let _copied =
            disk.contents(&path).and_then(|contents| write(&new, &Path::new(OLD).join(name), &contents));
    }
    process.spawn("main", move || run_other_cluster(&context, (at, OLD), &options));
    let end = cluster.now() + cluster.random.duration(least, Duration::from_secs(8));
    cluster.hosts.network.add_foreign_server(process, cluster.hosts[at].address(), end);
}

/// Recovers a cluster from these directories. Each flag says whether the directory should be intact.
fn run_recovery(context: &Context, places: &[(PathBuf, bool)]) -> Result<Promise, String> {
    let mut all = Vec::new();
    let mut intact = Vec::new();
    for (place, is_intact) in places {
        if !matches!(RecoveryPlan::of([place]), Err(RecoveryError::NoMember(_))) {
            if *is_intact {
                intact.push(place);
            }
            all.push(place);
        }
    }
    let latest = groups_in(&all).filter(|log| log.group == GroupId::MAIN).map(|log| log.last).max();
    let mut plan = RecoveryPlan::of(all).map_err(|error| error.to_string())?;
    context.note(plan.to_string());
    let mut promise = Promise::AllSurvivors;
    if let Some(main) = plan.groups().iter().find(|it| it.group == GroupId::MAIN)
        && !main.has_loss()
        && Some(main.last) < latest
    {
        return Err(format!(
            "the chosen log ends at {}, but the most up-to-date log ends at {latest:?}",
            main.last
        ));
    }
    if plan.has_loss() {
        if !matches!(plan.execute(DIRECTORY, |_, _| ()), Err(RecoveryError::LossNotAccepted(_))) {
            return Err("a lossy recovery did not require the operator's consent".to_owned());
        }
        let has_corruption = groups_in(&intact).any(|log| !log.corrupt.is_empty() || log.is_snapshot_corrupt);
        promise = if has_corruption { Promise::Nothing } else { Promise::IntactSurvivors };
        // Corruption may make it impossible to prove that an intact log's last entries belong to the most
        // up-to-date log. If the intact directories alone yield more entries, the operators use only those.
        let is_kept = |other: &GroupPlan| {
            plan.groups().iter().any(|own| own.group == other.group && own.last >= other.last)
        };
        if let Ok(other) = RecoveryPlan::of(intact)
            && !other.groups().iter().all(is_kept)
        {
            context.note(other.to_string());
            plan = other;
        }
        plan = plan.accept_loss();
    }
    plan.execute(DIRECTORY, |_, _| ()).map_err(|error| error.to_string())?;
    Ok(promise)
}

/// Returns a report for each group in the logs of these directories. Ignores logs that cannot be opened.
fn groups_in(places: &[&PathBuf]) -> impl Iterator<Item = GroupReport> {
    let logs = places.iter().filter_map(|place| storage::inspect(&place.join("log")).ok()?.log.ok());
    logs.flat_map(|log| log.groups)
}

/// Runs a server of a predecessor or successor of the current cluster, and sends commands to its named groups. The
/// current cluster must not apply these commands. `place` is the host index and the data directory.
fn run_other_cluster(context: &Context, place: (usize, &str), options: &api::ServerOptions) {
    let Ok(server) = start_server(context, place, options) else { return };
    let groups = 1..=context.plan.groups.len();
    let handles: Vec<_> =
        groups.filter_map(|group| Some((group, server.start_group(group, &[]).ok()?))).collect();
    loop {
        for (group, handle) in &handles {
            let number = context.next_number();
            context.lock().groups[*group].history.rejected.insert(number);
            let _any = handle.send(Request::Call(Command::Append(number)), Duration::from_secs(1));
        }
        os::sleep(Duration::from_millis(500));
    }
}
