//! Replaces the cluster with one that is restored from a backup, following the recovery guide.

use std::{io, path::Path, time::Duration};

use quorate::log::{FileSystem as _, OpenMode};

use crate::{
    checker::Checker,
    cluster::ServerCluster,
    context::{Abort, Step},
    counts::Count,
    disk::SimulatedFileSystem,
    history::History,
    operators::Backup,
    plan::{PowerLoss, Target},
    servers::{
        api::{Bootstrap, DIRECTORY},
        hosts::{Directory, Hosts, RESTART_AFTER},
    },
    workload,
};

pub const RECOVERY: &str = "disaster recovery";

/// The path of a backup on the machine on which it is restored.
const BACKUP: &str = "/backup";

/// How long servers of the previous cluster run before the new cluster starts, in runs where they restart
/// first.
const HEAD_START: Duration = Duration::from_secs(2);

/// A server of the previous cluster that an operator may start by mistake.
pub struct OldServer {
    pub host: usize,
    pub start: Box<StartOldServer>,
}

/// Starts an [`OldServer`], which runs for at least the given time.
type StartOldServer = dyn FnOnce(&mut ServerCluster, Duration);

/// Stops all servers for good, as a user's checks may assume, and restores a backup.
pub(super) fn restore_backup(cluster: &mut ServerCluster, target: Target) -> Step {
    let backup = choose_backup(cluster)?;
    let first = cluster.hosts.resolve(0, target)?;
    stop_all(cluster);
    cluster.clients.start();
    cluster.context.lock().cluster = None;
    workload::on_restore(backup.began);
    restore(cluster, first, backup, Vec::new())
}

/// Waits briefly for a backup to complete, and picks one of those that have.
pub fn choose_backup(cluster: &mut ServerCluster) -> Step<Backup> {
    cluster.run_until(Duration::from_secs(5), |cluster| !cluster.operators.backups.is_empty())?;
    cluster.random.pick(&cluster.operators.backups).cloned().ok_or(Abort::Skipped("there is no backup"))
}

/// Cuts the power of all server machines.
pub fn stop_all(cluster: &mut ServerCluster) {
    cluster.hosts.end_faults();
    cluster.operators.abandon(|_| true);
    cluster.hosts.disturb();
    for at in 0..cluster.hosts.len() {
        cluster.hosts.crash(at, PowerLoss::Whole, Duration::ZERO);
    }
}

/// Restores `backup` on host `first`, and continues with the new cluster. All servers must be stopped.
pub fn restore(cluster: &mut ServerCluster, first: usize, backup: Backup, old: Vec<OldServer>) -> Step {
    let disk = SimulatedFileSystem::new(cluster.random.number());
    write(&disk, Path::new(BACKUP), &backup.file)
        .map_err(|error| cluster.context.violate(0, RECOVERY, error.to_string()))?;
    let restored = run_tool(&mut cluster.hosts, first, disk, || {
        let restored =
            quorate::recovery::Backup::open(BACKUP).and_then(|backup| backup.restore(DIRECTORY, |_| ()));
        restored.map(drop).map_err(|error| error.to_string())
    });
    restored.map_err(|error| cluster.context.violate(0, RECOVERY, error))?;
    cluster.context.count(Count::BackupsRestored);
    continue_on(cluster, first, backup.histories, old)
}

/// Runs an operator's tool on host `at` with this disk. Cuts the power afterwards, to check that the tool's
/// output is durable.
pub fn run_tool<T: Send + 'static>(
    hosts: &mut Hosts,
    at: usize,
    disk: SimulatedFileSystem,
    tool: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    hosts.replace_disk(at, disk, Directory::New, Duration::ZERO);
    let result = hosts[at].machine.start_process("tool").spawn("main", tool).join();
    hosts.crash(at, PowerLoss::Whole, Duration::ZERO);
    result.unwrap_or_else(|| Err("the program was killed".to_owned()))
}

/// Starts the first server of the new cluster and has the other servers join it. Some `old` servers may first
/// be restarted by mistake.
pub fn continue_on(
    cluster: &mut ServerCluster,
    first: usize,
    histories: Vec<History>,
    mut old: Vec<OldServer>,
) -> Step {
    let earlier = cluster.context.lock().cluster;
    let address = cluster.hosts[first].address();
    cluster.hosts.begin_cluster();
    cluster.context.lock().checker = Checker::default();
    cluster.hosts.lost_data_at = None;
    cluster.hosts.network.is_unreliable = true;
    cluster.hosts[first].options.is_learner = false;
    {
        let mut shared = cluster.context.lock();
        shared.predecessors.extend(earlier);
        for (state, history) in shared.groups.iter_mut().zip(histories) {
            state.history = history;
        }
    }
    for at in 0..cluster.hosts.len() {
        if at != first {
            let delay = cluster.random.duration(Duration::ZERO, 6 * RESTART_AFTER);
            cluster.hosts.empty(at, delay);
        }
        let host = &mut cluster.hosts[at];
        host.was_member = at == first;
        host.copy = None;
        host.downtime = None;
        host.options.bootstrap = Bootstrap::Join(vec![address.clone()]);
        host.options.takes_over = false;
    }
    old.retain(|server| server.host != first);
    let is_early = cluster.random.per_mille(500);
    if is_early {
        // The old servers restart before the new cluster does, so clients reconnect to the old cluster first.
        let chance = if cluster.random.per_mille(500) { 1_000 } else { 500 };
        for server in old.drain(..) {
            if cluster.random.per_mille(chance) {
                (server.start)(cluster, 2 * HEAD_START);
            }
        }
        cluster.hosts[first].start_at = Some(cluster.now() + HEAD_START);
    }
    cluster.expect(|cluster| {
        cluster.context.lock().cluster.is_none().then(|| "the new cluster has not started".to_owned())
    })?;
    let is_known = {
        let shared = cluster.context.lock();
        shared.cluster.is_some_and(|id| shared.predecessors.contains(&id))
    };
    if is_known {
        return Err(cluster.context.violate(
            0,
            RECOVERY,
            "the new cluster reuses a previous cluster's ID".to_owned(),
        ));
    }
    for server in old {
        if cluster.hosts[server.host].running.is_none() && cluster.random.per_mille(400) {
            (server.start)(cluster, Duration::from_secs(1));
        }
    }
    cluster.run_for(if is_early { HEAD_START } else { Duration::ZERO })
}

pub fn write(disk: &SimulatedFileSystem, path: &Path, contents: &[u8]) -> io::Result<()> {
    disk.create_directories(path.parent().unwrap_or(Path::new("/")))?;
    disk.open(path, OpenMode::CreateNew)?.write_all_at(contents, 0)
}
