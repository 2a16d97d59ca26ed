//! Tests for leases across process suspensions, which invalidate a lease and which only the loop can detect.

use super::*;

/// Much longer than an election timeout.
const PAUSE: Duration = Duration::from_secs(60);

impl Bench {
    /// Creates node 1 of three as a leader that holds a lease, because n2 responds to it.
    fn with_lease() -> Self {
        let mut bench = Self::with_config(3, Config { lease_reads: true, ..Config::new(NodeId(1)) });
        for _ in 0..40 {
            bench.pass(TICK);
            bench.iterate();
            bench.answer();
        }
        bench.iterate();
        bench.sent.0.lock().clear();
        assert_eq!(bench.status().core.role, StateRole::Leader);
        bench
    }

    /// Starts a lease read.
    fn query(&self) -> Ticket<Vec<String>> {
        self.handle.query_at((), Consistency::Lease)
    }
}

fn answered() -> Option<Outcome<Vec<String>>> {
    Some(Outcome::Applied(Vec::new()))
}

#[test]
fn lease_read_completes_in_one_iteration() {
    let mut bench = Bench::with_lease();
    bench.pass(TICK);
    let mut ticket = bench.query();
    bench.iterate();
    assert_eq!(ticket.try_take(), answered());
}

#[test]
fn lease_is_not_trusted_after_a_pause() {
    let mut bench = Bench::with_lease();
    bench.pass(PAUSE);
    let mut ticket = bench.query();
    bench.iterate();
    assert_eq!(ticket.try_take(), None, "another leader may have been elected");
    assert!(bench.sent.count("heartbeat") > 0, "the leader must confirm its leadership");
    bench.answer();
    bench.iterate();
    assert_eq!(ticket.try_take(), answered());
}

#[test]
fn lease_is_not_trusted_after_a_pause_within_an_iteration() {
    let mut bench = Bench::with_lease();
    // The pause starts in the middle of the iteration.
    bench.main_loop.clock.pause.set(PAUSE);
    let mut ticket = bench.query();
    bench.iterate();
    assert_eq!(ticket.try_take(), None);
    bench.answer();
    bench.iterate();
    assert_eq!(ticket.try_take(), answered());
}

#[test]
fn response_from_before_pause_does_not_renew_lease() {
    let mut bench = Bench::with_lease();
    bench.pass(TICK);
    bench.iterate();
    bench.answer();
    bench.pass(PAUSE);
    let mut ticket = bench.query();
    bench.iterate();
    assert_eq!(ticket.try_take(), None);
}
