//! Tests that an ordered handle keeps its promises when requests fail.

use quorate::{Consistency, consensus::LogIndex};
use quorate_simulator::os::Link;

use super::*;

/// Follows the guide's advice for an unknown outcome: read the state on the same ordered handle.
#[test]
fn read_settles_a_command_that_timed_out_on_a_frozen_leader() {
    for consistency in [Consistency::Linearizable, Consistency::Sequential] {
        simulate_seeds(3, || {
            let servers = cluster_on_machines::<Words>(|builder| builder);
            let client = client::<Words>(&ON_MACHINES);
            let ordered = client.ordered().with_consistency(consistency);
            assert_eq!(ordered.call(add("a")), Ok(1));
            sleep(SECOND);
            let frozen = servers.iter().find(|server| server.run(leads)).unwrap();
            frozen.process.pause();
            assert_eq!(ordered.with_timeout(SECOND / 5).call(add("a")), Err(CallError::TimedOut));
            let settled = ordered.query(count("a")).unwrap();
            frozen.process.resume();
            sleep(3 * SECOND);
            assert_eq!([ordered.query(count("a")), client.query(count("a"))], [Ok(settled), Ok(settled)]);
            assert_eq!(ordered.call(add("a")), Ok(settled + 1));
        });
    }
}

#[test]
fn command_in_doubt_fails_only_the_reads_of_its_own_handle() {
    simulate(|| {
        let servers = cluster_on_machines::<Words>(|builder| builder);
        let leader = eventually("a server leads", || servers.iter().find(|server| server.run(leads)));
        leader.run(|server| server.call(add("a")).unwrap());
        for other in servers.iter().filter(|server| !server.run(leads)).collect::<Vec<_>>() {
            other.process.pause();
        }
        leader.run(|server| {
            let stale = server.with_consistency(Consistency::Sequential).ordered();
            let error = stale.with_timeout(SECOND / 5).call(add("a")).unwrap_err();
            assert!(error.may_have_taken_effect(), "{error}");
            sleep(3 * TIMEOUT);
            let error = stale.with_timeout(SECOND).query(count("a")).unwrap_err();
            assert_eq!(rejection_reason(&error), Some(RejectionReason::NoLeader), "{error}");
            assert_eq!(server.with_consistency(Consistency::Local).query(count("a")), Ok(1));

            // A future has no timeout, so the read must end when no command can be decided anymore.
            let read = stale.query_async(count("a"));
            server.stop().unwrap();
            assert_eq!(rejection_reason(&block_on(read).unwrap_err()), Some(RejectionReason::Stopped));
        });
    });
}

#[test]
fn command_held_behind_a_read_during_an_outage_is_rejected() {
    simulate(|| {
        let addresses = addresses::<3>();
        let [server, second, third] = cluster(&addresses);
        let client = client::<Words>(&addresses);
        assert_eq!([client.call(add("a")), server.call(add("a"))], [Ok(1), Ok(2)]);
        drop((second, third));
        sleep(5 * SECOND);
        for handle in [&*client, &**server].map(|handle| handle.with_timeout(2 * SECOND)) {
            let plain = handle.call(add("a")).unwrap_err();
            let ordered = handle.ordered();
            let _read = ordered.query_async(count("a"));
            let held = ordered.call(add("a")).unwrap_err();
            assert!(!held.may_have_taken_effect(), "{held}");
            assert_eq!(std::mem::discriminant(&held), std::mem::discriminant(&plain), "{held}");
        }
    });
}

#[test]
fn command_behind_a_full_window_during_an_outage_is_rejected() {
    simulate(|| {
        let client = client::<Words>(&[ADDRESS]);
        let _window: Vec<_> = (0..1_024).map(|_| client.call_async(add("a"))).collect();
        let error = client.with_timeout(SECOND).call(add("a")).unwrap_err();
        assert!(matches!(error, CallError::Unreachable(_)), "{error}");
    });
}

#[test]
fn only_a_later_request_of_its_own_handle_prevents_the_retry_of_a_rejected_command() {
    simulate(|| {
        let client = client::<Words>(&[ADDRESS]);
        let handles = [Group::clone(&client), Group::ordered(&client), Group::ordered(&client)];
        let mut calls = handles.each_ref().map(|handle| handle.call_async(add("a")));
        let errors = calls.each_mut().map(|call| call.wait(SECOND).unwrap_err());
        let _server = single_server();
        assert_eq!(client.ordered().query(count("a")), Ok(0));
        assert_eq!(client.ordered().call(add("b")), Ok(1));
        assert_eq!(handles[2].query(count("a")), Ok(0));
        assert_eq!(calls.map(|mut call| call.wait(TIMEOUT)), [Ok(1), Ok(2), Err(errors[2].clone())]);
    });
}

#[test]
fn read_at_a_future_index_waits_for_it_and_sees_earlier_commands() {
    simulate(|| {
        let addresses = addresses::<3>();
        let servers = cluster(&addresses);
        let follower = (leader(&servers) + 1) % 3;
        let remote = client::<Words>(&addresses[follower..=follower]);
        for (handle, word) in [(&**servers[follower], "a"), (&*remote, "b")] {
            let ordered = handle.ordered();
            let at_least = |index| ordered.with_consistency(Consistency::AtLeast(LogIndex(index)));
            let _write = ordered.call_async(add(word));
            assert_eq!(at_least(1).query(count(word)), Ok(1));

            let _write = ordered.call_async(add(word));
            sleep(SECOND / 5);
            let future = at_least(servers[follower].status().unwrap().core.last_index.0 + 10);
            let mut query = future.query_async(count("other"));
            let mut read = future.read_async(move |words| words.counts[word]);
            assert!(query.wait(SECOND).is_err());
            let others: Vec<_> = (0..10).map(|_| servers[0].call(add("other")).unwrap()).collect();
            assert!(query.wait(TIMEOUT).unwrap() >= others[6]);
            assert_eq!(read.wait(TIMEOUT), Ok(2));
        }
    });
}

#[test]
fn polling_during_an_outage_keeps_the_commands_outside_the_window() {
    simulate(|| {
        let client = client::<Words>(&[ADDRESS]);
        let ordered = client.ordered();
        let _window: Vec<_> = (0..1_024).map(|_| client.call_async(add("a"))).collect();
        let _read = ordered.query_async(count("b"));
        let mut calls = [&client, &client, &ordered, &ordered].map(|handle| handle.call_async(add("b")));
        sleep(SECOND);
        assert_eq!(calls[0].wait(MILLISECOND), Err(CallError::TimedOut));
        assert!(calls.iter_mut().all(|call| call.wait(Duration::ZERO) == Err(CallError::TimedOut)));
        let _server = single_server();
        assert!(calls.iter_mut().all(|call| call.wait(TIMEOUT).is_ok()));
    });
}

#[test]
fn pipelined_reads_share_round_trips_and_keep_their_place() {
    simulate(|| {
        let _servers = cluster_on_machines::<Words>(|builder| builder);
        let ordered = client::<Words>(&ON_MACHINES).ordered();
        assert_eq!(ordered.call(add("a")), Ok(1));
        let latency = 5 * MILLISECOND;
        os().set_default_link(Link { min_latency: latency, max_latency: latency, ..Link::default() });
        let reads = || (0..200).map(|_| ordered.query_async(count("a"))).collect::<Vec<_>>();
        let (before, _write, after) = (reads(), ordered.call_async(add("a")), reads());
        // One read per round trip would take four seconds.
        takes_ms(0..400, || {
            for (reads, expected) in [(before, 1), (after, 2)] {
                reads.into_iter().for_each(|mut read| assert_eq!(read.wait(TIMEOUT), Ok(expected)));
            }
        });
    });
}

/// Follows the guide's advice for a slow query behind cheap ones.
#[test]
fn background_read_does_not_delay_the_reads_before_it() {
    simulate(|| {
        let _servers = cluster_on_machines::<Words>(|builder| builder);
        let ordered = client::<Words>(&ON_MACHINES).ordered();
        assert_eq!(ordered.call(add("a")), Ok(1));
        let hold = Hold::new("slow");
        let cheap: Vec<_> = (0..40).map(|_| ordered.query_async(count("a"))).collect();
        let mut slow = ordered.with_background_reads().query_async(count("slow"));
        for mut read in cheap {
            assert_eq!(read.wait(SECOND), Ok(1));
        }
        assert!(matches!(slow.wait(SECOND), Err(CallError::ReadTimedOut(_))));
        drop(hold);
        assert_eq!(slow.wait(TIMEOUT), Ok(0));
    });
}

#[test]
fn slow_query_does_not_delay_those_of_another_variant() {
    #[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
    struct Reports;

    #[derive(serde::Serialize, serde::Deserialize)]
    #[serde(tag = "type")]
    enum Query {
        Length,
        Report,
    }

    impl quorate::Replicated for Reports {
        type Command = ();
        type Reply = ();
        type Query = Query;
        type Answer = ();

        fn apply(&mut self, (): ()) {}

        fn query(&self, query: Query) {
            if matches!(query, Query::Report) {
                sleep(SECOND);
            }
        }
    }

    simulate(|| {
        let _servers = cluster_on_machines::<Reports>(|builder| builder);
        let ordered = client::<Reports>(&ON_MACHINES).ordered();
        ordered.call(()).unwrap();
        let cheap: Vec<_> = (0..40).map(|_| ordered.query_async(Query::Length)).collect();
        let mut slow = ordered.query_async(Query::Report);
        for mut read in cheap {
            assert_eq!(read.wait(SECOND / 2), Ok(()));
        }
        assert_eq!(slow.wait(TIMEOUT), Ok(()));
    });
}
