//! Disasters that a cluster does not survive. The operators create a new one from the remaining disks or from a backup,
//! as the guide's page on recovery says.

use std::{
    collections::BTreeSet,
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use quorate::{
    GroupId,
    recovery::{self, Choice, DataDirReport, Plan, RecoveryError},
    storage::{FileSystem as _, OpenMode},
};

use super::directories::{after_power_failure, damaged};
use crate::{
    counts::Count,
    disk::SimulatedFileSystem,
    os,
    plan::{AdminOp, PowerLoss, Target, Via},
    servers::{
        Abort, ServerCluster, Step,
        api::{self, Bootstrap, DIRECTORY},
        clients::{Caller, OneShot},
        history::History,
        hosts::{Directory, Host, RESTART_AFTER},
        ledger::Command,
        require,
        shared::Context,
        shared::ProbeKind,
        workload,
    },
};

const RECOVERY: &str = "recovery from a disaster";

/// The path of a backup on the machine on which it is restored.
const BACKUP: &str = "/backup";

/// The directory of a server of an earlier cluster that comes back.
const OLD: &str = "/earlier";

/// How long servers of an earlier cluster run before the new one starts, if they come back first.
const HEAD_START: Duration = Duration::from_secs(2);

/// How long a leader is cut off before a disaster, unless another one is elected earlier.
const ELECTION_MAX: Duration = Duration::from_secs(5);

/// A backup that was reported as done.
#[derive(Clone)]
pub(in crate::servers) struct Backup {
    pub(in crate::servers) file: Vec<u8>,
    pub(in crate::servers) began: Duration,
    /// What clients had seen of each group when it began.
    pub(in crate::servers) histories: Vec<History>,
    /// Its cluster, and the predecessors of that.
    pub(in crate::servers) clusters: BTreeSet<u64>,
}

/// The disk of a server that has stopped, by the index of its host.
type OldDisk = (usize, SimulatedFileSystem);

/// Whose committed entries a recovered cluster must contain.
#[derive(Clone, Copy)]
enum Promise {
    /// The plan has no loss, so damaged survivors count too.
    AllSurvivors,
    /// The operators have accepted a loss.
    IntactSurvivors,
    /// The operators have accepted a loss, and the other survivors had damage that was not repaired yet.
    Nothing,
}

impl ServerCluster {
    /// Stops all servers, loses the disks of some, and recovers a cluster from the others.
    pub(super) fn lose_disks(&mut self, target: Target, lost: &[u64], damage: Option<u64>) -> Step {
        if !self.was_settled {
            self.await_settled()?;
        }
        let mut survivors = self.wanted();
        survivors
            .retain(|at| !lost.contains(&(*at as u64 + 1)) && self.hosts[*at].directory != Directory::New);
        let is_intact = |at: &usize| {
            self.hosts[*at].is_established && matches!(self.hosts[*at].directory, Directory::Of(_))
        };
        let mut intact: Vec<_> = survivors.iter().copied().filter(is_intact).collect();
        let hit = damage
            .filter(|_| intact.len() > 1)
            .map(|choice| (intact.remove(self.random.index(intact.len())), choice));
        // A voter that was removed a moment ago, or has not written anything yet, may not be enough.
        require(intact.iter().any(|at| !self.operators.is_removing(*at)), "nothing would survive")?;
        let all: Vec<_> = intact.iter().copied().chain(hit.map(|(at, _)| at)).collect();
        let [of_all, of_intact, of_none] = [&all[..], &intact[..], &[]].map(|hosts| {
            (0..=self.context.plan.groups.len()).map(|group| self.surviving_history(group, hosts)).collect()
        });
        let first = self.resolve(0, target)?;
        let mut disks = self.stop_all(&survivors);
        let old = disks.iter().filter(|(at, _)| intact.contains(at)).cloned().collect();
        if let Some((at, choice)) = hit
            && let Some((_, disk)) = disks.iter_mut().find(|(other, _)| *other == at)
            && let Ok((copy, damage)) = damaged(disk, choice)
        {
            self.context.note(format!("m{}: {damage:?}", at + 1));
            self.context.count(Count::DirectoriesDamaged);
            *disk = copy;
        }
        let promise =
            self.recover(first, &disks, &intact).map_err(|error| self.violate(0, RECOVERY, error))?;
        let histories = match promise {
            Promise::AllSurvivors => of_all,
            Promise::IntactSurvivors => of_intact,
            Promise::Nothing => of_none,
        };
        self.context.count(Count::Disasters);
        let clusters = {
            let shared = self.context.lock();
            shared.predecessors.iter().copied().chain(shared.cluster).collect()
        };
        self.continue_on(first, histories, clusters, old)
    }

    /// Cuts the leader off while new clients connect to it, and waits for the next one. So the longest log is not the
    /// most recent one. Returns the number of the old leader's machine.
    pub(super) fn depose_leader(&mut self) -> Step<Option<u64>> {
        self.heal()?;
        let Some(old) = self.leader_of(0).filter(|_| self.voters().len() >= 3) else { return Ok(None) };
        self.isolate(old, ELECTION_MAX);
        self.disturb();
        self.while_idle(|cluster| {
            let programs = [(); 3]
                .map(|()| cluster.start_one_shot(0, vec![cluster.hosts[old].address()], Caller::append));
            cluster.run_for(Duration::from_millis(300))?;
            programs.into_iter().for_each(OneShot::kill);
            let leads = |at: usize, host: &Host| {
                at != old && host.status().is_some_and(|status| status.leader == Some(status.node))
            };
            cluster
                .run_until(ELECTION_MAX, |cluster| {
                    cluster.hosts.iter().enumerate().any(|(at, host)| leads(at, host))
                })
                .map(drop)
        })?;
        Ok(Some(old as u64 + 1))
    }

    /// Stops all servers, and restores a backup.
    pub(super) fn restore_backup(&mut self, target: Target) -> Step {
        self.run_until(Duration::from_secs(5), |cluster| !cluster.operators.backups.is_empty())?;
        let backup =
            self.random.pick(&self.operators.backups).cloned().ok_or(Abort::Skipped("there is no backup"))?;
        if workload::exists() || self.random.per_mille(800) {
            return self.restore(target, backup);
        }
        // The clients only read. They have seen more than the new cluster contains, and must not wait for that.
        self.while_idle(|cluster| {
            cluster.heal()?;
            cluster.run_one_shot(0, "many commands", |caller| {
                let _calls: Vec<_> = (0..100).map(|_| caller.call_async()).collect();
                caller.append()
            })?;
            cluster.probe(ProbeKind::Read, vec![0])?;
            cluster.restore(target, backup)?;
            cluster.heal()?;
            cluster.probe(ProbeKind::Read, cluster.wanted_groups())?;
            cluster.network.is_unreliable = true;
            Ok(())
        })
    }

    /// Takes a backup and restores it, between the two commands of some clients. The new cluster does not know their
    /// sessions, and must not take them for those of its own new clients.
    pub(super) fn restore_fresh_backup(&mut self, target: Target) -> Step {
        self.heal()?;
        self.complete_operations(0, &[AdminOp::Backup], Via::Admin)?;
        let backup = self.operators.backups.last().cloned().ok_or(Abort::Skipped("there is no backup"))?;
        let start = |cluster: &Self, pause: Duration| {
            [(); 12].map(|()| {
                cluster.start_one_shot(0, cluster.contact_addresses(), move |caller| {
                    caller.append()?;
                    os::sleep(pause);
                    caller.append()
                })
            })
        };
        let earlier = start(self, 3 * HEAD_START);
        self.run_for(Duration::from_millis(500))?;
        self.restore(target, backup)?;
        let later = start(self, 3 * HEAD_START);
        self.run_for(4 * HEAD_START)?;
        earlier.into_iter().chain(later).for_each(OneShot::kill);
        Ok(())
    }

    fn restore(&mut self, target: Target, backup: Backup) -> Step {
        let (first, mut members) = (self.resolve(0, target)?, self.wanted());
        members.retain(|at| self.hosts[*at].is_established);
        let mut old = self.stop_all(&members);
        if workload::exists() {
            // A user's checks may assume that the operators have stopped the old servers for good.
            old.clear();
            self.start_clients();
            self.context.lock().cluster = None;
            workload::on_restore(backup.began);
        }
        let disk = SimulatedFileSystem::new(self.random.number());
        let restored =
            write(&disk, Path::new(BACKUP), &backup.file).map_err(|error| error.to_string()).and_then(|()| {
                self.run_tool(first, disk, || {
                    let restored =
                        quorate::backup::open(BACKUP).and_then(|backup| backup.restore(DIRECTORY, |_| ()));
                    restored.map_err(|error| error.to_string())
                })
            });
        restored.map_err(|error| self.violate(0, RECOVERY, error))?;
        self.context.count(Count::BackupsRestored);
        self.continue_on(first, backup.histories, backup.clusters, old)
    }

    /// Returns the part of a group's history that a cluster must contain if it is recovered from these hosts.
    fn surviving_history(&self, group: usize, intact: &[usize]) -> History {
        let state = self.context.lock().groups[group].clone();
        let servers = match self.statuses().find_map(|status| status.group(group).cloned()) {
            Some(overview) if state.is_wanted && !self.is_reconfiguring => overview.servers,
            _ if group == 0 => self.voters().into_iter().map(|at| self.hosts[at].address()).collect(),
            _ => return History::default(),
        };
        let replicas: Vec<_> =
            intact.iter().filter(|at| servers.contains(&self.hosts[**at].address())).collect();
        if !self.is_reconfiguring && 2 * replicas.len() >= servers.len() {
            // Every majority contains one of the survivors.
            return state.history.truncated(state.history.latest);
        }
        // A replica may apply an entry before it is durable on its own disk, but not a second before.
        let durable = replicas.into_iter().filter_map(|at| {
            let output = self.hosts[*at].running.as_ref()?.output.lock();
            let sample = output
                .samples
                .get(&group)?
                .get(2)
                .filter(|sample| sample.incarnation == state.incarnation)?;
            Some(sample.contents.view.position)
                .filter(|_| sample.contents.view.origin == state.history.origin)
        });
        state.history.truncated(durable.max().unwrap_or_default())
    }

    /// Cuts the power of all machines with servers, and returns the disks of some.
    fn stop_all(&mut self, kept: &[usize]) -> Vec<OldDisk> {
        self.end_network_faults();
        self.operators.abandon(|_| true);
        self.disturb();
        for at in 0..self.hosts.len() {
            self.crash(at, PowerLoss::Whole, Duration::ZERO);
        }
        kept.iter().map(|at| (*at, after_power_failure(&self.hosts[*at].machine.disk(), 0))).collect()
    }

    /// Copies the directories to a new disk of the host `first`, and creates the directory of its new server from them.
    fn recover(&mut self, first: usize, disks: &[OldDisk], intact: &[usize]) -> Result<Promise, String> {
        let new = SimulatedFileSystem::new(self.random.number());
        let mut places = Vec::new();
        for (at, disk) in disks {
            let place = PathBuf::from(format!("/old/m{}", at + 1));
            for path in disk.files() {
                let Ok(name) = path.strip_prefix(DIRECTORY) else { continue };
                let copied =
                    disk.contents(&path).and_then(|contents| write(&new, &place.join(name), &contents));
                copied.map_err(|error| error.to_string())?;
            }
            places.push((place, intact.contains(at)));
        }
        let context = self.context.clone();
        self.run_tool(first, new, move || run_recovery(&context, &places))
    }

    /// Gives a machine a disk, and runs an operator's program there. Then its power fails, so the result must be durable.
    fn run_tool<T: Send + 'static>(
        &mut self,
        at: usize,
        disk: SimulatedFileSystem,
        tool: impl FnOnce() -> Result<T, String> + Send + 'static,
    ) -> Result<T, String> {
        self.replace_disk(at, disk, Directory::New, Duration::ZERO);
        let result = self.hosts[at].machine.start_process("tool").spawn("main", tool).join();
        self.crash(at, PowerLoss::Whole, Duration::ZERO);
        result.unwrap_or_else(|| Err("the program was killed".to_owned()))
    }

    /// Starts the first server of a new cluster, and lets the others join it. Some or all of them first come back
    /// with their `old` disks, until their operators notice.
    fn continue_on(
        &mut self,
        first: usize,
        histories: Vec<History>,
        predecessors: BTreeSet<u64>,
        mut old: Vec<OldDisk>,
    ) -> Step {
        let (earlier, address) = (self.context.lock().cluster, self.hosts[first].address());
        self.begin_cluster();
        (self.lost_data_at, self.network.is_unreliable) = (None, true);
        self.hosts[first].options.is_learner = false;
        {
            let mut shared = self.context.lock();
            shared.predecessors = predecessors;
            shared.groups.iter_mut().zip(histories).for_each(|(state, history)| state.history = history);
        }
        for at in 0..self.hosts.len() {
            if at != first {
                let delay = self.random.duration(Duration::ZERO, 6 * RESTART_AFTER);
                self.empty(at, delay);
            }
            let host = &mut self.hosts[at];
            (host.was_member, host.copy, host.downtime) = (at == first, None, None);
            (host.options.bootstrap, host.options.takes_over) =
                (Bootstrap::Join(vec![address.clone()]), false);
        }
        old.retain(|(at, _)| *at != first);
        let is_early = self.random.per_mille(500);
        if is_early {
            // They come back before the new cluster starts, so their clients return to them.
            let chance = if self.random.per_mille(500) { 1_000 } else { 500 };
            for (at, disk) in old.drain(..) {
                if self.random.per_mille(chance) {
                    self.bring_back(at, &disk, 2 * HEAD_START);
                }
            }
            self.hosts[first].start_at = Some(self.now() + HEAD_START);
        }
        self.expect(|cluster| {
            cluster.context.lock().cluster.is_none().then(|| "the new cluster has not started".to_owned())
        })?;
        let is_known = {
            let shared = self.context.lock();
            shared.cluster == earlier || shared.cluster.is_some_and(|id| shared.predecessors.contains(&id))
        };
        if is_known {
            return Err(self.violate(0, RECOVERY, "the new cluster has the id of an earlier one".to_owned()));
        }
        for (at, disk) in old {
            if self.hosts[at].running.is_none() && self.random.per_mille(400) {
                self.bring_back(at, &disk, Duration::from_secs(1));
            }
        }
        self.run_for(if is_early { HEAD_START } else { Duration::ZERO })
    }

    /// Runs a server of the earlier cluster for `least` or a few seconds more. Its data are in a directory beside the new one.
    fn bring_back(&mut self, at: usize, disk: &SimulatedFileSystem, least: Duration) {
        self.context.note(format!("m{} comes back with its old data", at + 1));
        self.context.count(Count::OldServersReturned);
        let (context, host) = (self.context.clone(), &self.hosts[at]);
        let (new, options) =
            (host.machine.disk(), api::ServerOptions { is_latest: true, ..host.options.clone() });
        let process = host.machine.start_process("old server");
        for path in disk.files() {
            let Ok(name) = path.strip_prefix(DIRECTORY) else { continue };
            let _copied =
                disk.contents(&path).and_then(|contents| write(&new, &Path::new(OLD).join(name), &contents));
        }
        process.spawn("main", move || run_old_program(&context, at, &options));
        let end = self.now() + self.random.duration(least, Duration::from_secs(8));
        self.network.add_foreign_server(process, self.hosts[at].address(), end);
    }
}

/// Recovers a cluster from these directories. Each comes with whether it is expected to be intact.
fn run_recovery(context: &Context, places: &[(PathBuf, bool)]) -> Result<Promise, String> {
    let (mut all, mut intact) = (Vec::new(), Vec::new());
    for (place, is_intact) in places {
        let report = match recovery::inspect(place) {
            Err(RecoveryError::NoMember(_)) => continue,
            report => report.map_err(|error| error.to_string())?,
        };
        context.note(report.to_string());
        intact.extend(is_intact.then(|| report.clone()));
        all.push(report);
    }
    let logs = all.iter().flat_map(DataDirReport::groups).filter(|(group, _)| *group == GroupId::MAIN);
    let latest = logs.filter_map(|(_, log)| log.last()).max();
    let mut plan = Plan::of(all).map_err(|error| error.to_string())?;
    context.note(plan.to_string());
    let (main, mut promise) = (&plan.choices()[0], Promise::AllSurvivors);
    if !main.has_loss() && Some(main.last) < latest {
        return Err(format!(
            "the chosen log ends with {}, but the most recent one with {latest:?}",
            main.last
        ));
    }
    if plan.has_loss() {
        if !matches!(plan.execute(DIRECTORY, |_, _| ()), Err(RecoveryError::LossNotAccepted(_))) {
            return Err("a loss has not needed the operator's consent".to_owned());
        }
        let has_damage = intact
            .iter()
            .flat_map(DataDirReport::groups)
            .any(|(_, log)| log.damaged_entries().next().is_some() || log.is_snapshot_damaged());
        promise = if has_damage { Promise::Nothing } else { Promise::IntactSurvivors };
        // Damage may hide the proof that the last entries of an intact log belong to the most recent one. Operators who
        // see that the intact directories have more use only these.
        let is_kept = |other: &Choice| {
            plan.choices().iter().any(|own| own.group == other.group && own.last >= other.last)
        };
        if let Some(other) = Plan::of(intact).ok().filter(|other| !other.choices().iter().all(is_kept)) {
            context.note(other.to_string());
            plan = other;
        }
        plan = plan.accept_loss();
    }
    plan.execute(DIRECTORY, |_, _| ()).map(|()| promise).map_err(|error| error.to_string())
}

/// Runs a server of an earlier cluster, and sends commands to its named groups. The new cluster must not apply them.
fn run_old_program(context: &Context, at: usize, options: &api::ServerOptions) {
    let logger = context.logger(format!("the old m{}", at + 1));
    let Ok(server) = api::start_server(context, OLD, options, logger) else { return };
    let groups = 1..=context.plan.groups.len();
    let handles: Vec<_> =
        groups.filter_map(|group| Some((group, server.start_group(group, &[]).ok()?))).collect();
    loop {
        for (group, handle) in &handles {
            let number = {
                let mut shared = context.lock();
                shared.requests += 1;
                let number = shared.requests;
                shared.groups[*group].history.refused.insert(number);
                number
            };
            let _any = handle.send(api::Request::Call(Command::Append(number)), Duration::from_secs(1));
        }
        os::sleep(Duration::from_millis(500));
    }
}

fn write(disk: &SimulatedFileSystem, path: &Path, contents: &[u8]) -> io::Result<()> {
    disk.create_directories(path.parent().unwrap_or(Path::new("/")))?;
    disk.open(path, OpenMode::CreateNew)?.write_all_at(contents, 0)
}
