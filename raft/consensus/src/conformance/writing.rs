//! Storage contract rules for writes.

use crate::{HardState, LogIndex, Ready, Storage, StorageWriter, Term};

use super::{
    Rule,
    comparison::{Finding, log, rejected, same, unavailable},
    subject::{Subject, hard_state, initial_members, install, ready, run, snapshot, write},
};

pub(super) fn rules<W: StorageWriter>() -> Vec<Rule<W>> {
    vec![
        Rule("synced writes are visible to both new and existing readers", readers),
        Rule("new entries overwrite the log tail, starting at their first index", replaced_tail),
        Rule("entries may replace the whole log", replaced_log),
        Rule("the entry batches of a Ready are appended in order", runs),
        Rule("several Readys may be staged before one `sync`, and take effect in order", several_staged),
        Rule("term, vote and commit each have the last value written", hard_states),
        Rule("state that is absent from a Ready stays unchanged", parts),
        Rule("a write without `must_sync` is persisted by the next synced write", unsynced),
        Rule("a redundant `sync` changes nothing", nothing_staged),
        Rule("`term` and `initial_state` reflect a write as soon as `sync` returns", visible),
        Rule("`stage` rejects entries that would leave a gap", gaps),
        Rule("writing a Ready twice is either idempotent or an error", twice),
        Rule("`check_space` succeeds for a small log, and `reclaim_space` loses nothing", room),
    ]
}

fn readers<W: StorageWriter>(subject: &mut Subject<'_, W>) -> Finding {
    let mut storage = subject.open();
    let before = storage.reader();
    write(&mut storage, &ready(0, &[1, 1], Some(hard_state(1, Some(2), 0))))?;
    same("the log seen by an existing reader", &log(&before)?.as_str(), &"1@1 2@1")?;
    write(&mut storage, &ready(2, &[2], None))?;
    for reader in [before, storage.reader()] {
        same("the log", &log(&reader)?.as_str(), &"1@1 2@1 3@2")?;
        same("the hard state", &reader.initial_state()?.hard_state, &hard_state(1, Some(2), 0))?;
    }
    Ok(())
}

fn replaced_tail<W: StorageWriter>(subject: &mut Subject<'_, W>) -> Finding {
    let mut storage = subject.with_log(&[1, 1, 1, 1, 1])?;
    write(&mut storage, &ready(2, &[2, 2, 2, 2], None))?;
    let reader = storage.reader();
    same("the log", &log(&reader)?.as_str(), &"1@1 2@1 3@2 4@2 5@2 6@2")?;
    write(&mut storage, &ready(3, &[3], None))?;
    same("the log", &log(&reader)?.as_str(), &"1@1 2@1 3@2 4@3")?;
    same("the last index", &reader.last_index()?, &LogIndex(4))?;
    unavailable("the term of a replaced entry", reader.term(LogIndex(5)))
}

fn replaced_log<W: StorageWriter>(subject: &mut Subject<'_, W>) -> Finding {
    let mut storage = subject.with_log(&[1, 1, 1])?;
    write(&mut storage, &ready(0, &[2], None))?;
    same("the log", &log(&storage.reader())?.as_str(), &"1@2")
}

fn runs<W: StorageWriter>(subject: &mut Subject<'_, W>) -> Finding {
    let mut storage = subject.open();
    let entries = vec![run(0, &[1, 1]), run(2, &[1, 3]), run(4, &[3, 3])];
    let hard_state = Some(hard_state(3, None, 0));
    write(&mut storage, &Ready { entries, hard_state, must_sync: true, ..Ready::default() })?;
    same("the log", &log(&storage.reader())?.as_str(), &"1@1 2@1 3@1 4@3 5@3 6@3")
}

fn several_staged<W: StorageWriter>(subject: &mut Subject<'_, W>) -> Finding {
    let mut storage = subject.open();
    storage.stage(&ready(0, &[1, 1, 1], Some(hard_state(1, Some(1), 0))))?;
    storage.stage(&ready(1, &[2, 2], Some(hard_state(2, Some(2), 0))))?;
    storage.stage(&ready(3, &[2], Some(hard_state(2, Some(2), 3))))?;
    storage.sync()?;
    let reader = storage.reader();
    same("the log", &log(&reader)?.as_str(), &"1@1 2@2 3@2 4@2")?;
    same("the hard state", &reader.initial_state()?.hard_state, &hard_state(2, Some(2), 3))
}

fn hard_states<W: StorageWriter>(subject: &mut Subject<'_, W>) -> Finding {
    let mut storage = subject.with_log(&[1, 1])?;
    let reader = storage.reader();
    for (term, vote, commit) in
        [(1, Some(3), 0), (2, None, 0), (2, Some(1), 0), (3, Some(u64::MAX), 1), (9, None, 2)]
    {
        let written = hard_state(term, vote, commit);
        write(&mut storage, &ready(0, &[], Some(written)))?;
        same("the hard state", &reader.initial_state()?.hard_state, &written)?;
    }
    Ok(())
}

fn parts<W: StorageWriter>(subject: &mut Subject<'_, W>) -> Finding {
    let mut storage = subject.open();
    let reader = storage.reader();
    write(&mut storage, &ready(0, &[1], Some(hard_state(1, Some(2), 0))))?;
    write(&mut storage, &ready(1, &[1], None))?;
    same("the hard state", &reader.initial_state()?.hard_state, &hard_state(1, Some(2), 0))?;
    write(&mut storage, &ready(0, &[], Some(hard_state(4, Some(3), 1))))?;
    same("the log", &log(&reader)?.as_str(), &"1@1 2@1")
}

fn unsynced<W: StorageWriter>(subject: &mut Subject<'_, W>) -> Finding {
    let mut storage = subject.with_log(&[1, 1])?;
    let committed: HardState = hard_state(1, None, 2);
    storage.write(&Ready { hard_state: Some(committed), must_sync: false, ..Ready::default() })?;
    write(&mut storage, &ready(2, &[1], None))?;
    same("the hard state", &storage.reader().initial_state()?.hard_state, &committed)
}

fn nothing_staged<W: StorageWriter>(subject: &mut Subject<'_, W>) -> Finding {
    let mut storage = subject.open();
    storage.sync()?;
    write(&mut storage, &ready(0, &[1, 2], Some(hard_state(2, Some(1), 1))))?;
    storage.sync()?;
    write(&mut storage, &Ready { must_sync: true, ..Ready::default() })?;
    let reader = storage.reader();
    same("the log", &log(&reader)?.as_str(), &"1@1 2@2")?;
    same("the hard state", &reader.initial_state()?.hard_state, &hard_state(2, Some(1), 1))
}

/// When a write is reported durable, the node verifies it at once with `last_index`, `term` or
/// `initial_state`, and stops if the result does not reflect the write.
fn visible<W: StorageWriter>(subject: &mut Subject<'_, W>) -> Finding {
    let mut storage = subject.open();
    let reader = storage.reader();
    for (term, commit, must_sync) in [(1, 0, true), (2, 0, true), (2, 1, false)] {
        let written = hard_state(term, Some(2), commit);
        let terms: &[u64] = if must_sync { &[term] } else { &[] };
        storage.stage(&Ready { must_sync, ..ready(0, terms, Some(written)) })?;
        storage.sync()?;
        same("the term of the entry", &reader.term(LogIndex(1))?, &Term(term))?;
        same("the hard state", &reader.initial_state()?.hard_state, &written)?;
    }
    Ok(())
}

fn gaps<W: StorageWriter>(subject: &mut Subject<'_, W>) -> Finding {
    let after_snapshot = install(&snapshot(1, 5), &[], hard_state(1, None, 5));
    for (what, wrong) in [
        ("a gap after the log", ready(3, &[1], None)),
        ("a gap between runs", Ready { entries: vec![run(2, &[1]), run(4, &[1])], ..ready(0, &[], None) }),
        ("a gap after the snapshot", Ready { entries: vec![run(6, &[1])], ..after_snapshot }),
    ] {
        // Nothing may be written after an error, so each case has its own storage.
        let mut storage = subject.create(initial_members());
        write(&mut storage, &ready(0, &[1, 1], Some(hard_state(1, None, 0))))?;
        rejected(what, &storage.stage(&wrong))?;
    }
    Ok(())
}

fn twice<W: StorageWriter>(subject: &mut Subject<'_, W>) -> Finding {
    let appended = ready(0, &[1, 1], Some(hard_state(1, None, 0)));
    let installed = install(&snapshot(1, 5), &[1], hard_state(1, None, 5));
    for (repeated, expected) in [(appended, "1@1 2@1"), (installed, "6@1")] {
        let mut storage = subject.create(initial_members());
        write(&mut storage, &repeated)?;
        if storage.write(&repeated).is_ok() {
            same("the log", &log(&storage.reader())?.as_str(), &expected)?;
        }
    }
    Ok(())
}

fn room<W: StorageWriter>(subject: &mut Subject<'_, W>) -> Finding {
    let mut storage = subject.with_committed_log(&[1, 1], 2)?;
    storage.check_space()?;
    storage.reclaim_space();
    same("the log", &log(&storage.reader())?.as_str(), &"1@1 2@1")
}
