//! Small register histories with known anomalies.

use isolation::{
    Model, Report,
    Step::{Read, Write},
    Transaction, check_registers,
};

use crate::{OnRegisters, concurrently, ms, names, sequentially};

fn check(history: &[OnRegisters]) -> Report {
    check_registers(history).unwrap()
}

fn assert_found(history: &[OnRegisters], anomalies: &[&str], ruled_out: &[Model]) {
    let report = check(history);
    assert_eq!(names(&report), anomalies, "{report}");
    assert_eq!(report.ruled_out(), ruled_out, "{report}");
}

#[test]
fn serial_history_has_no_anomalies() {
    let history = [
        vec![Read('x', None), Write('x', 1), Read('x', Some(1)), Write('y', 1)],
        vec![Write('x', 2), Write('x', 3), Read('x', Some(3))],
        vec![Read('y', Some(1)), Read('x', Some(3))],
    ];
    assert_found(&sequentially(history.clone()), &[], &[]);
    assert_found(&concurrently(history), &[], &[]);
}

#[test]
fn dirty_reads_are_found() {
    let aborted = Transaction::aborted(9, ms(0), vec![Write('x', 1)]);
    let history = [&concurrently([vec![Read('x', Some(1))]])[..], &[aborted]].concat();
    assert_found(&history, &["G1a"], &[Model::ReadCommitted]);
    let history = concurrently([vec![Write('x', 1), Write('x', 2)], vec![Read('x', Some(1))]]);
    assert_found(&history, &["G1b"], &[Model::ReadCommitted]);
    let history =
        concurrently([vec![Write('x', 1), Read('y', Some(1))], vec![Write('y', 1), Read('x', Some(1))]]);
    assert_found(&history, &["G1c"], &[Model::ReadCommitted]);
    assert_found(&concurrently([vec![Read('x', Some(1))]]), &["garbage-read"], &[Model::ReadUncommitted]);
}

#[test]
fn writes_follow_reads() {
    let update = |key, from, to| vec![Read(key, from), Write(key, to)];
    let history = |last| {
        concurrently([
            update('x', None, 1),
            update('x', Some(1), 2),
            vec![Read('x', last), Write('y', 1)],
            vec![Read('y', Some(1)), Read('x', Some(2))],
        ])
    };
    assert_found(&history(Some(2)), &[], &[]);
    assert_found(&history(Some(1)), &[], &[]);
    let skew = concurrently([
        update('x', None, 1),
        vec![Read('x', Some(1)), Write('x', 2), Write('y', 1)],
        vec![Read('y', Some(1)), Read('x', Some(1))],
    ]);
    assert_found(&skew, &["G-single"], &[Model::ConsistentView, Model::RepeatableRead]);
}

#[test]
fn lost_updates_and_skews_are_found() {
    let history = concurrently([vec![Read('x', None), Write('x', 1)], vec![Read('x', None), Write('x', 2)]]);
    assert_found(&history, &["lost-update", "G2-item"], &[Model::CursorStability, Model::Rola]);
    let history = concurrently([vec![Read('x', None), Write('y', 1)], vec![Read('y', None), Write('x', 1)]]);
    assert_found(&history, &["G2-item"], &[Model::RepeatableRead]);
    let history = concurrently([vec![Read('x', None), Read('x', Some(1))], vec![Write('x', 1)]]);
    assert_found(
        &history,
        &["internal", "G-single"],
        &[Model::ReadAtomic, Model::ConsistentView, Model::RepeatableRead],
    );
}

#[test]
fn stale_read_is_found_even_if_the_newer_value_is_never_read() {
    let with = |seen| {
        sequentially([vec![Write('x', 1)], vec![Write('x', 2)], vec![Write('x', 3)], vec![Read('x', seen)]])
    };
    assert_found(&with(Some(3)), &[], &[]);
    for seen in [1, 2] {
        assert_found(&with(Some(seen)), &["G-single-realtime"], &[Model::StrongSnapshotIsolation]);
    }
    let reason =
        "wrote 3 to 'x', because an access to the earlier value completed before an access to the later";
    let report = check(&with(Some(2))).to_string();
    assert!(report.contains(reason), "{report}");
    let mut during = with(Some(2));
    during[3].call = ms(20);
    assert_found(&during, &[], &[]);
}

#[test]
fn stale_read_is_a_realtime_anomaly() {
    let history = sequentially([
        vec![Write('x', 1)],
        vec![Read('x', Some(1)), Write('x', 2)],
        vec![Read('x', Some(1))],
    ]);
    assert_found(&history, &["G-single-realtime"], &[Model::StrongSnapshotIsolation]);
}

#[test]
fn reads_alternating_between_concurrent_writes_are_found() {
    let reads = sequentially([
        vec![],
        vec![],
        vec![Read('x', Some(1))],
        vec![Read('x', Some(2))],
        vec![Read('x', Some(1))],
    ]);
    let mut history = [&concurrently([vec![Write('x', 1)], vec![Write('x', 2)]]), &reads[2..]].concat();
    assert_found(&history, &["G-single-realtime"], &[Model::StrongSnapshotIsolation]);
    history[2..].iter_mut().for_each(|read| read.client = 7);
    assert_found(&history, &["G-single-process"], &[Model::StrongSessionSnapshotIsolation]);
}

#[test]
fn fractured_read_is_found() {
    let write = |value| vec![Write('x', value), Write('y', value)];
    let history = concurrently([write(1), write(2), vec![Read('x', Some(1)), Read('y', Some(2))]]);
    assert_found(&history, &["G-single"], &[Model::ConsistentView, Model::RepeatableRead]);
}
