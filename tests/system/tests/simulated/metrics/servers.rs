//! Tests server-level counters.

use quorate::{Consistency, Group, Server};

use super::page::Page;
use crate::support::*;

fn page(server: &Server<Words>) -> Page {
    Page::parse(&server.metrics().render())
}

/// Checks that no counter of `server` is lower after `action`, or in the seconds after it.
#[track_caller]
fn assert_no_counter_falls(server: &Server<Words>, action: impl FnOnce()) {
    // The status of a replica is a moment old.
    sleep(SECOND);
    let before = page(server);
    action();
    for _ in 0..20 {
        let fallen = page(server).fallen_since(&before);
        assert!(fallen.is_empty(), "{fallen:#?}");
        sleep(100 * MILLISECOND);
    }
}

fn add_words(group: &Group<Words>) {
    for _ in 0..50 {
        group.call(add("a")).unwrap();
    }
}

#[test]
fn counters_do_not_fall_when_a_group_is_removed() {
    simulate(|| {
        let server = start_one(lone_server());
        add_words(&server);
        add_words(&start_on(&server, "orders"));
        assert_no_counter_falls(&server, || server.admin().group("orders").remove().wait(TIMEOUT).unwrap());
        let applied = page(&server).value("quorate_group_entries_applied_total", "").unwrap();
        assert!((50.0..60.0).contains(&applied), "{applied} entries, without those of the main group");
    });
}

#[test]
fn counters_do_not_fall_when_the_main_replica_is_restarted() {
    simulate(|| {
        let addresses = addresses::<3>();
        let servers = cluster_with::<Words, 3>(&addresses, |config| {
            quorate::internals::set_session_limits(config, Some((1, 1 << 20)));
        });
        // Each session evicts the one before.
        for server in &servers {
            add_words(server);
        }
        let at = leader(&servers);
        for _ in 0..2 {
            assert_no_counter_falls(&servers[at], || {
                let replica = admin(&addresses).group("main").replica(&addresses[at]);
                replica.rebuild_from(&addresses[(at + 1) % 3]).wait(TIMEOUT).unwrap();
            });
        }
        assert!(page(&servers[at]).value("quorate_session_evictions_total", "") >= Some(2.0));
    });
}

#[test]
fn counters_do_not_fall_when_a_server_is_removed() {
    simulate(|| {
        let addresses = addresses::<3>();
        let [first, _second, third] = cluster(&addresses);
        drop(third);
        add_words(&first);
        assert_no_counter_falls(&first, || first.admin().remove(&addresses[2]).wait(TIMEOUT).unwrap());
    });
}

#[test]
fn each_client_query_is_counted_once() {
    simulate(|| {
        let addresses = addresses::<3>();
        let servers = cluster(&addresses);
        let client = client::<Words>(&addresses);
        let counted = || servers.iter().map(|server| server.server_status().totals.queries).sum::<u64>();
        add_words(&client);
        servers[0].admin().status().unwrap();
        sleep(10 * SECOND);
        let idle = counted();

        let mut queries: Vec<_> = (0..100).map(|_| client.query_async(count("a"))).collect();
        assert!(queries.iter_mut().all(|query| query.wait(TIMEOUT) == Ok(50)));
        let in_batches = counted() - idle;

        servers[0].query(count("a")).unwrap();
        servers[1].with_background_reads().read(|words| words.counts.len()).unwrap();
        client.with_consistency(Consistency::Local).read(|words| words.counts.len()).unwrap();
        let single = counted() - idle - in_batches;

        // Each change of the state makes the servers check the watches again. They are also renewed.
        let watches = [Group::clone(&client), Group::clone(&servers[0])]
            .map(|group| spawn(move || group.watch(count("b"), &0)));
        for _ in 0..50 {
            client.call(add("a")).unwrap();
            sleep(10 * MILLISECOND);
        }
        sleep(7 * SECOND);
        client.call(add("b")).unwrap();
        assert_eq!(watches.map(|watch| watch()), [Ok(1), Ok(1)]);
        let watching = counted() - idle - in_batches - single;

        assert_eq!([idle, in_batches, single, watching], [0, 100, 3, 2]);
    });
}
