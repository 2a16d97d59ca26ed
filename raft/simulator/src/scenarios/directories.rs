//! Empties data directories, corrupts them beyond repair, or replaces them with a stale copy.

use std::{
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use quorate::{
    internals::LogContents,
    log::{FileSystem as _, OpenMode},
};

use crate::{
    Random,
    checks::repairs::require_no_corruption,
    clients::probes::ProbeKind,
    cluster::ServerCluster,
    context::{Abort, Step, names, require},
    corruption::{
        copies::{promises, read_log},
        places::Defect,
    },
    counts::Count,
    disk::SimulatedFileSystem,
    plan::PowerLoss,
    servers::{
        api::{Bootstrap, DIRECTORY},
        hosts::{Directory, Hosts},
    },
};

/// Deletes or truncates a group's database on up to `count` servers, which must then repair it.
pub(super) fn lose_databases(
    cluster: &mut ServerCluster,
    group: usize,
    count: usize,
    truncates: bool,
    interrupt: Duration,
) -> Step {
    require(cluster.context.is_on_disk(), "the state is in memory")?;
    cluster.heal()?;
    cluster.converge()?;
    let id = cluster.hosts.statuses().find_map(|status| Some(status.group(group)?.id));
    let prefix = format!("{}-", id.ok_or(Abort::Skipped("there is no such group"))?.0);
    let mut victims = cluster.hosts.replica_hosts(group);
    require(victims.len() > 1, "there is no other replica")?;
    let mut random = Random::new(cluster.context.plan.seed, "lost databases");
    let first = random.index(victims.len());
    victims.rotate_left(first);
    victims.truncate(count.clamp(1, victims.len() - 1));
    for at in victims.iter().copied() {
        cluster.hosts.crash(at, PowerLoss::Whole, Duration::ZERO);
        let disk = cluster.hosts[at].machine.disk().fork(random.number());
        let states = Path::new(DIRECTORY).join("states");
        let names = disk.list(&states).unwrap_or_default().into_iter();
        for directory in
            names.filter(|name| name.to_string_lossy().starts_with(&prefix)).map(|it| states.join(it))
        {
            for path in disk.list(&directory).unwrap_or_default().into_iter().map(|it| directory.join(it)) {
                let loss = if truncates {
                    FileCorruption::Truncate { path, size: 0 }
                } else {
                    FileCorruption::Delete { path }
                };
                let _lost = loss.apply(&disk);
            }
        }
        cluster.hosts[at].machine.replace_disk(disk);
        cluster.context.count(Count::DatabasesLost);
    }
    cluster.hosts.disturb();
    cluster.run_for(interrupt)?;
    cluster.hosts.crash(victims[0], PowerLoss::Whole, Duration::ZERO);
    cluster.heal()?;
    cluster.converge()
}

/// Corruption of one file.
#[derive(Debug)]
pub enum FileCorruption {
    Defect(Defect),
    Truncate { path: PathBuf, size: u64 },
    Delete { path: PathBuf },
}

impl FileCorruption {
    /// Chooses random corruption for any file in a data directory, except the user's files in `states`.
    fn choose(disk: &SimulatedFileSystem, log: &LogContents, random: &mut Random) -> Option<Self> {
        let defect = if random.per_mille(300) {
            Defect::in_small_file(disk, random)
        } else {
            Defect::choose(disk, log, random)
        }?;
        let path = defect.path.clone();
        let size = disk.contents(&path).ok()?.len() as u64;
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
                file.set_size(*size)?;
                file.sync_all()
            }
            Self::Delete { path } => {
                disk.remove(path)?;
                disk.sync_directory(path.parent().unwrap_or(Path::new("/")))
            }
        }
    }
}

/// Returns a copy of an idle disk with one or two places in the data directory corrupted.
pub fn corrupt(disk: &SimulatedFileSystem, choice: u64) -> Step<(SimulatedFileSystem, Vec<FileCorruption>)> {
    let copy = disk.fork(choice);
    let mut random = Random::new(choice, "defects");
    let log = read_log(disk).map_err(|_| Abort::Skipped("its log is already corrupt"))?;
    let corruption: Vec<_> =
        (0..=random.below(2)).filter_map(|_| FileCorruption::choose(disk, &log, &mut random)).collect();
    require(
        !corruption.is_empty() && corruption.iter().all(|it| it.apply(&copy).is_ok()),
        "the file cannot be corrupted",
    )?;
    Ok((copy, corruption))
}

/// Returns a copy of a disk as a power failure would leave it.
pub fn after_power_failure(disk: &SimulatedFileSystem, seed: u64) -> SimulatedFileSystem {
    let copy = disk.fork(seed);
    copy.stop_failing();
    copy.restart();
    copy
}

pub(super) fn empty_directory(cluster: &mut ServerCluster, at: usize, downtime: Duration) -> Step {
    check_can_lose_data(cluster, at)?;
    cluster.hosts.empty(at, downtime);
    cluster.hosts.on_data_lost();
    Ok(())
}

/// Deletes the files of a running server. The server must detect the deletion even though its writes still
/// succeed.
pub(super) fn delete_directory(cluster: &mut ServerCluster, at: usize, downtime: Duration) -> Step {
    cluster.heal()?;
    check_can_lose_data(cluster, at)?;
    let disk = cluster.hosts[at].machine.disk();
    let states = Path::new(DIRECTORY).join("states");
    for path in disk.files().iter().filter(|path| path.starts_with(DIRECTORY) && !path.starts_with(&states)) {
        let _deleted = disk.remove(path);
    }
    cluster.hosts[at].disk_history.was_deleted = true;
    if !cluster.run_until(Duration::from_secs(5), |cluster| cluster.hosts[at].running.is_none())? {
        return Err(cluster.context.violate(
            0,
            "durability",
            format!("{} is still running after its directory was deleted", names::server(at)),
        ));
    }
    cluster.hosts.empty(at, downtime);
    cluster.hosts.on_data_lost();
    Ok(())
}

/// Restarts a server with corrupt files. Its log must either fail to open, or open with the term, vote and
/// last entry unchanged.
pub(crate) fn corrupt_directory(
    cluster: &mut ServerCluster,
    at: usize,
    choice: u64,
    downtime: Duration,
) -> Step {
    cluster.await_settled()?;
    check_can_lose_data(cluster, at)?;
    let node = cluster.hosts[at].status().ok_or(Abort::Skipped("it is not running"))?.node;
    // Simulate the power failure before corrupting the disk. A later power failure could change the contents
    // after they have been checked.
    let durable = cluster.hosts[at].machine.disk();
    let torn = after_power_failure(&durable, choice);
    let (disk, corruption) = corrupt(&torn, choice)?;
    cluster.context.note(format!("{}: {corruption:?}", names::server(at)));
    let promised = |disk| read_log(disk).map(|log| promises(&log));
    let found = promised(&disk);
    let allowed = [promised(&durable), promised(&torn)];
    if found.is_ok() && !allowed.contains(&found) {
        let message = format!(
            "{corruption:?} silently changes the log of {} from {allowed:?} to {found:?}",
            names::server(at)
        );
        return Err(cluster.context.violate(0, "durability", message));
    }
    if found.is_ok() && corruption.iter().all(FileCorruption::is_in_log) {
        // The server can repair this, so it must start, and keep its node id.
        cluster.hosts.replace_disk(at, disk, Directory::Of(node), downtime);
    } else {
        cluster.hosts.replace_disk(at, disk, Directory::Corrupt(node), downtime);
        cluster.hosts.on_data_lost();
    }
    Ok(())
}

/// Saves a copy of a server's disk for [`restore_directory`].
pub(super) fn copy_directory(cluster: &mut ServerCluster, at: usize) -> Step {
    let host = &cluster.hosts[at];
    let is_bootstrapping = !cluster.hosts.was_settled
        && cluster.context.plan.groups.iter().all(|group| group.voters.is_empty())
        && matches!(&host.options.bootstrap, Bootstrap::Create(list) if list.len() > 1);
    if !is_bootstrapping {
        cluster.await_settled()?;
        // A stale copy of a group's only voter would elect itself, which the library cannot prevent.
        require(replicas_min(&cluster.hosts, at) > 1, "the server is a majority by itself")?;
    }
    require(!matches!(cluster.hosts[at].directory, Directory::Corrupt(_)), "its directory is corrupt")?;
    cluster.hosts[at].copy =
        Some(after_power_failure(&cluster.hosts[at].machine.disk(), cluster.random.number()));
    Ok(())
}

/// Restarts a server with a stale copy of its directory.
///
/// The server has forgotten votes and acknowledged entries, so it could help elect a replica that lacks
/// committed entries, as the guide warns. To rule that out, all replicas converge first, and no other fault
/// is injected until the server has caught up.
pub(crate) fn restore_directory(cluster: &mut ServerCluster, at: usize, downtime: Duration) -> Step {
    require(cluster.hosts[at].copy.is_some(), "there is no copy of its directory")?;
    cluster.heal()?;
    check_can_lose_data(cluster, at)?;
    cluster.converge()?;
    let copy =
        cluster.hosts[at].copy.as_ref().ok_or(Abort::Skipped("there is no copy of its directory"))?.fork(1);
    cluster.hosts.replace_disk(at, copy, Directory::Restored, downtime);
    cluster.hosts.on_data_lost();
    cluster.hosts.disturb();
    cluster.heal()?;
    cluster.probe(ProbeKind::Call, cluster.context.wanted_groups())?;
    cluster.converge()?;
    Ok(())
}

/// Returns the smallest replica count of any group with a replica on this host, including the main group.
fn replicas_min(hosts: &Hosts, at: usize) -> usize {
    let Some(status) = hosts[at].status() else { return 0 };
    let address = hosts[at].address();
    let groups = status.groups.iter().filter(|group| group.servers.contains(&address));
    groups.map(|group| group.servers.len()).fold(status.voters.len(), usize::min)
}

/// Skips the action unless the cluster can tolerate the loss of this server's data. The other servers must
/// form a majority in every group.
fn check_can_lose_data(cluster: &mut ServerCluster, at: usize) -> Step {
    let is_placed = cluster.context.plan.groups.iter().any(|group| !group.voters.is_empty());
    if cluster.hosts.was_settled || is_placed || !cluster.context.lock().predecessors.is_empty() {
        require_no_corruption(cluster)?;
        cluster.await_settled()?;
        let is_corrupt =
            |other: usize| other != at && matches!(cluster.hosts[other].directory, Directory::Corrupt(_));
        require(
            !cluster.hosts.wanted().into_iter().any(is_corrupt),
            "another server may have undetected corruption",
        )?;
        return require(
            cluster.hosts[at].options.is_learner || replicas_min(&cluster.hosts, at) >= 3,
            "the others cannot do without its data",
        );
    }
    // The cluster is still bootstrapping. A misconfigured member list may have created a smaller cluster than
    // planned, so assume the smallest size that is possible.
    let lists = cluster.hosts.iter().filter_map(|host| match &host.options.bootstrap {
        Bootstrap::Create(list) => Some(list.len()),
        Bootstrap::Join(_) => None,
    });
    let mut sizes: Vec<_> = lists.collect();
    let created_size = cluster.hosts.bootstrap.0;
    if created_size > 0 {
        sizes.push(created_size);
    }
    let initial_members = sizes.into_iter().min().unwrap_or_default();
    require(
        (cluster.hosts.emptied_initial_members + 1) * 2 < initial_members,
        "too few initial members would retain the bootstrap state",
    )?;
    cluster.hosts.emptied_initial_members += 1;
    Ok(())
}
