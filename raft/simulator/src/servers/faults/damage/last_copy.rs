//! Scenarios in which no server that runs has an intact copy of a committed entry.

use std::time::Duration;

use quorate::{EntryId, GroupId};

use super::{
    REPAIR,
    copies::{Item, find, promises, read_log},
    places::Defect,
};
use crate::{
    counts::Count,
    plan::{PowerLoss, Target},
    random::Random,
    servers::{Abort, ServerCluster, Step, clients::Caller, hosts::RESTART_AFTER, require, workload},
};

/// The time in which an idle log confirms its last write, with a margin for slow syncs.
const CONFIRMATION: Duration = Duration::from_millis(750);

/// How long a group must wait. That is enough for several elections.
const WAIT: Duration = Duration::from_secs(6);

impl ServerCluster {
    /// Damages a committed entry on all servers.
    pub(super) fn damage_all_copies(&mut self, group: usize, choice: u64, are_running: bool) -> Step {
        let (id, mut random) = (self.prepare_scenario(group)?, Random::new(choice, "defects"));
        let entry = self.commit_entry(group, id, &self.wanted())?;
        self.run_for(CONFIRMATION)?;
        let defects = self.defects_in(id, entry, &self.wanted(), &mut random)?;
        if are_running {
            for (at, defect) in &defects {
                self.apply_defect(*at, defect);
            }
            self.await_replacement(id, entry)?;
            return self.heal();
        }
        self.wanted().into_iter().for_each(|at| self.crash(at, PowerLoss::None, RESTART_AFTER));
        self.expect_wait(group, entry, &defects)?;
        // One copy can be read again.
        let (at, _) = defects[random.index(defects.len())];
        self.crash(at, PowerLoss::None, RESTART_AFTER);
        self.hosts[at].machine.disk().undo_damage();
        self.finish_scenario()
    }

    /// Lets a bare majority commit an entry, and damages it on all of these servers except for one, which starts last.
    pub(super) fn damage_last_write(
        &mut self,
        group: usize,
        target: Target,
        choice: u64,
        idle: Duration,
    ) -> Step {
        let (id, mut random) = (self.prepare_scenario(group)?, Random::new(choice, "defects"));
        let (first, mut voters) = (self.resolve(group, target)?, self.replica_hosts(group));
        voters.retain(|at| !self.hosts[*at].options.is_learner);
        voters.sort_by_key(|at| *at != first);
        require(voters.len() >= 3, "the group has too few servers")?;
        let (majority, minority) = voters.split_at(voters.len() / 2 + 1);
        let absent = [minority, &self.learners()].concat();
        require(self.groups_with_majority(&absent).contains(&0), "the main group needs these servers")?;
        absent.iter().for_each(|at| self.keep_down(*at, PowerLoss::None));
        let defects = self.commit_entry(group, id, majority).and_then(|entry| {
            self.run_for(idle)?;
            Ok((entry, self.defects_in(id, entry, &majority[1..], &mut random)?))
        });
        if let Ok((entry, defects)) = &defects {
            self.wanted().into_iter().for_each(|at| self.crash(at, PowerLoss::None, RESTART_AFTER));
            self.keep_down(majority[0], PowerLoss::None);
            self.expect_wait(group, *entry, defects)?;
        }
        if !matches!(defects, Err(Abort::Violated)) {
            self.finish_scenario()?;
        }
        defects.map(drop)
    }

    /// Damages both copies of some records on a running server. It must notice that, and be able to start again afterwards.
    pub(super) fn damage_both_zones(&mut self, group: usize, target: Target, choice: u64) -> Step {
        self.prepare_scenario(group)?;
        self.require_no_damage()?;
        let at = self.resolve(group, target)?;
        let disk = self.hosts[at].machine.disk();
        let log = read_log(&disk).map_err(|_| Abort::Skipped("it has no log"))?;
        let mut copies = self.copies();
        let groups = copies.logs.get_mut(&at).into_iter().flat_map(|log| log.groups.values_mut());
        groups.flat_map(|group| &mut group.entries).for_each(|entry| entry.place = None);
        require(copies.lost().is_empty(), "it has the only copy of an entry")?;
        self.apply_defect(at, &Defect::in_both_zones(&log, &mut Random::new(choice, "defects")));
        for _ in 0..30 {
            self.run_for(Duration::from_secs(1))?;
            if read_log(&disk).is_ok() {
                self.context.count(Count::LogsEvacuated);
                self.await_repairs()?;
                self.crash(at, PowerLoss::Whole, RESTART_AFTER);
                return self.finish_scenario();
            }
        }
        Err(self.violate(0, REPAIR, format!("m{} runs with a log from which it could not start", at + 1)))
    }

    /// Ends all faults, and returns the id of the group.
    fn prepare_scenario(&mut self, group: usize) -> Step<GroupId> {
        require(!workload::exists(), "a user's state has other commands")?;
        self.heal()?;
        require(self.copies().logs.len() == self.wanted().len(), "a directory may be beyond repair")?;
        let id = if group == 0 { Some(GroupId::MAIN) } else { self.context.lock().groups[group].id };
        id.filter(|_| self.wanted_groups().contains(&group)).ok_or(Abort::Skipped("there is no such group"))
    }

    fn finish_scenario(&mut self) -> Step {
        self.repairs.is_loss_intended = false;
        self.disturb();
        self.heal()?;
        self.converge()
    }

    /// Commits a command, and returns the last entry that all replicas on these hosts have after that.
    fn commit_entry(&mut self, group: usize, id: GroupId, hosts: &[usize]) -> Step<EntryId> {
        self.run_one_shot(group, "a command", Caller::append)?;
        self.run_for(Duration::from_millis(200))?;
        let copies = self.copies();
        let replicas: Vec<_> = copies.replicas(id).filter(|(at, _)| hosts.contains(at)).collect();
        let is_everywhere =
            |entry: &EntryId| replicas.iter().all(|(_, replica)| find(replica, *entry).is_some());
        let entries = replicas.iter().take(1).flat_map(|(_, replica)| replica.entries.iter().rev());
        entries.map(|entry| entry.id).find(is_everywhere).ok_or(Abort::Skipped("the entry is compacted"))
    }

    /// Chooses defects that destroy an entry on these hosts, so that only the other hosts can have it.
    fn defects_in(
        &self,
        group: GroupId,
        entry: EntryId,
        hosts: &[usize],
        random: &mut Random,
    ) -> Step<Vec<(usize, Defect)>> {
        let (copies, mut defects) = (self.copies(), Vec::new());
        for (at, replica) in copies.replicas(group).filter(|(at, _)| hosts.contains(at)) {
            let defect = find(replica, entry).and_then(|entry| Defect::in_entry(entry, random));
            let defect = defect.filter(|_| replica.snapshot.index < entry.index);
            let (defect, disk) = (
                defect.ok_or(Abort::Skipped("a snapshot has the entry"))?,
                self.hosts[at].machine.disk().fork(0),
            );
            let log = defect.apply(&disk).ok().and_then(|_| read_log(&disk).ok());
            let log = log.filter(|log| promises(log) == promises(&copies.logs[&at]));
            let log = log.ok_or(Abort::Skipped("the record of the entry is damaged too"))?;
            let is_hit = find(&log.groups[&group], entry).is_some_and(|entry| entry.place.is_none());
            require(is_hit, "the page has only zeros of the entry")?;
            // If another server has the entry, it may be unconfirmed here. Later entries may be on no other server.
            let mut unconfirmed =
                log.groups.iter().flat_map(|(id, it)| it.unconfirmed.iter().map(|index| (*id, *index)));
            require(
                unconfirmed.all(|other| other == (group, entry.index)),
                "the page has a write that may be discarded",
            )?;
            defects.push((at, defect));
        }
        Ok(defects)
    }

    /// Waits until no running server needs a damaged entry any more.
    fn await_replacement(&mut self, group: GroupId, entry: EntryId) -> Step {
        let bad_blocks =
            |cluster: &Self| cluster.hosts.iter().filter(|host| host.disk_history.has_bad_block).count();
        let bad_blocks_before = bad_blocks(self);
        for _ in 0..30 {
            self.run_for(Duration::from_secs(1))?;
            if self.copies().lost().iter().all(|(_, item)| *item != Item::Entry(group, entry)) {
                self.context.count(Count::AllCopiesReplaced);
                return Ok(());
            }
            let has_restarted = bad_blocks(self) < bad_blocks_before;
            if has_restarted || self.wanted().into_iter().any(|at| self.hosts[at].status().is_none()) {
                // A write to a bad block has stopped a server, so its memory is gone, and the last copy with it.
                self.check_copies();
                return Ok(());
            }
        }
        Err(self.violate(0, REPAIR, format!("no running server has replaced entry {entry} of {group}")))
    }

    /// Damages servers that are down. After their start, the group must not answer, and each of them must say why.
    fn expect_wait(&mut self, group: usize, entry: EntryId, defects: &[(usize, Defect)]) -> Step {
        self.disturb();
        self.repairs.is_loss_intended = true;
        self.context.lock().damage_warnings.clear();
        for (at, defect) in defects {
            self.apply_defect(*at, defect);
        }
        let program = self.start_one_shot(group, self.contact_addresses(), Caller::append);
        self.run_for(WAIT)?;
        let is_answered = program.is_finished();
        program.kill();
        if is_answered {
            return Err(self.violate(group, REPAIR, format!("a command is answered without entry {entry}")));
        }
        for (at, _) in defects {
            let host = self.hosts[*at].machine.host();
            let is_silent = {
                let shared = self.context.lock();
                !shared.damage_warnings.contains(&host) && !shared.blocked_logs.contains(&host)
            };
            if is_silent {
                return Err(self.violate(group, REPAIR, format!("m{} does not say what is missing", at + 1)));
            }
        }
        self.context.count(Count::WaitsForCopy);
        Ok(())
    }
}
