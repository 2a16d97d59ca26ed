//! Tracks the repair of corrupt data, and reverts injected corruption that has become unrecoverable.

use std::{collections::BTreeSet, time::Duration};

use quorate::server::ServerError;

use super::{
    copies::{Copies, Item, promises, read_log},
    places::{Defect, Kind},
};
use crate::{
    context::{Context, names},
    counts::Count,
    disk::SimulatedFileSystem,
    plan::PowerLoss,
    servers::{
        hosts::{Directory, Host, Hosts, RESTART_AFTER},
        program::{Exit, Status},
    },
};

pub const REPAIR: &str = "repair of corrupt data";

/// The interval between disk scans while corruption exists.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The time limit for repairs that block a server's startup, provided that all servers run without faults.
const REPAIR_MAX: Duration = Duration::from_secs(15);

/// Tracks injected corruption and its repair.
pub struct Repairs {
    context: Context,
    /// The time of the next disk scan, or `None` if the last scan found no corruption.
    check_at: Option<Duration>,
    /// The corrupt items found by the last scan.
    pub(crate) corrupt: BTreeSet<(usize, Item)>,
    /// The last time at which a repair may have been impossible, because a server was down, unreachable or
    /// unable to provide a copy.
    incomplete_at: Duration,
    /// Like `incomplete_at`, but ignores servers without usable data, which restart continually until they
    /// can join.
    copies_incomplete_at: Duration,
    /// The hosts whose removal has taken effect on some server, although the operation has not completed.
    removed: BTreeSet<usize>,
    /// The hosts whose disks were corrupted. The final check verifies that they can restart.
    pub(crate) hit: BTreeSet<usize>,
    /// Whether a scenario deliberately corrupted the last copy of an entry.
    pub is_loss_intended: bool,
}

impl Repairs {
    pub(crate) fn new(context: &Context) -> Self {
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

    pub fn apply_defect(&mut self, hosts: &mut Hosts, at: usize, defect: &Defect) {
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
    pub fn copies(&self, hosts: &Hosts) -> Copies {
        self.copies_on(hosts, SimulatedFileSystem::clone)
    }

    fn copies_on(&self, hosts: &Hosts, disk: impl Fn(&SimulatedFileSystem) -> SimulatedFileSystem) -> Copies {
        let is_member = |at: &usize| matches!(hosts[*at].directory, Directory::Of(_));
        let log = |at: usize| Some((at, read_log(&disk(&hosts[at].machine.disk())).ok()?));
        let logs = hosts.wanted().into_iter().filter(is_member).filter_map(log).collect();
        let voters = if hosts.is_reconfiguring { Vec::new() } else { hosts.voters() };
        Copies { logs, voters, removed: self.removed.clone() }
    }

    /// `is_leaving` tells whether the operators are removing the server on a host.
    pub(crate) fn tick(&mut self, hosts: &mut Hosts, is_leaving: impl Fn(usize) -> bool) {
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
            is_leaving(*at)
                && (self.removed.contains(at)
                    || hosts.statuses().any(|status| status.is_voter() && !is_listed(&status)))
        };
        self.removed = (0..hosts.len()).filter(is_removed).collect();
        if self.check_at.is_some_and(|at| at <= self.context.now()) {
            self.check_copies(hosts);
        }
    }

    /// Scans the disks, and reverts injected corruption that destroyed the last copy of an item.
    pub fn check_copies(&mut self, hosts: &mut Hosts) {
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
    pub(crate) fn needs(&self, hosts: &Hosts, at: usize) -> bool {
        let mut copies = Copies { voters: Vec::new(), ..self.copies(hosts) };
        copies.logs.remove(&at);
        !copies.lost().is_empty()
    }

    /// Returns whether a server may legitimately still be waiting for a repair.
    pub(crate) fn may_wait(&self) -> bool {
        self.is_loss_intended || self.context.now() < self.incomplete_at + REPAIR_MAX
    }

    /// Returns whether a repair is deadlocked: a server with a torn write waits for a voter that has lost its
    /// data, and replacing that voter requires the waiting server. The guide prescribes manual recovery for
    /// this case.
    pub(crate) fn waits_for_lost_voter(&self, hosts: &Hosts, exit: &Exit) -> bool {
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
pub(crate) fn check_log_before_start(hosts: &mut Hosts, at: usize) {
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

/// Returns a copy of a disk with the injected corruption reverted.
fn uncorrupted(disk: &SimulatedFileSystem) -> SimulatedFileSystem {
    let copy = disk.fork(0);
    copy.undo_corruption();
    copy
}
