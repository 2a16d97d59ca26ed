//! Checker for `g-counter` and `pn-counter`: every node must converge to the correct sum.
//!
//! An addition with an unknown outcome may or may not count, so several final sums can be valid. Before the
//! final reads, a node may be missing some additions. Even then, a read must lie between the sum of all
//! negative deltas and the sum of all positive deltas requested so far.

use super::describe::{SHOWN, count, line};
use crate::{
    cluster::node_names::Names,
    history::{Findings, Operation, Outcome, Problem},
    workload::counter::{Reply, Request},
};

type History = [Operation<Request, Reply>];

/// Checks the additions and reads.
pub(crate) fn check(history: &History, names: &Names) -> Findings {
    let sums = sums(history);
    let bounds = bounds(history);
    let (mut wrong, mut impossible) = (Vec::new(), Vec::new());
    let (mut is_added, mut is_read) = (false, false);
    for (place, operation) in history.iter().enumerate() {
        let Some(Reply::ReadOk { value }) = operation.answer() else {
            is_added |= operation.answer().is_some();
            continue;
        };
        is_read |= operation.is_final;
        let called = history.partition_point(|other| other.call < operation.end);
        if operation.is_final && !sums.iter().any(|(least, most)| (least..=most).contains(&value)) {
            wrong.push((place, *value));
        } else if !(bounds[called].0..=bounds[called].1).contains(value) {
            impossible.push((place, *value));
        }
    }
    let right: Vec<_> = sums.iter().map(|range| show(*range)).collect();
    let right = right.join(", or ");
    let of_wrong = format!("the final value must be {right}");
    let of_impossible = "no combination of the additions requested so far gives this sum";
    let problems = [
        problem("wrong value", "in the final reads", &of_wrong, &wrong, history, names),
        problem("impossible value", "", of_impossible, &impossible, history, names),
        (is_added && !is_read).then(|| Problem {
            summary: "additions succeeded, but no final read did".to_owned(),
            ..Problem::default()
        }),
    ];
    let remark = format!("valid final values: {right}");
    Findings { problems: problems.into_iter().flatten().collect(), remarks: vec![remark] }
}

fn delta(operation: &Operation<Request, Reply>) -> i64 {
    match operation.request {
        Request::Add { delta } if operation.may_have_happened() => delta,
        Request::Add { .. } | Request::Read => 0,
    }
}

/// Returns the valid final sums as ranges in ascending order.
fn sums(history: &History) -> Vec<(i64, i64)> {
    let is_certain = |operation: &&Operation<_, _>| matches!(operation.outcome, Outcome::Ok(_));
    let certain: i64 = history.iter().filter(is_certain).map(delta).sum();
    let mut ranges = vec![(certain, certain)];
    for doubtful in history.iter().filter(|operation| !is_certain(operation)).map(delta) {
        let with = ranges.iter().map(|(least, most)| (least + doubtful, most + doubtful));
        let mut all: Vec<_> = ranges.iter().copied().chain(with).collect();
        all.sort_unstable();
        all.dedup_by(|next, last| {
            let is_joined = next.0 <= last.1 + 1;
            last.1 = if is_joined { last.1.max(next.1) } else { last.1 };
            is_joined
        });
        ranges = all;
    }
    ranges
}

/// Returns the lowest and highest possible sum for each prefix of the history.
fn bounds(history: &History) -> Vec<(i64, i64)> {
    let mut bounds = vec![(0, 0)];
    let (mut least, mut most) = (0, 0);
    for delta in history.iter().map(delta) {
        least += delta.min(0);
        most += delta.max(0);
        bounds.push((least, most));
    }
    bounds
}

fn show((least, most): (i64, i64)) -> String {
    if least == most { least.to_string() } else { format!("{least} to {most}") }
}

fn problem(
    name: &str,
    when: &str,
    reason: &str,
    reads: &[(usize, i64)],
    history: &History,
    names: &Names,
) -> Option<Problem> {
    let told = reads.iter().take(SHOWN);
    let lines = told.map(|(place, value)| line(&history[*place], names, &format!("read {value}")));
    let summary = format!("{} {when}", count(reads.len(), name)).trim_end().to_owned();
    let explanation = format!("{reason}\n{}", lines.collect::<String>());
    let operations = reads.iter().map(|(place, _)| *place).collect();
    (!reads.is_empty()).then_some(Problem { summary, explanation, operations })
}

#[cfg(test)]
mod tests {
    use crate::checker::testing::{at_the_end, failed, names, ok, problems, unknown};

    use super::*;

    fn add(number: u32, delta: i64) -> Operation<Request, Reply> {
        ok(number, Request::Add { delta }, Reply::AddOk {})
    }

    fn read(number: u32, value: i64) -> Operation<Request, Reply> {
        ok(number, Request::Read, Reply::ReadOk { value })
    }

    /// Returns the problems reported when the final read returns `value`.
    fn found(history: &[Operation<Request, Reply>], value: i64) -> Vec<String> {
        let history = [history, &[at_the_end(read(9, value))]].concat();
        problems(&check(&history, &names())).into_iter().map(str::to_owned).collect()
    }

    #[test]
    fn final_read_must_equal_the_sum() {
        let history = [add(1, 3), add(2, -2), read(3, 0), failed(4, Request::Add { delta: 5 })];
        for value in -3..9 {
            let expected = if value == 1 { vec![] } else { vec!["1 wrong value in the final reads"] };
            assert_eq!(found(&history, value), expected, "{value}");
        }
    }

    #[test]
    fn additions_with_unknown_outcome_may_or_may_not_count() {
        let doubtful = |number, delta| unknown(number, Request::Add { delta });
        let history = [add(1, 10), doubtful(2, 1), doubtful(3, 1), doubtful(4, 5), doubtful(5, -20)];
        assert_eq!(sums(&history), [(-10, -8), (-5, -3), (10, 12), (15, 17)]);
        for value in -30..30 {
            let is_right = (0..16).any(|chosen| {
                let sum: i64 = [1, 1, 5, -20]
                    .iter()
                    .enumerate()
                    .filter(|(n, _)| chosen & (1 << n) != 0)
                    .map(|(_, d)| d)
                    .sum();
                10 + sum == value
            });
            assert_eq!(found(&history, value).is_empty(), is_right, "{value}");
        }
    }

    #[test]
    fn read_outside_the_range_of_earlier_additions_is_reported() {
        let history = |value| [add(1, 3), add(2, -2), read(3, value), add(4, 5)];
        for value in -3..9 {
            let expected = if (-2..=3).contains(&value) { vec![] } else { vec!["1 impossible value"] };
            assert_eq!(found(&history(value), 6), expected, "{value}");
        }
    }

    #[test]
    fn missing_final_read_is_reported() {
        let findings = check(&[add(1, 3), read(2, 3)], &names());
        assert_eq!(problems(&findings), ["additions succeeded, but no final read did"]);
    }
}
