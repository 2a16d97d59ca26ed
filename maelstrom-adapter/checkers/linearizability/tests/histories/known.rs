//! Small histories with known verdicts.

use linearizability::{Operation, by_key, check, is_linearizable};

use crate::{
    Action::{self, Read, Swap, Write},
    Register, answered, pending,
};

fn is_ok(history: &[Operation<Action>]) -> bool {
    check::<Register>(history, &0).is_ok()
}

#[test]
fn read_sees_completed_write() {
    assert!(is_ok(&[]));
    assert!(is_ok(&[answered(1, 2, Write(1)), answered(3, 4, Read(1))]));
    assert!(!is_ok(&[answered(1, 2, Write(1)), answered(3, 4, Read(0))]));
}

#[test]
fn concurrent_read_sees_old_or_new_value() {
    let history = |seen| [answered(1, 9, Write(1)), answered(3, 4, Read(seen))];
    assert!(is_ok(&history(0)));
    assert!(is_ok(&history(1)));
    assert!(!is_ok(&history(2)));
}

#[test]
fn observed_write_stays_visible() {
    let write = answered(1, 9, Write(1));
    assert!(!is_ok(&[write, answered(2, 3, Read(1)), answered(4, 5, Read(0))]));
    assert!(is_ok(&[write, answered(2, 3, Read(0)), answered(4, 5, Read(1))]));
}

#[test]
fn only_one_of_two_swaps_of_the_same_value_succeeds() {
    assert!(!is_ok(&[answered(1, 9, Swap(0, 1)), answered(2, 8, Swap(0, 2))]));
    assert!(is_ok(&[answered(1, 9, Swap(0, 1)), answered(2, 8, Swap(1, 2))]));
}

#[test]
fn pending_write_applies_at_most_once_after_invocation() {
    let write = pending(5, Write(1));
    assert!(is_ok(&[write, answered(6, 7, Read(0)), answered(60, 70, Read(1))]));
    assert!(is_ok(&[write, answered(60, 70, Read(0))]));
    assert!(!is_ok(&[answered(3, 4, Read(1)), write]));
    let twice = [answered(6, 7, Read(1)), answered(8, 9, Write(0)), answered(10, 11, Read(1))];
    assert!(!is_ok(&[&[write], &twice[..]].concat()));
    assert!(is_ok(&[&[write, write], &twice[..]].concat()), "two pending writes may both take effect");
}

#[test]
fn pending_swap_requires_expected_value() {
    assert!(is_ok(&[pending(1, Swap(0, 1)), answered(2, 3, Read(1))]));
    assert!(!is_ok(&[pending(1, Swap(5, 1)), answered(2, 3, Read(1))]));
    assert!(is_ok(&[pending(1, Swap(5, 1)), pending(1, Write(5)), answered(2, 3, Read(1))]));
}

#[test]
fn operations_that_share_an_instant_are_concurrent() {
    assert!(is_ok(&[answered(1, 3, Write(1)), answered(3, 4, Read(0))]));
    assert!(is_ok(&[answered(3, 3, Write(1)), answered(3, 3, Read(0)), answered(3, 3, Read(1))]));
}

#[test]
fn response_time_is_clamped_to_invocation_time() {
    assert!(is_ok(&[answered(9, 5, Read(0))]));
    assert!(!is_ok(&[answered(9, 5, Read(1))]));
}

#[test]
fn error_shows_the_first_nonlinearizable_response_with_its_context() {
    let mut history: Vec<_> = (0..50).map(|n| answered(2 * n, 2 * n + 1, Write(5))).collect();
    let stale = answered(120, 130, Read(5));
    history.extend([answered(125, 140, Write(7)), stale, answered(100, 110, Write(6))]);
    history.extend([answered(150, 160, Read(99)), answered(112, 170, Read(5))]);
    let error = check::<Register>(&history, &0).unwrap_err();
    assert_eq!((error.unexplained, error.state), (stale, 7));
    assert_eq!(error.operations.len(), 53, "later invocations and pending reads are omitted");
    let text = error.to_string();
    assert!(text.contains("0.120000 s …     0.130000 s  Read(5)\n"), "{text}");
    assert!(text.contains("the state is 7"), "{text}");
    assert!(text.contains("(41 earlier ones omitted)"), "{text}");
    assert!(text.ends_with("0.125000 s … pending         Write(7)"), "{text}");
}

#[test]
fn any_initial_state_may_match() {
    let history = [answered(1, 2, Read(3)), answered(3, 4, Swap(3, 4))];
    assert!(is_linearizable::<Register>(&history, &[0, 3]));
    assert!(!is_linearizable::<Register>(&history, &[0, 4]));
}

#[test]
fn error_omits_events_after_the_nonlinearizable_response() {
    let history = [
        answered(5, 9, Write(2)),
        answered(6, 9, Read(2)),
        answered(3, 7, Read(8)),
        answered(8, 9, Write(8)),
    ];
    let error = check::<Register>(&history, &0).unwrap_err();
    assert_eq!(error.operations, [history[2], pending(5, Write(2))]);
}

#[test]
fn by_key_splits_a_history_by_key() {
    let history = [answered(1, 2, Write(10)), answered(3, 4, Write(21)), answered(5, 6, Write(11))];
    let parity = |action: &Action| match action {
        Read(value) | Write(value) | Swap(_, value) => value % 2,
    };
    let histories = by_key(history, parity);
    assert_eq!(
        histories.into_iter().collect::<Vec<_>>(),
        [(0, vec![history[0]]), (1, vec![history[1], history[2]])]
    );
}
