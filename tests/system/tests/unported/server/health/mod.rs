//! The status must not say that all is well while a server makes no progress.

mod disk;
mod operations;

use std::{fs, sync::Arc};

use quorate::admin::{Admin, AdminError, Health, Operation};

use self::disk::Disk;
use super::{client::liveness::release, *};
use crate::{log::Log, tcp::support::proxy::Proxy, wait::eventually};

pub(super) fn admin(addresses: &[String]) -> Admin {
    Admin::builder(addresses).secret(secret()).timeout(PATIENCE).connect()
}

/// Waits until the status has this fault tolerance, and problems with all these words, or none.
fn await_health(admin: &Admin, fault_tolerance: Option<usize>, words: &[&str]) -> Health {
    eventually(&format!("the status has {fault_tolerance:?} and {words:?}"), || {
        thread::sleep(Duration::from_millis(200));
        let health = admin.status().map(|status| status.health).ok()?;
        let is_told = |words: &&str| health.problems.iter().any(|problem| problem.contains(words));
        let is_right = words.iter().all(is_told) && words.is_empty() == health.problems.is_empty();
        (is_right && health.fault_tolerance == fault_tolerance).then_some(health)
    })
}

#[track_caller]
fn assert_refused(mut operation: Operation, reason: &str) {
    let end = operation.wait(PATIENCE);
    assert!(matches!(&end, Err(AdminError::Refused(text)) if text.contains(reason)), "{end:?}");
}

#[test]
fn l1_follower_whose_disk_hangs_does_not_count() {
    let (data, addresses, log) = (tempfile::tempdir().unwrap(), free_addresses::<3>(), Log::default());
    let disks: [Disk; 3] = std::array::from_fn(|_| Disk::default());
    let servers = start::<3>(std::array::from_fn(|at| {
        let builder = server(data.path(), &addresses[at]).cluster(&addresses);
        builder.configure(|config| config.disk.file_system = Arc::new(disks[at].clone())).logger(log.logger())
    }));
    let (servers, admin) = (servers.map(|server| server.unwrap().with_timeout(PATIENCE)), admin(&addresses));
    await_health(&admin, Some(1), &[]);
    let leader = leader(&servers);
    let (follower, name) = ((leader + 1) % 3, format!("n{}", (leader + 1) % 3 + 1));

    disks[follower].hangs.store(true, Ordering::Relaxed);
    // No command is sent yet, so only the probe can find it.
    await_health(&admin, Some(0), &[&format!("{name} says: the disk has finished no write")]);
    assert_eq!(
        servers[follower].server_status().readiness_failures().next().unwrap().kind,
        quorate::admin::ConditionKind::DiskStalled
    );
    assert_eq!(
        servers[follower].server_status().impaired,
        [quorate::NodeId(follower as u64 + 1)],
        "also in groups that are idle"
    );
    let metrics = servers[follower].metrics().render();
    assert!(metrics.contains("condition=\"disk_stalled\",severity=\"critical\"} 1"), "{metrics}");
    let gauge = format!("quorate_fault_tolerance{{node=\"{name}\"}} 0");
    wait_until("the gauge has it too", || servers[follower].metrics().render().contains(&gauge));
    wait_until("the log has it too", || log.count("so this server acknowledges nothing") > 0);
    servers[leader].call(add("a")).unwrap();
    await_health(&admin, Some(0), &[&format!("{name} does not keep up")]);
    let healthy = format!("n{}", (leader + 2) % 3 + 1);
    for operation in [
        servers[leader].admin().demote(&healthy),
        admin.remove(&healthy),
        admin.group("main").transfer(&name),
    ] {
        assert_refused(operation, &format!("first repair {name}, or remove it. {name} says: the disk"));
    }

    disks[follower].hangs.store(false, Ordering::Relaxed);
    await_health(&admin, Some(1), &[]);
    wait_until("the log has the end", || log.count("the disk finishes writes again") > 0);
}

#[test]
fn l2_endless_query_or_apply_is_reported_by_the_server_that_it_blocks() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<3>());
    let (servers, admin) = (cluster(data.path(), &addresses), admin(&addresses));
    let groups = servers
        .each_ref()
        .map(|server| server.group("orders").timeout(PATIENCE).start(Words::default()).unwrap());
    await_health(&admin, Some(1), &[]);
    wait_until("the group is quiesced", || groups[0].status().is_some_and(|status| status.is_quiesced));

    let local = groups[0].with_timeout(PATIENCE).with_consistency(quorate::Consistency::Local);
    let query = local.query_async(Command::Count("slow query of health".to_owned()));
    let health = await_health(&admin, Some(0), &["n1 says: the state machine has been stuck in `query`"]);
    assert_eq!(health.weakest_group, "orders");
    assert_eq!(servers[0].server_status().liveness_failures().count(), 0, "the other groups work");
    release("slow query of health");

    let call = servers[0].call_async(add("slow command of health"));
    await_health(&admin, None, &["stuck in `apply`"]);
    wait_until("a server is not live", || {
        servers.iter().any(|server| server.server_status().liveness_failures().count() > 0)
    });
    release("slow command of health");
    await_health(&admin, Some(1), &[]);
    drop((query, call));
}

#[test]
#[ignore = "a backup waits for a minute before it gives up"]
fn backup_names_the_state_machine_that_is_stuck() {
    #[derive(Clone, Serialize, Deserialize)]
    struct Endless;
    impl Replicated for Endless {
        type Command = ();
        type Reply = ();

        fn apply(&mut self, (): ()) {
            thread::sleep(Duration::from_secs(3600));
        }
    }
    let data = tempfile::tempdir().unwrap();
    let server = Server::open(data.path().join("server")).start(Endless).unwrap();
    let _call = server.call_async(());
    wait_until("it is stuck", || server.server_status().liveness_failures().count() > 0);
    let error = server.admin().backup(data.path().join("backup")).wait(3 * PATIENCE).unwrap_err().to_string();
    assert!(error.contains("stuck in `apply`") && !error.contains("majority"), "{error}");
}

#[test]
fn l3_server_whose_directory_is_gone_acknowledges_nothing_and_says_why() {
    let delete: fn(&Path) = |path| fs::remove_dir_all(path).unwrap();
    let replace: fn(&Path) = |path| {
        let (log, old) = (path.join("log"), path.join("old"));
        fs::rename(&log, &old).unwrap();
        fs::create_dir(&log).unwrap();
        for file in fs::read_dir(old).unwrap().map(Result::unwrap) {
            fs::copy(file.path(), log.join(file.file_name())).unwrap();
        }
    };
    let delete_identity: fn(&Path) = |path| fs::remove_file(path.join("identity")).unwrap();
    for (damage, calls) in [(delete, true), (replace, true), (delete, false), (delete_identity, false)] {
        let (data, [address]) = (tempfile::tempdir().unwrap(), free_addresses());
        let server = server(data.path(), &address).start(Words::default()).unwrap().with_timeout(PATIENCE);
        server.call(add("a")).unwrap();
        damage(&directory(data.path(), &address));
        let server = server.with_timeout(Duration::from_secs(1));
        assert!(!calls || server.call(add("b")).is_err());
        let reason = eventually("it stops", || server.stop_reason()).to_string();
        assert!(reason.contains("was deleted, moved or replaced"), "{reason}");
        assert!(server.server_status().liveness_failures().any(|it| it.message.contains("was deleted")));
    }
}

#[test]
fn l3_directory_without_permissions_is_no_full_disk() {
    let (data, [address], disk) = (tempfile::tempdir().unwrap(), free_addresses(), Disk::default());
    let builder =
        server(data.path(), &address).configure(|config| config.disk.file_system = Arc::new(disk.clone()));
    let server = builder.start(Words::default()).unwrap().with_timeout(PATIENCE);
    disk.is_protected.store(true, Ordering::Relaxed);
    // No command is sent yet, so only the probe can find it.
    await_health(&admin(&[address]), None, &["it cannot create files in"]);
    for _ in 0..6 {
        server.call(add(&"a".repeat(100_000))).unwrap();
    }
    wait_until("it names the cause", || {
        let conditions = server.server_status().conditions;
        conditions.iter().any(|it| {
            it.kind == quorate::admin::ConditionKind::LogNotExtended
                && it.message.contains("permission denied")
        })
    });
    // The writer would report a full disk after one command, and the next ones would be refused.
    for _ in 0..5 {
        server.call(add("b")).unwrap();
    }
    assert!(!server.status().unwrap().is_storage_full);
}

#[test]
fn l4_server_is_not_healthy_before_it_has_applied_its_log() {
    let (data, [address]) = (tempfile::tempdir().unwrap(), free_addresses());
    let start =
        || server(data.path(), &address).logger(quorate::logging::discard()).start(Words::default()).unwrap();
    let has_failed = |server: &Server<Words>| {
        server
            .server_status()
            .conditions
            .iter()
            .any(|it| it.kind == quorate::admin::ConditionKind::StateFailed)
    };
    let server = start();
    let _call =
        server.group("orders").timeout(PATIENCE).start(Words::default()).unwrap().call_async(Command::Panic);
    wait_until("the group has failed", || has_failed(&server));
    drop(server);

    let (server, admin) = (start(), admin(std::slice::from_ref(&address)));
    let is_unhealthy = || {
        admin
            .status()
            .map(|status| status.health)
            .is_ok_and(|health| !health.problems.is_empty() && health.fault_tolerance.is_none())
    };
    assert!(is_unhealthy());
    await_health(&admin, None, &["this program does not start it"]);
    let _group = server.group("orders").timeout(PATIENCE).start(Words::default()).unwrap();
    wait_until("the group has failed again", || {
        assert!(is_unhealthy());
        has_failed(&server)
    });
}

#[test]
fn l7_follower_that_cannot_send_to_its_leader_is_not_ready() {
    let (data, [first, second]) = (tempfile::tempdir().unwrap(), free_addresses());
    let proxy = Proxy::new(first.parse().unwrap());
    let leader = server(data.path(), &first).advertise(proxy.address.to_string());
    let _leader = leader.start(Words::default()).unwrap();
    let follower = server(data.path(), &second).join(proxy.address.to_string()).learner();
    let follower = follower.start(Words::default()).unwrap();
    let wait_for = |names: &[&str]| {
        wait_until(&format!("the probe fails because of {names:?}"), || {
            thread::sleep(Duration::from_millis(200));
            follower
                .server_status()
                .readiness_failures()
                .map(|it| it.kind.to_string())
                .eq(names.iter().copied())
        });
    };
    wait_for(&[]);
    proxy.cut();
    wait_for(&["leader_unreachable"]);
    assert_eq!(follower.server_status().liveness_failures().count(), 0, "a restart would not help");
    proxy.heal();
    wait_for(&[]);
}
