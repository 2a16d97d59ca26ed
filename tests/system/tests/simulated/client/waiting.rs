//! Tests reads that wait for a state change.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use quorate::client::Pending;
use quorate_simulator::os::{self, Task};

use super::*;

/// How often "a" was added, if that is more than `seen`.
fn more_than(seen: u64) -> impl Fn(&Words) -> Option<u64> + Send + Sync + 'static {
    move |words| words.counts.get("a").copied().filter(|count| *count > seen)
}

fn wait_in_thread(mut read: Pending<u64>) -> Task<Result<u64, CallError>> {
    os::spawn("reader", move || read.wait(TIMEOUT))
}

#[test]
fn watchers_on_all_servers_and_clients_are_notified_at_once() {
    simulate(|| {
        let addresses = addresses::<3>();
        let (servers, client) = (cluster(&addresses), client::<Words>(&addresses));
        assert_eq!(client.watch(count("a"), &7), Ok(0));
        for seen in 0..2 {
            let [one, two, three] = servers.each_ref().map(|server| server.wait_until_async(more_than(seen)));
            let readers = [one, two, three, client.watch_async(count("a"), &seen)].map(wait_in_thread);
            sleep(300 * MILLISECOND);
            assert!(!readers.iter().any(Task::is_finished), "somebody was told of nothing");
            assert_eq!(servers[0].call(add("a")), Ok(seen + 1));
            assert_eq!(
                takes_ms(0..10, || readers.map(|reader| reader.join().unwrap().unwrap())),
                [seen + 1; 4]
            );
        }
    });
}

#[test]
fn watch_misses_no_change_while_leaders_change_and_servers_stop() {
    simulate(|| {
        const CHANGES: u64 = 60;
        let addresses = addresses::<3>();
        let (mut servers, client) = (cluster(&addresses), client::<Words>(&addresses));
        let followers = [(); 3].map(|()| client.clone()).map(|client| {
            spawn(move || {
                let mut seen = 0;
                while seen < CHANGES {
                    let now = client.watch(count("a"), &seen).unwrap();
                    assert!(now > seen, "{now} was told after {seen}");
                    seen = now;
                }
            })
        });
        for change in 1..=CHANGES {
            assert_eq!(client.call(add("a")), Ok(change));
            if change % 20 == 0 {
                // A waiting reader gets an error when its server stops.
                let at = leader(&servers);
                let reader = wait_in_thread(servers[at].wait_until_async(more_than(CHANGES)));
                sleep(100 * MILLISECOND);
                servers[at].stop().unwrap();
                let error = takes_ms(0..1, || reader.join().unwrap().unwrap_err());
                assert_eq!(rejection_reason(&error), Some(RejectionReason::Stopped), "{error}");
                servers[at] = server(&addresses[at]).start(Words::default()).unwrap();
            }
        }
        followers.into_iter().for_each(|join| join());
    });
}

#[test]
fn read_is_retried_until_leader_is_known() {
    simulate(|| {
        let addresses = addresses::<2>();
        let builders = addresses.each_ref().map(|address| {
            // The node itself refuses a read sooner than the caller does.
            server::<Words>(address)
                .cluster(&addresses)
                .configure(|config| config.node.request_timeout = Some(SECOND))
        });
        let [first, second] = start(builders).map(Result::unwrap);
        first.call(add("a")).unwrap();
        drop(second);
        wait_until("the server has lost its leader", || first.status().unwrap().core.leader.is_none());

        let read = || first.read_async(|words| words.counts["a"]);
        let error = takes_ms(1_500..1_501, || read().wait(1_500 * MILLISECOND).unwrap_err());
        assert_eq!(rejection_reason(&error), Some(RejectionReason::ReadTimeout), "{error}");
        let reader = wait_in_thread(read());
        sleep(1_500 * MILLISECOND);
        assert!(!reader.is_finished(), "the read was given up");
        let _second = server(&addresses[1]).start(Words::default()).unwrap();
        assert_eq!(reader.join(), Some(Ok(1)));
    });
}

#[test]
fn waiting_readers_do_not_slow_down_commands() {
    simulate(|| {
        const READERS: usize = 1_000;
        let (server, looks) = (single_server(), Arc::new(AtomicUsize::new(0)));
        let readers = [(); READERS].map(|()| {
            let looks = Arc::clone(&looks);
            wait_in_thread(server.wait_until_async(move |words: &Words| {
                looks.fetch_add(1, Ordering::Relaxed);
                more_than(2_999)(words)
            }))
        });
        wait_until("all have looked", || looks.load(Ordering::Relaxed) >= READERS);
        let begin = Instant::now();
        for _ in 0..3 {
            let calls = ["a"; 1_000].map(|word| server.call_async(add(word)));
            assert!(calls.into_iter().all(|call| block_on(call).is_ok()));
        }
        readers.into_iter().for_each(|reader| assert_eq!(reader.join(), Some(Ok(3_000))));
        // Each closure runs once initially and then at most once every 25 ms.
        let most = READERS * (2 + usize::try_from(begin.elapsed().as_millis()).unwrap() / 25);
        let looks = looks.load(Ordering::Relaxed);
        assert!(looks <= most, "{READERS} have looked {looks} times in {:?}", begin.elapsed());
    });
}

/// The timeouts of the loops are spread out, so some expire during the failover, and some soon after it.
#[test]
fn watch_loops_survive_failover() {
    for is_killed in [true, false] {
        simulate(|| {
            let servers = cluster_on_machines::<Words>(|builder| builder);
            let writer = client::<Words>(&ON_MACHINES);
            writer.call(add("b")).unwrap();
            let loops = [(); 50].map(|()| {
                sleep(TIMEOUT / 50);
                let client = client::<Words>(&ON_MACHINES);
                spawn(move || {
                    loop {
                        match client.watch(count("a"), &0) {
                            Err(CallError::WaitTimedOut) => {}
                            result => return result,
                        }
                    }
                })
            });
            let leader = &servers.iter().find(|server| server.run(leads)).unwrap().process;
            if is_killed {
                leader.kill();
            } else {
                leader.pause();
            }
            sleep(TIMEOUT);
            writer.call(add("a")).unwrap();
            for join in loops {
                assert_eq!(join(), Ok(1));
            }
        });
    }
}

#[test]
fn watch_fails_after_a_whole_timeout_without_an_answer() {
    simulate(|| {
        let server = single_server();
        let mut watch = client::<Words>(&[ADDRESS]).watch_async(count("a"), &0);
        sleep(SECOND);
        drop(server);
        assert_eq!(watch.wait(SECOND), Err(CallError::WaitTimedOut));
        assert!(matches!(watch.wait(SECOND), Err(CallError::Unreachable(_))));
    });
}
