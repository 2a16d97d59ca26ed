//! Follows the advice to delete, move or omit a data directory while a peer lags, and checks the acknowledged writes.
//! `on_disk/lost.rs` does the same for databases.

use std::path::{Path, PathBuf};

use quorate::{
    Server,
    recovery::{Backup, RecoveryPlan},
};
use quorate_simulator::os::file_system;

use crate::support::*;

/// The number of acknowledged writes.
const WRITES: u64 = 40;

/// The number of those writes that reach n2.
const WRITES_ON_N2: u64 = 10;

/// Runs a cluster in which n2 misses the last writes, and stops it. Returns the addresses.
fn cluster_with_lagging_n2() -> [String; 3] {
    let addresses = addresses();
    let [one, two, _three] = cluster(&addresses);
    write(&two, WRITES_ON_N2);
    sleep(SECOND);
    drop(two);
    write(&one, WRITES - WRITES_ON_N2);
    sleep(SECOND);
    addresses
}

fn write(server: &Server<Words>, writes: u64) {
    for _ in 0..writes {
        server.call(add("word")).unwrap();
    }
}

fn restart(address: &str) -> Server<Words> {
    start_one(server(address))
}

fn move_directory(from: impl AsRef<Path>, to: impl AsRef<Path>) {
    file_system().rename(from.as_ref(), to.as_ref()).unwrap();
}

/// Creates a new cluster from these directories, and returns how many writes it has.
fn recovered_writes(directories: &[&PathBuf]) -> u64 {
    let [new] = addresses();
    RecoveryPlan::of(directories).unwrap().execute(directory(&new), |_, _| ()).unwrap();
    restart(&new).query(count("word")).unwrap()
}

#[test]
fn corrupt_server_is_taken_over_only_once_its_writes_are_safe() {
    for name in ["log/segment-0000000000000001", "identity"] {
        simulate(|| {
            let [first, second, third] = &cluster_with_lagging_n2();
            files::edit(&directory(first).join(name), |bytes| bytes.truncate(10));
            assert_contains(&start_error(server(first)), "move its directory aside");
            move_directory(directory(first), "/aside");

            // The operator does not check that every group has a leader.
            let two = restart(second);
            let replacement = || server(first).join(second).take_over();
            assert_contains(&start_error(replacement()), "timed out");

            let three = restart(third);
            let one = start_one(replacement());
            two.admin().promote(first).wait(TIMEOUT).unwrap();
            drop(three);
            assert_eq!(one.query(count("word")), Ok(WRITES));
        });
    }
}

#[test]
fn server_whose_directory_was_moved_continues_once_it_is_moved_back() {
    simulate(|| {
        let [first, second, _] = &cluster_with_lagging_n2();
        let one = restart(first);
        move_directory(directory(first), "/aside");
        assert_contains(&eventually("it stops", || one.stop_reason()), "was deleted, moved or replaced");
        drop(one);
        move_directory("/aside", directory(first));
        let [_one, two] = [first, second].map(|address| restart(address));
        assert_eq!(two.query(count("word")), Ok(WRITES));
    });
}

#[test]
fn replacement_is_emptied_after_the_lost_disk_has_returned() {
    simulate(|| {
        let addresses = addresses::<3>();
        let [first, second, third] = &addresses;
        let [one, two, three] = cluster(&addresses);
        let orders = [&one, &two, &three].map(|server| place_on(server, "orders", &[first]));
        orders[0].call(add("order")).unwrap();
        drop(one);
        move_directory(directory(first), "/volume");
        let take_over = || start_one(server(first).join(third).take_over());
        let replacement = take_over();
        start_on(&replacement, "orders");
        three.admin().promote(first).wait(3 * TIMEOUT).unwrap();
        drop(two);
        write(&replacement, WRITES);

        drop(replacement);
        move_directory(directory(first), "/replacement");
        move_directory("/volume", directory(first));
        let [returned, two] = [first, second].map(|address| restart(address));
        start_on(&two, "orders");
        let _orders = returned.group("orders").start(Words::default());
        assert_contains(&within(3 * TIMEOUT, "it stops", || returned.stop_reason()), "empty its directory");
        drop(returned);
        three.admin().remove("n4").wait(TIMEOUT).unwrap();
        lose_directory(&directory(first));
        let one = take_over();
        assert_eq!(one.query(count("word")), Ok(WRITES));
        assert_eq!(start_on(&one, "orders").query(count("order")), Ok(1));
    });
}

#[test]
fn removed_server_is_told_to_empty_its_directory_only_once_its_writes_are_safe() {
    simulate(|| {
        let [first, second, third] = &cluster_with_lagging_n2();
        let [one, three] = [first, third].map(|address| restart(address));
        let orders = [&one, &three].map(|server| place_on(server, "orders", &[first]));
        orders[0].call(add("order")).unwrap();
        sleep(5 * SECOND);
        assert_contains(&rejection(three.admin().remove(first)), "would lack a healthy majority");

        let two = restart(second);
        start_on(&two, "orders");
        wait_until("n1 is removed", || three.admin().remove(first).wait(TIMEOUT).is_ok());
        assert_contains(&eventually("it stops", || one.stop_reason()), "empty its directory");
        drop(one);
        assert_contains(&start_error(server(first)), "empty its directory");
        lose_directory(&directory(first));
        let one = start_one(server(first).join(second));
        assert_eq!(start_on(&one, "orders").query(count("order")), Ok(1));
        two.admin().promote(first).wait(TIMEOUT).unwrap();
        drop(three);
        assert_eq!(one.query(count("word")), Ok(WRITES));
    });
}

#[test]
fn canceled_join_is_retried_with_an_empty_directory() {
    simulate(|| {
        let [first, _, third] = &cluster_with_lagging_n2();
        let [new] = &addresses();
        let log = Log::default();
        let [one, three] = [first, third].map(|address| {
            start_one(server(address).logger(log.logger()).configure(|config| config.join_timeout = SECOND))
        });
        // The join cannot complete, because the new server does not start this group.
        let _orders = [&one, &three].map(|server| start_on(server, "orders"));
        let join = || server::<Words>(new).join(first);
        drop(start_one(join()));
        wait_until("the join is canceled", || log.count("canceling the join of n4") > 0);
        assert_eq!(log.count("empty directory"), 0, "the server may still be a member");
        wait_until("n4 is removed", || one.addresses().len() == 3);

        let canceled = start_one(join());
        assert_contains(&eventually("it stops", || canceled.stop_reason()), "empty its directory");
        drop(canceled);
        lose_directory(&directory(new));
        assert_eq!(start_one(join()).query(count("word")), Ok(WRITES));
    });
}

#[test]
fn old_server_that_joins_the_new_cluster_keeps_its_writes_aside() {
    simulate(|| {
        let [first, second, _] = &cluster_with_lagging_n2();
        let log = Log::default();
        RecoveryPlan::of([directory(second)]).unwrap().execute("/new", |_, _| ()).unwrap();
        let _new = start_one(server_in("/new".as_ref(), second).join(first).logger(log.logger()));
        let old = start_one(server(first).logger(log.logger()));
        wait_until("both sides give the advice", || {
            log.count("stop it, move its data directory aside") > 0
                && log.count("stop this node, move its data directory aside") > 0
        });
        drop(old);
        move_directory(directory(first), "/aside");
        assert_eq!(start_one(server(first).join(second)).query(count("word")), Ok(WRITES_ON_N2));
        assert_eq!(recovered_writes(&[&"/aside".into()]), WRITES);
    });
}

#[test]
fn servers_with_empty_directories_get_all_writes_of_a_backup_from_a_lagging_server() {
    simulate(|| {
        let addresses = cluster_with_lagging_n2();
        let [first, second, _] = &addresses;
        let old = [first, second].map(|address| restart(address));
        old[1].admin().backup("/backup").wait(TIMEOUT).unwrap();
        drop(old);
        lose_directory(Path::new("/data"));
        Backup::open("/backup").unwrap().restore(directory(first), |_| {}).unwrap();
        let servers = addresses.each_ref().map(|address| start_one(server(address).join(first)));
        for server in &servers {
            assert_eq!(server.query(count("word")), Ok(WRITES));
        }
    });
}

#[test]
fn recovery_does_not_advise_omitting_a_directory_without_an_identity() {
    simulate(|| {
        let [one, two, _] = &cluster_with_lagging_n2().map(|address| directory(&address));
        file_system().remove(&one.join("identity")).unwrap();
        assert_eq!(recovered_writes(&[two]), WRITES_ON_N2);
        assert_eq!(recovered_writes(&[one, two]), WRITES);
        assert_contains(
            &RecoveryPlan::of([one, two]).unwrap(),
            "keep it unless it belongs to another cluster",
        );
    });
}

#[test]
fn recovery_omits_an_older_copy_and_a_directory_of_another_cluster() {
    simulate(|| {
        let [first, second, third] = &cluster_with_lagging_n2();
        let [other] = &addresses();
        let [one, two, foreign] = &[first, second, other].map(|address| directory(address));
        let copy = &PathBuf::from("/copy");
        files::copy(one, copy);
        write(&[first, third].map(|address| restart(address))[0], 1);
        drop(restart(other));
        let error = RecoveryPlan::of([copy, one, two]).unwrap_err();
        assert_contains(&error, "use only the directory that the server last ran with");
        assert_contains(&RecoveryPlan::of([one, two, foreign]).unwrap_err(), "one cluster at a time");
        assert_eq!(recovered_writes(&[one, two]), WRITES + 1);
    });
}

#[test]
fn diverged_histories_are_recovered_separately() {
    simulate(|| {
        let [first, second, third] = &cluster_with_lagging_n2();
        let [one, two, three] = &[first, second, third].map(|address| directory(address));
        // n3 is rolled back to an older copy, and then elects a leader with n2.
        let servers = [first, third].map(|address| restart(address));
        write(&servers[1], 1);
        files::copy(three, Path::new("/copy"));
        write(&servers[0], 9);
        drop(servers);
        lose_directory(three);
        move_directory("/copy", three);
        write(&[second, third].map(|address| restart(address))[0], 2);

        let error = RecoveryPlan::of([one, two, three]).unwrap_err();
        assert_eq!(recovered_writes(&[one]), WRITES + 10);
        assert_eq!(recovered_writes(&[two, three]), WRITES + 3);
        assert_contains(&error, "recover each history separately");
    });
}
