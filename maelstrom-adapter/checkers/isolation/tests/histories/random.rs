//! Compares the checker with reference implementations on random histories.

use std::collections::BTreeMap;

use isolation::{
    Anomaly, Model, Outcome,
    Step::{self, Read, Write},
    Transaction, check_lists, check_registers,
};

use crate::{
    OnLists, OnRegisters, Random,
    brute_force::{MODELS, Objects, is_possible},
    database::{Isolation, Size, history},
    definition, ms,
};

const LARGE: Size = Size { clients: 6, transactions: 200, keys: 5, steps: 5 };
const SMALL: Size = Size { clients: 3, transactions: 5, keys: 2, steps: 3 };

/// The number of histories per isolation level.
const HISTORIES: u32 = 100;

#[test]
fn each_isolation_level_shows_only_the_anomalies_it_allows() {
    let cases = [
        (Isolation::Strict, Some(Model::StrictSerializable), None),
        (Isolation::Serial, Some(Model::Serializable), Some(Model::StrictSerializable)),
        (Isolation::Snapshot, Some(Model::StrongSnapshotIsolation), Some(Model::Serializable)),
        (Isolation::Committed, Some(Model::StrongReadCommitted), Some(Model::SnapshotIsolation)),
        (Isolation::None, None, Some(Model::ReadCommitted)),
    ];
    let mut random = Random(1);
    for (isolation, kept, broken) in cases {
        let mut violations = 0;
        for number in 0..HISTORIES {
            let history = history(isolation, LARGE, &mut random);
            let lists = check_lists(&history).unwrap();
            let registers = check_registers(&as_registers(&history)).unwrap();
            for report in [&lists, &registers] {
                let is_kept = kept.is_none_or(|model| report.allows(model));
                assert!(is_kept, "history {number} of {isolation:?}: {report}");
            }
            violations += u32::from(broken.is_some_and(|model| !lists.allows(model)));
        }
        let is_found = broken.is_none() || violations > HISTORIES / 2;
        assert!(
            is_found,
            "only {violations} of {HISTORIES} {isolation:?} histories violate the stronger model"
        );
    }
}

/// Converts a list history to a register history by treating each append as an overwrite.
fn as_registers(history: &[OnLists]) -> Vec<OnRegisters> {
    let step = |step: &Step<char, u32, Vec<u32>>| match step {
        Read(key, seen) => Read(*key, seen.last().copied()),
        Write(key, value) => Write(*key, *value),
    };
    let transaction = |transaction: &OnLists| Transaction {
        client: transaction.client,
        call: transaction.call,
        outcome: transaction.outcome,
        steps: transaction.steps.iter().map(step).collect(),
    };
    history.iter().map(transaction).collect()
}

/// Corrupts the result of a random read.
fn mutate(history: &mut [OnLists], random: &mut Random) {
    let steps = history.iter_mut().flat_map(|transaction| &mut transaction.steps);
    let mut reads: Vec<_> =
        steps.filter_map(|step| if let Read(_, seen) = step { Some(seen) } else { None }).collect();
    if reads.is_empty() {
        return;
    }
    let place = usize::try_from(random.below(reads.len() as u64)).unwrap();
    let seen = &mut reads[place];
    match random.below(4) {
        0 => drop(seen.pop()),
        1 => seen.reverse(),
        2 => seen.push(u32::try_from(random.below(6)).unwrap()),
        _ if seen.is_empty() => {}
        _ => drop(seen.remove(0)),
    }
}

/// Returns small histories at every isolation level. Half lack the final read of all lists, and half have a
/// corrupted read.
fn small_histories(size: Size, count: usize) -> impl Iterator<Item = Vec<OnLists>> {
    let mut random = Random(2);
    let isolations =
        [Isolation::None, Isolation::Snapshot, Isolation::Committed, Isolation::Serial, Isolation::Strict];
    isolations.into_iter().cycle().take(count).map(move |isolation| {
        let mut history = history(isolation, size, &mut random);
        if random.below(2) == 0 {
            history.pop();
        }
        if random.below(2) == 0 {
            mutate(&mut history, &mut random);
        }
        history
    })
}

/// Asserts that the checker has no false positives, has no false negatives where `is_exact` holds, and misses
/// fewer than `per_mille` in 1,000 violations of each model.
#[expect(clippy::print_stdout, reason = "the documentation quotes these figures")]
fn compare_with_brute_force(
    histories: impl Iterator<Item = Vec<OnLists>>,
    objects: Objects,
    is_exact: impl Fn(&[OnLists], Model) -> bool,
    per_mille: u32,
) {
    let mut counts = MODELS.map(|model| (model, 0, 0));
    for (number, history) in histories.enumerate() {
        let report = match objects {
            Objects::Lists => check_lists(&history).unwrap(),
            Objects::Registers => check_registers(&as_registers(&history)).unwrap(),
        };
        for (model, violations, missed) in &mut counts {
            let (is_possible, is_allowed) = (is_possible(&history, objects, *model), report.allows(*model));
            let is_excused = is_allowed && !is_exact(&history, *model);
            assert!(
                is_allowed == is_possible || is_excused,
                "history {number}, {model}: {history:#?}\n{report}"
            );
            *violations += u32::from(!is_possible);
            *missed += u32::from(is_allowed && !is_possible);
        }
    }
    for (model, violations, missed) in counts {
        println!("{objects:?}, {model}: missed {missed} of {violations} violations");
        assert!(violations > 50 && 1000 * missed < per_mille * violations);
    }
}

/// Returns whether each append that may have committed was read by another transaction.
fn is_every_append_read(history: &[OnLists]) -> bool {
    let is_read = |writer: &OnLists, key: &char, value| {
        let others =
            history.iter().filter(|other| *other != writer && matches!(other.outcome, Outcome::Committed(_)));
        others
            .flat_map(|other| &other.steps)
            .any(|step| matches!(step, Read(own, seen) if own == key && seen.contains(value)))
    };
    history.iter().filter(|writer| writer.outcome != Outcome::Aborted).all(|writer| {
        writer.steps.iter().all(|step| !matches!(step, Write(key, value) if !is_read(writer, key, value)))
    })
}

#[test]
fn lists_agree_with_brute_force() {
    let is_exact = |history: &[OnLists], model: Model| {
        model.includes(Model::Serializable) || is_every_append_read(history)
    };
    compare_with_brute_force(small_histories(SMALL, 2_000), Objects::Lists, is_exact, 30);
}

#[test]
fn registers_agree_with_brute_force() {
    compare_with_brute_force(small_histories(SMALL, 2_000), Objects::Registers, |_, _| false, 60);
}

#[test]
fn single_steps_on_registers_agree_with_brute_force_in_real_time() {
    let histories = small_histories(Size { clients: 3, transactions: 6, keys: 1, steps: 1 }, 1_500);
    let is_exact = |_: &[OnLists], model: Model| model.includes(Model::StrongSnapshotIsolation);
    compare_with_brute_force(histories, Objects::Registers, is_exact, 60);
}

#[test]
fn cycles_agree_with_their_definitions() {
    let mut random = Random(3);
    let isolations = [Isolation::None, Isolation::Committed, Isolation::Snapshot, Isolation::Serial];
    let mut seen = BTreeMap::new();
    for number in 0..8_000 {
        let history = history(isolations[number % 4], SMALL, &mut random);
        let report = check_lists(&history).unwrap();
        if report.findings().iter().any(|finding| finding.anomaly == Anomaly::IncompatibleOrder) {
            continue;
        }
        let cycles = definition::cycles(&history);
        let others = report.findings().iter().map(|finding| finding.anomaly);
        let others: Vec<_> = others.filter(|anomaly| !matches!(anomaly, Anomaly::Cycle(..))).collect();
        for model in Model::all() {
            let is_allowed = !cycles.keys().chain(&others).any(|anomaly| model.forbids(*anomaly));
            let agrees = report.allows(model) == is_allowed;
            assert!(agrees, "history {number}, {model}: {history:#?}\n{cycles:?}\n{report}");
        }
        for finding in report.findings() {
            *seen.entry(finding.anomaly).or_insert(0) += 1;
            let shortest = cycles.get(&finding.anomaly).copied().unwrap_or(finding.transactions.len());
            assert_eq!(finding.transactions.len(), shortest, "history {number}: {history:#?}\n{report}");
        }
    }
    let cycles = seen.keys().filter(|anomaly| matches!(anomaly, Anomaly::Cycle(..)));
    assert!(cycles.count() >= 10, "too few cycle kinds covered: {seen:?}");
}

/// Returns a long history whose clients periodically switch to new lists, as a load test should.
fn long_history(isolation: Isolation, transactions: usize) -> Vec<OnLists> {
    let mut random = Random(4);
    let mut long = Vec::new();
    for part in 0..u32::try_from(transactions / 200).unwrap() {
        let start =
            long.iter().map(|transaction: &OnLists| transaction.call).max().unwrap_or_default() + ms(1_000);
        for mut transaction in history(isolation, LARGE, &mut random) {
            transaction.call += start;
            if let Outcome::Committed(answer) = &mut transaction.outcome {
                *answer += start;
            }
            for Read(key, _) | Write(key, _) in &mut transaction.steps {
                *key = char::from_u32(0x4e00 + 8 * part + u32::from(*key) % 8).unwrap();
            }
            long.push(transaction);
        }
    }
    long
}

#[test]
fn one_wrong_read_among_ten_thousand_transactions_is_found() {
    let mut history = long_history(Isolation::Strict, 10_000);
    let report = check_lists(&history).unwrap();
    assert_eq!(report.findings(), [], "{report}");
    let steps = history.iter_mut().flat_map(|transaction| &mut transaction.steps).skip(15_000);
    let mut reads = steps.filter_map(|step| if let Read(_, seen) = step { Some(seen) } else { None });
    reads.find(|seen| seen.len() > 50).unwrap().truncate(10);
    let report = check_lists(&history).unwrap();
    assert!(!report.allows(Model::StrictSerializable), "{report}");
}

#[test]
fn checker_agrees_with_brute_force_on_arbitrary_histories() {
    let mut random = Random(5);
    let mut allowed = 0;
    for number in 0..20_000 {
        let mut written = 0;
        let mut any_transaction = || {
            let key = |random: &mut Random| if random.below(2) == 0 { 'a' } else { 'b' };
            let any_value = |random: &mut Random| u32::try_from(random.below(9)).unwrap();
            let steps = (0..random.below(4)).map(|_| {
                if random.below(2) == 0 {
                    written += 1;
                    return Write(key(&mut random), written);
                }
                let seen = (0..random.below(5)).map(|_| any_value(&mut random)).collect();
                Read(key(&mut random), seen)
            });
            let steps = steps.collect();
            let (client, call, answer) =
                (any_value(&mut random) as usize, ms(random.below(9)), ms(random.below(12)));
            match random.below(6) {
                0 => Transaction::aborted(client, call, steps),
                1 => Transaction::unknown(client, call, steps),
                _ => Transaction::committed(client, call, answer, steps),
            }
        };
        let history: Vec<_> = (0..6).map(|_| any_transaction()).collect();
        let report = check_lists(&history).unwrap();
        let is_serializable = is_possible(&history, Objects::Lists, Model::Serializable);
        let is_allowed = report.allows(Model::Serializable);
        assert_eq!(is_allowed, is_serializable, "history {number}: {history:#?}\n{report}");
        let text = format!("{report}{}", check_registers(&as_registers(&history)).unwrap());
        assert!(!text.is_empty());
        allowed += u32::from(is_serializable);
    }
    assert!(allowed > 100, "only {allowed} of 20,000 histories are serializable");
}
