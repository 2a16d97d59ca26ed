//! Records each register's history and checks that it is linearizable.
//!
//! Every write stores a unique value and returns the previous one. A write that is lost, applied twice, or
//! applied despite being rejected therefore makes the history non-linearizable.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use linearizability::{Model, Operation, check};

/// An operation of a client, with its result.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) enum Action {
    /// A write of `value`. `old` is the previous value, if the client received a reply.
    Swap { value: u64, old: Option<u64> },
    /// A read that returned this value.
    Read(u64),
}

/// The sequential specification of a register.
struct Register;

impl Model for Register {
    type State = u64;
    type Action = Action;

    fn step(state: &u64, action: &Action) -> Option<u64> {
        match action {
            Action::Swap { value, old } => old.is_none_or(|old| old == *state).then_some(*value),
            Action::Read(seen) => (seen == state).then_some(*state),
        }
    }

    fn is_read(action: &Action) -> bool {
        matches!(action, Action::Read(_))
    }

    fn overwrites(action: &Action) -> bool {
        matches!(action, Action::Swap { old: None, .. })
    }
}

/// The operations of one client, each with its register.
pub(crate) type Record = Vec<(u64, Operation<Action>)>;

/// The operations on all registers.
pub(crate) struct Histories {
    start: Instant,
    registers: BTreeMap<u64, History>,
}

#[derive(Default)]
struct History {
    /// The value of the register before these operations.
    initial: u64,
    operations: Vec<Operation<Action>>,
}

impl Default for Histories {
    fn default() -> Self {
        Self { start: Instant::now(), registers: BTreeMap::new() }
    }
}

impl Histories {
    /// Returns the start of the clock for all operations.
    pub(crate) fn start(&self) -> Instant {
        self.start
    }

    /// Returns the time on this clock.
    pub(crate) fn now(&self) -> Duration {
        self.start.elapsed()
    }

    /// Adds the operations of a client.
    pub(crate) fn add(&mut self, record: Record) {
        for (register, operation) in record {
            self.registers.entry(register).or_default().operations.push(operation);
        }
    }

    /// Checks all registers, after `read` has read each of them. No operation may still be running, except for those
    /// that will never end. The error is the first answer that cannot be explained.
    pub(crate) fn check(&mut self, call: Duration, read: impl Fn(u64) -> u64) -> Result<(), String> {
        let answer = self.now();
        for (register, history) in &mut self.registers {
            let value = read(*register);
            history.operations.push(Operation::answered(0, call, answer, Action::Read(value)));
            check::<Register>(&history.operations, &history.initial)
                .map_err(|error| format!("register {register} is {error}"))?;
            // An operation with an unknown outcome may still take effect later. If there is none, only the current
            // value matters for the next round.
            if history.operations.iter().all(|operation| operation.answer.is_some()) {
                *history = History { initial: value, operations: Vec::new() };
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn swap(value: u64, old: u64) -> (u64, Operation<Action>) {
        (1, Operation::answered(1, MS, 2 * MS, Action::Swap { value, old: Some(old) }))
    }

    #[test]
    fn lost_acknowledged_write_is_detected() {
        let mut histories = Histories::default();
        histories.add(vec![swap(7, 0)]);
        assert!(histories.check(3 * MS, |_| 7).is_ok());
        assert!(histories.check(4 * MS, |_| 7).is_ok());
        assert!(histories.check(5 * MS, |_| 0).is_err(), "it is lost in a later round");
    }

    #[test]
    fn indeterminate_write_takes_effect_at_most_once() {
        let mut histories = Histories::default();
        histories.add(vec![(1, Operation::pending(1, Duration::ZERO, Action::Swap { value: 7, old: None }))]);
        // The register is read three times, one after the other.
        let mut check = |value| histories.check(histories.now(), |_| value);
        assert!(check(0).is_ok());
        assert!(check(7).is_ok());
        assert!(check(0).is_err());
    }

    #[test]
    fn applied_rejected_write_is_detected() {
        let mut histories = Histories::default();
        histories.add(vec![swap(7, 0)]);
        // This number was never written.
        assert!(histories.check(3 * MS, |_| 8).is_err());
    }
}
