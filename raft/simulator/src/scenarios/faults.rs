//! Injects a [`Fault`] into one machine, or kills all servers.

use std::time::Duration;

use super::{
    addresses::move_server,
    directories::{copy_directory, corrupt_directory, delete_directory, empty_directory, restore_directory},
};
use crate::{
    clients::caller::Caller,
    cluster::ServerCluster,
    context::{Step, local, names, require, tell_action},
    counts::Count,
    disk,
    plan::{Fault, PowerLoss, Target},
    servers::{
        api::Bootstrap,
        hosts::{Host, Hosts},
        logger::Logs,
    },
};

/// After a cluster-wide power failure, all machines restart within this time of each other.
pub const RESTART_SPREAD: Duration = Duration::from_millis(300);

/// Injects `fault` into the target for the time `lasts`, and adds it to the story.
pub fn inject(
    cluster: &mut ServerCluster,
    group: usize,
    target: Target,
    fault: Fault,
    lasts: Duration,
) -> Step {
    let at = cluster.hosts.resolve(group, target)?;
    let role = if cluster.hosts.leader_of(group) == Some(at) { "the leader " } else { "" };
    let name = |number: u64| {
        let at = usize::try_from(number).ok()?.checked_sub(1)?;
        cluster.hosts.get(at).filter(|host| host.is_wanted).map(|_| names::server(at))
    };
    let text = fault.describe(&format!("{role}{}", names::server(at)), name, lasts);
    tell_action(&cluster.context.clone(), text, || inject_at(cluster, at, fault, lasts))
}

fn inject_at(cluster: &mut ServerCluster, at: usize, fault: Fault, lasts: Duration) -> Step {
    match fault {
        Fault::Crash(power) => cluster.hosts.crash(at, power, lasts),
        Fault::CrashAll => {
            for at in 0..cluster.hosts.len() {
                let later = cluster.random.duration(Duration::ZERO, RESTART_SPREAD);
                cluster.hosts.crash(at, PowerLoss::Whole, lasts + later);
            }
        }
        Fault::CrashInWrite(operation) => {
            let disk = cluster.hosts[at].machine.disk();
            disk.fail_at(disk.statistics().operations().saturating_add(operation), disk::Fault::Crash);
            cluster.hosts[at].downtime = Some(lasts);
        }
        Fault::FailSync => {
            cluster.hosts[at].machine.disk().fail_next(disk::Operation::SyncData, disk::Fault::IoError);
            cluster.hosts[at].downtime = Some(lasts);
        }
        Fault::Stop => cluster.hosts.stop(at, lasts),
        Fault::BlockLog => {
            let host = cluster.hosts[at].machine.host();
            local::<Logs>().borrow_mut().blocked.insert(host);
        }
        Fault::ForeignServer => {
            cluster.await_settled()?;
            cluster.hosts.crash(at, PowerLoss::None, Duration::ZERO);
            cluster.hosts.start_foreign_server(at, lasts);
            cluster.context.count(Count::ForeignServers);
        }
        Fault::EmptyDirectory => empty_directory(cluster, at, lasts)?,
        Fault::CorruptDirectory { choice } => corrupt_directory(cluster, at, choice, lasts)?,
        Fault::DeleteDirectory => delete_directory(cluster, at, lasts)?,
        Fault::CopyDirectory => return copy_directory(cluster, at),
        Fault::RestoreDirectory => restore_directory(cluster, at, lasts)?,
        Fault::OmitInitialMember(initial_member) => {
            omit_initial_member(&mut cluster.hosts, at, initial_member)?;
        }
        Fault::Install { latest } => cluster.hosts.install(at, latest, lasts),
        Fault::Move { reused } => move_server(cluster, at, reused, lasts)?,
        Fault::Isolate(_)
        | Fault::Unreachable
        | Fault::Partition(_)
        | Fault::Cut(_)
        | Fault::Firewall(_)
        | Fault::SlowLinks
        | Fault::SlowClientLinks
        | Fault::Congestion(_)
        | Fault::DegradeNetwork(_)
        | Fault::Pause
        | Fault::NoDescriptors
        | Fault::SlowStateMachine(_)
        | Fault::SlowDisk(_)
        | Fault::StallDisk
        | Fault::FullDisk
        | Fault::ClockRate(_)
        | Fault::ClockJump => cluster.hosts.add_fault(at, fault, lasts),
    }
    cluster.hosts.disturb();
    Ok(())
}

/// Kills all servers at once while three clients write.
pub(super) fn kill_all_under_load(cluster: &mut ServerCluster, downtime: Duration) -> Step {
    cluster.heal()?;
    let position = |cluster: &ServerCluster| cluster.context.lock().groups[0].history.latest;
    let before = position(cluster);
    let run = move |caller: &Caller| caller.append_until_error(downtime / 2);
    let mut programs = Vec::new();
    for _ in 0..3 {
        programs.push(cluster.clients.start_one_shot(0, cluster.hosts.contact_addresses(), run));
    }
    cluster.run_until(downtime, |cluster| position(cluster) >= before + 10)?;
    for at in cluster.hosts.wanted() {
        cluster.hosts.crash(at, PowerLoss::None, downtime);
    }
    cluster.hosts.disturb();
    cluster.run_for(downtime)?;
    for program in programs {
        program.kill();
    }
    Ok(())
}

/// Simulates a configuration mistake: the bootstrap list on host `at` omits machine number `initial_member`.
fn omit_initial_member(hosts: &mut Hosts, at: usize, initial_member: u64) -> Step {
    let initial_members = hosts.initial_members();
    require(hosts.context.now().is_zero(), "the initial members may have run before")?;
    let is_right = |host: &Host| host.options.bootstrap == Bootstrap::Create(initial_members.clone());
    let is_harmless =
        initial_members.len() >= 3 || (initial_members.len() == 2 && hosts.iter().all(is_right));
    require(is_harmless, "two servers would each create a cluster, as they are told to")?;
    let list = (1..).zip(&initial_members).filter(|(number, _)| *number != initial_member);
    hosts[at].options.bootstrap = Bootstrap::Create(list.map(|(_, address)| address.clone()).collect());
    Ok(())
}
