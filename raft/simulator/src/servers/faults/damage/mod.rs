//! Damages the files of servers, which must repair them without an operator as long as an intact copy of each committed
//! entry exists.
//!
//! Each defect is first tried on a copy of the disk, and is left out if it would destroy the last intact copy, or both
//! copies of a record. A later fault may still do that: a server with the last copy is removed, or a power failure tears a write
//! next to a damaged page. Then the damage is taken back, and the simulation goes on.
//!
//! | file | |
//! |---|---|
//! | `places` | chooses a defect |
//! | `copies` | what the disks have, and whether that is enough |
//! | `last_copy` | scenarios in which no server that runs has an intact copy of an entry |

pub(super) mod copies;
mod last_copy;
pub(super) mod places;

use std::{collections::BTreeSet, path::PathBuf, time::Duration};

use self::{
    copies::{Copies, Item, find, promises, read_log, read_log_with},
    places::{Defect, Kind, is_small_file},
};
use crate::{
    counts::Count,
    disk::{SimulatedFileSystem, Unsynced},
    plan::{Corruption, PowerLoss, Target},
    random::Random,
    servers::{
        ServerCluster, Step,
        hosts::{Directory, Host, RESTART_AFTER},
        program::Status,
        require,
    },
};

const REPAIR: &str = "repair of damaged data";

/// The interval at which the disks are read, while there is damage.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// If all servers have run for this long without any fault, none of them may still wait for a repair before it starts.
const REPAIR_MAX: Duration = Duration::from_secs(15);

/// How many defects are tried for each one that a plan asks for.
const ATTEMPTS: u32 = 4;

/// What the simulation knows about the repairs.
#[derive(Default)]
pub(in crate::servers) struct Repairs {
    /// When the disks are read next. `None` if no damage was found last time.
    check_at: Option<Duration>,
    /// What was damaged at that time.
    damaged: BTreeSet<(usize, Item)>,
    /// The last time at which a server was down, or may have been unable to reach another one.
    incomplete_at: Duration,
    /// The hosts whose removal has taken effect on some server, although their operators are not done yet.
    removed: BTreeSet<usize>,
    /// The hosts that had damage, and have to show that they start again.
    hit: BTreeSet<usize>,
    /// Whether a scenario has damaged the last copy of an entry on purpose.
    is_loss_intended: bool,
}

impl ServerCluster {
    pub(super) fn corrupt(&mut self, group: usize, corruption: &Corruption) -> Step {
        match *corruption {
            Corruption::Scattered { ref targets, places, choice, crash, down } => {
                self.scatter_damage(group, targets, places, choice, crash.map(|power| (power, down)))
            }
            Corruption::AllCopies { choice, are_running } => {
                self.while_idle(|cluster| cluster.damage_all_copies(group, choice, are_running))
            }
            Corruption::BothZones { target, choice } => {
                self.while_idle(|cluster| cluster.damage_both_zones(group, target, choice))
            }
            Corruption::LastWrite { target, choice, idle } => {
                self.while_idle(|cluster| cluster.damage_last_write(group, target, choice, idle))
            }
        }?;
        self.network.is_unreliable = true;
        Ok(())
    }

    fn scatter_damage(
        &mut self,
        group: usize,
        targets: &[Target],
        places: u32,
        choice: u64,
        crash: Option<(PowerLoss, Duration)>,
    ) -> Step {
        if !self.was_settled || self.lost_data_at.is_some() {
            self.await_settled()?;
        }
        let hosts =
            targets.iter().map(|target| self.resolve(group, *target)).collect::<Step<BTreeSet<_>>>()?;
        // The end of these logs is whole: no write is torn.
        let is_whole = |host: &Host| {
            let since =
                host.running.as_ref().filter(|_| host.status().is_some()).map(|running| running.since);
            since.is_some_and(|since| since + 2 * CHECK_INTERVAL < self.now()) && !host.has_disk_fault()
        };
        let mut whole: Vec<_> = hosts.iter().copied().filter(|at| is_whole(&self.hosts[*at])).collect();
        if let Some((power, down)) = crash {
            whole.retain(|_| power == PowerLoss::None);
            hosts.iter().for_each(|at| self.crash(*at, power, down));
        }
        self.disturb();
        let (mut copies, mut random) = (self.copies(), Random::new(choice, "defects"));
        // Half of the time, the same entry is hit on all these servers, as far as the cluster must survive that.
        let replicas: Vec<_> = copies.logs.values().flat_map(|log| &log.groups).collect();
        let common =
            random.pick(&replicas).and_then(|(id, replica)| Some((**id, random.pick(&replica.entries)?.id)));
        let common = common.filter(|_| random.per_mille(500));
        for at in hosts {
            let (mut left, mut common) = (places, common);
            for _ in 0..places * ATTEMPTS {
                let Some(log) = copies.logs.get(&at).filter(|_| left > 0) else { break };
                let aimed = common.take().and_then(|(group, id)| {
                    Defect::in_entry(find(log.groups.get(&group)?, id)?, &mut random)
                });
                if let Some(defect) =
                    aimed.or_else(|| Defect::choose(&self.hosts[at].machine.disk(), log, &mut random))
                    && self.is_survivable(at, &defect, &mut copies, whole.contains(&at))?
                {
                    self.apply_defect(at, &defect);
                    left -= 1;
                }
            }
        }
        self.check_copies();
        Ok(())
    }

    /// Returns whether the cluster must survive a defect, and if so, records it in `copies`.
    fn is_survivable(&self, at: usize, defect: &Defect, copies: &mut Copies, is_whole: bool) -> Step<bool> {
        let (disk, before) = (self.hosts[at].machine.disk().fork(0), copies.lost());
        let is_first = !disk.damaged_files().contains(&defect.path);
        if is_small_file(&defect.path) {
            return Ok(is_first);
        }
        let (Ok(()), Ok(intact), Ok(_)) =
            (disk.write_back(&defect.path), read_log(&disk), defect.apply(&disk))
        else {
            return Ok(false);
        };
        // The defect may be in a segment whose name is not durable yet, which a server that was only killed still finds.
        let log = match read_log_with(&disk, Unsynced::Kept).and_then(|_| read_log(&disk)) {
            Ok(log) if promises(&log) == promises(&intact) => log,
            read if is_first && is_whole && (read.is_ok() || !defect.spans_zones(&disk)) => {
                let (before, after) = (promises(&intact), read.as_ref().map(promises));
                let message =
                    format!("{defect:?} alone changes the log of m{} from {before:?} to {after:?}", at + 1);
                return Err(self.violate(0, REPAIR, message));
            }
            Ok(_) | Err(_) => return Ok(false),
        };
        copies.logs.insert(at, log);
        let is_survivable = copies.lost().is_subset(&before);
        if !is_survivable {
            copies.logs.extend(read_log(&self.hosts[at].machine.disk()).map(|log| (at, log)));
        }
        Ok(is_survivable)
    }

    fn apply_defect(&mut self, at: usize, defect: &Defect) {
        let host = &mut self.hosts[at];
        if let Ok(count) = defect.apply(&host.machine.disk()) {
            host.disk_history.has_bad_block |= defect.kind == Kind::Unreadable && host.running.is_some();
            self.context.note(format!("m{}: {defect:?}", at + 1));
            self.context.count(count);
            self.repairs.hit.insert(at);
        }
    }

    /// Reads the logs of the members.
    fn copies(&self) -> Copies {
        self.copies_on(SimulatedFileSystem::clone)
    }

    fn copies_on(&self, disk: impl Fn(&SimulatedFileSystem) -> SimulatedFileSystem) -> Copies {
        let is_member = |at: &usize| matches!(self.hosts[*at].directory, Directory::Of(_));
        let log = |at: usize| Some((at, read_log(&disk(&self.hosts[at].machine.disk())).ok()?));
        let logs = self.wanted().into_iter().filter(is_member).filter_map(log).collect();
        let voters = if self.is_reconfiguring { Vec::new() } else { self.voters() };
        Copies { logs, voters, removed: self.repairs.removed.clone() }
    }

    pub(in crate::servers) fn tick_repairs(&mut self) {
        let is_down = |host: &Host| host.is_wanted && host.running.is_none();
        if self.hosts.iter().any(is_down) || !self.is_without_faults() || self.network.has_foreign_servers() {
            self.repairs.incomplete_at = self.now();
        }
        let is_removed = |at: &usize| {
            let Directory::Of(node) = self.hosts[*at].directory else { return false };
            let is_listed =
                |status: &Status| status.voters.contains(&node) || status.learners.contains(&node);
            self.operators.is_removing(*at)
                && (self.repairs.removed.contains(at)
                    || self.statuses().any(|status| status.is_voter() && !is_listed(&status)))
        };
        self.repairs.removed = (0..self.hosts.len()).filter(is_removed).collect();
        if self.repairs.check_at.is_some_and(|at| at <= self.now()) {
            self.check_copies();
        }
    }

    /// Finds out what is damaged now. If the damage has taken the last copy of something, takes it back.
    fn check_copies(&mut self) {
        let copies = self.copies();
        let (damaged, lost) = (copies.damaged(), copies.lost());
        for (at, item) in self.repairs.damaged.difference(&damaged) {
            self.context.note(format!("m{} no longer has damage in {item:?}", at + 1));
        }
        for (at, item) in damaged.difference(&self.repairs.damaged) {
            self.context.note(format!("m{} has damage in {item:?}", at + 1));
            match item {
                Item::Entry(..) => self.context.count(Count::EntriesDamaged),
                Item::Snapshot(..) => self.context.count(Count::SnapshotsDamaged),
                Item::Copy => {}
            }
        }
        self.repairs.check_at = (!damaged.is_empty()).then(|| self.now() + CHECK_INTERVAL);
        self.repairs.damaged = damaged;
        // The entries of a torn write are lost without any damage, and the servers must cope with that.
        if !lost.is_empty() {
            for (at, item) in lost.difference(&self.copies_on(undamaged).lost()) {
                self.undo_damage(*at, &format!("no server has {item:?} intact"));
            }
        }
    }

    /// Takes back the damage on a server that is about to start, if its log cannot tell any more what the damaged places held.
    pub(in crate::servers) fn check_log_before_start(&mut self, at: usize) {
        let (host, disk) = (&self.hosts[at], self.hosts[at].machine.disk());
        if !matches!(host.directory, Directory::Damaged(_))
            && !disk.damaged_files().is_empty()
            && let Ok(intact) = read_log(&undamaged(&disk))
            && !read_log(&disk).is_ok_and(|log| promises(&log) == promises(&intact))
        {
            self.undo_damage(at, "both copies of a record are lost");
        }
    }

    fn undo_damage(&mut self, at: usize, reason: &str) {
        let disk = self.hosts[at].machine.disk();
        if disk.damaged_files().is_empty() {
            return;
        }
        self.context.note(format!("the damage on m{} is taken back, because {reason}", at + 1));
        self.context.count(Count::DamageUndone);
        if self.hosts[at].running.is_some() {
            self.crash(at, PowerLoss::None, RESTART_AFTER);
            self.disturb();
        }
        disk.undo_damage();
    }

    /// Waits until no entry or snapshot is damaged. All servers must be running, without faults.
    pub(in crate::servers) fn await_repairs(&mut self) -> Step {
        self.check_copies();
        self.expect(|cluster| {
            let damaged = cluster.repairs.damaged.first();
            let damaged = damaged.map(|(at, item)| format!("m{} has not repaired {item:?}", at + 1));
            damaged.or_else(|| cluster.why_unsettled())
        })
    }

    /// Skips an action that takes a server's data away, unless all other copies are intact.
    pub(super) fn require_no_damage(&mut self) -> Step {
        self.check_copies();
        let is_repaired = self.run_until(5 * CHECK_INTERVAL, |cluster| cluster.repairs.damaged.is_empty())?;
        require(is_repaired, "other servers may need its data for their repairs")
    }

    /// Returns whether another server has damage or a torn write that it cannot repair without this one.
    pub(super) fn is_needed_for_repair(&self, at: usize) -> bool {
        let mut copies = Copies { voters: Vec::new(), ..self.copies() };
        copies.logs.remove(&at);
        !copies.lost().is_empty()
    }

    /// Returns whether a server may have waited in vain for a repair until now.
    pub(in crate::servers) fn may_wait_for_repair(&self) -> bool {
        self.repairs.is_loss_intended || self.now() < self.repairs.incomplete_at + REPAIR_MAX
    }

    /// Starts all servers again that had damage. They must find their repairs, and must restore their small files.
    pub(in crate::servers) fn check_repairs_last(&mut self) -> Step {
        let damaged = |host: &Host| {
            let is_member = host.is_wanted && matches!(host.directory, Directory::Of(_));
            if is_member { host.machine.disk().damaged_files() } else { Vec::new() }
        };
        let mut hosts = self.wanted();
        hosts.retain(|at| self.repairs.hit.contains(at) || !damaged(&self.hosts[*at]).is_empty());
        if hosts.is_empty() {
            return Ok(());
        }
        for &at in &hosts {
            let is_member = matches!(self.hosts[at].directory, Directory::Of(_));
            if let Some(error) = read_log(&self.hosts[at].machine.disk()).err().filter(|_| is_member) {
                return Err(self.violate(
                    0,
                    REPAIR,
                    format!("m{} would not start after its repairs: {error}", at + 1),
                ));
            }
            self.crash(at, PowerLoss::Whole, RESTART_AFTER);
            self.context.count(Count::RestartsAfterRepairs);
        }
        self.disturb();
        self.heal()?;
        // A damaged record in `applying` is ignored.
        let is_left = |path: &PathBuf| is_small_file(path) && !path.ends_with("applying");
        let left =
            hosts.iter().find_map(|at| Some((at, damaged(&self.hosts[*at]).into_iter().find(is_left)?)));
        left.map_or(Ok(()), |(at, path)| {
            Err(self.violate(0, REPAIR, format!("{} on m{} is still damaged", path.display(), at + 1)))
        })
    }
}

/// Returns a copy of a disk without its damage.
fn undamaged(disk: &SimulatedFileSystem) -> SimulatedFileSystem {
    let copy = disk.fork(0);
    copy.undo_damage();
    copy
}
