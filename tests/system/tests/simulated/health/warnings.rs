//! Tests that a server logs warnings only for problems that need operator action.

use std::{
    io::Write as _,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use quorate::{Client, ServerBuilder, logging::Level, tcp::Secret};
use quorate_simulator::os::{Link, net::TcpStream};

use super::await_health;
use crate::support::*;

fn warnings(log: &Log) -> Vec<String> {
    let lines = log.lines().into_iter().filter(|(level, _)| level.is_at_least(Level::Warning));
    lines.map(|(_, line)| line).collect()
}

/// Starts a client that keeps writing to the main group and to `orders`. Returns a closure that stops it.
fn start_load() -> impl FnOnce() {
    let is_over = Arc::new(AtomicBool::new(false));
    let must_stop = Arc::clone(&is_over);
    let join = spawn(move || {
        let client = client::<Words>(&ON_MACHINES);
        let orders = client.group::<Words>("orders");
        while !must_stop.load(Ordering::Relaxed) {
            client.call(add(&"a".repeat(2_000))).unwrap();
            orders.call(add("a")).unwrap();
            sleep(50 * MILLISECOND);
        }
    });
    move || {
        is_over.store(true, Ordering::Relaxed);
        join();
    }
}

#[test]
fn rolling_restart_under_load_warns_only_of_the_absent_server() {
    // The servers catch up from the log, and with a snapshot.
    for log_bytes in [64 << 20, 20_000] {
        simulate(|| {
            // What a server misses takes seconds to cross this link.
            os().set_default_link(Link { bytes_per_second: 150_000, ..Link::default() });
            let log = Log::default();
            let logger = log.logger();
            let configure = move |builder: ServerBuilder<Words>| {
                builder.cluster(ON_MACHINES).logger(logger.clone()).configure(|config| {
                    config.node.compact_after_bytes = log_bytes;
                    config.node.catch_up_log_bytes = log_bytes as u64;
                })
            };
            let servers = cluster_on_machines(configure.clone());
            for server in &servers {
                server.run(|server| drop(start_on(server, "orders")));
            }
            let admin = admin(&ON_MACHINES);
            let stop_load = start_load();
            for server in &servers {
                await_health(&admin, Some(1), &[]);
                server.run(|server| server.stop()).unwrap();
                sleep(8 * SECOND);
                let started = start_on_machine(&server.process.machine(), configure.clone());
                let restarted = started.join().unwrap().unwrap();
                restarted.run(|server| drop(start_on(server, "orders")));
            }
            await_health(&admin, Some(1), &[]);
            stop_load();
            let mut warnings = warnings(&log);
            warnings.retain(|it| !it.contains("is not responding") && !it.contains("cannot connect to"));
            assert_eq!(warnings, [""; 0]);
        });
    }
}

#[test]
fn follower_without_progress_warns_after_five_seconds() {
    simulate(|| {
        let log = Log::default();
        let logger = log.logger();
        let servers = cluster_on_machines::<Words>(move |builder| builder.logger(logger.clone()));
        await_health(&admin(&ON_MACHINES), Some(1), &[]);
        let follower = servers.iter().find(|server| !server.run(leads)).unwrap();
        follower.process.machine().stall_disk(true);
        client::<Words>(&ON_MACHINES).call(add("a")).unwrap();
        becomes_true(4 * SECOND..7 * SECOND, "the leader warns", || {
            log.count("its status, disk and network") > 0
        });
    });
}

#[test]
fn wrong_secret_warns_but_aborted_handshake_does_not() {
    simulate(|| {
        let [address] = addresses();
        let log = Log::default();
        let _server = start_one(server(&address).logger(log.logger()));
        for _ in 0..10 {
            let mut caller = TcpStream::connect_timeout(&address.parse().unwrap(), SECOND).unwrap();
            caller.write_all(b"quorate+").unwrap();
            drop(caller);
            sleep(SECOND);
        }
        assert_eq!(warnings(&log), [""; 0]);

        let secret = Secret::from_bytes("fedcba9876543210").unwrap();
        let stranger = Client::<Words>::builder([&address]).secret(secret).build();
        stranger.query(count("a")).unwrap_err();
        wait_until("the server warns", || warnings(&log).iter().any(|it| it.contains("this node's secret")));
    });
}

#[test]
fn silent_member_is_called_resolved_only_once_it_responds() {
    for loses_leadership in [false, true] {
        simulate(|| {
            let log = Log::default();
            let logger = log.logger();
            let servers = cluster_on_machines::<Words>(move |builder| builder.logger(logger.clone()));
            let admin = admin(&ON_MACHINES);
            await_health(&admin, Some(1), &[]);
            let at = servers.iter().position(|server| server.run(leads)).unwrap();
            let isolate = |position: usize| {
                let [own, others @ ..] =
                    [0, 1, 2].map(|step| servers[(position + step) % 3].process.machine().host());
                for other in others {
                    os().block(own, other);
                    os().block(other, own);
                }
            };
            let resolutions = || {
                let events =
                    servers.iter().flat_map(|server| server.run(|server| server.server_status().events));
                events.filter(|event| event.kind == "resolved").map(|event| event.text).collect::<Vec<_>>()
            };
            let before = resolutions();
            isolate(at + 1);
            wait_until("the leader warns", || log.count("is not responding") > 0);
            if loses_leadership {
                isolate(at + 2);
            }
            sleep(5 * SECOND);
            assert_eq!(resolutions(), before);
            if !loses_leadership {
                os().unblock_all();
                wait_until("the warning is resolved", || {
                    resolutions().concat().contains("is responding again")
                });
            }
        });
    }
}

#[test]
fn leader_that_is_slow_to_clone_its_state_names_the_snapshot() {
    simulate(|| {
        let log = Log::default();
        let logger = log.logger();
        let servers = cluster_on_machines::<Words>(move |builder| builder.logger(logger.clone()));
        // A small state would also be cloned for its first commands.
        servers[0].run(|server| server.call(add(&"x".repeat(100_000)))).unwrap();
        sleep(15 * SECOND);
        let mut hold = Hold::new(CLONE);
        let _compaction = spawn(|| admin(&ON_MACHINES).compact());
        let mut writes = Vec::new();
        // The replicas take their snapshots in turn, and each clone takes 3 s.
        while log.count("transferring leadership") == 0 {
            wait_until("a replica clones its state", || hold.calls() > 0);
            for _ in 0..30 {
                writes.push(servers[0].run(|server| server.call_async(add("a"))));
                sleep(100 * MILLISECOND);
            }
            drop(hold);
            sleep(5 * MILLISECOND);
            hold = Hold::new(CLONE);
        }
        assert!(log.count("copying its state for a snapshot") > 0, "{:#?}", warnings(&log));
    });
}

#[test]
fn replica_that_has_applied_its_whole_log_is_starting_rather_than_catching_up() {
    simulate(|| {
        let addresses = addresses::<3>();
        let servers = cluster(&addresses);
        for server in &servers {
            server.call(add("a")).unwrap();
        }
        sleep(SECOND);
        let leader = leader(&servers);
        servers[(leader + 1) % 3].stop().unwrap();
        drop(servers);
        let alone = start_one(server(&addresses[(leader + 1) % 3]).cluster(&addresses));
        sleep(500 * MILLISECOND);
        let conditions = alone.server_status().conditions;
        let main = conditions.iter().find(|it| {
            it.kind == quorate::admin::ConditionKind::CatchingUp && it.group.as_deref() == Some("main")
        });
        assert!(main.is_some_and(|it| it.message.contains("is starting")), "{conditions:?}");
    });
}

#[test]
fn server_that_fails_again_at_once_is_reported_again() {
    simulate(|| {
        let mut servers = Vec::from(cluster_on_machines::<Words>(|builder| builder));
        await_health(&admin(&ON_MACHINES), Some(1), &[]);
        let leader = servers.remove(servers.iter().position(|server| server.run(leads)).unwrap());
        let newest_kind = || leader.run(|server| server.server_status().events.pop().unwrap().kind);
        let mut follower = servers.remove(0);
        for _ in 0..3 {
            follower.process.kill();
            sleep(3 * SECOND);
            assert_eq!(newest_kind(), "warning");
            follower = start_on_machine(&follower.process.machine(), |it| it).join().unwrap().unwrap();
            sleep(2 * SECOND);
            assert_eq!(newest_kind(), "resolved");
        }
    });
}

#[test]
fn length_of_an_outage_survives_a_leader_change() {
    simulate(|| {
        let log = Log::default();
        let logger = log.logger();
        let configure = move |builder: ServerBuilder<Words>| builder.logger(logger.clone());
        let mut servers = Vec::from(cluster_on_machines::<Words>(configure));
        await_health(&admin(&ON_MACHINES), Some(1), &[]);
        let leader = servers.remove(servers.iter().position(|server| server.run(leads)).unwrap());
        servers[0].process.kill();
        sleep(22 * SECOND);
        let successor = servers[1].run(|server| server.id().to_string());
        leader.run(move |server| server.admin().group("main").transfer(&successor).wait(TIMEOUT).unwrap());
        sleep(19 * SECOND);
        start_on_machine::<Words>(&servers[0].process.machine(), |it| it).join().unwrap().unwrap();
        wait_until("the warning is resolved", || log.count("is responding again") > 0);
        let text = log.text();
        let (_, length) = text.split_once("is responding again, after ").unwrap();
        assert!(length.starts_with("at least 41s"), "{length}");
    });
}
