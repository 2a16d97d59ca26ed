//! Histories of a register: small ones with known verdicts, random ones that are compared with the
//! definition, and long ones.

#![expect(
    clippy::unwrap_used,
    clippy::panic,
    reason = "a test should fail at once if an assumption is wrong"
)]

mod known;
mod limits;
mod long;
mod random;

use std::time::Duration;

use linearizability::{Model, Operation};

/// A register with the operations read, write, and compare-and-swap.
struct Register;

/// Pending operations have no result, so only a read contains one.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Action {
    Read(u32),
    Write(u32),
    /// The register had the first value, and was set to the second.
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

/// Pseudorandom numbers that are the same in every run.
struct Random(u64);

impl Random {
    /// Returns a number below `end`.
    fn below(&mut self, end: u64) -> u64 {
        // This is Knuth's linear congruential generator. Its upper bits are good.
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % end
    }
}
