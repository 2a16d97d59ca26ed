//! Storage contract rules for reads.

use crate::{Entries, Entry, HardState, LogIndex, Storage, StorageWriter, Term};

use super::{
    Rule,
    comparison::{Finding, compacted, holds, ids, log, same, unavailable},
    subject::{Subject, compact, initial_members, run, snapshot},
};

pub(super) fn rules<W: StorageWriter>() -> Vec<Rule<W>> {
    vec![
        Rule("a new log is empty, with first index 1, last index 0 and the initial members", new_log),
        Rule("a new log has no snapshot: `snapshot` returns `None`", no_snapshot),
        Rule("`entries` returns the range from `first` to `last`, inclusive", bounds),
        Rule("`entries` returns as many entries as fit in `max_bytes`", size_limit),
        Rule("`entries` returns at least one entry, regardless of size", at_least_one),
        Rule("`entries` returns `Compacted` if `first` is before the first index", entries_before_first),
        Rule("`entries` returns `Unavailable` if `first` is after the last index", entries_after_last),
        Rule("`term` succeeds for every entry and for `first_index - 1`", terms),
        Rule("`term` returns `Compacted` before `first_index - 1`", term_before_first),
        Rule("`term` returns `Unavailable` after the last index", term_after_last),
        Rule("an entry round-trips with its ID, kind, context and data", contents),
    ]
}

/// Creates a compacted log with entries 4 to 8.
fn compacted_log<W: StorageWriter>(subject: &mut Subject<'_, W>) -> Finding<W> {
    let mut storage = subject.with_committed_log(&[1, 1, 2, 2, 2, 3, 3, 3], 3)?;
    compact(&mut storage, &snapshot(2, 3), 0)?;
    Ok(storage)
}

fn new_log<W: StorageWriter>(subject: &mut Subject<'_, W>) -> Finding {
    let reader = subject.open().reader();
    same("the first index", &reader.first_index()?, &LogIndex(1))?;
    same("the last index", &reader.last_index()?, &LogIndex(0))?;
    same("the term before the first entry", &reader.term(LogIndex(0))?, &Term(0))?;
    let state = reader.initial_state()?;
    same("the hard state", &state.hard_state, &HardState::default())?;
    same("the membership", &state.membership, &initial_members())
}

fn no_snapshot<W: StorageWriter>(subject: &mut Subject<'_, W>) -> Finding {
    same("the snapshot", &subject.open().reader().snapshot()?, &None)
}

fn bounds<W: StorageWriter>(subject: &mut Subject<'_, W>) -> Finding {
    let reader = subject.with_log(&[1, 1, 2, 2, 3])?.reader();
    for (first, last, expected) in
        [(1, 5, "1@1 2@1 3@2 4@2 5@3"), (1, 1, "1@1"), (2, 4, "2@1 3@2 4@2"), (3, 3, "3@2"), (5, 5, "5@3")]
    {
        let found = ids(&reader.entries(LogIndex(first), LogIndex(last), usize::MAX)?)?;
        same(&format!("the result for entries {first} to {last}"), &found.as_str(), &expected)?;
    }
    Ok(())
}

fn size_limit<W: StorageWriter>(subject: &mut Subject<'_, W>) -> Finding {
    let terms = [1, 1, 2, 2, 3, 3];
    let reader = subject.with_log(&terms)?.reader();
    let sizes: Vec<_> = run(0, &terms).iter().map(Entry::size).collect();
    for count in 1..=terms.len() {
        let bytes: usize = sizes[..count].iter().sum();
        for (max_bytes, expected) in [(bytes, count), (bytes - 1, (count - 1).max(1))] {
            let found = reader.entries(LogIndex(1), LogIndex(6), max_bytes)?.len();
            same(&format!("the entry count with `max_bytes` = {max_bytes}"), &found, &expected)?;
        }
    }
    Ok(())
}

fn at_least_one<W: StorageWriter>(subject: &mut Subject<'_, W>) -> Finding {
    let reader = subject.with_log(&[1, 1, 2, 2])?.reader();
    for index in 1..=4 {
        let found = reader.entries(LogIndex(index), LogIndex(4), 0)?;
        same(
            "the first index returned with `max_bytes` = 0",
            &found.first_id().map(|id| id.index),
            &Some(LogIndex(index)),
        )?;
        same("the number of entries returned with `max_bytes` = 0", &found.len(), &1)?;
    }
    Ok(())
}

fn entries_before_first<W: StorageWriter>(subject: &mut Subject<'_, W>) -> Finding {
    let reader = compacted_log(subject)?.reader();
    let before = reader.first_index()?.previous();
    let ask = |first, last| reader.entries(first, last, usize::MAX);
    compacted("the entry before the first index", ask(before, before))?;
    compacted("a range that starts before the first index", ask(before, LogIndex(8)))?;
    compacted("a range that starts at index 0", ask(LogIndex(0), LogIndex(8)))
}

fn entries_after_last<W: StorageWriter>(subject: &mut Subject<'_, W>) -> Finding {
    let ask = |reader: &W::Reader, index| -> Result<Entries, _> {
        reader.entries(LogIndex(index), LogIndex(index), usize::MAX)
    };
    let empty = subject.open().reader();
    unavailable("the first entry of an empty log", ask(&empty, 1))?;
    drop(empty);
    let reader = compacted_log(subject)?.reader();
    unavailable("the entry after the last", ask(&reader, 9))?;
    unavailable("an entry far beyond the last index", ask(&reader, LogIndex::MAX.0))
}

fn terms<W: StorageWriter>(subject: &mut Subject<'_, W>) -> Finding {
    let reader = compacted_log(subject)?.reader();
    for (index, term) in (3..).zip([2, 2, 2, 3, 3, 3]) {
        same(&format!("the term at index {index}"), &reader.term(LogIndex(index))?, &Term(term))?;
    }
    let before = reader.first_index()?.previous();
    holds(reader.term(before).is_ok(), || format!("cannot read the term at {before} (`first_index - 1`)"))
}

fn term_before_first<W: StorageWriter>(subject: &mut Subject<'_, W>) -> Finding {
    let mut storage = subject.with_committed_log(&[1, 1, 2, 2, 2, 3], 5)?;
    compact(&mut storage, &snapshot(2, 5), 0)?;
    let reader = storage.reader();
    let first = reader.first_index()?;
    match first.0.checked_sub(2) {
        Some(index) => compacted("the term at `first_index - 2`", reader.term(LogIndex(index))),
        // Nothing was compacted, and there is no entry before index 0.
        None => Ok(()),
    }
}

fn term_after_last<W: StorageWriter>(subject: &mut Subject<'_, W>) -> Finding {
    unavailable("the term at index 1 of an empty log", subject.open().reader().term(LogIndex(1)))?;
    let reader = compacted_log(subject)?.reader();
    unavailable("the term at `last_index + 1`", reader.term(LogIndex(9)))?;
    unavailable("the term far beyond the last index", reader.term(LogIndex::MAX))
}

fn contents<W: StorageWriter>(subject: &mut Subject<'_, W>) -> Finding {
    let terms: Vec<_> = (1..=20).map(|index| index / 7 + 1).collect();
    let reader = subject.with_log(&terms)?.reader();
    let found = reader.entries(LogIndex(1), LogIndex(20), usize::MAX)?;
    for (found, written) in found.iter().zip(run(0, &terms).iter()) {
        same("an entry", found, written)?;
    }
    same("the last entry", &log(&reader)?.split(' ').next_back(), &Some("20@3"))
}
