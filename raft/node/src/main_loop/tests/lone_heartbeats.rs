//! Tests for which messages another thread may step while the loop sleeps.

use super::{read_rounds::response_to, *};

impl Bench {
    /// Creates a node that follows n2.
    fn following() -> Self {
        let mut bench = Self::new(3);
        bench.deliver(Self::heartbeat());
        bench.run();
        bench.sent.0.lock().clear();
        bench
    }

    /// Offers a message to the sleeping loop. Returns whether it was stepped.
    fn steps(&mut self, envelope: Envelope) -> bool {
        let to_loop = self.node().shared.to_loop.clone();
        let Ok(tasks) = self.main_loop.step_if_idle(&to_loop, envelope) else { return false };
        for task in tasks.applies {
            task.run();
        }
        true
    }
}

fn from(node: u64, term: u64, message: Message) -> Envelope {
    Envelope { from: NodeId(node), to: NodeId(1), term: Term(term), message }
}

#[test]
fn heartbeat_is_answered_without_waking_the_loop() {
    let mut bench = Bench::following();
    assert!(bench.steps(from(2, 5, Bench::heartbeat())));
    assert_eq!((bench.sent.count("heartbeat_response"), bench.main_loop.events.len()), (1, 0));
}

#[test]
fn response_of_a_current_follower_completes_a_read() {
    let mut bench = Bench::leading();
    let (mut ticket, heartbeats) = bench.begin_read();
    assert!(!bench.steps(response_to(&heartbeats[1])), "n3 lags, and may need a snapshot");
    assert!(bench.steps(response_to(&heartbeats[0])));
    assert!(ticket.try_take().is_some());
}

/// Each of these could decide a command, and so run its callback.
#[test]
fn message_with_news_is_left_to_the_loop() {
    let commit = LogIndex(1);
    let mut bench = Bench::following();
    for envelope in [
        from(2, 6, Bench::heartbeat()),
        from(3, 5, Bench::heartbeat()),
        from(2, 5, Message::Heartbeat { commit, leader_commit: commit, echo: Bytes::new() }),
        from(2, 5, Message::TimeoutNow),
    ] {
        assert!(!bench.steps(envelope.clone()), "{envelope:?}");
    }
}

#[test]
fn heartbeat_overtakes_neither_an_event_nor_a_tick() {
    let mut bench = Bench::following();
    bench.propose(1);
    assert!(!bench.steps(from(2, 5, Bench::heartbeat())));
    bench.run();
    bench.pass(TICK);
    assert!(!bench.steps(from(2, 5, Bench::heartbeat())));
    bench.run();
    assert!(bench.steps(from(2, 5, Bench::heartbeat())));
}

/// A quiesced node has no timer, so its loop may sleep forever.
#[test]
fn loop_is_woken_for_a_timer_that_it_does_not_know() {
    let mut bench = Bench::following();
    bench.main_loop.nodes.clear_timer(KEY);
    assert!(bench.steps(from(2, 5, Bench::heartbeat())));
    assert!(matches!(bench.main_loop.events.try_recv(), Ok((_, Event::WakeUp))));
}
