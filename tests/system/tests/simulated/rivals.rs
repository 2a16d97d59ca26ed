//! Tests detection of a server that runs alone while its configured peers run a different cluster.

use std::{net::IpAddr, path::Path};

use quorate::{
    Import, Server, ServerBuilder,
    admin::ConditionKind,
    client::CallError,
    recovery::{Backup, RecoveryError, RecoveryPlan},
    server::ServerError,
    tcp::Secret,
};
use quorate_simulator::{
    disk::{Fault, Unsynced},
    os::{Machine, file_system},
};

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
fn restored_server_that_has_only_run_alone_still_checks_for_a_rival() {
    simulate(|| {
        let addresses = restored_everywhere();
        let _first = start_one(server(&addresses[0]).cluster(&addresses));
        let alone = start_one(server(&addresses[1]).cluster(&addresses[1..]));
        sleep(5 * SECOND);
        drop(alone);
        let error = start_error(server(&addresses[1]).cluster(&addresses));
        assert_contains(&error, &format!("{} already belongs to cluster", addresses[0]));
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
            assert_contains(&start_error(builder(&addresses[0])), "seems to have lost its data");

            // The server creates a cluster only if no old member can reach it at that time.
            drop((second, third));
            let alone = start_one(builder(&addresses[0]));
            let [second, third] = [1, 2].map(|at| start_one(builder(&addresses[at]).cluster(&addresses)));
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

fn reports_seeds(server: &Server<Words>) -> bool {
    server.server_status().conditions.iter().any(|it| it.kind == ConditionKind::SeedsMisconfigured)
}

#[test]
fn server_that_runs_alone_grows_only_with_settings_that_survive_a_lost_disk() {
    for lists_itself in [false, true] {
        simulate(|| {
            let [a, b, c] = addresses();
            let alone = if lists_itself { server(&a).cluster([&a]) } else { server(&a) };
            let first = start_one(alone);
            first.call(add("a")).unwrap();
            let error = start_error(server(&b).join(&a));
            assert_contains(&error, &format!("restart it with `join(\"{b}\")`"));
            assert_eq!(first.addresses().len(), 1);

            drop(first);
            let first = start_one(server(&a).join(&b));
            let _others = [&b, &c].map(|address| start_one(server(address).join(&a)));
            wait_until("all vote", || voter_count(&first) == 3);
            drop(first);
            lose_directory(&directory(&a));
            assert_contains(&start_error(server(&a).join(&b)), "`take_over`");
            assert_eq!(client::<Words>(&[a, b, c]).query(count("a")), Ok(1));
        });
    }
}

#[test]
fn member_that_is_configured_to_run_alone_is_warned() {
    simulate(|| {
        let addresses = addresses::<3>();
        let [first, second, _third] = cluster(&addresses);
        drop(first);
        let first = start_one(server(&addresses[0]));
        wait_until("it warns", || reports_seeds(&first));
        assert!(!reports_seeds(&second));
        assert_no_rival(&first);
    });
}

#[test]
fn server_that_once_ran_alone_does_not_ignore_join() {
    simulate(|| {
        let [a, b] = addresses();
        let _first = start_one(growable(&a));
        start_one(server(&b)).call(add("tried")).unwrap();
        for builder in [server(&b).join(&a), server(&b).cluster([&a, &b])] {
            assert_contains(&start_error(builder), &format!("{a} already belongs to cluster"));
        }
    });
}

#[test]
fn server_with_a_rival_does_not_grow_and_growth_does_not_hide_a_rival() {
    simulate(|| {
        let [a, b, c] = addresses();
        drop(start_one(server(&a)));
        drop(start_one(server(&b)));
        let second = start_one(server(&b).join(&a));
        let first = start_one(server(&a));
        wait_until("it notices", || reports_rival(&second));
        assert_contains(&start_error(server(&c).join(&b)), &format!("{a} belongs to cluster"));

        drop(first);
        wait_until("the condition clears", || !reports_rival(&second));
        let _third = start_one(server(&c).join(&b));
        wait_until("both vote", || voter_count(&second) == 2);
        let _first = start_one(server(&a));
        wait_until("it notices again", || reports_rival(&second));
    });
}

#[test]
fn stray_seed_is_reported_and_does_not_block_a_restart() {
    simulate(|| {
        let [a, b, stray] = addresses();
        let _stray = start_one(server(&stray));
        let [first, second] = cluster(&[a.clone(), b.clone()]);
        drop(first);
        let first = start_one(server(&a).join(&stray));
        assert_eq!(first.call(add("a")), Ok(1));
        wait_until("it warns", || reports_seeds(&first));
        assert_no_rival(&first);

        // The same holds for the last member of a cluster.
        first.admin().remove(&b).wait(TIMEOUT).unwrap();
        sleep(SECOND);
        drop((first, second));
        assert_eq!(start_one(server(&a).join(&stray)).call(add("a")), Ok(2));
    });
}

/// Imports data once, and copies the directory to the other addresses.
fn import_and_copy(addresses: &[String]) {
    Import::new(directory(&addresses[0])).create(Words::default()).unwrap();
    for address in &addresses[1..] {
        files::copy(&directory(&addresses[0]), &directory(address));
    }
}

fn joining_all(address: &str, addresses: &[String]) -> ServerBuilder<Words> {
    addresses.iter().fold(server(address), ServerBuilder::join)
}

#[test]
fn copies_of_one_directory_that_start_together_are_rivals() {
    simulate(|| {
        let addresses = addresses::<3>();
        import_and_copy(&addresses);
        let servers = start(addresses.each_ref().map(|it| joining_all(it, &addresses))).map(Result::unwrap);
        wait_until("all servers notice", || servers.iter().all(reports_rival));
        assert_contains(&admin(&addresses).status().unwrap().health.problems[0], "different clusters");

        let [kept, second, third] = servers;
        drop((second, third));
        wait_until("the condition clears", || !reports_rival(&kept));
    });
}

#[test]
fn copy_of_a_directory_does_not_start_beside_the_original() {
    simulate(|| {
        let addresses = addresses::<3>();
        import_and_copy(&addresses[..2]);
        let first = start_one(joining_all(&addresses[0], &addresses));
        assert_contains(&start_error(joining_all(&addresses[1], &addresses)), "already belongs to cluster");
        assert_no_rival(&first);

        // The copy is noticed even if it knows only a server that has joined the original.
        let _joined = start_one(server(&addresses[2]).join(&addresses[0]));
        assert_contains(
            &start_error(server(&addresses[1]).join(&addresses[2])),
            "already belongs to cluster",
        );
    });
}

/// The three ways to create the directory of a cluster's first server offline.
const OFFLINE_TOOLS: [fn(&Path); 3] = [
    |path| Import::new(path).create(Words::default()).unwrap(),
    |path| {
        start_one(lone_server()).admin().backup(BACKUP).wait(TIMEOUT).unwrap();
        Backup::open(BACKUP).unwrap().restore(path, |_| {}).unwrap();
    },
    |path| {
        start_one(lone_server()).call(add("old")).unwrap();
        RecoveryPlan::of([LONE_DIRECTORY]).unwrap().execute(path, |_, _| {}).unwrap();
    },
];

/// Follows the advice for a rival: moves the directory of the stopped server at `rival` aside, and lets that
/// server join `kept`. Checks how many writes each of the two clusters still has.
fn discard_rival(kept: &Server<Words>, addresses: &[String; 2], rival: usize, writes: [u64; 2]) {
    let aside = Path::new("/aside");
    file_system().rename(&directory(&addresses[rival]), aside).unwrap();
    wait_until("the condition clears", || !reports_rival(kept));
    let joined = start_one(joining_all(&addresses[rival], addresses));
    wait_until("both vote", || voter_count(kept) == 2);
    assert_eq!(joined.cluster_id(), kept.cluster_id());
    assert_eq!(joined.query(count("a")), Ok(writes[1 - rival]));
    assert_no_rival(kept);
    assert_eq!(start_one(lone_server_in(aside)).query(count("a")), Ok(writes[rival]));
}

#[test]
fn client_refuses_a_copy_that_starts_while_the_original_restarts() {
    for create in OFFLINE_TOOLS {
        simulate(|| {
            let addresses = addresses::<2>();
            let [a, c] = &addresses;
            create(&directory(a));
            files::copy(&directory(a), &directory(c));
            let original = start_one(joining_all(a, &addresses));
            let client = client::<Words>(&addresses);
            for writes in 1..=5 {
                start_error(joining_all(c, &addresses));
                assert_eq!(client.call(add("a")), Ok(writes));
            }
            drop(original);
            let copy = start_one(joining_all(c, &addresses));
            let answer = client.query(count("a"));
            assert!(matches!(answer, Err(CallError::Unreachable(_))), "{answer:?}");
            assert_contains(&start_error(joining_all(a, &addresses)), "either cluster may hold newer data");

            drop(copy);
            let original = start_one(joining_all(a, &addresses));
            assert_eq!(client.query(count("a")), Ok(5));
            discard_rival(&original, &addresses, 1, [5, 0]);
        });
    }
}

#[test]
fn resolving_a_reported_rival_preserves_the_writes_of_both_clusters() {
    simulate(|| {
        let addresses = addresses::<2>();
        import_and_copy(&addresses);
        let servers = start(addresses.each_ref().map(|it| joining_all(it, &addresses))).map(Result::unwrap);
        for at in [0, 1, 1] {
            servers[at].call(add("a")).unwrap();
        }
        wait_until("both notice", || servers.iter().all(reports_rival));
        let conditions = servers[0].server_status().conditions;
        assert!(conditions.iter().any(|it| it.message.contains("directories aside")), "{conditions:?}");
        let [rival, kept] = servers;
        drop(rival);
        discard_rival(&kept, &addresses, 0, [1, 2]);
    });
}

#[test]
fn recovery_tells_a_rival_from_an_older_copy() {
    simulate(|| {
        let addresses = addresses::<2>();
        import_and_copy(&addresses);
        let [original, rival] = addresses.each_ref().map(|address| directory(address));
        let older = Path::new("/older");
        start_one(server(&addresses[0])).call(add("a")).unwrap();
        files::copy(&original, older);
        start_one(server(&addresses[0])).call(add("a")).unwrap();
        drop(start_one(server(&addresses[1])));

        // The rival ran last, so the advice for a copy would lose the writes.
        let error = RecoveryPlan::of([&original, &rival]).unwrap_err();
        assert!(matches!(error, RecoveryError::OtherCluster(..)), "{error}");

        let error = RecoveryPlan::of([older, &original]).unwrap_err();
        assert_contains(&error.to_string(), "use only the directory that the server last ran with");
        RecoveryPlan::of([&original]).unwrap().execute(LONE_DIRECTORY, |_, _| {}).unwrap();
        assert_eq!(start_one(lone_server()).query(count("a")), Ok(2));
    });
}

#[test]
fn status_reports_copies_of_a_directory_that_has_run() {
    simulate(|| {
        let addresses = addresses::<2>();
        drop(start_one(server(&addresses[0])));
        files::copy(&directory(&addresses[0]), &directory(&addresses[1]));
        let _servers = addresses.each_ref().map(|address| start_one(server(address)));
        sleep(SECOND);
        assert_contains(&admin(&addresses).status().unwrap().health.problems[0], "with a second n1");
    });
}

/// Starts and stops a server on `machine` and, if that succeeds, cuts the power. Returns the cluster ID. The
/// server has no address, because storing one would also make the cluster ID durable.
fn run_briefly(machine: &Machine) -> Option<u64> {
    let run = || lone_server().start(Words::default()).map(|server| server.cluster_id());
    let cluster = machine.start_process("server").spawn("main", run).join()?.ok()?;
    machine.power_off(Unsynced::Lost);
    Some(cluster)
}

#[test]
fn cluster_id_survives_a_fault_at_any_point_of_the_first_start() {
    simulate(|| {
        let machine = machine(1);
        let tool = || Import::new(LONE_DIRECTORY).create(Words::default()).unwrap();
        machine.start_process("tool").spawn("main", tool).join().unwrap();
        machine.power_off(Unsynced::Lost);
        let created = machine.disk().fork(0);
        let before = machine.disk().statistics().operations();
        run_briefly(&machine).unwrap();
        let operations = machine.disk().statistics().operations() - before;

        for operation in 1..=operations {
            for fault in [Fault::Crash, Fault::NoSpace] {
                let disk = created.fork(operation);
                disk.fail_at(disk.statistics().operations() + operation, fault);
                machine.power_off(Unsynced::Lost);
                machine.replace_disk(disk);
                // A start that fails leaves its unsynced changes visible to the next one.
                let first = run_briefly(&machine);
                machine.disk().stop_failing();
                let second = run_briefly(&machine).unwrap();
                let third = run_briefly(&machine).unwrap();
                let ids = [first.unwrap_or(second), second];
                assert_eq!(ids, [third; 2], "{fault:?} in operation {operation}");
            }
        }
    });
}

#[test]
fn restart_during_shutdown_finds_the_directory_locked_until_all_else_is_released() {
    simulate_seeds(5, || {
        let [address] = addresses();
        let builder = || server::<Words>(&address).cluster([&address]);
        let mut running = start_one(builder());
        for writes in 1..=5 {
            assert_eq!(running.call(add("a")), Ok(writes));
            let stopped = spawn(move || running.stop());
            running = loop {
                match builder().start(Words::default()) {
                    Err(ServerError::DirectoryInUse(_)) => sleep(MILLISECOND / 50),
                    started => break started.unwrap(),
                }
            };
            stopped().unwrap();
        }
    });
}

const SERVICE: &str = "service:7000";

fn set_service(hosts: &[u8]) {
    let hosts: Vec<IpAddr> = hosts.iter().map(|host| [127, 0, 1, *host].into()).collect();
    os().set_dns_record("service", &hosts);
}

#[test]
fn servers_that_advertise_one_name_are_rivals() {
    // A name may also resolve to only one of the servers at a time.
    for hosts in [&[1, 2, 3][..], &[1]] {
        simulate(|| {
            set_service(hosts);
            let builder =
                |host| server(&format!("127.0.1.{host}:7000")).advertise(SERVICE).cluster([SERVICE]);
            let servers = start([1, 2, 3].map(builder)).map(Result::unwrap);
            wait_until("the other servers notice", || servers[1..].iter().all(reports_rival));
            wait_until("the first notices if it can", || hosts == [1] || reports_rival(&servers[0]));
        });
    }
}

#[test]
fn healthy_cluster_behind_one_name_has_no_rival() {
    simulate(|| {
        set_service(&[1, 2, 3]);
        let addresses = [1, 2, 3].map(|host| format!("127.0.1.{host}:7000"));
        drop(start_one(server(&addresses[0]).advertise(SERVICE).cluster([SERVICE])));
        assert_no_rival(&start_one(server(&addresses[0]).advertise(SERVICE).cluster([SERVICE])));
        // In the second round, the servers restart.
        for _ in 0..2 {
            let servers = addresses.each_ref().map(|address| start_one(server(address).join(SERVICE)));
            wait_until("all vote", || voter_count(&servers[0]) == 3);
            for server in &servers {
                assert_no_rival(server);
                assert!(!reports_seeds(server));
            }
        }
    });
}

#[test]
fn server_is_not_its_own_rival_under_another_name() {
    simulate(|| {
        os().set_dns_record("alias", &[[127, 0, 0, 1].into()]);
        drop(start_one(server("127.0.0.1:7000")));
        assert_no_rival(&start_one(server("127.0.0.1:7000").join("alias:7000")));
    });
}

#[test]
fn imported_server_does_not_start_beside_a_peer_without_a_quorum() {
    simulate(|| {
        let addresses = addresses::<3>();
        drop(cluster(&addresses));
        let _survivor = start_one(joining_all(&addresses[1], &addresses));
        lose_directory(&directory(&addresses[0]));
        import_and_copy(&addresses[..1]);
        let error = start_error(joining_all(&addresses[0], &addresses));
        assert_contains(&error, &format!("{} already belongs to cluster", addresses[1]));
    });
}
