//! Tests detection of a server that runs alone while its configured peers run a different cluster.

use quorate::{Server, admin::ConditionKind, recovery::Backup, tcp::Secret};

use crate::support::*;

const BACKUP: &str = "/cluster.backup";

fn reports_rival(server: &Server<Words>) -> bool {
    server.server_status().readiness_failures().any(|condition| condition.kind == ConditionKind::RivalCluster)
}

#[track_caller]
fn assert_no_rival(server: &Server<Words>) {
    for _ in 0..100 {
        assert!(!reports_rival(server), "{:?}", server.server_status().conditions);
        sleep(100 * MILLISECOND);
    }
}

fn back_up(server: &Server<Words>) {
    server.call(add("a")).unwrap();
    server.admin().backup(BACKUP).wait(TIMEOUT).unwrap();
}

fn restore(address: &str) {
    lose_directory(&directory(address));
    Backup::open(BACKUP).unwrap().restore(directory(address), |_| {}).unwrap();
}

/// Returns the addresses of three stopped servers that were all restored from the same backup.
fn restored_everywhere() -> [String; 3] {
    let addresses = addresses();
    back_up(&cluster(&addresses)[0]);
    for address in &addresses {
        restore(address);
    }
    addresses
}

#[test]
fn second_restored_server_does_not_start_and_keeps_its_directory() {
    simulate(|| {
        let addresses = restored_everywhere();
        let first = start_one(server(&addresses[0]).cluster(&addresses));
        sleep(SECOND);
        let before = files::contents(&directory(&addresses[1]));
        let error = start_error(server(&addresses[1]).cluster(&addresses));
        assert_contains(&error, &format!("{} already belongs to cluster", addresses[0]));
        assert!(files::contents(&directory(&addresses[1])) == before);
        assert_no_rival(&first);

        // Start a separate cluster deliberately, by leaving the first server out of the list.
        let second = start_one(server(&addresses[1]).cluster(&addresses[1..]));
        assert_eq!(second.query(count("a")), Ok(1));
        wait_until("the first server notices", || reports_rival(&first));
    });
}

#[test]
fn restored_servers_that_start_together_are_unhealthy_until_one_is_left() {
    simulate(|| {
        let addresses = restored_everywhere();
        let servers = cluster(&addresses);
        wait_until("all servers notice", || servers.iter().all(reports_rival));
        let problems = admin(&addresses).status().unwrap().health.problems;
        assert_contains(&problems[0], "keep one cluster");

        let [kept, second, third] = servers;
        drop((second, third));
        wait_until("the condition clears", || !reports_rival(&kept));
    });
}

#[test]
fn wiped_server_detects_its_old_cluster() {
    for has_secret in [true, false] {
        simulate(|| {
            let addresses = addresses::<3>();
            let builder = |address: &String| {
                server(address).insecure().configure(|config| config.tcp.secret = has_secret.then(secret))
            };
            let builders = addresses.each_ref().map(|address| builder(address).cluster(&addresses));
            let [first, second, third] = start(builders).map(Result::unwrap);
            drop(first);
            lose_directory(&directory(&addresses[0]));
            // A start that happens to be dialed fails.
            let alone = eventually("it starts", || builder(&addresses[0]).start(Words::default()).ok());
            wait_until("it notices", || reports_rival(&alone));
            assert_no_rival(&second);

            drop((second, third));
            wait_until("the condition clears", || !reports_rival(&alone));
        });
    }
}

#[test]
fn predecessor_servers_are_not_rivals() {
    simulate(|| {
        let addresses = addresses::<3>();
        let [mut latest, _leftovers @ ..] = cluster(&addresses);
        // After the second restore, they belong to the predecessor's predecessor.
        for _ in 0..2 {
            back_up(&latest);
            drop(latest);
            restore(&addresses[0]);
            latest = start_one(server(&addresses[0]).cluster(&addresses));
            assert_no_rival(&latest);
        }
    });
}

#[test]
fn correct_restore_does_not_dial_the_old_servers() {
    simulate(|| {
        let addresses = restored_everywhere();
        let log = Log::default();
        let first = start_one(server(&addresses[0]).cluster(&addresses).logger(log.logger()));
        assert_no_rival(&first);
        lose_directory(&directory(&addresses[1]));
        let second = start_one(server(&addresses[1]).join(&addresses[0]).logger(log.logger()));
        assert_no_rival(&second);
        assert_eq!(log.count("n1"), 0, "{:#?}", log.lines());
    });
}

#[test]
fn cluster_that_was_shrunk_to_one_server_has_no_rival() {
    simulate(|| {
        let addresses = addresses::<3>();
        let servers = cluster(&addresses);
        for address in &addresses[1..] {
            servers[0].admin().remove(address).wait(TIMEOUT).unwrap();
        }
        assert_no_rival(&servers[0]);
    });
}

#[test]
fn cluster_with_different_secret_is_not_a_rival() {
    simulate(|| {
        let addresses = addresses::<3>();
        let [first, _others @ ..] = cluster(&addresses);
        drop(first);
        lose_directory(&directory(&addresses[0]));
        let builder = || server(&addresses[0]).secret(Secret::from_bytes("fedcba9876543210").unwrap());
        drop(start_one(builder()));
        assert_no_rival(&start_one(builder().cluster(&addresses)));
    });
}
