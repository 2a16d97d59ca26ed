//! Tests rebuilding a replica from a peer while its server keeps running.

use std::time::Duration;

use quorate::admin::{Operation, ReplicaRole};
use quorate_simulator::{
    disk::{self, Fault},
    os::{Link, Process},
};

use crate::support::*;

/// Rebuilds a replica of the main group from the one on the next server.
fn rebuild(addresses: &[impl AsRef<str>], at: usize) -> Operation {
    let [target, source] = [at, (at + 1) % 3].map(|at| addresses[at].as_ref());
    admin(addresses).group("main").replica(target).rebuild_from(source)
}

#[test]
fn rebuild_is_rejected_if_the_group_would_lose_its_majority() {
    simulate(|| {
        let addresses = addresses();
        let [first, _second, third] = cluster(&addresses);
        first.call(add("a")).unwrap();
        drop(third);
        assert_contains(&rejection(rebuild(&addresses, 0)), "would have no majority");
    });
}

#[test]
fn replica_is_not_rebuilt_from_one_that_has_failed() {
    simulate(|| {
        Process::current().allow_panics();
        let addresses = addresses::<3>();
        let servers = cluster(&addresses);
        servers[0].call(Command::Panic).unwrap_err();
        sleep(SECOND);
        assert_contains(
            &rebuild(&addresses, 0).wait(SECOND).unwrap_err(),
            "has failed; choose a server with the correct state",
        );
    });
}

/// The leader drops a forwarded command whose id it has seen before.
#[test]
fn follower_forwards_commands_again_after_its_replica_was_restarted() {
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
fn replica_restart_is_retried_after_file_descriptor_exhaustion() {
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

/// Rebuilds the leader of two servers again and again, while clients write.
fn rebuild_the_leader_of_two(is_source_a_learner: bool) {
    let two = [ON_MACHINES[0], ON_MACHINES[1]];
    let starts = [1, 2].map(|number| start_on_machine::<Words>(&machine(number), move |it| it.cluster(two)));
    let _servers = starts.map(|start| start.join().unwrap().unwrap());
    if is_source_a_learner {
        admin(&two).demote(two[1]).wait(TIMEOUT).unwrap();
        assert_contains(&rejection(rebuild(&ON_MACHINES, 0)), "promote the read replica first");
        admin(&two).promote(two[1]).wait(TIMEOUT).unwrap();
    }
    os().set_default_link(Link { min_latency: MILLISECOND, max_latency: 4 * MILLISECOND, ..Link::default() });
    let writers = machine(3).start_process("clients");
    for _ in 0..4 {
        writers.spawn("writer", move || {
            let client = client::<Words>(&two);
            while client.call(add("a")).is_ok() {}
        });
    }
    for _ in 0..5 {
        admin(&two).group("main").transfer(two[0]).wait(TIMEOUT).unwrap();
        sleep(100 * MILLISECOND);
        admin(&two).group("main").replica(two[0]).rebuild_from(two[1]).wait(TIMEOUT).unwrap();
    }
    writers.kill();
}

/// A stopping leader may have applied entries that the other server does not know are committed. That server
/// cannot commit them alone, so its state would be too old to copy.
#[test]
fn leader_of_two_voters_is_rebuilt_under_load() {
    simulate(|| rebuild_the_leader_of_two(false));
}

#[test]
fn only_voter_is_rebuilt_once_the_read_replica_is_promoted() {
    simulate(|| rebuild_the_leader_of_two(true));
}

#[test]
fn rebuilding_a_follower_of_three_voters_pauses_no_command() {
    simulate(|| {
        let servers = cluster_on_machines::<Words>(|builder| builder);
        servers[0].run(|server| server.call(add("a"))).unwrap();
        let follower = servers.iter().position(|server| !server.run(leads)).unwrap();
        let writer = servers[follower].spawn(|server| {
            let start = Instant::now();
            while start.elapsed() < 2 * SECOND {
                takes(Duration::ZERO..300 * MILLISECOND, || server.call(add("a")).unwrap());
            }
        });
        rebuild(&ON_MACHINES, follower).wait(SECOND).unwrap();
        writer.join().unwrap();
    });
}

#[test]
fn source_that_cannot_catch_up_is_reported_and_commands_resume() {
    simulate(|| {
        let [follower, leader, learner] = cluster_on_machines::<Words>(|builder| builder);
        let admin = admin(&ON_MACHINES);
        admin.demote(ON_MACHINES[2]).wait(TIMEOUT).unwrap();
        admin.group("main").transfer(ON_MACHINES[1]).wait(TIMEOUT).unwrap();
        os().block(leader.process.machine().host(), learner.process.machine().host());
        follower.run(|server| server.call(add("a"))).unwrap();

        let mut rebuild = admin.group("main").replica(ON_MACHINES[0]).rebuild_from(ON_MACHINES[2]);
        assert_contains(&rebuild.wait(6 * TIMEOUT).unwrap_err(), "n3 has not caught up");
        follower.run(|server| server.with_timeout(SECOND).call(add("a"))).unwrap();
    });
}
