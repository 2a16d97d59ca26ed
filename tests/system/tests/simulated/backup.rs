//! Tests cluster backup and restore.

use std::{
    collections::BTreeMap,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
};

use quorate::{Group, recovery::Backup};
use quorate_simulator::{
    disk::Unsynced,
    os::{self, Link, fs},
};

use crate::support::{files::exists, repeated::Repeated, *};

const FILE: &str = "/cluster.backup";

/// Checks that the backup has these named groups, and returns the bytes of all groups.
fn verify(named: &[&str]) -> u64 {
    let groups = Backup::open(FILE).unwrap().verify().unwrap().groups;
    let names: Vec<_> = groups.iter().map(|group| group.name.as_str()).collect();
    assert_eq!(names, [&["(metadata)", "main"], named].concat());
    groups.iter().map(|group| group.bytes).sum()
}

#[track_caller]
fn assert_counts(group: &Group<Words>, expected: &[(&str, u64)]) {
    let expected: BTreeMap<_, _> = expected.iter().map(|&(word, count)| (word.to_owned(), count)).collect();
    assert_eq!(group.read(|words| words.counts.clone()).unwrap(), expected);
}

#[test]
fn new_cluster_continues_from_a_backup() {
    simulate(|| {
        let (old, new) = (addresses::<3>(), addresses::<2>());
        let servers = cluster(&old);
        // Server 1, which writes the backup, has no replica of this group.
        let orders = servers.each_ref().map(|server| place_on(server, "orders", &old[1..]));
        let payments = servers.each_ref().map(|server| start_on(server, "payments"));
        assert!(orders[0].status().is_none());
        for count in 1..=3 {
            assert_eq!((servers[2].call(add("main")), orders[1].call(add("order"))), (Ok(count), Ok(count)));
        }
        let payment = Repeated::send(&old, Some(secret()), payments[1].group_id().unwrap(), &add("payment"));

        servers[0].admin().backup(FILE).wait(TIMEOUT).unwrap();
        servers[1].call(add("too late")).unwrap();
        let (open, bytes) = (|| Backup::open(FILE).unwrap(), verify(&["orders", "payments"]));
        assert!(open().verify().unwrap().servers.values().flatten().eq(&old));

        // A restore that fails in the middle can be repeated.
        let (into, mut progress) = (directory(&new[0]), 0);
        let interrupt = |read| {
            if read >= bytes {
                resume_unwind(Box::new(()));
            }
        };
        assert!(catch_unwind(AssertUnwindSafe(|| open().restore(&into, interrupt))).is_err());
        open().restore(&into, |read| progress = read).unwrap();
        assert_eq!(progress, bytes);
        assert_contains(&open().restore(&into, |_| {}).unwrap_err(), "is not empty");

        // The old cluster still runs, and the two do not mix.
        let restored = [&new[0], &new[1]].map(|address| server(address).join(&new[0])).map(start_one);
        assert_counts(&restored[1], &[("main", 3)]);
        for server in &restored {
            assert_counts(&start_on(server, "orders"), &[("order", 3)]);
            let payments = start_on(server, "payments");
            payment.expect_first_reply(&new, payments.group_id().unwrap());
            assert_counts(&payments, &[("payment", 1)]);
        }
        assert_eq!(restored[0].call(add("main")).unwrap(), 4);
        assert_counts(&servers[0], &[("main", 3), ("too late", 1)]);
    });
}

#[test]
fn backup_fails_on_full_disk() {
    simulate(|| {
        let _servers = cluster_on_machines::<Words>(|builder| builder);
        os::Process::current().machine().disk().set_capacity(Some(1_000));
        let error = rejection(admin(&ON_MACHINES).backup(FILE));
        assert_contains(&error, FILE);
        assert_contains(&error, "disk is full");
        assert!(!exists(FILE.as_ref()));
        assert!(!exists(format!("{FILE}.unfinished").as_ref()));
    });
}

#[test]
fn remote_backup_continues_when_a_server_fails() {
    simulate(|| {
        let servers = cluster_on_machines(|builder| builder);
        // The state is sent in several pieces.
        servers[0].run(|server| server.call(add(&"x".repeat(2 << 20)))).unwrap();
        let leader = servers.iter().position(|server| server.run(leads)).unwrap();
        for server in &servers {
            server.run(move |it| drop(place_on(it, "orders", &[ON_MACHINES[leader]])));
        }
        client::<Words>(&ON_MACHINES).group::<Words>("orders").call(add("a")).unwrap();
        // When all servers are ready, the first follower is asked first.
        sleep(SECOND / 2);

        os().set_default_link(Link { bytes_per_second: 4 << 20, ..Link::default() });
        let mut backup = admin(&ON_MACHINES).backup(FILE);
        let written = || fs::read(format!("{FILE}.unfinished").as_ref()).map_or(0, |bytes| bytes.len());
        wait_until("a piece has come", || written() > 256 << 10);
        servers[usize::from(leader == 0)].process.kill();
        wait_until("the backup begins again", || written() < 256 << 10);
        assert!(!exists(FILE.as_ref()));
        backup.wait(TIMEOUT).unwrap();
        assert!(verify(&["orders"]) > 2 << 20);
    });
}

#[test]
fn backup_omits_concurrently_removed_group() {
    simulate(|| {
        let addresses = addresses::<3>();
        let servers = cluster(&addresses);
        for server in &servers {
            place_on(server, "lost", &addresses[2..]);
            place_on(server, "orders", &addresses[..1]);
        }
        // The only replica of a group is gone, so there is no current copy of it.
        servers[2].stop().unwrap();
        let mut backup = servers[0].admin().backup(FILE);
        assert!(backup.wait(SECOND / 2).is_err() && !exists(FILE.as_ref()));
        servers[1].admin().group("lost").remove().wait(TIMEOUT).unwrap();
        backup.wait(TIMEOUT).unwrap();
        verify(&["orders"]);
    });
}

const SERVERS: [&str; 4] = ["10.0.0.1:7000", "10.0.0.2:7000", "10.0.0.3:7000", "10.0.0.4:7000"];

/// Two groups with their servers. A backup copies each group from the first of them. The last one is its leader.
const GROUPS: [(&str, [&str; 2]); 2] =
    [("first", [SERVERS[1], SERVERS[3]]), ("second", [SERVERS[2], SERVERS[3]])];

/// Takes a backup while a client adds a word to each of the [`GROUPS`] in turn. Returns the counts in the backup.
fn counts_in_backup(is_leader_cut_off: bool) -> [u64; 2] {
    let starting = [1, 2, 3, 4].map(|number| start_on_machine(&machine(number), |it| it.cluster(SERVERS)));
    let servers = starting.map(|start| start.join().unwrap().unwrap());
    for server in &servers {
        server.run(|server| drop(GROUPS.map(|(name, on)| place_on(server, name, &on))));
    }
    for (group, leader) in [("main", SERVERS[1]), ("first", SERVERS[3]), ("second", SERVERS[3])] {
        admin(&SERVERS).group(group).transfer(leader).wait(TIMEOUT).unwrap();
    }
    let [own, far, leader] = [1, 3, 4].map(|number| [10, 0, 0, number].into());
    // The request to copy the second group arrives many commands later than the one for the first group.
    os().set_link(own, far, Link { min_latency: SECOND / 4, max_latency: SECOND / 4, ..Link::default() });
    let writer = machine(5).start_process("client");
    writer.spawn("main", || {
        let client = client::<Words>(&SERVERS);
        for group in GROUPS.map(|(name, _)| client.group::<Words>(name)).iter().cycle() {
            group.call(add("a")).unwrap();
            sleep(20 * MILLISECOND);
        }
    });
    if is_leader_cut_off {
        os().block(own, leader);
    }
    sleep(SECOND);
    let backup = servers[0].spawn(|server| server.admin().backup(FILE).wait(2 * TIMEOUT).unwrap());
    let waited = backup.join_timeout(8 * SECOND);
    os().unblock_all();
    waited.unwrap_or_else(os::Task::join).unwrap();
    writer.kill();
    servers[0].run(|_| {
        Backup::open(FILE).unwrap().restore(directory("10.0.0.1:7001"), |_| {}).unwrap();
        let restored = start_one(server("10.0.0.1:7001"));
        GROUPS.map(|(name, _)| start_on(&restored, name).query(count("a")).unwrap())
    })
}

/// A leader that the backup cannot reach does not pause its commands, so the backup must try again until it can.
#[test]
fn backup_is_consistent_across_groups() {
    // In some seeds, that server also leads the metadata. Then the backup waits before it copies anything.
    for (is_leader_cut_off, seeds) in [(false, 1), (true, 4)] {
        simulate_seeds(seeds, || {
            let [first, second] = counts_in_backup(is_leader_cut_off);
            assert!(second > 0 && (second..=second + 1).contains(&first), "{first} and {second} at once");
        });
    }
}

#[test]
fn completed_backup_survives_a_power_failure() {
    simulate(|| {
        let _servers = cluster_on_machines::<Words>(|builder| builder);
        let machine = machine(4);
        let back_up = || admin(&ON_MACHINES).backup(FILE).wait(TIMEOUT).unwrap();
        machine.start_process("backup").spawn("main", back_up).join().unwrap();
        machine.power_off(Unsynced::Lost);
        machine.start_process("verify").spawn("main", || verify(&[])).join().unwrap();
    });
}
