//! Tests servers with corrupt data, which either repair it or rejoin with `take_over`.

use std::path::Path;

use quorate::{node::StopReason, server::ServerError};
use quorate_simulator::os::file_system;

use crate::support::{
    files::{corrupt_entry, edit, write},
    *,
};

#[test]
fn server_that_can_repair_its_data_keeps_its_id() {
    simulate(|| {
        let addresses = addresses();
        let [_one, _two, three] = cluster(&addresses);
        three.call(add("damaged")).unwrap();
        let (before, path) = (three.status().unwrap().core.id, directory(&addresses[2]));
        drop(three);
        corrupt_entry(&path, "damaged");
        edit(&path.join("identity"), |bytes| bytes[9] ^= 1);
        let three = start_one(server(&addresses[2]));
        assert_eq!((three.status().unwrap().core.id, three.query(count("damaged"))), (before, Ok(1)));
    });
}

#[test]
fn server_with_a_corrupt_log_or_identity_rejoins_with_a_new_id() {
    simulate(|| {
        let addresses = addresses::<3>();
        let mut servers = cluster(&addresses);
        servers[0].call(add("a")).unwrap();
        let [at, other] = [1, 2].map(|step| (leader(&servers) + step) % 3);
        let corruptions: [fn(&Path); 2] = [
            // The server cannot tell what it has lost.
            |path| edit(&path.join("log/segment-0000000000000001"), |bytes| bytes.truncate(4096)),
            |path| write(&path.join("identity"), b"?"),
        ];
        for (expected, corruption) in (2..).zip(corruptions) {
            let before = servers[at].status().unwrap().core.id;
            servers[at].stop().unwrap();
            corruption(&directory(&addresses[at]));
            let error = start_error(server(&addresses[at]));
            assert!(error.contains("directory aside") && error.contains("`take_over`"), "{error}");
            assert!(!error.contains("empty") && !error.contains("delete"), "{error}");
            lose_directory(&directory(&addresses[at]));

            servers[other].call(add("a")).unwrap();
            servers[at] = start_one(server(&addresses[at]).join(&addresses[other]).take_over());
            assert_eq!(servers[at].query(count("a")).unwrap(), expected);
            assert_ne!(servers[at].status().unwrap().core.id, before, "it has forgotten its promises");
            wait_until("the server is a voter in its own place", || {
                let voters = servers[at].status().unwrap().core.membership.voters;
                voters.nodes().count() == 3 && !voters.contains(before)
            });
        }
    });
}

#[test]
fn server_that_was_taken_over_returns_and_hands_over_its_group() {
    simulate(|| {
        let addresses = addresses::<3>();
        let [first, second, third] = cluster(&addresses);
        let orders = [&first, &second, &third].map(|it| place_on(it, "orders", &addresses[2..]));
        assert_eq!(orders[2].call(add("a")), Ok(1));
        third.stop().unwrap();

        // The server starts once without its volume.
        let builder = || server::<Words>(&addresses[2]).cluster(&addresses).take_over();
        let path = directory(&addresses[2]);
        file_system().rename(&path, "/volume".as_ref()).unwrap();
        let empty = start_one(builder());
        let _orders = start_on(&empty, "orders");
        sleep(5 * SECOND);
        empty.stop().unwrap();
        lose_directory(&path);
        file_system().rename("/volume".as_ref(), &path).unwrap();

        let returned = start_one(builder());
        let _orders = returned.group("orders").start(Words::default());
        assert_eq!(orders[0].call(add("a")), Ok(2));
        assert!(matches!(eventually("it is removed", || returned.stop_reason()), StopReason::Removed));
        assert_eq!(orders[1].call(add("a")), Ok(3));
        drop(returned);
        assert!(matches!(builder().start(Words::default()), Err(ServerError::Removed)));

        // The guide's steps back to three healthy servers.
        first.admin().remove("n4").wait(TIMEOUT).unwrap();
        lose_directory(&path);
        let new = start_one(builder());
        let _orders = start_on(&new, "orders");
        admin(&addresses)
            .wait_until(|status| status.health.fault_tolerance.is_some() && status.health.problems.is_empty())
            .unwrap();
    });
}

/// Follows the guide: all servers have the same configuration, at every start.
#[test]
fn take_over_may_be_passed_to_every_server() {
    simulate(|| {
        let addresses = addresses::<3>();
        let builder = |address: &String| server::<Words>(address).cluster(&addresses).take_over();
        let start_all = || start(addresses.each_ref().map(builder)).map(Result::unwrap);
        assert_eq!(start_all()[0].call(add("a")), Ok(1));

        let [first, second, third] = start_all();
        assert_eq!(third.call(add("a")), Ok(2));
        drop(third);
        lose_directory(&directory(&addresses[2]));
        let replacement = start_one(builder(&addresses[2]));
        first.admin().promote(&addresses[2]).wait(TIMEOUT).unwrap();
        assert_eq!(replacement.call(add("a")), Ok(3));

        // A majority without data neither outvotes the survivor nor creates a new cluster.
        drop((second, replacement));
        let lost = [&addresses[1], &addresses[2]];
        for address in lost {
            lose_directory(&directory(address));
            sleep(SECOND);
        }
        for started in start(lost.map(|address| builder(address).timeout(30 * SECOND))) {
            assert!(matches!(started, Err(ServerError::TimedOut { .. })), "{started:?}");
        }
    });
}
