//! Tests for when the leader sends commit notices if no append carries the commit index.

use super::*;

impl Bench {
    /// Creates node 1 of three, which is the leader and has nothing left to send.
    fn leading() -> Self {
        let mut bench = Self::new(3);
        while bench.status().core.role != StateRole::Leader {
            bench.pass(TICK);
            bench.iterate();
            bench.answer();
        }
        bench.settle();
        bench
    }

    /// Iterates without letting time pass, until there is nothing left to send.
    fn settle(&mut self) {
        for _ in 0..5 {
            self.iterate();
            self.answer();
        }
        self.sent.0.lock().clear();
    }

    /// Commits a command and responds to its client.
    fn commit(&mut self) {
        self.propose(1);
        self.iterate();
        self.answer();
        self.iterate();
    }
}

#[test]
fn commit_notice_is_sent_after_an_idle_delay() {
    let mut bench = Bench::leading();
    bench.commit();
    bench.run();
    assert_eq!(bench.sent.count("commit_notice"), 0, "the next command may be on its way");
    bench.pass(Duration::from_millis(1));
    bench.run();
    assert_eq!(bench.sent.count("commit_notice"), 1, "n3 has acknowledged nothing");
}

#[test]
fn read_index_request_triggers_the_commit_notice_at_once() {
    let mut bench = Bench::leading();
    bench.commit();
    let (term, message) = (bench.status().core.hard_state.term, Message::ReadIndex { token: "a".into() });
    let envelope = Envelope { from: NodeId(2), to: NodeId(1), term, message };
    bench.handle.deliver(envelope);
    bench.iterate();
    assert_eq!(bench.sent.count("commit_notice"), 1);
}

#[test]
fn next_append_replaces_the_commit_notice() {
    let mut bench = Bench::leading();
    bench.commit();
    bench.propose(1);
    bench.iterate();
    bench.iterate();
    assert_eq!(bench.sent.count("commit_notice"), 0);
}

#[test]
fn pending_commit_notices_are_sent_on_stop() {
    let mut bench = Bench::leading();
    bench.commit();
    bench.stop();
    bench.iterate();
    assert_eq!(bench.sent.count("commit_notice"), 1);
}
