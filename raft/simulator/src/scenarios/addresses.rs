//! Restarts servers at new addresses, as described under "Change addresses" in the guide.

use std::time::Duration;

use super::directories::after_power_failure;
use crate::{
    clients::probes::ProbeKind,
    cluster::ServerCluster,
    context::{Abort, Step, require},
    counts::Count,
    plan::PowerLoss,
    servers::{
        api::{Bootstrap, ServerOptions},
        hosts::{Directory, Hosts, RESTART_AFTER},
    },
};

/// The time after which all servers of a settled cluster have stored each other's addresses.
const STORED_AFTER: Duration = Duration::from_secs(2);

/// How long a server of another cluster occupies a moved server's old address.
const REUSED_FOR: Duration = Duration::from_secs(20);

/// How long the last server to restart stays down after the others recover. By then, the others have backed
/// off their attempts to reach it.
const LATE: Duration = Duration::from_secs(12);

/// Restarts one server at a new address. It gets a `join` list only if it may not have stored the other
/// servers' addresses yet.
pub(super) fn move_server(
    cluster: &mut ServerCluster,
    at: usize,
    is_reused: bool,
    downtime: Duration,
) -> Step {
    check_can_move(cluster)?;
    require(movable(&cluster.hosts).contains(&at), "it has not joined, was removed, or has corrupt data")?;
    let settled_since = cluster.context.lock().settled_since;
    give_new_address(&mut cluster.hosts, at, is_reused, downtime);
    if settled_since.is_none_or(|since| since + STORED_AFTER > cluster.now()) {
        inform(&mut cluster.hosts, at);
    }
    Ok(())
}

/// Changes the addresses of several servers, and checks that the cluster recovers.
pub(crate) fn renumber(
    cluster: &mut ServerCluster,
    rotates: bool,
    informs_all: bool,
    has_latecomer: bool,
    again: Duration,
) -> Step {
    check_can_move(cluster)?;
    let mut moved = change_addresses(cluster, rotates, informs_all)?;
    if !again.is_zero() {
        cluster.run_for(again)?;
        moved = change_addresses(cluster, rotates, informs_all)?;
    }
    // Delay the restart of the second moved server, not the first, which may be the only one that knows the
    // new addresses.
    if has_latecomer
        && let Some(&late) = moved.get(1)
        && can_spare_one(cluster)
        && !cluster.repairs.needs(&cluster.hosts, late)
    {
        cluster.hosts.end_faults();
        cluster.hosts.keep_down(late, PowerLoss::None);
        cluster.probe(ProbeKind::Call, vec![0])?;
        cluster.while_idle(|cluster| cluster.run_for(LATE))?;
    }
    // Admin operations identify servers by address, so wait until the cluster knows the new addresses.
    cluster.heal()?;
    cluster.probe(ProbeKind::Call, cluster.context.wanted_groups())?;
    Ok(())
}

fn check_can_move(cluster: &mut ServerCluster) -> Step {
    if !cluster.hosts.was_settled || cluster.hosts.lost_data_at.is_some() {
        cluster.await_settled()?;
    }
    Ok(())
}

/// Returns the hosts whose servers are members or are joining. Excludes servers with a corrupt directory,
/// because `take_over` only works at the old address.
fn movable(hosts: &Hosts) -> Vec<usize> {
    let mut wanted = hosts.wanted();
    wanted.retain(|at| !matches!(hosts[*at].directory, Directory::New | Directory::Corrupt(_)));
    wanted
}

/// Returns whether every server has its own intact directory. A server without one may have to join, and
/// could join a foreign cluster that took over an old address.
fn have_all_data(hosts: &Hosts) -> bool {
    hosts.wanted().into_iter().all(|at| matches!(hosts[at].directory, Directory::Of(_)))
}

/// Returns whether the main group is certain to keep its majority if any single server is down.
fn can_spare_one(cluster: &ServerCluster) -> bool {
    let are_established = cluster.hosts.wanted().into_iter().all(|at| cluster.hosts[at].is_established);
    are_established
        && have_all_data(&cluster.hosts)
        && cluster.operators.unfinished().is_none()
        && cluster.hosts.voters().len() >= 3
}

/// Restarts some servers at new addresses and returns their hosts. The first server always gets the new
/// address list, and the others get it if `informs_all` is set.
fn change_addresses(cluster: &mut ServerCluster, rotates: bool, informs_all: bool) -> Step<Vec<usize>> {
    let mut hosts = movable(&cluster.hosts);
    require(!hosts.is_empty(), "no server can move")?;
    let first = cluster.random.index(hosts.len());
    hosts.rotate_left(first);
    let is_reliable = |at: &usize| {
        let host = &cluster.hosts[*at];
        host.is_established
            && matches!(host.directory, Directory::Of(_))
            && !cluster.operators.is_removing(*at)
    };
    let informed = hosts.iter().position(is_reliable).ok_or(Abort::Skipped("no server is sure to stay"))?;
    hosts.swap(0, informed);
    if cluster.random.per_mille(400) {
        hosts.truncate(2 + cluster.random.index(hosts.len()));
    }
    // Do not rotate if an admin operation is pending, because it would affect whichever server inherits the
    // address.
    let can_rotate = have_all_data(&cluster.hosts)
        && cluster.operators.unfinished().is_none()
        && cluster.hosts.application.has_movable_data();
    if rotates && can_rotate && hosts.len() > 1 {
        rotate(cluster, &hosts);
    } else {
        for at in &hosts {
            let is_reused = cluster.random.per_mille(300);
            let downtime = downtime(cluster);
            give_new_address(&mut cluster.hosts, *at, is_reused, downtime);
        }
    }
    let informed_count = if informs_all { hosts.len() } else { 1 };
    for at in &hosts[..informed_count] {
        inform(&mut cluster.hosts, *at);
    }
    cluster.hosts.disturb();
    cluster.hosts.publish_addresses();
    Ok(hosts)
}

fn downtime(cluster: &mut ServerCluster) -> Duration {
    cluster.random.duration(Duration::ZERO, 2 * RESTART_AFTER)
}

fn give_new_address(hosts: &mut Hosts, at: usize, is_reused: bool, downtime: Duration) {
    hosts.crash(at, PowerLoss::None, downtime);
    if is_reused && have_all_data(hosts) && !hosts.is_address_taken(at) {
        hosts.start_foreign_server(at, REUSED_FOR);
        hosts.context.count(Count::ForeignServers);
    }
    let host = &mut hosts[at];
    host.port += 1;
    host.options.address = format!("{}:{}", host.machine.host(), host.port);
    // Discard the saved directory copies. A server restored from one might know no current address.
    for host in hosts.iter_mut() {
        host.copy = None;
    }
}

/// Moves each server's disk and options to the previous machine in `hosts`, so that the servers take over
/// each other's addresses.
fn rotate(cluster: &mut ServerCluster, hosts: &[usize]) {
    cluster.hosts.end_faults();
    let mut servers = Vec::new();
    for at in hosts {
        cluster.hosts.crash(*at, PowerLoss::Whole, Duration::ZERO);
        let host = &cluster.hosts[*at];
        let disk = after_power_failure(&host.machine.disk(), cluster.random.number());
        servers.push((disk, host.directory, host.is_established, host.options.clone()));
    }
    servers.rotate_left(1);
    for (at, (disk, directory, is_established, options)) in hosts.iter().zip(servers) {
        let downtime = downtime(cluster);
        cluster.hosts.replace_disk(*at, disk, directory, downtime);
        let host = &mut cluster.hosts[*at];
        host.is_established = is_established;
        host.options = ServerOptions { address: host.address(), ..options };
    }
    for host in cluster.hosts.iter_mut() {
        host.copy = None;
    }
    cluster.context.count(Count::AddressesRotated);
}

/// Sets a stopped server's `join` list to the current addresses of all other servers.
fn inform(hosts: &mut Hosts, at: usize) {
    let others = hosts.wanted().into_iter().filter(|other| *other != at);
    let others: Vec<_> = others.map(|other| hosts[other].address()).collect();
    if !others.is_empty() {
        hosts[at].options.bootstrap = Bootstrap::Join(others);
    }
}
