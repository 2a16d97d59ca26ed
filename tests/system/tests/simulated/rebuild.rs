//! A replica is rebuilt from another one while its server runs.

use quorate::admin::{Operation, ReplicaRole};
use quorate_simulator::{
    disk::{self, Fault},
    os::Process,
};

use crate::support::*;

/// Rebuilds a replica of the main group from the one on the next server.
fn rebuild(addresses: &[impl AsRef<str>], at: usize) -> Operation {
    let [target, source] = [at, (at + 1) % 3].map(|at| addresses[at].as_ref());
    admin(addresses).group("main").replica(target).rebuild_from(source)
}

#[test]
fn a_rebuild_is_refused_if_the_group_would_lose_its_majority() {
    simulate(|| {
        let addresses = addresses();
        let [first, _second, third] = cluster(&addresses);
        first.call(add("a")).unwrap();
        drop(third);
        assert_contains(&refusal(rebuild(&addresses, 0)), "would have no majority");
    });
}

#[test]
fn a_replica_is_not_rebuilt_from_one_that_has_failed() {
    simulate(|| {
        Process::current().allow_panics();
        let addresses = addresses::<3>();
        let servers = cluster(&addresses);
        servers[0].call(Command::Panic).unwrap_err();
        sleep(SECOND);
        assert_contains(&rebuild(&addresses, 0).wait(SECOND).unwrap_err(), "because its state has failed");
    });
}

/// The leader drops a forwarded command whose id it has seen before.
#[test]
fn a_follower_forwards_commands_again_after_its_replica_was_restarted() {
    simulate(|| {
        let addresses = addresses::<3>();
        let servers = cluster(&addresses);
        let at = (leader(&servers) + 1) % 3;
        (1..=50).for_each(|count| assert_eq!(servers[at].call(add("a")), Ok(count)));
        rebuild(&addresses, at).wait(TIMEOUT).unwrap();
        (51..=100).for_each(|count| assert_eq!(servers[at].call(add("a")), Ok(count)));
    });
}

/// A rebuild restarts the replica, which opens its new snapshot.
#[test]
fn a_restart_that_lacks_a_file_descriptor_is_repeated() {
    simulate(|| {
        let [first, ..] = cluster_on_machines::<Words>(|builder| builder);
        let disk = first.process.machine().disk();
        for _ in 0..20 {
            disk.fail_some(disk::Operation::Open, Fault::NoDescriptors, 3);
            let _may_fail = rebuild(&ON_MACHINES, 0).wait(6 * TIMEOUT);
            disk.stop_failing();
            let is_running = || first.run(|server| server.server_status().main.role != ReplicaRole::Stopped);
            within(SECOND, "the replica runs again", || is_running().then_some(()));
            first.run(|server| server.call(add("a"))).unwrap();
        }
    });
}
