//! The checker for registers, where a write replaces the old value.
//!
//! Reads do not reveal the write order. Only two rules hold in every model. First, a register is empty before
//! any write. Second, if a transaction reads a value and then writes another, the written value is newer.
//! Elle calls this "writes follow reads". For stronger models, `version_order` infers more.

use std::{collections::HashMap, fmt::Debug, hash::Hash};

use crate::{
    Anomaly, NotUnique, Outcome, Report, Step, Transaction,
    history::History,
    version_order,
    versions::{Access, Versions},
    writes::Writes,
};

/// Checks transactions on initially empty (`None`) registers. The transactions may be in any order.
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
    let mut accessed = vec![Vec::new(); history.len()];
    for (index, transaction) in history.iter().enumerate() {
        if let Outcome::Committed(_) = transaction.outcome {
            find_internal(&mut judge, index);
            let accesses = accesses(&mut judge, &writes, &versions, index);
            accessed[index] =
                accesses.iter().map(|&(Access::Read(version) | Access::Write(version))| version).collect();
            versions.add(index, accesses, false);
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
    version_order::infer(&mut versions, history, accessed);
    Ok(judge.judge(&versions))
}

/// Returns a transaction's accesses. Records an anomaly if a read returned a value that should not have been
/// visible.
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
                        format!(
                            "  {} read {value:?} from {key:?}, but that value was never written.",
                            names.of(index)
                        )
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

/// Records an anomaly if a read contradicts an earlier read or write in the same transaction.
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
