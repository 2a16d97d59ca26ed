//! Small histories of lists with known anomalies.

use isolation::{
    Model, Report,
    Step::{self, Read, Write},
    Transaction, check_lists,
};

use crate::{OnLists, at_once, in_turn, ms, names};

fn check(history: &[OnLists]) -> Report {
    check_lists(history).unwrap()
}

/// Checks the anomalies of `history`, and the weakest models that they exclude.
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
    assert_found(&in_turn(history.clone()), &[], &[]);
    assert_found(&at_once(history), &[], &[]);
}

#[test]
fn a_cycle_of_writes_is_g0() {
    let history = at_once([
        vec![Write('x', 1), Write('y', 1)],
        vec![Write('x', 2), Write('y', 2)],
        vec![read('x', &[1, 2]), read('y', &[2, 1])],
    ]);
    assert_found(&history, &["G0"], &[Model::ReadUncommitted]);
}

#[test]
fn aborted_read_is_g1a() {
    let aborted = Transaction::aborted(9, ms(0), vec![Write('x', 1)]);
    let history = [&at_once([vec![read('x', &[1])]])[..], &[aborted]].concat();
    assert_found(&history, &["G1a"], &[Model::ReadCommitted]);
}

#[test]
fn intermediate_read_is_g1b() {
    let both = vec![Write('x', 1), Write('x', 2)];
    let report = check(&at_once([both.clone(), vec![read('x', &[1])]]));
    assert_eq!(names(&report), ["G1b", "G-single"], "the reader saw one write of two");
    assert_eq!(report.ruled_out(), [Model::ReadCommitted]);
    assert_found(&at_once([both, vec![read('x', &[1, 2])]]), &[], &[]);
}

#[test]
fn a_cycle_of_writes_and_reads_is_g1c() {
    let history = at_once([vec![Write('x', 1), read('y', &[1])], vec![Write('y', 1), read('x', &[1])]]);
    assert_found(&history, &["G1c"], &[Model::ReadCommitted]);
    let history = at_once([
        vec![Write('x', 1), read('y', &[1])],
        vec![Write('x', 2), Write('y', 1)],
        vec![read('x', &[1, 2])],
    ]);
    assert_found(&history, &["G1c"], &[Model::ReadCommitted]);
}

#[test]
fn read_skew_is_g_single() {
    let history = at_once([vec![Write('x', 1), Write('y', 1)], vec![read('x', &[]), read('y', &[1])]]);
    assert_found(&history, &["G-single"], &[Model::ConsistentView, Model::RepeatableRead]);
}

#[test]
fn lost_update_is_found_without_a_later_read() {
    let history = at_once([vec![read('x', &[]), Write('x', 1)], vec![read('x', &[]), Write('x', 2)]]);
    assert_found(&history, &["lost-update", "G2-item"], &[Model::CursorStability, Model::Rola]);
}

#[test]
fn a_lost_update_is_found_if_the_reads_come_after_the_appends() {
    let history = at_once([vec![Write('x', 1), read('x', &[1])], vec![Write('x', 2), read('x', &[2])]]);
    assert_found(&history, &["lost-update", "G2-item"], &[Model::CursorStability, Model::Rola]);
    assert!(!check(&history).allows(Model::SnapshotIsolation));
}

/// The example of the documentation for what the checker cannot see.
#[test]
fn a_conflict_of_appends_only_shows_if_their_list_is_read() {
    let skew = [
        vec![read('x', &[]), Write('y', 1), Write('z', 1)],
        vec![read('y', &[]), Write('x', 1), Write('z', 2)],
    ];
    assert!(check(&at_once(skew.clone())).allows(Model::SnapshotIsolation));
    assert!(
        !check(&at_once(skew.into_iter().chain([vec![read('z', &[1, 2])]]))).allows(Model::SnapshotIsolation)
    );
}

#[test]
fn a_long_fork_is_g_nonadjacent() {
    let history = at_once([
        vec![Write('x', 1)],
        vec![Write('y', 1)],
        vec![read('x', &[1]), read('y', &[])],
        vec![read('x', &[]), read('y', &[1])],
    ]);
    assert_found(&history, &["G-nonadjacent"], &[Model::RepeatableRead, Model::SnapshotIsolation]);
}

#[test]
fn write_skew_is_g2() {
    let history = at_once([vec![read('x', &[]), Write('y', 1)], vec![read('y', &[]), Write('x', 1)]]);
    assert_found(&history, &["G2-item"], &[Model::RepeatableRead]);
}

#[test]
fn stale_read_is_only_a_realtime_anomaly() {
    let history = [vec![Write('x', 1)], vec![read('x', &[])]];
    assert_found(&at_once(history.clone()), &[], &[]);
    assert_found(&in_turn(history), &["G-single-realtime"], &[Model::StrongSnapshotIsolation]);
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
    let mut history = in_turn([vec![Write('x', 1)], vec![read('x', &[])]]);
    history.iter_mut().for_each(|transaction| transaction.client = 7);
    assert_found(&history, &["G-single-process"], &[Model::StrongSessionSnapshotIsolation]);
}

#[test]
fn realtime_anomaly_is_reported_alongside_a_dependency_anomaly() {
    let write_skew = [vec![read('a', &[]), Write('b', 1)], vec![read('b', &[]), Write('a', 1)]];
    let from_the_future = [vec![read('x', &[1])], vec![Write('x', 1)]];
    let history = [at_once(write_skew), in_turn(from_the_future)].concat();
    let models = [Model::RepeatableRead, Model::StrongReadCommitted];
    assert_found(&history, &["G2-item", "G1c-realtime"], &models);
}

#[test]
fn internal_inconsistency_is_found() {
    let cases = [
        (vec![read('x', &[1, 2]), Write('x', 3), read('x', &[1, 2])], "stale"),
        (vec![read('x', &[1, 2]), Write('x', 3), read('x', &[2, 1, 3])], "another beginning"),
        (vec![read('x', &[1]), Write('x', 3), read('x', &[1, 2, 3])], "longer"),
        (vec![Write('x', 3), read('x', &[])], "nothing of its own"),
        (vec![Write('x', 3), read('x', &[3, 1])], "not at the end"),
    ];
    for (steps, what) in cases {
        let history = at_once([vec![Write('x', 1)], vec![Write('x', 2)], steps]);
        let report = check(&history);
        assert!(names(&report).contains(&"internal".to_owned()), "{what}: {report}");
        assert!(!report.allows(Model::ReadAtomic));
    }
    let fitting = vec![Write('x', 3), read('x', &[1, 2, 3]), Write('x', 4), read('x', &[1, 2, 3, 4])];
    assert_found(&at_once([vec![Write('x', 1)], vec![Write('x', 2)], fitting]), &[], &[]);
}

#[test]
fn a_read_does_not_see_what_the_transaction_writes_later() {
    let history = at_once([vec![read('x', &[1]), Write('x', 1)]]);
    assert_found(&history, &["future-read"], &[Model::ReadCommitted]);
}

#[test]
fn duplicates_garbage_reads_and_incompatible_orders_are_found() {
    let writers = [vec![Write('x', 1)], vec![Write('x', 2)]];
    let with = |reads: &[&[u32]]| {
        let readers = reads.iter().map(|seen| vec![read('x', seen)]);
        at_once(writers.clone().into_iter().chain(readers))
    };
    assert_found(&with(&[&[1, 2, 1]]), &["duplicate-elements"], &[Model::ReadUncommitted]);
    assert_found(&with(&[&[1, 3]]), &["garbage-read"], &[Model::ReadUncommitted]);
    assert_found(&with(&[&[1, 2], &[2]]), &["incompatible-order"], &[Model::ReadCommitted]);
    assert_found(&with(&[&[1, 2], &[1], &[]]), &[], &[]);
}

#[test]
fn incompatible_order_causes_no_further_anomalies() {
    let history = at_once([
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
    let with = |seen: Vec<Step<char, u32, Vec<u32>>>| [&in_turn([vec![], seen])[..], &[unknown()]].concat();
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
        check_lists(&at_once([vec![Write('x', 1)], vec![read('x', &[1]), Write('x', 1)]])).unwrap_err();
    let text = "1 is written to 'x' more than once, so reads do not show who wrote it; \
                let each write use a value of its own";
    assert_eq!(error.to_string(), text);
}

#[test]
fn the_shortest_cycle_is_explained_step_by_step() {
    let seen: Vec<u32> = (0..20).collect();
    let writers = (0..20).map(|n| vec![Write('x', n), Write('y', n)]);
    let report = check(&in_turn(writers.chain([vec![read('x', &seen), read('y', &seen[..19])]])));
    let finding = &report.findings()[0];
    assert_eq!(finding.transactions, [20, 19]);
    let text = "\
G-single: a transaction saw a state that misses an earlier write (read skew)
  T1: client 20      0.201000 s … 0.209000 s      read 'x': […, 8, 9, 10, 11, 12, 13, 14, 15, 16, 17, 18, 19], \
read 'y': […, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 17, 18]
  T2: client 19      0.191000 s … 0.199000 s      append 19 to 'x', append 19 to 'y'
  T1 comes before T2: T1 did not see that T2 appended 19 to 'y'.
  T2 comes before T1: T1 saw that T2 appended 19 to 'x'.
  So each of them would have to come before itself.
This rules out consistent-view, repeatable-read, and all stronger models.";
    assert_eq!(report.to_string(), text);
}
