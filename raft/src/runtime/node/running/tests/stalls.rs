//! The warnings for an operator when something blocks the loop.

use std::thread;

use slog::{Drain, Never, OwnedKVList, Record};

use super::*;
use crate::{health::Conditions, runtime::driver::call_times::TimedCall};

/// Collects the logged messages. This uses a mutex of the standard library because a drain must be unwind safe.
#[derive(Clone, Default)]
struct Lines(Arc<std::sync::Mutex<Vec<String>>>);

impl Drain for Lines {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, _: &OwnedKVList) -> Result<(), Never> {
        assert!(record.level().is_at_least(slog::Level::Info));
        self.0.lock().unwrap().push(record.msg().to_string());
        Ok(())
    }
}

impl Lines {
    fn take(&self) -> Vec<String> {
        std::mem::take(&mut *self.0.lock().unwrap())
    }

    fn stall_detector(&self) -> StallDetector {
        StallDetector::new(TICK, Conditions::new(Logger::root(self.clone(), o!())))
    }
}

const SLOW: Duration = Duration::from_millis(60);

#[test]
fn a_turn_that_is_longer_than_a_heartbeat_is_logged_with_what_took_long() {
    let mut bench = Bench::new(1);
    bench.senders.control.send(Control::Campaign).unwrap();
    bench.turn();
    let lines = Lines::default();
    bench.node.effects.stall_detector = lines.stall_detector();
    bench.propose(1);
    bench.turn();
    assert!(lines.take().is_empty(), "nothing took long");

    // The time for applying includes the callbacks of clients, and this callback is slow.
    let completion = Completion::<usize>::callback(|_| thread::sleep(SLOW));
    let request = Request::Propose { command: Bytes::from_static(b"x"), client: completion.into() };
    assert!(bench.senders.requests.send(request).is_ok());
    // The command is written in one turn and applied in the next.
    bench.turn();
    bench.node.effects.clock.pause.set(SLOW);
    bench.turn();
    let line = lines.take().concat();
    assert!(
        line.contains("`apply` kept the node busy for 60 ms") && line.contains("ApplyOn::OwnThread"),
        "{line}"
    );
}

#[test]
fn each_kind_of_call_is_named_and_warnings_are_rare() {
    let lines = Lines::default();
    for call in
        [TimedCall::Apply, TimedCall::Query, TimedCall::Snapshot, TimedCall::Restore, TimedCall::Write]
    {
        let mut stall_detector = lines.stall_detector();
        for _ in 1..=10 {
            stall_detector.times.add(call, SLOW);
            stall_detector.end_turn(SLOW, true);
        }
    }
    let mut lines = lines.take();
    lines.iter_mut().for_each(|line| line.truncate(line.find(" kept").unwrap()));
    let machine =
        ["apply", "query", "snapshot", "restore"].map(|call| format!("the state machine's `{call}`"));
    assert_eq!(lines, [&machine[..], &["the storage's writer".to_owned()]].concat());
}

#[test]
fn a_node_without_a_leader_keeps_nobody_waiting() {
    let lines = Lines::default();
    lines.stall_detector().end_turn(SLOW, false);
    assert!(lines.take().is_empty());
    lines.stall_detector().end_turn(SLOW, true);
    assert!(lines.take().concat().contains("lack of processor time"));
}
