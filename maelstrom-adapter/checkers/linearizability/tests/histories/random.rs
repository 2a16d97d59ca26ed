//! Compares the checker with a brute-force search on small random histories.

use linearizability::{Model as _, Operation, check};

use crate::{Action, Random, Register, answered, pending};

/// Returns whether there is a valid order of all completed and some pending operations. An operation must
/// follow every operation that completed before its invocation.
fn has_order(history: &[Operation<Action>], state: u32, placed: &mut Vec<bool>) -> bool {
    let left = || history.iter().zip(placed.iter()).filter(|(_, is_placed)| !**is_placed);
    let Some(first_answer) = left().filter_map(|(operation, _)| operation.answer).min() else { return true };
    for index in 0..history.len() {
        if placed[index] || history[index].call > first_answer {
            continue;
        }
        let Some(after) = Register::step(&state, &history[index].action) else { continue };
        placed[index] = true;
        let is_found = has_order(history, after, placed);
        placed[index] = false;
        if is_found {
            return true;
        }
    }
    false
}

fn by_definition(history: &[Operation<Action>]) -> bool {
    has_order(history, 0, &mut vec![false; history.len()])
}

fn any_history(random: &mut Random) -> Vec<Operation<Action>> {
    let value = |random: &mut Random| u32::try_from(random.below(3)).unwrap();
    let operation = |random: &mut Random| {
        let action = match random.below(5) {
            0 | 1 => Action::Read(value(random)),
            2 | 3 => Action::Write(value(random)),
            _ => Action::Swap(value(random), value(random)),
        };
        let call = random.below(12);
        match random.below(4) {
            0 => pending(call, action),
            _ => answered(call, call + random.below(6), action),
        }
    };
    (0..random.below(8)).map(|_| operation(random)).collect()
}

#[test]
fn search_agrees_with_brute_force() {
    let mut random = Random(1);
    let mut broken = 0;
    for number in 0..20_000 {
        let history = any_history(&mut random);
        let verdict = check::<Register>(&history, &0);
        assert_eq!(verdict.is_ok(), by_definition(&history), "history {number}: {history:?}");
        let Err(error) = verdict else { continue };
        broken += 1;

        let end = error.unexplained.answer.unwrap();
        assert!(!by_definition(&error.operations), "history {number}: {error}");
        let mut earlier = history;
        earlier.iter_mut().for_each(|operation| operation.answer = operation.answer.filter(|at| *at < end));
        assert!(by_definition(&earlier), "history {number}: {error}");
        assert_eq!(
            Register::step(&error.state, &error.unexplained.action),
            None,
            "history {number}: {error}"
        );
    }
    assert!((5_000..15_000).contains(&broken), "{broken} of 20,000 are not linearizable");
}
