//! Tests large commands and snapshots on slow links.

use std::time::Duration;

use quorate::{LocalGroup, Server, ServerBuilder, client::CallError};
use quorate_simulator::os::Link;

use crate::support::*;

fn throttle_servers(bytes_per_second: u64) {
    for from in 1..=3 {
        for to in 1..=3 {
            let link = Link { bytes_per_second, ..Link::default() };
            os().set_link([10, 0, 0, from].into(), [10, 0, 0, to].into(), link);
        }
    }
}

#[test]
fn server_is_not_ready_while_receiving_snapshot() {
    simulate(|| {
        let servers = cluster_on_machines::<Words>(|builder| {
            builder.configure(|config| {
                config.node.compact_after_bytes = 100_000;
                config.node.catch_up_log_bytes = 0;
            })
        });
        admin(&ON_MACHINES).group(quorate::admin::MAIN_GROUP).transfer(ON_MACHINES[0]).wait(TIMEOUT).unwrap();
        // With a snapshot at the end of its log, the server has applied all that it has when it returns.
        servers[0].run(|server| server.call(add(&"x".repeat(130_000)))).unwrap();
        sleep(SECOND);
        servers[2].run(Server::stop).unwrap();
        servers[0].run(|server| server.call(add(&"x".repeat(1_070_000)))).unwrap();
        sleep(SECOND);
        throttle_servers(100_000);
        let returned = start_on_machine::<Words>(&servers[2].process.machine(), |builder| builder);
        let returned = returned.join().unwrap().unwrap();
        becomes_true(11 * SECOND..15 * SECOND, "it is ready", || {
            sleep(100 * MILLISECOND);
            returned.run(|server| server.server_status().readiness_failures().count() == 0)
        });
        assert_eq!(returned.run(|server| server.status().unwrap().counters.snapshots_restored), 1);
    });
}

/// Many groups that the first server leads, and their backlog for the third one. Together, their windows are four
/// times as large as the leader's queue for that server.
mod backlog {
    use super::*;

    const COMMAND_BYTES: usize = 32 << 10;
    const COMMANDS: usize = 24;
    const GROUPS: usize = 8;

    /// The backlog needs this time on a link with this speed.
    const LINK_TIME: Duration = Duration::from_secs(10);
    const BYTES_PER_SECOND: u64 = (GROUPS * COMMANDS * COMMAND_BYTES) as u64 / LINK_TIME.as_secs();

    fn configure(builder: ServerBuilder<Words>) -> ServerBuilder<Words> {
        builder.configure(|config| {
            config.raft.max_message_bytes = COMMAND_BYTES;
            config.raft.max_inflight_bytes = 8 * COMMAND_BYTES;
            config.tcp.max_queue_bytes = 16 * COMMAND_BYTES;
        })
    }

    fn start_groups(server: &Server<Words>) -> Vec<LocalGroup<Words>> {
        (0..GROUPS).map(|number| place_on(server, &format!("g{number}"), &ON_MACHINES)).collect()
    }

    /// Returns the servers, and the groups of the first one.
    fn start() -> ([ServerProcess<Words>; 3], Vec<LocalGroup<Words>>) {
        let servers = cluster_on_machines(configure);
        let [groups, ..] = servers.each_ref().map(|server| server.run(start_groups));
        for number in 0..GROUPS {
            admin(&ON_MACHINES).group(format!("g{number}")).transfer(ON_MACHINES[0]).wait(TIMEOUT).unwrap();
        }
        (servers, groups)
    }

    fn word() -> String {
        "x".repeat(COMMAND_BYTES)
    }

    fn write(groups: &[LocalGroup<Words>]) {
        for group in groups {
            for _ in 0..COMMANDS {
                group.call(add(&word())).unwrap();
            }
        }
    }

    #[test]
    fn catch_up_nearly_saturates_link() {
        simulate(|| {
            let (servers, groups) = start();
            servers[2].run(Server::stop).unwrap();
            write(&groups);
            throttle_servers(BYTES_PER_SECOND);
            let returned =
                start_on_machine(&servers[2].process.machine(), configure).join().unwrap().unwrap();
            takes(LINK_TIME * 9 / 10..LINK_TIME * 3 / 2, || {
                for group in returned.run(start_groups) {
                    let copies = group.with_timeout(10 * LINK_TIME).query(count(&word()));
                    assert_eq!(copies, Ok(COMMANDS as u64));
                }
            });
        });
    }

    /// This is a limit that the guide lists.
    #[test]
    fn starved_groups_time_out_and_leader_warns() {
        simulate(|| {
            let (servers, groups) = start();
            servers[2].run(Server::stop).unwrap();
            write(&groups);
            // Each group's backlog must take clearly longer than the 5 s after which the leader warns.
            throttle_servers(BYTES_PER_SECOND / 8);
            let returned =
                start_on_machine(&servers[2].process.machine(), configure).join().unwrap().unwrap();
            let behind = returned.run(start_groups);
            let calls: Vec<_> = behind.iter().map(|group| group.call_async(add("small"))).collect();
            sleep(LINK_TIME);
            assert!(calls.into_iter().any(|mut call| call.wait(Duration::ZERO).is_err()));
            becomes_true(Duration::ZERO..3 * LINK_TIME, "the leader warns", || {
                sleep(SECOND / 4);
                let conditions = servers[0].run(|server| server.server_status().conditions);
                conditions.iter().any(|it| it.message.contains("making no progress"))
            });
        });
    }

    #[test]
    fn catch_up_does_not_delay_forwarded_commands() {
        simulate(|| {
            let (servers, groups) = start();
            admin(&ON_MACHINES).group("main").transfer(ON_MACHINES[2]).wait(TIMEOUT).unwrap();
            let link = Link { bytes_per_second: BYTES_PER_SECOND, ..Link::default() };
            os().set_link([10, 0, 0, 1].into(), [10, 0, 0, 3].into(), link);
            write(&groups);
            for number in 1..=10 {
                let call = || servers[0].run(|server| server.call(add("small")));
                assert_eq!(takes(Duration::ZERO..SECOND / 2, call), Ok(number));
                sleep(LINK_TIME / 20);
            }
        });
    }
}

/// The command needs longer for a link than any timeout of the servers, like one of 8 MiB at 10 Mbit/s.
#[test]
fn large_command_completes_on_slow_link() {
    for is_on_leader in [true, false] {
        simulate(|| {
            let servers = cluster_on_machines::<Words>(|builder| builder);
            sleep(2 * SECOND);
            throttle_servers(300_000);
            let caller = servers.iter().find(|server| server.run(leads) == is_on_leader).unwrap();
            let call =
                |server: &Server<Words>| server.with_timeout(60 * SECOND).call(add(&"x".repeat(2_000_000)));
            assert_eq!(takes(6 * SECOND..15 * SECOND, || caller.run(call)), Ok(1));
        });
    }
}

/// The guide lists these limits.
#[test]
fn longer_request_timeout_helps_down_to_one_megabit() {
    let long = Some(60 * SECOND);
    for (kilobits, request_timeout, expected) in
        [(1_000, None, Err(CallError::TimedOut)), (1_000, long, Ok(1))]
    {
        simulate(|| {
            let servers = cluster_on_machines::<Words>(move |builder| {
                builder.configure(|config| config.node.request_timeout = request_timeout)
            });
            sleep(2 * SECOND);
            throttle_servers(kilobits * 1_000 / 8);
            let leader = servers.iter().find(|server| server.run(leads)).unwrap();
            // The command needs 32 s for the link.
            let command = add(&"x".repeat(usize::try_from(kilobits).unwrap() * 4_000));
            let result = leader.run(move |server| server.with_timeout(100 * SECOND).call(command));
            assert_eq!(result, expected, "{kilobits} kbit/s, {request_timeout:?}");
        });
    }
}

/// The guide gives this advice, because a backup waits for the commands in flight. Without a limit, these need 30 s.
#[test]
fn lower_uncommitted_limit_keeps_a_backup_prompt_on_a_saturated_link() {
    const BYTES_PER_SECOND: usize = 100_000;
    simulate(|| {
        let servers = cluster_on_machines::<Words>(|builder| {
            builder.configure(|config| config.raft.max_uncommitted_bytes = BYTES_PER_SECOND / 2)
        });
        // With only one group, a backup needs no pause.
        for server in &servers {
            server.run(|server| drop(start_on(server, "orders")));
        }
        sleep(2 * SECOND);
        throttle_servers(BYTES_PER_SECOND as u64);
        let leader = servers.iter().find(|server| server.run(leads)).unwrap();
        // The clients start one by one, because a sudden load on a link that has just slowed causes an election.
        for _ in 0..100 {
            leader.spawn(|server| -> () {
                let command = add(&"x".repeat(BYTES_PER_SECOND * 3 / 10));
                loop {
                    server.with_timeout(600 * SECOND).call(&command).unwrap();
                }
            });
            sleep(100 * MILLISECOND);
        }
        leader.run(|server| server.admin().backup("/cluster.backup").wait(5 * SECOND)).unwrap();
    });
}

/// The guide lists this limit. The elections delay the command by a random time, so its result is not checked.
#[test]
fn large_command_causes_elections_at_400_kilobits() {
    simulate(|| {
        let servers = cluster_on_machines::<Words>(|builder| {
            builder.configure(|config| config.node.request_timeout = Some(60 * SECOND))
        });
        sleep(2 * SECOND);
        throttle_servers(400_000 / 8);
        let leader = servers.iter().find(|server| server.run(leads)).unwrap();
        let term = || leader.run(|server| server.status().unwrap().core.hard_state.term);
        let before = term();
        let link_time = 32 * SECOND;
        let command = add(&"x".repeat(1_600_000));
        let _call = leader.spawn(move |server| server.with_timeout(link_time).call(command)).join().unwrap();
        assert!(term() > before, "the heartbeats were in time");
    });
}

#[test]
fn slow_clone_is_reported_once() {
    simulate(|| {
        let log = Log::default();
        let builder = lone_server().logger(log.logger());
        let server = start_one(builder.configure(|config| config.node.compact_after_bytes = 1_000));
        // A debug build also clones a small state for its first commands.
        server.call(add(&"x".repeat(100_000))).unwrap();
        sleep(SECOND);
        for _ in 0..2 {
            let hold = Hold::new(CLONE);
            server.call(add(&"x".repeat(2_000))).unwrap();
            sleep(SECOND);
            drop(hold);
            sleep(SECOND);
        }
        assert_eq!(log.count("persistent collections"), 1);
        assert_contains(&server.metrics().render(), "event=\"slow_clone\"} 1");
    });
}

#[test]
fn replica_that_starts_slowly_delays_no_other_group() {
    simulate(|| {
        let addresses = addresses::<2>();
        let servers = cluster(&addresses);
        let groups = servers.each_ref().map(|server| {
            [place_on(server, "slow", &addresses[..1]), place_on(server, "other", &addresses[1..])]
        });
        let hold = Hold::new(CLONE);
        let admin = servers[0].admin();
        let mut moved = admin.group("slow").replica(&addresses[0]).move_to(&addresses[1]);
        wait_until("the replica starts", || hold.calls() > 0);
        admin.group("other").remove().wait(TIMEOUT).unwrap();
        wait_until("the replica of the other group has stopped", || groups[1][1].status().is_none());
        drop(hold);
        moved.wait(TIMEOUT).unwrap();
    });
}

#[test]
fn server_is_not_ready_while_applying_backlog() {
    simulate(|| {
        let server = start_one(lone_server());
        let is_ready = || server.server_status().readiness_failures().count() == 0;
        server.call(add("x")).unwrap();
        wait_until("it is ready", is_ready);
        let hold = Hold::new("held");
        let _query = server.query_async(count("held"));
        sleep(7 * SECOND);
        let _calls: Vec<_> = (0..60).map(|_| server.call_async(add(SLOW))).collect();
        sleep(20 * SECOND);
        drop(hold);
        for _ in 0..10 {
            sleep(200 * MILLISECOND);
            assert!(!is_ready());
        }
        wait_until("it is ready again", is_ready);
    });
}
