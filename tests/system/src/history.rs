//! The history of each register, and whether the answers are correct.
//!
//! Every write stores a number that was never used before, and its reply is the old number. So if a write is lost, is
//! applied twice, or is applied although it was refused, there is no order of the operations that explains all answers.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use linearizability::{Model, Operation, check};

/// An operation of a client, with its result.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Action {
    /// It has written `value`. `old` is the number before, if the client has received a reply.
    Swap {
        /// The new number.
        value: u64,
        /// The old number.
        old: Option<u64>,
    },
    /// It has read this number.
    Read(u64),
}

/// A register. The model describes how it behaves with one client at a time.
pub(crate) struct Register;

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
pub type Record = Vec<(u64, Operation<Action>)>;

/// The operations on all registers.
pub struct Histories {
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
    #[must_use]
    pub fn start(&self) -> Instant {
        self.start
    }

    /// Returns the time on this clock.
    #[must_use]
    pub fn now(&self) -> Duration {
        self.start.elapsed()
    }

    /// Adds the operations of a client.
    pub fn add(&mut self, record: Record) {
        for (register, operation) in record {
            self.registers.entry(register).or_default().operations.push(operation);
        }
    }

    /// Checks all registers, after `read` has read each of them. No operation may still be running, except for those
    /// that will never end.
    ///
    /// # Errors
    /// Returns the first answer that cannot be explained.
    pub fn check(&mut self, call: Duration, read: impl Fn(u64) -> u64) -> Result<(), String> {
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

/// Checks whether a register that has had each of the numbers `before` can have the value `found` now, after these
/// writes. The error tells which newer number is lost, or which number was never written.
///
/// The reply to a write is the old number, so the numbers form a chain.
pub(crate) fn follows(
    found: u64,
    before: impl IntoIterator<Item = u64>,
    operations: &[Operation<Action>],
) -> Result<(), String> {
    let replaced = |number: u64| {
        operations.iter().find_map(|operation| match operation.action {
            Action::Swap { value, old } if value == number => Some(old),
            Action::Swap { .. } | Action::Read(_) => None,
        })
    };
    let mut past = BTreeSet::from([found]);
    let mut number = found;
    while number != 0 {
        match replaced(number) {
            Some(Some(old)) => number = old,
            // The client did not receive a reply, so the write may have replaced any of the other numbers.
            Some(None) => return Ok(()),
            None => return Err(format!("it holds {found}, and nobody has written {number}")),
        }
        past.insert(number);
    }
    match before.into_iter().find(|before| !past.contains(before)) {
        Some(lost) => Err(format!("it holds {found}, and {lost} is lost, which was written later")),
        None => Ok(()),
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
    fn an_acknowledged_write_must_stay() {
        let mut histories = Histories::default();
        histories.add(vec![swap(7, 0)]);
        assert!(histories.check(3 * MS, |_| 7).is_ok());
        assert!(histories.check(4 * MS, |_| 7).is_ok());
        assert!(histories.check(5 * MS, |_| 0).is_err(), "it is lost in a later round");
    }

    #[test]
    fn a_write_with_an_unknown_outcome_may_take_effect_later_but_only_once() {
        let mut histories = Histories::default();
        histories.add(vec![(1, Operation::pending(1, Duration::ZERO, Action::Swap { value: 7, old: None }))]);
        // The register is read three times, one after the other.
        let mut check = |value| histories.check(histories.now(), |_| value);
        assert!(check(0).is_ok());
        assert!(check(7).is_ok());
        assert!(check(0).is_err());
    }

    #[test]
    fn a_write_that_was_refused_must_not_be_there() {
        let mut histories = Histories::default();
        histories.add(vec![swap(7, 0)]);
        // This number was never written.
        assert!(histories.check(3 * MS, |_| 8).is_err());
    }

    #[test]
    fn a_register_must_not_go_back_behind_what_it_has_held() {
        let operations: Vec<_> = [swap(7, 0), swap(8, 7), swap(9, 8)].map(|(_, operation)| operation).into();
        assert!(follows(8, [0, 7, 8], &operations).is_ok());
        assert!(follows(8, [7, 9], &operations).is_err(), "9 is lost");
        assert!(follows(0, [7], &operations).is_err(), "everything is lost");
        assert!(follows(5, [], &operations).is_err(), "nobody has written 5");
        let unknown = Operation::pending(1, MS, Action::Swap { value: 5, old: None });
        assert!(follows(5, [9], &[&operations[..], &[unknown]].concat()).is_ok());
    }
}
