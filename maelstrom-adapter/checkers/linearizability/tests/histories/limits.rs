//! Tests the search limits with a history that takes exponential time to check.

use std::time::Duration;

use linearizability::{Limits, Model, Operation, Verdict, check_by_key, check_within};

use crate::ms;

/// A set of integers, stored as a bitset.
struct Set;

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Action {
    Add(u32),
    Count(u32),
}

impl Model for Set {
    type State = u64;
    type Action = Action;

    fn step(state: &u64, action: &Action) -> Option<u64> {
        match action {
            Action::Add(number) => Some(state | (1 << number)),
            Action::Count(seen) => (state.count_ones() == *seen).then_some(*state),
        }
    }
}

/// Returns a history of concurrent additions followed by an incorrect count.
fn hard_history(additions: u32) -> Vec<Operation<Action>> {
    let additions = (0..additions).map(|number| Operation::answered(0, ms(0), ms(10), Action::Add(number)));
    additions.chain([Operation::answered(0, ms(20), ms(30), Action::Count(0))]).collect()
}

#[test]
fn overlapping_writes_need_one_configuration_per_subset() {
    let verdict = |configurations| {
        check_within::<Set>(&hard_history(10), &0, Limits { configurations, ..Limits::default() })
    };
    assert!(matches!(verdict(1 << 10), Verdict::NotLinearizable(_)));
    assert!(matches!(verdict((1 << 10) - 2), Verdict::Unknown));
}

#[test]
fn time_limit_yields_unknown_verdict() {
    let limits = Limits { time: Duration::from_millis(10), ..Limits::default() };
    assert!(matches!(check_within::<Set>(&hard_history(60), &0, limits), Verdict::Unknown));
}

/// Several independent sets. Each action is tagged with its set's name.
#[derive(Debug)]
struct Sets;

impl Model for Sets {
    type State = u64;
    type Action = (char, Action);

    fn step(state: &u64, (_, action): &(char, Action)) -> Option<u64> {
        Set::step(state, action)
    }
}

/// Checks several sets, and returns the verdict, or the name of the set with the violation.
fn check_sets(sets: &[(char, Vec<Operation<Action>>)], configurations: usize) -> String {
    let mut history = Vec::new();
    for (name, operations) in sets {
        for &Operation { client, call, answer, action } in operations {
            history.push(Operation { client, call, answer, action: (*name, action) });
        }
    }
    match check_by_key::<Sets, _>(
        &history,
        &0,
        |(name, _)| *name,
        Limits { configurations, ..Limits::default() },
    ) {
        Verdict::NotLinearizable(error) => {
            let name = error.unexplained.action.0;
            assert!(error.operations.iter().all(|operation| operation.action.0 == name), "{error}");
            name.to_string()
        }
        verdict @ (Verdict::Linearizable | Verdict::Unknown) => format!("{verdict:?}"),
    }
}

#[test]
fn expensive_key_does_not_hide_other_violations() {
    let sets = [('a', hard_history(60)), ('b', hard_history(8)), ('c', hard_history(60))];
    assert_eq!(check_sets(&sets, usize::MAX), "b");
}

#[test]
fn keys_share_configuration_limit_and_verdict() {
    let valid = || hard_history(5)[..5].to_vec();
    assert_eq!(check_sets(&[], 0), "Linearizable");
    assert_eq!(check_sets(&[('a', valid()), ('b', valid())], 300), "Linearizable");
    assert_eq!(check_sets(&[('a', hard_history(60)), ('b', valid())], 300), "Unknown");
    // Together, the searches exceed the configuration limit. One is abandoned, and the other still finds its
    // violation.
    assert!(["a", "b"].contains(&&*check_sets(&[('a', hard_history(8)), ('b', hard_history(8))], 300)));
}
