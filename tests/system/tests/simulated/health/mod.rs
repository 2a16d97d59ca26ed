//! Tests that a server that makes no progress is never reported as healthy.

mod operations;
mod warnings;

use std::{io::ErrorKind::PermissionDenied, sync::Arc};

use observed_files::Observed;
use quorate::{
    Consistency, NodeId, Server,
    admin::{Admin, ConditionKind, Health},
};
use quorate_simulator::os::{Process, file_system};

use super::failures::assert_rejected;
use crate::support::*;

/// Waits until the status has this fault tolerance, and problems with all these words, or none.
#[track_caller]
fn await_health(admin: &Admin, fault_tolerance: Option<usize>, words: &[&str]) -> Health {
    eventually(&format!("the status has {fault_tolerance:?} and {words:?}"), || {
        sleep(200 * MILLISECOND);
        let health = admin.status().map(|status| status.health).ok()?;
        let is_told = |words: &&str| health.problems.iter().any(|problem| problem.contains(words));
        let is_right = words.iter().all(is_told) && words.is_empty() == health.problems.is_empty();
        (is_right && health.fault_tolerance == fault_tolerance).then_some(health)
    })
}

/// Returns why the server is not ready.
fn readiness_failures(server: &Server<Words>) -> Vec<ConditionKind> {
    server.server_status().readiness_failures().map(|it| it.kind).collect()
}

fn is_live(server: &Server<Words>) -> bool {
    server.server_status().liveness_failures().count() == 0
}

fn has_failed(server: &Server<Words>) -> bool {
    server.server_status().conditions.iter().any(|it| it.kind == ConditionKind::StateMachineFailed)
}

/// A follower whose disk hangs still answers heartbeats. It must not count as healthy, because the next failure would
/// stop the cluster.
#[test]
fn hung_follower_disk_reduces_fault_tolerance() {
    simulate(|| {
        let (log, admin) = (Log::default(), admin(&ON_MACHINES));
        let logger = log.logger();
        let servers = cluster_on_machines::<Words>(move |builder| builder.logger(logger.clone()));
        await_health(&admin, Some(1), &[]);
        let at = servers.iter().position(|server| server.run(leads)).unwrap();
        let (leader, follower) = (&servers[at], &servers[(at + 1) % 3]);
        let [name, healthy] = [1, 2].map(|step| NodeId((at as u64 + step) % 3 + 1));

        follower.process.machine().stall_disk(true);
        // No command is sent yet, so only the probe can find it. It runs every 2 s, and counts as stalled after 5 s.
        becomes_true(5 * SECOND..7_100 * MILLISECOND, "the server notices it", || {
            follower.run(readiness_failures).first() == Some(&ConditionKind::DiskStalled)
        });
        await_health(&admin, Some(0), &[&format!("{name} says: the disk has not completed a write")]);
        assert_eq!(follower.run(Server::server_status).unhealthy, [name], "also in groups that are idle");
        let metrics = || follower.run(|server| server.metrics().render());
        assert!(metrics().contains("condition=\"disk_stalled\",severity=\"critical\"} 1"), "{}", metrics());
        let gauge = format!("quorate_fault_tolerance{{node=\"{name}\"}} 0");
        wait_until("the gauge has it too", || metrics().contains(&gauge));
        assert!(log.count("so this server cannot acknowledge entries") > 0);
        leader.run(|server| server.call(add("a"))).unwrap();
        await_health(&admin, Some(0), &[&format!("{name} is lagging in")]);
        let reason = format!("repair {name} first ({name} says: the disk");
        let operations = [admin.remove(healthy.to_string()), admin.group("main").transfer(name.to_string())];
        let own_reason = reason.clone();
        leader.run(move |server| assert_rejected(server.admin().demote(healthy.to_string()), &own_reason));
        operations.into_iter().for_each(|operation| assert_rejected(operation, &reason));

        follower.process.machine().stall_disk(false);
        await_health(&admin, Some(1), &[]);
        wait_until("the log has the end", || log.count("disk writes are completing again") > 0);
    });
}

/// A stuck state machine must be reported, so the code that detects it cannot run on the same thread.
#[test]
fn stuck_query_or_apply_is_reported() {
    simulate(|| {
        let addresses = addresses::<3>();
        let (servers, admin) = (cluster(&addresses), admin(&addresses));
        let groups = servers.each_ref().map(|server| start_on(server, "orders"));
        await_health(&admin, Some(1), &[]);
        wait_until("the group is quiesced", || groups[0].status().is_some_and(|status| status.is_quiesced));

        let hold = Hold::new("slow");
        let _query = groups[0].with_consistency(Consistency::Local).query_async(count("slow"));
        let health = await_health(&admin, Some(0), &["n1 says: the state machine has been stuck in `query`"]);
        assert_eq!(health.weakest_group, "orders");
        assert!(is_live(&servers[0]), "the other groups work");
        drop(hold);

        let hold = Hold::new("slower");
        let _call = servers[0].call_async(add("slower"));
        becomes_true(5 * SECOND..5_200 * MILLISECOND, "a server is not live", || {
            !servers.iter().all(is_live)
        });
        await_health(&admin, None, &["stuck in `apply`"]);
        drop(hold);
        await_health(&admin, Some(1), &[]);
    });
}

#[test]
fn backup_names_the_state_machine_that_is_stuck() {
    simulate(|| {
        let (server, _hold) = (lone_server().start(Words::default()).unwrap(), Hold::new("slow"));
        let _call = server.call_async(add("slow"));
        wait_until("it is stuck", || !is_live(&server));
        // Each attempt waits for 5 s, and a pause takes up to 2 s. The first attempt that begins after a minute is the last.
        let end = takes(65 * SECOND..72 * SECOND, || server.admin().backup("/backup").wait(10 * TIMEOUT));
        let error = end.unwrap_err().to_string();
        assert!(error.contains("stuck in `apply`") && !error.contains("majority"), "{error}");
    });
}

#[test]
fn permission_error_is_not_reported_as_full_disk() {
    simulate(|| {
        let ([address], disk) = (addresses(), Arc::new(Observed::new(file_system())));
        let builder = server(&address).configure(|config| config.disk.file_system = disk.clone());
        let server = builder.start(Words::default()).unwrap();
        disk.fail_always("create", PermissionDenied);
        disk.fail_always("check log", PermissionDenied);
        // No command is sent yet, so only the probe can find it.
        await_health(&admin(&[address]), None, &["cannot create files in"]);
        for _ in 0..6 {
            server.call(add(&"a".repeat(6_000))).unwrap();
        }
        wait_until("it names the cause", || {
            let mut conditions = server.server_status().conditions.into_iter();
            conditions.any(|it| {
                it.kind == ConditionKind::SegmentAllocationFailed && it.message.contains("permission denied")
            })
        });
        // The writer would report a full disk after one command, and the next ones would be refused.
        for _ in 0..5 {
            server.call(add("b")).unwrap();
        }
        assert!(!server.status().unwrap().is_storage_full);
    });
}

/// A server that has just started may not have reached the command at which its state machine fails.
#[test]
fn server_is_not_healthy_before_it_has_applied_its_log() {
    simulate_with_panics(|| {
        let [address] = addresses();
        let start = || server(&address).start(Words::default()).unwrap();
        let server = start();
        let _call = start_on(&server, "orders").call_async(Command::Panic);
        wait_until("the group has failed", || has_failed(&server));
        drop(server);

        let (server, admin) = (start(), admin(&[&address]));
        let is_unhealthy = || {
            let health = admin.status().unwrap().health;
            !health.problems.is_empty() && health.fault_tolerance.is_none()
        };
        assert!(is_unhealthy());
        await_health(&admin, None, &["the application has not started it"]);
        let _group = start_on(&server, "orders");
        wait_until("the group has failed again", || {
            assert!(is_unhealthy());
            has_failed(&server)
        });
    });
}

/// A follower that hears its leader but cannot send to it falls behind forever, so its readiness probe must fail.
#[test]
fn follower_that_cannot_send_to_its_leader_is_not_ready() {
    simulate(|| {
        let ([address], machine) = (addresses(), machine(2));
        let _leader = growable(&address).start(Words::default()).unwrap();
        let follower = start_on_machine(&machine, |it| it.join(address).learner()).join().unwrap().unwrap();
        let has_failures = |kinds: &[_]| follower.run(readiness_failures) == kinds;
        wait_until("it is ready", || has_failures(&[]));
        let (from, to) = (machine.host(), Process::current().machine().host());
        os().set_refusing(from, to, true);
        os().reset_connections(from, to);
        let is_noticed = || has_failures(&[ConditionKind::LeaderUnreachable]);
        becomes_true(5 * SECOND..5_300 * MILLISECOND, "it is not ready", is_noticed);
        assert!(follower.run(is_live), "a restart would not help");
        os().set_refusing(from, to, false);
        within(SECOND, "it is ready again", || has_failures(&[]).then_some(()));
    });
}

#[test]
fn unstarted_groups_are_not_reported_without_quorum() {
    simulate(|| {
        let addresses = addresses::<3>();
        let servers = cluster(&addresses);
        let groups = servers.each_ref().map(|server| start_on(server, "orders"));
        groups[0].call(add("a")).unwrap();
        await_health(&admin(&addresses), Some(1), &[]);
        drop((groups, servers));

        let alone = server(&addresses[0]).start(Words::default()).unwrap();
        sleep(10 * SECOND);
        let kinds = readiness_failures(&alone);
        assert!(kinds.contains(&ConditionKind::NoLeader), "{kinds:?}");
        let conditions = alone.server_status().conditions;
        assert!(conditions.iter().all(|it| it.kind != ConditionKind::GroupNotStarted), "{conditions:?}");
    });
}

#[test]
fn snapshot_that_cannot_be_created_does_not_stop_the_server() {
    simulate(|| {
        let disk = Arc::new(Observed::new(file_system()));
        let server = start_one(lone_server().configure(|config| {
            config.disk.file_system = disk.clone();
            config.node.compact_after_bytes = 500;
        }));
        disk.fail_always("create", PermissionDenied);
        server.call(add(&"x".repeat(1000))).unwrap();
        wait_until("a snapshot fails", || server.status().unwrap().counters.snapshots_failed > 0);
        assert_eq!(server.call(add("a")), Ok(1));
    });
}
