//! Tests the checker on register histories: small ones with known verdicts, random ones checked by brute
//! force, and long ones.

#![expect(
    clippy::unwrap_used,
    clippy::panic,
    reason = "a test should fail immediately if an assumption is wrong"
)]

mod known;
mod limits;
mod long;
mod random;

use std::time::Duration;

use linearizability::{Model, Operation};

/// A register that supports read, write and compare-and-swap.
struct Register;

/// A register operation. Only reads carry a result, so that writes and swaps can be pending.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Action {
    Read(u32),
    Write(u32),
    /// A successful compare-and-swap from the first value to the second.
    Swap(u32, u32),
}

impl Model for Register {
    type State = u32;
    type Action = Action;

    fn step(state: &u32, action: &Action) -> Option<u32> {
        match *action {
            Action::Read(seen) => (seen == *state).then_some(*state),
            Action::Write(value) => Some(value),
            Action::Swap(from, to) => (from == *state).then_some(to),
        }
    }

    fn is_read(action: &Action) -> bool {
        matches!(action, Action::Read(_))
    }

    fn overwrites(action: &Action) -> bool {
        matches!(action, Action::Write(_))
    }
}

const fn ms(time: u64) -> Duration {
    Duration::from_millis(time)
}

fn answered(call: u64, answer: u64, action: Action) -> Operation<Action> {
    Operation::answered(0, ms(call), ms(answer), action)
}

fn pending(call: u64, action: Action) -> Operation<Action> {
    Operation::pending(0, ms(call), action)
}

/// A deterministic pseudorandom number generator.
struct Random(u64);

impl Random {
    /// Returns a number below `end`.
    fn below(&mut self, end: u64) -> u64 {
        // Knuth's linear congruential generator. Use the high bits, which are the most random.
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % end
    }
}
