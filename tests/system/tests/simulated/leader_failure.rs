//! Tests failover latency as seen by a client.

use std::time::Duration;

use crate::support::*;

/// Less than a tick. A client that waits for a timer of the servers, or for one of its longer pauses, needs more.
const PROMPT: Duration = Duration::from_millis(40);

/// Returns the leader of a new cluster, and the followers.
fn leader_and_followers(lease_reads: bool) -> (ServerProcess, Vec<ServerProcess>) {
    let servers = cluster_on_machines(move |it| it.configure(|config| config.raft.lease_reads = lease_reads));
    let leader = eventually("a server leads", || servers.iter().position(|server| server.run(leads)));
    let mut followers = Vec::from(servers);
    (followers.remove(leader), followers)
}

/// Lets the leader `fail` while a client uses it. Returns the times until the election, and until the next reply.
fn fail_over(lease_reads: bool, fail: fn(&ServerProcess)) -> (Duration, Duration) {
    let ((leader, followers), client) = (leader_and_followers(lease_reads), client::<Words>(&ON_MACHINES));
    assert_eq!(client.call(add("a")), Ok(1));
    sleep(SECOND / 7);
    let begin = Instant::now();
    fail(&leader);
    let elected = spawn(move || {
        while !followers.iter().any(|server| server.run(leads)) {
            sleep(MILLISECOND);
        }
        begin.elapsed()
    });
    assert_eq!(client.call(add("a")), Ok(2));
    let answered = begin.elapsed();
    (elected(), answered)
}

#[test]
fn killed_leader_is_replaced_within_a_few_round_trips() {
    simulate(|| assert_between(fail_over(false, |it| it.process.kill()).1, Duration::ZERO, PROMPT));
}

#[test]
fn stopping_leader_transfers_within_a_few_round_trips() {
    simulate(|| {
        // With leases, a hint has no effect, so only the transfer can be this fast.
        let (elected, answered) = fail_over(true, |leader| {
            leader.spawn(|server| server.stop().unwrap());
            sleep(MILLISECOND / 10);
        });
        assert_between(elected.max(answered), Duration::ZERO, PROMPT);
    });
}

#[test]
fn client_learns_at_once_of_a_leader_elected_after_a_timeout() {
    let failures: [(_, fn(&ServerProcess)); 2] =
        [(false, |leader| leader.process.pause()), (true, |leader| leader.process.kill())];
    for (lease_reads, fail) in failures {
        simulate(|| {
            let (elected, answered) = fail_over(lease_reads, fail);
            // The timeout is 10 to 20 ticks from the last heartbeat, and a split vote needs a second one.
            assert_between(elected, 400 * MILLISECOND, 2 * SECOND);
            assert_between(answered, elected - MILLISECOND, elected + PROMPT);
        });
    }
}

/// The first attempt ends after some seconds with an unknown outcome, when the leader finds that it is alone.
#[test]
fn call_uses_its_whole_timeout_after_a_slow_attempt() {
    simulate(|| {
        let ((_leader, followers), client) = (leader_and_followers(false), client::<Words>(&ON_MACHINES));
        client.call(add("a")).unwrap();
        followers.iter().for_each(|follower| follower.process.kill());
        let begin = Instant::now();
        assert!(client.call(add("a")).unwrap_err().may_have_taken_effect());
        assert_between(begin.elapsed(), TIMEOUT - SECOND / 2, TIMEOUT + PROMPT);
    });
}
