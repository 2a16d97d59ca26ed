//! Long histories, like those recorded by a load test.

use std::time::Duration;

use linearizability::{Limits, Operation, Verdict, check, check_within};

use crate::{
    Action::{self, Read, Swap, Write},
    Random, Register, ms,
};

/// Returns a linearizable register history with `length` operations per client. One in `pending_one_in`
/// operations is pending, and may or may not have taken effect.
fn correct_history(clients: usize, length: usize, pending_one_in: u64) -> Vec<Operation<Action>> {
    let mut random = Random(7);
    let mut calls: Vec<(u64, usize, u64, u64)> = Vec::new();
    for client in 0..clients {
        let mut time = 0;
        for _ in 0..length {
            let call = time + random.below(5);
            let effect = call + random.below(20);
            time = effect + 1 + random.below(20);
            calls.push((effect, client, call, time));
        }
    }
    calls.sort_unstable();
    let mut state = 0;
    let mut history = Vec::new();
    for (_, client, call, answer) in calls {
        let value = u32::try_from(random.below(1000)).unwrap();
        let action = match random.below(4) {
            0 | 1 => Read(state),
            2 => Write(value),
            _ => Swap(state, value),
        };
        let is_pending = random.below(pending_one_in) == 0;
        let has_effect = !is_pending || random.below(2) == 0;
        if let (Write(value) | Swap(_, value), true) = (action, has_effect) {
            state = value;
        }
        let answer = if is_pending { None } else { Some(ms(answer)) };
        history.push(Operation { client, call: ms(call), answer, action });
    }
    history
}

fn is_linearizable(history: &[Operation<Action>]) -> bool {
    // The limit is generous. Without the pruning rules, the search would exceed any limit.
    let limits = Limits { configurations: 2_000_000, ..Limits::default() };
    match check_within::<Register>(history, &0, limits) {
        Verdict::Linearizable => true,
        Verdict::NotLinearizable(_) => false,
        Verdict::Unknown => panic!("the search exceeded its configuration limit"),
    }
}

#[test]
fn long_history_is_linearized() {
    assert!(is_linearizable(&correct_history(10, 10_000, u64::MAX)));
}

#[test]
fn single_wrong_response_in_long_history_is_found() {
    let mut history = correct_history(10, 1_000, u64::MAX);
    let read = history.iter().rposition(|operation| matches!(operation.action, Read(_))).unwrap();
    history[read].action = Read(5000);
    let error = check::<Register>(&history, &0).unwrap_err();
    assert_eq!(error.unexplained, history[read]);
}

#[test]
fn operation_that_spans_the_whole_history_is_handled() {
    let mut history = correct_history(10, 10_000, u64::MAX);
    history.push(Operation::answered(10, ms(0), Duration::MAX, Write(5000)));
    assert!(is_linearizable(&history));
}

#[test]
fn histories_with_many_pending_operations_are_handled() {
    assert!(is_linearizable(&correct_history(5, 4_000, 100)));
    assert!(is_linearizable(&correct_history(3, 200, 10)));
}
