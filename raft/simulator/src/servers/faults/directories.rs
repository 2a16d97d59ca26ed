//! Directories of servers that are emptied, damaged beyond repair, or replaced by an old copy.

use std::{
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use quorate::{
    internals::LogContents,
    storage::{FileSystem as _, OpenMode},
};

use super::damage::{
    copies::{promises, read_log},
    places::Defect,
};
use crate::{
    counts::Count,
    disk::SimulatedFileSystem,
    random::Random,
    servers::{
        Abort, ServerCluster, Step,
        api::{Bootstrap, DIRECTORY},
        hosts::Directory,
        require,
        shared::ProbeKind,
    },
};

/// Damage to one file.
#[derive(Debug)]
pub(super) enum Damage {
    Defect(Defect),
    Truncate { path: PathBuf, size: u64 },
    Delete { path: PathBuf },
}

impl Damage {
    /// Chooses any damage to any file of a server's directory, except for the user's own files in `states`.
    fn choose(disk: &SimulatedFileSystem, log: &LogContents, random: &mut Random) -> Option<Self> {
        let defect = if random.per_mille(300) {
            Defect::in_small_file(disk, random)
        } else {
            Defect::choose(disk, log, random)
        }?;
        let (size, path) = (disk.contents(&defect.path).ok()?.len() as u64, defect.path.clone());
        Some(match random.below(4) {
            0 => Self::Delete { path },
            1 => Self::Truncate { path, size: random.below(size) },
            _ => Self::Defect(defect),
        })
    }

    fn is_in_log(&self) -> bool {
        let (Self::Defect(Defect { path, .. }) | Self::Truncate { path, .. } | Self::Delete { path }) = self;
        path.starts_with(Path::new(DIRECTORY).join("log"))
    }

    fn apply(&self, disk: &SimulatedFileSystem) -> io::Result<()> {
        match self {
            Self::Defect(defect) => defect.apply(disk).map(drop),
            Self::Truncate { path, size } => {
                let file = disk.open(path, OpenMode::ReadWrite)?;
                file.set_size(*size).and_then(|()| file.sync_all())
            }
            Self::Delete { path } => {
                disk.remove(path).and_then(|()| disk.sync_directory(path.parent().unwrap_or(Path::new("/"))))
            }
        }
    }
}

/// Returns a copy of a disk that nobody uses, with damage in one or two places of the server's directory.
pub(super) fn damaged(disk: &SimulatedFileSystem, choice: u64) -> Step<(SimulatedFileSystem, Vec<Damage>)> {
    let (copy, mut random) = (disk.fork(choice), Random::new(choice, "defects"));
    let log = read_log(disk).map_err(|_| Abort::Skipped("its log is damaged already"))?;
    let damage: Vec<_> =
        (0..=random.below(2)).filter_map(|_| Damage::choose(disk, &log, &mut random)).collect();
    require(
        !damage.is_empty() && damage.iter().all(|it| it.apply(&copy).is_ok()),
        "the file cannot be damaged",
    )?;
    Ok((copy, damage))
}

/// Returns a copy of a disk as a power failure would leave it.
pub(super) fn after_power_failure(disk: &SimulatedFileSystem, seed: u64) -> SimulatedFileSystem {
    let copy = disk.fork(seed);
    copy.stop_failing();
    copy.restart();
    copy
}

impl ServerCluster {
    pub(super) fn empty_directory(&mut self, at: usize, downtime: Duration) -> Step {
        self.check_can_lose_data(at)?;
        self.empty(at, downtime);
        self.on_data_lost(at);
        self.context.count(Count::DirectoriesEmptied);
        Ok(())
    }

    /// Deletes the files of a running server, which must notice that although its writes still succeed.
    pub(super) fn delete_directory(&mut self, at: usize, downtime: Duration) -> Step<Count> {
        self.heal()?;
        self.check_can_lose_data(at)?;
        let (disk, states) = (self.hosts[at].machine.disk(), Path::new(DIRECTORY).join("states"));
        for path in
            disk.files().iter().filter(|path| path.starts_with(DIRECTORY) && !path.starts_with(&states))
        {
            let _deleted = disk.remove(path);
        }
        self.hosts[at].disk_history.was_deleted = true;
        if !self.run_until(Duration::from_secs(5), |cluster| cluster.hosts[at].running.is_none())? {
            return Err(self.violate(0, "durability", format!("m{} runs without its directory", at + 1)));
        }
        self.empty(at, downtime);
        self.on_data_lost(at);
        self.network.is_unreliable = true;
        Ok(Count::DirectoriesDeleted)
    }

    pub(super) fn damage_directory(&mut self, at: usize, choice: u64, downtime: Duration) -> Step<Count> {
        self.await_settled()?;
        self.check_can_lose_data(at)?;
        let node = self.hosts[at].status().ok_or(Abort::Skipped("it is not running"))?.node;
        // The damage is judged by what is on the disk now, so no later power failure may take anything from it.
        let (durable, promised) =
            (self.hosts[at].machine.disk(), |disk| read_log(disk).map(|log| promises(&log)));
        let torn = after_power_failure(&durable, choice);
        let (disk, damage) = damaged(&torn, choice)?;
        self.context.note(format!("m{}: {damage:?}", at + 1));
        let (found, allowed) = (promised(&disk), [&durable, &torn].map(promised));
        if found.is_ok() && !allowed.contains(&found) {
            let message =
                format!("{damage:?} silently changes the log of m{} from {allowed:?} to {found:?}", at + 1);
            return Err(self.violate(0, "durability", message));
        }
        if found.is_ok() && damage.iter().all(Damage::is_in_log) {
            // The server can repair this, so it must start, and keep its node id.
            self.replace_disk(at, disk, Directory::Of(node), downtime);
        } else {
            self.replace_disk(at, disk, Directory::Damaged(node), downtime);
            self.on_data_lost(at);
        }
        Ok(Count::DirectoriesDamaged)
    }

    pub(super) fn copy_directory(&mut self, at: usize) -> Step {
        let host = &self.hosts[at];
        let is_bootstrapping = !self.was_settled
            && self.context.plan.groups.iter().all(|group| group.voters.is_empty())
            && matches!(&host.options.bootstrap, Bootstrap::Create(list) if list.len() > 1);
        if !is_bootstrapping {
            self.await_settled()?;
            // Such a copy would elect itself, and nothing can prevent that.
            require(self.replicas_min(at) > 1, "the server is a majority by itself")?;
        }
        require(!matches!(self.hosts[at].directory, Directory::Damaged(_)), "its directory is damaged")?;
        self.hosts[at].copy = Some(after_power_failure(&self.hosts[at].machine.disk(), self.random.number()));
        Ok(())
    }

    /// Starts a server with an old copy of its directory. It may break promises that it no longer remembers, until a
    /// leader has told it what it has lost. So nothing else fails until it has caught up.
    pub(super) fn restore_directory(&mut self, at: usize, downtime: Duration) -> Step {
        require(self.hosts[at].copy.is_some(), "there is no copy of its directory")?;
        self.heal()?;
        self.check_can_lose_data(at)?;
        let copy =
            self.hosts[at].copy.as_ref().ok_or(Abort::Skipped("there is no copy of its directory"))?.fork(1);
        self.replace_disk(at, copy, Directory::Restored, downtime + Duration::from_secs(2));
        self.on_data_lost(at);
        self.disturb();
        self.heal()?;
        self.probe(ProbeKind::Call, self.wanted_groups())?;
        self.converge()?;
        self.context.count(Count::DirectoriesRestored);
        Ok(())
    }

    /// Returns the least number of replicas among the groups that have one on this host, including the main group.
    fn replicas_min(&self, at: usize) -> usize {
        let (Some(status), address) = (self.hosts[at].status(), self.hosts[at].address()) else { return 0 };
        let groups = status.groups.iter().filter(|group| group.servers.contains(&address));
        groups.map(|group| group.servers.len()).fold(status.voters.len(), usize::min)
    }

    /// Checks that a server may forget what it has promised. In each group, the others must be a majority.
    fn check_can_lose_data(&mut self, at: usize) -> Step {
        let is_placed = self.context.plan.groups.iter().any(|group| !group.voters.is_empty());
        if self.was_settled || is_placed || !self.context.lock().predecessors.is_empty() {
            self.require_no_damage()?;
            self.await_settled()?;
            let is_damaged =
                |other: usize| other != at && matches!(self.hosts[other].directory, Directory::Damaged(_));
            require(
                !self.wanted().into_iter().any(is_damaged),
                "another server may have damage that it has not noticed",
            )?;
            return require(
                self.hosts[at].options.is_learner || self.replicas_min(at) >= 3,
                "the others cannot do without its data",
            );
        }
        // If an initial member was given a list that is too short, the initial members in this list may have created the cluster.
        let lists = self.hosts.iter().filter_map(|host| match &host.options.bootstrap {
            Bootstrap::Create(list) => Some(list.len()),
            Bootstrap::Join(_) => None,
        });
        let initial_members =
            lists.chain((self.bootstrap.0 > 0).then_some(self.bootstrap.0)).min().unwrap_or_default();
        require(
            (self.emptied_initial_members + 1) * 2 < initial_members,
            "too few would remember which cluster they create",
        )?;
        self.emptied_initial_members += 1;
        Ok(())
    }

    /// Does what the guide says before a server starts without its data. With a list that names only itself, it would
    /// create another cluster.
    pub(in crate::servers) fn on_data_lost(&mut self, at: usize) {
        self.lost_data_at = Some(self.now());
        self.network.stop_foreign_servers();
        let members = self.members_except(at);
        let options = &mut self.hosts[at].options;
        if matches!(&options.bootstrap, Bootstrap::Create(list) if list.len() == 1) {
            (options.bootstrap, options.takes_over) = (Bootstrap::Join(members), true);
        }
    }
}
