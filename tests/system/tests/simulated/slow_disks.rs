//! Tests clusters in which every fsync is slow.

use std::time::Duration;

use crate::support::*;

fn set_fsync_time(servers: &[ServerProcess], time: Duration) {
    for server in servers {
        server.process.machine().set_sync_time(time, time);
    }
}

fn term(server: &ServerProcess) -> u64 {
    server.run(|server| server.status().unwrap().core.hard_state.term.0)
}

#[test]
fn failover_succeeds_with_fsyncs_of_up_to_two_seconds() {
    let failures: [fn(&ServerProcess); 2] = [|leader| leader.process.kill(), |leader| leader.process.pause()];
    for fsync in [400 * MILLISECOND, SECOND, 2 * SECOND] {
        for fail in failures {
            simulate(|| {
                let mut servers = Vec::from(cluster_on_machines::<Words>(|builder| builder));
                let client = client::<Words>(&ON_MACHINES).with_timeout(60 * SECOND);
                assert_eq!(client.call(add("a")), Ok(1));
                set_fsync_time(&servers, fsync);
                let leader = servers.remove(servers.iter().position(|server| server.run(leads)).unwrap());
                fail(&leader);
                takes(3 * fsync..10 * fsync + SECOND, || assert_eq!(client.call(add("a")), Ok(2)));

                let elected = term(&servers[0]);
                for count in 3..20 {
                    assert_eq!(client.call(add("a")), Ok(count));
                }
                assert_eq!(term(&servers[0]), elected, "the new leader must stay");
                leader.process.kill();
            });
        }
    }
}

#[test]
fn status_names_a_disk_that_is_too_slow_for_elections() {
    simulate(|| {
        let servers = cluster_on_machines::<Words>(|builder| builder);
        let admin = admin(&ON_MACHINES);
        for (fsync, is_too_slow) in [(1_900, false), (2_100, true), (1, false)] {
            set_fsync_time(&servers, fsync * MILLISECOND);
            // Two probes must be slow, and each one first waits for the slow writes of the log.
            sleep(30 * SECOND);
            let problems = admin.status().unwrap().health.problems.join("\n");
            assert_eq!(problems.contains("the disk is too slow"), is_too_slow, "{fsync} ms: {problems}");
        }
    });
}

#[test]
fn node_without_a_leader_blames_its_slow_disk() {
    simulate(|| {
        let log = Log::default();
        let logger = log.logger();
        let servers = cluster_on_machines::<Words>(move |builder| builder.logger(logger.clone()));
        let leader = eventually("a server leads", || servers.iter().find(|server| server.run(leads)));
        set_fsync_time(&servers, 4 * SECOND);
        leader.process.kill();
        wait_until("the log names the disk", || {
            log.count("there is no leader, and this node's disk is slow") > 0
        });
        set_fsync_time(&servers, MILLISECOND);
    });
}

/// A known limitation: a new segment takes several fsyncs, which a leader that was elected on a fast disk
/// mistakes for one hung write.
#[test]
fn segment_rollover_on_slow_disks_causes_an_election() {
    simulate(|| {
        let servers = cluster_on_machines::<Words>(|builder| builder);
        let client = client::<Words>(&ON_MACHINES).with_timeout(60 * SECOND);
        client.call(add("a")).unwrap();
        let before = term(&servers[0]);
        set_fsync_time(&servers, 800 * MILLISECOND);
        for count in 1..=16 {
            assert_eq!(client.call(add(&"x".repeat(4_000))), Ok(count));
        }
        assert!(term(&servers[0]) > before);
    });
}
