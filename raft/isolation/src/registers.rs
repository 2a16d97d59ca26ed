//! Registers: a write replaces the old value.
//!
//! Reads do not show in which order the values were written. Only three things are certain. First, a register is empty
//! before anything is written. Second, if a transaction read a value and then wrote another one, its value came later.
//! Elle calls this "writes follow reads". Third, if the clock is used, a write came after all writes that had ended
//! when it began.

use std::{collections::HashMap, fmt::Debug, hash::Hash, time::Duration};

use crate::{
    Anomaly, NotUnique, Outcome, Report, Step, Transaction,
    history::History,
    versions::{Access, Versions},
    writes::Writes,
};

/// Checks transactions on registers, which are empty (`None`) at the beginning. The transactions may be in any order.
///
/// # Errors
/// Fails if the same value was written to the same register twice.
pub fn check_registers<K: Eq + Hash + Debug, V: Eq + Hash + Debug>(
    history: &[Transaction<K, V, Option<V>>],
) -> Result<Report, NotUnique> {
    let writes = Writes::new(history)?;
    let mut versions = Versions::new(&writes.all, writes.object_count());
    let mut judge = History {
        transactions: history,
        report: Report::default(),
        verbs: ("write", "wrote"),
        show: |seen| seen.as_ref().map_or_else(|| "nothing".to_owned(), |value| format!("{value:?}")),
    };
    for (index, transaction) in history.iter().enumerate() {
        if let Outcome::Committed(_) = transaction.outcome {
            find_internal(&mut judge, index);
            let accesses = accesses(&mut judge, &writes, &versions, index);
            versions.add(index, accesses.into_iter());
        }
    }
    for version in &mut versions.all {
        version.next.clone_from(&version.updates);
    }
    for (number, write) in writes.all.iter().enumerate() {
        if history[write.transaction].outcome != Outcome::Aborted {
            let first = versions.first(write.object);
            versions.all[first].next.push(number);
        }
    }
    find_stale_reads(&mut versions, history);
    Ok(judge.judge(&versions))
}

/// Finds reads of values that had already been overwritten according to the clock: another write began after the write
/// of the value had ended, and ended before the read began. One such write for each read is enough.
fn find_stale_reads<K, V, R>(versions: &mut Versions<'_>, history: &[Transaction<K, V, R>]) {
    // For each object, the times when writes ended, and which of the writes that had ended by then began last.
    let mut latest = HashMap::<usize, Vec<(Duration, usize)>>::new();
    let call = |write: usize| history[versions.writes[write].transaction].call;
    let mut ended: Vec<_> = versions.writes.iter().enumerate().collect();
    ended.sort_by_key(|(_, write)| history[write.transaction].answer());
    for (number, write) in ended {
        let Some(answer) = history[write.transaction].answer() else { continue };
        let latest = latest.entry(write.object).or_default();
        let before = latest.last().map(|(_, number)| *number).filter(|before| call(*before) > call(number));
        latest.push((answer, before.unwrap_or(number)));
    }
    for (version, write) in versions.all.iter_mut().zip(versions.writes) {
        let Some(end) = history[write.transaction].answer() else { continue };
        for reader in &version.readers {
            let ended = &latest[&write.object];
            let by_then = ended.partition_point(|(answer, _)| *answer < history[*reader].call);
            let replacing = by_then.checked_sub(1).map(|last| ended[last].1);
            version
                .stale_reads
                .extend(replacing.filter(|write| call(*write) > end).map(|write| (*reader, write)));
        }
    }
}

/// Returns the steps of a transaction. Notes an anomaly if a read has a value that it must not see.
fn accesses<K: Eq + Hash + Debug, V: Eq + Hash + Debug>(
    judge: &mut History<'_, K, V, Option<V>>,
    writes: &Writes<'_, K, V>,
    versions: &Versions<'_>,
    index: usize,
) -> Vec<Access> {
    let mut accesses = Vec::new();
    for (step, what) in judge.transactions[index].steps.iter().enumerate() {
        match what {
            Step::Write(key, value) => {
                accesses.extend(writes.find(writes.object(key), value, None).map(Access::Write));
            }
            Step::Read(key, None) => accesses.push(Access::Read(versions.first(writes.object(key)))),
            Step::Read(key, Some(value)) => {
                let Some(write) = writes.find(writes.object(key), value, None) else {
                    judge.note(Anomaly::GarbageRead, vec![index], |_, names| {
                        format!("  {} read {value:?} from {key:?}, which nobody wrote.", names.of(index))
                    });
                    continue;
                };
                judge.examine_read((index, step), &writes.all[write], true);
                accesses.push(Access::Read(write));
            }
        }
    }
    accesses
}

/// Records an anomaly if a read contradicts what the same transaction has read or written before.
fn find_internal<K: Eq + Hash + Debug, V: Eq + Debug>(
    judge: &mut History<'_, K, V, Option<V>>,
    index: usize,
) {
    let mut expected = HashMap::<&K, Option<&V>>::new();
    for step in &judge.transactions[index].steps {
        match step {
            Step::Write(key, value) => drop(expected.insert(key, Some(value))),
            Step::Read(key, seen) => {
                let before = expected.insert(key, seen.as_ref());
                if let Some(before) = before.filter(|before| *before != seen.as_ref()) {
                    judge.note(Anomaly::Internal, vec![index], |_, names| {
                        let before =
                            before.map_or_else(|| "nothing".to_owned(), |value| format!("{value:?}"));
                        format!("  {} read {key:?} again and should have seen {before}.", names.of(index))
                    });
                }
            }
        }
    }
}
