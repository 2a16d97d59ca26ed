//! Tests the order of a handle's requests.

use quorate::{Consistency, Pending, internals::env::file_system, log::OpenMode};

use super::*;

/// Returns a handle of each kind: on the leader, on a follower, and in a client.
fn handles(servers: &[Server<Words>; 3], addresses: &[String]) -> [Group<Words>; 3] {
    let leader = leader(servers);
    [
        Group::clone(&servers[leader]),
        Group::clone(&servers[(leader + 1) % 3]),
        Group::clone(&client(addresses)),
    ]
}

fn results(requests: impl IntoIterator<Item = Pending<u64>>) -> Vec<u64> {
    requests.into_iter().map(|mut request| request.wait(TIMEOUT).unwrap()).collect()
}

#[test]
fn pipelined_commands_are_applied_in_order_while_leadership_moves() {
    simulate_seeds(3, || {
        let addresses = addresses();
        let servers = cluster(&addresses);
        let senders = handles(&servers, &addresses).into_iter().zip(["a", "b", "c"]).map(|(handle, word)| {
            spawn(move || {
                let send = |_| {
                    sleep(MILLISECOND / 4);
                    handle.with_timeout(SECOND).call_async(add(word))
                };
                let calls: Vec<_> = (0..1_500).map(send).collect();
                results(calls)
            })
        });
        let senders: Vec<_> = senders.collect();
        for address in addresses.iter().cycle().take(6) {
            sleep(30 * MILLISECOND);
            servers[0].admin().group("main").transfer(address).wait(TIMEOUT).unwrap();
        }
        for sender in senders {
            assert!(sender().into_iter().eq(1..=1_500));
        }
    });
}

#[test]
fn read_on_an_ordered_handle_sees_exactly_the_earlier_commands() {
    simulate(|| {
        let addresses = addresses();
        let servers = cluster(&addresses);
        for (handle, word) in handles(&servers, &addresses).iter().zip(["a", "b", "c"]) {
            let ordered = handle.ordered();
            let stale = ordered.with_consistency(Consistency::Local);
            let round = |_| {
                let [first, second] = [&ordered, &stale].map(|handle| handle.call_async(add(word)));
                [first, second, stale.query_async(count(word)), ordered.query_async(count(word))]
            };
            let requests: Vec<_> = (0..20).flat_map(round).collect();
            let expected: Vec<_> =
                (1..=20).flat_map(|round| [2 * round - 1, 2 * round, 2 * round, 2 * round]).collect();
            assert_eq!(results(requests), expected);
        }
    });
}

#[test]
fn slow_read_delays_only_its_own_handle_and_only_until_it_is_dropped() {
    simulate(|| {
        let server = single_server();
        let ordered = server.ordered();
        let _hold = Hold::new("slow");
        let read = ordered.with_background_reads().query_async(count("slow"));
        let mut held = ordered.call_async(add("a"));
        assert_eq!(held.wait(SECOND), Err(CallError::TimedOut));
        assert_eq!([server.call(add("a")), server.ordered().call(add("a"))], [Ok(1), Ok(2)]);
        drop(read);
        assert_eq!(held.wait(TIMEOUT), Ok(3));
    });
}

#[test]
fn watch_follows_earlier_commands_and_holds_nothing_back() {
    simulate(|| {
        let server = single_server();
        let ordered = server.ordered();
        let first = ordered.call_async(add("a"));
        // This watch would return 0 if it ran before the command.
        let watch = ordered.watch_async(count("a"), &1);
        let waiting =
            ordered.wait_until_async(|words| words.counts.get("a").copied().filter(|count| *count > 1));
        assert_eq!(results([ordered.call_async(add("a")), first, watch, waiting]), [2, 1, 2, 2]);
    });
}

#[test]
fn ten_thousand_ordered_handles_share_one_session() {
    simulate(|| {
        let server = single_server();
        let calls: Vec<_> = (0..10_000).map(|_| server.ordered().call_async(add("a"))).collect();
        assert!(results(calls).into_iter().eq(1..=10_000));
        assert_eq!(server.session_usage().unwrap().sessions, 1);
    });
}

#[test]
fn later_commands_run_after_one_is_rejected() {
    simulate(|| {
        let server = single_server();
        let words = ["a".to_owned(), "a".repeat(9 * MIB), "a".to_owned()];
        let [first, mut large, last] = words.map(|word| server.call_async(add(&word)));
        assert_eq!(results([first, last]), [1, 2]);
        let error = large.wait(TIMEOUT).unwrap_err();
        assert!(matches!(rejection_reason(&error), Some(RejectionReason::TooLarge { .. })), "{error}");
    });
}

#[test]
fn order_holds_with_or_without_the_old_marker_while_a_member_is_down() {
    simulate(|| {
        let addresses: [_; 3] = addresses();
        drop(cluster(&addresses));
        // Release fa7e99a1 creates this file.
        file_system().open(&directory(&addresses[0]).join("ordered"), OpenMode::CreateNew).unwrap();
        let servers = [0, 1].map(|position| start_one(server(&addresses[position]).cluster(&addresses)));
        sleep(5 * SECOND);
        for (handle, word) in [(&**servers[0], "a"), (&**servers[1], "b"), (&*client(&addresses), "c")] {
            let ordered = handle.ordered();
            let requests = [
                ordered.call_async(add(word)),
                ordered.call_async(add(word)),
                ordered.query_async(count(word)),
            ];
            assert_eq!(results(requests), [1, 2, 2]);
        }
    });
}
