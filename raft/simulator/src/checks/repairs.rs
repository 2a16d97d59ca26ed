//! Checks that the servers have repaired all corruption.

use std::path::PathBuf;

use crate::{
    cluster::ServerCluster,
    context::{Step, names, require},
    corruption::{
        copies::read_log,
        places::is_small_file,
        repairs::{CHECK_INTERVAL, REPAIR},
    },
    counts::Count,
    plan::PowerLoss,
    servers::hosts::{Directory, Host, RESTART_AFTER},
};

/// Skips an action that destroys a server's data, unless all other copies are intact.
pub fn require_no_corruption(cluster: &mut ServerCluster) -> Step {
    cluster.repairs.check_copies(&mut cluster.hosts);
    let is_repaired = cluster.run_until(5 * CHECK_INTERVAL, |cluster| cluster.repairs.corrupt.is_empty())?;
    require(is_repaired, "other servers may need its data for their repairs")
}

/// Restarts all servers whose disks were corrupted. Checks that their repairs are durable, and that they have
/// repaired the small files at the top level of the data directory.
pub fn check_repairs_last(cluster: &mut ServerCluster) -> Step {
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
