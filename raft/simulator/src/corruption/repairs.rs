//! Checks that servers repair corrupt data, and reverts injected corruption that has become unrecoverable.

use std::{collections::BTreeSet, path::PathBuf, time::Duration};

use quorate::server::ServerError;

use super::copies::{Copies, Item, promises, read_log};
use crate::{
    counts::Count,
    disk::SimulatedFileSystem,
    plan::PowerLoss,
    servers::{
        Step,
        cluster::ServerCluster,
        hosts::{Directory, Host, Hosts, RESTART_AFTER},
        names,
        operators::Operators,
        program::{Exit, Status},
        require,
        scenarios::corruption::places::{Defect, Kind, is_small_file},
        shared::Context,
    },
};

pub(in crate::servers) const REPAIR: &str = "repair of corrupt data";

/// The interval between disk scans while corruption exists.
pub(in crate::servers) const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The time limit for repairs that block a server's startup, provided that all servers run without faults.
const REPAIR_MAX: Duration = Duration::from_secs(15);

/// Tracks injected corruption and its repair.
pub(in crate::servers) struct Repairs {
    context: Context,
    /// The time of the next disk scan, or `None` if the last scan found no corruption.
    check_at: Option<Duration>,
    /// The corrupt items found by the last scan.
    corrupt: BTreeSet<(usize, Item)>,
    /// The last time at which a repair may have been impossible, because a server was down, unreachable or
    /// unable to provide a copy.
    incomplete_at: Duration,
    /// Like `incomplete_at`, but ignores servers without usable data, which restart continually until they
    /// can join.
    copies_incomplete_at: Duration,
    /// The hosts whose removal has taken effect on some server, although the operation has not completed.
    removed: BTreeSet<usize>,
    /// The hosts whose disks were corrupted. The final check verifies that they can restart.
    hit: BTreeSet<usize>,
    /// Whether a scenario deliberately corrupted the last copy of an entry.
    pub(in crate::servers) is_loss_intended: bool,
}

impl Repairs {
    pub(in crate::servers) fn new(context: &Context) -> Self {
        Self {
            context: context.clone(),
            check_at: None,
            corrupt: BTreeSet::new(),
            incomplete_at: Duration::ZERO,
            copies_incomplete_at: Duration::ZERO,
            removed: BTreeSet::new(),
            hit: BTreeSet::new(),
            is_loss_intended: false,
        }
    }

    pub(in crate::servers) fn apply_defect(&mut self, hosts: &mut Hosts, at: usize, defect: &Defect) {
        let host = &mut hosts[at];
        if let Ok(count) = defect.apply(&host.machine.disk()) {
            host.disk_history.has_bad_block |= defect.kind == Kind::Unreadable && host.running.is_some();
            self.context.note(format!("{}: {defect:?}", names::server(at)));
            self.context.count(count);
            self.hit.insert(at);
            self.context.lock().checker.on_disk_corrupt(at);
        }
    }

    /// Reads the logs of the members.
    pub(in crate::servers) fn copies(&self, hosts: &Hosts) -> Copies {
        self.copies_on(hosts, SimulatedFileSystem::clone)
    }

    fn copies_on(&self, hosts: &Hosts, disk: impl Fn(&SimulatedFileSystem) -> SimulatedFileSystem) -> Copies {
        let is_member = |at: &usize| matches!(hosts[*at].directory, Directory::Of(_));
        let log = |at: usize| Some((at, read_log(&disk(&hosts[at].machine.disk())).ok()?));
        let logs = hosts.wanted().into_iter().filter(is_member).filter_map(log).collect();
        let voters = if hosts.is_reconfiguring { Vec::new() } else { hosts.voters() };
        Copies { logs, voters, removed: self.removed.clone() }
    }

    pub(in crate::servers) fn tick(&mut self, hosts: &mut Hosts, operators: &Operators) {
        let is_down = |host: &Host| host.is_wanted && host.running.is_none();
        let has_faults = !hosts.is_without_faults() || hosts.network.has_foreign_servers();
        // A failed on-disk state machine creates no snapshots, yet it may hold the only copy of compacted
        // entries.
        let withholds_state =
            self.context.is_on_disk() && hosts.statuses().any(|status| status.failures.contains_key(&0));
        if has_faults || withholds_state || hosts.iter().any(is_down) {
            self.incomplete_at = self.context.now();
        }
        let is_down_with_data = |host: &Host| is_down(host) && matches!(host.directory, Directory::Of(_));
        if has_faults || hosts.iter().any(is_down_with_data) {
            self.copies_incomplete_at = self.context.now();
        }
        let is_removed = |at: &usize| {
            let Directory::Of(node) = hosts[*at].directory else { return false };
            let is_listed =
                |status: &Status| status.voters.contains(&node) || status.learners.contains(&node);
            operators.is_removing(*at)
                && (self.removed.contains(at)
                    || hosts.statuses().any(|status| status.is_voter() && !is_listed(&status)))
        };
        self.removed = (0..hosts.len()).filter(is_removed).collect();
        if self.check_at.is_some_and(|at| at <= self.context.now()) {
            self.check_copies(hosts);
        }
    }

    /// Scans the disks, and reverts injected corruption that destroyed the last copy of an item.
    pub(in crate::servers) fn check_copies(&mut self, hosts: &mut Hosts) {
        let copies = self.copies(hosts);
        let corrupt = copies.corrupt();
        let lost = copies.lost();
        for (at, item) in self.corrupt.difference(&corrupt) {
            self.context.note(format!("{} no longer has corruption in {item:?}", names::server(*at)));
        }
        for (at, item) in corrupt.difference(&self.corrupt) {
            self.context.note(format!("{} has corruption in {item:?}", names::server(*at)));
            match item {
                Item::Entry(..) => self.context.count(Count::EntriesCorrupt),
                Item::Snapshot(..) => self.context.count(Count::SnapshotsCorrupt),
                Item::Copy => {}
            }
        }
        self.check_at = if corrupt.is_empty() { None } else { Some(self.context.now() + CHECK_INTERVAL) };
        self.corrupt = corrupt;
        // A torn write loses entries without any injected corruption, and servers must tolerate that. The
        // exception is when corruption destroyed the placeholder that marks the write as torn.
        if !lost.is_empty() {
            let intact = self.copies_on(hosts, uncorrupted);
            let mut torn = intact.lost();
            torn.retain(|(at, item)| copies.is_unconfirmed(*at, *item) || !intact.is_unconfirmed(*at, *item));
            for (at, item) in lost.difference(&torn) {
                undo_corruption(hosts, *at, &format!("no server has an intact copy of {item:?}"));
            }
        }
    }

    /// Returns whether another server needs the data on host `at` to repair corruption or a torn write.
    pub(in crate::servers) fn needs(&self, hosts: &Hosts, at: usize) -> bool {
        let mut copies = Copies { voters: Vec::new(), ..self.copies(hosts) };
        copies.logs.remove(&at);
        !copies.lost().is_empty()
    }

    /// Returns whether a server may legitimately still be waiting for a repair.
    pub(in crate::servers) fn may_wait(&self) -> bool {
        self.is_loss_intended || self.context.now() < self.incomplete_at + REPAIR_MAX
    }

    /// Returns whether a repair is deadlocked: a server with a torn write waits for a voter that has lost its
    /// data, and replacing that voter requires the waiting server. The guide prescribes manual recovery for
    /// this case.
    pub(in crate::servers) fn waits_for_lost_voter(&self, hosts: &Hosts, exit: &Exit) -> bool {
        let is_lost = |host: &Host| {
            host.is_wanted
                && host.was_member
                && host.status().is_none()
                && !matches!(host.directory, Directory::Of(_))
        };
        matches!(exit, Exit::NotStarted(ServerError::NotRepaired { .. }))
            && !self.is_loss_intended
            && self.context.now() >= self.copies_incomplete_at + REPAIR_MAX
            && hosts.leader_of(0).is_none()
            && hosts.iter().any(is_lost)
    }
}

/// Reverts the corruption on a server that is about to start, if its log can no longer identify the lost
/// data.
pub(in crate::servers) fn check_log_before_start(hosts: &mut Hosts, at: usize) {
    let host = &hosts[at];
    let disk = host.machine.disk();
    if !matches!(host.directory, Directory::Corrupt(_))
        && !disk.corrupt_files().is_empty()
        && let Ok(intact) = read_log(&uncorrupted(&disk))
        && !read_log(&disk).is_ok_and(|log| promises(&log) == promises(&intact))
    {
        undo_corruption(hosts, at, "both copies of a record are lost");
    }
}

fn undo_corruption(hosts: &mut Hosts, at: usize, reason: &str) {
    let disk = hosts[at].machine.disk();
    if disk.corrupt_files().is_empty() {
        return;
    }
    hosts.context.note(format!("reverting the corruption on {} because {reason}", names::server(at)));
    hosts.context.count(Count::CorruptionUndone);
    if hosts[at].running.is_some() {
        hosts.crash(at, PowerLoss::None, RESTART_AFTER);
        hosts.disturb();
    }
    disk.undo_corruption();
}

/// Waits until no entry or snapshot is corrupt. All servers must be running, with no active faults.
pub(in crate::servers) fn await_repairs(cluster: &mut ServerCluster) -> Step {
    // A server may have been killed between rewriting a record and fsyncing it. After a restart it sees no
    // corruption and leaves the page unsynced, so simulate the kernel's writeback.
    for (at, _) in cluster.repairs.corrupt.iter().filter(|(_, item)| *item == Item::Copy) {
        let disk = cluster.hosts[*at].machine.disk();
        for path in &disk.corrupt_files() {
            let _ignored = disk.write_back(path);
        }
    }
    cluster.repairs.check_copies(&mut cluster.hosts);
    cluster.expect(|cluster| match cluster.repairs.corrupt.first() {
        Some((at, item)) => Some(format!("{} has not repaired {item:?}", names::server(*at))),
        None => cluster.why_unsettled(),
    })
}

/// Skips an action that destroys a server's data, unless all other copies are intact.
pub(in crate::servers) fn require_no_corruption(cluster: &mut ServerCluster) -> Step {
    cluster.repairs.check_copies(&mut cluster.hosts);
    let is_repaired = cluster.run_until(5 * CHECK_INTERVAL, |cluster| cluster.repairs.corrupt.is_empty())?;
    require(is_repaired, "other servers may need its data for their repairs")
}

/// Restarts all servers whose disks were corrupted. Checks that their repairs are durable, and that they have
/// repaired the small files at the top level of the data directory.
pub(super) fn check_repairs_last(cluster: &mut ServerCluster) -> Step {
    let corrupt = |host: &Host| {
        let is_member = host.is_wanted && matches!(host.directory, Directory::Of(_));
        if is_member { host.machine.disk().corrupt_files() } else { Vec::new() }
    };
    let mut hosts = cluster.hosts.wanted();
    hosts.retain(|at| cluster.repairs.hit.contains(at) || !corrupt(&cluster.hosts[*at]).is_empty());
    if hosts.is_empty() {
        return Ok(());
    }
    for &at in &hosts {
        let is_member = matches!(cluster.hosts[at].directory, Directory::Of(_));
        let log = read_log(&cluster.hosts[at].machine.disk());
        if is_member && let Err(error) = log {
            return Err(cluster.context.violate(
                0,
                REPAIR,
                format!("{} would not start after its repairs: {error}", names::server(at)),
            ));
        }
        cluster.hosts.crash(at, PowerLoss::Whole, RESTART_AFTER);
        cluster.context.count(Count::RestartsAfterRepairs);
    }
    cluster.hosts.disturb();
    cluster.heal()?;
    // Servers ignore a corrupt record in the `applying` file, so it need not be repaired.
    let is_left = |path: &PathBuf| is_small_file(path) && !path.ends_with("applying");
    for &at in &hosts {
        if let Some(path) = corrupt(&cluster.hosts[at]).into_iter().find(is_left) {
            let message = format!("{} on {} is still corrupt", path.display(), names::server(at));
            return Err(cluster.context.violate(0, REPAIR, message));
        }
    }
    Ok(())
}

/// Returns a copy of a disk with the injected corruption reverted.
fn uncorrupted(disk: &SimulatedFileSystem) -> SimulatedFileSystem {
    let copy = disk.fork(0);
    copy.undo_corruption();
    copy
}
