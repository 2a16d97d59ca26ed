//! Tests for conflict explanations. The search itself is tested in [`linearizability`].

use std::time::Duration;

use linearizability::{Model as _, is_linearizable};
use proptest::prelude::*;
use serde_json::json;

use crate::checker::lin_kv::{
    model::{Action, Operation, Register},
    values::{ValueId, Values},
};

/// Returns the smallest window of operations that cannot be ordered, assuming that the key is initially
/// missing.
fn conflict(operations: &[Operation]) -> Option<super::Conflict> {
    let error = linearizability::check::<Register>(operations, &Register::MISSING).err()?;
    Some(super::conflict(operations, &error.operations))
}

/// Returns the ID of `number` when the integers from 0 are interned in order, after null.
fn value(number: u32) -> ValueId {
    let mut values = Values::default();
    (0..=number).map(|n| values.intern(&json!(n))).last().unwrap()
}

fn operation(call: u64, answer: impl Into<Option<u64>>, action: Action) -> Operation {
    let answer = answer.into().map(Duration::from_nanos);
    Operation { client: usize::try_from(call).unwrap(), call: Duration::from_nanos(call), answer, action }
}

fn write(call: u64, answer: impl Into<Option<u64>>, number: u32) -> Operation {
    operation(call, answer, Action::Write(value(number)))
}

fn read(call: u64, answer: u64, number: u32) -> Operation {
    operation(call, answer, Action::Read(Some(value(number))))
}

#[test]
fn missing_key_reads_as_missing_or_null() {
    let missing = operation(1, 2, Action::Read(None));
    let null = operation(1, 2, Action::Read(Some(ValueId::NULL)));
    assert!(conflict(&[missing]).is_none());
    assert!(conflict(&[null]).is_none());
    let write = write(0, 0, 1);
    assert!(conflict(&[write, missing]).is_some());
    assert!(conflict(&[write, null]).is_some());
}

#[test]
fn stale_read_is_shown_with_missed_write() {
    let mut history: Vec<Operation> = (0..50).map(|n| write(4 * n, 4 * n + 1, 0)).collect();
    history.extend((0..50).map(|n| read(4 * n + 2, 4 * n + 3, 0)));
    history.extend([write(300, 310, 1), read(320, 330, 0), read(331, 332, 1), write(340, 350, 2)]);
    let conflict = conflict(&history).unwrap();
    assert_eq!(conflict.core, [write(300, 310, 1), read(320, 330, 0)]);
    assert_eq!(conflict.others, []);
    assert!(!conflict.from_start);
    let text = conflict.describe(|operation| format!("{operation:?}\n"));
    assert_eq!(text.lines().count(), 3, "{text}");
}

/// Returns the history of a correct register, with many overlaps and some unknown outcomes.
fn correct_history(length: u64, every_unknown: u64) -> Vec<Operation> {
    let mut register = Register::MISSING;
    let mut history = Vec::new();
    for number in 0..length {
        let digit = u32::try_from(number * 7 % 5).unwrap();
        let (call, answer) = (10 * number, 10 * number + 45);
        let wanted = match number % 3 {
            0 => Action::Write(value(digit)),
            1 => Action::Read(register.0),
            _ => Action::Cas { from: value(digit), to: value((digit + 1) % 5) },
        };
        let Some(after) = Register::step(&register, &wanted) else { continue };
        let is_unknown = number % every_unknown == 0;
        register = if is_unknown && number % 2 == 0 { register } else { after };
        history.push(operation(call, (!is_unknown).then_some(answer), wanted));
    }
    history
}

#[test]
fn lost_write_is_found_among_pending_operations() {
    let mut history = correct_history(300, 15);
    let values: Vec<u32> = (5..8).collect();
    history.extend([write(9000, 9001, values[0]), write(9010, 9011, values[1]), read(9020, 9021, values[0])]);
    let conflict = conflict(&history).unwrap();
    assert_eq!(conflict.core, history[history.len() - 2..]);
}

fn any_operation() -> impl Strategy<Value = Operation> {
    let action = prop_oneof![
        (0..3_u32).prop_map(|v| Action::Read(Some(value(v)))),
        (0..3_u32).prop_map(|v| Action::Write(value(v))),
        (0..3_u32, 0..3_u32).prop_map(|(from, to)| Action::Cas { from: value(from), to: value(to) }),
        Just(Action::Read(None)),
    ];
    (0..12_u64, 0..6_u64, action, 0..4_u32).prop_map(|(call, length, action, unknown)| {
        operation(call, (unknown > 0).then_some(call + length), action)
    })
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 3000, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn conflict_contains_only_operations_from_the_history(mut history in prop::collection::vec(any_operation(), 0..8)) {
        for (client, operation) in (0..).zip(&mut history) {
            operation.client = client;
        }
        let is_broken = !is_linearizable::<Register>(&history, &[Register::MISSING]);
        let conflict = conflict(&history);
        prop_assert_eq!(conflict.is_some(), is_broken);
        if let Some(conflict) = conflict {
            let window: Vec<Operation> = conflict.core.iter().chain(&conflict.others).copied().collect();
            prop_assert!(!conflict.core.is_empty());
            prop_assert!(window.iter().all(|o| history.contains(o)));
        }
    }
}
