//! Scenarios in which no running server has an intact copy of a committed entry.

use std::time::Duration;

use quorate::{GroupId, consensus::EntryId};
use quorate_simulator::{
    Count, Random,
    checks::repairs::require_no_corruption,
    clients::caller::Caller,
    cluster::ServerCluster,
    context::{Abort, Step, local, names, require},
    corruption::{
        copies::{Item, find, promises, read_log},
        places::Defect,
        repairs::REPAIR,
    },
    plan::{PowerLoss, Target},
    servers::{hosts::RESTART_AFTER, logger::Logs},
};

/// The time that an idle log needs to mark its last write as confirmed, plus a margin for slow fsyncs.
const CONFIRMATION: Duration = Duration::from_millis(750);

/// How long to check that a group stays unavailable while a committed entry is missing. Long enough for
/// several elections.
const WAIT: Duration = Duration::from_secs(6);

/// Corrupts a committed entry on all servers.
pub(super) fn corrupt_all_copies(
    cluster: &mut ServerCluster,
    group: usize,
    choice: u64,
    are_running: bool,
) -> Step {
    let id = prepare_scenario(cluster, group)?;
    let mut random = Random::new(choice, "defects");
    let entry = commit_entry(cluster, group, id, &cluster.hosts.wanted())?;
    cluster.run_for(CONFIRMATION)?;
    let defects = defects_in(cluster, id, entry, &cluster.hosts.wanted(), &mut random)?;
    if are_running {
        for (at, defect) in &defects {
            cluster.repairs.apply_defect(&mut cluster.hosts, *at, defect);
        }
        await_replacement(cluster, id, entry)?;
        return cluster.heal();
    }
    crash_all(cluster);
    expect_wait(cluster, group, entry, &defects)?;
    // Restore one copy, from which the other servers must repair theirs.
    let (at, _) = defects[random.index(defects.len())];
    cluster.hosts.crash(at, PowerLoss::None, RESTART_AFTER);
    cluster.hosts[at].machine.disk().undo_corruption();
    finish_scenario(cluster)
}

/// Commits an entry on a bare majority, then corrupts it on all but one of those servers. The server with the
/// intact copy restarts last.
pub(super) fn corrupt_last_write(
    cluster: &mut ServerCluster,
    group: usize,
    target: Target,
    choice: u64,
    idle: Duration,
) -> Step {
    let id = prepare_scenario(cluster, group)?;
    let mut random = Random::new(choice, "defects");
    let first = cluster.hosts.resolve(group, target)?;
    let mut voters = cluster.hosts.replica_hosts(group);
    voters.retain(|at| !cluster.hosts[*at].options.is_learner);
    voters.sort_by_key(|at| *at != first);
    require(voters.len() >= 3, "the group has too few servers")?;
    let (majority, minority) = voters.split_at(voters.len() / 2 + 1);
    let absent = [minority, &cluster.hosts.learners()].concat();
    require(cluster.hosts.groups_with_majority(&absent).contains(&0), "the main group needs these servers")?;
    for at in absent {
        cluster.hosts.keep_down(at, PowerLoss::None);
    }
    // Do not return early if the scenario is skipped from here on: the absent servers must be restarted.
    let defects = commit_entry(cluster, group, id, majority).and_then(|entry| {
        cluster.run_for(idle)?;
        Ok((entry, defects_in(cluster, id, entry, &majority[1..], &mut random)?))
    });
    if let Ok((entry, defects)) = &defects {
        crash_all(cluster);
        cluster.hosts.keep_down(majority[0], PowerLoss::None);
        expect_wait(cluster, group, *entry, defects)?;
    }
    if !matches!(defects, Err(Abort::Violated)) {
        finish_scenario(cluster)?;
    }
    defects.map(drop)
}

/// Corrupts both copies of some records on a running server, which must detect this and remain able to
/// restart.
pub(super) fn corrupt_both_zones(
    cluster: &mut ServerCluster,
    group: usize,
    target: Target,
    choice: u64,
) -> Step {
    prepare_scenario(cluster, group)?;
    require_no_corruption(cluster)?;
    let at = cluster.hosts.resolve(group, target)?;
    let disk = cluster.hosts[at].machine.disk();
    let log = read_log(&disk).map_err(|_| Abort::Skipped("it has no log"))?;
    let mut copies = cluster.repairs.copies(&cluster.hosts);
    // Check that the other servers could repair this log even if it lost every entry.
    if let Some(own_log) = copies.logs.get_mut(&at) {
        for replica in own_log.groups.values_mut() {
            for entry in &mut replica.entries {
                entry.place = None;
            }
        }
    }
    require(copies.lost().is_empty(), "it has the only copy of an entry")?;
    let defect = Defect::in_both_zones(&log, &mut Random::new(choice, "defects"));
    cluster.repairs.apply_defect(&mut cluster.hosts, at, &defect);
    for _ in 0..30 {
        cluster.run_for(Duration::from_secs(1))?;
        if read_log(&disk).is_ok() {
            cluster.context.count(Count::LogsEvacuated);
            cluster.await_repairs()?;
            cluster.hosts.crash(at, PowerLoss::Whole, RESTART_AFTER);
            return finish_scenario(cluster);
        }
    }
    Err(cluster.context.violate(
        0,
        REPAIR,
        format!("{} is running with a log that it could not restart from", names::server(at)),
    ))
}

/// Heals all faults and returns the group's ID.
fn prepare_scenario(cluster: &mut ServerCluster, group: usize) -> Step<GroupId> {
    cluster.heal()?;
    require(
        cluster.repairs.copies(&cluster.hosts).logs.len() == cluster.hosts.wanted().len(),
        "a directory may be beyond repair",
    )?;
    let id = if group == 0 { Some(GroupId::MAIN) } else { cluster.context.lock().groups[group].id };
    match id {
        Some(id) if cluster.context.wanted_groups().contains(&group) => Ok(id),
        _ => Err(Abort::Skipped("there is no such group")),
    }
}

/// Kills all servers. They restart after [`RESTART_AFTER`].
fn crash_all(cluster: &mut ServerCluster) {
    for at in cluster.hosts.wanted() {
        cluster.hosts.crash(at, PowerLoss::None, RESTART_AFTER);
    }
}

fn finish_scenario(cluster: &mut ServerCluster) -> Step {
    cluster.repairs.is_loss_intended = false;
    cluster.hosts.disturb();
    cluster.heal()?;
    cluster.converge()
}

/// Commits a command, then returns the last log entry that is common to all replicas on `hosts`.
fn commit_entry(cluster: &mut ServerCluster, group: usize, id: GroupId, hosts: &[usize]) -> Step<EntryId> {
    cluster.run_one_shot(group, "a command", Caller::append)?;
    cluster.run_for(Duration::from_millis(200))?;
    let copies = cluster.repairs.copies(&cluster.hosts);
    let replicas: Vec<_> = copies.replicas(id).filter(|(at, _)| hosts.contains(at)).collect();
    let is_everywhere = |entry: &EntryId| replicas.iter().all(|(_, replica)| find(replica, *entry).is_some());
    let entries = replicas.iter().take(1).flat_map(|(_, replica)| replica.entries.iter().rev());
    entries.map(|entry| entry.id).find(is_everywhere).ok_or(Abort::Skipped("the entry is compacted"))
}

/// Chooses defects that destroy an entry on these hosts, so that only the other hosts can have it.
fn defects_in(
    cluster: &ServerCluster,
    group: GroupId,
    entry: EntryId,
    hosts: &[usize],
    random: &mut Random,
) -> Step<Vec<(usize, Defect)>> {
    let copies = cluster.repairs.copies(&cluster.hosts);
    let mut defects = Vec::new();
    for (at, replica) in copies.replicas(group).filter(|(at, _)| hosts.contains(at)) {
        let defect = find(replica, entry).and_then(|entry| Defect::in_entry(entry, random));
        let is_in_snapshot = replica.report.snapshot.is_some_and(|last| last.index >= entry.index);
        let defect = match defect {
            Some(defect) if !is_in_snapshot => defect,
            _ => return Err(Abort::Skipped("a snapshot has the entry")),
        };
        // Try the defect on a copy of the disk, to check that it destroys the entry but leaves the log's hard
        // state and last entry ID intact.
        let disk = cluster.hosts[at].machine.disk().fork(0);
        let log = defect.apply(&disk).ok().and_then(|_| read_log(&disk).ok());
        let log = log.filter(|log| promises(log) == promises(&copies.logs[&at]));
        let log = log.ok_or(Abort::Skipped("the entry's record would be corrupted too"))?;
        let is_hit = find(&log.groups[&group], entry).is_some_and(|entry| entry.place.is_none());
        require(is_hit, "the entry has only zeros in that page")?;
        // A server may treat a corrupt unconfirmed write as a torn write and discard it. Allow that only for
        // this entry, which another server can supply. Later entries may have no other copy.
        let runs = log.groups.iter().flat_map(|(id, it)| it.report.corrupt.iter().map(|run| (*id, run)));
        let mut unconfirmed = runs.filter(|(_, run)| run.is_unconfirmed);
        require(
            unconfirmed.all(|(id, run)| (id, run.first, run.last) == (group, entry.index.0, entry.index.0)),
            "the page has a write that may be discarded",
        )?;
        defects.push((at, defect));
    }
    Ok(defects)
}

/// Waits until no running server needs the corrupt entry.
fn await_replacement(cluster: &mut ServerCluster, group: GroupId, entry: EntryId) -> Step {
    let bad_blocks =
        |cluster: &ServerCluster| cluster.hosts.iter().filter(|host| host.disk_history.has_bad_block).count();
    let bad_blocks_before = bad_blocks(cluster);
    for _ in 0..30 {
        cluster.run_for(Duration::from_secs(1))?;
        let lost = cluster.repairs.copies(&cluster.hosts).lost();
        if lost.iter().all(|(_, item)| *item != Item::Entry(group, entry)) {
            cluster.context.count(Count::AllCopiesReplaced);
            return Ok(());
        }
        let has_restarted = bad_blocks(cluster) < bad_blocks_before;
        if has_restarted || cluster.hosts.wanted().into_iter().any(|at| cluster.hosts[at].status().is_none())
        {
            // A write to a bad block stopped a server, which may have held the last intact copy in memory. If
            // so, revert the corruption.
            cluster.repairs.check_copies(&mut cluster.hosts);
            return Ok(());
        }
    }
    Err(cluster.context.violate(
        0,
        REPAIR,
        format!("no running server replaced corrupt entry {entry} of {group}"),
    ))
}

/// Corrupts the logs of stopped servers. After they restart, the group must not respond, and each server must
/// report why.
fn expect_wait(
    cluster: &mut ServerCluster,
    group: usize,
    entry: EntryId,
    defects: &[(usize, Defect)],
) -> Step {
    cluster.hosts.disturb();
    cluster.repairs.is_loss_intended = true;
    local::<Logs>().borrow_mut().corruption_warnings.clear();
    for (at, defect) in defects {
        cluster.repairs.apply_defect(&mut cluster.hosts, *at, defect);
    }
    let program = cluster.clients.start_one_shot(group, cluster.hosts.contact_addresses(), Caller::append);
    cluster.run_for(WAIT)?;
    let is_answered = program.is_finished();
    program.kill();
    if is_answered {
        return Err(cluster.context.violate(
            group,
            REPAIR,
            format!("a command completed although entry {entry} is unavailable"),
        ));
    }
    for (at, _) in defects {
        let host = cluster.hosts[*at].machine.host();
        let is_silent = {
            let logs = local::<Logs>();
            !logs.borrow().corruption_warnings.contains(&host) && !logs.borrow().blocked.contains(&host)
        };
        if is_silent {
            return Err(cluster.context.violate(
                group,
                REPAIR,
                format!("{} did not report the missing entries", names::server(*at)),
            ));
        }
    }
    cluster.context.count(Count::WaitsForCopy);
    Ok(())
}
