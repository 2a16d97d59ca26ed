//! Demonstrates the first four limitations in `docs/guide/limits.md`. Each test shows the symptom and how it
//! resolves. If a test fails because its limitation was fixed, update the guide.

use quorate::{Consistency, client::CallError, tcp::Secret};
use quorate_simulator::os::Link;

use crate::support::*;

#[test]
fn reads_wait_for_a_slow_command() {
    simulate(|| {
        let addresses = addresses::<3>();
        let _servers = cluster(&addresses);
        let client = client::<Words>(&addresses);
        let hold = Hold::new("slow");
        let mut slow = client.call_async(add("slow"));
        wait_until("all servers apply the command", || hold.calls() == 3);
        for consistency in [Consistency::Linearizable, Consistency::Local] {
            let error = client.with_consistency(consistency).query(count("a")).unwrap_err();
            assert!(matches!(error, CallError::ReadTimedOut(_)), "{error:?}");
        }
        drop(hold);
        assert_eq!(slow.wait(TIMEOUT), Ok(1));
        assert_eq!(client.query(count("slow")), Ok(1));
    });
}

#[test]
fn hung_query_blocks_its_batch() {
    simulate(|| {
        let _servers = cluster_on_machines::<Words>(|builder| builder);
        let client = client::<Words>(&ON_MACHINES);
        client.query(count("a")).unwrap();
        os().set_default_link(Link { min_latency: MILLISECOND, max_latency: MILLISECOND, ..Link::default() });
        let hold = Hold::new("hangs");
        // While many queries are in flight, the next ones are sent together.
        let send = |number| (0..number).map(|_| client.query_async(count("a"))).collect::<Vec<_>>();
        let (before, _hung, after) = (send(20), client.query_async(count("hangs")), send(200));
        sleep(TIMEOUT);
        let mut held_up: Vec<_> = before.into_iter().chain(after).collect();
        held_up.retain_mut(|query| matches!(query.wait(MILLISECOND), Err(CallError::ReadTimedOut(_))));
        assert!((1..=63).contains(&held_up.len()), "{} queries wait", held_up.len());
        assert_eq!(client.query(count("a")), Ok(0), "a later query moves to another server");
        assert_eq!(hold.calls(), 1);
        drop(hold);
        assert_eq!(held_up[0].wait(TIMEOUT), Ok(0));
    });
}

#[test]
fn wrong_secret_fails_bootstrap_on_all_members() {
    simulate(|| {
        let addresses = addresses::<3>();
        let [one, two, three] =
            addresses.each_ref().map(|address| server::<Words>(address).cluster(&addresses));
        let wrong = Secret::from_bytes("fedcba9876543210").unwrap();
        let log = Log::default();
        let results = start([one, two, three.secret(wrong).logger(log.logger())]);
        let errors = results.map(|result| result.unwrap_err().to_string());
        // A server exits when a handshake that it has started fails. If its peer has exited first, it times out.
        assert!(errors.iter().any(|error| error.contains("secret")), "{errors:?}");
        let is_logged = log.count("does not know this node's secret") > 0;
        assert!(errors[2].contains("secret") || is_logged, "{}", errors[2]);
        assert_eq!(cluster(&addresses)[0].call(add("a")), Ok(1));
    });
}

#[test]
fn server_is_briefly_not_ready_after_restart() {
    simulate(|| {
        let addresses = addresses::<3>();
        let servers = cluster(&addresses);
        servers[2].stop().unwrap();
        let restarted = start_one(server(&addresses[2]));
        let is_ready = || restarted.server_status().readiness_failures().count() == 0;
        becomes_true(MILLISECOND..2 * SECOND, "it is ready", is_ready);
    });
}
