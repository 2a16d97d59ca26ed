//! Tests how the logs and metrics show the switch to a new version.

use super::*;

const SWITCHED: &str = "switched from state machine version 1 to 2";

/// Returns the active version, the supported version and the number of outdated groups.
fn gauges<S: Replicated>(server: &Server<S>) -> [u64; 3] {
    let page = server.metrics().render();
    ["quorate_state_version{", "quorate_state_version_supported{", "quorate_groups_outdated{"].map(|name| {
        let line = page.lines().find(|line| line.starts_with(name)).expect(name);
        line.rsplit(' ').next().unwrap().parse().unwrap()
    })
}

#[test]
fn version_switch_is_logged_once_per_server_and_shown_in_metrics() {
    simulate(|| {
        let addresses = addresses();
        let old = start_version_1(&addresses);
        assert_eq!(gauges(&old[0]), [1, 1, 0]);
        let logs = [(); 3].map(|()| Log::default());
        let upgrade = |at: usize| {
            let builder = server(&addresses[at]).cluster(&addresses).logger(logs[at].logger());
            builder.start(version_2::Points::default()).unwrap()
        };
        let mut new = Vec::new();
        for (at, server) in old.iter().enumerate() {
            assert!(new.iter().all(|server| gauges(server) == [1, 2, 1]));
            server.stop().unwrap();
            new.push(upgrade(at));
            new[at].state();
        }
        wait_until("version 2 has begun", || new.iter().all(|server| gauges(server) == [2, 2, 0]));

        // The restarted server replays the switch from its log.
        new[0].stop().unwrap();
        new[0] = upgrade(0);
        new[0].state();
        assert_eq!(gauges(&new[0]), [2, 2, 0]);
        assert_eq!(logs.each_ref().map(|log| log.count(SWITCHED)), [1; 3]);
    });
}

#[test]
fn version_switch_is_not_logged_again_after_a_restart_from_a_snapshot() {
    simulate(|| {
        let [joiner] = addresses();
        let addresses = addresses::<3>();
        let builders = addresses.each_ref().map(|address| builder(address).cluster(&addresses));
        let servers: [Server<version_2::Points>; 3] = start(builders).map(Result::unwrap);
        wait_until("version 2 has begun", || servers.iter().all(|it| it.state_version() == Some(2)));
        for _ in 0..300 {
            servers[0].call(version_2::Command::Buy { cents: 150 }).unwrap();
        }
        // The new server catches up and takes a snapshot, from which it starts the second time.
        let log = Log::default();
        for _ in 0..2 {
            let builder = builder(&joiner).join(&addresses[0]).logger(log.logger());
            let joined = builder.start(version_2::Points::default()).unwrap();
            joined.state();
            sleep(SECOND);
            assert_eq!(log.count(SWITCHED), 1);
        }
    });
}
