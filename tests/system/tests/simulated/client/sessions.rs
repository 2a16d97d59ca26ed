//! Tests that normal use hits no hidden session limit, and that clients close their sessions.

use quorate::internals::sessions::SessionOptions;
use quorate_simulator::os::net::TcpListener;

use super::*;

fn window() -> u64 {
    SessionOptions::default().window
}

#[test]
fn uncollected_reply_does_not_block_later_commands() {
    simulate(|| {
        let (server, client) = (single_server(), client::<Words>(&[ADDRESS]));
        let both = |word| [server.call_async(add(word)), client.call_async(add(word))];
        let kept = both("kept");
        for _ in 0..2 * window() / 64 {
            let calls = ["later"; 64].map(both).into_iter().flatten();
            calls.for_each(|mut call| assert!(call.wait(TIMEOUT).unwrap() > 0));
        }
        let replies = kept.map(|mut call| call.wait(TIMEOUT).unwrap());
        assert!(replies == [1, 2] || replies == [2, 1], "{replies:?}");
    });
}

#[test]
fn commands_beyond_session_window_are_sent_once() {
    simulate(|| {
        let (server, client) = (single_server(), client::<Words>(&[ADDRESS]));
        let both = |word| [server.call_async(add(word)), client.call_async(add(word))];
        assert!(both("opens the sessions").iter_mut().all(|call| call.wait(TIMEOUT).is_ok()));
        let entries = || server.status().unwrap().core.last_index.0;
        // The status is a moment old.
        sleep(SECOND);
        let before = entries();
        let calls: Vec<_> = (0..3 * window()).flat_map(|_| both("a")).collect();
        // The last one first: it must not depend on the collection of the other replies.
        calls.into_iter().rev().for_each(|mut call| assert!(call.wait(TIMEOUT).unwrap() > 0));
        assert_eq!(server.query(count("a")), Ok(6 * window()));
        sleep(SECOND);
        assert_eq!(entries() - before, 6 * window());
    });
}

#[test]
fn unawaited_commands_are_retried_after_leader_crash() {
    simulate(|| {
        let servers = cluster_on_machines::<Words>(|builder| builder);
        let client = client::<Words>(&ON_MACHINES);
        client.call(add("first")).unwrap();
        let leader = servers.iter().find(|server| server.run(leads)).unwrap();
        let kept: Vec<_> = (0..2 * window()).map(|_| client.call_async(add("kept"))).collect();
        sleep(MILLISECOND);
        leader.process.kill();
        assert_eq!(client.call(add("later")), Ok(1));
        wait_until("all commands are applied", || client.query(count("kept")) == Ok(2 * window()));
        let mut replies: Vec<_> = kept.into_iter().map(|mut call| call.wait(TIMEOUT).unwrap()).collect();
        replies.sort_unstable();
        assert!(replies.into_iter().eq(1..=2 * window()), "each command has taken effect once");
    });
}

/// Otherwise, the sessions of short-lived clients would eventually evict those of other clients.
#[test]
fn dropped_client_closes_sessions_within_a_second() {
    simulate(|| {
        let server = single_server();
        let group = start_on(&server, "words");
        let open = |group: &LocalGroup<Words>| group.session_usage().unwrap().sessions;
        let [leaving, staying] = [(); 2].map(|()| client::<Words>(&[ADDRESS]));
        let named = leaving.group::<Words>("words");
        assert!([&*leaving, &named, &*staying].iter().all(|group| group.call(add("a")).is_ok()));
        wait_until("the sessions are open", || (open(&server), open(&group)) == (2, 1));
        drop(leaving);
        wait_until("one session is closed", || (open(&server), open(&group)) == (1, 1));
        takes_ms(0..3, || drop(named));
        wait_until("the other one is closed", || open(&group) == 0);
        server.stop().unwrap();
        // Now the address accepts connections, but never answers.
        let _silent = TcpListener::bind(ADDRESS).unwrap();
        sleep(MILLISECOND);
        takes_ms(1_000..1_001, || drop(staying));
    });
}

/// After ten minutes, the server has closed the connection, and the session has expired.
#[test]
fn command_succeeds_after_eleven_idle_minutes() {
    simulate(|| {
        let server = single_server();
        let client = client::<Words>(&[ADDRESS]);
        assert_eq!(client.call(add("a")), Ok(1));
        sleep(11 * 60 * SECOND);
        assert_eq!(client.call(add("a")), Ok(2));
        assert_eq!(server.query(count("a")), Ok(2));
    });
}

/// A router has forgotten the connection, so the client does not learn that the server has closed it.
#[test]
fn command_that_is_lost_after_eleven_idle_minutes_is_not_in_doubt() {
    simulate(|| {
        let server = start_on_machine::<Words>(&machine(1), |builder| builder).join().unwrap().unwrap();
        let client = client::<Words>(&ON_MACHINES[..1]);
        assert_eq!(client.call(add("a")), Ok(1));
        let far = server.process.machine().host();
        let own = quorate_simulator::os::Process::current().machine().host();
        os().block(far, own);
        sleep(11 * 60 * SECOND);
        let mut call = client.call_async(add("a"));
        os().reset_connections(far, own);
        os().unblock_all();
        assert_eq!(call.wait(TIMEOUT), Ok(2));
    });
}
