//! Storage contract rules for reopening durable storage.

use crate::{HardState, LogIndex, Ready, Storage, StorageWriter, Term};

use super::{
    Rule,
    comparison::{Finding, compacted, holds, log, same, same_snapshot},
    subject::{Subject, compact, hard_state, initial_members, install, ready, save, snapshot, write},
};

pub(super) fn rules<W: StorageWriter>() -> Vec<Rule<W>> {
    vec![
        Rule("entries and hard state survive reopening", written),
        Rule("term and vote survive reopening, even without entries", vote),
        Rule("all writes that were staged before `sync` survive reopening", synced),
        Rule("overwritten entries do not reappear after reopening", replaced),
        Rule("an installed snapshot and the entries after it survive reopening", installed),
        Rule("after reopening, compacted entries are gone and retained entries remain", compaction),
        Rule("a saved snapshot that was never passed to `compact` leaves no trace", saved),
        Rule("a staged but unsynced write survives either completely or not at all", staged),
        Rule("opening the storage does not change its contents", opening),
        Rule("the log resumes where it left off after every reopening", resumes),
    ]
}

fn written<W: StorageWriter>(subject: &mut Subject<'_, W>) -> Finding {
    let mut storage = subject.with_log(&[1, 1, 2])?;
    write(&mut storage, &ready(3, &[2, 2], Some(hard_state(2, Some(3), 2))))?;
    let reader = subject.reopen(storage)?.reader();
    same("the log", &log(&reader)?.as_str(), &"1@1 2@1 3@2 4@2 5@2")?;
    let state = reader.initial_state()?;
    same("the hard state", &state.hard_state, &hard_state(2, Some(3), 2))?;
    same("the membership", &state.membership, &initial_members())
}

fn vote<W: StorageWriter>(subject: &mut Subject<'_, W>) -> Finding {
    let mut storage = subject.open();
    for written in [hard_state(1, Some(2), 0), hard_state(5, None, 0), hard_state(5, Some(u64::MAX), 0)] {
        write(&mut storage, &ready(0, &[], Some(written)))?;
        storage = subject.reopen(storage)?;
        same("the hard state", &storage.reader().initial_state()?.hard_state, &written)?;
    }
    Ok(())
}

fn synced<W: StorageWriter>(subject: &mut Subject<'_, W>) -> Finding {
    let mut storage = subject.open();
    storage.stage(&ready(0, &[1, 1], Some(hard_state(1, Some(2), 0))))?;
    storage.stage(&Ready { must_sync: false, ..ready(0, &[], Some(hard_state(1, Some(2), 2))) })?;
    storage.sync()?;
    let reader = subject.reopen(storage)?.reader();
    same("the log", &log(&reader)?.as_str(), &"1@1 2@1")?;
    same("the hard state", &reader.initial_state()?.hard_state, &hard_state(1, Some(2), 2))
}

fn replaced<W: StorageWriter>(subject: &mut Subject<'_, W>) -> Finding {
    let mut storage = subject.with_log(&[1, 1, 1, 1, 1])?;
    write(&mut storage, &ready(2, &[2], Some(hard_state(2, None, 0))))?;
    storage = subject.reopen(storage)?;
    same("the log", &log(&storage.reader())?.as_str(), &"1@1 2@1 3@2")?;
    write(&mut storage, &ready(3, &[2], None))?;
    let reader = subject.reopen(storage)?.reader();
    same("the log", &log(&reader)?.as_str(), &"1@1 2@1 3@2 4@2")
}

fn installed<W: StorageWriter>(subject: &mut Subject<'_, W>) -> Finding {
    let mut storage = subject.with_log(&[1, 1, 1])?;
    let made = snapshot(4, 9);
    write(&mut storage, &install(&made, &[4], hard_state(4, Some(1), 9)))?;
    let reader = subject.reopen(storage)?.reader();
    same("the log", &log(&reader)?.as_str(), &"10@4")?;
    same("the term before the first entry", &reader.term(LogIndex(9))?, &Term(4))?;
    same_snapshot("the snapshot", reader.snapshot()?.as_ref(), &made)?;
    same("the hard state", &reader.initial_state()?.hard_state, &hard_state(4, Some(1), 9))
}

fn compaction<W: StorageWriter>(subject: &mut Subject<'_, W>) -> Finding {
    let mut storage = subject.with_committed_log(&[1, 1, 2, 2, 3, 3], 5)?;
    let made = snapshot(3, 5);
    compact(&mut storage, &made, 2)?;
    let reader = subject.reopen(storage)?.reader();
    same("the log", &log(&reader)?.as_str(), &"4@2 5@3 6@3")?;
    same("the term before the first entry", &reader.term(LogIndex(3))?, &Term(2))?;
    compacted("the term at `first_index - 2`", reader.term(LogIndex(2)))?;
    same_snapshot("the snapshot", reader.snapshot()?.as_ref(), &made)
}

fn saved<W: StorageWriter>(subject: &mut Subject<'_, W>) -> Finding {
    let storage = subject.with_committed_log(&[1, 1, 1], 2)?;
    save(&storage, &snapshot(1, 2))?;
    let mut storage = subject.reopen(storage)?;
    same("the snapshot", &storage.reader().snapshot()?, &None)?;
    same("the membership", &storage.reader().initial_state()?.membership, &initial_members())?;
    same("the log", &log(&storage.reader())?.as_str(), &"1@1 2@1 3@1")?;
    compact(&mut storage, &snapshot(1, 2), 0)?;
    same("the log", &log(&storage.reader())?.as_str(), &"3@1")
}

fn staged<W: StorageWriter>(subject: &mut Subject<'_, W>) -> Finding {
    let mut storage = subject.with_log(&[1, 1])?;
    storage.stage(&ready(1, &[2, 2], Some(hard_state(2, Some(1), 0))))?;
    storage.stage(&ready(3, &[3], Some(hard_state(3, Some(2), 1))))?;
    storage.stage(&install(&snapshot(4, 9), &[4], hard_state(4, None, 9)))?;
    let reader = subject.reopen(storage)?.reader();
    let found = (log(&reader)?, reader.initial_state()?.hard_state);
    let possible: [(&str, HardState); 4] = [
        ("1@1 2@1", hard_state(1, None, 0)),
        ("1@1 2@2 3@2", hard_state(2, Some(1), 0)),
        ("1@1 2@2 3@2 4@3", hard_state(3, Some(2), 1)),
        ("10@4", hard_state(4, None, 9)),
    ];
    let is_possible = possible.iter().any(|(log, hard_state)| found == ((*log).to_owned(), *hard_state));
    holds(is_possible, || format!("{found:?} is not one of the valid states: {possible:?}"))
}

fn opening<W: StorageWriter>(subject: &mut Subject<'_, W>) -> Finding {
    let mut storage = subject.with_committed_log(&[1, 1, 2, 2], 2)?;
    compact(&mut storage, &snapshot(1, 2), 1)?;
    write(&mut storage, &ready(0, &[], Some(hard_state(6, Some(3), 2))))?;
    for _ in 0..4 {
        storage = subject.reopen(storage)?;
        let reader = storage.reader();
        same("the log", &log(&reader)?.as_str(), &"2@1 3@2 4@2")?;
        same("the hard state", &reader.initial_state()?.hard_state, &hard_state(6, Some(3), 2))?;
        same_snapshot("the snapshot", storage.reader().snapshot()?.as_ref(), &snapshot(1, 2))?;
    }
    Ok(())
}

fn resumes<W: StorageWriter>(subject: &mut Subject<'_, W>) -> Finding {
    let mut storage = subject.with_committed_log(&[1], 1)?;
    for index in 2..=12 {
        storage = subject.reopen(storage)?;
        write(&mut storage, &ready(index - 1, &[index], Some(hard_state(index, Some(1), index - 1))))?;
        if index % 4 == 0 {
            compact(&mut storage, &snapshot(index - 1, index - 1), 1)?;
        }
    }
    let reader = subject.reopen(storage)?.reader();
    same("the log", &log(&reader)?.as_str(), &"11@11 12@12")?;
    same("the hard state", &reader.initial_state()?.hard_state, &hard_state(12, Some(1), 11))
}
