//! Corrupts server files. The servers must repair them automatically as long as every committed entry has an
//! intact copy.
//!
//! Each defect is first tried on a copy of the disk, and is skipped if it would destroy the last intact copy
//! of an entry or both copies of a record. A later fault may still cause such a loss, for example if the
//! server with the last copy is removed or a power failure tears a write next to a corrupt page. The
//! corruption is then reverted and the simulation continues.

use std::{collections::BTreeSet, time::Duration};

use quorate::{GroupId, consensus::EntryId};

use crate::{
    Random,
    cluster::ServerCluster,
    context::{Step, names},
    corruption::{
        copies::{Copies, find, promises, read_log, read_log_with},
        places::{Defect, is_small_file},
        repairs::{CHECK_INTERVAL, REPAIR},
    },
    disk::Unsynced,
    plan::{PowerLoss, Target},
    servers::hosts::{Host, Hosts},
};

/// The number of candidate defects to try per planned defect. Candidates that the cluster could not survive
/// are discarded.
const ATTEMPTS: u32 = 4;

/// Applies up to `places` recoverable defects to each target server, optionally crashing the server first.
pub(super) fn scatter_corruption(
    cluster: &mut ServerCluster,
    group: usize,
    targets: &[Target],
    places: u32,
    choice: u64,
    crash: Option<(PowerLoss, Duration)>,
) -> Step {
    if !cluster.hosts.was_settled || cluster.hosts.lost_data_at.is_some() {
        cluster.await_settled()?;
    }
    let hosts =
        targets.iter().map(|target| cluster.hosts.resolve(group, *target)).collect::<Step<BTreeSet<_>>>()?;
    // Find the hosts whose logs cannot end in a torn write.
    let is_whole = |host: &Host| {
        let Some(running) = &host.running else { return false };
        host.status().is_some()
            && running.since + 2 * CHECK_INTERVAL < cluster.now()
            && !host.has_disk_fault()
            && !host.disk_history.was_exhausted
    };
    let mut whole: Vec<_> = hosts.iter().copied().filter(|at| is_whole(&cluster.hosts[*at])).collect();
    if let Some((power, down)) = crash {
        if power != PowerLoss::None {
            whole.clear();
        }
        for at in &hosts {
            cluster.hosts.crash(*at, power, down);
        }
    }
    cluster.hosts.disturb();
    let mut copies = cluster.repairs.copies(&cluster.hosts);
    let mut random = Random::new(choice, "defects");
    let common = choose_common_entry(&copies, &mut random);
    for at in hosts {
        let mut left = places;
        // Only the first attempt on each host aims at the common entry.
        let mut common = common;
        for _ in 0..places * ATTEMPTS {
            if left == 0 {
                break;
            }
            let Some(log) = copies.logs.get(&at) else { break };
            let aimed = common.take().and_then(|(group, id)| find(log.groups.get(&group)?, id));
            let defect = aimed
                .and_then(|entry| Defect::in_entry(entry, &mut random))
                .or_else(|| Defect::choose(&cluster.hosts[at].machine.disk(), log, &mut random));
            if let Some(defect) = defect
                && is_survivable(&cluster.hosts, at, &defect, &mut copies, whole.contains(&at))?
            {
                cluster.repairs.apply_defect(&mut cluster.hosts, at, &defect);
                left -= 1;
            }
        }
    }
    cluster.repairs.check_copies(&mut cluster.hosts);
    Ok(())
}

/// Half of the time, chooses an entry to corrupt on every target. Independent defects would rarely hit
/// several copies of the same entry.
fn choose_common_entry(copies: &Copies, random: &mut Random) -> Option<(GroupId, EntryId)> {
    let replicas: Vec<_> = copies.logs.values().flat_map(|log| &log.groups).collect();
    let (group, replica) = *random.pick(&replicas)?;
    let entry = random.pick(&replica.entries)?;
    if random.per_mille(500) { Some((*group, entry.id)) } else { None }
}

/// Returns whether the cluster is required to recover from a defect. If so, updates `copies` to reflect the
/// defect.
///
/// `is_whole` means that the log cannot end in a torn write. A single defect in such a log must not change
/// its term, vote or last entry, unless it hits both copies of a record.
fn is_survivable(
    hosts: &Hosts,
    at: usize,
    defect: &Defect,
    copies: &mut Copies,
    is_whole: bool,
) -> Step<bool> {
    let disk = hosts[at].machine.disk().fork(0);
    let before = copies.lost();
    let is_first = !disk.corrupt_files().contains(&defect.path);
    if is_small_file(&defect.path) {
        return Ok(is_first);
    }
    if disk.write_back(&defect.path).is_err() {
        return Ok(false);
    }
    let Ok(intact) = read_log(&disk) else { return Ok(false) };
    if defect.apply(&disk).is_err() {
        return Ok(false);
    }
    // The defect may be in a segment whose directory entry is not durable yet. That segment survives a
    // process kill but not a power failure, so the log must be readable in both cases.
    let log = match read_log_with(&disk, Unsynced::Kept).and_then(|_| read_log(&disk)) {
        Ok(log) if promises(&log) == promises(&intact) => log,
        read if is_first && is_whole && (read.is_ok() || !defect.spans_zones(&disk)) => {
            let before = promises(&intact);
            let after = read.as_ref().map(promises);
            let message = format!(
                "{defect:?} alone changes the log of {} from {before:?} to {after:?}",
                names::server(at)
            );
            return Err(hosts.context.violate(0, REPAIR, message));
        }
        Ok(_) | Err(_) => return Ok(false),
    };
    copies.logs.insert(at, log);
    let is_survivable = copies.lost().is_subset(&before);
    if !is_survivable && let Ok(unchanged) = read_log(&hosts[at].machine.disk()) {
        copies.logs.insert(at, unchanged);
    }
    Ok(is_survivable)
}
