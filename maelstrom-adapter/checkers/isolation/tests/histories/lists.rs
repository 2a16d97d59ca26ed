//! Small list histories with known anomalies.

use isolation::{
    Model, Report,
    Step::{self, Read, Write},
    Transaction, check_lists,
};

use crate::{OnLists, concurrently, ms, names, sequentially};

fn check(history: &[OnLists]) -> Report {
    check_lists(history).unwrap()
}

/// Asserts which anomalies `history` has, and the weakest models that they rule out.
fn assert_found(history: &[OnLists], anomalies: &[&str], ruled_out: &[Model]) {
    let report = check(history);
    assert_eq!(names(&report), anomalies, "{report}");
    assert_eq!(report.ruled_out(), ruled_out, "{report}");
}

fn read(key: char, seen: &[u32]) -> Step<char, u32, Vec<u32>> {
    Read(key, seen.to_vec())
}

#[test]
fn serial_history_has_no_anomalies() {
    assert_found(&[], &[], &[]);
    let history = [
        vec![read('x', &[]), Write('x', 1), read('x', &[1]), Write('y', 1)],
        vec![Write('x', 2), Write('x', 3), read('x', &[1, 2, 3])],
        vec![read('y', &[1]), read('x', &[1, 2, 3])],
    ];
    assert_found(&sequentially(history.clone()), &[], &[]);
    assert_found(&concurrently(history), &[], &[]);
}

#[test]
fn write_cycle_is_g0() {
    let history = concurrently([
        vec![Write('x', 1), Write('y', 1)],
        vec![Write('x', 2), Write('y', 2)],
        vec![read('x', &[1, 2]), read('y', &[2, 1])],
    ]);
    assert_found(&history, &["G0"], &[Model::ReadUncommitted]);
}

#[test]
fn aborted_read_is_g1a() {
    let aborted = Transaction::aborted(9, ms(0), vec![Write('x', 1)]);
    let history = [&concurrently([vec![read('x', &[1])]])[..], &[aborted]].concat();
    assert_found(&history, &["G1a"], &[Model::ReadCommitted]);
}

#[test]
fn intermediate_read_is_g1b() {
    let both = vec![Write('x', 1), Write('x', 2)];
    let report = check(&concurrently([both.clone(), vec![read('x', &[1])]]));
    assert_eq!(names(&report), ["G1b", "G-single"], "the reader saw only one of two writes");
    assert_eq!(report.ruled_out(), [Model::ReadCommitted]);
    assert_found(&concurrently([both, vec![read('x', &[1, 2])]]), &[], &[]);
}

#[test]
fn write_read_cycle_is_g1c() {
    let history = concurrently([vec![Write('x', 1), read('y', &[1])], vec![Write('y', 1), read('x', &[1])]]);
    assert_found(&history, &["G1c"], &[Model::ReadCommitted]);
    let history = concurrently([
        vec![Write('x', 1), read('y', &[1])],
        vec![Write('x', 2), Write('y', 1)],
        vec![read('x', &[1, 2])],
    ]);
    assert_found(&history, &["G1c"], &[Model::ReadCommitted]);
}

#[test]
fn read_skew_is_g_single() {
    let history = concurrently([vec![Write('x', 1), Write('y', 1)], vec![read('x', &[]), read('y', &[1])]]);
    assert_found(&history, &["G-single"], &[Model::ConsistentView, Model::RepeatableRead]);
}

#[test]
fn lost_update_is_found_without_a_later_read() {
    let history = concurrently([vec![read('x', &[]), Write('x', 1)], vec![read('x', &[]), Write('x', 2)]]);
    assert_found(&history, &["lost-update", "G2-item"], &[Model::CursorStability, Model::Rola]);
}

#[test]
fn lost_update_is_found_when_reads_follow_appends() {
    let history = concurrently([vec![Write('x', 1), read('x', &[1])], vec![Write('x', 2), read('x', &[2])]]);
    assert_found(&history, &["lost-update", "G2-item"], &[Model::CursorStability, Model::Rola]);
    assert!(!check(&history).allows(Model::SnapshotIsolation));
}

/// The example from the "Limitations" section of the crate documentation.
#[test]
fn append_conflict_is_found_only_if_list_is_read() {
    let skew = [
        vec![read('x', &[]), Write('y', 1), Write('z', 1)],
        vec![read('y', &[]), Write('x', 1), Write('z', 2)],
    ];
    assert!(check(&concurrently(skew.clone())).allows(Model::SnapshotIsolation));
    assert!(
        !check(&concurrently(skew.into_iter().chain([vec![read('z', &[1, 2])]])))
            .allows(Model::SnapshotIsolation)
    );
}

#[test]
fn long_fork_is_g_nonadjacent() {
    let history = concurrently([
        vec![Write('x', 1)],
        vec![Write('y', 1)],
        vec![read('x', &[1]), read('y', &[])],
        vec![read('x', &[]), read('y', &[1])],
    ]);
    assert_found(&history, &["G-nonadjacent"], &[Model::RepeatableRead, Model::SnapshotIsolation]);
}

#[test]
fn write_skew_is_g2() {
    let history = concurrently([vec![read('x', &[]), Write('y', 1)], vec![read('y', &[]), Write('x', 1)]]);
    assert_found(&history, &["G2-item"], &[Model::RepeatableRead]);
}

#[test]
fn stale_read_is_only_a_realtime_anomaly() {
    let history = [vec![Write('x', 1)], vec![read('x', &[])]];
    assert_found(&concurrently(history.clone()), &[], &[]);
    assert_found(&sequentially(history), &["G-single-realtime"], &[Model::StrongSnapshotIsolation]);
}

#[test]
fn transactions_that_share_an_instant_are_concurrent() {
    let transaction =
        |client, call, answer, steps| Transaction::committed(client, ms(call), ms(answer), steps);
    let writer = transaction(1, 1, 3, vec![Write('x', 1)]);
    assert_found(&[writer.clone(), transaction(2, 3, 4, vec![read('x', &[])])], &[], &[]);
    let later = transaction(2, 4, 5, vec![read('x', &[])]);
    assert_found(&[writer, later], &["G-single-realtime"], &[Model::StrongSnapshotIsolation]);
}

#[test]
fn missing_own_write_is_g_single_process() {
    let mut history = sequentially([vec![Write('x', 1)], vec![read('x', &[])]]);
    history.iter_mut().for_each(|transaction| transaction.client = 7);
    assert_found(&history, &["G-single-process"], &[Model::StrongSessionSnapshotIsolation]);
}

#[test]
fn realtime_anomaly_is_reported_alongside_a_dependency_anomaly() {
    let write_skew = [vec![read('a', &[]), Write('b', 1)], vec![read('b', &[]), Write('a', 1)]];
    let from_the_future = [vec![read('x', &[1])], vec![Write('x', 1)]];
    let history = [concurrently(write_skew), sequentially(from_the_future)].concat();
    let models = [Model::RepeatableRead, Model::StrongReadCommitted];
    assert_found(&history, &["G2-item", "G1c-realtime"], &models);
}

#[test]
fn internal_inconsistency_is_found() {
    let cases = [
        (vec![read('x', &[1, 2]), Write('x', 3), read('x', &[1, 2])], "stale"),
        (vec![read('x', &[1, 2]), Write('x', 3), read('x', &[2, 1, 3])], "different prefix"),
        (vec![read('x', &[1]), Write('x', 3), read('x', &[1, 2, 3])], "longer"),
        (vec![Write('x', 3), read('x', &[])], "own append missing"),
        (vec![Write('x', 3), read('x', &[3, 1])], "own append not last"),
    ];
    for (steps, what) in cases {
        let history = concurrently([vec![Write('x', 1)], vec![Write('x', 2)], steps]);
        let report = check(&history);
        assert!(names(&report).contains(&"internal".to_owned()), "{what}: {report}");
        assert!(!report.allows(Model::ReadAtomic));
    }
    let fitting = vec![Write('x', 3), read('x', &[1, 2, 3]), Write('x', 4), read('x', &[1, 2, 3, 4])];
    assert_found(&concurrently([vec![Write('x', 1)], vec![Write('x', 2)], fitting]), &[], &[]);
}

#[test]
fn future_read_is_found() {
    let history = concurrently([vec![read('x', &[1]), Write('x', 1)]]);
    assert_found(&history, &["future-read"], &[Model::ReadCommitted]);
}

#[test]
fn duplicates_garbage_reads_and_incompatible_orders_are_found() {
    let writers = [vec![Write('x', 1)], vec![Write('x', 2)]];
    let with = |reads: &[&[u32]]| {
        let readers = reads.iter().map(|seen| vec![read('x', seen)]);
        concurrently(writers.clone().into_iter().chain(readers))
    };
    assert_found(&with(&[&[1, 2, 1]]), &["duplicate-elements"], &[Model::ReadUncommitted]);
    assert_found(&with(&[&[1, 3]]), &["garbage-read"], &[Model::ReadUncommitted]);
    assert_found(&with(&[&[1, 2], &[2]]), &["incompatible-order"], &[Model::ReadCommitted]);
    assert_found(&with(&[&[1, 2], &[1], &[]]), &[], &[]);
}

#[test]
fn incompatible_order_causes_no_further_anomalies() {
    let history = concurrently([
        vec![Write('x', 1), Write('y', 1)],
        vec![Write('x', 2), Write('y', 2)],
        vec![read('x', &[1, 2])],
        vec![read('x', &[2, 1]), read('y', &[2, 1])],
    ]);
    assert_found(&history, &["incompatible-order"], &[Model::ReadCommitted]);
}

#[test]
fn indeterminate_transaction_is_either_committed_or_aborted() {
    let unknown = || Transaction::unknown(9, ms(2), vec![Write('x', 1), Write('y', 1), read('z', &[])]);
    let with =
        |seen: Vec<Step<char, u32, Vec<u32>>>| [&sequentially([vec![], seen])[..], &[unknown()]].concat();
    assert_found(&with(vec![read('x', &[]), read('y', &[])]), &[], &[]);
    assert_found(&with(vec![read('x', &[1]), read('y', &[1])]), &[], &[]);
    assert_found(
        &with(vec![read('x', &[1]), read('y', &[])]),
        &["G-single"],
        &[Model::ConsistentView, Model::RepeatableRead],
    );
}

#[test]
fn history_with_a_duplicate_write_is_rejected() {
    let error =
        check_lists(&concurrently([vec![Write('x', 1)], vec![read('x', &[1]), Write('x', 1)]])).unwrap_err();
    let text =
        "1 was written to 'x' more than once, so its writer is ambiguous; use a unique value for each write";
    assert_eq!(error.to_string(), text);
}

#[test]
fn report_explains_shortest_cycle() {
    let seen: Vec<u32> = (0..20).collect();
    let writers = (0..20).map(|n| vec![Write('x', n), Write('y', n)]);
    let report = check(&sequentially(writers.chain([vec![read('x', &seen), read('y', &seen[..19])]])));
    let finding = &report.findings()[0];
    assert_eq!(finding.transactions, [20, 19]);
    let text = "\
G-single: a transaction failed to observe an earlier write (read skew)
  T1: client 20      0.201000 s … 0.209000 s      read 'x': […, 8, 9, 10, 11, 12, 13, 14, 15, 16, 17, 18, 19], \
read 'y': […, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 17, 18]
  T2: client 19      0.191000 s … 0.199000 s      append 19 to 'x', append 19 to 'y'
  T1 comes before T2: T1 did not see that T2 appended 19 to 'y'.
  T2 comes before T1: T1 saw that T2 appended 19 to 'x'.
  These dependencies form a cycle, so no serial order exists.
This rules out consistent-view, repeatable-read, and all stronger models.";
    assert_eq!(report.to_string(), text);
}
