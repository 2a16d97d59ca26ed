//! Leases are valid only if no time was missed, and only the loop can detect that the process was suspended.

use super::*;

/// Much longer than an election timeout.
const PAUSE: Duration = Duration::from_secs(60);

impl Bench {
    /// Creates node 1 of three, which is the leader and has a lease, because n2 answers it.
    fn with_lease() -> Self {
        let mut bench = Self::with_config(3, Config { lease_reads: true, ..Config::new(NodeId(1), 1) });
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

    /// Begins a lease query.
    fn query(&self) -> Ticket<Vec<String>> {
        self.handle.query_at((), Consistency::Lease)
    }
}

fn answered() -> Option<Outcome<Vec<String>>> {
    Some(Outcome::Applied(Vec::new()))
}

#[test]
fn a_lease_query_is_answered_in_the_iteration_in_which_it_comes() {
    let mut bench = Bench::with_lease();
    bench.pass(TICK);
    let mut ticket = bench.query();
    bench.iterate();
    assert_eq!(ticket.try_take(), answered());
}

#[test]
fn f5_a_lease_is_not_trusted_after_a_pause() {
    let mut bench = Bench::with_lease();
    bench.pass(PAUSE);
    let mut ticket = bench.query();
    bench.iterate();
    assert_eq!(ticket.try_take(), None, "somebody else may have been elected");
    assert!(bench.sent.count("heartbeat") > 0, "so the others are asked");
    bench.answer();
    bench.iterate();
    assert_eq!(ticket.try_take(), answered());
}

#[test]
fn f5_a_lease_is_not_trusted_after_a_pause_within_an_iteration() {
    let mut bench = Bench::with_lease();
    // The pause begins after the iteration has begun.
    bench.main_loop.clock.pause.set(PAUSE);
    let mut ticket = bench.query();
    bench.iterate();
    assert_eq!(ticket.try_take(), None);
    bench.answer();
    bench.iterate();
    assert_eq!(ticket.try_take(), answered());
}

#[test]
fn f5_an_answer_from_before_a_pause_renews_no_lease() {
    let mut bench = Bench::with_lease();
    bench.pass(TICK);
    bench.iterate();
    bench.answer();
    bench.pass(PAUSE);
    let mut ticket = bench.query();
    bench.iterate();
    assert_eq!(ticket.try_take(), None);
}
