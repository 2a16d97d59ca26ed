//! Tests that reads are as reliable as commands, regardless of how they are awaited.

use std::sync::Arc;

use quorate::{Consistency, Replicated, admin::ConditionKind, client::Pending};
use quorate_simulator::os::Link;

use super::{costly::*, *};

/// Starts three servers on links with this round trip. Returns them with the leader first, and a client that
/// is connected to the leader.
pub(super) fn cluster_at<S>(round_trip: Duration) -> ([ServerProcess<S>; 3], Client<S>)
where
    S: Replicated + Default,
{
    let latency = round_trip / 2;
    os().set_default_link(Link { min_latency: latency, max_latency: latency, ..Link::default() });
    let mut servers = cluster_on_machines::<S>(|builder| builder);
    let leader = eventually("a server leads", || servers.iter().position(|server| server.run(leads)));
    servers.rotate_left(leader);
    let client = client::<S>(&[ON_MACHINES[leader]]);
    client.read(|_| ()).unwrap();
    sleep(SECOND);
    (servers, client)
}

fn wait_in_turn<T>(requests: Vec<Pending<T>>) -> Vec<T> {
    requests.into_iter().map(|mut request| request.wait(TIMEOUT).unwrap()).collect()
}

/// Returns how long it takes to send `count` requests, and to wait for one after the other.
fn time_of<T>(count: usize, send: impl Fn() -> Pending<T>) -> Duration {
    let begin = Instant::now();
    wait_in_turn((0..count).map(|_| send()).collect());
    begin.elapsed()
}

#[test]
fn hung_query_runs_once_and_blocks_no_later_batch() {
    for position in [0, 50, 99] {
        simulate(|| {
            let (servers, client) = cluster_at::<Words>(10 * MILLISECOND);
            let hold = Hold::new("hangs");
            let query = |number| client.query_async(count(if number == position { "hangs" } else { "a" }));
            let queries: Vec<_> = (0..100).map(query).collect();
            wait_until("another server leads", || servers[1..].iter().any(|server| server.run(leads)));
            sleep(SECOND);
            for _ in 0..10 {
                assert_eq!(takes_ms(0..100, || client.query(count("a"))), Ok(0));
            }
            sleep(70 * SECOND);
            assert_eq!(takes_ms(0..100, || client.query(count("a"))), Ok(0));
            assert_eq!(hold.calls(), 1);
            drop(hold);
            assert_eq!(wait_in_turn(queries), [0; 100]);
        });
    }
}

/// The batch that hangs keeps its room in the server's window, so that no full batch fits there.
#[test]
fn full_batches_fail_over_behind_hung_batch() {
    simulate(|| {
        let (_servers, client) = cluster_at::<Words>(10 * MILLISECOND);
        let _hold = Hold::new("hangs");
        let _hung = client.query_async(count("hangs"));
        sleep(SECOND);
        let queries = (0..1_000).map(|_| client.query_async(count("a"))).collect();
        assert_eq!(takes_ms(0..4_000, || wait_in_turn(queries)), [0; 1_000]);
    });
}

/// While only watches are pending, a server sends no pongs for one second after its last other response.
#[test]
fn watch_that_hangs_after_a_change_runs_on_one_server() {
    for consistency in [Consistency::Linearizable, Consistency::Local] {
        simulate(|| {
            let (_servers, client) = cluster_at::<Words>(MILLISECOND);
            let client = client.with_consistency(consistency);
            let _hung = client.watch_async(count("hangs"), &0);
            // This one goes in a request of its own, which is answered and renewed while the other hangs.
            sleep(100 * MILLISECOND);
            let _other = client.watch_async(count("a"), &0);
            sleep(700 * MILLISECOND);
            let hold = Hold::new("hangs");
            client.call(add("b")).unwrap();
            sleep(20 * SECOND);
            assert_eq!(hold.calls(), 1);
            assert_eq!(client.call(add("b")), Ok(2));
        });
    }
}

/// Dropping a closure's captures may call into the group, which is not allowed on the thread that reads
/// responses.
#[test]
fn canceled_read_drops_closure_on_calling_thread() {
    simulate(|| {
        let (_servers, client) = cluster_at::<Words>(10 * MILLISECOND);
        let owned = Arc::new(());
        let own = Arc::clone(&owned);
        drop(client.read_async(move |_| drop(own)));
        assert_eq!(Arc::strong_count(&owned), 1);
    });
}

#[test]
fn oversized_query_error_names_the_setting() {
    simulate(|| {
        let (_server, client) = (single_server(), client::<Words>(&[ADDRESS]));
        let error = client.query(count(&"x".repeat(17 * MIB))).unwrap_err();
        assert_contains(&error, "exceeds `tcp.max_message_bytes`");
    });
}

#[test]
fn hung_state_machine_rejects_reads_immediately() {
    simulate(|| {
        let (servers, _) = cluster_at::<Words>(MILLISECOND);
        let follower = format!("{}:7000", servers[1].process.machine().host());
        let new_client = || client::<Words>(&[&follower]).with_consistency(Consistency::Local);
        let _hold = Hold::new("hangs");
        let _hung = new_client().query_async(count("hangs"));
        sleep(SECOND);
        assert_eq!(takes_ms(2_000..3_300, || new_client().query(count("a"))), Ok(0));
        assert_eq!(takes_ms(0..50, || new_client().query(count("a"))), Ok(0));
    });
}

#[test]
fn pipelined_reads_follow_new_leader() {
    type Send = fn(&Client<Words>) -> Pending<u64>;
    let kinds: [Send; 6] = [
        |client| client.call_async(add("a")),
        |client| client.query_async(count("a")),
        |client| client.with_background_reads().query_async(count("a")),
        |client| client.with_consistency(Consistency::Local).query_async(count("a")),
        |client| client.watch_async(count("a"), &7),
        |client| client.read_async(|words| words.counts.len() as u64),
    ];
    for send in kinds {
        simulate(|| {
            let (servers, client) = cluster_at::<Words>(10 * MILLISECOND);
            let requests = (0..1_000).map(|_| send(&client)).collect();
            servers[0].process.kill();
            wait_until("another server leads", || servers[1..].iter().any(|server| server.run(leads)));
            takes_ms(0..500, || wait_in_turn(requests));
        });
    }
}

#[test]
fn watches_wait_for_a_change_before_they_are_awaited() {
    simulate(|| {
        let (servers, client) = cluster_at::<Words>(10 * MILLISECOND);
        let remote = (0..1_000).map(|_| client.watch_async(count("a"), &0)).collect();
        let local = servers[1].run(|server| {
            let watch = server.watch_async(count("a"), &0);
            vec![watch, server.wait_until_async(|words| words.counts.get("a").copied())]
        });
        // Each of them is renewed several times.
        sleep(11 * SECOND);
        assert_eq!(client.call(add("a")), Ok(1));
        sleep(200 * MILLISECOND);
        assert_eq!(client.call(add("a")), Ok(2));
        assert_eq!(takes_ms(0..1, || wait_in_turn(remote)), [1; 1_000]);
        assert_eq!(wait_in_turn(local), [1; 2]);
    });
}

/// A server stops reading a connection whose requests hold 16 MiB.
#[test]
fn pending_watches_do_not_starve_queries() {
    simulate(|| {
        let (_server, client) = (single_server(), client::<Words>(&[ADDRESS]));
        let word = "x".repeat(100_000);
        let watches = (0..400).map(|_| client.watch_async(count(&word), &0)).collect();
        for _ in 0..10 {
            sleep(300 * MILLISECOND);
            assert_eq!(takes_ms(0..50, || client.query(count("a"))), Ok(0));
        }
        assert_eq!(client.call(add(&word)), Ok(1));
        assert_eq!(takes_ms(0..100, || wait_in_turn(watches)), [1; 400]);
    });
}

#[test]
fn dropped_read_is_not_retried() {
    simulate(|| {
        let state = Costly::default();
        let (server, client) = state.serve(|_| {});
        let seen = Receipt { commands: 1, runs: 1, ..Receipt::default() };
        let local = server.watch_async(Cost::Millis(0), &seen);
        sleep(SECOND);
        drop(local);
        client.call(Cost::Free).unwrap();
        sleep(20 * SECOND);
        assert_eq!(state.runs(), 1);

        server.stop().unwrap();
        let remote = client.query_async(Cost::Millis(0));
        sleep(SECOND);
        drop(remote);
        let _server = state.serve(|_| {});
        sleep(5 * SECOND);
        assert_eq!(state.runs(), 1);
    });
}

#[test]
fn expensive_queries_are_no_slower_than_commands() {
    for cost in [Cost::Millis(5), Cost::Millis(1), Cost::ReplyBytes(70_000)] {
        simulate(|| {
            let (_servers, client) = cluster_at::<Costly>(50 * MILLISECOND);
            let queries = time_of(300, || client.query_async(cost));
            let commands = time_of(300, || client.call_async(cost));
            println!("queries: {queries:?}, commands: {commands:?}");
            assert!(queries <= commands + SECOND / 2);
        });
    }
}

/// The queries take twice the timeout in total, and the server rejects many as busy. A query would time out
/// if half of the others overtook it.
#[test]
fn expensive_query_burst_is_served_fairly() {
    simulate(|| {
        let (_servers, greedy) = cluster_at::<Costly>(10 * MILLISECOND);
        let modest = client::<Costly>(&ON_MACHINES);
        let queries = (0..1_000).map(|_| greedy.query_async(Cost::Millis(20))).collect();
        let reader = spawn(move || {
            for _ in 0..5 {
                takes_ms(0..2_000, || modest.query(Cost::Free).unwrap());
            }
        });
        takes_ms(20_000..22_000, || wait_in_turn(queries));
        reader();
    });
}

#[test]
fn read_timeout_is_not_reported_as_outage() {
    simulate(|| {
        let addresses = addresses::<3>();
        let (servers, client) = (cluster(&addresses), client::<Words>(&addresses));
        assert_eq!(client.call(add("a")), Ok(1));
        let assert_speaks_of_a_read = |result: Result<u64, CallError>| {
            let error = result.unwrap_err();
            assert!(!error.may_have_taken_effect(), "{error}");
            assert_contains(&error, "read timed out (");
            assert!(!error.to_string().contains("are running") && !error.to_string().contains("command"));
        };
        // This one finds no change at first, and hangs when it is checked again.
        let mut watch = client.with_background_reads().watch_async(count("hangs"), &0);
        assert_eq!(watch.wait(SECOND), Err(CallError::WaitTimedOut));
        let _hold = Hold::new("hangs");
        // The attempt in flight still reports no change, so only the following timeout passes without an answer.
        assert_eq!(watch.wait(TIMEOUT), Err(CallError::WaitTimedOut));
        assert_speaks_of_a_read(watch.wait(TIMEOUT));
        for group in [client.as_ref(), servers[0].as_ref()] {
            let group = group.with_background_reads();
            assert_speaks_of_a_read(group.with_timeout(100 * MILLISECOND).query(count("hangs")));
            assert_speaks_of_a_read(group.query(count("hangs")));
            assert_speaks_of_a_read(group.watch(count("hangs"), &0));
        }

        // The states of all servers hang, so that each refuses the next reads.
        let _blocked = servers.each_ref().map(|server| server.query_async(count("hangs")));
        sleep(SECOND);
        assert_speaks_of_a_read(client.query(count("a")));
        assert_speaks_of_a_read(servers[0].query(count("a")));
    });
}

#[test]
fn background_reads_that_hang_raise_a_condition() {
    simulate(|| {
        let (server, client) = (single_server(), client::<Words>(&[ADDRESS]).with_background_reads());
        let is_raised =
            || server.server_status().conditions.iter().any(|it| it.kind == ConditionKind::ReadStalled);
        let hold = Hold::new("hangs");
        let mut read = client.query_async(count("hangs"));
        becomes_true(10 * SECOND..12 * SECOND, "the server notices it", is_raised);
        assert_eq!(server.server_status().readiness_failures().count(), 0);
        assert_contains(
            &admin(&[ADDRESS]).status().unwrap().health.problems.join("\n"),
            "no background read has completed",
        );
        drop(hold);
        assert_eq!(read.wait(TIMEOUT), Ok(0));
        becomes_true(Duration::ZERO..SECOND, "the condition has ended", || !is_raised());
    });
}
