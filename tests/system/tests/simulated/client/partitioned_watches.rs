//! Tests watches that need no leader, on a server that is cut off from the majority.

use std::net::IpAddr;

use quorate::Consistency;
use quorate_simulator::os::Process;

use super::*;

/// The address of the read replica, which follows the voters in [`servers`].
const READ_REPLICA: &str = "10.0.0.4:7000";

/// Starts three voters and a read replica, each with a replica of the group "named".
fn servers() -> Vec<ServerProcess> {
    let mut servers = Vec::from(cluster_on_machines::<Words>(|builder| builder));
    let learner = start_on_machine(&machine(4), |builder| builder.join(ON_MACHINES[0]).learner());
    servers.push(learner.join().unwrap().unwrap());
    servers[0].run(|server| wait_for_read_replica(server, READ_REPLICA));
    for server in &servers {
        server.run(|server| drop(start_on(server, "named")));
    }
    servers
}

fn host(server: &ServerProcess) -> IpAddr {
    server.process.machine().host()
}

fn partition(one: IpAddr, other: IpAddr) {
    os().block(one, other);
    os().block(other, one);
}

/// Partitions a server from all others, but not from clients.
fn isolate(servers: &[ServerProcess], at: usize) {
    for other in servers.iter().filter(|other| host(other) != host(&servers[at])) {
        partition(host(&servers[at]), host(other));
    }
}

/// Returns a handle to the group `name` that prefers `server`.
fn handle_at(server: &ServerProcess, name: &str, consistency: Consistency) -> Group<Words> {
    client::<Words>(&[format!("{}:7000", host(server))]).group::<Words>(name).with_consistency(consistency)
}

/// Adds a word on the majority side, while the server `isolated` is not on it.
fn add_on_majority(servers: &[ServerProcess], isolated: usize, name: &'static str) -> u64 {
    servers[(isolated + 1) % 3].run(move |server| {
        let group = if name == "main" { LocalGroup::clone(server) } else { start_on(server, name) };
        group.call(add("a")).unwrap()
    })
}

/// Each server takes a turn, so the isolated one is a leader, a follower and a read replica. The named group has
/// quiesced by then.
#[test]
fn watch_leaves_a_server_without_a_majority_and_keeps_its_watermark() {
    for (at, name) in (0..4).flat_map(|at| [(at, "main"), (at, "named")]) {
        simulate(|| {
            let servers = servers();
            let reader = handle_at(&servers[at], name, Consistency::Sequential);
            let mut watch = reader.watch_async(count("a"), &0);
            sleep(5 * SECOND);
            isolate(&servers, at);
            let begin = Instant::now();
            sleep(3 * SECOND);
            assert_eq!(add_on_majority(&servers, at, name), 1);
            assert_eq!(watch.wait(TIMEOUT), Ok(1), "{name} on server {at}");
            assert_between(begin.elapsed(), Duration::ZERO, TIMEOUT);
            assert_eq!(takes_ms(0..100, || reader.query(count("a"))), Ok(1));

            // The isolated server is the only one left, but its state is older than what the handle has seen.
            for other in servers.iter().filter(|other| host(other) != host(&servers[at])) {
                other.process.kill();
            }
            reader.query(count("a")).unwrap_err();
        });
    }
}

#[test]
fn new_watch_leaves_a_server_without_a_majority_but_queries_stay() {
    for consistency in [Consistency::Sequential, Consistency::Local] {
        simulate(|| {
            let servers = servers();
            isolate(&servers, 0);
            sleep(3 * SECOND);
            assert_eq!(add_on_majority(&servers, 0, "main"), 1);
            let reader = handle_at(&servers[0], "main", consistency);
            for _ in 0..15 {
                assert_eq!(reader.query(count("a")), Ok(0));
                sleep(SECOND);
            }
            assert_eq!(takes_ms(2_000..3_000, || reader.watch(count("a"), &0)), Ok(1));
        });
    }
}

#[test]
fn watch_stays_if_no_reachable_server_reports_a_leader() {
    for has_majority in [false, true] {
        simulate(|| {
            let servers = servers();
            let reader = handle_at(&servers[0], "main", Consistency::Sequential);
            isolate(&servers, 0);
            if has_majority {
                for other in &servers[1..] {
                    partition(Process::current().machine().host(), host(other));
                }
            } else {
                isolate(&servers, 1);
            }
            for _ in 0..3 {
                assert_eq!(reader.watch(count("a"), &0), Err(CallError::WaitTimedOut));
                assert_eq!(takes_ms(0..100, || reader.query(count("a"))), Ok(0));
            }
            os().unblock_all();
            assert_eq!(add_on_majority(&servers, 0, "main"), 1);
            assert_eq!(reader.watch(count("a"), &0), Ok(1));
        });
    }
}

/// The clients start at different times, so some of them probe the read replica during each election.
#[test]
fn watch_stays_on_a_read_replica_during_elections() {
    simulate(|| {
        let servers = servers();
        let readers: Vec<_> = (0..60)
            .map(|number| {
                sleep(100 * MILLISECOND);
                let name = if number % 2 == 0 { "main" } else { "named" };
                let reader = handle_at(&servers[3], name, Consistency::Sequential);
                (reader.watch_async(count("a"), &0), reader)
            })
            .collect();
        for voter in &servers[..3] {
            voter.process.pause();
            sleep(4 * SECOND);
            voter.process.resume();
            sleep(3 * SECOND);
        }
        // A client that has moved to a voter now needs a second or more to fail over.
        for voter in &servers[..3] {
            voter.process.pause();
        }
        for (_, reader) in &readers {
            assert_eq!(takes_ms(0..10, || reader.query(count("a"))), Ok(0));
        }
    });
}
