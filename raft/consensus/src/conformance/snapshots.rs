//! Storage contract rules for snapshots and compaction.

use std::io::{self, Read as _};

use crate::{LogIndex, Snapshot, SnapshotData, Storage, StorageWriter, Term};

use super::{
    Rule,
    comparison::{Finding, compacted, has_snapshot, holds, log, rejected, same, same_snapshot},
    subject::{Subject, compact, hard_state, initial_members, install, ready, save, snapshot, write},
};

pub(super) fn rules<W: StorageWriter>() -> Vec<Rule<W>> {
    vec![
        Rule("a snapshot from the leader replaces the log", installed),
        Rule("installing a snapshot discards conflicting entries", conflicting),
        Rule("a Ready's entries and hard state are written after its snapshot", followed),
        Rule("a snapshot round-trips with its membership", contents),
        Rule("a saved snapshot takes effect only with `compact`", saved),
        Rule("a failed snapshot write returns an error and changes nothing", not_saved),
        Rule("a superseded snapshot stays readable and can be reopened", being_read),
        Rule("`compact` discards exactly the entries that the snapshot covers", compaction),
        Rule("`compact` keeps the last `keep` entries that the snapshot covers", kept),
        Rule("`compact` discards nothing if `keep` exceeds the log length", all_kept),
        Rule("`compact` does not resurrect previously compacted entries", not_resurrected),
        Rule("`compact` leaves the hard state unchanged", hard_state_unchanged),
        Rule("a fully compacted log continues after the snapshot", resumes),
        Rule("`compact` returns `Compacted` and changes nothing for a snapshot that is not newer", old),
        Rule("`compact` rejects a snapshot of another log and changes nothing", foreign),
    ]
}

/// Checks that the snapshot is in effect and that the log starts after it.
fn starts_after<W: StorageWriter>(storage: &W, snapshot: &Snapshot) -> Finding {
    let reader = storage.reader();
    let last = snapshot.last;
    same("the first index", &reader.first_index()?, &last.index.next())?;
    same("the term of the snapshot's last entry", &reader.term(last.index)?, &last.term)?;
    compacted("the snapshot's last entry", reader.entries(last.index, last.index, usize::MAX))?;
    compacted("the term at `first_index - 2`", reader.term(last.index.previous()))?;
    has_snapshot(&reader, "in storage", snapshot)
}

fn installed<W: StorageWriter>(subject: &mut Subject<'_, W>) -> Finding {
    let mut storage = subject.with_log(&[1, 1, 1])?;
    let snapshot = snapshot(4, 9);
    write(&mut storage, &install(&snapshot, &[], hard_state(4, None, 9)))?;
    starts_after(&storage, &snapshot)?;
    same("the log", &log(&storage.reader())?.as_str(), &"")?;
    write(&mut storage, &ready(9, &[4, 5], Some(hard_state(5, None, 9))))?;
    same("the log", &log(&storage.reader())?.as_str(), &"10@4 11@5")
}

fn conflicting<W: StorageWriter>(subject: &mut Subject<'_, W>) -> Finding {
    let mut storage = subject.with_log(&[1, 1, 1, 1, 1])?;
    let snapshot = snapshot(2, 3);
    write(&mut storage, &install(&snapshot, &[], hard_state(2, None, 3)))?;
    starts_after(&storage, &snapshot)?;
    same("the last index", &storage.reader().last_index()?, &LogIndex(3))
}

fn followed<W: StorageWriter>(subject: &mut Subject<'_, W>) -> Finding {
    let mut storage = subject.with_log(&[1, 1])?;
    let snapshot = snapshot(3, 7);
    write(&mut storage, &install(&snapshot, &[3, 4], hard_state(4, Some(2), 8)))?;
    starts_after(&storage, &snapshot)?;
    let reader = storage.reader();
    same("the log", &log(&reader)?.as_str(), &"8@3 9@4")?;
    same("the hard state", &reader.initial_state()?.hard_state, &hard_state(4, Some(2), 8))
}

fn contents<W: StorageWriter>(subject: &mut Subject<'_, W>) -> Finding {
    let mut storage = subject.with_committed_log(&[1, 1, 1, 1], 4)?;
    let reader = storage.reader();
    let empty = Snapshot { data: SnapshotData::default(), ..snapshot(1, 1) };
    let large = Snapshot { data: vec![7; 300_000].into(), ..snapshot(1, 3) };
    for made in [empty, snapshot(1, 2), large] {
        compact(&mut storage, &made, 0)?;
        has_snapshot(&reader, "after `compact`", &made)?;
    }
    let installed = Snapshot { membership: initial_members(), ..snapshot(2, 50) };
    write(&mut storage, &install(&installed, &[], hard_state(2, None, 50)))?;
    has_snapshot(&reader, "after an install", &installed)
}

fn saved<W: StorageWriter>(subject: &mut Subject<'_, W>) -> Finding {
    let mut storage = subject.with_committed_log(&[1, 1, 1, 1], 3)?;
    let made = save(&storage, &snapshot(1, 3))?;
    same_snapshot("the saved snapshot", Some(&made), &snapshot(1, 3))?;
    let reader = storage.reader();
    same("the snapshot", &reader.snapshot()?, &None)?;
    same("the first index", &reader.first_index()?, &LogIndex(1))?;
    same("the membership", &reader.initial_state()?.membership, &initial_members())?;
    write(&mut storage, &ready(4, &[1], None))?;
    same("the log", &log(&reader)?.as_str(), &"1@1 2@1 3@1 4@1 5@1")?;
    storage.compact(made, 0)?;
    same("the log", &log(&reader)?.as_str(), &"4@1 5@1")
}

fn not_saved<W: StorageWriter>(subject: &mut Subject<'_, W>) -> Finding {
    let mut storage = subject.with_committed_log(&[1, 1, 1], 3)?;
    let made = snapshot(1, 2);
    let fails = Box::new(|to: &mut dyn io::Write| {
        to.write_all(b"half of it")?;
        Err(io::Error::other("injected state machine failure"))
    });
    let saved = storage.snapshot_saver().save(made.last, made.membership.clone(), fails);
    holds(saved.is_err(), || "`save` succeeded despite a write error".to_owned())?;
    same("the snapshot", &storage.reader().snapshot()?, &None)?;
    same("the log", &log(&storage.reader())?.as_str(), &"1@1 2@1 3@1")?;
    compact(&mut storage, &made, 0)?;
    same_snapshot("the snapshot after a retry", storage.reader().snapshot()?.as_ref(), &made)
}

fn being_read<W: StorageWriter>(subject: &mut Subject<'_, W>) -> Finding {
    let mut storage = subject.with_committed_log(&[1, 1, 1, 1, 1], 5)?;
    let made = Snapshot { data: vec![3; 200_000].into(), ..snapshot(1, 2) };
    compact(&mut storage, &made, 0)?;
    let data = storage.reader().snapshot()?.map(|snapshot| snapshot.data).unwrap_or_default();
    let mut reader = data.open()?;
    let mut read = vec![0; 1000];
    reader.read_exact(&mut read)?;
    for index in 3..=5 {
        compact(&mut storage, &snapshot(1, index), 0)?;
    }
    reader.read_to_end(&mut read)?;
    let again = data.to_bytes()?;
    for read in [&read[..], &again[..]] {
        holds(read == vec![3; 200_000], || {
            format!("snapshot data differs (read {} of 200000 bytes)", read.len())
        })?;
    }
    Ok(())
}

fn compaction<W: StorageWriter>(subject: &mut Subject<'_, W>) -> Finding {
    let mut storage = subject.with_committed_log(&[1, 1, 2, 2, 3], 3)?;
    let made = snapshot(2, 3);
    compact(&mut storage, &made, 0)?;
    starts_after(&storage, &made)?;
    same("the log", &log(&storage.reader())?.as_str(), &"4@2 5@3")
}

fn kept<W: StorageWriter>(subject: &mut Subject<'_, W>) -> Finding {
    let mut storage = subject.with_committed_log(&[1, 1, 2, 2, 3, 3], 5)?;
    compact(&mut storage, &snapshot(3, 5), 2)?;
    let reader = storage.reader();
    same("the log", &log(&reader)?.as_str(), &"4@2 5@3 6@3")?;
    same("the term before the first entry", &reader.term(LogIndex(3))?, &Term(2))?;
    compacted("the term at `first_index - 2`", reader.term(LogIndex(2)))?;
    same_snapshot("the snapshot", reader.snapshot()?.as_ref(), &snapshot(3, 5))
}

fn all_kept<W: StorageWriter>(subject: &mut Subject<'_, W>) -> Finding {
    let mut storage = subject.with_committed_log(&[1, 1, 2, 2], 4)?;
    compact(&mut storage, &snapshot(2, 3), 3)?;
    same("the log", &log(&storage.reader())?.as_str(), &"1@1 2@1 3@2 4@2")?;
    compact(&mut storage, &snapshot(2, 4), u64::MAX)?;
    same("the log", &log(&storage.reader())?.as_str(), &"1@1 2@1 3@2 4@2")
}

fn not_resurrected<W: StorageWriter>(subject: &mut Subject<'_, W>) -> Finding {
    let mut storage = subject.with_committed_log(&[1, 1, 2, 2, 3, 3], 5)?;
    compact(&mut storage, &snapshot(2, 3), 0)?;
    compact(&mut storage, &snapshot(3, 5), 4)?;
    let reader = storage.reader();
    same("the log", &log(&reader)?.as_str(), &"4@2 5@3 6@3")?;
    same("the term before the first entry", &reader.term(LogIndex(3))?, &Term(2))?;
    compacted("the term at `first_index - 2`", reader.term(LogIndex(2)))
}

fn hard_state_unchanged<W: StorageWriter>(subject: &mut Subject<'_, W>) -> Finding {
    let mut storage = subject.with_committed_log(&[1, 1, 2, 2], 4)?;
    let written = hard_state(7, Some(3), 4);
    write(&mut storage, &ready(0, &[], Some(written)))?;
    compact(&mut storage, &snapshot(2, 4), 1)?;
    same("the hard state", &storage.reader().initial_state()?.hard_state, &written)
}

fn resumes<W: StorageWriter>(subject: &mut Subject<'_, W>) -> Finding {
    let mut storage = subject.with_committed_log(&[1, 1, 2], 3)?;
    let made = snapshot(2, 3);
    compact(&mut storage, &made, 0)?;
    starts_after(&storage, &made)?;
    same("the last index", &storage.reader().last_index()?, &LogIndex(3))?;
    write(&mut storage, &ready(3, &[2, 3], Some(hard_state(3, None, 3))))?;
    same("the log", &log(&storage.reader())?.as_str(), &"4@2 5@3")?;
    write(&mut storage, &ready(3, &[4], Some(hard_state(4, None, 3))))?;
    same("the log", &log(&storage.reader())?.as_str(), &"4@4")
}

fn old<W: StorageWriter>(subject: &mut Subject<'_, W>) -> Finding {
    let mut storage = subject.with_committed_log(&[1; 5], 5)?;
    compact(&mut storage, &snapshot(1, 4), 2)?;
    // The log still has entries 4 and 3, but not entry 1.
    for index in [4, 3, 1] {
        compacted(&format!("the result for snapshot {index}"), storage.compact(snapshot(1, index), 0))?;
        same("the log", &log(&storage.reader())?.as_str(), &"3@1 4@1 5@1")?;
        same_snapshot("the snapshot", storage.reader().snapshot()?.as_ref(), &snapshot(1, 4))?;
    }
    // The leader's snapshot arrives while the node saves its own.
    let own = save(&storage, &snapshot(1, 5))?;
    write(&mut storage, &install(&snapshot(2, 9), &[], hard_state(2, None, 9)))?;
    compacted("the result after a snapshot from the leader", storage.compact(own, 0))?;
    starts_after(&storage, &snapshot(2, 9))
}

fn foreign<W: StorageWriter>(subject: &mut Subject<'_, W>) -> Finding {
    let mut storage = subject.with_committed_log(&[1, 1, 2], 3)?;
    for wrong in [snapshot(2, 2), snapshot(2, 4)] {
        rejected(&format!("snapshot {}", wrong.last), &storage.compact(wrong, 0))?;
        same("the log", &log(&storage.reader())?.as_str(), &"1@1 2@1 3@2")?;
        same("the snapshot", &storage.reader().snapshot()?, &None)?;
    }
    Ok(())
}
