//! Tests for which followers get the heartbeats of a read round.

use super::*;

/// How long the followers take to answer.
const ROUND_TRIP: Duration = Duration::from_micros(100);

impl Bench {
    /// Creates a leader whose last read round was confirmed by n2.
    fn reading() -> Self {
        let mut bench = Self::leading();
        let (mut ticket, heartbeats) = bench.begin_read();
        assert_eq!(receivers(&heartbeats), [2, 3], "the first round finds the fastest voter");
        bench.respond_to(&heartbeats[0]);
        assert!(ticket.try_take().is_some());
        bench
    }

    /// Starts a linearizable read, and returns the heartbeats that are sent for it.
    fn begin_read(&mut self) -> (Ticket<<Journal as StateMachine>::Answer>, Vec<Envelope>) {
        let ticket = self.handle.query_at((), Consistency::Linearizable);
        (ticket, self.heartbeats_after(Duration::ZERO))
    }

    fn heartbeats_after(&mut self, time: Duration) -> Vec<Envelope> {
        self.pass(time);
        self.run();
        self.sent.0.lock().extract_if(.., |sent| sent.message.name() == "heartbeat").collect()
    }

    fn respond_to(&mut self, heartbeat: &Envelope) {
        self.pass(ROUND_TRIP);
        self.handle.deliver(response_to(heartbeat));
        self.run();
    }
}

fn response_to(Envelope { from, to, term, message }: &Envelope) -> Envelope {
    let Message::Heartbeat { echo, .. } = message.clone() else { panic!("{message} is no heartbeat") };
    Envelope {
        from: *to,
        to: *from,
        term: *term,
        message: Message::HeartbeatResponse { echo, applied: None },
    }
}

fn receivers(messages: &[Envelope]) -> Vec<u64> {
    messages.iter().map(|envelope| envelope.to.0).collect()
}

#[test]
fn round_that_the_quorum_confirms_never_reaches_the_other_follower() {
    let mut bench = Bench::reading();
    let (mut ticket, heartbeats) = bench.begin_read();
    assert_eq!(receivers(&heartbeats), [2]);
    assert!(ticket.try_take().is_none());
    bench.respond_to(&heartbeats[0]);
    assert!(ticket.try_take().is_some());
    assert_eq!(bench.heartbeats_after(20 * ROUND_TRIP), []);
}

#[test]
fn late_voter_is_bypassed_and_then_replaced() {
    let mut bench = Bench::reading();
    let (mut ticket, _unanswered) = bench.begin_read();
    assert_eq!(bench.heartbeats_after(4 * ROUND_TRIP), []);
    let held = bench.heartbeats_after(ROUND_TRIP);
    assert_eq!(receivers(&held), [3]);
    bench.respond_to(&held[0]);
    assert!(ticket.try_take().is_some());

    for pause in [Duration::ZERO, 80 * ROUND_TRIP] {
        bench.pass(pause);
        let (_ticket, heartbeats) = bench.begin_read();
        assert_eq!(receivers(&heartbeats), [2, 3], "no quorum is chosen during the backoff");
        bench.respond_to(&heartbeats[1]);
        bench.respond_to(&heartbeats[0]);
    }
    assert_eq!(receivers(&bench.begin_read().1), [3]);
}

#[test]
fn heartbeats_are_held_for_at_most_a_millisecond_and_never_for_a_slower_quorum() {
    for (distance, first, held) in [(5, &[2][..], &[3][..]), (10, &[2, 3], &[])] {
        let mut bench = Bench::leading();
        let (_ticket, heartbeats) = bench.begin_read();
        bench.pass(distance * ROUND_TRIP);
        bench.respond_to(&heartbeats[0]);
        assert_eq!(receivers(&bench.begin_read().1), first);
        assert_eq!(receivers(&bench.heartbeats_after(Duration::from_millis(1))), held);
    }
}

#[test]
fn periodic_heartbeats_and_the_round_after_them_reach_everyone() {
    let mut bench = Bench::reading();
    assert_eq!(receivers(&bench.heartbeats_after(TICK)), [2, 3]);
    assert_eq!(receivers(&bench.begin_read().1), [2, 3]);
}

/// The core sends no commit notice for an index that a heartbeat has carried.
#[test]
fn heartbeat_with_a_new_commit_index_is_not_held() {
    let mut bench = Bench::reading();
    let (term, matched) = (bench.status().core.hard_state.term, bench.status().core.last_index);
    let message = Message::AppendAccepted { matched };
    bench.handle.deliver(Envelope { from: NodeId(3), to: NodeId(1), term, message });
    assert_eq!(receivers(&bench.begin_read().1), [2, 3]);
}

#[test]
fn rounds_during_a_transfer_reach_everyone() {
    let mut bench = Bench::reading();
    let _transfer = bench.handle.transfer_leader(NodeId(3));
    bench.heartbeats_after(Duration::ZERO);
    assert_eq!(receivers(&bench.begin_read().1), [2, 3]);
}
